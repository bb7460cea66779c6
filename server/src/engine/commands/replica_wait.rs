//! WAIT and WAITAOF: the number of replicas, or of their logs, that hold a client's writes.

use bytes::Bytes;
use forebay_cluster::peer::PeerCall;
use forebay_cluster::state::Incarnation;
use forebay_resp::{Args, Protocol, Reply, take_number};
use futures_util::future::{OptionFuture, join};

use crate::base::error::CommandError;
use crate::command::call::ReplicaWait;
use crate::command::session::{EntryPort, Session};
use crate::engine::Engine;
use crate::engine::remote::forward::ForwardOutcome;
use crate::engine::remote::{everywhere, forward};

impl Engine {
    /// Waits until `goal.wanted` replicas hold the session's writes, or until the time limit, and
    /// returns how many do. If other nodes have written for the session, they are asked, too. If
    /// the session has written nothing, a process without slots, such as a frontend, asks all
    /// owners. Each asked node counts the replicas that hold all writes that it ever
    /// made, so its count may be too low but not too high. The result is 0 if a node has restarted
    /// since it wrote for the session, or if an asked node does not answer, because writes may be
    /// lost. The session then forgets that node's writes, so the next WAIT counts only later ones.
    pub(super) async fn count_replicas(&self, session: &mut Session, args: Args<'_>, goal: ReplicaWait) -> usize {
        let calls = self.ask_writers(session, args);
        let mut fewest = self.count_own_replicas(session, goal, calls.is_empty()).await;
        for (writer, call) in calls {
            let held = answer_of(session, writer, call).await.and_then(|mut content| take_count(&mut content));
            fewest = Some(fewest.unwrap_or(usize::MAX).min(held.unwrap_or_default()));
        }
        fewest.unwrap_or_default()
    }

    /// As [`Self::count_replicas`], for the append-only logs. Replies with 1 if the owners' disks have the
    /// writes, and with the number of the replicas' disks. Each node waits for all of its writes so far.
    pub(super) async fn count_logs(
        &self,
        session: &mut Session,
        args: Args<'_>,
        goal: ReplicaWait,
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        let calls = self.ask_writers(session, args);
        let mut counts = self.count_own_logs(session, goal, calls.is_empty()).await;
        for (writer, call) in calls {
            let mut content = answer_of(session, writer, call).await.unwrap_or_default();
            forward::error_in(&content)?;
            take_number(&mut content, b'*');
            counts = counts.map(|fewest| fewest.min(take_count(&mut content).unwrap_or_default()));
        }
        reply.array(counts.len());
        counts.into_iter().for_each(|count| reply.integer(if count == usize::MAX { 0 } else { count as i64 }));
        Ok(())
    }

    /// The two numbers of WAITAOF for this node. `usize::MAX` stands for one that does not apply.
    async fn count_own_logs(&self, session: &Session, goal: ReplicaWait, is_all: bool) -> [usize; 2] {
        let Some((replication, aof)) = self.node.member().and_then(|it| Some((&it.replication, it.replication.aof()?)))
        else {
            return [usize::MAX; 2];
        };
        let written = session.replicated.as_ref().map(|replicated| replicated.written.clone()).unwrap_or_default();
        let (ticket, sent, counts_replicas) = (aof.ticket(), replication.sent_records(), is_all || !written.is_empty());
        let local = OptionFuture::from(goal.needs_local.then(|| aof.durable(ticket)));
        let at_replicas = OptionFuture::from(counts_replicas.then(|| sent.synced(goal.wanted)));
        let _in_time = tokio::time::timeout(goal.limit, join(local, at_replicas)).await;
        // A slot that has moved since the write counts as having no replica.
        let in_memory = if written.is_empty() { usize::MAX } else { replication.replicas_with(&written) };
        [usize::from(aof.is_durable(ticket)), if counts_replicas { sent.on_disks().min(in_memory) } else { usize::MAX }]
    }

    /// Sends the request to the other nodes that have written for the session.
    fn ask_writers(&self, session: &Session, args: Args<'_>) -> Vec<(Incarnation, Option<PeerCall>)> {
        let elsewhere = session.replicated.as_ref().map(|replicated| replicated.elsewhere.clone()).unwrap_or_default();
        let has_written_here = session.replicated.as_ref().is_some_and(|replicated| !replicated.written.is_empty());
        match (session.entry_port, &elsewhere[..]) {
            (EntryPort::Open, []) if !has_written_here => self.ask_owners(session, args),
            (EntryPort::Open, writers) => {
                writers.iter().map(|writer| (*writer, self.ask_writer(session, args, *writer))).collect()
            }
            (EntryPort::Direct | EntryPort::Peer, _) => Vec::new(),
        }
    }

    /// The number of replicas that hold the writes that this node made for the session. If the
    /// session has written on no node, all writes of this node count (`is_all`). `None` if only
    /// other nodes have written for the session, or if this node is not a member of a cluster.
    async fn count_own_replicas(&self, session: &Session, goal: ReplicaWait, is_all: bool) -> Option<usize> {
        let member = self.node.member()?;
        let written = session.replicated.as_ref().map(|replicated| replicated.written.clone()).unwrap_or_default();
        if !written.is_empty() {
            let held = member.replication.acknowledged(&written, goal.wanted);
            let _in_time = tokio::time::timeout(goal.limit, held).await;
            Some(member.replication.replicas_with(&written))
        } else if is_all {
            let replicated = member.replication.sent_records();
            let _in_time = tokio::time::timeout(goal.limit, replicated.processed()).await;
            Some(replicated.up_to_date())
        } else {
            None
        }
    }

    /// Asks a node that has written for the session. `None` if it has restarted or left the cluster
    /// since.
    fn ask_writer(&self, session: &Session, args: Args<'_>, writer: Incarnation) -> Option<PeerCall> {
        let topology = self.node.topology.load_full();
        let member = topology.nodes().iter().find(|member| member.incarnation == writer)?;
        self.ask(session, self.resolved(args), args.iter(), Protocol::Resp2, &topology, member)
    }

    /// Asks no node if this node owns slots itself.
    fn ask_owners(&self, session: &Session, args: Args<'_>) -> Vec<(Incarnation, Option<PeerCall>)> {
        let topology = self.node.topology.load_full();
        if topology.count_here() > 0 {
            return Vec::new();
        }
        let ask = |member| self.ask(session, self.resolved(args), args.iter(), Protocol::Resp2, &topology, member);
        everywhere::owners(&topology).into_iter().map(|member| (member.incarnation, ask(member))).collect()
    }
}

/// Another node's reply. Without one, the session forgets that node's writes.
async fn answer_of(session: &mut Session, writer: Incarnation, call: Option<PeerCall>) -> Option<Bytes> {
    let answers = OptionFuture::from(call).await.and_then(Result::ok);
    if let Some(ForwardOutcome::Replied(content)) = answers.and_then(|mut answers| forward::take(&mut answers)) {
        return Some(content);
    }
    session.replicated.as_mut()?.elsewhere.retain(|known| *known != writer);
    None
}

fn take_count(content: &mut Bytes) -> Option<usize> {
    take_number(content, b':').and_then(|count| usize::try_from(count).ok())
}
