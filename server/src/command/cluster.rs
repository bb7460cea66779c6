//! CLUSTER and related commands, with which cluster-aware clients find the owner of each slot.
//!
//! The replies depend on the port that the client has reached ([`layout`]). The *cluster port*
//! (6380 by default; this is not the port of Redis' cluster bus) names the cluster port of each
//! node. There, a request for another node's key gets `-MOVED`. The *open port* names the open
//! ports, which forward such a request. A node without a cluster replies as a cluster of one. If
//! all slots are placed together, the open port replies as a single Redis server.

mod keys;
mod layout;
mod nodes;
mod ranges;
mod role;
mod shards;
mod slots;

use forebay_cluster::{TopologyNode, slot_of};

use super::table::help;
use crate::base::error::CommandError;
use crate::command::call::spec::{Categories, Flags, Spec};
use crate::command::call::{Call, Flow};
use crate::command::session::EntryPort;
use layout::{Layout, Replicas};

pub(super) use role::Role;

const STALE: Flags = Flags::STALE.union(Flags::CLUSTER_MODE);
const ADMIN: Flags = Flags::ADMIN.union(STALE);
const SWITCH: Flags = Flags::LOADING.union(Flags::STALE).union(Flags::FAST);
const TIPS: &[&str] = &["nondeterministic_output"];

const NAMED_REPLICAS: &str = "With the placement `spread`, [replicas are named](cluster.md#reads-from-replicas) only with \
                              `--announce-replicas`.";
const REPLICAS_OF_SLOTS: &str =
    "Empty with the placement `spread`, where a replica belongs to a slot, and not to a node.";

pub(super) const TABLE: &[Spec] = &[
    // Clients are sent to a new owner only when it has the whole slot, so there is no `-ASK`.
    Spec::new("asking", 1, Flags::FAST, Categories::CONNECTION)
        .on_node(|call| call.reply_ok())
        .differs("No effect: there are no `-ASK` redirections.")
        .docs("cluster", "3.0.0", "O(1)", "Precedes a request that follows an `-ASK` redirection.", ""),
    Spec::new("cluster", -2, Flags::empty(), Categories::empty())
        .subcommands(&[
            Spec::new("count-failure-reports", 3, ADMIN, Categories::empty())
                .on_node(count_failure_reports)
                .tips(TIPS)
                .differs("Always 0: the leader of the cluster decides which nodes have failed.")
                .docs(
                    "cluster",
                    "3.0.0",
                    "O(N) where N is the number of failure reports",
                    "Returns the number of nodes that report a node as failed.",
                    "node-id",
                ),
            Spec::new("countkeysinslot", 3, STALE, Categories::empty())
                .on_node(keys::count)
                .differs("0 if the node does not own the slot.")
                .docs(
                    "cluster",
                    "3.0.0",
                    "O(N), N being the number of keys in the slot",
                    "Returns the number of keys in a slot.",
                    "slot",
                ),
            Spec::new("getkeysinslot", 4, STALE, Categories::empty())
                .on_node(keys::get)
                .tips(TIPS)
                .differs("Empty if the node does not own the slot.")
                .docs(
                    "cluster",
                    "3.0.0",
                    "O(N), N being the number of keys in the slot",
                    "Returns keys of a slot.",
                    "slot count",
                ),
            help::row(Categories::empty(), "cluster", "5.0.0"),
            Spec::new("info", 2, STALE, Categories::empty()).on_node(info).tips(TIPS).docs(
                "cluster",
                "3.0.0",
                "O(N), N being the number of slots",
                "Returns the state of the cluster.",
                "",
            ),
            Spec::new("keyslot", 3, STALE.union(Flags::IN_SCRIPTS), Categories::empty()).on_node(keyslot).docs(
                "cluster",
                "3.0.0",
                "O(N) where N is the number of bytes in the key",
                "Returns the slot of a key.",
                "key",
            ),
            Spec::new("links", 2, STALE, Categories::empty())
                .on_node(links)
                .tips(TIPS)
                .differs("Always empty: nodes do not use Redis' cluster bus.")
                .docs("cluster", "7.0.0", "O(1)", "Lists the connections to other nodes.", ""),
            Spec::new("myid", 2, STALE, Categories::empty()).on_node(my_id).docs(
                "cluster",
                "3.0.0",
                "O(1)",
                "Returns the id of this node.",
                "",
            ),
            Spec::new("myshardid", 2, STALE, Categories::empty())
                .on_node(my_shard_id)
                .tips(TIPS)
                .differs("The id of the shard's master.")
                .docs("cluster", "7.2.0", "O(1)", "Returns the id of this node's shard.", ""),
            Spec::new("nodes", 2, STALE, Categories::empty())
                .on_node(nodes)
                .tips(TIPS)
                .differs("With the placement `spread`, every node is a master, because every node owns slots.")
                .docs(
                    "cluster",
                    "3.0.0",
                    "O(N), N being the number of slots",
                    "Lists the nodes with their slots, one node in each line.",
                    "",
                ),
            Spec::new("replicas", 3, ADMIN, Categories::empty())
                .on_node(replicas)
                .tips(TIPS)
                .differs(REPLICAS_OF_SLOTS)
                .docs(
                    "cluster",
                    "5.0.0",
                    "O(N), N being the number of nodes",
                    "Lists the replicas of a node.",
                    "node-id",
                ),
            Spec::new("shards", 2, STALE, Categories::empty()).on_node(shards).tips(TIPS).differs(NAMED_REPLICAS).docs(
                "cluster",
                "7.0.0",
                "O(N), N being the number of slots",
                "Lists each master with its slots and its replicas.",
                "",
            ),
            Spec::new("slaves", 3, ADMIN, Categories::empty())
                .on_node(replicas)
                .tips(TIPS)
                .deprecated("5.0.0", "`CLUSTER REPLICAS`")
                .differs(REPLICAS_OF_SLOTS)
                .docs(
                    "cluster",
                    "3.0.0",
                    "O(N), N being the number of nodes",
                    "Lists the replicas of a node.",
                    "node-id",
                ),
            Spec::new("slots", 2, STALE, Categories::empty())
                .on_node(slots)
                .tips(TIPS)
                .deprecated("7.0.0", "`CLUSTER SHARDS`")
                .differs(NAMED_REPLICAS)
                .docs(
                    "cluster",
                    "3.0.0",
                    "O(N), N being the number of slots",
                    "Lists the ranges of slots with their nodes, the owner first.",
                    "",
                ),
        ])
        .docs("cluster", "3.0.0", "Depends on subcommand.", "Reports on the cluster.", ""),
    Spec::new("forebay.slots", 1, Flags::READONLY.union(Flags::LOADING).union(Flags::STALE), Categories::empty())
        .on_node(all_slots)
        .tips(TIPS)
        .docs(
            "cluster",
            "7.2.0",
            "O(N), N being the number of slots",
            "Lists the owner and the replicas of all slots in the format of `CLUSTER SLOTS`, regardless of the port \
             and of the settings.",
            "",
        ),
    Spec::new("readonly", 1, SWITCH, Categories::CONNECTION)
        .on_node(readonly)
        .differs("If the replica lacks a key of a group, the node forwards the read to the owner, because only owners query the database.")
        .docs(
            "cluster",
            "3.0.0",
            "O(1)",
            "Lets this node answer reads from its own replicas, which may be a moment behind the owners.",
            "",
        ),
    Spec::new("readwrite", 1, SWITCH, Categories::CONNECTION).on_node(readwrite).docs(
        "cluster",
        "3.0.0",
        "O(1)",
        "Ends READONLY: only owners answer reads, which is the default.",
        "",
    ),
];

fn slots(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    slots::write(&Layout::of(call.node, call.session), call.reply);
    Ok(Flow::Continue)
}

fn all_slots(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    slots::write(&Layout::new(call.node.topology.load_full(), EntryPort::Direct, Replicas::OfSlots), call.reply);
    Ok(Flow::Continue)
}

fn shards(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    shards::write(&Layout::of(call.node, call.session), call.reply);
    Ok(Flow::Continue)
}

fn nodes(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let text = nodes::list(&Layout::of(call.node, call.session));
    call.reply.verbatim("txt", text.as_bytes());
    Ok(Flow::Continue)
}

fn info(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let text = nodes::info(&Layout::of(call.node, call.session), &call.node.topology.load());
    call.reply.verbatim("txt", text.as_bytes());
    Ok(Flow::Continue)
}

fn my_id(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let layout = Layout::of(call.node, call.session);
    call.reply.bulk(myself(&layout)?.id.as_str().as_bytes());
    Ok(Flow::Continue)
}

fn my_shard_id(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let layout = Layout::of(call.node, call.session);
    let here = myself(&layout)?;
    let master = layout.as_replica(here).map_or(here, |replica| replica.master);
    call.reply.bulk(master.id.as_str().as_bytes());
    Ok(Flow::Continue)
}

fn myself(layout: &Layout) -> Result<&TopologyNode, CommandError> {
    layout.topology.here().ok_or(CommandError::text("CLUSTERDOWN This process is not a member of the cluster"))
}

fn keyslot(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.reply.integer(i64::from(slot_of(call.arg(2))));
    Ok(Flow::Continue)
}

fn replicas(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let layout = Layout::of(call.node, call.session);
    let master = named_node(call, &layout)?;
    if layout.as_replica(master).is_some() {
        return Err(CommandError::text("ERR The specified node is not a master"));
    }
    let lines: Vec<_> = layout.replicas_of(master).map(|replica| nodes::line(&layout, replica.node, &[])).collect();
    call.reply.bulk_array(&lines);
    Ok(Flow::Continue)
}

/// Always 0, because nodes do not vote on failures: the leader alone decides.
fn count_failure_reports(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    named_node(call, &Layout::of(call.node, call.session))?;
    call.reply.integer(0);
    Ok(Flow::Continue)
}

/// The node whose id is argument 2.
fn named_node<'l>(call: &Call<'_>, layout: &'l Layout) -> Result<&'l TopologyNode, CommandError> {
    let named = layout.topology.nodes().iter().find(|node| node.id.as_str().as_bytes() == call.arg(2));
    named.ok_or_else(|| CommandError::from(format!("ERR Unknown node {}", call.text(2))))
}

fn links(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.reply.array(0);
    Ok(Flow::Continue)
}

fn readonly(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.session.readonly = true;
    *call.session.client.reader.lock() = call.node.member().map(|member| member.replication.add_reader());
    call.reply_ok()
}

fn readwrite(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.session.end_readonly();
    call.reply_ok()
}

#[cfg(test)]
mod tests;
