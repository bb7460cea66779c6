//! FOREBAY.*: the commands for the read-through cache, and for requests between nodes.

mod explain;
mod preview;

use std::time::{Duration, Instant};

use forebay_cluster::{SLOT_COUNT, TopologyNode};
use forebay_origin::Xid;
use forebay_resp::Reply;
use forebay_store::Keyspace;
use serde::Serialize;

use crate::base::error::CommandError;
use crate::cache::freshness;
use crate::cache::freshness::ReportedChange;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Merge, Spec};
use crate::command::call::{AsyncAction, Call, Flow};
use crate::writes::behind;

/// The flags of commands that nodes send to each other. Clients cannot call these commands.
const OF_NODES: Flags = Flags::FAST.union(Flags::INTERNAL);

/// The timeout of `FOREBAY.SYNC` without an argument. A new feed leader starts within this time.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) const TABLE: &[Spec] = &[
    Spec::new(
        "forebay.changed",
        -4,
        OF_NODES.union(Flags::WRITE).union(Flags::ON_ALL_REPLICAS).union(Flags::CACHE_ONLY).union(Flags::OF_QUERIES),
        Categories::KEYSPACE,
    )
    .keys(&[KeySpec::range(KeyUse::RM.union(KeyUse::DELETE), 3, -1, 1)])
    .on_keys(changed)
    .split(Merge::Sum)
    .docs(
        "generic",
        "7.2.0",
        "O(N), N being the number of keys",
        "Removes keys whose rows have changed in the database, unless they were loaded after the change.",
        "transaction unix-time-microseconds key [key ...]",
    ),
    Spec::new("forebay.explain", 2, Flags::READONLY.union(Flags::FAST), Categories::KEYSPACE)
        .keys(&[KeySpec::one(KeyUse::RO)])
        .on_keys(explain::explain)
        .tips(&["nondeterministic_output"])
        .docs(
            "generic",
            "7.2.0",
            "O(1)",
            "Shows how a key is loaded, and the state of its entry: owner, group, query, age and TTLs.",
            "key",
        ),
    Spec::new("forebay.groups", 1, Flags::READONLY, Categories::ADMIN.union(Categories::DANGEROUS))
        .for_readers(Categories::READ.union(Categories::SLOW).union(Categories::ADMIN).union(Categories::DANGEROUS))
        .on_node(groups)
        .docs(
            "server",
            "7.2.0",
            "O(N), N being the number of groups",
            "Lists the groups with their key patterns, queries and counters.",
            "",
        ),
    Spec::new(
        "forebay.invalidate",
        -2,
        Flags::WRITE.union(Flags::FAST).union(Flags::CACHE_ONLY).union(Flags::INVALIDATES),
        Categories::KEYSPACE,
    )
    .keys(&[KeySpec::range(KeyUse::RM.union(KeyUse::DELETE), 1, -1, 1)])
    .on_keys(invalidate)
    .split(Merge::Sum)
    .docs(
        "generic",
        "7.2.0",
        "O(N), N being the number of keys",
        "Removes keys from the cache, including those cached as absent, so that the next read loads them again.",
        "key [key ...]",
    ),
    Spec::new("forebay.parts", -3, OF_NODES.union(Flags::READONLY), Categories::empty())
        .on_node(parts)
        .everywhere(Merge::Append)
        .docs(
            "generic",
            "7.2.0",
            "O(N), N being the number of listed keys",
            "Lists the cached keys that have the same captures as a changed row.",
            "transaction part [part ...]",
        ),
    Spec::new("forebay.peek", 2, OF_NODES.union(Flags::READONLY), Categories::KEYSPACE)
        .keys(&[KeySpec::one(KeyUse::RO)])
        .on_keys(explain::peek)
        .tips(&["nondeterministic_output"])
        .docs("generic", "7.2.0", "O(1)", "Returns a key's explanation and the beginning of its value as JSON.", "key"),
    Spec::new(
        "forebay.pending",
        3,
        OF_NODES.union(Flags::WRITE).union(Flags::ON_ALL_REPLICAS).union(Flags::CACHE_ONLY),
        Categories::KEYSPACE,
    )
    .keys(&[KeySpec::one(KeyUse::RW.union(KeyUse::UPDATE))])
    .on_keys(pending)
    .docs(
        "generic",
        "7.2.0",
        "O(1)",
        "Takes over a pending write from a node's write-behind journal. Returns 1 if the owner will send it to the \
         database, and 2 if that is no longer needed.",
        "key record",
    ),
    Spec::new("forebay.reached", 2, OF_NODES.union(Flags::READONLY), Categories::empty())
        .on_node(reached)
        .everywhere(Merge::AllOk)
        .docs("cluster", "7.2.0", "O(1)", "Checks whether the node has reached an epoch of the cluster.", "epoch"),
    Spec::new(
        "forebay.sync",
        -1,
        Flags::NOSCRIPT.union(Flags::NO_MULTI),
        Categories::CONNECTION.union(Categories::BLOCKING),
    )
    .on_node(sync)
    .docs(
        "generic",
        "7.2.0",
        "O(1)",
        "Waits until all commits that the database has acknowledged have taken effect on all nodes.",
        "[timeout]",
    ),
    Spec::new("forebay.topology", 1, Flags::READONLY.union(Flags::LOADING).union(Flags::STALE), Categories::empty())
        .on_node(topology)
        .docs(
            "cluster",
            "7.2.0",
            "O(N), N being the number of nodes",
            "Returns the cluster's epoch and nodes, how many slots have no owner, and how many have an incomplete \
             replica.",
            "",
        ),
];

/// A reply with names and values in the order in which they were added.
pub(super) struct Facts(Vec<(&'static str, Fact)>);

#[derive(Serialize)]
#[serde(untagged)]
enum Fact {
    Text(String),
    Number(i64),
}

impl Facts {
    pub(super) fn new() -> Facts {
        Facts(Vec::new())
    }

    pub(super) fn text(&mut self, name: &'static str, value: impl Into<String>) {
        self.0.push((name, Fact::Text(value.into())));
    }

    pub(super) fn number(&mut self, name: &'static str, value: i64) {
        self.0.push((name, Fact::Number(value)));
    }

    pub(super) fn write(&self, reply: &mut Reply) {
        reply.map(self.0.len());
        for (name, value) in &self.0 {
            reply.bulk(name.as_bytes());
            match value {
                Fact::Text(text) => reply.bulk(text.as_bytes()),
                Fact::Number(number) => reply.integer(*number),
            }
        }
    }
}

fn changed(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let change = ReportedChange {
        xid: transaction(call)?,
        committed_at: if call.is(2, "-") { None } else { Some(call.integer(2)?) },
    };
    let dropped = call.keys.iter().filter(|key| freshness::apply(&call.node.cache, keyspace, key, change)).count();
    call.reply.integer(dropped as i64);
    Ok(())
}

fn parts(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let parts: Vec<&[u8]> = call.args.iter().skip(2).collect();
    freshness::parts::list(&call.node.cache, transaction(call)?, &parts, call.reply)?;
    Ok(Flow::Continue)
}

fn transaction(call: &Call<'_>) -> Result<Option<Xid>, CommandError> {
    Ok(if call.is(1, "-") { None } else { Some(Xid(call.integer(1)? as u64)) })
}

fn pending(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let answer = behind::take_from_a_journal(&call.node.writes, keyspace, &call.keys[0], call.arg(2));
    call.reply.integer(answer);
    Ok(())
}

fn reached(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let epoch = call.integer(1)?;
    if (call.node.topology.load().epoch() as i64) < epoch {
        return Err(CommandError::text("CLUSTERDOWN the node has not reached this epoch"));
    }
    // As for any read without keys, the reply waits until other nodes have no older copies. The
    // invalidation of a group has suspended all slots.
    call.reply_ok()
}

fn sync(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    match call.args.len() {
        1 => Ok(Flow::AsyncAction(AsyncAction::Sync(SYNC_TIMEOUT))),
        2 => call.time_limit(1).map(AsyncAction::Sync).map(Flow::AsyncAction),
        _ => Err(CommandError::Syntax),
    }
}

fn invalidate(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    for key in call.keys.iter().filter(|key| call.node.cache.is_in_group(key.bytes())) {
        call.node.cache.freshness.recent.invalidated(key.slot(), Instant::now());
    }
    let removed = call.keys.iter().filter(|key| keyspace.remove(key)).count();
    call.reply.integer(removed as i64);
    Ok(())
}

fn groups(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let Some(origin) = &call.node.cache.origin else {
        call.reply.array(0);
        return Ok(Flow::Continue);
    };
    let groups = origin.groups();
    let agreed = call.node.cache.groups.agreed();
    call.reply.array(groups.len());
    for (group, status) in groups.with_status() {
        let mut facts = Facts::new();
        facts.number("version", groups.version() as i64);
        facts.text("name", group.name.as_str());
        facts.text("key", group.key.to_string());
        facts.text("load", group.load.as_str());
        facts.text("load_many", group.load_many.as_deref().unwrap_or_default());
        facts.text("ttl_ms", group.ttl.map_or_else(|| "none".to_owned(), |ttl| ttl.as_millis().to_string()));
        facts.number("loads", status.loads as i64);
        facts.number("queries", status.queries as i64);
        facts.number("errors", status.errors as i64);
        facts.number("waiting", status.waiting as i64);
        facts.text("fault", agreed.diagnostic_of(&group.name).unwrap_or_default());
        facts.write(call.reply);
    }
    Ok(Flow::Continue)
}

/// Replies with the version of the peer protocol, the epoch, how many slots have no owner, how many
/// have an incomplete replica, and each node with its numbers of slots.
fn topology(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let topology = call.node.topology.load();
    let count = |holds: &dyn Fn(u16) -> bool| (0..SLOT_COUNT).filter(|slot| holds(*slot)).count() as i64;
    call.reply.map(5);
    call.reply.field("peer_protocol").integer(i64::from(forebay_cluster::PEER_PROTOCOL));
    call.reply.field("epoch").integer(topology.epoch() as i64);
    call.reply.field("slots_without_owner").integer(count(&|slot| topology.owner_of(slot).is_none()));
    call.reply.field("slots_syncing").integer(count(&|slot| topology.syncing(slot).next().is_some()));
    call.reply.field("nodes").array(topology.nodes().len());
    for node in topology.nodes() {
        let is_node = |other: &TopologyNode| other.number == node.number;
        let mut facts = Facts::new();
        facts.number("number", i64::from(node.number.0));
        facts.text("id", node.id.as_str());
        facts.text("standing", format!("{:?}", node.status).to_lowercase());
        facts.text("host", node.host.as_str());
        facts.number("port", i64::from(node.open_port));
        facts.number("direct_port", i64::from(node.direct_port));
        facts.number("http_port", i64::from(node.http_port));
        facts.number("peer_port", i64::from(node.peer_port));
        facts.text("zone", node.zone.as_deref().unwrap_or_default());
        facts.number("slots", count(&|slot| topology.owner_of(slot).is_some_and(is_node)));
        facts.number("copies", count(&|slot| topology.replicas(slot).any(is_node)));
        facts.number("syncing", count(&|slot| topology.syncing(slot).any(is_node)));
        facts.write(call.reply);
    }
    Ok(Flow::Continue)
}
