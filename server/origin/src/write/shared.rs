//! Lets concurrent writes of a group share a transaction, and so a round trip and a commit.
//!
//! **Invariant.** *A write has the result that it would have alone, and runs again only if its
//! transaction was certainly rolled back.*
//!
//! 1. A write that finds no open batch *leads* a new one. Later writes join it until the leader has
//!    a lane and a connection. So writes share only when they would otherwise queue.
//! 2. A shared transaction waits only briefly for a lock or a statement. So a locked row holds up no
//!    other write, and Postgres does not choose an application as the victim of a deadlock.
//! 3. After an error that the database has reported, each write runs again alone. After an unknown
//!    outcome, none does.
//! 4. The feed reports all changes of the transaction with one id, so it cannot show that one write
//!    has changed another's value. A value that stays cached therefore needs a proof. Each row of
//!    the group's only table belongs to one key for good, and the transaction has changed no row of that table
//!    but one for each write. Otherwise the writes are [mixed](Written::is_mixed).

use std::pin::pin;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use super::batch::{GroupWrites, Sending, Sent};
use super::plan::PreparedWrite;
use super::{WriteError, Written};
use crate::group::WriteStrategy;
use crate::group::invalidation::TableName;
use crate::group::served::Rules;

/// The transactions of a group that begin without waiting for another. Postgres flushes the commits
/// of concurrent transactions together, so a few clients need not take turns.
const LANES: usize = 4;

/// A transaction frees its lane after this time, so that a slow one holds up no other.
const LANE_TIME: Duration = Duration::from_millis(2);

/// The most writes of a shared transaction.
const MAX_WRITES: usize = 32;

/// The most bytes of its messages. The node reads no reply until it has sent all of them, so they
/// must fit into the sockets' buffers.
const MAX_BYTES: usize = 64 << 10;

/// The time limit of each of its statements. Together they stay below Postgres' default
/// `deadlock_timeout` of a second.
const STATEMENT_TIME: Duration = Duration::from_millis(20);

/// After a shared transaction that has failed or was slow, writes run alone for a pause: the
/// transaction's duration, multiplied by this factor. So such transactions waste little of the time.
const PAUSE_PER_ATTEMPT: u32 = 20;

/// The longest such pause. It also follows mixed writes, because those cost loads.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// The writes of one group that wait for a shared transaction.
#[derive(Debug)]
pub(super) struct SharedWrites {
    lanes: Semaphore,
    state: Mutex<Sharing>,
}

#[derive(Debug, Default)]
struct Sharing {
    /// The batches whose leaders have not begun their transactions, the oldest first.
    open: Vec<OpenWriteBatch>,
    last_batch: u64,
    paused_until: Option<Instant>,
}

#[derive(Debug)]
struct OpenWriteBatch {
    number: u64,
    bytes: usize,
    followers: Vec<(PreparedWrite, oneshot::Sender<SharedOutcome>)>,
}

/// `None` if the write has changed nothing, and must run alone.
type SharedOutcome = Option<Result<Written, WriteError>>;

/// The leader's hold on its batch. If it is dropped while the batch is open, the followers run alone.
struct BatchLead<'s> {
    shared: &'s SharedWrites,
    number: u64,
}

enum BatchRole<'s> {
    Leader(BatchLead<'s>),
    Follower(oneshot::Receiver<SharedOutcome>),
}

impl GroupWrites {
    /// Makes one write, perhaps in a transaction with concurrent writes of other keys.
    pub(crate) async fn write_one(
        &self,
        sending: Sending<'_>,
        rules: &Rules,
        write: PreparedWrite,
    ) -> Result<Written, WriteError> {
        let began = Instant::now();
        let bytes = self.shared_statement_bytes(|table| !needs_proof(rules) || self.has_own_rows(rules, table));
        let outcome = match bytes.and_then(|bytes| self.shared.join(&write, bytes + write.weight(), began)) {
            Some(BatchRole::Leader(lead)) => self.lead(lead, sending, rules, &write).await,
            Some(BatchRole::Follower(outcome)) => outcome
                .await
                .unwrap_or_else(|_| Some(Err(WriteError::Unknown { reason: "its transaction was abandoned".into() }))),
            None => None,
        };
        if let Some(result) = outcome {
            return result;
        }
        let sending = Sending { permit_wait: sending.permit_wait.saturating_sub(began.elapsed()), ..sending };
        if sending.permit_wait.is_zero() {
            return Err(sending.busy().error);
        }
        self.write_prepared(sending, vec![write]).await.pop().unwrap_or(Err(WriteError::NoStatement))
    }

    /// True if each key's value is one row of `table`.
    fn has_own_rows(&self, rules: &Rules, table: &TableName) -> bool {
        let has_table = match &rules.derived {
            Some(derived) => derived.only_table.as_deref() == Some(&table.to_string()),
            None => self.only_table.as_ref().is_some_and(|only| only.may_be(table)),
        };
        has_table && !rules.group.as_.has_many_rows()
    }

    async fn lead(
        &self,
        lead: BatchLead<'_>,
        sending: Sending<'_>,
        rules: &Rules,
        own: &PreparedWrite,
    ) -> SharedOutcome {
        let waiting = async { (self.shared.lanes.acquire().await, sending.permit().await) };
        let (lane, permit) = tokio::time::timeout(sending.permit_wait, waiting).await.ok()?;
        let permit = permit.ok()?;
        let (mut writes, followers): (Vec<_>, Vec<_>) = lead.close().into_iter().unzip();
        writes.push(own.clone());
        let is_shared = !followers.is_empty();
        let statement_time = is_shared.then(|| STATEMENT_TIME.min(sending.limit / (2 * MAX_WRITES as u32)));
        let began = Instant::now();
        let mut transaction = pin!(self.write_with(permit, sending, &writes, statement_time));
        let early = tokio::time::timeout(LANE_TIME, &mut transaction).await;
        drop(lane);
        let sent = match early {
            Ok(sent) => sent,
            Err(_) => transaction.await,
        };
        if is_shared {
            self.shared.pause_after(&sent, began.elapsed(), needs_proof(rules));
        }
        let runs_again = if is_shared { sent.is_rolled_back() } else { sent.needs_new_connection() };
        let mut results = sent.results.into_iter().filter(|_| !runs_again);
        for follower in followers {
            let _has_given_up = follower.send(results.next());
        }
        results.next()
    }
}

impl SharedWrites {
    /// `None` if the write must run alone.
    fn join(&self, write: &PreparedWrite, bytes: usize, now: Instant) -> Option<BatchRole<'_>> {
        let mut state = self.state.lock();
        if bytes > MAX_BYTES / 2 || state.paused_until.is_some_and(|until| now < until) {
            return None;
        }
        let has_room =
            |batch: &OpenWriteBatch| batch.followers.len() + 1 < MAX_WRITES && batch.bytes + bytes <= MAX_BYTES;
        if let Some(batch) = state.open.last_mut().filter(|batch| has_room(batch)) {
            let (sender, outcome) = oneshot::channel();
            batch.followers.push((write.clone(), sender));
            batch.bytes += bytes;
            return Some(BatchRole::Follower(outcome));
        }
        state.last_batch += 1;
        let number = state.last_batch;
        state.open.push(OpenWriteBatch { number, bytes, followers: Vec::new() });
        Some(BatchRole::Leader(BatchLead { shared: self, number }))
    }

    fn pause_after(&self, sent: &Sent, took: Duration, needs_proof: bool) {
        let pause = if needs_proof && sent.results.iter().flatten().any(|written| written.is_mixed) {
            LONGEST_PAUSE
        } else if sent.is_slow || sent.is_rolled_back() {
            LONGEST_PAUSE.min(took * PAUSE_PER_ATTEMPT)
        } else {
            return;
        };
        let until = &mut self.state.lock().paused_until;
        *until = (*until).max(Some(Instant::now() + pause));
    }
}

impl Default for SharedWrites {
    fn default() -> SharedWrites {
        SharedWrites { lanes: Semaphore::new(LANES), state: Mutex::default() }
    }
}

impl BatchLead<'_> {
    /// Returns the followers. No further write joins the batch.
    fn close(&self) -> Vec<(PreparedWrite, oneshot::Sender<SharedOutcome>)> {
        let open = &mut self.shared.state.lock().open;
        let place = open.iter().position(|batch| batch.number == self.number);
        place.map(|place| open.remove(place).followers).unwrap_or_default()
    }
}

impl Drop for BatchLead<'_> {
    fn drop(&mut self) {
        for (_, follower) in self.close() {
            let _has_given_up = follower.send(None);
        }
    }
}

/// True if written values stay cached until a feed reports a change.
fn needs_proof(rules: &Rules) -> bool {
    rules.group.write == WriteStrategy::Through && rules.group.has_rules()
}
