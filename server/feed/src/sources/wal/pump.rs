//! Reads the slot's stream of changes, and reports confirmed positions to the server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_origin::internals::SessionError;
use forebay_origin::{Snapshot, Xid};
use sqlx::postgres::PgConnection;
use tokio::time::{Interval, MissedTickBehavior};

use super::barrier::AwaitedBarrier;
use super::checks::Checks;
use super::follow::Follower;
use super::marks::Marks;
use super::progress::Progress;
use super::session::{Received, ReplicationSession};
use super::slot::Slot;
use super::temporary::HeldSlot;
use super::transaction::{Output, Transactions};
use crate::change::{FeedChange, FeedEvent, FeedPosition, Gap};
use crate::runtime::context::{End, QueueSlot};

/// The interval of reports to the server while nothing new is confirmed. The server closes a
/// connection after a minute without reports. Its response to a report shows that the connection
/// still works.
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// The most reports about confirmed changes between two checks. Each wakes the server's process.
const CONFIRMATIONS_PER_CHECK: u32 = 4;

/// How long the stream is still read after the connection for queries has failed. A server that
/// shuts down closes that connection first, and then sends the rest of its log.
const LAST_READ: Duration = Duration::from_secs(1);

/// Before a barrier begins, the feed reads up to this many messages that have already arrived. Their
/// changes then take effect during the barrier's query, and not after it.
const MESSAGES_BEFORE_BARRIER: usize = 32;

/// The most commits that the stream remembers between two barriers. With more, the next barrier may flush the log.
const MAX_RECENT_COMMITS: usize = 8;

/// A running stream with its two connections.
pub(super) struct Stream {
    /// The connection for queries.
    pub(super) control: PgConnection,
    /// The connection on which the changes arrive.
    pub(super) session: ReplicationSession,
    /// Set if the slot is temporary.
    pub(super) held: Option<HeldSlot>,
    pub(super) transactions: Transactions,
    pub(super) progress: Progress,
    pub(super) checks: Checks,
    pub(super) barrier: Option<AwaitedBarrier>,
    pub(super) marks: Marks,
    /// The transactions that the last barrier has covered.
    pub(super) synced: Option<Snapshot>,
    /// Further transactions whose changes the stream has reported.
    pub(super) recent_commits: Vec<Xid>,
    /// The position that the stream had reached at the start of the last barrier.
    pub(super) read_at_barrier: FeedPosition,
    /// The earliest time of the next report about confirmed changes.
    next_confirmation: Instant,
    /// The end of the log when the stream started.
    backlog_end: FeedPosition,
    /// True after the connection for queries has failed.
    is_ending: bool,
    /// A change that waits for room in the queue of events. Until it is sent, nothing is read.
    pending: Option<FeedChange>,
    /// The last time when a message arrived, or when the feed started to wait for one.
    last_received: Instant,
}

impl Stream {
    pub(super) fn new(
        control: PgConnection,
        session: ReplicationSession,
        transactions: Transactions,
        progress: Progress,
        checks: Checks,
    ) -> Self {
        let (backlog_end, last_received) = (checks.end_of_log(), Instant::now());
        Stream {
            control,
            session,
            held: None,
            transactions,
            progress,
            checks,
            barrier: None,
            synced: None,
            recent_commits: Vec::new(),
            read_at_barrier: FeedPosition::default(),
            marks: Marks::default(),
            next_confirmation: last_received,
            backlog_end,
            is_ending: false,
            pending: None,
            last_received,
        }
    }

    /// Closes the connection for queries.
    pub(super) fn into_session(self) -> (ReplicationSession, Option<HeldSlot>) {
        (self.session, self.held)
    }

    /// True while the feed reads nothing, because the queue of events is full.
    pub(super) fn has_pending(&self) -> bool {
        self.pending.is_some()
    }

    fn has_reached_barrier(&self) -> bool {
        self.barrier.as_ref().is_some_and(|barrier| barrier.behind <= self.progress.read())
    }
}

impl Follower {
    /// Reads the stream and sends the changes.
    pub(super) async fn pump(&mut self, stream: &mut Stream) -> Result<!, End> {
        let mut watching = ticks(self.context.config.check_interval);
        let mut reporting = ticks(REPORT_EVERY.min(self.context.config.timeout / 3));
        let (queue, verifier) = (self.context.queue.clone(), Arc::clone(&self.context.verifier));
        let mut moved = std::pin::pin!(verifier.moved());
        let mut closed = std::pin::pin!(self.context.closing.clone().cancelled_owned());
        let mut overtaking = 0;
        loop {
            let weight = self.weight_of_next(stream);
            let may_receive = stream.pending.is_none() && overtaking < MESSAGES_BEFORE_BARRIER;
            let may_confirm = Instant::now() >= stream.next_confirmation;
            tokio::select! {
                // The rare events are first, so that a busy stream does not delay them.
                biased;
                () = &mut closed => return Err(End::Closed),
                _ = &mut moved => return Err(self.leave(stream).await),
                () = tokio::time::sleep_until(stream.next_confirmation.into()), if !may_confirm => {}
                changed = self.context.confirmed.changed(), if may_confirm => {
                    changed.map_err(|_| End::Closed)?;
                    stream.next_confirmation = Instant::now() + self.context.config.check_interval / CONFIRMATIONS_PER_CHECK;
                    self.report(stream, false).await?;
                }
                _ = reporting.tick() => {
                    // A further reply could be taken for that to a later question.
                    let asks = stream.marks.asked.is_none();
                    stream.marks.asked.get_or_insert_with(Instant::now);
                    self.report(stream, asks).await?;
                    self.check_liveness(stream)?;
                }
                _ = watching.tick() => {
                    self.watch(stream).await?;
                    // A check that takes longer than the interval must leave time for the stream.
                    watching.reset();
                }
                changed = self.context.groups.changed() => {
                    changed.map_err(|_| End::Closed)?;
                    self.take_groups(stream).await?;
                }
                Ok(()) = self.context.aside_changes.changed() => self.take_groups(stream).await?,
                room = queue.room_for(weight.unwrap_or_default()), if weight.is_some() => {
                    self.send(room?, stream);
                }
                received = stream.session.receive(), if may_receive => {
                    overtaking += usize::from(stream.barrier.is_none() && self.context.barriers.has_open());
                    self.take(received?, stream).await?;
                    stream.checks.needs_old_rows |= self.context.identities.note_updates(stream.transactions.take_updated().into_iter());
                    if stream.transactions.take_alteration() {
                        watching.reset_immediately();
                    }
                }
                number = self.context.barriers.next(), if stream.barrier.is_none() => {
                    overtaking = 0;
                    let begun = self.begin_barrier(stream, number).await;
                    self.after_queries(begun, stream).await?;
                }
            }
            self.renew_stream(stream).await?;
        }
    }

    /// Applies a change of the groups, or of the tables that are aside.
    async fn take_groups(&mut self, stream: &mut Stream) -> Result<(), End> {
        let scope = self.context.ask(stream.checks.catalog.scope(&mut stream.control)).await?;
        self.refresh_groups(stream, scope).await
    }

    /// Drops the slot at a former primary, where it would keep the log until the disk is full.
    async fn leave(&mut self, stream: &mut Stream) -> End {
        if !self.context.verifier.has_other_server() {
            return End::Moved;
        }
        let dropping = async {
            stream.session.close().await?;
            Slot::drop_named(&mut stream.control, &self.checkpoint.slot).await
        };
        if let Err(error) = dropping.await {
            tracing::warn!(slot = self.checkpoint.slot, %error, "the replication slot may stay at the former primary");
        }
        End::Moved
    }

    /// Checks the server and the tables.
    async fn watch(&mut self, stream: &mut Stream) -> Result<(), End> {
        // The check of the slot needs the present position.
        if self.reported < Some(stream.progress.reported()) {
            self.report(stream, false).await?;
        }
        if !self.is_check_due(stream) && stream.marks.asked.is_none() {
            stream.marks.asked = Some(Instant::now());
            return self.report(stream, true).await;
        }
        let confirmed = !self.must_not_confirm(stream);
        let checked = self.check(stream).await;
        self.after_queries(checked, stream).await?;
        if confirmed && self.must_not_confirm(stream) {
            // This report ends the feed's role as a synchronous standby.
            self.report(stream, false).await?;
        }
        Ok(())
    }

    /// Returns the result of queries. If their connection has failed, reads the stream's end first.
    async fn after_queries(&mut self, result: Result<(), End>, stream: &mut Stream) -> Result<(), End> {
        if let Err(End::Failed(SessionError::Unreachable(_))) = result {
            let _ended = tokio::time::timeout(LAST_READ, self.read_to_end(stream)).await;
        }
        result
    }

    /// Reads the stream after a check has failed, to learn whether the server shuts down cleanly.
    /// The changes are neither sent nor confirmed, so the next stream repeats them.
    async fn read_to_end(&mut self, stream: &mut Stream) -> Result<!, End> {
        stream.is_ending = true;
        // If the server has closed the connection already, its last messages can still be read.
        let _closed = self.report(stream, true).await;
        loop {
            let received = stream.session.receive().await?;
            self.take(received, stream).await?;
        }
    }

    fn weight_of_next(&self, stream: &Stream) -> Option<usize> {
        let gap = self.gap.as_ref().map(Gap::weight);
        // While a gap is unfinished, its last event has the checkpoint.
        let checkpoint = (self.has_new_memory && self.open_transactions.is_none()).then_some(0);
        let barrier = (stream.has_reached_barrier() || stream.marks.is_reached(stream.progress.read())).then_some(0);
        gap.or_else(|| stream.pending.as_ref().map(FeedChange::weight)).or(barrier).or(checkpoint)
    }

    fn send(&mut self, room: QueueSlot, stream: &mut Stream) {
        if let Some(gap) = self.gap.take() {
            room.send(FeedEvent::Gap(gap));
        } else if let Some(change) = stream.pending.take() {
            room.send(FeedEvent::Change(change));
            stream.last_received = Instant::now();
        } else if stream.has_reached_barrier()
            && let Some(AwaitedBarrier { number, position, refusal, .. }) = stream.barrier.take()
        {
            room.send(FeedEvent::Barrier(self.context.barriers.answer(number, position, refusal)));
        } else if let Some(at) = stream.marks.take(stream.progress.read()) {
            self.context.send_mark(room, at);
        } else if std::mem::take(&mut self.has_new_memory) {
            room.send(FeedEvent::StoreCheckpoint(self.checkpoint.clone()));
        }
    }

    async fn take(&mut self, received: Received, stream: &mut Stream) -> Result<(), End> {
        stream.last_received = Instant::now();
        match received {
            Received::Message(message) => match stream.transactions.take(&message) {
                Output::Nothing => {}
                Output::Passed(position) => stream.progress.pass(position),
                Output::Change(change) => {
                    if let Some(position) = change.position {
                        stream.progress.send(position, Instant::now());
                        let has_room = stream.recent_commits.len() < MAX_RECENT_COMMITS;
                        stream.recent_commits.extend(change.xid.filter(|_| has_room));
                    }
                    let committed_at = change.committed_at.map(|at| at + stream.checks.clock_lag());
                    self.context.note_delay(committed_at);
                    let position = change.position.map(|position| position.of_era(self.era));
                    stream.pending = Some(FeedChange { position, committed_at, ..change });
                }
            },
            Received::Keepalive { until, wants_reply } => {
                if !stream.transactions.is_open() {
                    stream.progress.pass(until);
                }
                if let Some(at) = stream.marks.asked.take().filter(|_| !self.is_check_due(stream)) {
                    stream.marks.add(at, until);
                }
                if wants_reply {
                    self.report(stream, false).await?;
                }
            }
            Received::Shutdown => {
                self.known.shut_down_at = Some(stream.progress.read());
                return Err(SessionError::Unreachable("the server shuts down".to_owned()).into());
            }
        }
        Ok(())
    }

    /// Reports the confirmed position to the server.
    async fn report(&mut self, stream: &mut Stream, wants_reply: bool) -> Result<(), End> {
        // Confirmations of a former slot's positions do not apply to this one.
        if let Some(confirmed) = self.context.confirmed.borrow_and_update().within_era(self.era) {
            stream.progress.confirm(confirmed);
        }
        let reported = stream.progress.reported();
        self.reported = self.reported.max(Some(reported));
        // A server that shuts down waits until its whole log is confirmed. If the report confirms
        // nothing, the server waits only until the log has arrived.
        let confirmed = (!stream.is_ending && !self.must_not_confirm(stream)).then_some(reported);
        let reporting = stream.session.report(stream.progress.read(), confirmed, wants_reply);
        self.context.ask(reporting).await?;
        let now = Instant::now();
        self.context.health.update(|status| {
            status.confirmed = reported.of_era(self.era);
            status.read = stream.progress.read().of_era(self.era);
            status.is_catching_up = stream.progress.read() < stream.backlog_end;
            status.unconfirmed_for = stream.progress.unconfirmed_for(now);
        });
        Ok(())
    }

    /// Fails if the server has sent nothing within the time limit.
    fn check_liveness(&self, stream: &Stream) -> Result<(), End> {
        let timeout = self.context.config.timeout;
        if stream.pending.is_none() && stream.last_received.elapsed() > timeout {
            return Err(SessionError::Unreachable(format!("the server has sent nothing for {timeout:?}")).into());
        }
        Ok(())
    }
}

fn ticks(every: Duration) -> Interval {
    let mut ticks = tokio::time::interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}
