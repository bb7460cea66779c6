//! Background work of a node. A thread keeps memory below its limit, wakes the workers for expiry,
//! closes idle or stalled connections, and chooses the number of active workers. A task subscribes
//! to changes of keys that this node's clients track (CLIENT TRACKING) and other nodes own. Another
//! one fetches messages for subscribers.

use std::io;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::mpsc::{Receiver, TryRecvError};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use forebay_tasks::Tasks;
use tracing::warn;

use super::{Upkeep, compression, eviction, expiry, history, reserve, resident};
use crate::base::{memory, stall};
use crate::core::packing::Governor;
use crate::redis::clients::Order;
use crate::redis::tracking::listen;
use crate::redis::{pubsub, tracking};

/// Time between two checks of memory and connections.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The fences' memory is tidied after this many checks, and after each change of `maxmemory`.
const CHECKS_PER_TIDYING: u32 = 50;

/// Starts the thread and the tasks. They end with `tasks`.
///
/// # Errors
/// If the system cannot create a thread.
pub fn start(upkeep: &Arc<Upkeep>, tasks: &mut Tasks) -> io::Result<()> {
    if forebay_platform::is_simulated() {
        tasks.keep("housekeeping", upkeep, check_simulated);
    } else {
        let (running, stopped) = mpsc::channel();
        let checked = Arc::clone(upkeep);
        // A sleep on a runtime takes three wake-ups: two of its timer wheel, and one of another
        // thread.
        forebay_tasks::thread("housekeeping", move || check_periodically(&checked, &stopped))?;
        tasks.hold(running);
    }
    tasks.keep_with("tracking", &upkeep.tracking, listen::listen, |tracking| listen::forget_owners(tracking));
    tasks.keep_with("pubsub", &upkeep.pubsub, pubsub::listen, |pubsub| pubsub.channels.forget_sources());
    Ok(())
}

/// The checks that depend on neither the process's memory nor its CPU time.
async fn check_simulated(upkeep: Arc<Upkeep>) {
    for check in (0..CHECKS_PER_TIDYING).cycle() {
        if check == 0 {
            upkeep.cache.freshness.recent.tidy(0, Instant::now());
        }
        expiry::notify_if_due(&upkeep, CHECK_INTERVAL);
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Runs until the sender of `stopped` is dropped.
fn check_periodically(upkeep: &Upkeep, stopped: &Receiver<!>) {
    let mut resident = resident::Check::default();
    let mut starvation = super::starvation::Check::default();
    let (mut reading, mut governor) = (history::Reading::of(upkeep), Governor::new(&upkeep.core));
    let (mut checks, mut known_limit) = ((0..CHECKS_PER_TIDYING).cycle(), 0);
    memory::keep_empty_pages();
    while stopped.try_recv() != Err(TryRecvError::Disconnected) {
        forebay_tasks::fail_point("housekeeping");
        let limit = upkeep.core.settings.maxmemory.load(Relaxed);
        if std::mem::replace(&mut known_limit, limit) != limit || checks.next() == Some(0) {
            upkeep.cache.freshness.recent.tidy(limit, Instant::now());
        }
        if !upkeep.core.is_upkeep_paused(upkeep.core.clock.unix_millis()) {
            resident.run(upkeep);
            expiry::notify_if_due(upkeep, CHECK_INTERVAL);
            compression::check(upkeep);
            eviction::notify_if_short(upkeep);
            reserve::check(upkeep);
            tracking::shrink_table(&upkeep.tracking);
            close_idle(upkeep);
            close_stalled(upkeep);
        }
        if !upkeep.core.gates.is_restoring.load(Relaxed) {
            upkeep.core.settings.key_limit.end_round(upkeep.core.key_bytes());
        }
        tracking::clear_up(&upkeep.tracking);
        pubsub::clear_up(&upkeep.pubsub);
        upkeep.core.telemetry.sample_rates(upkeep.core.clock.unix_millis());
        governor.run(&upkeep.core);
        if !stall::is_on() {
            reading.advance(upkeep);
        }
        let due = Instant::now() + CHECK_INTERVAL;
        let _timeout_or_end = stopped.recv_timeout(CHECK_INTERVAL);
        starvation.run(upkeep, due.elapsed());
    }
}

/// Closes clients that have been idle for longer than the setting `timeout`. As in Redis, clients
/// that have subscribed to a channel or wait for a reply are not idle.
fn close_idle(upkeep: &Upkeep) {
    let timeout = upkeep.core.settings.timeout.load(Relaxed) as i64 * 1000;
    if timeout == 0 {
        return;
    }
    let now = upkeep.core.clock.unix_millis();
    for client in upkeep.clients.all() {
        // The flag is read before the time, because a client that stops waiting sets the time
        // before it clears the flag.
        let is_silent = !client.is_waiting.load(Acquire) && now - client.last_active_at.load(Relaxed) > timeout;
        if is_silent && !client.is_subscribed() && !client.is_monitor.load(Relaxed) {
            client.order(Order::Kill);
        }
    }
}

/// Closes connections whose clients have left too many bytes of replies unread for too long. Also
/// closes connections that are stuck: the client reads no replies, and the node has no memory for
/// the client's next requests.
fn close_stalled(upkeep: &Upkeep) {
    let now = upkeep.core.clock.unix_millis();
    let limits = &upkeep.core.settings.output_limits;
    if limits.all()[0][1] == 0 && upkeep.clients.read_ahead.load(Relaxed) == 0 {
        return;
    }
    for client in upkeep.clients.all() {
        let reason = if limits.are_exceeded_too_long(&client.unsent, now) && !client.is_subscribed() {
            "more replies are unread than the soft limit of client-output-buffer-limit allows"
        } else if client.unsent.is_blocked_too_long(now) {
            "the client reads no replies, and there is no memory for its next requests"
        } else {
            continue;
        };
        warn!(id = client.id, address = %client.peer, unread = client.unsent.bytes(), "a connection is closed: {reason}");
        client.order(Order::Kill);
    }
}
