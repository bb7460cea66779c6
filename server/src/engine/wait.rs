//! WAIT: the number of replicas that hold a client's writes.

use forebay_cluster::peer::PeerCall;
use forebay_cluster::state::Incarnation;
use forebay_resp::{Args, Protocol, take_number};

use super::everywhere::may_own;
use super::forward::ForwardOutcome;
use super::{Engine, forward};
use crate::command::call::ReplicaWait;
use crate::command::session::{EntryPort, Session};

impl Engine {
    /// Waits until `goal.wanted` replicas hold the session's writes, or until the time limit, and
    /// returns how many do. If other nodes have written for the session, they are asked, too. If
    /// the session has written nothing, a frontend asks all nodes that may own slots, because it
    /// has no data itself. Each asked node counts the replicas that hold all writes that it ever
    /// made, so its count may be too low but not too high. The result is 0 if a node has restarted
    /// since it wrote for the session, or if an asked node does not answer, because writes may be
    /// lost. The session then forgets that node's writes, so the next WAIT counts only later ones.
    pub(super) async fn count_replicas(&self, session: &mut Session, args: Args<'_>, goal: ReplicaWait) -> usize {
        let elsewhere = session.replicated.as_ref().map(|replicated| replicated.elsewhere.clone()).unwrap_or_default();
        let calls = match (session.entry_port, &elsewhere[..]) {
            (EntryPort::Open, []) if self.node.is_frontend() => self.ask_others(session, args),
            (EntryPort::Open, writers) => {
                writers.iter().map(|writer| (*writer, self.ask_writer(session, args, *writer))).collect()
            }
            (EntryPort::Direct | EntryPort::Peer, _) => Vec::new(),
        };
        let mut fewest = self.count_own_replicas(session, goal, calls.is_empty()).await;
        for (writer, call) in calls {
            let held = match call {
                Some(call) => count_elsewhere(call).await,
                None => None,
            };
            if let (None, Some(replicated)) = (held, &mut session.replicated) {
                replicated.elsewhere.retain(|known| *known != writer);
            }
            fewest = Some(fewest.unwrap_or(usize::MAX).min(held.unwrap_or_default()));
        }
        fewest.unwrap_or_default()
    }

    /// The number of replicas that hold the writes that this node made for the session. If the
    /// session has written on no node, all writes of this node count (`is_all`). `None` if only
    /// other nodes have written for the session, or if this node is not a member of a cluster.
    async fn count_own_replicas(&self, session: &Session, goal: ReplicaWait, is_all: bool) -> Option<usize> {
        let member = self.node.member()?;
        let written = session.replicated.as_ref().map(|replicated| replicated.written.clone()).unwrap_or_default();
        match written.is_empty() {
            false => {
                let held = member.replication.acknowledged(&written, goal.wanted);
                let _in_time = tokio::time::timeout(goal.limit, held).await;
                Some(member.replication.replicas_with(&written))
            }
            true if is_all => {
                let replicated = member.replication.sent_records();
                let _in_time = tokio::time::timeout(goal.limit, replicated.processed()).await;
                Some(replicated.up_to_date())
            }
            true => None,
        }
    }

    /// Asks a node that has written for the session. `None` if it has restarted or left the cluster
    /// since.
    fn ask_writer(&self, session: &Session, args: Args<'_>, writer: Incarnation) -> Option<PeerCall> {
        let topology = self.node.topology.load_full();
        let member = topology.nodes().iter().find(|member| member.incarnation == writer)?;
        self.ask(session, self.resolved(args), args.iter(), Protocol::Resp2, &topology, member)
    }

    fn ask_others(&self, session: &Session, args: Args<'_>) -> Vec<(Incarnation, Option<PeerCall>)> {
        let topology = self.node.topology.load_full();
        let members = topology.nodes().iter().filter(|member| may_own(member));
        let ask = |member| self.ask(session, self.resolved(args), args.iter(), Protocol::Resp2, &topology, member);
        members.map(|member| (member.incarnation, ask(member))).collect()
    }
}

/// Another node's answer. `None` if it did not answer with a number.
async fn count_elsewhere(call: PeerCall) -> Option<usize> {
    match forward::take(&mut call.await.ok()?)? {
        ForwardOutcome::Replied(mut content) => {
            take_number(&mut content, b':').and_then(|held| usize::try_from(held).ok())
        }
        ForwardOutcome::Again { .. } | ForwardOutcome::Uncertain | ForwardOutcome::Refused(_) => None,
    }
}
