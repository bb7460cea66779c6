//! Commands that nodes send each other to run several commands as one: FOREBAY.EXEC for a
//! transaction, and FOREBAY.RUN for its changes of one key on replicas. FOREBAY.VERSION is for
//! WATCH.

use std::collections::HashMap;

use forebay_resp::Args;
use forebay_store::{Access, Key, Keyspace, parse_integer};
use smallvec::SmallVec;

use super::call::Call;
use super::error::CommandError;
use super::packed_transaction::WATCHED;
use super::spec::{Categories, Flags, KeySpec, KeyUse, Load, Run, Spec};
use super::statistics;
use super::table::{Command, Table};
use crate::client::session::ReplayedCommand;
use crate::database::freshness::Guard;
use crate::replication::{self, Write};

/// These commands exist since the release that also has collections.
const READ: Flags = Flags::READONLY.union(Flags::INTERNAL).union(Flags::COLLECTION);
const WRITE: Flags =
    Flags::WRITE.union(Flags::INTERNAL).union(Flags::COLLECTION).union(Flags::READS).union(Flags::ONCE);

const READ_USE: KeyUse = KeyUse::RO.union(KeyUse::ACCESS);
const WRITE_USE: KeyUse = KeyUse::RW.union(KeyUse::ACCESS).union(KeyUse::UPDATE);
const KEYS: &[KeySpec] = &[KeySpec::counted(WRITE_USE.union(KeyUse::VARIABLE_FLAGS), 1)];

pub(super) const TABLE: &[Spec] = &[
    row("forebay.exec", WRITE.union(Flags::DENYOOM), "Runs the commands of a transaction."),
    row("forebay.exec_shrink", WRITE, "Runs the commands of a transaction that needs no further memory."),
    row("forebay.exec_ro", READ, "Runs the commands of a transaction that only reads.")
        .tips(&["nondeterministic_output"]),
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
    let after_keys = 2 + call.number_of_keys(1)?;
    for watched in call.args.get(after_keys + 1).ok_or(CommandError::Syntax)?.chunks_exact(WATCHED) {
        let number = |at: usize| u64::from_le_bytes(watched[at..at + 8].try_into().expect("eight bytes"));
        let key = call.keys.get(number(0) as usize).ok_or(CommandError::Syntax)?;
        if version_of(call, keyspace, key) != number(8) && call.node.freshness.guards.has(Guard::Watch) {
            call.reply.null_array();
            return Ok(());
        }
    }
    let queued = call.args.skip(after_keys + 2);
    call.reply.array(commands(queued).count());
    let (mut changes, mut clock) = (Changes::default(), call.node.clock.instant());
    // In all other cases, the client's node counts the commands when it has their replies.
    let is_counted = call.session.is_own_part();
    for args in commands(queued) {
        let command = Table::get().resolve(args).map_err(|unresolved| unresolved.error);
        let counted = command.as_ref().ok().copied().filter(|command| is_counted && !command.is_internal());
        let result = command.and_then(|command| run_one(call, keyspace, command, args, &mut changes));
        if let Err(error) = &result {
            statistics::answer_error(call.node, error, call.reply);
        }
        if let Some(command) = counted {
            statistics::count(call.node, call.session, command, args, &mut clock, result.is_err());
        }
    }
    changes.replicate(call);
    Ok(())
}

/// Runs one command on the keys of the call, which are locked. Writes its reply, unless it fails.
fn run_one(
    call: &mut Call<'_>,
    keyspace: &mut Keyspace<'_>,
    command: &'static Command,
    args: Args<'_>,
    changes: &mut Changes,
) -> Result<(), CommandError> {
    if !matches!(command.spec.run, Run::Keys(_)) {
        return Err(CommandError::Syntax);
    }
    let (mark, before, node) = (call.reply.mark(), keyspace.changes(), call.node);
    let key_at = |at: u32| {
        let name = &args[at as usize];
        node.store.key(call.session.db, forebay_cluster::slot_of(name), name)
    };
    let keys: SmallVec<[Key<'_>; 1]> = match command.has_one_key {
        true => SmallVec::from_buf([key_at(1)]),
        false => command.spec.key_positions(args).unwrap_or_default().into_iter().map(key_at).collect(),
    };
    let (session, reply) = (&mut *call.session, &mut *call.reply);
    let result = Call { command, args, keys: &keys, session, reply, node, now: call.now }.run(keyspace);
    if keyspace.changes() != before && node.member().is_some() {
        let replayed = std::mem::take(&mut call.session.replicated.get_or_insert_default().replayed);
        changes.add(&Write { spec: command.spec, args, keys: &keys, replayed: &replayed });
    }
    result.inspect_err(|_| call.reply.rewind(mark))
}

/// The changes that the commands of a transaction have made, by key.
#[derive(Default)]
struct Changes {
    changes: Vec<KeyChange>,
    /// The index of each key's change.
    places: HashMap<(u16, Vec<u8>), usize>,
}

struct KeyChange {
    db: u16,
    key: Vec<u8>,
    /// The commands that make the change on a replica. `None` if the whole value must be sent.
    commands: Option<Vec<Vec<Vec<u8>>>>,
}

impl Changes {
    fn add(&mut self, write: &Write<'_>) {
        for (key, command) in replication::changes_of(write) {
            let at = *self.places.entry((key.db(), key.bytes().to_vec())).or_insert_with(|| {
                self.changes.push(KeyChange { db: key.db(), key: key.bytes().to_vec(), commands: Some(Vec::new()) });
                self.changes.len() - 1
            });
            let known = &mut self.changes[at].commands;
            *known = known.take().zip(command).map(|(mut commands, command)| {
                commands.push(command);
                commands
            });
        }
    }

    /// Lets replicas repeat the changes.
    fn replicate(self, call: &mut Call<'_>) {
        if self.changes.is_empty() {
            return;
        }
        let places: HashMap<&[u8], usize> = (0..).zip(call.keys).map(|(at, key)| (key.bytes(), at)).collect();
        for change in self.changes {
            let Some(&key) = places.get(&change.key[..]) else { continue };
            let args = match change.commands {
                None => Vec::new(),
                Some(mut commands) if commands.len() == 1 => commands.remove(0),
                Some(commands) => {
                    let mut args = vec![b"forebay.run".to_vec(), change.key];
                    for command in commands {
                        args.push(command.len().to_string().into_bytes());
                        args.extend(command);
                    }
                    args
                }
            };
            let replicated = call.session.replicated.get_or_insert_default();
            replicated.replayed.push(ReplayedCommand { key, db: change.db, args });
        }
    }
}

fn run(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    let mut changes = Changes::default();
    for args in commands(call.args.skip(2)) {
        let command = Table::get().resolve(args).map_err(|unresolved| unresolved.error);
        if let Err(error) = command.and_then(|command| run_one(call, keyspace, command, args, &mut changes)) {
            call.reply.error(error.line());
        }
    }
    Ok(())
}

fn version(call: &mut Call<'_>, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
    // The read lets the engine load a missing key first. It counts as neither a hit nor a miss.
    keyspace.set_access(Access { count: false, ..keyspace.access() });
    let _value = keyspace.read(&call.keys[0]);
    keyspace.watch(&call.keys[0]);
    let version = version_of(call, keyspace, &call.keys[0]);
    call.reply.bulk(&version.to_le_bytes());
    Ok(())
}

/// The version of a key for WATCH. It also changes when another node becomes the owner, because the
/// new owner has not counted the former owner's writes.
fn version_of(call: &Call<'_>, keyspace: &mut Keyspace<'_>, key: &Key<'_>) -> u64 {
    let epoch = call.node.member().map_or(0, |member| member.replication.standing(key.slot()).1.epoch);
    keyspace.version(key) ^ epoch.rotate_right(16)
}
