//! Commands about keys with values of any type.
//!
//! A missing key is loaded from the origin only if a group of the configuration has a query for it,
//! and if the connection uses Redis' database 0. MOVE and COPY never load a target in another
//! database than the connection's: it counts as missing unless the cache has it.

pub(crate) mod databases;
pub(crate) mod dump;
pub(crate) mod expire_condition;
pub(crate) mod expiry;
pub(crate) mod object;
pub(crate) mod scan;
pub(crate) mod sort;

use forebay_resp::Args;
use forebay_store::{Key, Keyspace, ObjectType, Presence, ReadOptions};

use crate::base::changes::RenameKind;
use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::call::Call;
use crate::command::call::options::OptionParser;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Merge, Spec};
use crate::command::key_specs::TAKEN;

/// A rename or a copy of a smaller value sends that value to the replicas. That costs little, and a
/// partial sync can repeat it. In bytes.
const LEAST_REPLICATED_BY_NAME: usize = 64 << 10;

/// A larger copy reaches the replicas in pieces, so that they can make room for it meanwhile.
const MOST_COPIED_BY_REPLICAS: usize = 16 << 20;

const FAST_READ: Flags = Flags::READONLY.union(Flags::FAST);

const ALL_LOOKED_AT: &[KeySpec] = &[KeySpec::range(KeyUse::RO, 1, -1, 1)];
const ALL_REMOVED: &[KeySpec] = &[KeySpec::range(KeyUse::RM.union(KeyUse::DELETE), 1, -1, 1)];

const SUM_OF_SHARDS: &[&str] = &["request_policy:multi_shard", "response_policy:agg_sum"];
const PER_KEY: &str = "O(N), N being the number of keys";

pub(super) const TABLE: &[Spec] = &[
    Spec::new("copy", -3, Flags::WRITE.union(Flags::DENYOOM).union(Flags::OTHER_DATABASE), Categories::KEYSPACE)
        .keys(&[KeySpec::at(KeyUse::RO.union(KeyUse::ACCESS), 1), KeySpec::at(KeyUse::OW.union(KeyUse::UPDATE), 2)])
        .load(Load::AllBefore)
        .on_keys(copy)
        .refused_in_cluster(copy_in_cluster)
        .differs("Refused if a group [writes](writes.md) the destination to the SQL database. Port 6380 has only database 0.")
        .docs(
            "generic",
            "6.2.0",
            "O(N), N being the number of elements of the value",
            "Copies the value of a key to another key.",
            "source destination [DB destination-db] [REPLACE]",
        ),
    Spec::new("del", -2, Flags::WRITE.union(Flags::REMOVES_ROW), Categories::KEYSPACE)
        .keys(ALL_REMOVED)
        .on_keys(del)
        .split(Merge::Sum)
        .tips(SUM_OF_SHARDS)
        .differs("If a group [writes](writes.md) the key to the SQL database, its row is deleted, too.")
        .docs(
            "generic",
            "1.0.0",
            "O(N), N being the number of keys and of the elements in their values",
            "Removes keys.",
            "key [key ...]",
        ),
    Spec::new("exists", -2, FAST_READ, Categories::KEYSPACE)
        .keys(ALL_LOOKED_AT)
        .load(Load::OnMiss)
        .on_keys(exists)
        .split(Merge::Sum)
        .tips(SUM_OF_SHARDS)
        .docs("generic", "1.0.0", PER_KEY, "Returns how many of the keys exist.", "key [key ...]"),
    Spec::new("move", 3, Flags::WRITE.union(Flags::FAST).union(Flags::OTHER_DATABASE), Categories::KEYSPACE)
        .keys(&[KeySpec::one(KeyUse::RW.union(KeyUse::ACCESS).union(KeyUse::UPDATE))])
        .load(Load::OnMiss)
        .on_keys(move_to_database)
        .refused_in_cluster(|_| Some("ERR MOVE is not allowed in cluster mode"))
        .differs("Refused if a group [writes](writes.md) the key to the SQL database, and at port 6380.")
        .docs("generic", "1.0.0", "O(1)", "Moves a key to another database.", "key db"),
    Spec::new("rename", 3, Flags::WRITE, Categories::KEYSPACE)
        .keys(&[KeySpec::at(TAKEN, 1), KeySpec::at(KeyUse::OW.union(KeyUse::UPDATE), 2)])
        .load(Load::OnMiss)
        .on_keys(rename)
        .differs("Refused if a group [writes](writes.md) one of the keys to the SQL database.")
        .docs("generic", "1.0.0", "O(1)", "Renames a key. Replaces a key that has the new name.", "key newkey"),
    Spec::new("renamenx", 3, Flags::WRITE.union(Flags::FAST), Categories::KEYSPACE)
        .keys(&[KeySpec::at(TAKEN, 1), KeySpec::at(KeyUse::OW.union(KeyUse::INSERT), 2)])
        .load(Load::AllBefore)
        .on_keys(renamenx)
        .differs("Refused if a group [writes](writes.md) one of the keys to the SQL database.")
        .docs("generic", "1.0.0", "O(1)", "Renames a key, unless another key has the new name.", "key newkey"),
    Spec::new("touch", -2, FAST_READ.union(Flags::AT_OWNER), Categories::KEYSPACE)
        .keys(ALL_LOOKED_AT)
        .load(Load::OnMiss)
        .on_keys(touch)
        .split(Merge::Sum)
        .tips(SUM_OF_SHARDS)
        .docs("generic", "3.2.1", PER_KEY, "Marks keys as used, and returns how many of them exist.", "key [key ...]"),
    Spec::new("type", 2, FAST_READ, Categories::KEYSPACE)
        .keys(&[KeySpec::one(KeyUse::RO)])
        .load(Load::OnMiss)
        .on_keys(type_of)
        .docs("generic", "1.0.0", "O(1)", "Returns the type of the value of a key.", "key"),
    Spec::new("unlink", -2, Flags::WRITE.union(Flags::FAST).union(Flags::REMOVES_ROW), Categories::KEYSPACE)
        .keys(ALL_REMOVED)
        .on_keys(unlink)
        .split(Merge::Sum)
        .tips(SUM_OF_SHARDS)
        .differs("If a group [writes](writes.md) the key to the SQL database, its row is deleted, too.")
        .docs(
            "generic",
            "4.0.0",
            "O(1) for each key. Another thread frees the memory.",
            "Removes keys. Their memory is freed in the background.",
            "key [key ...]",
        ),
];

const SAME_OBJECT: CommandError = CommandError::text("ERR source and destination objects are the same");

/// Looks up a key for a command that reads. This counts as a hit or a miss, but not as a use of the
/// value.
pub(super) fn look(keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Option<ObjectType> {
    look_with(keyspace, key, ReadOptions { no_touch: true, ..keyspace.access() })
}

/// Looks up a key for a command that writes. This counts neither as a hit or a miss, nor as a use
/// of the value. While the origin fails, reads may get an expired value. Here, such a value counts
/// as missing, because no change may build on it.
pub(super) fn look_to_write(keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> Option<ObjectType> {
    look_with(keyspace, key, ReadOptions { no_touch: true, count: false, allow_stale: false })
}

fn look_with(keyspace: &mut Keyspace<'_>, key: &Key<'_>, access: ReadOptions) -> Option<ObjectType> {
    let usual = keyspace.access();
    keyspace.set_access(access);
    let found = keyspace.read(key).map(|value| value.object_type());
    keyspace.set_access(usual);
    found
}

fn del(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let mut removed = 0;
    for key in call.keys {
        if keyspace.remove(key) {
            removed += 1;
            call.notify(keyspace, Classes::GENERIC, "del", key);
        }
    }
    call.reply.integer(removed);
    Ok(())
}

fn unlink(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    del(call, keyspace)?;
    call.node.reclaimer.take_over(keyspace.garbage());
    Ok(())
}

fn exists(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let found = call.keys.iter().filter(|key| look(keyspace, key).is_some()).count();
    call.reply.integer(found as i64);
    Ok(())
}

fn touch(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let touched = call.keys.iter().filter(|key| look(keyspace, key).is_some() && keyspace.touch(key)).count();
    call.reply.integer(touched as i64);
    Ok(())
}

fn type_of(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let found = look(keyspace, &call.keys[0]);
    call.reply.simple(found.map_or("none", ObjectType::as_str));
    Ok(())
}

fn rename(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let [from, to] = source_and_target(call);
    look_to_write(keyspace, from).ok_or(CommandError::NoSuchKey)?;
    if from.bytes() != to.bytes() {
        put_under(call, keyspace, from, to);
    }
    call.reply.ok();
    Ok(())
}

fn renamenx(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let [from, to] = source_and_target(call);
    look_to_write(keyspace, from).ok_or(CommandError::NoSuchKey)?;
    let free = is_free(keyspace, to);
    if free {
        put_under(call, keyspace, from, to);
    }
    call.reply.integer(i64::from(free));
    Ok(())
}

fn move_to_database(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let db = call.database(2)?;
    if db == call.session.db {
        return Err(SAME_OBJECT);
    }
    let from = &call.keys[0];
    let to = &call.node.store.key(db, from.slot(), from.bytes());
    let moves = look_to_write(keyspace, from).is_some() && is_free(keyspace, to);
    if moves {
        call.guard_target(to)?;
        put_under(call, keyspace, from, to);
    }
    call.reply.integer(i64::from(moves));
    Ok(())
}

/// The options of COPY.
struct CopyOptions {
    db: u16,
    replace: bool,
}

fn copy(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let options = CopyOptions::parse(call)?;
    let [from, declared] = source_and_target(call);
    let to = &call.node.store.key(options.db, declared.slot(), declared.bytes());
    if from.db() == to.db() && from.bytes() == to.bytes() {
        return Err(SAME_OBJECT);
    }
    let copies = look(keyspace, from).is_some() && (options.replace || is_free(keyspace, to));
    if copies {
        call.guard_target(to)?;
        let mut room = call.room();
        let bytes = keyspace.peek(from).map_or(0, |entry| entry.memory_usage());
        room.take(bytes)?;
        replicate_by_names(call, keyspace, [from, to], bytes, RenameKind::Copy);
        keyspace.copy_of(from).into_iter().for_each(|copied| keyspace.put(to, copied));
        call.notify(keyspace, Classes::GENERIC, "copy_to", to);
    }
    call.reply.integer(i64::from(copies));
    Ok(())
}

/// The argument behind the option DB. If DB is given several times, the last one counts.
fn database_of_copy(args: Args<'_>) -> Option<usize> {
    (3..args.len()).rev().find(|at| args[*at].eq_ignore_ascii_case(b"DB")).map(|at| at + 1)
}

fn copy_in_cluster(args: Args<'_>) -> Option<&'static str> {
    let db = forebay_store::parse_integer(args.get(database_of_copy(args)?)?)?;
    (db > 0).then_some("ERR Copying to another database is not allowed in cluster mode")
}

impl CopyOptions {
    fn parse(call: &Call<'_>) -> Result<CopyOptions, CommandError> {
        let mut options = CopyOptions { db: call.session.db, replace: false };
        let mut parser = OptionParser::new(call.args, 3);
        while parser.has_more() {
            if parser.flag("REPLACE") {
                options.replace = true;
            } else {
                options.db = call.database(parser.value("DB").ok_or(CommandError::Syntax)?)?;
            }
        }
        Ok(options)
    }
}

/// True if the cache has no value for the target. If a group can load the target, and the target is
/// in the connection's database, it was loaded before the command ran.
fn is_free(keyspace: &mut Keyspace<'_>, to: &Key<'_>) -> bool {
    keyspace.presence(to) != Presence::Present
}

fn put_under(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>, from: &Key<'_>, to: &Key<'_>) {
    if let Some(entry) = keyspace.take(from) {
        replicate_by_names(call, keyspace, [from, to], entry.allocated(), RenameKind::Move);
        keyspace.put(to, entry);
        let (left, arrived) =
            if from.db() == to.db() { ("rename_from", "rename_to") } else { ("move_from", "move_to") };
        call.notify(keyspace, Classes::GENERIC, left, from);
        call.notify(keyspace, Classes::GENERIC, arrived, to);
    }
}

/// Lets replicas use their own entry of `from`, if the value is large.
fn replicate_by_names(
    call: &mut Call<'_>,
    keyspace: &Keyspace<'_>,
    [from, to]: [&Key<'_>; 2],
    bytes: usize,
    kind: RenameKind,
) {
    // A key of a group may have an entry that replicas or the log lack.
    if bytes >= LEAST_REPLICATED_BY_NAME
        && (kind == RenameKind::Move || bytes <= MOST_COPIED_BY_REPLICAS)
        && keyspace.lists_changes()
        && !call.node.cache.is_in_group(from.bytes())
        && !call.node.cache.is_in_group(to.bytes())
    {
        call.session.run.changes.get_or_insert_default().note_rename(*from, *to, kind);
    }
}

fn source_and_target<'c>(call: &Call<'c>) -> [&'c Key<'c>; 2] {
    [&call.keys[0], &call.keys[1]]
}
