//! Commands about whole databases.

use forebay_resp::Reply;
use forebay_store::EvictionScope;

use crate::base::error::CommandError;
use crate::command::call::spec::{Categories, Flags, Merge, Spec};
use crate::command::call::{Call, Flow};
use crate::keyspace::upkeep::flush;
use crate::keyspace::upkeep::flush::Flushed;
use crate::redis::tracking;

const DANGEROUS: Categories = Categories::KEYSPACE.union(Categories::DANGEROUS);
const ALL_SHARDS_SUCCEED: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];
pub(super) const READS_ALL_KEYS: Flags = Flags::READONLY.union(Flags::BORROWS_LOCKS).union(Flags::CONTINUES_BATCH);

const HIDES_ROWS: &str =
    "ERR SWAPDB is not allowed with database 0, because other keys could then hide the rows of its read-only groups";

const NO_SWAP: &str = "ERR SWAPDB is not allowed in cluster mode";

/// Above this many bytes of entries, a flush frees them in the background unless it has SYNC.
/// Freeing this much takes a few milliseconds.
const FREED_AT_ONCE: u64 = 1 << 20;

pub(crate) const TABLE: &[Spec] = &[
    Spec::new("dbsize", 1, READS_ALL_KEYS.union(Flags::FAST), Categories::KEYSPACE)
        .on_node(dbsize)
        .everywhere(Merge::Sum)
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"])
        .differs("Counts only keys in the cache.")
        .docs("server", "1.0.0", "O(1)", "Returns the number of keys in the database.", ""),
    Spec::new("flushall", -1, Flags::WRITE.union(Flags::BORROWS_LOCKS), DANGEROUS)
        .on_node(flushall)
        .everywhere(Merge::AllOk)
        .tips(ALL_SHARDS_SUCCEED)
        .differs("Empties the cache, but never deletes rows in the database.")
        .docs(
            "server",
            "1.0.0",
            "O(N), N being the number of keys in all databases",
            "Removes all keys of all databases.",
            "[ASYNC | SYNC]",
        ),
    Spec::new("flushdb", -1, Flags::WRITE.union(Flags::BORROWS_LOCKS), DANGEROUS)
        .on_node(flushdb)
        .everywhere(Merge::AllOk)
        .tips(ALL_SHARDS_SUCCEED)
        .differs("Empties the cache, but never deletes rows in the database.")
        .docs(
            "server",
            "1.0.0",
            "O(N), N being the number of keys in the database",
            "Removes all keys of the database.",
            "[ASYNC | SYNC]",
        ),
    Spec::new("randomkey", 1, READS_ALL_KEYS, Categories::KEYSPACE)
        .on_node(randomkey)
        .everywhere(Merge::Any)
        .tips(&["request_policy:all_shards", "nondeterministic_output"])
        .differs("Returns only keys in the cache.")
        .docs("generic", "1.0.0", "O(1)", "Returns a random key of the database.", ""),
    Spec::new("swapdb", 3, Flags::WRITE.union(Flags::FAST).union(Flags::SPLITS_TRANSACTION), DANGEROUS)
        .on_node(swapdb)
        .refused_in_cluster(|_| Some(NO_SWAP))
        .differs("Refused in a cluster of several nodes, and at port 6380.")
        .docs(
            "server",
            "4.0.0",
            "O(N), N being the number of keys that are being loaded",
            "Exchanges the contents of two databases.",
            "index1 index2",
        ),
];

fn dbsize(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.reply.integer(call.node.len(call.session.db) as i64);
    Ok(Flow::Continue)
}

fn flushdb(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    flush(call, Some(call.session.db))
}

fn flushall(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    flush(call, None)
}

/// Empties `db`, or all databases if it is `None`. They are empty for all clients before the memory
/// is freed. With SYNC, this thread frees it, without holding a lock.
fn flush(call: &mut Call<'_>, db: Option<u16>) -> Result<Flow, CommandError> {
    let elsewhere = match call.args.len() {
        1 => call.node.store.bytes(EvictionScope::Keys) + call.node.store.bytes(EvictionScope::Loaded) > FREED_AT_ONCE,
        2 if call.is(1, "SYNC") => false,
        2 if call.is(1, "ASYNC") => true,
        _ => return Err(CommandError::Syntax),
    };
    let Flushed { mut garbage, recorded, is_settled } = flush::flush(&call.node.upkeep, db);
    if !is_settled {
        call.node.reclaimer.take_over(&mut garbage);
        return Ok(Flow::Unsettled);
    }
    if let Some(member) = call.node.member() {
        call.session.by_lease = true;
        if recorded.is_awaited() {
            call.session.wrote_here(member, &recorded, false);
        }
        call.session.await_all_older_copies(member);
    }
    if elsewhere {
        call.node.reclaimer.take_over(&mut garbage);
    }
    drop(garbage);
    call.reply_ok()
}

fn randomkey(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    call.reply.optional(call.node.random_key(call.session.db, call.now).as_deref(), Reply::bulk);
    Ok(Flow::Continue)
}

fn swapdb(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    if !call.node.topology.load().is_alone() {
        return Err(CommandError::text(NO_SWAP));
    }
    // As in Redis, both arguments must be integers before one of them is checked as a database.
    call.int(1).map_err(|_| CommandError::text("ERR invalid first DB index"))?;
    call.int(2).map_err(|_| CommandError::text("ERR invalid second DB index"))?;
    let (first, second) = (call.database(1)?, call.database(2)?);
    if (first == 0) != (second == 0) && call.node.cache.origin.as_ref().is_some_and(|origin| origin.has_read_only()) {
        return Err(CommandError::text(HIDES_ROWS));
    }
    let log = call.node.snapshots.active_log();
    call.node.store.swap_and(first, second, &|| log.into_iter().for_each(|log| log.note_gap()));
    if log.is_some_and(|log| log.delays_replies()) {
        call.session.await_disks();
    }
    [first, second].into_iter().for_each(|db| wake_waiting(call, db));
    tracking::flushed(&call.node.tracking);
    call.reply_ok()
}

/// Wakes the requests that wait for a key of the database, if it has elements now.
fn wake_waiting(call: &Call<'_>, db: u16) {
    for name in call.node.waiting.keys_in(db) {
        let key = call.node.store.key(db, forebay_cluster::slot_of(&name), &name);
        call.node.waiting.changed(&mut call.node.store.lock(key.slot(), call.now), &[key]);
    }
}
