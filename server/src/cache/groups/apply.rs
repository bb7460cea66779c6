//! Serves `forebay groups apply` and `forebay groups rollback`.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use forebay_advisor::CheckReport;
use forebay_cluster::membership::groups::{AppliedGroups, ApplyGroups, GroupsError};
use forebay_cluster::membership::{Membership, ProposeError};
use forebay_cluster::state::{Applied, ClusterState, Refusal, StateChange};
use forebay_origin::{Diagnostic, GroupConfig, MAX_GROUPS, conflicts_among, parse_groups, script_of};
use tracing::info;

use super::history::History;
use super::service::{GroupsService, refused};
use super::sets::{GroupSets, is_backup, sets_in};
use super::{MAX_TEXT, compute, file};

/// The longest time that `apply` waits until this node uses the groups that the cluster has agreed
/// on.
const USED_TIMEOUT: Duration = Duration::from_secs(5);

/// The most attempts to apply a set, while other services apply theirs.
const ATTEMPTS: usize = 10;

/// The most unchanged groups that are checked again, so that the cost does not grow with their number.
const RECHECKS: usize = 4;

impl GroupsService {
    pub(super) async fn apply_checked(&self, wanted: ApplyGroups) -> Result<AppliedGroups, GroupsError> {
        let Some(member) = self.cache.core.member().filter(|member| member.membership.number().borrow().is_some())
        else {
            return Err(refused("this node is not a member of a cluster yet", "wait until its /ready answers 200"));
        };
        let state = member.state();
        let wanted = Arc::new(wanted);
        let reading = (Arc::clone(&state), Arc::clone(&wanted));
        let own = Arc::new(compute(move || wanted_groups(&reading.0, &reading.1)).await?);
        let notes = if wanted.unchecked {
            vec!["the databases have not checked the groups".to_owned()]
        } else {
            self.ask_databases(self.to_check(&own.groups, &wanted)).await?
        };
        for _ in 0..if replaces_all(&wanted) { 1 } else { ATTEMPTS } {
            // A rollback of all groups must not undo a change that has arrived during the check.
            let is_on_latest = wanted.set.is_some() || wanted.restores.is_none();
            let base = if is_on_latest { member.state() } else { Arc::clone(&state) };
            if let Some(mut applied) = self.attempt(&member.membership, base, &own, &wanted).await? {
                applied.notes.extend(notes);
                return Ok(applied);
            }
        }
        Err(refused("other groups were applied meanwhile", "look at the present groups, and apply yours again"))
    }

    /// The groups that differ from the present ones, and a few with a known problem. A rollback leaves
    /// these out, because a broken group that stays must not prevent it.
    fn to_check(&self, groups: &[GroupConfig], wanted: &ApplyGroups) -> Vec<GroupConfig> {
        let (present, agreed) = (self.cache.served_groups(), self.cache.groups.agreed());
        let warnings = self.cache.warnings.missing_indexes();
        let [faulty, warned] =
            [&agreed.diagnostics, &warnings].map(|all| BTreeSet::from_iter(all.iter().filter_map(Diagnostic::group)));
        let (mut changed, mut broken, mut costly) = (Vec::new(), Vec::new(), Vec::new());
        for group in groups {
            let Some(rules) =
                present.as_ref().and_then(|it| it.rules_named(&group.name)).filter(|it| *it.group == *group)
            else {
                changed.push(group);
                continue;
            };
            if rules.unfollowed_ttl.is_some() || faulty.contains(&*group.name) {
                broken.push(group);
            } else if warned.contains(&*group.name) || rules.derived.as_ref().is_some_and(|it| !it.remarks.is_empty()) {
                costly.push(group);
            }
        }
        let unchanged = broken.into_iter().chain(costly).take(if wanted.restores.is_none() { RECHECKS } else { 0 });
        let names = BTreeSet::from_iter(changed.into_iter().chain(unchanged).map(|group| &group.name));
        // The order of the file decides which pattern wins.
        groups.iter().filter(|group| names.contains(&group.name)).cloned().collect()
    }

    /// `None` if other groups were applied meanwhile.
    async fn attempt(
        &self,
        membership: &Membership,
        state: Arc<ClusterState>,
        own: &Arc<GroupSets>,
        wanted: &Arc<ApplyGroups>,
    ) -> Result<Option<AppliedGroups>, GroupsError> {
        let (used, former) = (self.cache.served_groups(), version_of(&state));
        let present = used.as_ref().map_or_else(|| self.present(), |used| used.iter().cloned().collect());
        let (is_agreed, own_groups, request) =
            (used.map(|used| used.version()) == former, Arc::clone(own), Arc::clone(wanted));
        let Change { before, after, text, mut applied } =
            compute(move || Change::plan(&state, present, is_agreed, &own_groups, &request)).await?;
        let former = former.unwrap_or_default();
        if wanted.is_dry_run {
            return Ok(Some(applied));
        }
        // The leader decides whether anything differs, because the state of this node may be old.
        match membership
            .propose(StateChange::SetGroups { text: text.clone(), over: Some(former) })
            .await
            .map_err(unagreed)?
        {
            Applied::Done { .. } | Applied::Joined { .. } => {
                applied.version += 1;
                applied.notes.extend(self.record(membership, former, [before, after], wanted).await);
            }
            Applied::Unchanged => applied.version = version_here(membership, &text).await.unwrap_or(former),
            Applied::Refused(Refusal::OtherGroups(version)) => {
                self.wait_until_used(version).await;
                return Ok(None);
            }
            Applied::Refused(refusal) => return Err(refused(&refusal.to_string(), "apply the groups again")),
        }
        self.wait_until_used(applied.version).await;
        info!(version = applied.version, groups = own.groups.len(), "groups were applied through this node");
        Ok(Some(applied))
    }

    /// Adds the version after `former` to the history. Returns a note if that fails.
    async fn record(
        &self,
        membership: &Membership,
        former: u64,
        [before, after]: [GroupSets; 2],
        wanted: &ApplyGroups,
    ) -> Option<String> {
        let mut states = membership.state();
        let state = Arc::clone(&states.borrow());
        let source = wanted.restores.map_or_else(|| wanted.file.clone(), |version| format!("rollback to {version}"));
        let source = wanted.set.iter().fold(source, |source, set| format!("{source}, set {set}"));
        let now = self.cache.core.clock.unix().as_secs();
        let change = compute(move || {
            let mut history = History::stored(&state);
            if !history.versions.contains_key(&former) {
                history.add(
                    former,
                    &before,
                    if former == 0 { "the nodes' configuration" } else { "" }.to_owned(),
                    None,
                );
            }
            history.add(former + 1, &after, source, Some(now));
            history.with_present(&state).into_change()
        });
        let Ok(Applied::Done { epoch }) = membership.propose(change.await).await else {
            return Some("`forebay groups history` may lack the time and the file of this version".to_owned());
        };
        let _late = tokio::time::timeout(USED_TIMEOUT, states.wait_for(|state| state.epoch() >= epoch)).await.map(drop);
        None
    }

    /// # Errors
    /// When a database finds an error in the groups, or the primary cannot be reached. Returns a
    /// note for each read replica that cannot be reached, and one with the SQL that the groups
    /// lack.
    async fn ask_databases(&self, groups: Vec<GroupConfig>) -> Result<Vec<String>, GroupsError> {
        let Some(origin) = &self.cache.origin else {
            let hint = "apply them through a node that has one, or pass --unchecked";
            return Err(refused("this node has no origin where the groups' SQL could be prepared", hint));
        };
        let CheckReport { diagnostics, primary_unreachable, replicas_unreachable, advice, .. } =
            forebay_advisor::check_groups(origin, groups).await;
        if !diagnostics.is_empty() {
            return Err(GroupsError::Diagnostics(diagnostics.iter().map(ToString::to_string).collect()));
        }
        if let Some(Diagnostic { problem, .. }) = primary_unreachable {
            let problem = format!("the groups' SQL cannot be checked just now: {problem}");
            return Err(refused(&problem, "try again when the database is up, or pass --unchecked"));
        }
        let script = Some(script_of(&advice)).filter(|script| !script.is_empty()).map(|script| {
            format!(
                "the groups cost the database less after this script, which `forebay check` explains:\n{}",
                script.trim_end()
            )
        });
        Ok(replicas_unreachable
            .into_iter()
            .map(|diagnostic| format!("not checked: {}", diagnostic.problem))
            .chain(script)
            .collect())
    }

    /// Waits until this node uses the groups, so that the caller of `apply` can rely on them at
    /// this node.
    async fn wait_until_used(&self, version: u64) {
        let mut changes = self.cache.core.changes.subscribe();
        let taken = changes.wait_for(|_| self.cache.groups.agreed().version >= version);
        let _late = tokio::time::timeout(USED_TIMEOUT, taken).await;
    }
}

/// The step from one version of the groups to the next.
struct Change {
    before: GroupSets,
    after: GroupSets,
    /// The text of `after`.
    text: String,
    applied: AppliedGroups,
}

impl Change {
    /// `present` are the groups that the node uses, and `own` are those of the request. If the
    /// present ones are those of `state`, its text need not be parsed.
    fn plan(
        state: &ClusterState,
        present: Vec<GroupConfig>,
        is_agreed: bool,
        own: &GroupSets,
        wanted: &ApplyGroups,
    ) -> Result<Change, GroupsError> {
        let (tables, configured): (Vec<_>, Vec<_>) = present.into_iter().partition(|group| group.kind.is_of_table());
        let before = match state.groups().map(|agreed| &*agreed.text).or(file::shared(state).map(|(_, text)| text)) {
            Some(text) if is_agreed && state.groups().is_some() => {
                GroupSets { groups: configured, sets: sets_in(text) }
            }
            Some(text) => GroupSets::parse(text).or_else(|all| {
                if replaces_all(wanted) || sets_in(text).is_empty() && wanted.set.is_none() {
                    Ok(GroupSets::default())
                } else {
                    Err(diagnostics(all))
                }
            })?,
            None => GroupSets { groups: configured, ..GroupSets::default() },
        };
        let after = if replaces_all(wanted) { own.clone() } else { merged(&before, own, wanted)? };
        let text = after.to_text();
        if !replaces_all(wanted) && text.len() > MAX_TEXT {
            let problem = format!("all sets together would have {} bytes, and the limit is {MAX_TEXT}", text.len());
            return Err(refused(&problem, "remove the sets that no service uses"));
        }
        let served = [tables, before.groups.clone()].concat();
        refuse_equal_fingerprints(&served, &after.groups)?;
        let applied = AppliedGroups {
            version: version_of(state).unwrap_or_default(),
            notes: notes_on_sets(&before, &after),
            ..differences(&served, &after.groups)
        };
        Ok(Change { before, after, text, applied })
    }
}

/// True for a backup, and for a rollback without a set.
fn replaces_all(wanted: &ApplyGroups) -> bool {
    wanted.set.is_none() && (is_backup(&wanted.text) || wanted.restores.is_some())
}

/// The groups of the file, or of the version that a rollback restores.
fn wanted_groups(state: &ClusterState, wanted: &ApplyGroups) -> Result<GroupSets, GroupsError> {
    match wanted.restores {
        None => {
            // The text of a backup names its sets.
            let (groups, mut sets) = (read(wanted)?, sets_in(&wanted.text));
            let names = BTreeSet::from_iter(groups.iter().map(|group| &group.name));
            sets.retain(|_, members| wanted.set.is_none() && members.iter().all(|name| names.contains(name)));
            Ok(GroupSets { groups, sets })
        }
        Some(version) => restored(state, version, wanted),
    }
}

/// # Errors
/// When the text has errors. The error lists all errors that can be found without a database.
fn read(wanted: &ApplyGroups) -> Result<Vec<GroupConfig>, GroupsError> {
    if wanted.text.len() > MAX_TEXT {
        let problem = format!("{} has {} bytes, and the limit is {MAX_TEXT}", wanted.file, wanted.text.len());
        return Err(refused(&problem, &format!("there may be up to {MAX_GROUPS} groups")));
    }
    let groups = parse_groups(&wanted.text, &wanted.file).map_err(diagnostics)?;
    if groups.is_empty() && !wanted.may_be_empty {
        return Err(nothing_left(&format!("{} has no [[group]]", wanted.file), wanted));
    }
    Ok(groups)
}

/// # Errors
/// When a former and a new definition have the same fingerprint. Entries of the former one could
/// then not be recognized as old. This happens by chance, to one change in 65,536.
fn refuse_equal_fingerprints(before: &[GroupConfig], after: &[GroupConfig]) -> Result<(), GroupsError> {
    let share_keys = |one: &GroupConfig, other: &GroupConfig| one.key.covers(&other.key) || other.key.covers(&one.key);
    let mut by_fingerprint: HashMap<u16, Vec<&GroupConfig>> = HashMap::new();
    for old in before {
        by_fingerprint.entry(old.fingerprint()).or_default().push(old);
    }
    let found = after.iter().find(|new| {
        let mut twins = by_fingerprint.get(&new.fingerprint()).into_iter().flatten();
        twins.any(|old| !old.is_defined_as(new) && share_keys(old, new))
    });
    match found {
        None => Ok(()),
        Some(group) => Err(refused(
            &format!("by chance, group \"{}\" has the same fingerprint as its former definition", group.name),
            "add a space to its query",
        )),
    }
}

/// The groups of a former version, or those of one set in it.
fn restored(state: &ClusterState, version: u64, wanted: &ApplyGroups) -> Result<GroupSets, GroupsError> {
    let missing = || refused(&format!("the cluster keeps no version {version}"), "`forebay groups history` lists them");
    let all = History::of(state).groups(version).ok_or_else(missing)?;
    let present = state.groups().map(|agreed| sets_in(&agreed.text)).unwrap_or_default();
    let groups = wanted.set.as_ref().map_or_else(|| all.groups.clone(), |set| all.to_restore(set, &present));
    if groups.is_empty() && !wanted.may_be_empty {
        return Err(nothing_left(&format!("version {version} has none of the groups"), wanted));
    }
    Ok(GroupSets { groups, ..all })
}

fn nothing_left(reason: &str, wanted: &ApplyGroups) -> GroupsError {
    let of_set = match &wanted.set {
        Some(set) => format!(" of the set {set:?}"),
        None if replaces_all(wanted) => String::new(),
        None => " without a set".to_owned(),
    };
    refused(&format!("{reason}, so all groups{of_set} would be removed"), "pass --allow-empty if that is meant")
}

/// All groups, with `own` in the place of those that the request replaces.
fn merged(before: &GroupSets, own: &GroupSets, wanted: &ApplyGroups) -> Result<GroupSets, GroupsError> {
    let set = wanted.set.as_deref();
    let mut after = before.with(set, own.groups.clone()).map_err(|(problem, hint)| refused(&problem, hint))?;
    if let Some(set) = set.filter(|_| wanted.restores.is_some()) {
        after.sets.remove(set);
        after.sets.extend(own.sets.get(set).map(|names| (set.to_owned(), names.clone())));
    }
    let hint = "give the keys of each set a prefix of their own";
    let conflicts =
        conflicts_among(&after.groups).into_iter().map(|it| Diagnostic::unplaced(it.place, it.problem, hint));
    let conflicts = Vec::from_iter(conflicts);
    if conflicts.is_empty() { Ok(after) } else { Err(diagnostics(conflicts)) }
}

fn notes_on_sets(before: &GroupSets, after: &GroupSets) -> Vec<String> {
    let new =
        after.sets.keys().filter(|set| !before.sets.contains_key(*set)).map(|set| format!("the set {set:?} is new"));
    let gone = before.sets.keys().filter(|set| !after.sets.contains_key(*set));
    new.chain(gone.map(|set| format!("this removes the set {set:?}; `forebay groups rollback` undoes a change")))
        .collect()
}

fn diagnostics(all: Vec<Diagnostic>) -> GroupsError {
    GroupsError::Diagnostics(all.iter().map(ToString::to_string).collect())
}

fn unagreed(error: ProposeError) -> GroupsError {
    let hint = match error {
        ProposeError::Unknown(_) => "`forebay groups list` shows the present groups",
        _ => "nothing was changed; a node that is cut off from most others cannot change groups",
    };
    refused(&error.to_string(), hint)
}

/// Waits until this node knows that the cluster has agreed on `text`, and returns the version.
async fn version_here(membership: &Membership, text: &str) -> Option<u64> {
    let mut states = membership.state();
    let are_these = |state: &Arc<ClusterState>| state.groups().is_some_and(|agreed| agreed.text == text);
    let _late = tokio::time::timeout(USED_TIMEOUT, states.wait_for(are_these)).await.map(drop);
    version_of(&states.borrow())
}

fn version_of(state: &ClusterState) -> Option<u64> {
    state.groups().map(|agreed| agreed.version)
}

/// The names of the new, changed and removed groups. Those of `--tables` are never removed.
pub fn differences(before: &[GroupConfig], after: &[GroupConfig]) -> AppliedGroups {
    let old: HashMap<&str, &GroupConfig> = before.iter().map(|group| (group.name.as_str(), group)).collect();
    let mut found = AppliedGroups::default();
    for group in after {
        match old.get(group.name.as_str()) {
            None => found.added.push(group.name.clone()),
            Some(old) if *old != group && old.to_toml() != group.to_toml() => found.changed.push(group.name.clone()),
            Some(_) => found.unchanged += 1,
        }
    }
    let names = BTreeSet::from_iter(after.iter().map(|group| &group.name));
    let is_gone = |group: &&GroupConfig| !group.kind.is_of_table() && !names.contains(&group.name);
    found.removed = before.iter().filter(is_gone).map(|group| group.name.clone()).collect();
    found
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn groups(text: &str) -> Vec<GroupConfig> {
        let [a, b, c] = ["a", "b", "c"].map(|name| {
            format!("[[group]]\nname = \"{name}\"\nkey = \"{name}:{{x}}\"\nload = \"SELECT $1 -- {text}\"\nas = \"string\"\n")
        });
        parse_groups(&[a, b, c].concat(), "").expect("groups")
    }

    #[test]
    fn differences_name_new_changed_and_removed_groups() {
        let (mut before, mut after) = (groups("1"), groups("1"));
        before.remove(0);
        after.truncate(2);
        after[1].ttl = Some(Duration::from_secs(1));
        let found = differences(&before, &after);
        assert_eq!((found.added, found.changed, found.removed), (vec!["a".into()], vec!["b".into()], vec!["c".into()]));
        assert_eq!(differences(&before, &before).unchanged, 2);
    }

    #[test]
    fn a_definition_with_the_fingerprint_of_its_predecessor_is_refused() {
        let before = groups("1");
        let mark = before[0].fingerprint();
        let query_of = |n: u32| format!("SELECT $1 -- {n}");
        let mut group = before[0].clone();
        let is_twin = |n: &u32| {
            group.load = query_of(*n);
            group.fingerprint() == mark
        };
        let number = (2..).find(is_twin).expect("one in 65,536 has the same fingerprint");
        let twin = groups(&number.to_string());
        assert!(refuse_equal_fingerprints(&before, &twin).is_err());
        assert!(refuse_equal_fingerprints(&before, &before).is_ok(), "a group that stays is not confused with itself");
        assert!(refuse_equal_fingerprints(&before, &groups("2")[1..]).is_ok());
    }

    #[test]
    fn a_text_without_groups_needs_allow_empty() {
        let wanted = |text: String, may_be_empty| ApplyGroups { text, may_be_empty, ..ApplyGroups::default() };
        assert!(read(&wanted(String::new(), false)).is_err_and(|error| error.to_string().contains("--allow-empty")));
        assert!(read(&wanted(String::new(), true)).is_ok_and(|groups| groups.is_empty()));
        let long = "#".repeat(MAX_TEXT + 1);
        assert!(read(&wanted(long, true)).is_err_and(|error| error.to_string().contains("limit")));
        let bad = "[[group]]\nname = 'a'\nkye = 'b'\n".to_owned();
        assert!(
            matches!(read(&wanted(bad, false)), Err(GroupsError::Diagnostics(diagnostics)) if diagnostics.len() > 1)
        );
    }
}
