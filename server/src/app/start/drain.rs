//! The ordered shutdown of a node: it accepts no new connections, answers the requests that have
//! arrived, and then closes everything.
//!
//! No request is lost:
//! - The node closes a connection right after a reply, if no other request has arrived by then.
//! - If a client sends nothing for [`CLOSE_IDLE_AFTER`], the node closes the connection without waiting for
//!   a request.
//! - A client may send new requests before it has all replies, so that another request has always
//!   arrived. After [`CLOSE_BUSY_AFTER`], the node closes such a connection after its next reply.
//!
//! The node does not run requests that arrive during or after the close. The client of such a
//! request sees a normal close without a byte of a reply, so it may send the request to another
//! node. Every request that has run is answered, unless its connection must be cut before the reply
//! is complete. Then the connection is reset, so that the client can tell the two cases apart.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_cluster::SLOT_COUNT;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::future::join;
use tracing::{info, warn};

use super::app::App;
use super::leave;
use crate::base::stall;
use crate::cache::feed::footprint::remove_at_the_end;
use crate::engine::Engine;
use crate::front::resp::Threads;
use crate::keyspace::snapshot::schedule;
use crate::node::Node;
use crate::redis::clients::Order;
use crate::redis::tracking::holders;
use crate::writes::behind;

/// Time between two checks whether the last connection has ended. Polling is enough, because it
/// happens only during a shutdown.
const GONE_POLL: Duration = Duration::from_millis(5);

/// A connection that has sent nothing for this long is closed without waiting for a request.
const CLOSE_IDLE_AFTER: Duration = Duration::from_millis(250);

/// Time after which a connection is closed although its client keeps sending. Until then, most
/// clients reach a point where no request is on its way.
const CLOSE_BUSY_AFTER: Duration = Duration::from_millis(500);

/// Time between two searches for connections to close.
const CLOSE_INTERVAL: Duration = Duration::from_millis(50);

/// Time for connections to notice that they were killed. They check whenever they wait for
/// something.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The shutdown waits for the Raft log to close, and then for the loads from the database to end.
/// Each of the two waits lasts at most this long.
const LOADS_END: Duration = Duration::from_secs(1);

impl App {
    /// Hands this node's slots to other nodes, and then shuts down. The handover and the connections
    /// share `grace`, except the handover's first seconds. Connections that are still open at its end,
    /// or when `hurry` completes, are cut. Meanwhile `/health` answers 503. HTTP is served until the
    /// last RESP connection has closed. The result is false if keys are lost, or were not saved.
    pub fn drain<'h>(self, grace: Duration, hurry: BoxFuture<'h, ()>) -> BoxFuture<'h, bool> {
        // Shared, because `end` waits for it again, even if it has completed here.
        let hurry = hurry.shared();
        async move {
            let (node, began) = (self.node().clone(), Instant::now());
            node.gates.drain();
            tokio::select! {
                ((), ()) = join(leave::hand_over(&node, grace), self.drain_postgres_port(grace)) => {}
                () = hurry.clone() => {}
            }
            let leaves_all_keys = stall::is_on() || leave::leaves_all_keys(&node);
            let used = began.elapsed().saturating_sub(leave::LEAST_TIME);
            self.end(grace.saturating_sub(used), hurry.boxed()).await && leaves_all_keys
        }
        .boxed()
    }

    /// Its transactions end while this node can still make their commits visible.
    async fn drain_postgres_port(&self, grace: Duration) {
        if let Some(postgres) = &self.postgres {
            let _cut_at_the_end = tokio::time::timeout(grace, postgres.port.drain()).await;
        }
    }

    /// Like [`Self::drain`], but keeps the node's slots. Use this when the whole cluster ends.
    pub async fn end(mut self, grace: Duration, mut hurry: BoxFuture<'_, ()>) -> bool {
        let node = self.node().clone();
        node.gates.drain();
        self.postgres = None;
        holders::close(&node.tracking).await;
        self.closing.cancel();
        while self.accepting.join_next().await.is_some() {}
        info!(connections = node.clients.len(), ?grace, "draining");
        tokio::select! {
            () = close_connections(&node) => {}
            () = tokio::time::sleep(grace) => warn!(connections = node.clients.len(), "the grace period is over"),
            () = &mut hurry => warn!(connections = node.clients.len(), "cutting all connections at once"),
        }
        node.clients.order(Order::Kill, |_| true);
        if tokio::time::timeout(KILL_TIMEOUT, all_gone(&node)).await.is_err() {
            // The worker threads of these connections would never end either, so the shutdown does
            // not wait for them.
            warn!(connections = node.clients.len(), "killed connections have not ended, so the shutdown is cut short");
            if stall::is_on() {
                return schedule::give_up_the_last_save(&node.snapshots).await;
            }
            schedule::before_the_end(&node.snapshots).await;
            self.tasks.shutdown().await;
            return schedule::save_at_the_end(&node.snapshots, &self.engine.host()).await;
        }
        self.http.stop().await;
        node.pubsub.channels.delivered().await;
        behind::flush_before_the_end(&node.writes).await;
        schedule::before_the_end(&node.snapshots).await;
        self.tasks.shutdown().await;
        node.writes.behind.close();
        remove_at_the_end(&node.cache).await;
        if let Some(member) = node.member() {
            // Other nodes may take over the slots as soon as they have the report.
            member.replication.suspend_all(0..SLOT_COUNT).await;
            // From here on, this node acknowledges no writes to slots of which it has replicas.
            // Without this report, the slots' owners would still wait for its acknowledgements.
            member.membership.report_end().await;
        }
        let is_saved = schedule::save_at_the_end(&node.snapshots, &self.engine.host()).await;
        release(&self.engine, self.threads).await;
        is_saved
    }

    /// Stops the node as a crash would. It hands nothing over, and the other
    /// nodes have to notice its silence.
    pub(crate) async fn crash(mut self) {
        self.postgres = None;
        self.closing.cancel();
        self.tasks.shutdown().await;
        schedule::cancel(&self.node().snapshots).await;
        self.accepting.shutdown().await;
        self.node().clients.order(Order::Kill, |_| true);
        self.http.stop().await;
        self.engine.node().writes.behind.close();
        release(&self.engine, self.threads).await;
    }
}

/// Ends the threads of a node that no longer serves, and closes its files.
async fn release(engine: &Engine, threads: Threads) {
    let node = engine.node();
    if let Some(cluster) = &node.cluster {
        cluster.thread.stop();
    }
    if let Some(member) = node.member() {
        // This closes the Raft log, which the next process with this data directory opens.
        let _late = tokio::time::timeout(LOADS_END, member.membership.close()).await;
    }
    if tokio::time::timeout(LOADS_END, engine.close()).await.is_err() {
        warn!("loads from the database have not ended in time");
    }
    if forebay_platform::spawn_blocking(move || threads.join()).await.is_err() {
        warn!("the wait for the worker threads has failed");
    }
    info!("ended");
}

/// Ends each connection when its client waits for no reply, and returns when the last one has
/// ended.
async fn close_connections(node: &Node) {
    let began = Instant::now();
    node.clients.order(Order::Leave, |_| true);
    while tokio::time::timeout(CLOSE_INTERVAL, all_gone(node)).await.is_err() {
        if began.elapsed() >= CLOSE_BUSY_AFTER {
            node.clients.order(Order::Drain, |_| true);
        } else if began.elapsed() >= CLOSE_IDLE_AFTER {
            let before = node.clock.unix_millis() - CLOSE_IDLE_AFTER.as_millis() as i64;
            node.clients.order(Order::Drain, |client| client.last_active_at.load(Relaxed) <= before);
        }
    }
}

async fn all_gone(node: &Node) {
    while !node.clients.is_empty() {
        tokio::time::sleep(GONE_POLL).await;
    }
}
