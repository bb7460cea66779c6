//! Takes over the groups that the cluster has agreed on.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

use forebay_advisor::GroupFindings;
use forebay_cluster::NodeNumber;
use forebay_cluster::state::{ClusterState, GroupsText, Subject};
use forebay_origin::{Diagnostic, Feed, GroupConfig, Origin, parse_groups};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tracing::{error, info, warn};

use super::{
    AgreedGroups, Sources, compute, derived, differences, feed_facts, file, held, one_line, tables, unfollowed,
};
use crate::cache::Cache;
use crate::cache::freshness::sweep::revalidate_all;

/// Errors of the agreed groups have this text in place of a file name.
pub(super) const AGREED: &str = "agreed groups";

/// New groups end the check of the former ones. The next check repeats the work for at most this many.
const GROUPS_OF_CHECK: usize = 64;

/// Takes over the groups of each new cluster state.
pub struct Follower {
    cache: Arc<Cache>,
    taken: u64,
    /// The hash of the groups file that was taken last.
    file: String,
    /// For each feed, the text of the derived rules that the node uses.
    derived: [String; 3],
    /// The text of the exclusions' traces that were taken last.
    traces: String,
    /// The task in which the databases check the groups that were taken over last.
    check: JoinSet<()>,
    findings: Arc<Mutex<GroupFindings>>,
}

impl Follower {
    pub fn new(cache: Arc<Cache>) -> Follower {
        Follower {
            file: cache.groups.file.hash.clone(),
            cache,
            taken: 0,
            derived: Default::default(),
            traces: String::new(),
            check: JoinSet::new(),
            findings: Arc::default(),
        }
    }

    /// Uses the groups of a state, if they are new. Groups that cannot be used are logged, and
    /// change nothing.
    pub async fn take(&mut self, state: &ClusterState) {
        self.invalidate_changed(state).await;
        self.follow_tables(state).await;
        let Some(agreed) = state.groups().filter(|agreed| agreed.version != self.taken) else { return };
        self.taken = agreed.version;
        // Ends the check of the former groups.
        self.check = JoinSet::new();
        let diagnostics = match self.use_groups(agreed).await {
            Ok(()) => Vec::new(),
            Err(diagnostics) => {
                let used = self.cache.origin.as_ref().map_or(0, |origin| origin.groups().version());
                for diagnostic in &diagnostics {
                    error!(
                        version = agreed.version,
                        used,
                        "the agreed groups cannot be used: {}",
                        one_line(diagnostic)
                    );
                }
                diagnostics
            }
        };
        self.cache.groups.publish(AgreedGroups { version: agreed.version, diagnostics });
    }

    /// Uses the shared groups file, once the cluster knows this node's own.
    pub async fn take_file(&mut self, state: &ClusterState, here: NodeNumber) {
        let (cache, own) = (&self.cache, &self.cache.groups.file);
        let (Some(origin), Some((hash, text))) = (&cache.origin, file::shared(state)) else { return };
        if hash == self.file
            || state.groups().is_some()
            || state.announced(here).groups_hash.as_ref() != Some(&own.hash)
        {
            return;
        }
        hash.clone_into(&mut self.file);
        let taking = async {
            let groups = if hash == own.hash { own.groups.clone() } else { parse_groups(text, "shared groups file")? };
            let mut sources = cache.groups.sources.lock().await;
            let changed = Sources { own: groups, ..sources.clone() };
            replace(cache, origin, &changed).await.map(|()| *sources = changed)
        };
        let diagnostics = taking.await.err().unwrap_or_default();
        match diagnostics.first() {
            Some(diagnostic) => error!("the groups file of another node cannot be used here: {}", one_line(diagnostic)),
            None => info!(file = hash, "this node now uses the groups file that has changed last in the cluster"),
        }
        cache.groups.publish(AgreedGroups { version: 0, diagnostics });
    }

    /// Invalidates the groups whose generation ([`crate::cache::groups::invalidated`]) has changed.
    async fn invalidate_changed(&mut self, state: &ClusterState) {
        let Some(origin) = &self.cache.origin else { return };
        feed_facts::apply(origin, state).await;
        // These come first, so that each entry of a new generation is stored by the new rules.
        feed_facts::follow_server(origin, state);
        let mut unfollowed = unfollowed::agreed(state);
        unfollowed.groups.extend(self.cache.groups.lacked_by_leader.lock().iter().cloned());
        origin.set_unfollowed(unfollowed).await;
        for feed in [Feed::Wal, Feed::Notify, Feed::Kafka] {
            let (used, agreed) = (&mut self.derived[feed as usize], derived::agreed(state, feed));
            if used != agreed {
                agreed.clone_into(used);
                origin.set_derived(feed, derived::read(agreed)).await;
            }
        }
        let generations = state.facts().generations().map(|(group, times)| (group.to_owned(), times as u16));
        let generations: HashMap<String, u16> = generations.collect();
        let newly_invalidated = self.cache.groups.invalidated.newly_invalidated(&generations);
        invalidate(&self.cache, origin, generations, newly_invalidated).await;
    }

    async fn follow_tables(&mut self, state: &ClusterState) {
        let traces = state.facts().get(Subject::Excluded).unwrap_or_default();
        if let Some(origin) = self.cache.origin.as_ref().filter(|_| traces != self.traces) {
            traces.clone_into(&mut self.traces);
            tables::take_traces(&self.cache, origin, state).await;
        }
        let Some(origin) = self.cache.origin.as_ref().filter(|_| self.cache.groups.tables.is_some()) else { return };
        if *self.cache.groups.announced.borrow() != tables::agreed(state) {
            self.cache.groups.announced.send_replace(tables::agreed(state).to_owned());
        }
        let mut sources = self.cache.groups.sources.lock().await;
        let held = held::agreed(state);
        let is_changed = held != sources.held;
        sources.held = held;
        if is_changed && let Err(diagnostics) = replace(&self.cache, origin, &sources).await {
            error!("the groups of --tables cannot be used: {}", one_line(&diagnostics[0]));
        }
    }

    /// Waits until the databases have checked the groups that were taken over last. Waits for ever
    /// if no check is under way.
    pub async fn checked(&mut self) {
        if self.check.join_next().await.is_none() {
            std::future::pending().await
        }
    }

    async fn use_groups(&mut self, agreed: &GroupsText) -> Result<(), Vec<Diagnostic>> {
        let text = agreed.text.clone();
        let groups = compute(move || parse_groups(&text, AGREED)).await?;
        let Some(origin) = &self.cache.origin else {
            let hint = "start it with the --origin that the other nodes have";
            return Err(vec![Diagnostic::unplaced("groups", "this node has no origin to load their keys from", hint)]);
        };
        let mut sources = self.cache.groups.sources.lock().await;
        let changed = Sources { own: groups.clone(), version: agreed.version, ..sources.clone() };
        replace(&self.cache, origin, &changed).await?;
        let differing = differences(&groups, &self.cache.groups.file.groups);
        let differing = [differing.added, differing.changed].concat();
        if !differing.is_empty() {
            warn!(
                groups = ?differing,
                "the groups of this node's configuration are not used any more, and these differ from the applied ones: \
                 run `forebay groups apply` with the file, or remove it from the configuration"
            );
        }
        *sources = changed;
        info!(version = agreed.version, groups = groups.len(), "the agreed groups are used");
        let (cache, findings) = (Arc::clone(&self.cache), Arc::clone(&self.findings));
        self.check.spawn(check(cache, Arc::clone(origin), findings, agreed.version, groups));
        Ok(())
    }
}

/// Replaces all groups. The caller holds the lock of the sources.
///
/// All slots are marked before the new groups are visible, so that a client that has seen their
/// version gets no value of a former definition. The slots are marked again afterwards, because a
/// search that has begun under the former groups has kept their entries.
pub(in crate::cache) async fn replace(
    cache: &Cache,
    origin: &Origin,
    sources: &Sources,
) -> Result<(), Vec<Diagnostic>> {
    let _change = cache.groups.invalidated.keep_marks();
    revalidate_all(cache);
    cache.groups.withheld.add(sources);
    origin.replace(sources.groups(), sources.version).await?;
    cache.groups.withheld.follow(sources);
    revalidate_all(cache);
    held::report(cache, sources);
    cache.groups.needs_key_types.notify_one();
    Ok(())
}

/// Invalidates groups on a node without a cluster. In a cluster, [`Follower`] does this when the
/// members have agreed on it.
pub async fn invalidate_alone(cache: &Cache, groups: &BTreeSet<String>) {
    let Some(origin) = &cache.origin else { return };
    invalidate(cache, origin, cache.groups.next_generations(groups), groups.iter().cloned().collect()).await;
}

/// Sets the generation of every group ([`crate::cache::groups::invalidated`]). `newly_invalidated`
/// are the groups whose generation has changed.
///
/// All slots are marked for revalidation before the first load of a new generation. In a marked
/// slot, a client's write is noted as new, so the revalidation keeps it. So if a client has read a
/// new value and then writes, its write stays. The slots are marked again when the new generations
/// are in use, because until then, a load of a former generation may have stored its value.
async fn invalidate(cache: &Cache, origin: &Origin, generations: HashMap<String, u16>, newly_invalidated: Vec<String>) {
    let mut change = None;
    let first = || {
        change = Some(cache.groups.invalidated.keep_marks());
        // A read replica may still lack the change that invalidated the group, and the keys of that
        // change are not known.
        cache.freshness.recent.begin_anew(Instant::now());
        cache.groups.invalidated.begin(newly_invalidated);
        revalidate_all(cache);
    };
    if origin.invalidate_groups(generations, first).await {
        revalidate_all(cache);
    }
    drop(change);
}

/// Logs the errors that this node's databases find in the groups. Loads of such groups will fail.
async fn check(
    cache: Arc<Cache>,
    origin: Arc<Origin>,
    findings: Arc<Mutex<GroupFindings>>,
    version: u64,
    groups: Vec<GroupConfig>,
) {
    let due = findings.lock().due(&groups);
    for groups in due.chunks(GROUPS_OF_CHECK) {
        let report = forebay_advisor::check_groups(&origin, groups.to_vec()).await;
        for diagnostic in &report.diagnostics {
            warn!(version, "a group cannot be loaded here: {}", one_line(diagnostic));
        }
        if report.primary_unreachable.is_some() {
            break;
        }
        findings.lock().record(groups.to_vec(), report.diagnostics);
    }
    let diagnostics = findings.lock().all();
    if !diagnostics.is_empty() {
        cache.groups.publish(AgreedGroups { version, diagnostics });
    }
}
