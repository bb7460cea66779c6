//! Requests without keys that only a member of the cluster can run.

use forebay_cluster::state::Applied;
use forebay_resp::{Args, Reply};

use super::everywhere::{Parts, may_own};
use super::patience::Patience;
use super::{Engine, forward};
use crate::client::session::{EntryPort, Session};
use crate::error::CommandError;
use crate::events::Classes;
use crate::member::level::MESSAGING;
use crate::pubsub;

impl Engine {
    /// Forwards a frontend's request to a member. A connection keeps its member while the set of
    /// members stays the same.
    pub(super) async fn ask_a_member(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
        patience: &mut Patience,
    ) -> Result<(), CommandError> {
        loop {
            let topology = self.node.topology.load_full();
            let members: Vec<_> = topology.nodes().iter().filter(|member| may_own(member)).collect();
            let mut next = topology.epoch() + 1;
            if let Some(at) = (session.client.id as usize).checked_rem(members.len()) {
                match self.run_on_members(session, args, reply.protocol(), &topology, &members[at..=at]).await? {
                    Parts::Again { epoch, .. } => next = next.max(epoch),
                    Parts::Answered(mut parts) => {
                        return forward::error_in(&parts[0]).map(|()| forward::conclude(reply, parts.remove(0)));
                    }
                }
            }
            self.wait_for_epoch_or_fail(next, patience).await?;
        }
    }

    /// Replies OK when all nodes publish these classes of keyspace events.
    pub(super) async fn share_classes(
        &self,
        session: &mut Session,
        classes: Classes,
        reply: &mut Reply,
        patience: &mut Patience,
    ) -> Result<(), CommandError> {
        let Some(member) = self.node.member() else {
            let letters = classes.to_string();
            let args = ["CONFIG", "SET", "notify-keyspace-events", &letters].map(str::as_bytes);
            self.ask_a_member(session, Args::from(&args[..]), reply, patience).await?;
            self.node.channels.set_classes(classes);
            return Ok(());
        };
        if !member.has_level(MESSAGING) {
            member.raise_level(MESSAGING, "notify-keyspace-events").await?;
        }
        let epoch = match member.membership.propose(pubsub::agree_on(classes)).await {
            Ok(Applied::Done { epoch } | Applied::Joined { epoch, .. }) => epoch,
            Ok(Applied::Unchanged) => member.membership.state().borrow().epoch(),
            Ok(Applied::Refused(_)) | Err(_) => return Err(CommandError::Down),
        };
        // Only requests at the open port run on all nodes.
        let (mut own, epoch) = (session.for_a_part(EntryPort::Open, session.now), epoch.to_string());
        while self.run_for_transaction(&mut own, &[b"forebay.reached", epoch.as_bytes()], reply).await.is_err() {
            let next = self.node.topology.load().epoch() + 1;
            self.wait_for_epoch_or_fail(next, patience).await?;
        }
        reply.ok();
        Ok(())
    }
}
