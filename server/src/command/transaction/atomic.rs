//! Commands that nodes send each other to run several commands as one: FOREBAY.EXEC for a
//! transaction, and FOREBAY.RUN for its changes of one key on replicas. FOREBAY.VERSION is for
//! WATCH. With FOREBAY.NESTED, tests change keys that a request does not declare.

use forebay_resp::Args;
use forebay_store::{Key, Keyspace, ReadOptions, parse_integer};

use super::packed::WATCHED;
use crate::base::error::CommandError;
use crate::base::guards::Guard;
use crate::command::acl::screen;
use crate::command::call::Call;
use crate::command::call::spec::{Categories, Flags, KeySpec, KeyUse, Load, Spec};
use crate::command::table::Table;
use crate::command::{scripting, statistics};
use crate::keyspace::upkeep::room;

const FOR_CLIENTS: Flags = Flags::INTERNAL.union(Flags::GETS_BUSY);
const READ: Flags = Flags::READONLY.union(FOR_CLIENTS);
const WRITE: Flags = Flags::WRITE.union(FOR_CLIENTS).union(Flags::READS).union(Flags::ONCE);
const SCRIPTS: Flags = WRITE.union(Flags::OTHER_KEYS).union(Flags::NO_MANDATORY_KEYS);
const NESTED: Flags = Flags::WRITE
    .union(Flags::DENYOOM)
    .union(Flags::OTHER_KEYS)
    .union(Flags::ADMIN)
    .union(Flags::PROTECTED)
    .union(Flags::NO_MULTI)
    .union(Flags::SYSCMD);

const READ_USE: KeyUse = KeyUse::RO.union(KeyUse::ACCESS);
const WRITE_USE: KeyUse = KeyUse::RW.union(KeyUse::ACCESS).union(KeyUse::UPDATE);
const KEYS: &[KeySpec] = &[KeySpec::counted(WRITE_USE.union(KeyUse::VARIABLE_FLAGS), 1)];

pub(crate) const TABLE: &[Spec] = &[
    row("forebay.exec", WRITE.union(Flags::DENYOOM), "Runs the commands of a transaction."),
    row("forebay.exec_shrink", WRITE, "Runs the commands of a transaction that needs no further memory."),
    row("forebay.exec_ro", READ, "Runs the commands of a transaction that only reads.")
        .tips(&["nondeterministic_output"]),
    row("forebay.exec_scripts", SCRIPTS, "Runs the commands of a transaction that has scripts.").on_keys(exec_scripts),
    Spec::new("forebay.run", -4, Flags::WRITE.union(Flags::INTERNAL), Categories::empty())
        .keys(&[KeySpec::one(WRITE_USE)])
        .on_keys(run)
        .docs(
            "transactions",
            "7.2.0",
            "Depends on the commands",
            "Repeats the commands by which a transaction has changed a key.",
            "key <argc arg [arg ...] ...>",
        ),
    Spec::new("forebay.version", 2, READ, Categories::empty())
        .keys(&[KeySpec::one(KeyUse::RO)])
        .load(Load::OnMiss)
        .on_keys(version)
        .tips(&["nondeterministic_output"])
        .docs("transactions", "7.2.0", "O(1)", "Returns a number that changes with the value of a key.", "key"),
    Spec::new("forebay.nested", -3, NESTED, Categories::empty()).keys(&[KeySpec::one(WRITE_USE)]).on_keys(nested).docs(
        "server",
        "7.2.0",
        "Depends on the command",
        "For tests: runs a command at the owner of a key, without declaring the command's keys.",
        "key command [arg [arg ...]]",
    ),
];

/// A command that runs a transaction.
const fn row(name: &'static str, flags: Flags, summary: &'static str) -> Spec {
    Spec::new(name, -5, flags, Categories::empty())
        .keys(KEYS)
        .variable_use(use_of_key)
        .load(Load::AllBefore)
        .on_keys(exec)
        .docs(
            "transactions",
            "7.2.0",
            "Depends on the commands",
            summary,
            "numkeys key [key ...] uses versions <argc arg [arg ...] ...>",
        )
}

/// How a transaction uses the key at argument `at`.
fn use_of_key(args: Args<'_>, at: usize) -> KeyUse {
    let keys = args.get(1).and_then(parse_integer).unwrap_or_default() as usize;
    match args.get(2 + keys).and_then(|uses| uses.get(at - 2)) {
        Some(b'r') => READ_USE,
        _ => WRITE_USE,
    }
}

/// The commands in `args`, each behind the number of its arguments.
fn commands(mut args: Args<'_>) -> impl Iterator<Item = Args<'_>> {
    std::iter::from_fn(move || {
        let count = usize::try_from(parse_integer(args.get(0)?)?).ok().filter(|count| *count > 0)?;
        let command = args.tail().take(count)?;
        args = args.skip(1 + count);
        Some(command)
    })
}

/// Runs the commands of a transaction, if no watched key has changed. The reply has the reply of
/// each command. It is null if a watched key has changed.
fn exec(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let after_keys = after_keys(call)?;
    for watched in call.args.get(after_keys + 1).ok_or(CommandError::Syntax)?.as_chunks::<WATCHED>().0 {
        let number = |at: usize| u64::from_le_bytes(watched[at..at + 8].try_into().expect("eight bytes"));
        let key = call.keys.get(number(0) as usize).ok_or(CommandError::Syntax)?;
        if version_of(call, keyspace, key) != number(8) && call.node.guards.has(Guard::Watch) {
            call.reply.null_array();
            return Ok(());
        }
    }
    let queued = call.args.skip(after_keys + 2);
    call.reply.array(commands(queued).count());
    let mut clock = call.node.clock.instant();
    // In all other cases, the client's node counts the commands when it has their replies.
    let is_counted = call.session.is_own_part();
    for args in commands(queued) {
        let command = Table::get().resolve(args).map_err(|unresolved| unresolved.error);
        let counted = command.as_ref().ok().copied().filter(|command| is_counted && !command.is_internal());
        let result = command.and_then(|command| call.run_nested(keyspace, command, args));
        if let Err(CommandError::Restart) = result {
            return result;
        }
        if let Err(error) = &result {
            statistics::answer_error(call.node, error, call.reply);
        }
        if let Some(command) = counted {
            statistics::count(call.node, call.session, command, args, &mut clock, result.is_err());
        }
    }
    Ok(())
}

/// Checks what can fail before the first command, because the transaction cannot start again later.
fn exec_scripts(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let queued = call.args.skip(after_keys(call)? + 2);
    let resolved = || commands(queued).filter_map(|args| Some((Table::get().resolve(args).ok()?, args)));
    if room::is_full(&call.node.upkeep) && resolved().any(|(command, _)| command.spec.flags.contains(Flags::DENYOOM)) {
        return Err(CommandError::OutOfMemory);
    }
    scripting::require_scripts(call, resolved())?;
    exec(call, keyspace)
}

/// The index of the argument behind the keys.
fn after_keys(call: &Call<'_>) -> Result<usize, CommandError> {
    Ok(2 + call.count_from(1, call.command.spec.least_keys() as i64, "ERR numkeys should be greater than 0")?)
}

fn run(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    for args in commands(call.args.skip(2)) {
        let command = Table::get().resolve(args).map_err(|unresolved| unresolved.error);
        if let Err(error) = command.and_then(|command| call.run_nested(keyspace, command, args)) {
            call.reply.error(error.line());
        }
    }
    Ok(())
}

fn nested(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let args = call.args.skip(2);
    let command = Table::get().resolve(args).map_err(|unresolved| unresolved.error)?;
    // A forwarded request may call internal commands, and nesting without end would overflow the
    // stack.
    if command.spec.flags.intersects(Flags::INTERNAL | Flags::OTHER_KEYS) {
        return Err(CommandError::Syntax);
    }
    screen::request(call.node, call.session, command, args)?;
    screen::nested(call.node, call.session, command, args)?;
    call.run_nested(keyspace, command, args)
}

fn version(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    // The read lets the engine load a missing key first. It counts as neither a hit nor a miss.
    keyspace.set_access(ReadOptions { count: false, ..keyspace.access() });
    let _value = keyspace.read(&call.keys[0]);
    keyspace.watch(&call.keys[0]);
    let version = version_of(call, keyspace, &call.keys[0]);
    call.reply.bulk(&version.to_le_bytes());
    Ok(())
}

/// The version of a key for WATCH. It also changes when another node becomes the owner, because the
/// new owner has not counted the former owner's writes.
fn version_of(call: &Call<'_>, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> u64 {
    let epoch = call.node.member().map_or(0, |member| member.replication.status(key.slot()).1.epoch);
    keyspace.version(key) ^ epoch.rotate_right(16)
}
