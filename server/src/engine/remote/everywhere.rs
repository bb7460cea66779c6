//! Commands about all keys: every owner runs them on its own keys, and the replies are merged.
//!
//! **Invariant.** *The parts of a command such as KEYS or FLUSHALL cover each slot exactly once.* The
//! sender chooses a topology in which each slot has one owner. A node's part counts only if the node
//! had applied that topology before the part began, has its lease, and has got or lost no slot by a
//! later topology until the part has ended. Otherwise the sender starts over.

use std::sync::Arc;

use bytes::Bytes;
use forebay_cluster::{MemberStatus, SLOT_COUNT, Topology, TopologyNode as Member};
use forebay_resp::{Args, Protocol, Reply};

use super::forward::ForwardOutcome;
use super::merge::Merged;
use super::retries::RetryBudget;
use super::{forward, part, unsure};
use crate::base::error::CommandError;
use crate::command::acl::screen;
use crate::command::call::spec::{Flags, Merge};
use crate::command::session::Session;
use crate::engine::Engine;

impl Engine {
    /// Runs a request on every member that has a part in it, this node included. RANDOMKEY asks one
    /// owner after the other, until one has a key.
    ///
    /// # Errors
    /// When a member cannot be reached for too long, or answers with an error. The other members
    /// may have run the request.
    pub(in crate::engine) async fn everywhere(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
        merge: Merge,
        retries: &mut RetryBudget,
    ) -> Result<(), CommandError> {
        match merge {
            Merge::Scan => self.scan(session, args, reply, retries).await,
            Merge::Any => self.find_on_any(session, args, reply, retries).await,
            merge => self.run_on_all(session, args, reply, merge, retries).await,
        }
    }

    /// Runs a flush again that was sent with its pipeline, and that its node has not finished.
    pub(in crate::engine) async fn repeat_flush(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
        retries: &mut RetryBudget,
    ) -> Result<(), CommandError> {
        let done = self.run_on_all(session, args, reply, Merge::AllOk, retries).await;
        done.map_err(|error| unsure::after_a_part(error, unsure::SOME_NODES))
    }

    /// Asks the members at the same time. Starts over if one could not be reached. Also starts over
    /// if a slot has moved meanwhile, so a write may run twice on a node.
    async fn run_on_all(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
        merge: Merge,
        retries: &mut RetryBudget,
    ) -> Result<(), CommandError> {
        let command = self.resolved(args);
        let (writes, mut is_begun) = (command.spec.flags.contains(Flags::WRITE), false);
        // The nodes' own commands concern loaded entries and epochs, and lost slots have neither.
        let skips_lost = command.is_internal();
        let error = |error, is_begun| if is_begun { unsure::after_a_part(error, unsure::SOME_NODES) } else { error };
        loop {
            let topology =
                self.topology_with_owners(skips_lost, retries).await.map_err(|down| error(down, is_begun))?;
            // This node's part of a flush also informs its tracking clients.
            let has_part = |it: &&Member| {
                !command.is_for_owners()
                    || topology.owns_any(it.number)
                    || command.is_flush() && topology.number_here() == Some(it.number)
            };
            let members: Vec<_> = topology.nodes().iter().filter(|member| may_own(member)).filter(has_part).collect();
            match self.run_on_members(session, args, reply.protocol(), &topology, &members).await? {
                Parts::Answered(parts) => {
                    let mut merged = Merged::of(merge, 0);
                    is_begun |= writes && parts.iter().any(|part| !part.starts_with(b"-"));
                    let added = parts.into_iter().try_for_each(|part| merged.add(&[], part));
                    added.map_err(|refusal| error(refusal, is_begun))?;
                    merged.write(reply);
                    return Ok(());
                }
                Parts::Again { epoch, has_replies } => {
                    is_begun |= writes && has_replies;
                    self.wait_for_epoch_or_fail(epoch, retries).await.map_err(|down| error(down, is_begun))?;
                }
            }
        }
    }

    /// Asks the members one after the other until one has a result. The first one is chosen at
    /// random, in proportion to the slots that each member owns.
    async fn find_on_any(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
        retries: &mut RetryBudget,
    ) -> Result<(), CommandError> {
        loop {
            let topology = self.complete_topology(retries).await?;
            let mut members = owners(&topology);
            let drawn = topology.owner_of(rand::random::<u16>() % SLOT_COUNT).map(|owner| owner.number);
            members.sort_by_key(|member| Some(member.number) != drawn);
            match self.first_reply(session, args, reply.protocol(), &topology, &members).await? {
                Ok(found) => {
                    match found {
                        Some(found) => forward::conclude(reply, found),
                        None => reply.null(),
                    }
                    return Ok(());
                }
                Err(epoch) => self.wait_for_epoch_or_fail(epoch, retries).await?,
            }
        }
    }

    /// The first reply that is not null. If a member could not be asked, the inner `Err` has the
    /// epoch to wait for.
    async fn first_reply(
        &self,
        session: &mut Session,
        args: Args<'_>,
        protocol: Protocol,
        topology: &Topology,
        members: &[&Member],
    ) -> Result<Result<Option<Bytes>, u64>, CommandError> {
        for member in members {
            match self.run_on_members(session, args, protocol, topology, &[member]).await? {
                Parts::Again { epoch, .. } => return Ok(Err(epoch)),
                Parts::Answered(parts) => {
                    let found = parts.into_iter().find(|part| !part.starts_with(b"$-1") && !part.starts_with(b"_"));
                    if let Some(found) = found {
                        forward::error_in(&found)?;
                        return Ok(Ok(Some(found)));
                    }
                }
            }
        }
        Ok(Ok(None))
    }

    /// Runs a request on these members at the same time.
    ///
    /// # Errors
    /// When a member answers with an error, or when it is unknown whether a member has run the
    /// request.
    pub(super) async fn run_on_members(
        &self,
        session: &mut Session,
        args: Args<'_>,
        protocol: Protocol,
        topology: &Topology,
        members: &[&Member],
    ) -> Result<Parts, CommandError> {
        let command = self.resolved(args);
        if session.could_overtake(topology) {
            session.outwait_revocations().await;
        }
        screen::request(&self.node, session, command, args)?;
        let ask = |member: &&Member| self.ask(session, command, args.iter(), protocol, topology, member);
        let calls: Vec<_> = members.iter().map(ask).collect();
        let (mut parts, mut again, mut failed) = (Vec::with_capacity(calls.len()), None, None);
        for (member, call) in members.iter().zip(calls) {
            let outcome = match call {
                Some(call) => part::outcome(call, session, command, topology, member).await,
                None => self.run_own_part(session, args, protocol).await,
            };
            match outcome {
                ForwardOutcome::Replied(content) => parts.push(content),
                ForwardOutcome::Again { epoch } => again = again.max(Some(epoch)),
                // All members are waited for even after a failure. Otherwise the client's next
                // request might overtake this one.
                ForwardOutcome::Uncertain => failed = Some(forward::uncertain()),
                ForwardOutcome::Refused(error) => failed = failed.or(Some(error)),
            }
        }
        if let Some(error) = failed {
            return Err(error);
        }
        if command.covers_all_slots() {
            again = again.max(self.node.roles.moved_after(topology.epoch()));
        }
        let has_replies = !parts.is_empty();
        Ok(again.map_or(Parts::Answered(parts), |epoch| Parts::Again { epoch, has_replies }))
    }

    /// Waits until every slot has an owner that is up, and returns that topology. Without its
    /// owner, a slot's keys would be left out.
    pub(super) async fn complete_topology(&self, retries: &mut RetryBudget) -> Result<Arc<Topology>, CommandError> {
        self.topology_with_owners(false, retries).await
    }

    async fn topology_with_owners(
        &self,
        skips_lost: bool,
        retries: &mut RetryBudget,
    ) -> Result<Arc<Topology>, CommandError> {
        loop {
            let topology = self.node.topology.load_full();
            let is_owned_or_lost = |slot| topology.owner_of(slot).is_some_and(may_own) || topology.is_lost(slot);
            if topology.are_all_owners(may_own)
                || skips_lost && topology.epoch() > 0 && (0..SLOT_COUNT).all(is_owned_or_lost)
            {
                return Ok(topology);
            }
            self.wait_for_epoch_or_fail(topology.epoch() + 1, retries).await?;
        }
    }

    /// As [`Engine::wait_for_epoch`], but returns an error.
    ///
    /// # Errors
    /// When the request has waited for too long.
    pub(in crate::engine) async fn wait_for_epoch_or_fail(
        &self,
        epoch: u64,
        retries: &mut RetryBudget,
    ) -> Result<(), CommandError> {
        self.wait_for_epoch(epoch, retries).await.then_some(()).ok_or(CommandError::Down)
    }
}

/// The replies of the members that were asked.
pub(in crate::engine) enum Parts {
    /// One reply for each member, in the order in which they were asked.
    Answered(Vec<Bytes>),
    /// A member could not be asked, or a slot has moved. Try again when the topology has reached this
    /// epoch. `has_replies` is true if some members have run the request.
    Again { epoch: u64, has_replies: bool },
}

/// The members that own slots.
pub(in crate::engine) fn owners(topology: &Topology) -> Vec<&Member> {
    topology.nodes().iter().filter(|member| topology.owns_any(member.number)).collect()
}

/// True if this member may own slots. A member that is down owns none.
pub(in crate::engine) fn may_own(member: &Member) -> bool {
    matches!(member.status, MemberStatus::Up | MemberStatus::Leaving | MemberStatus::Draining)
}
