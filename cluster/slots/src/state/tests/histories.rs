//! Random histories: any events, in any order, with changes that are committed late.
//!
//! For a sample of the slots, the simulated nodes also store data. An owner sends each write to the
//! slot's other nodes as an *effect*. After each change of the state, every replica must have the
//! owner's data as soon as it applies the effects that are on their way.

use std::collections::{BTreeMap, VecDeque};

use crate::release::levels;
use proptest::prelude::*;

use super::world::World;
use super::*;

/// The distance between two slots of the sample.
const SAMPLE: usize = 97;

const NODES: u32 = 8;

#[derive(Clone, Debug)]
enum Step {
    Start(u32),
    /// The process ends, and the cluster declares it down.
    Crash(u32),
    /// The process ends and restarts before the cluster notices.
    Restart(u32),
    /// The process is declared down although it is running.
    DeclareDown(u32),
    /// The process joins again.
    Return(u32),
    Leave(u32),
    Drain(u32),
    Undrain(u32),
    Lose(u32),
    Remove(u32),
    Rebalance,
    Place(Placement),
    /// The owners write.
    Write,
    /// Some replicas apply the effects that are on their way.
    Deliver(u16),
    /// Nodes sync some of the slots, hand them over, or report positions. Their proposals are
    /// committed at once, or later by [`Step::Commit`].
    Work {
        part: u16,
        is_late: bool,
    },
    /// A late proposal is committed.
    Commit(prop::sample::Index),
}

fn any_step() -> impl Strategy<Value = Step> {
    let node = 0..NODES;
    prop_oneof![
        4 => node.clone().prop_map(Step::Start),
        2 => node.clone().prop_map(Step::Crash),
        2 => node.clone().prop_map(Step::Restart),
        1 => node.clone().prop_map(Step::DeclareDown),
        2 => node.clone().prop_map(Step::Return),
        1 => node.clone().prop_map(Step::Leave),
        1 => node.clone().prop_map(Step::Drain),
        1 => node.clone().prop_map(Step::Undrain),
        1 => node.clone().prop_map(Step::Lose),
        1 => node.prop_map(Step::Remove),
        1 => Just(Step::Rebalance),
        1 => prop_oneof![Just(Placement::Spread), Just(Placement::Together)].prop_map(Step::Place),
        4 => Just(Step::Write),
        2 => (0..4u16).prop_map(Step::Deliver),
        8 => (0..4u16, prop::bool::weighted(0.3)).prop_map(|(part, is_late)| Step::Work { part, is_late }),
        4 => any::<prop::sample::Index>().prop_map(Step::Commit),
    ]
}

/// A process's data of a slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct SlotData {
    position: Position,
    content: u64,
    /// Effects that are on their way.
    pending: VecDeque<(Position, u64)>,
}

impl SlotData {
    fn take(&mut self, position: Position, effect: u64) {
        self.position = position;
        self.content = (self.content ^ effect).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(17);
    }

    fn take_all(&mut self) {
        while let Some((position, effect)) = self.pending.pop_front() {
            self.take(position, effect);
        }
    }

    fn caught_up(&self) -> u64 {
        let mut copy = self.clone();
        copy.take_all();
        copy.content
    }
}

struct History {
    world: World,
    log: Vec<StateChange>,
    late: Vec<StateChange>,
    copies: BTreeMap<(u16, NodeNumber), SlotData>,
    effects: u64,
}

impl History {
    fn new(copies: u8) -> History {
        let (log, late) = (Vec::new(), Vec::new());
        History { world: World::new(copies), log, late, copies: BTreeMap::new(), effects: 0 }
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Start(node) => self.start(node),
            Step::Restart(node) => {
                if self.running(node).is_some() {
                    self.start(node);
                }
            }
            Step::Crash(node) => {
                if let Some((number, incarnation)) = self.running(node) {
                    self.world.running.remove(&number);
                    self.copies.retain(|(_, holder), _| *holder != number);
                    self.apply(StateChange::Down { number, incarnation });
                }
            }
            Step::DeclareDown(node) => {
                self.change_running(node, |number, incarnation| StateChange::Down { number, incarnation })
            }
            Step::Return(node) => {
                self.change_running(node, |_, incarnation| StateChange::Join {
                    description: description(node),
                    incarnation,
                });
            }
            Step::Leave(node) => {
                self.change_running(node, |number, incarnation| StateChange::Leave { number, incarnation })
            }
            Step::Drain(node) => self.change_member(node, |number| StateChange::Drain { number }),
            Step::Undrain(node) => self.change_member(node, |number| StateChange::Undrain { number }),
            Step::Lose(node) => self.change_member(node, |number| StateChange::Lose { number }),
            Step::Remove(node) => self.change_member(node, |number| StateChange::Remove { number }),
            Step::Rebalance => self.apply(StateChange::Rebalance),
            Step::Place(placement) => {
                self.apply(StateChange::raise_level(levels::PLACEMENT_TOGETHER));
                self.apply(StateChange::place(placement));
            }
            Step::Write => self.write(),
            Step::Deliver(part) => {
                // The effects of a slot reach only some of its nodes.
                let fits = |slot: u16, holder: NodeNumber| (u32::from(slot) + holder.0) % 4 == u32::from(part);
                let reached = self.copies.iter_mut().filter(|((slot, holder), _)| fits(*slot, *holder));
                reached.for_each(|(_, copy)| copy.take_all());
            }
            Step::Work { part, is_late } => self.work(|slot| slot % 4 == part, is_late),
            Step::Commit(index) => {
                if !self.late.is_empty() {
                    let change = self.late.swap_remove(index.index(self.late.len()));
                    self.apply(change);
                }
            }
        }
    }

    fn number(&self, node: u32) -> Option<NodeNumber> {
        self.world.state.member_by_id(&description(node).id).map(|member| member.number)
    }

    fn running(&self, node: u32) -> Option<(NodeNumber, Incarnation)> {
        let number = self.number(node)?;
        self.world.running.get(&number).map(|incarnation| (number, *incarnation))
    }

    fn change_running(&mut self, node: u32, change: impl Fn(NodeNumber, Incarnation) -> StateChange) {
        if let Some((number, incarnation)) = self.running(node) {
            self.apply(change(number, incarnation));
        }
    }

    fn change_member(&mut self, node: u32, change: impl Fn(NodeNumber) -> StateChange) {
        if let Some(number) = self.number(node) {
            self.apply(change(number));
        }
    }

    /// Starts a new process of the node, even if an old one is running.
    fn start(&mut self, node: u32) {
        if let Some(number) = self.number(node) {
            self.copies.retain(|(_, holder), _| *holder != number);
        }
        let incarnation = self.world.next_incarnation();
        self.apply(StateChange::Join { description: description(node), incarnation });
        let number = self.number(node).expect("a member");
        self.world.running.insert(number, incarnation);
    }

    fn work(&mut self, fits: impl Fn(u16) -> bool, is_late: bool) {
        for change in self.world.to_do() {
            let Some(change) = self.prepare(change, &fits) else { continue };
            if is_late { self.late.push(change) } else { self.apply(change) }
        }
    }

    /// Does the work that precedes a proposal, for some of its slots.
    fn prepare(&mut self, change: StateChange, fits: &impl Fn(u16) -> bool) -> Option<StateChange> {
        let part_of = |slots: SlotSet| slots.iter().filter(|slot| fits(*slot)).collect::<SlotSet>();
        match change {
            StateChange::Synced { number, incarnation, slots, epoch } => {
                let slots = part_of(slots);
                slots.iter().filter(|slot| is_sampled(*slot)).for_each(|slot| self.sync(slot, number));
                (!slots.is_empty()).then_some(StateChange::Synced { number, incarnation, slots, epoch })
            }
            StateChange::HandOver { from, to, slots, epoch } => {
                let slots = part_of(slots);
                for copy in self.copies.iter_mut().filter(|((slot, _), _)| slots.contains(*slot)) {
                    copy.1.take_all();
                }
                (!slots.is_empty()).then_some(StateChange::HandOver { from, to, slots, epoch })
            }
            StateChange::Report { number, incarnation, positions, epoch } => {
                let reported = positions.into_iter().filter(|(slot, _)| fits(*slot));
                let position =
                    |slot| self.copies.get(&(slot, number)).map_or(Position::default(), |copy| copy.position);
                let positions: Vec<_> = reported.map(|(slot, _)| (slot, position(slot))).collect();
                (!positions.is_empty()).then_some(StateChange::Report { number, incarnation, positions, epoch })
            }
            other => Some(other),
        }
    }

    /// The owner sends all data of the slot to `to`.
    fn sync(&mut self, slot: u16, to: NodeNumber) {
        let owner = self.world.state.slot(slot).owner.expect("the proposer owns the slot");
        let copy = SlotData { pending: VecDeque::new(), ..self.copies[&(slot, owner)].clone() };
        self.copies.insert((slot, to), copy);
    }

    fn write(&mut self) {
        // An owner that has proposed a hand-over does not serve the slot until it knows the result.
        let slots_of = |change: &StateChange| match change {
            StateChange::HandOver { slots, .. } => Some(slots.clone()),
            _ => None,
        };
        let frozen: Vec<_> = self.late.iter().filter_map(slots_of).collect();
        for slot in sampled().filter(|slot| !frozen.iter().any(|slots| slots.contains(*slot))) {
            let state = self.world.state.slot(slot);
            let Some(owner) = state.owner.filter(|owner| self.world.running.contains_key(owner)) else { continue };
            self.effects += 1;
            let former = self.copies[&(slot, owner)].position;
            let position = Position { epoch: state.owned_since, sequence: former.sequence + 1 };
            self.copies.get_mut(&(slot, owner)).expect("an owner stores its slots").take(position, self.effects);
            for holder in state.replicas.iter().chain(&state.syncing) {
                if let Some(copy) = self.copies.get_mut(&(slot, *holder)) {
                    copy.pending.push_back((position, self.effects));
                }
            }
        }
    }

    /// Applies a change, lets the nodes react to it, and checks all invariants.
    fn apply(&mut self, change: StateChange) {
        self.log.push(change.clone());
        let before = self.world.state.clone();
        let applied = self.world.apply(change.clone());
        let after = &self.world.state;
        match &applied {
            Applied::Done { epoch } => assert_eq!((*epoch, after.epoch()), (before.epoch() + 1, before.epoch() + 1)),
            Applied::Joined { epoch, .. } => {
                assert_eq!(*epoch, after.epoch());
                assert!(after.epoch() <= before.epoch() + 1);
            }
            Applied::Unchanged | Applied::Refused(_) => assert_eq!(*after, before),
        }
        check_structure(after);
        if !matches!(change, StateChange::Join { .. } | StateChange::Down { .. } | StateChange::Remove { .. }) {
            check_that_no_replica_is_lost(&before, after, &change);
        }
        sampled().for_each(|slot| self.react(slot, &before));
    }

    /// The nodes react to the new state of the slot.
    fn react(&mut self, number: u16, before: &ClusterState) {
        let (former, slot) = (before.slot(number), self.world.state.slot(number));
        let (copies, running) = (&mut self.copies, &self.world.running);
        copies.retain(|(of, holder), _| *of != number || slot.is_stored_by(*holder));
        let Some(owner) = slot.owner else {
            // No owner sends effects any more, so pending effects never arrive. Syncing nodes have
            // incomplete data, which the simulation drops.
            copies.retain(|(of, holder), _| *of != number || slot.replicas.contains(holder));
            copies.iter_mut().filter(|((of, _), _)| *of == number).for_each(|(_, copy)| copy.pending.clear());
            return;
        };
        if former.owner != Some(owner) || former.owned_since != slot.owned_since {
            let copy = copies.entry((number, owner)).or_default();
            copy.pending.clear();
            copy.position.epoch = slot.owned_since;
            copies.retain(|(of, holder), _| *of != number || !slot.syncing.contains(holder));
        }
        for replica in slot.replicas.iter().filter(|replica| running.contains_key(replica)) {
            let copy = copies.get(&(number, *replica));
            let content = copy.unwrap_or_else(|| panic!("{replica} has nothing of slot {number}")).caught_up();
            assert_eq!(content, copies[&(number, owner)].caught_up(), "slot {number} of {owner} at {replica}");
        }
    }

    /// Commits all late proposals, and restarts each member that is not up or has no process. The
    /// state must then settle.
    fn end(&mut self) {
        while let Some(change) = self.late.pop() {
            self.apply(change);
        }
        let is_gone = |node: &u32| {
            self.number(*node).and_then(|number| self.world.state.member(number)).is_some_and(|member| {
                !self.world.running.contains_key(&member.number) || member.status != MemberStatus::Up
            })
        };
        let gone: Vec<_> = (0..NODES).filter(is_gone).collect();
        for node in gone {
            self.start(node);
            self.change_member(node, |number| StateChange::Undrain { number });
        }
        for _ in 0..20 {
            self.work(|_| true, false);
        }
        let state = &self.world.state;
        assert!(self.world.to_do().is_empty() && (state.is_settled() || state.members().count() == 0));
        check_shares(state);
        // All processes restart at once.
        let target = state.target().clone();
        let nodes: Vec<_> = (0..NODES).filter(|node| self.number(*node).is_some()).collect();
        nodes.iter().for_each(|node| self.start(*node));
        for _ in 0..20 {
            self.work(|_| true, false);
        }
        let state = &self.world.state;
        assert!(nodes.is_empty() || state.is_settled());
        check_shares(state);
        // With `together`, another node may have become the owner.
        assert!(state.placement() == Placement::Together || *state.target() == target);
    }
}

fn is_sampled(slot: u16) -> bool {
    usize::from(slot).is_multiple_of(SAMPLE)
}

fn sampled() -> impl Iterator<Item = u16> {
    (0..SLOT_COUNT).step_by(SAMPLE)
}

fn check_structure(state: &ClusterState) {
    let may_store_slots = |number: NodeNumber| state.member(number).is_some_and(Member::may_store_slots);
    for (number, slot) in state.slots() {
        let mut holders: Vec<_> = slot.holders().chain(slot.syncing.iter().copied()).collect();
        assert!(holders.iter().all(|holder| may_store_slots(*holder)), "slot {number}: {slot:?}");
        assert!(slot.owned_since.max(slot.syncing_since) <= state.epoch(), "slot {number}: {slot:?}");
        let count = holders.len();
        holders.sort_unstable();
        holders.dedup();
        assert_eq!(holders.len(), count, "slot {number} lists a node twice: {slot:?}");
    }
    assert!(state.reports.iter().all(|(slot, _)| state.slot(*slot).owner.is_none()), "an owned slot has reports");
}

/// A change may take replicas from a slot only if enough replicas remain. [`StateChange::Report`] is an
/// exception: it can lead to the choice of a new owner. Replicas that lag behind the new owner are
/// then dropped.
fn check_that_no_replica_is_lost(before: &ClusterState, after: &ClusterState, change: &StateChange) {
    if matches!(change, StateChange::Report { .. }) {
        return;
    }
    let nodes = after.members().filter(|member| member.status == MemberStatus::Up && member.is_assignable()).count();
    for ((number, before), (_, after_slot)) in before.slots().zip(after.slots()) {
        let (had, has) = (before.holders().count(), after_slot.holders().count());
        assert!(has >= had.min(after.copies().min(nodes)), "slot {number}: {before:?}, {after_slot:?}");
        assert!(had == 0 || has > 0, "slot {number}: {before:?}, {after_slot:?}");
    }
}

fn check_shares(state: &ClusterState) {
    let nodes = state.members().filter(|member| member.is_assignable()).count();
    if nodes > 0 && state.placement() == Placement::Together {
        assert!(state.slots().all(|(_, slot)| slot.owner == state.slot(0).owner), "the slots have several owners");
    } else if nodes > 0 {
        let most = owned(state).into_iter().max().unwrap_or_default();
        assert!(most * nodes * 100 <= usize::from(SLOT_COUNT) * 102, "one of {nodes} nodes owns {most} slots");
    }
}

/// Any change, even one that no correct node would propose.
fn any_change() -> impl Strategy<Value = StateChange> {
    let number = || (0..12u32).prop_map(NodeNumber);
    let incarnation = || (0..12u64).prop_map(Incarnation);
    let slots = || {
        (0..SLOT_COUNT, 1..SLOT_COUNT)
            .prop_map(|(first, length)| (first..first.saturating_add(length).min(SLOT_COUNT)).collect::<SlotSet>())
    };
    let position = (0..9u64, 0..9u64).prop_map(|(epoch, sequence)| Position { epoch, sequence });
    let positions = prop::collection::vec((any::<u16>(), position), 0..30);
    prop_oneof![
        (0..9u32, 0..20u64, 0..200_000u32).prop_map(|(node, incarnation, weight)| StateChange::Join {
            description: Description { weight, ..description(node) },
            incarnation: Incarnation(incarnation),
        }),
        (number(), incarnation()).prop_map(|(number, incarnation)| StateChange::Down { number, incarnation }),
        number().prop_map(|number| StateChange::Lose { number }),
        (number(), incarnation()).prop_map(|(number, incarnation)| StateChange::Leave { number, incarnation }),
        number().prop_map(|number| StateChange::Drain { number }),
        number().prop_map(|number| StateChange::Undrain { number }),
        number().prop_map(|number| StateChange::Remove { number }),
        (number(), incarnation(), slots(), 0..50u64)
            .prop_map(|(number, incarnation, slots, epoch)| StateChange::Synced { number, incarnation, slots, epoch }),
        (number(), number(), slots(), 0..50u64).prop_map(|(from, to, slots, epoch)| StateChange::HandOver {
            from,
            to,
            slots,
            epoch
        }),
        (number(), incarnation(), positions, 0..50u64).prop_map(|(number, incarnation, positions, epoch)| {
            StateChange::Report { number, incarnation, positions, epoch }
        }),
        Just(StateChange::Rebalance),
        proptest::option::of(number()).prop_map(|number| StateChange::SetFeedLeader { number }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn after_any_history_replicas_are_complete_and_the_state_settles(
        steps in prop::collection::vec(any_step(), 1..80),
        copies in 1u8..5,
    ) {
        let mut history = History::new(copies);
        steps.iter().for_each(|step| history.step(step));
        history.end();
        // The same changes give the same state, also if it is saved and loaded in between.
        let mut twin = new_state(copies);
        for (index, change) in history.log.into_iter().enumerate() {
            twin.apply(change);
            if index % 8 == 0 {
                twin = postcard::from_bytes(&postcard::to_vec(&twin).unwrap()).unwrap();
            }
        }
        prop_assert!(twin == history.world.state, "the twin differs");
    }

    #[test]
    fn no_sequence_of_changes_breaks_the_state(changes in prop::collection::vec(any_change(), 1..40), copies in 0u8..9) {
        let mut state = new_state(copies);
        for change in changes {
            let (before, applied) = (state.clone(), state.apply(change));
            if matches!(applied, Applied::Refused(_) | Applied::Unchanged) {
                prop_assert!(state == before, "{:?}", applied);
            }
            check_structure(&state);
        }
    }
}
