//! A command changes keys of several slots, and its owner dies: the replicas have all changes of
//! the command or none.

use forebay_cluster::levels;
use forebay_cluster::state::{Placement, StateChange};

use super::*;

/// The values of a pair of keys in different slots, which are always written together.
fn read_pair(cluster: &TestCluster, tags: [&str; 2], number: usize) -> [Option<Vec<u8>>; 2] {
    tags.map(|tag| {
        let name = format!("{tag}{number}");
        let slot = slot_of(name.as_bytes());
        let owner = cluster.owner(slot);
        let key = owner.store.key(0, slot, name.as_bytes());
        owner.store.lock(slot, START).read_string(&key).expect("a string").map(|value| value.to_vec())
    })
}

fn write_pair(owner: &Node, tags: [&str; 2], number: usize, value: &[u8]) -> Recorded {
    let [one, other] = tags.map(|tag| format!("{tag}{number}").into_bytes());
    owner.execute(0, &[b"mset", &one, value, &other, value])
}

#[test]
fn the_death_of_an_owner_leaves_all_changes_of_a_command_or_none() {
    for seed in 1..=6 {
        println!("seed {seed}");
        run(async move {
            let mut random = Random(0x9e37_79b9_7f4a_7c15u64.wrapping_mul(seed));
            let mut cluster = TestCluster::new(3, 3);
            cluster.state.apply(StateChange::raise_level(levels::PLACEMENT_TOGETHER));
            cluster.state.apply(StateChange::place(Placement::Together));
            cluster.settle(&slots()).await;
            let owner = cluster.owner(0);
            assert!(slots().into_iter().all(|slot| owner.owns(slot)));
            let mut is_held = [false; 50];
            for (number, is_held) in is_held.iter_mut().enumerate() {
                let recorded =
                    write_pair(&owner, [TAGS[0], TAGS[1]], number, &vec![number as u8; random.below(30_000)]);
                yield_times(random.below(12)).await;
                *is_held = owner.replication.replicas_with(&recorded) > 0;
            }
            cluster.kill(owner.number);
            cluster.settle(&slots()).await;
            for (number, is_held) in is_held.into_iter().enumerate() {
                let [one, other] = read_pair(&cluster, [TAGS[0], TAGS[1]], number);
                assert_eq!(one, other, "pair {number}");
                assert!(!is_held || one.is_some(), "pair {number} was acknowledged");
            }
        });
    }
}

/// A node applies a new cluster state slot by slot. A record can arrive when the node has removed
/// the dead owner in one of the record's slots only.
#[test]
fn a_record_of_a_dead_owner_is_refused_in_all_of_its_slots() {
    run(async {
        let mut cluster = TestCluster::new(2, 2);
        cluster.settle(&slots()).await;
        // One of the two nodes owns the slots of at least three tags.
        let owned = |node: &Arc<Node>| TAGS.into_iter().filter(|tag| node.owns(slot_of(tag.as_bytes()))).collect();
        let all: Vec<Vec<&str>> = cluster.nodes.iter().map(owned).collect();
        let tags: &[&str] = all.iter().max_by_key(|tags| tags.len()).expect("two nodes");
        let (tags, slot) = ([tags[0], tags[1]], slot_of(tags[0].as_bytes()));
        let (owner, replica) = (cluster.owner(slot), cluster.other(slot));
        cluster.cut((owner.number, replica.number));
        yield_times(3_000).await;
        let stream = cluster.open_lagging_stream((owner.number, replica.number)).await;
        write_pair(&owner, tags, 0, b"v");
        yield_times(1_000).await;

        cluster.state.apply(StateChange::Down { number: owner.number, incarnation: owner.incarnation });
        let dead = cluster.state.clone();
        // In `but_one`, all slots are as in `dead`, except this one.
        let mut but_one = dead.clone();
        let positions = vec![(slot, Default::default())];
        let (number_here, incarnation, epoch) = (replica.number, replica.incarnation, dead.epoch());
        but_one.apply(StateChange::Report { number: number_here, incarnation, positions, epoch });
        assert_ne!(but_one.slot(slot), dead.slot(slot));
        replica.replication.reconcile(&*replica, replica.number, Some(&but_one), &dead, &mut |_, _, _| ());
        stream.give_up().await.arrive().await;

        for tag in tags {
            let name = format!("{tag}0");
            let key = replica.store.key(0, slot_of(name.as_bytes()), name.as_bytes());
            assert!(replica.store.lock(key.slot(), START).peek(&key).is_none(), "{name} has arrived");
        }
    });
}
