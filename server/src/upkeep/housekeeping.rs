//! Background work of a node. A thread keeps memory below its limit, wakes the workers for expiry,
//! and closes idle or stalled connections. A task subscribes to changes of keys that this node's
//! clients track (CLIENT TRACKING) and other nodes own. Another one fetches messages for
//! subscribers.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed};
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::{Duration, Instant};

use forebay_tasks::Tasks;
use tracing::warn;

use crate::client::clients::Order;
use crate::node::Node;
use crate::pubsub;
use crate::system::{budget, memory, stall};
use crate::tracking::{self, listen};
use crate::upkeep::{eviction, expiry, history, resident};

/// Time between two checks of memory and connections.
const INTERVAL: Duration = Duration::from_millis(100);

/// The fences' memory is tidied after this many checks, and after each change of `maxmemory`.
const CHECKS_PER_TIDYING: u32 = 50;

/// Starts the thread and the tasks. They end with `tasks`.
///
/// # Errors
/// If the system cannot create a thread.
pub fn start(node: &Arc<Node>, tasks: &mut Tasks) -> io::Result<()> {
    if forebay_platform::is_simulated() {
        tasks.keep("housekeeping", node, check_simulated);
    } else {
        let (running, stopped) = mpsc::channel();
        let checked = Arc::clone(node);
        // A sleep on a runtime takes three wake-ups: two of its timer wheel, and one of another
        // thread.
        forebay_tasks::thread("housekeeping", move || check_periodically(&checked, &stopped))?;
        tasks.hold(running);
    }
    tasks.keep_with("tracking", node, listen::listen, |node| listen::forget_owners(node));
    tasks.keep_with("pubsub", node, pubsub::listen, |node| node.channels.forget_sources());
    Ok(())
}

/// The checks that depend on neither the process's memory nor its CPU time.
async fn check_simulated(node: Arc<Node>) {
    for check in (0..CHECKS_PER_TIDYING).cycle() {
        if check == 0 {
            node.freshness.memory.tidy(0, Instant::now());
        }
        expiry::notify_if_due(&node, INTERVAL);
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Runs until the sender of `stopped` is dropped.
fn check_periodically(node: &Node, stopped: &Receiver<Infallible>) {
    let mut resident = resident::Check::default();
    let mut starvation = super::starvation::Check::default();
    let mut reading = history::Reading::of(node);
    let (mut checks, mut known_limit) = ((0..CHECKS_PER_TIDYING).cycle(), 0);
    memory::keep_empty_pages();
    while stopped.try_recv() != Err(TryRecvError::Disconnected) {
        forebay_tasks::fail_point("housekeeping");
        let limit = node.settings.maxmemory.load(Relaxed);
        if std::mem::replace(&mut known_limit, limit) != limit || checks.next() == Some(0) {
            node.freshness.memory.tidy(limit, Instant::now());
        }
        if !node.is_upkeep_paused(node.clock.unix_millis()) {
            resident.run(node);
            expiry::notify_if_due(node, INTERVAL);
            eviction::notify_if_short(node);
            tracking::shrink_table(node);
            close_idle(node);
            close_stalled(node);
        }
        if !node.store.has_lent() {
            budget::end_round();
        }
        tracking::clear_up(node);
        pubsub::clear_up(node);
        node.telemetry.sample_rates(node.clock.unix_millis());
        if !stall::is_on() {
            reading.advance(node);
        }
        let due = Instant::now() + INTERVAL;
        let _timeout_or_end = stopped.recv_timeout(INTERVAL);
        starvation.run(node, due.elapsed());
    }
}

/// Closes clients that have been idle for longer than the setting `timeout`. As in Redis, clients
/// that have subscribed to a channel or wait for a reply are not idle.
fn close_idle(node: &Node) {
    let timeout = node.settings.timeout.load(Relaxed) as i64 * 1000;
    if timeout == 0 {
        return;
    }
    let now = node.clock.unix_millis();
    for client in node.clients.all() {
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
fn close_stalled(node: &Node) {
    let now = node.clock.unix_millis();
    let limits = &node.settings.output_limits;
    if limits.all()[0][1] == 0 && node.clients.read_ahead.load(Relaxed) == 0 {
        return;
    }
    for client in node.clients.all() {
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
