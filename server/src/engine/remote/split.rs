//! Splits a request whose keys have several owners. Each owner runs a part, and the replies are
//! merged.

use bytes::Buf;
use forebay_cluster::{NodeNumber, Topology};
use forebay_resp::{Args, Reply};
use smallvec::SmallVec;

use super::forward::ForwardOutcome;
use super::merge::Merged;
use super::retries::RetryBudget;
use super::{forward, part, unsure};
use crate::base::error::CommandError;
use crate::command::acl::screen;
use crate::command::call::command::Command;
use crate::command::call::spec::{Find, Flags, Merge};
use crate::command::session::Session;
use crate::engine::Engine;

/// The keys of a request that one node owns, as indexes among all keys of the request.
struct OwnerPart {
    owner: Option<NodeNumber>,
    keys: Vec<usize>,
}

impl Engine {
    /// Runs a request in parts. If the owner of a part changes, the part's keys are routed again.
    /// This ends when every key is done, or when the request has waited for too long.
    pub(in crate::engine) async fn split(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
        merge: Merge,
        retries: &mut RetryBudget,
    ) -> Result<(), CommandError> {
        let command = self.table.resolve(args).map_err(|unresolved| unresolved.error)?;
        let units = units(command, args).ok_or(CommandError::Arity(command.full_name))?;
        self.remember_split(session, command, args);
        let mut merged = Merged::of(merge, units.len());
        let mut left: Vec<usize> = (0..units.len()).collect();
        let mut is_begun = false;
        while !left.is_empty() {
            let topology = self.node.topology.load_full();
            if session.could_overtake(&topology) {
                session.outwait_revocations().await;
            }
            if let Err(error) = screen::request(&self.node, session, command, args) {
                return Err(if is_begun { unsure::after_a_part(error, unsure::PARTLY_DONE) } else { error });
            }
            let parts = parts(&topology, &units, &left);
            left.clear();
            let mut until = topology.epoch();
            let protocol = reply.protocol();
            let ask = |part: &OwnerPart| {
                let owner = topology.node(part.owner?)?;
                self.ask(session, command, part.arguments(args, &units).into_iter(), protocol, &topology, owner)
            };
            let calls: Vec<_> = parts.iter().map(ask).collect();
            let mut failed = None;
            for (part, call) in parts.into_iter().zip(calls) {
                let outcome = match (part.owner.and_then(|owner| topology.node(owner)), call) {
                    (None, _) => ForwardOutcome::Again { epoch: topology.epoch() + 1 },
                    (Some(owner), Some(call)) => part::outcome(call, session, command, &topology, owner).await,
                    (Some(_), None) => {
                        let arguments = part.arguments(args, &units);
                        self.run_own_part(session, Args::from(&arguments[..]), protocol).await
                    }
                };
                match outcome {
                    // All parts are waited for even after a failure. Otherwise the client's next
                    // request might overtake this one.
                    ForwardOutcome::Replied(content) => match merged.add(&part.keys, content) {
                        Ok(()) => is_begun = command.spec.flags.contains(Flags::WRITE),
                        Err(error) => failed = failed.or(Some(error)),
                    },
                    ForwardOutcome::Uncertain => failed = Some(forward::uncertain()),
                    ForwardOutcome::Refused(error) => failed = failed.or(Some(error)),
                    ForwardOutcome::Again { epoch } => {
                        until = until.max(epoch);
                        left.extend(part.keys);
                    }
                }
            }
            if failed.is_none() && !left.is_empty() {
                let arguments = OwnerPart { owner: None, keys: left.clone() }.arguments(args, &units);
                let (rest, mut rows) = (Args::from(&arguments[..]), Reply::new());
                rows.set_protocol(protocol);
                if let Some(done) = Box::pin(self.read_without_owner(session, rest, &mut rows, retries)).await {
                    done?;
                    merged.add(&left, rows.copy_to_bytes(rows.remaining()))?;
                    break;
                }
            }
            if failed.is_none() && !left.is_empty() && !self.wait_for_epoch(until, retries).await {
                failed = Some(CommandError::Down);
            }
            if let Some(error) = failed {
                return Err(if is_begun { unsure::after_a_part(error, unsure::PARTLY_DONE) } else { error });
            }
        }
        merged.write(reply);
        Ok(())
    }
}

/// A key and the arguments that belong to it, such as its value in MSET.
pub(in crate::engine) struct KeyArgs {
    slot: u16,
    first: usize,
    count: usize,
}

impl KeyArgs {
    /// The index of its first argument.
    pub(in crate::engine) fn first(&self) -> usize {
        self.first
    }

    /// The request for this key alone. `before` is the number of arguments before the first key.
    pub(in crate::engine) fn request<'a>(&self, args: Args<'a>, before: usize) -> SmallVec<&'a [u8], 4> {
        (0..before).chain(self.first..self.first + self.count).filter_map(|at| args.get(at)).collect()
    }
}

/// The keys of a request, each with its arguments. `None` if an argument of the last key is
/// missing, or if the command's keys are not counted from the last argument.
pub(in crate::engine) fn units(command: &Command, args: Args<'_>) -> Option<Vec<KeyArgs>> {
    let [spec] = command.spec.keys else { return None };
    let Find::Range { last: ..0, step, .. } = spec.find else { return None };
    let positions = command.spec.key_positions(args).ok()?;
    let unit = |at: &u32| {
        let first = *at as usize;
        let slot = forebay_cluster::slot_of(args.get(first)?);
        (first + usize::from(step) <= args.len()).then_some(KeyArgs { slot, first, count: usize::from(step) })
    };
    positions.iter().map(unit).collect()
}

fn parts(topology: &Topology, units: &[KeyArgs], keys: &[usize]) -> Vec<OwnerPart> {
    let mut parts: Vec<OwnerPart> = Vec::new();
    for &key in keys {
        let owner = topology.owner_of(units[key].slot).map(|owner| owner.number);
        match parts.iter_mut().find(|part| part.owner == owner) {
            Some(part) => part.keys.push(key),
            None => parts.push(OwnerPart { owner, keys: vec![key] }),
        }
    }
    parts
}

impl OwnerPart {
    /// The request for this part alone.
    fn arguments<'a>(&self, args: Args<'a>, units: &[KeyArgs]) -> SmallVec<&'a [u8], 16> {
        let of_keys = self.keys.iter().flat_map(|&key| units[key].first..units[key].first + units[key].count);
        // The arguments before the first key and after the last one are part of every request.
        let before = 0..units.first().map_or(1, |unit| unit.first);
        let after = units.last().map_or(args.len(), |unit| unit.first + unit.count)..args.len();
        before.chain(of_keys).chain(after).filter_map(|at| args.get(at)).collect()
    }
}
