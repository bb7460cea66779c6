//! A frontend: a process that accepts clients and forwards their requests, without being a member
//! of the cluster.
//!
//! One of the nodes sends the frontend each new state of the cluster ([`Watcher`]). The frontend
//! forwards each request with keys, as a node does for other nodes' keys.
//!
//! **Invariant.** *Nothing is ever written to a frontend's store.* Its role in every slot is
//! [`Away`](crate::core::roles::Role::Away), because only members set other roles
//! ([`follow`](mod@crate::app::cluster::follow), [`slot_tasks`](crate::app::cluster::slot_tasks)). In a
//! slot with this role, a process runs no commands on keys. A frontend has no origin, so it loads
//! nothing. It has no listener for other nodes, so none can send it replicas. DEBUG, which could
//! write in other ways, is disabled.

use std::sync::Arc;

use forebay_cluster::discovery::Seeds;
use forebay_cluster::membership::Watcher;
use forebay_cluster::peer::{Hello, Peers};
use forebay_cluster::state::Incarnation;
use forebay_cluster::{Access, Topology};
use forebay_tasks::Tasks;

use super::error::StartError;
use crate::app::cluster::follow::publish;
use crate::app::config::FrontendConfig;
use crate::base::thread::RuntimeThread;
use crate::command::acl;
use crate::core::member::{Cluster, Participant};
use crate::core::reads;
use crate::node::Node;

/// Creates the [`Cluster`] of a frontend. The frontend looks for a member as soon as
/// [`follow_as_frontend`] has started its tasks. `workers` is the number of worker threads.
///
/// # Errors
/// If there is no DNS server for `--discover`, if neither `--discover` nor `--peer-port` gives the
/// nodes' peer port, or if the system cannot start a thread.
pub(crate) fn as_frontend(config: &FrontendConfig, workers: usize, access: &Access) -> Result<Cluster, StartError> {
    let FrontendConfig { join, discover, peer_port, dns_server } = config;
    let seeds = Seeds::new(join.clone(), discover.as_ref(), *peer_port, *dns_server)?;
    let thread = RuntimeThread::start("peers")?;
    let watcher = Arc::new(Watcher::new(seeds, access.clone()));
    let watched = Arc::clone(&watcher);
    let peers = Peers::new(thread.handle().clone(), workers, access.clone(), move || watched.is_in_touch());
    let participant = Participant::Frontend(watcher);
    Ok(Cluster {
        participant,
        peers,
        thread,
        forwarded: Default::default(),
        former_slots: Default::default(),
        reads: Default::default(),
    })
}

/// Starts the tasks that follow the cluster. They end with `tasks`.
pub(crate) fn follow_as_frontend(node: &Node, tasks: &mut Tasks) {
    let Some(Participant::Frontend(watcher)) = node.cluster.as_ref().map(|cluster| &cluster.participant) else {
        return;
    };
    tasks.keep("cluster-watch", watcher, |watcher| async move { watcher.watch().await });
    tasks.essential("cluster-state", follow(node.clone(), Arc::clone(watcher)));
    tasks.keep("read-reports", &node.core, reads::report);
}

/// Routes requests by the newest state of the cluster, for ever.
async fn follow(node: Node, watcher: Arc<Watcher>) -> ! {
    let mut states = watcher.state();
    let incarnation = Incarnation(rand::random());
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        if let Some(cluster) = node.cluster.as_ref().filter(|_| state.epoch() > 0) {
            let hello = Hello { cluster: state.cluster(), number: None, incarnation, epoch: state.epoch() };
            cluster.peers.introduce(hello);
            crate::redis::pubsub::follow(&node.pubsub, &state);
            acl::agreed::follow(&node, &state, true);
            publish(&node, Topology::of(&state, None));
        }
        // The channel cannot close, because `watcher` holds the sender.
        let _changed = states.changed().await;
    }
}
