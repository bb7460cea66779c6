//! The work that the cluster state assigns to this node: handing slots over, and reporting how
//! up to date its replicas are when a slot has no owner.

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_cluster::NodeNumber;
use forebay_cluster::membership::Membership;
use forebay_cluster::state::{Applied, ClusterState, SlotSet, StateChange};
use forebay_tasks::Backoff;
use tokio::sync::watch;
use tracing::debug;

use super::follow::role;
use crate::cache::freshness::sweep;
use crate::core::member::replication::report_positions;
use crate::core::roles::Role;
use crate::node::Node;
use crate::replication::aof::Fsync;

/// The most slots that are handed over at the same time. Requests for these slots wait until the
/// cluster has agreed on the new owner.
const MAX_SLOTS_AT_ONCE: usize = 2048;

/// How long a handover waits for the end of writes under way, and until the new owner has
/// acknowledged the last effects (the changes that an owner sends to replicas). Requests for the
/// slots wait meanwhile.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the other replicas may take to acknowledge the last effects. A replica that misses them
/// needs a full sync afterwards.
const DRAIN_OTHERS: Duration = Duration::from_millis(50);

/// The shortest pause between two attempts to hand slots over, or to report on replicas.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The longest pause between two failed attempts to hand slots over. The pauses grow, because each
/// attempt makes requests wait.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// Decides when slots may be frozen again to be handed over. Requests for a frozen slot wait. An
/// attempt fails if a write to the database (the origin) is slow, or if the new owner is slow.
/// After each failure, the slots are served for twice as long before the next attempt.
struct HandoverBackoff {
    pauses: Backoff,
    next: Instant,
}

/// The result of one attempt, in numbers of slots.
struct Attempt {
    is_due: bool,
    wanted: usize,
    moved: usize,
}

/// Hands slots over to their new owners, for ever. A handover waits for the slots' writes under way
/// at the origin, which may be slow. So slots with such writes are handed over separately, and
/// requests for the other slots do not wait for these writes. Slots with writes under way are not
/// skipped, because a busy slot may have one at every moment.
pub async fn hand_over(node: Node, membership: Arc<Membership>) -> ! {
    let (mut states, numbers) = (membership.state(), membership.number());
    let (mut quiet_pace, mut busy_pace) = (HandoverBackoff::new(), HandoverBackoff::new());
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let Some(number) = *numbers.borrow() else {
            let _changed = states.changed().await;
            continue;
        };
        let (mut quiet, mut busy) = (Attempt::new(&quiet_pace), Attempt::new(&busy_pace));
        let mut are_ready = true;
        for (to, slots) in state.handovers(number) {
            let (quiet_slots, busy_slots) = ready(&node, &slots, to);
            are_ready &= quiet_slots.len() + busy_slots.len() == slots.len();
            for (attempt, slots) in [(&mut quiet, quiet_slots), (&mut busy, busy_slots)] {
                for slots in chunks(&slots) {
                    attempt.wanted += slots.len();
                    if attempt.is_due {
                        attempt.moved += hand_over_to(&node, &membership, state.epoch(), number, to, &slots).await;
                    }
                }
            }
        }
        quiet_pace.note(&quiet, Instant::now());
        busy_pace.note(&busy, Instant::now());
        if are_ready && quiet.is_complete() && busy.is_complete() {
            drop(states.changed().await);
        } else {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

impl HandoverBackoff {
    fn new() -> HandoverBackoff {
        HandoverBackoff { pauses: Backoff::new(RETRY_PAUSE, LONGEST_PAUSE), next: Instant::now() }
    }

    fn is_due(&self, now: Instant) -> bool {
        now >= self.next
    }

    fn note(&mut self, attempt: &Attempt, now: Instant) {
        if attempt.moved > 0 {
            self.pauses.reset();
            self.next = now;
        } else if attempt.is_due && attempt.wanted > 0 {
            self.next = now + self.pauses.advance();
        }
    }
}

impl Attempt {
    fn new(pace: &HandoverBackoff) -> Attempt {
        Attempt { is_due: pace.is_due(Instant::now()), wanted: 0, moved: 0 }
    }

    fn is_complete(&self) -> bool {
        self.moved == self.wanted
    }
}

/// Reports the positions of this node's replicas of slots without an owner, for ever. A
/// position says which effects a replica has. For each slot, the replica with the highest
/// position becomes the owner.
pub async fn report(node: Node, membership: Arc<Membership>) -> ! {
    let (mut changes, numbers) = (node.changes.subscribe(), membership.number());
    loop {
        // This epoch has been applied, so effects of a former owner are refused, and the positions
        // no longer change.
        let epoch = *changes.borrow_and_update();
        let state = Arc::clone(&membership.state().borrow());
        let number = *numbers.borrow();
        let is_reported = match number {
            Some(number) if state.epoch() == epoch => report_as(&node, &membership, &state, number).await,
            _ => true,
        };
        if is_reported { drop(changes.changed().await) } else { tokio::time::sleep(RETRY_PAUSE).await }
    }
}

/// Reports this node's positions. True if nothing is left to report.
async fn report_as(node: &Node, membership: &Membership, state: &ClusterState, number: NodeNumber) -> bool {
    let holds = |slot: &u16| state.slot(*slot).replicas.contains(&number) && !state.has_reported(*slot, number);
    report_positions(node, membership, state, number, state.orphaned().filter(holds).collect()).await
}

/// The slots that `to` could take over now, in two sets: slots without writes under way at the
/// origin, and slots with such writes. The others stay here for now.
fn ready(node: &Node, slots: &SlotSet, to: NodeNumber) -> (SlotSet, SlotSet) {
    let Some(member) = node.member() else { return Default::default() };
    let (held, busy) = (member.replication.held_by(slots, to), node.writes.turns.busy());
    held.iter().partition(|slot| !busy.contains(*slot))
}

fn chunks(slots: &SlotSet) -> Vec<SlotSet> {
    let all: Vec<_> = slots.iter().collect();
    all.chunks(MAX_SLOTS_AT_ONCE).map(|chunk| chunk.iter().copied().collect()).collect()
}

/// Freezes the slots, and waits until the new owner has the last effects. Then proposes the change
/// of owner for the slots of which the new owner has a complete replica. Returns how many slots
/// have moved. Afterwards, no slot that still belongs to this node is frozen, even after a failure.
///
/// **Invariant.** *A slot never has two owners.* This node stops serving a slot when it freezes it.
/// It serves the slot again only when the change has certainly not been made, and never will be.
/// For that, it repeats the proposal until there is a definite answer.
async fn hand_over_to(
    node: &Node,
    membership: &Membership,
    epoch: u64,
    from: NodeNumber,
    to: NodeNumber,
    slots: &SlotSet,
) -> usize {
    let frozen: SlotSet = slots.iter().filter(|slot| freeze(node, *slot)).collect();
    if frozen.is_empty() {
        return 0;
    }
    let held = tokio::time::timeout(HANDOVER_TIMEOUT, drained(node, &frozen, to)).await.unwrap_or_default();
    let left: SlotSet = frozen.iter().filter(|slot| !held.contains(*slot)).collect();
    if !left.is_empty() {
        debug!(%to, slots = left.len(), "a write or the new owner took too long: slots stay for now");
        thaw(node, &membership.state(), from, &left);
    }
    let moved = !held.is_empty() && agree(membership, from, to, &held, epoch).await;
    thaw(node, &membership.state(), from, &held);
    if moved { held.len() } else { 0 }
}

/// Waits until the slots' writes under way and reads at replicas have ended, and until `to` has all
/// effects of the slots. Then also waits for the other replicas, but only for a short time. Returns
/// the slots of which `to` has a complete replica.
async fn drained(node: &Node, slots: &SlotSet, to: NodeNumber) -> SlotSet {
    let Some(member) = node.member() else { return SlotSet::new() };
    // The slots are frozen, so no new write begins. Wait for the writes under way at the origin.
    node.writes.turns.quiet(|slot| slots.contains(slot)).await;
    member.replication.suspend_all(slots.iter()).await;
    let held = member.replication.drained(slots, to).await;
    if member.replication.aof().is_some_and(|aof| aof.settings.fsync.load() == Fsync::Always) {
        // Replies that wait for this disk could not be sent after the handover.
        member.replication.sent_records().synced_at(to).await;
    }
    if !held.is_empty() {
        let _in_vain = tokio::time::timeout(DRAIN_OTHERS, member.replication.drained_everywhere()).await;
    }
    held
}

/// Proposes the change, and waits until this node has received a state that shows its result.
/// Without this wait, the caller could thaw the slots with their old roles. Returns whether the
/// slots now belong to `to`.
async fn agree(membership: &Membership, from: NodeNumber, to: NodeNumber, slots: &SlotSet, epoch: u64) -> bool {
    let change = StateChange::HandOver { from, to, slots: slots.clone(), epoch };
    let applied = membership.see_through(change.clone()).await;
    let mut states = membership.state();
    let _seen = states.wait_for(|state| shows(state, &change, &applied)).await;
    match applied {
        Applied::Done { .. } | Applied::Joined { .. } | Applied::Unchanged => true,
        Applied::Refused(refusal) => {
            debug!(%to, %refusal, "slots were not handed over");
            false
        }
    }
}

/// True if `state` is at least as new as the result of a proposed change. A result without an epoch
/// means that the change had no effect, for example because an earlier attempt had succeeded. If
/// the change would have an effect in `state`, then `state` is older than the result.
fn shows(state: &ClusterState, change: &StateChange, applied: &Applied) -> bool {
    match applied {
        Applied::Done { epoch } | Applied::Joined { epoch, .. } => state.epoch() >= *epoch,
        Applied::Unchanged | Applied::Refused(_) => {
            !matches!(state.clone().apply(change.clone()), Applied::Done { .. } | Applied::Joined { .. })
        }
    }
}

fn freeze(node: &Node, slot: u16) -> bool {
    node.roles.freeze(&mut node.store.lock(slot, node.clock.unix_millis()), slot)
}

/// Sets each frozen slot to its role in the latest state. The state is read under the slot's lock,
/// so [`follow`](super::follow()) applies any later state afterwards.
///
/// The state is borrowed only for that read. A borrow blocks the next state, which in turn blocks
/// all readers, and a reader may hold a slot's lock or a borrow of `Core::changes`.
pub fn thaw(node: &Node, states: &watch::Receiver<Arc<ClusterState>>, number: NodeNumber, slots: &SlotSet) {
    for slot in slots.iter() {
        let mut keyspace = node.store.lock(slot, node.clock.unix_millis());
        if node.roles.get(slot) == Role::Frozen {
            let state = Arc::clone(&states.borrow());
            let role = role(state.slot(slot), number);
            node.roles.assign(&mut keyspace, slot, role, state.epoch());
            if role.serves() {
                // For a while the slot may have belonged to another node with other groups.
                sweep::mark_for_revalidation(&node.cache, &mut keyspace, slot);
            }
        }
    }
    node.changes.send_modify(|_| {});
}

#[cfg(test)]
mod tests {
    use forebay_cluster::NodeId;
    use forebay_cluster::state::{ClusterId, Description, Incarnation};

    use super::*;

    /// A cluster of two nodes. The first owns all slots, and the second has replicas of them.
    fn state() -> (ClusterState, NodeNumber, NodeNumber) {
        let mut state = ClusterState::new(ClusterId([1; 16]), 2);
        let mut join = |node: u8| {
            let description = Description {
                id: NodeId::from_bytes([node; 20]),
                host: format!("node-{node}"),
                open_port: 6379,
                direct_port: 0,
                http_port: 0,
                peer_port: 7000,
                raft_port: 7001,
                zone: None,
                weight: 1000,
                version: String::new(),
            };
            match state.apply(StateChange::Join { description, incarnation: Incarnation(u64::from(node)) }) {
                Applied::Joined { number, .. } => number,
                other => panic!("{other:?}"),
            }
        };
        let (first, second) = (join(1), join(2));
        let (incarnation, slots, epoch) = (Incarnation(2), SlotSet::all(), state.epoch());
        state.apply(StateChange::Synced { number: second, incarnation, slots, epoch });
        (state, first, second)
    }

    /// In an older state the slots still belong to this node, although they have moved.
    #[test]
    fn slots_are_not_thawed_by_a_state_older_than_the_answer() {
        let (before, from, to) = state();
        let change = StateChange::HandOver { from, to, slots: [1, 2].into_iter().collect(), epoch: before.epoch() };
        let mut after = before.clone();
        let done = after.apply(change.clone());
        let again = after.apply(change.clone());
        assert!(matches!((&done, &again), (Applied::Done { .. }, Applied::Unchanged)), "{done:?} {again:?}");
        let mut down = after.clone();
        down.apply(StateChange::Down { number: to, incarnation: Incarnation(2) });
        let refused = down.apply(change.clone());
        assert!(matches!(refused, Applied::Refused(_)), "{refused:?}");
        for applied in [done, again, refused] {
            let [before, after, down] = [&before, &after, &down].map(|state| shows(state, &change, &applied));
            assert!(!before && after && down, "{applied:?}: {before} {after} {down}");
        }
    }

    /// Failed attempts are repeated less and less often. After a success, the next attempt may
    /// follow at once.
    #[test]
    fn failed_handovers_are_repeated_less_and_less_often() {
        let (mut now, mut pace, mut served) = (Instant::now(), HandoverBackoff::new(), Vec::new());
        let attempt = |is_due, wanted, moved| Attempt { is_due, wanted, moved };
        for _ in 0..10 {
            pace.note(&attempt(true, 2, 0), now);
            pace.note(&attempt(false, 2, 0), now);
            pace.note(&attempt(true, 0, 0), now);
            served.push(pace.next - now);
            assert!(!pace.is_due(now));
            now = pace.next;
            assert!(pace.is_due(now));
        }
        assert_eq!((served[0], served[9]), (RETRY_PAUSE, LONGEST_PAUSE));
        assert!(served.is_sorted());
        pace.note(&attempt(true, 2, 1), now);
        assert!(pace.is_due(now) && pace.pauses.pause() == RETRY_PAUSE);
    }
}
