//! Decides which pending keys are written together, and when.
//!
//! Each group has two *lanes*, which work independently of all others, one round at a time. The
//! first lane has the keys without retries. The second one has keys whose row was locked, whose
//! batch was too slow, or that are large. Its batches shrink until a slow key is alone. So a
//! failing group holds up no other group, and a key with a problem holds up no healthy key.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_origin::GroupId;
use forebay_tasks::Tasks;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tracing::warn;

use super::flush::{backoff, former_owner_has_ended_by, round};
use super::schedule::{Due, KeyRetries, Schedule};
use crate::core::requests::OwnRequests;
use crate::writes::Writes;

/// The most keys that are written together.
const MAX_TOGETHER: usize = 2000;

/// A round takes no further key once it has this many bytes, because it copies its values.
const MAX_BYTES_TOGETHER: u64 = 4 << 20;

/// Pause between two rounds of a lane, so that more keys are written together.
const ROUND_PAUSE: Duration = Duration::from_millis(200);

/// The time for which the keys of a first lane together wait for locks. Most locks are held for
/// less. The second lane waits for a quarter of the load timeout.
const LOCK_WAIT: Duration = Duration::from_millis(50);

/// The longest time that a shutdown waits for the database to accept the pending writes, and the
/// time between two of its checks.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
const END_POLL: Duration = Duration::from_millis(5);

/// The longest time that a shutdown waits before that for slots that are held back. It is enough
/// for the default load timeout.
const HELD_BACK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct LaneId {
    /// `None` for keys that no group writes any more.
    group: Option<GroupId>,
    is_second: bool,
}

struct Lane {
    due: VecDeque<Due>,
    /// The earliest start of the next round. `None` during a round.
    ready_at: Option<Instant>,
    /// True if the last round has reached its limit of bytes.
    was_full: bool,
    /// Rounds in a row that have failed.
    failures: u32,
}

/// Starts the task that writes pending records to the database.
pub fn start(writes: &Arc<Writes>, requests: Arc<dyn OwnRequests>, tasks: &mut Tasks) {
    match writes.core.cluster {
        // No other node can own the keys, so the journal's records go straight into the store.
        None => super::replay::put_back(writes),
        Some(_) => tasks.keep("claims", &(Arc::clone(writes), requests), super::claims::claim),
    }
    tasks.keep_with("write-behind", writes, flush, |writes| {
        let mut schedule = writes.behind.schedule.lock();
        let all = schedule.receipt(schedule.keys());
        schedule.take_back(all, former_owner_has_ended_by(writes));
    });
}

async fn flush(writes: Arc<Writes>) -> ! {
    let (writes, behind) = (&*writes, &writes.behind);
    let (mut lanes, mut rounds) = (HashMap::<LaneId, Lane>::new(), FuturesUnordered::new());
    let mut is_hurried = false;
    loop {
        let now = Instant::now();
        let (due, next_due, must_hurry) = {
            let mut schedule = behind.schedule.lock();
            (schedule.take_due(now, MAX_TOGETHER), schedule.next(), schedule.is_hurried())
        };
        for due in due {
            lanes.entry(LaneId::of(writes, &due)).or_insert_with(|| Lane::new(now)).due.push_back(due);
        }
        if must_hurry && !std::mem::replace(&mut is_hurried, true) {
            for lane in lanes.values_mut() {
                lane.ready_at = lane.ready_at.and(Some(now));
            }
        }
        lanes.retain(|_, lane| !lane.due.is_empty() || !lane.is_ready(now));
        for (&id, lane) in lanes.iter_mut().filter(|(_, lane)| lane.is_ready(now)) {
            let keys = lane.begin_round(&behind.schedule.lock());
            rounds.push(async move { (id, supervised_round(writes, id, keys).await) });
        }
        let next =
            lanes.values().filter(|lane| !lane.due.is_empty()).filter_map(|lane| lane.ready_at).chain(next_due).min();
        tokio::select! {
            Some((id, has_worked)) = rounds.next() => {
                if let Some(lane) = lanes.get_mut(&id) {
                    lane.end_round(has_worked, id.is_second || is_hurried);
                }
            }
            () = behind.due.notified() => {}
            () = tokio::time::sleep_until(next.unwrap_or(now).into()), if next.is_some() => {}
        }
    }
}

/// Runs a round, whose panic affects only its own keys. Their statement may still be running then,
/// so they wait as they would for a former owner's.
async fn supervised_round(writes: &Writes, lane: LaneId, keys: Vec<Due>) -> bool {
    let schedule = &writes.behind.schedule;
    let receipt = schedule.lock().receipt(keys.iter().map(|due| &due.key));
    let outcome = forebay_tasks::attempt("write-batch", round(writes, keys, lane.lock_wait(writes))).await;
    outcome.inspect_err(|_| schedule.lock().take_back(receipt, former_owner_has_ended_by(writes))).unwrap_or(false)
}

/// Waits until [`flush`] has written all pending records, or has failed to. Stops early at the time
/// limit. The journal keeps the rest, and a warning says so.
pub async fn flush_before_the_end(writes: &Writes) {
    let behind = &writes.behind;
    let is_owned = |key: &&Bytes| writes.core.roles.get(forebay_cluster::slot_of(key)).owns();
    let held_until = {
        let (schedule, now) = (behind.schedule.lock(), Instant::now());
        let ends = schedule.keys().filter(is_owned).filter_map(|key| schedule.held_until(key, now));
        ends.filter(|end| *end <= now + HELD_BACK_TIMEOUT).max()
    };
    if let Some(end) = held_until {
        tokio::time::sleep_until(end.into()).await;
    }
    behind.schedule.lock().hurry();
    behind.due.notify_one();
    let began = Instant::now();
    while !behind.schedule.lock().has_tried_all() && began.elapsed() < SHUTDOWN_TIMEOUT {
        tokio::time::sleep(END_POLL).await;
    }
    let keys = behind.schedule.lock().keys().filter(is_owned).count();
    if keys > 0 {
        warn!(
            keys,
            "the database lacks pending writes: keep the data directory, and start this node again to save them"
        );
    }
}

impl LaneId {
    fn of(writes: &Writes, due: &Due) -> LaneId {
        let group = writes.cache.origin.as_ref().and_then(|origin| origin.writes_of(&due.key)).map(|(group, _)| group);
        LaneId { group, is_second: due.retries != KeyRetries::NONE }
    }

    fn lock_wait(self, writes: &Writes) -> Duration {
        let longest = writes.cache.origin.as_ref().map_or(LOCK_WAIT, |origin| origin.load_timeout() / 4);
        if self.is_second { longest } else { longest.min(LOCK_WAIT) }
    }
}

impl Lane {
    fn new(now: Instant) -> Lane {
        Lane { due: VecDeque::new(), ready_at: Some(now), was_full: false, failures: 0 }
    }

    fn is_ready(&self, now: Instant) -> bool {
        self.ready_at.is_some_and(|at| at <= now)
    }

    /// Takes the first keys that may share a batch.
    fn begin_round(&mut self, schedule: &Schedule) -> Vec<Due> {
        self.ready_at = None;
        let (mut most, mut bytes) = (MAX_TOGETHER, 0);
        let fitting = self.due.iter().zip(1..).take_while(|(due, keys)| {
            most = most.min(due.retries.batch);
            let fits = *keys <= most && bytes < MAX_BYTES_TOGETHER;
            bytes += if fits { schedule.bytes_of(&due.key) } else { 0 };
            fits
        });
        let keys = fitting.count();
        self.was_full = bytes >= MAX_BYTES_TOGETHER;
        self.due.drain(..keys).collect()
    }

    fn end_round(&mut self, has_worked: bool, is_urgent: bool) {
        self.failures = if has_worked { 0 } else { self.failures.saturating_add(1) };
        let pause = match self.failures {
            0 if is_urgent || self.was_full || self.due.len() >= MAX_TOGETHER => Duration::ZERO,
            0 => ROUND_PAUSE,
            failures => backoff(failures),
        };
        self.ready_at = Some(Instant::now() + pause);
    }
}
