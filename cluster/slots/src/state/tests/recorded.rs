//! Nodes of different releases apply the same log, so a faster `apply` must give the same states.
//! These are the digests of long histories as earlier releases compute them.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::world::World;
use super::*;
use crate::release::Release;
use crate::topology::{Topology, TopologyBuilder};

/// The seed, the number of members and of zones, and the digest of version 0.8.
const RECORDED: [(u64, u32, u32, u64); 3] =
    [(1, 6, 0, 4007618519353645617), (2, 14, 2, 8697824404990897550), (3, 40, 3, 7309863439554386601)];

/// The same for version 0.15.0 at its own level, with members that store every kind of claim.
const RECORDED_WITH_CLAIMS: [(u64, u32, u32, u64); 3] =
    [(4, 3, 0, 18013880604218203719), (5, 4, 2, 5358277624901067800), (6, 11, 0, 10839904060059578293)];

const STEPS: usize = 120;

#[test]
fn histories_give_the_same_states_as_in_earlier_releases() {
    for (level, recorded) in [(Release::new(0, 4), RECORDED), (Release::new(0, 15), RECORDED_WITH_CLAIMS)] {
        let computed = recorded.map(|(seed, nodes, zones, _)| (seed, nodes, zones, digest(level, seed, nodes, zones)));
        assert_eq!(computed, recorded, "{level}");
    }
}

fn digest(level: Release, seed: u64, members: u32, zones: u32) -> u64 {
    let mut history = History { world: World::new(2 + (seed % 3) as u8), level, zones, started: 0, random: seed };
    history.world.apply(StateChange::raise_level(level));
    for _ in 0..members {
        history.start();
    }
    history.work_everywhere();
    let (mut digest, mut topologies) = (0, TopologyBuilder::default());
    for _ in 0..STEPS {
        history.step();
        if level >= Release::new(0, 15) {
            history.claim();
        }
        assert_eq!(topologies.build(&history.world.state, None), Topology::of(&history.world.state, None));
        let mut settled_again = history.world.state.clone();
        settled_again.settle();
        assert_eq!(settled_again.changed_slots(&history.world.state).count(), 0);
        let bytes = postcard::to_vec(&history.world.state).unwrap();
        assert!(postcard::from_bytes::<ClusterState>(&bytes).unwrap() == history.world.state);
        digest = xxh3_64_with_seed(&bytes, digest);
    }
    digest
}

struct History {
    world: World,
    level: Release,
    zones: u32,
    started: u32,
    random: u64,
}

impl History {
    fn below(&mut self, limit: usize) -> usize {
        self.random = xxh3_64_with_seed(b"next", self.random);
        (self.random % limit as u64) as usize
    }

    fn start(&mut self) {
        self.started += 1;
        let zone = (self.zones > 0 && self.below(20) > 0).then(|| format!("zone-{}", self.started % self.zones));
        let weight = [0, 500, 3000, 1000, 1000, 1000, 1000, 1000, 1000, 1000][self.below(10)];
        let version = format!("{}.0", self.level);
        self.world.start(Description { zone, weight, version, ..description(self.started) });
    }

    /// Stores a claim in the words of version 0.15.0.
    fn claim(&mut self) {
        let number = NodeNumber(1 + self.below(self.started as usize) as u32);
        let incarnation = self.world.state.member(number).map_or(Incarnation(0), |member| member.incarnation);
        let (epoch, slot) = (self.world.state.epoch(), self.below(1000));
        let change = match self.below(8) {
            0..=1 => {
                let text = format!("{epoch} {epoch}:{slot}-2000");
                StateChange::record([Fact { name: format!("journal/{number}"), text }])
            }
            2 => StateChange::GiveUp { number, incarnation },
            3..=4 => StateChange::mark_snapshot(&description(number.0).id, SnapshotMark::Awaited),
            _ => {
                let settings = [
                    ("appendonly", ["no", "yes", "yes", "yes"][self.below(4)]),
                    ("min-acks", ["1", "2", "2", "2"][self.below(4)]),
                    ("on-unsure", "error"),
                ];
                let settings = settings.map(|(name, text)| (name.to_owned(), text.to_owned())).into();
                StateChange::Describe { number, incarnation, settings, groups: None }
            }
        };
        self.world.apply(change);
    }

    fn step(&mut self) {
        let members: Vec<_> = self.world.state.members().cloned().collect();
        if members.is_empty() {
            return self.start();
        }
        let Member { number, incarnation, description, .. } = members[self.below(members.len())].clone();
        let change = match self.below(32) {
            0 => return self.start(),
            1..=2 => return self.world.crash(number),
            3..=6 => return self.world.restart(number),
            7 => return self.lose_zone(&members, description.zone.as_ref()),
            8 => return self.work_everywhere(),
            9 => StateChange::Lose { number },
            10 => StateChange::Leave { number, incarnation },
            11 => StateChange::Drain { number },
            12 => StateChange::Undrain { number },
            13 => StateChange::Remove { number },
            14 => StateChange::Rebalance,
            15..=16 => StateChange::mark_snapshot(&description.id, SnapshotMark::Awaited),
            17 => StateChange::mark_snapshot(&description.id, SnapshotMark::GivenUp),
            18 => StateChange::place(if self.below(4) == 0 { Placement::Together } else { Placement::Spread }),
            19..=21 => {
                let position = Position { epoch: 0, sequence: self.below(3) as u64 };
                let positions = self.world.state.lost_slots().map(|slot| (slot, position)).collect();
                StateChange::Report { number, incarnation, positions, epoch: self.world.state.epoch() }
            }
            _ => return self.work(number),
        };
        self.world.apply(change);
    }

    fn lose_zone(&mut self, members: &[Member], zone: Option<&String>) {
        let in_zone = || members.iter().filter(|member| member.description.zone.as_ref() == zone);
        for member in in_zone() {
            self.world.crash(member.number);
        }
        for member in in_zone() {
            self.world.apply(StateChange::Lose { number: member.number });
        }
    }

    fn work_everywhere(&mut self) {
        for number in self.world.state.members().map(|member| member.number).collect::<Vec<_>>() {
            self.work(number);
        }
    }

    /// Applies some of the changes that the member would propose.
    fn work(&mut self, number: NodeNumber) {
        for change in self.world.to_do_by(number) {
            if self.below(8) > 0 {
                self.world.apply(change);
            }
        }
    }
}
