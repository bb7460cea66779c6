//! Runs a request, such as MGET, in parts on several nodes. This node sends the other nodes their
//! parts, and runs its own part as if another node had sent it.

use bytes::Buf;
use forebay_cluster::peer::PeerCall;
use forebay_cluster::{Topology, TopologyNode as Member};
use forebay_resp::{Args, Protocol, Reply};

use super::forward;
use super::forward::{ForwardOutcome, PackedRequests};
use crate::command::call::command::Command;
use crate::command::call::spec::Flags;
use crate::command::session::{EntryPort, Session};
use crate::engine::{Engine, Step};

impl Engine {
    /// Sends a part to another member. `None` if the member is this node.
    pub(in crate::engine) fn ask(
        &self,
        session: &Session,
        command: &Command,
        arguments: impl ExactSizeIterator<Item = impl AsRef<[u8]>>,
        protocol: Protocol,
        topology: &Topology,
        member: &Member,
    ) -> Option<PeerCall> {
        if topology.number_here() == Some(member.number) {
            return None;
        }
        let mut requests = PackedRequests::of(session, protocol);
        requests.add(command, arguments);
        requests.send(&self.node, topology, &member.peer_address)
    }

    /// Runs this node's own part.
    pub(super) async fn run_own_part(
        &self,
        session: &mut Session,
        args: Args<'_>,
        protocol: Protocol,
    ) -> ForwardOutcome {
        let mut own = session.for_a_part(EntryPort::Peer, self.node.clock.unix_millis());
        let outcome = self.run_part(&mut own, args, protocol).await;
        self.absorb(session, own);
        outcome
    }

    /// Adds a part's writes to the session. The session's reply then also waits until replicas have
    /// acknowledged them.
    pub(in crate::engine) fn absorb(&self, session: &mut Session, part: Session) {
        if let (Some(member), Some(replicated)) = (self.node.member(), &part.replicated)
            && !replicated.written.is_empty()
        {
            member.replication.remember(&mut session.replicated.get_or_insert_default().written, &replicated.written);
        }
        session.absorb(part);
    }

    /// Runs a part in a session of its own.
    pub(in crate::engine) async fn run_part(
        &self,
        own: &mut Session,
        args: Args<'_>,
        protocol: Protocol,
    ) -> ForwardOutcome {
        let mut reply = Reply::new();
        reply.set_protocol(protocol);
        // Boxed, because a part is a request itself, and a future cannot contain itself.
        let step = Box::pin(self.execute(own, args, &mut reply)).await;
        match step {
            Step::Misplaced { epoch } => ForwardOutcome::Again { epoch },
            Step::Done | Step::Close | Step::Wait(_) => ForwardOutcome::Replied(reply.copy_to_bytes(reply.remaining())),
        }
    }
}

/// Waits for the outcome of a part that was sent to another member.
pub(in crate::engine) async fn outcome(
    call: PeerCall,
    session: &mut Session,
    command: &Command,
    topology: &Topology,
    member: &Member,
) -> ForwardOutcome {
    let outcome = match call.await {
        Ok(mut answers) => forward::take(&mut answers).unwrap_or(ForwardOutcome::Uncertain),
        Err(error) => forward::unanswered(&error, command, topology.epoch()),
    };
    if matches!(outcome, ForwardOutcome::Replied(_)) && command.spec.flags.contains(Flags::WRITE) {
        session.wrote_at(member.incarnation);
    }
    outcome
}
