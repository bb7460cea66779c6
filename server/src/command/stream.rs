//! Streams and their consumer groups.
//!
//! A replica repeats a command with the owner's time, so generated ids and delivery times are the
//! same there. Only approximate trimming needs another command, because it depends on the blocks.

mod claim;
mod group;
mod id;
mod info;
mod pending;
mod range;
pub(crate) mod read;
mod write;

use forebay_store::{Key, Keyspace};

use super::table::help;
use crate::command::call::Call;
use crate::command::call::spec::{Begin, Categories, Find, Flags, KeySpec, KeyUse, Load, Spec};

const FAST_WRITE: Flags = Flags::WRITE.union(Flags::FAST);
const WAITS: Flags = Flags::BLOCKING.union(Flags::MOVABLE_KEYS);

const ACCESSED: KeyUse = KeyUse::RO.union(KeyUse::ACCESS);
const INSERT: KeyUse = KeyUse::RW.union(KeyUse::INSERT);
const UPDATE: KeyUse = KeyUse::RW.union(KeyUse::UPDATE);
const DELETE: KeyUse = KeyUse::RW.union(KeyUse::DELETE);
const READ: &[KeySpec] = &[KeySpec::one(ACCESSED)];
const UPDATED: &[KeySpec] = &[KeySpec::one(UPDATE)];
const SHRUNK: &[KeySpec] = &[KeySpec::one(DELETE)];

const VARIES: &[&str] = &["nondeterministic_output"];

pub(super) const TABLE: &[Spec] = &[
    row("xack", -4, FAST_WRITE, UPDATED).load(Load::Before).on_keys(pending::xack).docs("stream", "5.0.0", "O(1) for each id", "Removes entries from a group's pending entries.", "key group id [id ...]"),
    row("xadd", -5, FAST_WRITE.union(Flags::DENYOOM), UPDATED).load(Load::Before).on_keys(write::xadd).tips(VARIES).docs("stream", "5.0.0", "O(1), and O(N) for N trimmed entries", "Adds an entry, and returns its id. Can also trim the stream.", "key [NOMKSTREAM] [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]] id <field value ...>"),
    row("xautoclaim", -6, FAST_WRITE, SHRUNK).load(Load::Before).on_keys(claim::xautoclaim).tips(VARIES).docs("stream", "6.2.0", "O(N), N being the number of entries returned", "Finds pending entries that have been idle for too long, and gives them to a consumer.", "key group consumer min-idle-time start [COUNT count] [JUSTID]"),
    row("xclaim", -6, FAST_WRITE, UPDATED).load(Load::Before).on_keys(claim::xclaim).tips(VARIES).docs("stream", "5.0.0", "O(log(N)) for each id, N being the number of pending entries", "Gives pending entries to another consumer.", "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]"),
    row("xdel", -3, FAST_WRITE, SHRUNK).load(Load::Before).on_keys(write::xdel).docs("stream", "5.0.0", "O(log(N)) for each id", "Removes entries by their ids.", "key id [id ...]"),
Spec::new("xgroup", -2, Flags::empty(), Categories::empty()).subcommands(XGROUP).docs("stream", "5.0.0", "Depends on subcommand.", "Manages consumer groups.", ""),
Spec::new("xinfo", -2, Flags::empty(), Categories::empty()).subcommands(XINFO).docs("stream", "5.0.0", "Depends on subcommand.", "Describes streams.", ""),
    row("xlen", 2, Flags::READONLY.union(Flags::FAST), &[KeySpec::one(KeyUse::RO)]).load(Load::OnMiss).on_keys(range::xlen).docs("stream", "5.0.0", "O(1)", "Returns the number of entries.", "key"),
    row("xpending", -3, Flags::READONLY, READ).load(Load::OnMiss).on_keys(pending::xpending).tips(VARIES).docs("stream", "5.0.0", "O(N), N being the number of entries returned", "Lists the entries that a group has delivered, and that are not acknowledged.", "key group [[IDLE min-idle-time] start end count [consumer]]"),
    row("xrange", -4, Flags::READONLY, READ).load(Load::OnMiss).on_keys(range::xrange).docs("stream", "5.0.0", "O(N), N being the number of entries returned", "Returns the entries in a range of ids.", "key start end [COUNT count]"),
    row("xread", -4, Flags::READONLY.union(WAITS), &[streams(ACCESSED, 1)]).load(Load::AllBefore).on_keys(read::xread).waits(read::waits).docs("stream", "5.0.0", "O(N), N being the number of entries returned", "Returns the entries after an id. With `BLOCK`, waits for one.", "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]"),
    row("xreadgroup", -7, Flags::WRITE.union(WAITS), &[streams(UPDATE.union(KeyUse::ACCESS), 4)]).load(Load::AllBefore).on_keys(read::xread).waits(read::waits).differs("A change of a consumer group counts as a change of the key, for `WATCH` and client tracking.").docs("stream", "5.0.0", "O(N), N being the number of entries returned", "Returns a group's new entries for the id `>`, or else a consumer's pending entries.", "GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key ...] id [id ...]"),
    row("xrevrange", -4, Flags::READONLY, READ).load(Load::OnMiss).on_keys(range::xrevrange).docs("stream", "5.0.0", "O(N), N being the number of entries returned", "Returns the entries in a range of ids, the newest first.", "key end start [COUNT count]"),
    row("xsetid", -3, FAST_WRITE.union(Flags::DENYOOM), UPDATED).load(Load::Before).on_keys(write::xsetid).docs("stream", "5.0.0", "O(1)", "Sets the id above which new entries begin.", "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]"),
    row("xtrim", -4, Flags::WRITE, SHRUNK).load(Load::Before).on_keys(write::xtrim).tips(VARIES).differs("With `~`, the number of removed entries can differ, because entries take fewer bytes.").docs("stream", "5.0.0", "O(N), N being the number of entries removed", "Removes the oldest entries.", "key <MAXLEN | MINID> [= | ~] threshold [LIMIT count]"),
    row("forebay.lastid", 2, Flags::READONLY.union(Flags::INTERNAL), READ).load(Load::OnMiss).on_keys(range::last_id).tips(VARIES).docs("stream", "7.2.0", "O(1)", "Returns the id that `$` stands for.", "key"),
];

const XGROUP: &[Spec] = &[
    row("create", -5, Flags::WRITE.union(Flags::DENYOOM), &[KeySpec::at(INSERT, 2)])
        .load(Load::AllBefore)
        .on_keys(group::create)
        .docs(
            "stream",
            "5.0.0",
            "O(1)",
            "Creates a group that reads the entries after an id.",
            "key group id [MKSTREAM] [ENTRIESREAD entries-read]",
        ),
    row("createconsumer", 5, Flags::WRITE.union(Flags::DENYOOM), &[KeySpec::at(INSERT, 2)])
        .load(Load::AllBefore)
        .on_keys(group::create_consumer)
        .docs("stream", "6.2.0", "O(1)", "Adds a consumer to a group.", "key group consumer"),
    row("delconsumer", 5, Flags::WRITE, &[KeySpec::at(DELETE, 2)])
        .load(Load::AllBefore)
        .on_keys(group::delete_consumer)
        .docs(
            "stream",
            "5.0.0",
            "O(N), N being the number of pending entries",
            "Removes a consumer with its pending entries.",
            "key group consumer",
        ),
    row("destroy", 4, Flags::WRITE, &[KeySpec::at(DELETE, 2)]).load(Load::AllBefore).on_keys(group::destroy).docs(
        "stream",
        "5.0.0",
        "O(N), N being the number of pending entries",
        "Removes a group.",
        "key group",
    ),
    help::row(Categories::STREAM, "stream", "5.0.0"),
    row("setid", -5, Flags::WRITE, &[KeySpec::at(UPDATE, 2)]).load(Load::AllBefore).on_keys(group::set_id).docs(
        "stream",
        "5.0.0",
        "O(1)",
        "Sets the id after which a group reads.",
        "key group id [ENTRIESREAD entries-read]",
    ),
];

const XINFO: &[Spec] = &[
    row("consumers", 4, Flags::READONLY, &[KeySpec::at(ACCESSED, 2)])
        .load(Load::OnMiss)
        .on_keys(info::consumers)
        .tips(VARIES)
        .docs("stream", "5.0.0", "O(N), N being the number of consumers", "Lists a group's consumers.", "key group"),
    row("groups", 3, Flags::READONLY, &[KeySpec::at(ACCESSED, 2)]).load(Load::OnMiss).on_keys(info::groups).docs(
        "stream",
        "5.0.0",
        "O(N), N being the number of groups",
        "Lists a stream's groups.",
        "key",
    ),
    help::row(Categories::STREAM, "stream", "5.0.0"),
    row("stream", -3, Flags::READONLY, &[KeySpec::at(ACCESSED, 2)])
        .load(Load::OnMiss)
        .on_keys(info::stream)
        .differs("There is no radix tree. Both of its fields count blocks of entries.")
        .docs("stream", "5.0.0", "O(1) without FULL", "Describes a stream.", "key [FULL [COUNT count]]"),
];

const fn row(name: &'static str, arity: i16, flags: Flags, keys: &'static [KeySpec]) -> Spec {
    Spec::new(name, arity, flags, Categories::STREAM).keys(keys)
}

/// The first half of the arguments after `STREAMS`.
const fn streams(uses: KeyUse, from: u16) -> KeySpec {
    let begin = Begin::Keyword { word: "STREAMS", from, search: read::first_key };
    KeySpec { uses, begin, find: Find::Range { last: -1, step: 1, limit: 2 }, notes: None }
}

/// Lets replicas repeat a command whose only key is not its first argument.
fn replicate(call: &mut Call<'_>, keyspace: &Keyspace<'_>, key: &Key<'_>, command: &[&[u8]]) {
    if keyspace.lists_changes() {
        let mut digits = itoa::Buffer::new();
        let head = [b"forebay.run", key.bytes(), digits.format(command.len()).as_bytes()];
        call.replicate_as(keyspace, &[&head, command].concat());
    }
}
