//! Connects replication to the cluster: opens the streams to other nodes, and proposes complete
//! replicas as in sync.

use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::membership::Membership;
use forebay_cluster::state::StateChange;
use forebay_cluster::{ClusterState, NodeNumber, peer};
use tracing::{debug, warn};

use crate::core::Core;
use crate::replication::{EffectStream, Opener, Replication};

/// How long the owner waits for the state with its proposals, before its pause begins.
const STATE_WAIT: Duration = Duration::from_millis(20);

/// Opens the streams of effects (the changes that replicas apply) to other members.
pub struct StreamOpener {
    core: Arc<Core>,
}

impl StreamOpener {
    pub fn new(core: Arc<Core>) -> StreamOpener {
        StreamOpener { core }
    }
}

impl Opener for StreamOpener {
    async fn open(&self, to: NodeNumber) -> Option<EffectStream> {
        let address = self.core.topology.load().node(to)?.peer_address.clone();
        match self.core.cluster.as_ref()?.peers.open_stream(to, &address).await {
            Ok(stream) => Some(stream.into()),
            Err(error) => {
                debug!(%to, %error, "no changes can be sent to the replicas on the node for now");
                None
            }
        }
    }
}

impl From<peer::PeerStream> for EffectStream {
    fn from(stream: peer::PeerStream) -> EffectStream {
        let peer::PeerStream { outgoing, incoming } = stream;
        EffectStream { outgoing, incoming }
    }
}

/// Runs for ever. Proposes each replica that has become complete, so that the cluster counts it as
/// in sync.
pub async fn propose_complete_replicas(replication: Arc<Replication>, membership: Arc<Membership>) -> ! {
    let mut states = membership.state();
    loop {
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            // Read the epoch before the list of complete replicas, so that the list is not older
            // than the epoch. The epoch of `state` may be too new, because this node may not have
            // applied `state` yet.
            let epoch = replication.applied();
            let complete = replication.complete();
            if complete.is_empty() {
                break;
            }
            for (number, slots) in complete {
                let Some(member) = state.member(number) else { continue };
                let incarnation = member.incarnation;
                let change = StateChange::Synced { number, incarnation, slots, epoch };
                if let Err(error) = membership.propose(change).await {
                    debug!(%number, %error, "the cluster has not confirmed complete replicas yet");
                }
            }
            // A slot leaves the list when this node has received the state that counts its replica
            // as in sync.
            let _either = tokio::time::timeout(STATE_WAIT, states.changed()).await;
            tokio::time::sleep(state.sync_pause()).await;
        }
        replication.completion().await;
    }
}

/// Reports the positions of this node's data of slots. Incomplete data has the lowest position. True
/// if the cluster has the report.
pub async fn report_positions(
    core: &Core,
    membership: &Membership,
    state: &ClusterState,
    number: NodeNumber,
    slots: Vec<u16>,
) -> bool {
    let (Some(here), Some(member)) = (core.member(), state.member(number)) else { return true };
    if slots.is_empty() {
        return true;
    }
    let positions = here.replication.positions(slots);
    let report = StateChange::Report { number, incarnation: member.incarnation, positions, epoch: state.epoch() };
    match membership.propose(report).await {
        Ok(_) => true,
        Err(error) => {
            warn!(%error, "could not report the positions of the replicas on this node");
            false
        }
    }
}
