//! Serves `forebay groups list` and `forebay groups apply`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::Release;
use forebay_cluster::membership::groups::{
    AppliedGroups, ApplyGroups, AuditedGroups, GroupsError, GroupsHandler, ListedGroup, ListedGroups, VerifyGroups,
    WarmGroup, Warming,
};
use forebay_cluster::membership::{Membership, ProposeError};
use forebay_cluster::state::{Applied, ClusterState, Description, Member, StateChange};
use forebay_origin::{
    CheckReport, Derived, Fault, GroupConfig, MAX_GROUPS, Reads, Refresh, Shape, WriteStrategy, length, parse_groups,
    script_of, to_toml,
};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tracing::info;

use super::MAX_TEXT;
use super::follow::AGREED;
use super::warm::Warmings;
use crate::engine::Engine;
use crate::freshness::audit::verify::verify;
use crate::freshness::sync::SYNC_SINCE;
use crate::member::level::{COLLECTIONS, HORIZONS, require_release};
use crate::node::Node;
use crate::node::groups::one_line;

/// The longest time that `apply` waits until this node uses the groups that the cluster has agreed
/// on.
const USED_TIMEOUT: Duration = Duration::from_secs(5);

/// The first release that writes lists, sets and sorted sets to the database.
const COLLECTION_WRITES_SINCE: Release = Release::new(0, 4);

/// The first release that knows the settings `read_only` and `compress`.
const SWITCHES_SINCE: Release = Release::new(0, 7);

/// The groups service of one node.
pub struct GroupsService {
    engine: Arc<Engine>,
    warmings: Warmings,
    node: Arc<Node>,
}

impl GroupsHandler for GroupsService {
    fn apply(&self, wanted: ApplyGroups) -> BoxFuture<'_, Result<AppliedGroups, GroupsError>> {
        self.apply_checked(wanted).boxed()
    }

    fn warm(&self, WarmGroup { name, begins }: WarmGroup) -> Result<Warming, GroupsError> {
        if begins {
            let groups = self.node.origin.as_ref().map(|origin| origin.groups());
            let rules = groups.iter().flat_map(|groups| groups.rules()).find(|rules| rules.group.name == name);
            self.warmings.begin(&self.engine, rules.ok_or_else(|| no_group(&name))?.clone());
        }
        self.warmings.progress(&name).ok_or_else(|| refused("the node has restarted", "run the command again"))
    }

    fn verify(&self, wanted: VerifyGroups) -> BoxFuture<'_, Result<AuditedGroups, GroupsError>> {
        async move {
            if let Some(name) = wanted.name.as_ref().filter(|name| self.present().iter().all(|it| it.name != **name)) {
                return Err(no_group(name));
            }
            if let Some(member) = self.node.member() {
                let required = require_release(&member.membership.state().borrow(), HORIZONS, "groups verify");
                required.map_err(|error| GroupsError::Refused(error.to_string()))?;
            }
            let hint = "run the command again when `forebay cluster status` says that all slots are in place";
            verify(&self.node, wanted).await.map_err(|problem| refused(&problem, hint))
        }
        .boxed()
    }

    fn list(&self) -> ListedGroups {
        let used = self.node.groups.agreed();
        let agreed = self.node.cluster.as_ref().and_then(|cluster| version_of(&cluster.state().borrow()));
        let served = self.node.origin.as_ref().map(|origin| origin.groups());
        let rules = served.iter().flat_map(|groups| groups.rules());
        let derived: HashMap<&str, &Derived> =
            rules.filter_map(|it| Some((&*it.group.name, it.derived.as_deref()?))).collect();
        ListedGroups {
            agreed: agreed.unwrap_or_default(),
            used: self.node.origin.as_ref().map_or(0, |origin| origin.groups().version()),
            groups: self.present().iter().map(|group| listed(group, derived.get(&*group.name).copied())).collect(),
            faults: used.faults.iter().map(one_line).collect(),
        }
    }
}

impl GroupsService {
    pub fn new(engine: Arc<Engine>) -> GroupsService {
        GroupsService { node: Arc::clone(engine.node()), engine, warmings: Warmings::default() }
    }

    /// The groups that this node uses. A node without an origin returns the agreed ones.
    fn present(&self) -> Vec<GroupConfig> {
        if let Some(origin) = &self.node.origin {
            return origin.groups().iter().cloned().collect();
        }
        let Some(cluster) = &self.node.cluster else { return Vec::new() };
        let state = Arc::clone(&cluster.state().borrow());
        state.groups().and_then(|agreed| parse_groups(&agreed.text, AGREED).ok()).unwrap_or_default()
    }

    async fn apply_checked(&self, wanted: ApplyGroups) -> Result<AppliedGroups, GroupsError> {
        let groups = read(&wanted)?;
        let membership = match self.node.member() {
            Some(member) if member.membership.number().borrow().is_some() => Arc::clone(&member.membership),
            _ => {
                return Err(refused("this node is not a member of a cluster yet", "wait until its /ready answers 200"));
            }
        };
        let notes = match wanted.unchecked {
            true => vec!["the databases have not checked the groups".to_owned()],
            false => self.ask_databases(&groups).await?,
        };
        let state = Arc::clone(&membership.state().borrow());
        let mut before = self.present();
        if let Some(agreed) = state.groups() {
            before.retain(|group| group.is_of_table);
            before.extend(parse_groups(&agreed.text, AGREED).unwrap_or_default());
        }
        refuse_equal_fingerprints(&before, &groups)?;
        raise_level(&membership, &state, &groups).await?;
        let version = agree(&membership, &state, to_toml(&groups)).await?;
        self.wait_until_used(version).await;
        info!(version, groups = groups.len(), "groups were applied through this node");
        Ok(AppliedGroups { version, notes, ..differences(&before, &groups) })
    }

    /// # Errors
    /// When a database finds a fault in the groups, or the primary cannot be reached. Returns a
    /// note for each read replica that cannot be reached, and one with the SQL that the groups lack.
    async fn ask_databases(&self, groups: &[GroupConfig]) -> Result<Vec<String>, GroupsError> {
        let Some(origin) = &self.node.origin else {
            let hint = "apply them through a node that has one, or pass --unchecked";
            return Err(refused("this node has no origin where the groups' SQL could be prepared", hint));
        };
        let CheckReport { faults, primary_unreachable, replicas_unreachable, advice, .. } =
            origin.check(groups.to_vec()).await;
        if !faults.is_empty() {
            return Err(GroupsError::Faults(faults.iter().map(ToString::to_string).collect()));
        }
        if let Some(Fault { problem, .. }) = primary_unreachable {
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
            .map(|fault| format!("not checked: {}", fault.problem))
            .chain(script)
            .collect())
    }

    /// Waits until this node uses the groups, so that the caller of `apply` can rely on them at
    /// this node.
    async fn wait_until_used(&self, version: u64) {
        let mut changes = self.node.changes.subscribe();
        let taken = changes.wait_for(|_| self.node.groups.agreed().version >= version);
        let _late = tokio::time::timeout(USED_TIMEOUT, taken).await;
    }
}

/// # Errors
/// When the text has faults. The error lists all faults that can be found without a database.
fn read(wanted: &ApplyGroups) -> Result<Vec<GroupConfig>, GroupsError> {
    if wanted.text.len() > MAX_TEXT {
        let problem = format!("{} has {} bytes, and the limit is {MAX_TEXT}", wanted.file, wanted.text.len());
        return Err(refused(&problem, &format!("there may be up to {MAX_GROUPS} groups")));
    }
    let groups = parse_groups(&wanted.text, &wanted.file)
        .map_err(|faults| GroupsError::Faults(faults.iter().map(ToString::to_string).collect()))?;
    if groups.is_empty() && !wanted.may_be_empty {
        let problem = format!("{} has no [[group]], so all groups would be removed", wanted.file);
        return Err(refused(&problem, "pass --allow-empty if that is meant"));
    }
    Ok(groups)
}

/// # Errors
/// When a former and a new definition have the same fingerprint. Entries of the former one could
/// then not be recognized as old. This happens by chance, to one change in 65,536.
fn refuse_equal_fingerprints(before: &[GroupConfig], after: &[GroupConfig]) -> Result<(), GroupsError> {
    let share_keys = |one: &GroupConfig, other: &GroupConfig| one.key.covers(&other.key) || other.key.covers(&one.key);
    let have_equal_fingerprints = |one: &GroupConfig, other: &GroupConfig| {
        !one.is_defined_as(other) && one.fingerprint() == other.fingerprint() && share_keys(one, other)
    };
    let found = after.iter().find(|new| before.iter().any(|old| have_equal_fingerprints(old, new)));
    match found {
        None => Ok(()),
        Some(group) => Err(refused(
            &format!("by chance, group \"{}\" has the same fingerprint as its former definition", group.name),
            "add a space to its query",
        )),
    }
}

/// Raises the cluster's feature level, the newest release whose formats the cluster uses, if the
/// groups need a newer format.
///
/// # Errors
/// When a member could not read the groups, because it is of an older release.
async fn raise_level(membership: &Membership, state: &ClusterState, groups: &[GroupConfig]) -> Result<(), GroupsError> {
    let Some(newest) = newest_setting(groups).filter(|newest| state.level() < newest.since) else { return Ok(()) };
    refuse_older_members(state, &newest)?;
    match membership.propose(StateChange::raise_level(newest.since)).await {
        Ok(Applied::Refused(refusal)) => Err(refused(&refusal.to_string(), "apply the groups again")),
        Ok(_) => Ok(()),
        Err(error) => Err(refused(&error.to_string(), "the groups are as before: apply yours again")),
    }
}

/// A setting of a group that older releases cannot read.
struct NewSetting<'g> {
    since: Release,
    group: &'g GroupConfig,
    setting: String,
}

/// The setting that needs the newest release. `None` if every release can read the groups.
fn newest_setting(groups: &[GroupConfig]) -> Option<NewSetting<'_>> {
    groups.iter().filter_map(new_setting).max_by_key(|new| new.since)
}

fn new_setting(group: &GroupConfig) -> Option<NewSetting<'_>> {
    let names_columns = group.invalidated_by.iter().any(|named| !named.relevant.is_empty());
    let shape = group.as_.as_str();
    let (since, setting) = match group.as_.has_many_rows() {
        _ if group.is_read_only => (SWITCHES_SINCE, "`read_only`".to_owned()),
        _ if group.compresses => (SWITCHES_SINCE, "`compress`".to_owned()),
        _ if group.reads == Reads::Current => (SYNC_SINCE, "reads = \"current\"".to_owned()),
        _ if group.preload.is_some() => (SYNC_SINCE, "`preload`".to_owned()),
        _ if group.refresh == Refresh::OnChange => (SYNC_SINCE, "refresh = \"on_change\"".to_owned()),
        true if group.as_ == Shape::JsonArray => (SYNC_SINCE, format!("as = \"{shape}\"")),
        _ if group.is_auto => (SYNC_SINCE, "invalidated_by = \"auto\"".to_owned()),
        _ if group.invalidated_by.iter().any(|named| !named.open.is_empty()) => {
            (SYNC_SINCE, "a `*` in invalidated_by".to_owned())
        }
        true if group.write != WriteStrategy::None => {
            (COLLECTION_WRITES_SINCE, format!("`write` with as = \"{shape}\""))
        }
        true => (COLLECTIONS, format!("as = \"{shape}\"")),
        false if names_columns => (COLLECTIONS, "a `;` in invalidated_by".to_owned()),
        false => return None,
    };
    Some(NewSetting { since, group, setting })
}

/// # Errors
/// When a member could not read the setting, because it is of an older release.
fn refuse_older_members(state: &ClusterState, new: &NewSetting<'_>) -> Result<(), GroupsError> {
    let NewSetting { since, group, setting } = new;
    match state.oldest_member().filter(|member| member.release() < *since) {
        None => Ok(()),
        Some(Member { description: Description { id, version, .. }, .. }) => Err(refused(
            &format!("group \"{}\" has {setting}, and node {id} of version {version} cannot read that", group.name),
            "upgrade or remove that node first, or do without this setting",
        )),
    }
}

/// Proposes `text` to the cluster, and returns the version of the agreed groups.
async fn agree(membership: &Membership, state: &ClusterState, text: String) -> Result<u64, GroupsError> {
    let before = version_of(state).unwrap_or_default();
    // The leader decides whether anything differs, because the state of this node may be old.
    match membership.propose(StateChange::SetGroups { text: text.clone(), over: Some(before) }).await {
        Ok(Applied::Done { .. } | Applied::Joined { .. }) => Ok(before + 1),
        Ok(Applied::Unchanged) => Ok(version_here(membership, &text).await.unwrap_or(before)),
        Ok(Applied::Refused(refusal)) => {
            Err(refused(&refusal.to_string(), "look at the present groups, and apply yours again"))
        }
        Err(error @ ProposeError::Unknown(_)) => {
            Err(refused(&error.to_string(), "`forebay groups list` shows the present groups"))
        }
        Err(error) => Err(refused(
            &error.to_string(),
            "nothing was changed; a node that is cut off from most others cannot change groups",
        )),
    }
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
    let old: HashMap<&str, String> = before.iter().map(|group| (group.name.as_str(), group.to_toml())).collect();
    let mut found = AppliedGroups::default();
    for group in after {
        match old.get(group.name.as_str()) {
            None => found.added.push(group.name.clone()),
            Some(text) if *text != group.to_toml() => found.changed.push(group.name.clone()),
            Some(_) => found.unchanged += 1,
        }
    }
    let is_gone = |group: &&GroupConfig| !group.is_of_table && after.iter().all(|new| new.name != group.name);
    found.removed = before.iter().filter(is_gone).map(|group| group.name.clone()).collect();
    found
}

fn listed(group: &GroupConfig, derived: Option<&Derived>) -> ListedGroup {
    let lines = derived.iter().flat_map(|derived| derived.sentences.iter().chain(&derived.remarks));
    let comments: String = lines.map(|line| format!("# {}\n", line.replace(char::is_control, " "))).collect();
    ListedGroup {
        name: group.name.clone(),
        key: group.key.to_string(),
        shape: group.as_.as_str().to_owned(),
        ttl: group.ttl.map_or_else(|| "none".to_owned(), length),
        toml: group.to_toml() + &comments,
        is_of_table: group.is_of_table,
    }
}

fn no_group(name: &str) -> GroupsError {
    refused(&format!("there is no group \"{name}\""), "`forebay groups list` shows their names")
}

fn refused(problem: &str, hint: &str) -> GroupsError {
    GroupsError::Refused(format!("{problem}\n  hint: {hint}"))
}

#[cfg(test)]
mod tests {
    use forebay_cluster::{ClusterId, Incarnation, NodeId};
    use forebay_origin::Shape;

    use super::*;

    fn groups(text: &str) -> Vec<GroupConfig> {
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
    fn new_settings_are_refused_while_an_older_member_is_in_the_cluster() {
        let mut plain = groups("1");
        let mut state = ClusterState::new(ClusterId([1; 16]), 3);
        let mut join = |node, version: &str| {
            let description = Description {
                id: NodeId::from_bytes([node; 20]),
                host: String::new(),
                open_port: 6379,
                direct_port: 0,
                http_port: 0,
                peer_port: 8001,
                raft_port: 7000,
                zone: None,
                weight: 1000,
                version: version.to_owned(),
            };
            state.apply(StateChange::Join { description, incarnation: Incarnation(1) });
            state.clone()
        };
        let (latest, mixed) = (join(1, "0.4.0"), join(2, "0.1.0"));
        let collections = join(2, "0.3.0");
        plain[0].invalidated_by = vec!["products(id)".parse().expect("a table")];
        let mut limited = plain.clone();
        limited[0].invalidated_by = vec!["products(id; name)".parse().expect("a table")];
        let mut board = plain.clone();
        board[0].as_ = Shape::SortedSet;
        let mut written = board.clone();
        written[0].write = WriteStrategy::Through;
        written[1].as_ = Shape::Set;
        assert!(newest_setting(&plain).is_none());
        for switches in [(true, false), (false, true)] {
            let mut switched = board.clone();
            (switched[1].is_read_only, switched[1].compresses) = switches;
            let new = newest_setting(&switched).expect("it has a new setting");
            assert!(refuse_older_members(&latest, &new).is_err(), "release 0.4 cannot read {}", new.setting);
        }
        for (groups, setting, is_in_0_3) in [
            (&limited, "a `;`", true),
            (&board, "as = \"zset\"", true),
            (&written, "`write` with as = \"zset\"", false),
        ] {
            let new = newest_setting(groups).expect("it has a new setting");
            assert!(refuse_older_members(&latest, &new).is_ok());
            assert_eq!(refuse_older_members(&collections, &new).is_ok(), is_in_0_3, "{setting}");
            let refusal = refuse_older_members(&mixed, &new).expect_err("node 2 cannot read it").to_string();
            assert!(refusal.contains("version 0.1.0") && refusal.contains(setting), "{refusal}");
        }
    }

    #[test]
    fn a_text_without_groups_needs_allow_empty() {
        let wanted = |text: String, may_be_empty| ApplyGroups { text, file: "f".into(), unchecked: true, may_be_empty };
        assert!(read(&wanted(String::new(), false)).is_err_and(|error| error.to_string().contains("--allow-empty")));
        assert!(read(&wanted(String::new(), true)).is_ok_and(|groups| groups.is_empty()));
        let long = "#".repeat(MAX_TEXT + 1);
        assert!(read(&wanted(long, true)).is_err_and(|error| error.to_string().contains("limit")));
        let bad = "[[group]]\nname = 'a'\nkye = 'b'\n".to_owned();
        assert!(matches!(read(&wanted(bad, false)), Err(GroupsError::Faults(faults)) if faults.len() > 1));
    }
}
