//! Listens for notifications, reports the changes, and reconnects after errors.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Instant;

use futures_util::FutureExt;
use sqlx::postgres::{PgConnection, PgListener};
use tokio::time::MissedTickBehavior;

use super::payload::Payload;
use super::probe::{Probed, probe};
use super::triggers::{self, Completed};
use crate::feed::address::Address;
use crate::feed::attempts::{Source, follow_until_closed};
use crate::feed::catalog_watch::CatalogWatch;
use crate::feed::change::{FeedChange, FeedEvent, FeedMemory, FeedPosition, Gap, Gathered};
use crate::feed::footprint;
use crate::feed::history::Run;
use crate::feed::log_once::LogOnce;
use crate::feed::mapping::{BoundRelation, Column, Facts, Mapping, Relation};
use crate::feed::outlet::{End, FURTHER_TABLES, Outlet, Room, is_wanted};
use crate::feed::pace::Pace;
use crate::feed::server_state::ask;
use crate::feed::settling::Settling;
use crate::feed::status::{FeedState, add, count};
use crate::feed::tables::Survey;
use crate::feed::usage::Usage;
use crate::group::{Feed, GroupConfig};
use crate::postgres::session_error;
use crate::session::SessionError;
use crate::snapshot::{Snapshot, Xid};

/// The largest size of [`PayloadMapper::tables`]. There is a limit because every user of the database may
/// send notifications with any names.
const MAX_KINDS: usize = 10_000;

/// After this many notifications in a row, the feed sends their keys, and turns to its checks and
/// barriers.
const MAX_MERGED: usize = 256;

/// The task of the feed.
struct Listener {
    address: Address,
    outlet: Outlet,
    memory: FeedMemory,
    /// The number of the last change.
    last_event: u64,
    /// The reason why the database may have gone back in time, until a gap has reported it.
    other_history: Option<&'static str>,
}

/// The state of one connection.
struct Listening {
    control: PgConnection,
    /// A [`Gap`] reports that changes may have been missed. These are the transactions that were
    /// open at that report. When all of them have ended, the gap is reported again.
    settling: Option<Settling>,
    reader: PayloadMapper,
    collected: Collected,
    /// The last value of [`Probed::is_crowded`].
    is_crowded: bool,
    catalog: CatalogWatch,
    pace: Pace,
    /// The time of the last notification. If none arrives, the feed sends one to itself.
    last_received: Instant,
    barrier: Option<AwaitedBarrier>,
    /// The transactions that the last barrier has covered.
    synced: Option<Snapshot>,
}

/// A [barrier](crate::feed::barrier) that waits for the feed's own notification. Postgres delivers
/// notifications in the order of the commits, so those of all earlier commits come before it.
struct AwaitedBarrier {
    number: u64,
    /// Random, because a former feed leader sends such notifications, too.
    payload: String,
}

/// Maps notifications to keys.
struct PayloadMapper {
    mapping: Mapping,
    facts: Facts,
    tables: HashMap<(String, String, Vec<String>, usize), BoundRelation>,
    logged: LogOnce,
}

/// Runs until the feed is closed.
pub(super) async fn run(address: Address, outlet: Outlet) {
    let memory = outlet.config.memory.clone().unwrap_or_default();
    let listener = Listener { address, outlet, memory, last_event: 0, other_history: None };
    follow_until_closed(listener).await;
}

impl Source for Listener {
    fn outlet(&mut self) -> &mut Outlet {
        &mut self.outlet
    }

    async fn follow(&mut self) -> Result<Infallible, End> {
        let timeout = self.outlet.config.timeout;
        let name = self.outlet.config.name.clone();
        if !is_wanted(&self.outlet.groups.borrow_and_update(), Feed::Notify) {
            self.drop_triggers(&name).await?;
        }
        self.outlet.wait_until_wanted(Feed::Notify).await?;
        // Changes may have been missed since the last connection ended.
        self.memory.uncover(|_| true);
        let mut control = self.outlet.connect(&self.address).await?;
        Usage::of(&name, Feed::Notify).begin(&mut control).await?;
        self.other_history = self.memory.begin_run(Run::ask(&mut control).await?).or(self.other_history);
        let groups = Arc::clone(&self.outlet.groups.borrow_and_update());
        let survey = self.prepare(&mut control, &groups).await?;

        let connection_name = self.outlet.connection_name();
        let listener = self.outlet.within(timeout, self.address.listen(&connection_name, &name)).await?;
        // From here on, the feed receives all commits.
        let settling = self.report_missed(&mut control, &survey, "the feed starts to listen", None).await?;
        let watch_every = self.outlet.config.watch_every;
        let (catalog, pace) = (CatalogWatch::new(&survey, watch_every), Pace::default());
        let reader = PayloadMapper::new(&survey);
        self.outlet.follows();
        let (collected, last_received) = (Collected::default(), Instant::now());
        let listening = Listening {
            control,
            settling,
            reader,
            collected,
            is_crowded: false,
            catalog,
            pace,
            last_received,
            barrier: None,
            synced: None,
        };
        self.pump(listener, listening).await
    }

    fn failed(&mut self, error: &SessionError) {
        self.outlet.note_failure(error, Feed::Notify, &self.address.user);
    }
}

impl Listener {
    /// Drops the triggers while no group needs them, because they cost the application time.
    async fn drop_triggers(&mut self, name: &str) -> Result<(), End> {
        self.memory = FeedMemory::default();
        let mut control = self.outlet.connect(&self.address).await?;
        match footprint::remove(&mut control, name, Feed::Notify).await? {
            true => Ok(()),
            false => Err(SessionError::Unreachable("triggers that no group needs are still in use".to_owned()).into()),
        }
    }

    /// Looks up the tables and creates missing triggers. The feed does not cover a group if one of
    /// the group's tables still lacks its triggers.
    async fn prepare(&mut self, control: &mut PgConnection, groups: &[GroupConfig]) -> Result<Survey, End> {
        let mut survey = self.outlet.survey(control, groups, Feed::Notify).await?;
        let completed = triggers::complete(control, &self.outlet.config.name, &survey.tables).await?;
        let Completed { made, lacking, faults, is_unfinished } = completed;
        let (missed, silent) = (survey.groups_of(&made), survey.groups_of(&lacking));
        self.memory.uncover(|group| missed.contains(group) || silent.contains(group));
        survey.covered.retain(|group, _| !silent.contains(group));
        survey.is_unfinished |= is_unfinished;
        let stamps = triggers::stamps(control, &self.outlet.config.name).await?;
        survey.add_stamps(|table, _| stamps.get(table).cloned().unwrap_or_default());
        self.outlet.note_coverage(groups, Feed::Notify, &survey);
        self.outlet.report_faults(survey.all_faults().into_iter().chain(faults.clone()).collect());
        if lacking.len() < survey.tables.len() {
            return Ok(survey);
        }
        Err(match faults.into_iter().next() {
            Some(fault) => self.outlet.refuse(fault),
            None => self.outlet.refuse_without_tables(&survey),
        })
    }

    /// Reports a gap for all groups that the feed has not covered until now. `settling` has the
    /// transactions that an earlier gap still waits for.
    async fn report_missed(
        &mut self,
        control: &mut PgConnection,
        survey: &Survey,
        reason: &str,
        settling: Option<Settling>,
    ) -> Result<Option<Settling>, End> {
        let groups = self.memory.lacks(&survey.covered);
        let is_new = self.memory.is_new_to(&groups);
        self.memory.covered = survey.covered.clone();
        let server = self.outlet.within(self.outlet.config.timeout, ask(control)).await?;
        let is_expected = self.other_history.is_none() && (is_new || reason == FURTHER_TABLES);
        let settling = Settling::joined(settling, Settling::begin(&server.snapshot, &groups));
        let (reason, after) = match self.other_history.take() {
            Some(reason) => (reason, None),
            None => (reason, Some(server.snapshot)),
        };
        let memory = settling.is_none().then(|| self.memory.clone());
        self.report_gap(Gap { groups, after, reason: reason.to_owned(), is_expected, memory, position: None }).await?;
        Ok(settling)
    }

    async fn report_gap(&self, gap: Gap) -> Result<(), End> {
        self.outlet.count_gap();
        self.send_event(gap.weight(), FeedEvent::Gap(gap)).await
    }

    /// Sends an event when there is room in the queue. Until then, the feed reads nothing, and
    /// Postgres keeps the notifications. After the time limit, the feed starts again and reports a
    /// gap.
    async fn send_event(&self, weight: usize, event: FeedEvent) -> Result<(), End> {
        self.room_for(weight).await?.send(event);
        Ok(())
    }

    async fn send_barrier(&mut self, number: u64, refusal: Option<SessionError>) -> Result<(), End> {
        let room = self.room_for(0).await?;
        room.send(FeedEvent::Barrier(self.outlet.barriers.answer(number, refusal)));
        Ok(())
    }

    async fn room_for(&self, weight: usize) -> Result<Room, End> {
        let timeout = self.outlet.config.timeout;
        let Ok(room) = tokio::time::timeout(timeout, self.outlet.queue.room_for(weight)).await else {
            return Err(SessionError::Unreachable(format!("the queue of events was full for {timeout:?}")).into());
        };
        room
    }

    async fn pump(&mut self, mut listener: PgListener, mut listening: Listening) -> Result<Infallible, End> {
        let mut watching = tokio::time::interval(self.outlet.config.watch_every);
        watching.set_missed_tick_behavior(MissedTickBehavior::Delay);
        watching.reset();
        let mut merged = 0;
        loop {
            // This future must run to its end. If it were dropped, a part of a notification could
            // be lost.
            let first = {
                let receiving = listener.try_recv();
                tokio::pin!(receiving);
                loop {
                    // The rows of a transaction that have arrived together become one event.
                    if !listening.collected.gathered.is_empty() {
                        if merged < MAX_MERGED
                            && let Some(received) = (&mut receiving).now_or_never()
                        {
                            merged += 1;
                            break received.map_err(session_error)?;
                        }
                        self.send(&mut listening.collected).await?;
                        (merged, listening.last_received) = (0, Instant::now());
                    }
                    tokio::select! {
                        biased;
                        changed = self.outlet.confirmed.changed() => {
                            changed.map_err(|_| End::Closed)?;
                            let confirmed = *self.outlet.confirmed.borrow_and_update();
                            self.outlet.health.update(|status| status.confirmed = confirmed);
                        }
                        _ = watching.tick() => {
                            self.watch(&mut listening).await?;
                            // A check that takes longer than the interval must leave time for
                            // notifications.
                            watching.reset();
                        }
                        changed = self.outlet.groups.changed() => {
                            changed.map_err(|_| End::Closed)?;
                            self.refresh_groups(&mut listening).await?;
                        }
                        number = self.outlet.barriers.next(), if listening.barrier.is_none() => {
                            self.begin_barrier(&mut listening, number).await?;
                        }
                        received = &mut receiving => break received.map_err(session_error)?,
                    }
                }
            };
            // The connection was lost, and notifications with it.
            let Some(first) = first else {
                return Err(SessionError::Unreachable("the listening connection was lost".to_owned()).into());
            };
            listening.last_received = Instant::now();
            let mut notifications = Some(first);
            while let Some(notification) = notifications {
                if notification.payload().starts_with('{') {
                    self.gather(notification.payload(), &mut listening).await?;
                } else if let Some(barrier) = listening.barrier.take_if(|it| it.payload == notification.payload()) {
                    self.send(&mut listening.collected).await?;
                    self.send_barrier(barrier.number, None).await?;
                }
                notifications = listener.next_buffered();
            }
            listening.last_received = Instant::now();
        }
    }

    /// Adds the keys of a notification. If it belongs to another transaction, the collected keys
    /// are sent first.
    async fn gather(&mut self, payload: &str, listening: &mut Listening) -> Result<(), End> {
        let Listening { reader, collected, .. } = listening;
        count(&self.outlet.health.counters.rows);
        let read = Payload::read(payload);
        let xid = read.as_ref().ok().and_then(Payload::xid);
        if xid != collected.xid || collected.gathered.is_full() {
            self.send(collected).await?;
        }
        if xid != collected.xid || xid.is_none() {
            collected.xid = xid;
            collected.gathered.begin();
        }
        let taken =
            read.map_err(|error| error.to_string()).and_then(|read| reader.take(&read, collected, &self.outlet));
        if let Err(problem) = taken {
            count(&self.outlet.health.counters.unreadable);
            reader.mapping.groups().for_each(|group| collected.gathered.add_all(group));
            if reader.logged.is_new("unreadable", &problem) {
                let begins: String = payload.chars().take(80).collect();
                tracing::error!(
                    problem,
                    begins,
                    "a notification cannot be read, so all keys of the groups with this feed are invalidated"
                );
            }
        }
        Ok(())
    }

    async fn send(&mut self, collected: &mut Collected) -> Result<(), End> {
        if collected.gathered.is_empty() {
            return Ok(());
        }
        self.last_event += 1;
        let position = FeedPosition::new(self.last_event);
        let (tables, affected) = (collected.gathered.take_tables(), collected.gathered.take());
        self.outlet.health.count(&affected);
        count(&self.outlet.health.counters.transactions);
        self.outlet.health.update(|status| status.read = position);
        let change = FeedChange { xid: collected.xid, committed_at: None, tables, affected, position: Some(position) };
        self.send_event(change.weight(), FeedEvent::Change(change)).await
    }

    /// Checks the server and the tables, and that notifications arrive.
    async fn watch(&mut self, listening: &mut Listening) -> Result<(), End> {
        let (timeout, silence) = (self.outlet.config.timeout, listening.last_received.elapsed());
        if silence > timeout {
            return Err(SessionError::Unreachable(format!("no notification arrived for {timeout:?}")).into());
        }
        let needs_beat = silence > timeout / 2;
        if !listening.pace.is_due() && !needs_beat {
            return Ok(());
        }
        let probed = self.probe(listening, needs_beat.then_some("beat")).await?;
        let is_due = listening.catalog.is_due(&mut listening.control, &probed.now);
        let is_due = self.outlet.within(timeout, is_due).await?;
        self.check(listening, probed, Settling::end).await?;
        if is_due { self.refresh_groups(listening).await } else { Ok(()) }
    }

    /// Sends the barrier's notification, and reports the gaps of commits before it.
    async fn begin_barrier(&mut self, listening: &mut Listening, number: u64) -> Result<(), End> {
        let timeout = self.outlet.config.timeout;
        let glance = self.outlet.within(timeout, listening.catalog.glance(&mut listening.control)).await?;
        let is_synced = listening.synced.as_ref().is_some_and(|synced| synced.covers(&glance.snapshot));
        if self.outlet.within(timeout, listening.catalog.is_due_at(&mut listening.control, glance)).await? {
            self.refresh_groups(listening).await?;
        }
        if is_synced {
            return self.send_barrier(number, None).await;
        }
        let payload = format!("barrier {:016x}", rand::random::<u64>());
        match self.probe(listening, Some(&payload)).await {
            Ok(probed) => {
                listening.barrier = Some(AwaitedBarrier { number, payload });
                listening.synced = Some(probed.with_own.clone());
                self.check(listening, probed, Settling::advance).await
            }
            Err(refusal @ SessionError::Statement { .. }) => self.send_barrier(number, Some(refusal)).await,
            Err(error) => Err(error.into()),
        }
    }

    async fn probe(&self, listening: &mut Listening, payload: Option<&str>) -> Result<Probed, SessionError> {
        let probing = probe(&mut listening.control, &self.outlet.config.name, payload);
        let probed = self.outlet.within(self.outlet.config.timeout, probing).await?;
        listening.pace.note(&probed.now);
        if payload.is_some() {
            listening.pace.note_own_commit();
        }
        Ok(probed)
    }

    /// Reports the gaps of a crowded queue, and of the transactions that `settle` finds ended.
    async fn check(
        &mut self,
        listening: &mut Listening,
        Probed { now, is_crowded, .. }: Probed,
        settle: fn(&mut Option<Settling>, Snapshot) -> Option<Gap>,
    ) -> Result<(), End> {
        // The queue may have stayed crowded until just before this check. So the first check that
        // does not find it crowded reports one more gap.
        if std::mem::replace(&mut listening.is_crowded, is_crowded) || is_crowded {
            self.report_crowd(now.clone(), &mut listening.settling).await?;
        }
        if let Some(gap) = settle(&mut listening.settling, now) {
            let memory = listening.settling.is_none().then(|| self.memory.clone());
            self.report_gap(Gap { memory, ..gap }).await?;
        }
        Ok(())
    }

    /// Reports a gap while the queue of notifications is crowded. The triggers then send nothing,
    /// because a full queue fails the application's commits.
    async fn report_crowd(&mut self, now: Snapshot, settling: &mut Option<Settling>) -> Result<(), End> {
        let groups: Vec<Arc<str>> = self.memory.covered.keys().map(|group| group.as_str().into()).collect();
        // A transaction that found the queue crowded sends nothing until its end.
        *settling = Settling::joined(settling.take(), Settling::begin(&now, &groups));
        let reason = "Postgres' queue of notifications fills up, because a listening session does not read: see \
                      pg_notification_queue_usage()";
        let (reason, memory) = (reason.to_owned(), settling.is_none().then(|| self.memory.clone()));
        self.report_gap(Gap { groups, after: Some(now), reason, is_expected: false, memory, position: None }).await
    }

    /// Applies new groups, and checks the tables, which may have been altered.
    async fn refresh_groups(&mut self, listening: &mut Listening) -> Result<(), End> {
        let groups = Arc::clone(&self.outlet.groups.borrow_and_update());
        if !is_wanted(&groups, Feed::Notify) {
            self.outlet.health.update(|status| status.state = FeedState::Starting);
            return Err(End::Lost("no group needs the feed".to_owned()));
        }
        let survey = self.prepare(&mut listening.control, &groups).await?;
        listening.catalog.carry_over(&mut listening.control, &survey, &mut self.memory).await;
        listening.catalog.surveyed(&survey);
        listening.reader.map(&survey);
        self.memory.uncover(|group| !survey.covered.contains_key(group));
        if !self.memory.lacks(&survey.covered).is_empty() {
            let settling = listening.settling.take();
            listening.settling = self.report_missed(&mut listening.control, &survey, FURTHER_TABLES, settling).await?;
        }
        Ok(())
    }
}

/// The collected changes of one transaction.
#[derive(Default)]
struct Collected {
    xid: Option<Xid>,
    gathered: Gathered,
}

impl PayloadMapper {
    fn new(survey: &Survey) -> Self {
        let (mapping, facts) = (survey.mapping.clone(), survey.facts.clone());
        PayloadMapper { mapping, facts, tables: HashMap::new(), logged: LogOnce::default() }
    }

    /// Applies new rules and facts.
    fn map(&mut self, survey: &Survey) {
        let logged = std::mem::take(&mut self.logged);
        *self = PayloadMapper { logged, ..PayloadMapper::new(survey) };
    }

    fn take(&mut self, read: &Payload, collected: &mut Collected, outlet: &Outlet) -> Result<(), String> {
        if self.tables.len() >= MAX_KINDS {
            self.tables.clear();
        }
        let columns = read.columns();
        let place = (read.s.clone(), read.t.clone(), columns.clone(), read.values());
        let bound = self.tables.entry(place).or_insert_with(|| {
            let columns = columns.into_iter().enumerate().map(|(place, name)| Column {
                // Without a type, a placeholder is never taken for a value.
                type_oid: if place < read.values() { self.facts.type_of(&read.s, &read.t, &name) } else { 0 },
                in_identity: true,
                name,
            });
            let relation = Relation { schema: read.s.clone(), name: read.t.clone(), columns: columns.collect() };
            self.mapping.bind(&relation, &self.facts)
        });
        if bound.is_unmapped() {
            count(&outlet.health.counters.unmapped);
        }
        match read.change() {
            None => bound.truncate(&mut collected.gathered),
            Some(change) => {
                let mapped = bound.change(&change, &mut collected.gathered).map_err(|wrong| wrong.to_string())?;
                add(&outlet.health.counters.null_keys, mapped.null_keys);
                add(&outlet.health.counters.untold_keys, mapped.untold_keys);
            }
        }
        Ok(())
    }
}
