//! Applies each new cluster state to this node: its groups (which keys are loaded, and by which
//! query), its roles and its topology.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use forebay_cluster::membership::Membership;
use forebay_cluster::state::{ClusterState, Slot};
use forebay_cluster::{MemberStatus, NodeNumber, SLOT_COUNT, Topology, TopologyBuilder, TopologyNode as Member};
use forebay_store::Keyspace;
use tracing::debug;

use super::announcing;
use crate::cache::freshness::sweep;
use crate::cache::groups::Follower;
use crate::cache::queries;
use crate::command::acl;
use crate::core::roles::Role;
use crate::engine::remote::replica_host::ReplicationHost;
use crate::keyspace::snapshot;
use crate::node::Node;
use crate::redis::{pubsub, scripts, tracking};
use crate::replication::{Host, Replication, SlotRole};
use crate::writes::behind;

/// Applies each new state, for ever. `has_no_peers` is true if no other nodes are configured.
pub async fn follow(node: Node, membership: Arc<Membership>, replication: Arc<Replication>, has_no_peers: bool) -> ! {
    let (mut states, mut numbers) = (membership.state(), membership.number());
    let host = Arc::new(ReplicationHost::new(node.clone()));
    let mut groups = Follower::new(Arc::clone(&node.cache));
    // The number and the state that were applied last.
    let mut before: Option<(NodeNumber, Arc<ClusterState>)> = None;
    let mut is_adopted = false;
    let mut topologies = TopologyBuilder::default();
    loop {
        // In this order, the state is at least as new as the one that gave the node its number.
        let number = *numbers.borrow_and_update();
        let state = Arc::clone(&states.borrow_and_update());
        if node.snapshots.is_final() {
            std::future::pending().await
        }
        // A changed groups file is shared before this process serves anything.
        if let Some(number) = number.filter(|_| !is_adopted)
            && announcing::announce(&node, &state, number).await
        {
            continue;
        }
        // This comes before the roles, so that the node serves its new slots by this state's
        // groups.
        groups.take(&state).await;
        queries::agreed::follow(&node.cache, &state).await;
        if let Some(number) = number {
            groups.take_file(&state, number).await;
            node.cache.groups.foreign.follow(&state, number);
        }
        if number.is_some() && !std::mem::replace(&mut is_adopted, true) {
            behind::adopt(&node.writes.behind, state.cluster(), membership.former_cluster()).await;
            snapshot::load::adopt(&node.snapshots, &(Arc::clone(&host) as _), &state, has_no_peers).await;
        }
        node.writes.behind.follow(&state);
        pubsub::follow(&node.pubsub, &state);
        scripts::follow(&node.scripts, &state);
        acl::agreed::follow(&node, &state, number.is_some());
        if let Some(member) = node.member() {
            member.follow_level(&state);
            let needed = usize::from(member.min_acks.in_cluster(&state)).min(state.wanted_copies());
            replication.needed_replicas.store(needed.saturating_sub(1), Relaxed);
        }
        if let Some(log) = replication.aof() {
            log.note_bad_disks(!state.bad_disks().is_empty());
        }
        match number {
            Some(number) => {
                let old = before.as_ref().filter(|(known, _)| *known == number).map(|(_, state)| &**state);
                apply_roles(&node, &host, &replication, old, &state, number);
                before = Some((number, Arc::clone(&state)));
            }
            None => {
                clear_roles(&node, state.epoch());
                before = None;
            }
        }
        // Once this epoch is reported, the leader may grant this node a lease. With a lease and an
        // old role, the node would serve a slot that it has lost. So all roles are set before.
        membership.set_followed_epoch(state.epoch());
        publish(&node, topologies.build(&state, number));
        // If states arrive faster than they are applied, nothing else here yields, and a shutdown
        // cannot cancel this task. The node would stay an in-sync replica with its peer port closed.
        tokio::task::yield_now().await;
        // Neither channel can close, because `membership` holds both senders.
        tokio::select! {
            _ = states.changed() => {}
            _ = numbers.changed() => {}
            // The databases have checked the new groups. The result is already stored and logged.
            () = groups.checked() => {}
        }
    }
}

/// Sets the node's role in each slot, and the replicas that it sends its changes to.
fn apply_roles(
    node: &Node,
    host: &ReplicationHost,
    replication: &Replication,
    old: Option<&ClusterState>,
    state: &ClusterState,
    number: NodeNumber,
) {
    let is_alone = is_alone(state);
    // Called while the part of the store that holds the slot (its shard) is locked.
    let mut take = |keyspace: &mut Keyspace<'_>, slot, slot_role| {
        let role = match slot_role {
            SlotRole::Owner { .. } if is_alone => Role::Owned,
            SlotRole::Owner { .. } => Role::Shared,
            SlotRole::Replica { .. } => Role::Replica,
            SlotRole::Away => Role::Away,
        };
        // A frozen slot stays frozen while this node owns it. The task that froze it thaws it.
        let before = node.roles.get(slot);
        if before != Role::Frozen || !role.serves() {
            node.roles.assign(keyspace, slot, role, state.epoch());
        }
        if role.serves() && !before.owns() {
            // This node may have owned the slot earlier, and begun loads then. They may lack
            // changes that clients have made at the former owner.
            keyspace.void_slot_loads(slot);
            if before == Role::Replica {
                sweep::allow_for_former_clock(&node.cache);
            }
            // The former owner may have had other groups.
            sweep::mark_for_revalidation(&node.cache, keyspace, slot);
            node.cache.freshness.recent.forget(slot, Instant::now());
            behind::inherit(&node.writes, keyspace, slot);
        }
    };
    if old.is_some_and(|old| self::is_alone(old) != is_alone) {
        for slot in (0..SLOT_COUNT).filter(|slot| node.roles.get(*slot).serves()) {
            let mut keyspace = node.store.lock(slot, host.now());
            let (role, _) = replication.status(slot);
            take(&mut keyspace, slot, role);
        }
    }
    replication.reconcile(host, number, old, state, &mut take);
}

/// True if the cluster has only one member, so that no other node can own a slot.
fn is_alone(state: &ClusterState) -> bool {
    state.members().nth(1).is_none()
}

/// Removes all roles while this process is not a member.
fn clear_roles(node: &Node, epoch: u64) {
    for slot in 0..SLOT_COUNT {
        if node.roles.get(slot) != Role::Away {
            let mut keyspace = node.store.lock(slot, node.clock.unix_millis());
            node.roles.assign(&mut keyspace, slot, Role::Away, epoch);
        }
    }
}

/// Publishes a new topology, and wakes the tasks that wait for it.
pub(crate) fn publish(node: &Node, topology: Topology) {
    let (epoch, before) = (topology.epoch(), node.topology.load().epoch());
    if epoch != before {
        let owned = (0..SLOT_COUNT).filter(|slot| topology.is_here(*slot)).count();
        debug!(epoch, nodes = topology.nodes().len(), owned, "the topology has changed");
    }
    if let Some(cluster) = &node.cluster {
        let known = node.topology.load();
        let lost = (0..SLOT_COUNT).filter(|slot| known.is_here(*slot) && !topology.is_here(*slot));
        cluster.former_slots.add(lost.collect(), Instant::now());
        cluster.peers.keep(topology.nodes().iter().map(|node| node.peer_address.as_str()));
    }
    let topology = Arc::new(topology);
    let former = node.topology.swap(Arc::clone(&topology));
    if let Some(cluster) = &node.cluster {
        // After the swap, no new requests are sent to these nodes.
        let is_down = |node: &&Member| matches!(node.status, MemberStatus::Down | MemberStatus::Lost);
        let (down, others): (Vec<_>, Vec<_>) = topology.nodes().iter().partition(is_down);
        // A newer member may have the address of one that is down.
        let is_gone = |node: &&Member| others.iter().all(|other| other.peer_address != node.peer_address);
        down.into_iter().filter(is_gone).for_each(|node| cluster.peers.give_up(&node.peer_address));
    }
    tracking::moved(&node.tracking, &former);
    node.changes.send_replace(epoch);
}

/// The role that a state gives to member `number` in a slot.
pub(super) fn role(slot: &Slot, number: NodeNumber) -> Role {
    match slot.owner {
        Some(owner) if owner == number => Role::Shared,
        _ if slot.replicas.contains(&number) || slot.syncing.contains(&number) => Role::Replica,
        _ => Role::Away,
    }
}
