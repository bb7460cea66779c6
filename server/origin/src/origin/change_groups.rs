//! Replaces and invalidates the served groups.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::Origin;
use super::parsed_config::group_load;
use crate::config::OriginConfig;
use crate::config::diagnostic::Diagnostic;
use crate::endpoint::ReturnPolicy;
use crate::group::diagnostics::diagnostics_of;
use crate::group::dispatch::initials;
use crate::group::feed_choice::FeedChoices;
use crate::group::served::{Queue, Rules, Served, Unfollowed};
use crate::group::text::length;
use crate::group::{Feed, GroupConfig, GroupId, Reads, WriteStrategy};
use crate::load::batch::{Arrivals, BatchLimits, Batcher, Loader};
use crate::load::shared::GroupLoad;
use crate::rule::keying::{DerivedGroups, Keying};
use crate::targets::AllowedTargets;
use crate::targets::Targets;
use crate::write::batch::GroupWrites;

/// The tasks that turn loads into queries ([`Batcher`]), and the state for changing the groups. A
/// function that changes the groups holds the lock of this struct.
#[derive(Debug, Default)]
pub(super) struct Batchers {
    pub(super) tasks: JoinSet<()>,
    next_id: u32,
    /// How many times each group was invalidated, by the group's name.
    generations: HashMap<String, u16>,
    unfollowed: Unfollowed,
    /// For each feed, the agreed rules of its groups.
    derived: [DerivedGroups; 3],
    choices: Option<FeedChoices>,
    is_paused_by_operator: bool,
    pub(super) is_closed: bool,
}

impl Origin {
    /// Replaces all groups at once. Learned ones come last. A group with the same definition keeps its id, plan and
    /// counters. Loads under way for removed groups end as usual. So before a caller stores a
    /// result, it must ask [`Origin::rules`] if the group is still valid.
    ///
    /// # Errors
    /// When a check without the databases finds errors in the groups. The former groups then stay
    /// in use.
    pub fn replace(&self, groups: Vec<GroupConfig>, version: u64) -> BoxFuture<'_, Result<(), Vec<Diagnostic>>> {
        async move {
            let mut batchers = self.batchers.lock().await;
            let before = self.groups.load_full();
            let declared = &groups[..groups.partition_point(|group| group.kind.is_declared())];
            let diagnostics =
                if before.iter().eq(declared) { Vec::new() } else { diagnostics_of(&self.config, declared) };
            if !diagnostics.is_empty() {
                return Err(diagnostics);
            }
            if batchers.is_closed {
                return Ok(());
            }
            // Everything that can fail runs first. A later error would have to stop the batchers
            // that are started below.
            let loads = groups.iter().map(|group| match before.unchanged(group) {
                Some(_) => Ok(None),
                None => {
                    group_load(group, before.named(&group.name).map(|former| &*former.load), &self.memory).map(Some)
                }
            });
            let loads = loads.collect::<Result<Vec<_>, _>>()?;
            let writes = groups.iter().map(|group| group_writes(group, before.named(&group.name)));
            let writes = writes.collect::<Result<Vec<_>, _>>()?;
            let served = groups.into_iter().zip(loads).zip(writes).map(|((group, load), writes)| {
                match (load, before.unchanged(&group)) {
                    (None, Some(unchanged)) => {
                        let rules = self.rules_of(&batchers, Arc::new(group), unchanged.fingerprint);
                        Arc::new(Served { writes, ..unchanged.with(unchanged.id, rules) })
                    }
                    (load, _) => {
                        let load = load.unwrap_or_else(|| unreachable!("a new or changed group has its load"));
                        Arc::new(self.serve(&mut batchers, group, load, writes))
                    }
                }
            });
            let after = before.replaced_by(version, served.collect());
            let gone: Vec<_> =
                before.all().iter().filter(|served| after.served(served.id).is_none()).map(Arc::clone).collect();
            self.has_groups.store(!after.is_empty(), Relaxed);
            let guarded = after.iter().filter(|group| group.guards_rows());
            self.guarded_initials.store(guarded.fold(0, |set, group| set | initials(group.key.prefix())), Relaxed);
            self.has_current_reads.store(after.iter().any(|group| group.reads == Reads::Current), Relaxed);
            self.writes.store(after.iter().any(|group| group.write != WriteStrategy::None), Relaxed);
            // Before the groups, so that the first load of another group has a recent probe.
            let serves_only_ports =
                self.config().queries.is_some() && after.with_learned().all(|it| it.profile.is_some());
            for endpoint in self.endpoints_of_loads().chain([self.endpoint_of_feeds()]) {
                endpoint.set_serves_only_ports(serves_only_ports);
            }
            self.groups.store(Arc::new(after));
            // The feeds can safely get the groups last. When a feed begins to cover a new group, it
            // reports a gap. The gap invalidates all entries that the group has loaded until then.
            self.send_groups_to_feeds();
            gone.iter().for_each(|served| served.close());
            while batchers.tasks.try_join_next().is_some() {}
            Ok(())
        }
        .boxed()
    }

    /// Sets the feeds of the groups that name none. `None` until the cluster's upgrade is finished:
    /// groups without `invalidated_by` then have no feed, and the others have `wal`.
    pub async fn set_feed_choices(&self, choices: Option<FeedChoices>) {
        let mut batchers = self.batchers.lock().await;
        if batchers.choices != choices {
            self.is_upgraded.store(choices.is_some(), Relaxed);
            batchers.choices = choices;
            self.renew_rules(&batchers);
            self.send_groups_to_feeds();
        }
    }

    pub async fn feed_choices(&self) -> Option<FeedChoices> {
        self.batchers.lock().await.choices.clone()
    }

    /// True once there are [feed choices](Origin::set_feed_choices).
    pub fn is_upgraded(&self) -> &Arc<AtomicBool> {
        &self.is_upgraded
    }

    /// While the feeds `wal` and `notify` are paused, they get no groups. So they remove their
    /// objects from the database.
    pub async fn set_feeds_paused(&self, are_paused: bool) {
        let mut batchers = self.batchers.lock().await;
        if std::mem::replace(&mut batchers.is_paused_by_operator, are_paused) != are_paused {
            self.apply_pause(&batchers);
            if are_paused {
                let ttl = length(self.config.feed_down_ttl);
                tracing::warn!(
                    "the change feeds are paused until `forebay feed resume`, so cached rows expire after {ttl}"
                );
            } else {
                tracing::info!("the change feeds are resumed");
            }
        }
    }

    /// Pauses the feeds for a statement such as `DROP DATABASE`. Their objects stay in the
    /// database.
    pub async fn set_database_left(&self, is_left: bool) {
        if self.is_database_left.swap(is_left, Relaxed) != is_left {
            self.apply_pause(&*self.batchers.lock().await);
        }
    }

    /// The flag of [`Origin::set_database_left`].
    pub fn is_database_left(&self) -> bool {
        self.is_database_left.load(Relaxed)
    }

    /// True while the feeds are paused for either reason. No session may stay open for long then,
    /// because it would block `DROP DATABASE`.
    pub fn feeds_paused(&self) -> &Arc<AtomicBool> {
        &self.are_feeds_paused
    }

    /// Returns when [`Origin::feeds_paused`] is true.
    pub async fn await_pause(&self) {
        let _never_closed = self.watch_groups().wait_for(|_| self.are_feeds_paused.load(Relaxed)).await.is_ok();
    }

    fn apply_pause(&self, batchers: &Batchers) {
        let are_paused = batchers.is_paused_by_operator || self.is_database_left();
        self.are_feeds_paused.store(are_paused, Relaxed);
        for targets in [&self.targets, self.targets_of_queries()] {
            targets.set_brief(are_paused);
        }
        self.send_groups_to_feeds();
    }

    fn send_groups_to_feeds(&self) {
        let are_paused = self.are_feeds_paused.load(Relaxed);
        let is_kept = |group: &&GroupConfig| !are_paused || group.change_feed() == Some(Feed::Kafka);
        let groups = self.groups.load();
        let has_feed = groups.with_learned().any(|group| matches!(group.change_feed(), Some(Feed::Wal | Feed::Notify)));
        let policy = if has_feed && !are_paused {
            ReturnPolicy::AfterFeeds
        } else if has_feed || self.writes.load(Relaxed) {
            ReturnPolicy::AfterDelay
        } else {
            ReturnPolicy::Always
        };
        for endpoint in self.endpoints_of_loads().chain([self.endpoint_of_feeds()]) {
            endpoint.set_return_policy(policy);
        }
        self.current_groups.send_replace(Arc::new(groups.with_learned().filter(is_kept).cloned().collect()));
    }

    fn serve(
        &self,
        batchers: &mut Batchers,
        group: GroupConfig,
        load: Arc<GroupLoad>,
        writes: Option<Arc<GroupWrites>>,
    ) -> Served {
        let fingerprint = group.fingerprint();
        let rules = self.rules_of(batchers, Arc::new(group), fingerprint);
        let targets = self.targets_of(&rules);
        // The Postgres port needs the position of each load, which a standby's snapshot lacks.
        let allowed = if rules.group.profile.is_some() { AllowedTargets::Primary } else { AllowedTargets::All };
        let queue = self.start_batcher(batchers, &load, targets, allowed);
        let primary_queue = if targets.len() == 1 || allowed == AllowedTargets::Primary {
            Arc::clone(&queue)
        } else {
            self.start_batcher(batchers, &load, targets, AllowedTargets::Primary)
        };
        let id = batchers.new_id();
        Served { id, first_id: id, fingerprint, rules, load, writes, queue, primary_queue }
    }

    fn rules_of(&self, batchers: &Batchers, mut group: Arc<GroupConfig>, fingerprint: u16) -> Rules {
        if let Some(chosen) = batchers.choices.as_ref().map(|it| it.of(&group)).filter(|it| it.0 != group.chosen.0) {
            Arc::make_mut(&mut group).chosen = chosen;
        }
        let is_unfollowed = group.change_feed().is_some() && batchers.unfollowed.groups.contains(&group.name);
        let derived = group.change_feed().and_then(|feed| batchers.derived[feed as usize].get(&group.name)).cloned();
        let of_node =
            self.config.stale_if_error.filter(|_| group.reads == Reads::Cached && !group.kind.needs_coverage());
        Rules {
            stale_if_error: group.stale_if_error.or(of_node).filter(|allowed| !allowed.is_zero()),
            unfollowed_ttl: is_unfollowed.then_some(self.config.feed_down_ttl),
            is_suspended: is_unfollowed && batchers.unfollowed.suspended.contains(&group.name),
            derived,
            definition: fingerprint.wrapping_add(batchers.generation(&group.name)),
            group,
        }
    }

    /// Sets the groups whose changes no feed reports. Their new entries get a short lifetime
    /// ([`Rules::unfollowed_ttl`]).
    pub async fn set_unfollowed(&self, unfollowed: Unfollowed) {
        let mut batchers = self.batchers.lock().await;
        if batchers.unfollowed == unfollowed {
            return;
        }
        batchers.unfollowed = unfollowed;
        self.renew_rules(&batchers);
    }

    /// Sets the agreed rules of a feed's groups. Afterwards, the caller must invalidate each group
    /// whose [`Keying`] has changed.
    pub async fn set_derived(&self, feed: Feed, derived: DerivedGroups) {
        let mut batchers = self.batchers.lock().await;
        batchers.derived[feed as usize] = derived;
        let mut keyings = batchers.derived.iter().flat_map(DerivedGroups::values).map(|derived| &derived.keying);
        self.has_parts.store(keyings.any(Keying::has_parts), Relaxed);
        self.renew_rules(&batchers);
    }

    fn renew_rules(&self, batchers: &Batchers) {
        let before = self.groups.load_full();
        let after = before.all().iter().map(|served| self.renewed(batchers, served, served.id)).collect();
        self.groups.store(Arc::new(before.replaced_by(before.version(), after)));
    }

    /// The same group with its present rules.
    fn renewed(&self, batchers: &Batchers, served: &Served, id: GroupId) -> Arc<Served> {
        Arc::new(served.with(id, self.rules_of(batchers, Arc::clone(&served.rules.group), served.fingerprint)))
    }

    /// Starts a batcher for a group, and returns its queue.
    fn start_batcher(
        &self,
        batchers: &mut Batchers,
        load: &Arc<GroupLoad>,
        targets: &Arc<Targets>,
        allowed: AllowedTargets,
    ) -> Arc<Queue> {
        let OriginConfig { batch_max, load_timeout, max_waiting_loads, max_connections, .. } = self.config;
        // The limit on waiting loads is for all groups together, so no queue can have more.
        let (sender, queue) = mpsc::channel(max_waiting_loads);
        let limits = BatchLimits { max_keys: batch_max, load_timeout, max_connections };
        let loader = Loader::new(Arc::clone(load), Arc::clone(targets), limits, allowed);
        let batcher = Batcher { arrivals: Arrivals::new(queue), window: self.window.clone() };
        batchers.tasks.spawn(forebay_inline::task(async move { batcher.run(&loader).await }));
        Arc::new(Queue::new(sender))
    }

    /// Sets the generations of all groups, and invalidates each group whose generation changes. The
    /// generation is the number of times that the group was invalidated: 0 if the group is not in
    /// `generations`.
    ///
    /// An invalidated group gets a new [`Rules::definition`], which makes its entries outdated. It
    /// also gets a new [`GroupId`], so that the results of loads under way are not stored.
    /// `before_loads` is called before a load of the new generation can begin. If no served group
    /// is invalidated, `before_loads` is not called, and the result is false.
    pub async fn invalidate_groups(&self, generations: HashMap<String, u16>, before_loads: impl FnOnce()) -> bool {
        let mut batchers = self.batchers.lock().await;
        let former = std::mem::replace(&mut batchers.generations, generations);
        let before = self.groups.load_full();
        let is_same = |batchers: &Batchers, name: &str| {
            former.get(name).copied().unwrap_or_default() == batchers.generation(name)
        };
        if before.with_learned().all(|group| is_same(&batchers, &group.name)) {
            return false;
        }
        before_loads();
        let mut after = Vec::with_capacity(before.len());
        for served in before.all() {
            after.push(if is_same(&batchers, served.name()) {
                Arc::clone(served)
            } else {
                *served.load.invalidated_at.lock() = Instant::now();
                let id = batchers.new_id();
                self.renewed(&batchers, served, id)
            });
        }
        self.groups.store(Arc::new(before.replaced_by(before.version(), after)));
        true
    }
}

impl Batchers {
    fn generation(&self, group: &str) -> u16 {
        self.generations.get(group).copied().unwrap_or_default()
    }

    fn new_id(&mut self) -> GroupId {
        self.next_id += 1;
        GroupId(self.next_id - 1)
    }
}

/// `former` is the current group with the same name, which this one replaces.
fn group_writes(
    group: &GroupConfig,
    former: Option<&Arc<Served>>,
) -> Result<Option<Arc<GroupWrites>>, Vec<Diagnostic>> {
    let unreadable = |error| vec![group.diagnostic("save", format!("{error}"), "")];
    let writes = GroupWrites::of(group).map_err(unreadable)?;
    let former = former.and_then(|former| former.writes.clone());
    Ok(writes.map(|writes| former.filter(|former| former.is_like(&writes)).unwrap_or(writes)))
}
