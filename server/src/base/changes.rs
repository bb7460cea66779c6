//! The changes that a run has made.
//!
//! The store lists every key that a run changes, declared or not ([`Keyspace::list_changes`]). The
//! run adds which of its commands has changed the key, and how a replica repeats that. Afterwards,
//! `engine/commit.rs` hands the list to all consumers. So a handler cannot forget to report a key.
//! If it names no replay, replicas may repeat a command with one key, and get the whole values of
//! the keys of any other command.
//!
//! A command that has changed only its one key needs no [`RunChanges`]. Its list is one [`KeyChange`]
//! on the stack.

use std::collections::HashMap;

use forebay_resp::Args;
use forebay_store::{ChangedKeys, Key, Keyspace};

/// A run's list is first shortened at this many commands. Each takes about 500 bytes.
const LONG: usize = 2048;

/// One command's change of one key.
#[derive(Clone, Copy)]
pub struct KeyChange<'c> {
    /// The key, with its database.
    pub key: Key<'c>,
    /// The name of the command that has made the change.
    pub event: &'static str,
    pub replay: Replay<'c>,
}

/// How a replica repeats a change. A command must be deterministic, and use no other key than its
/// first argument.
#[derive(Clone, Copy)]
pub enum Replay<'c> {
    /// The replica gets the key's whole value.
    Value,
    /// The replica may run the client's request.
    Request(Args<'c>),
    /// The replica may run this command.
    Command(&'c [Vec<u8>]),
    /// The key has got the entry of this other key. The replica may move or copy its own entry.
    Renamed(Key<'c>, RenameKind),
}

/// A copy counts as a rename that keeps its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameKind {
    Move,
    Copy,
}

/// Collects the changes of a run, command by command.
#[derive(Default)]
pub struct RunChanges {
    ended: Vec<CommandChanges>,
    /// The replays that the running command has named so far.
    replays: Vec<KeyCommand>,
    /// See [`CommandChanges::rename`], for the running command.
    rename: Option<(ChangedKeys, RenameKind)>,
    /// The commands that the last [`Self::shorten`] has left.
    left: usize,
}

struct CommandChanges {
    event: &'static str,
    keys: ChangedKeys,
    replays: Vec<KeyCommand>,
    /// The source and the target, if the command has only moved or copied an entry.
    rename: Option<(ChangedKeys, RenameKind)>,
}

/// A database and a key in it.
type KeyName = (u16, Vec<u8>);

/// A command whose first argument is a key of this database.
struct KeyCommand {
    db: u16,
    args: Vec<Vec<u8>>,
}

impl RunChanges {
    /// Notes that `command` repeats what the running command does to the key in its first argument.
    pub fn replay_as<'a>(&mut self, db: u16, command: impl IntoIterator<Item = &'a [u8]>) {
        self.replays.push(KeyCommand { db, args: command.into_iter().map(<[u8]>::to_vec).collect() });
    }

    /// Notes that the running command only gives the entry of one key to another.
    pub fn note_rename(&mut self, from: Key<'_>, to: Key<'_>, kind: RenameKind) {
        self.rename = Some((ChangedKeys::from_iter([from, to]), kind));
    }

    /// Sends the whole values for the renames so far. Call it when their sources may have changed in a
    /// way that this list lacks.
    pub fn forget_renames(&mut self) {
        for command in &mut self.ended {
            command.rename = None;
        }
    }

    /// Notes the keys that a command has changed. `repeatable` is its request with its only key. It
    /// becomes the replay, unless the command has named one, or has changed another key, too.
    pub fn end_command(&mut self, event: &'static str, keys: ChangedKeys, repeatable: Option<(Args<'_>, &Key<'_>)>) {
        if keys.iter().next().is_none() {
            return self.replays.clear();
        }
        if let Some((args, own)) = repeatable
            && self.replays.is_empty()
            && keys.iter().all(|key| key.is_same(own))
        {
            self.replay_as(own.db(), args.iter());
        }
        self.ended.push(CommandChanges {
            event,
            keys,
            replays: std::mem::take(&mut self.replays),
            rename: self.rename.take(),
        });
    }

    /// Keeps a long run's list in proportion to its keys. If a key's value is smaller than its replays,
    /// replicas get the value anyway. One change then stands for all changes of the key.
    #[inline]
    pub fn shorten_if_long(&mut self, keyspace: &mut Keyspace<'_>) {
        if self.ended.len() >= LONG.max(2 * self.left) {
            self.shorten(keyspace);
        }
    }

    #[cold]
    fn shorten(&mut self, keyspace: &mut Keyspace<'_>) {
        let mut replayed: HashMap<_, (Key<'_>, Option<usize>)> = HashMap::new();
        for KeyChange { key, replay, .. } in self.list() {
            let (_, bytes) = replayed.entry(name_of(&key)).or_insert((key, Some(0)));
            *bytes = bytes.zip(replay.bytes()).map(|(earlier, own)| earlier + own);
        }
        replayed.retain(|_, (key, bytes)| {
            bytes.is_none_or(|bytes| keyspace.peek(key).is_none_or(|entry| entry.memory_usage() <= bytes))
        });
        // The keys whose value is sent, each with true once a command that stays lists it.
        let mut whole: HashMap<_, bool> = replayed.into_keys().map(|name| (name, false)).collect();
        self.forget_renames();
        self.ended.retain_mut(|CommandChanges { keys, replays, .. }| {
            replays.retain(|command| !whole.contains_key(&(command.db, command.args[1].clone())));
            let is_needed =
                |key| whole.get_mut(&name_of(&key)).is_none_or(|is_listed| !std::mem::replace(is_listed, true));
            keys.iter().map(is_needed).fold(false, |any, is_needed| any | is_needed)
        });
        self.left = self.ended.len();
    }

    /// The changes of all commands that have ended, in the order of the commands.
    pub fn list(&self) -> Vec<KeyChange<'_>> {
        let mut list = Vec::new();
        for CommandChanges { event, keys, replays, rename } in &self.ended {
            if let Some((both, kind)) = rename
                && let Some((from, to)) = both.iter().next().zip(both.iter().last())
            {
                list.push(KeyChange { key: to, event, replay: Replay::Renamed(from, *kind) });
                list.extend((*kind == RenameKind::Move).then_some(KeyChange {
                    key: from,
                    event,
                    replay: Replay::Value,
                }));
                continue;
            }
            let has_replay = |key: &Key<'_>| replays.iter().any(|command| command.is_for(key));
            let whole = keys.iter().filter(|key| !has_replay(key));
            list.extend(whole.map(|key| KeyChange { key, event, replay: Replay::Value }));
            list.extend(replays.iter().filter_map(|command| {
                let key = keys.iter().find(|key| command.is_for(key))?;
                Some(KeyChange { key, event, replay: Replay::Command(&command.args) })
            }));
        }
        list
    }
}

impl Replay<'_> {
    /// The length of the command. `None` if there is none.
    pub fn bytes(self) -> Option<usize> {
        match self {
            Replay::Value | Replay::Renamed(..) => None,
            Replay::Request(args) => Some(args.iter().map(<[u8]>::len).sum()),
            Replay::Command(args) => Some(args.iter().map(Vec::len).sum()),
        }
    }
}

fn name_of(key: &Key<'_>) -> KeyName {
    (key.db(), key.bytes().to_vec())
}

impl KeyCommand {
    fn is_for(&self, key: &Key<'_>) -> bool {
        self.db == key.db() && self.args[1] == key.bytes()
    }
}

#[cfg(test)]
mod tests {
    use forebay_store::{Expiry, Store, StoreConfig};

    use super::*;

    /// Ends a command that has changed these keys. Each of them is changed twice.
    fn end(changes: &mut RunChanges, command: &'static str, changed: &[&str]) {
        let store = Store::new(StoreConfig::default());
        let mut keyspace = store.lock(0, 0);
        keyspace.list_changes(None);
        for name in changed.iter().chain(changed) {
            keyspace.set_string(&store.key(0, 0, name.as_bytes()), b"", Expiry::None);
        }
        let args: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let own = store.key(0, 0, args[1]);
        let event = command.split(' ').next().unwrap();
        changes.end_command(event, keyspace.take_changed_keys(None), Some((Args::from(&args[..]), &own)));
    }

    fn described(changes: &RunChanges) -> Vec<String> {
        let describe = |KeyChange { key, event, replay }: KeyChange<'_>| {
            let replay = match replay {
                Replay::Command(args) => args.join(&b' '),
                Replay::Renamed(from, _) => [b"from ", from.bytes()].concat(),
                Replay::Value | Replay::Request(_) => b"value".to_vec(),
            };
            format!("{event} {}: {}", key.bytes().escape_ascii(), replay.escape_ascii())
        };
        changes.list().into_iter().map(describe).collect()
    }

    #[test]
    fn command_that_changes_only_its_key_is_repeated_once() {
        let mut changes = RunChanges::default();
        end(&mut changes, "rpush a 1", &["a"]);
        end(&mut changes, "lpop b", &[]);
        end(&mut changes, "rpush a 2", &["a"]);
        assert_eq!(described(&changes), ["rpush a: rpush a 1", "rpush a: rpush a 2"]);
    }

    #[test]
    fn a_long_list_keeps_one_change_of_small_values_and_all_replays_of_large_ones() {
        let (store, mut changes) = (Store::new(StoreConfig::default()), RunChanges::default());
        let mut keyspace = store.lock(0, 0);
        keyspace.set_string(&store.key(0, 0, b"small"), b"1", Expiry::None);
        keyspace.set_string(&store.key(0, 0, b"large"), &[1; 10_000], Expiry::None);
        for _ in 0..100 {
            end(&mut changes, "incr small", &["small"]);
            end(&mut changes, "append large x", &["large"]);
            end(&mut changes, "odd small", &["small", "gone"]);
        }
        changes.shorten(&mut keyspace);
        let (of_large, mut others): (Vec<_>, Vec<_>) =
            described(&changes).into_iter().partition(|it| it.contains("large"));
        others.dedup();
        assert_eq!(of_large, ["append large: append large x"; 100]);
        assert_eq!((others[0].as_str(), changes.left), ("incr small: value", 102));
        assert!(others.contains(&"odd gone: value".to_owned()), "{others:?}");
    }

    #[test]
    fn command_that_changes_another_key_is_not_repeated() {
        let mut changes = RunChanges::default();
        end(&mut changes, "odd a", &["a", "b"]);
        assert_eq!(described(&changes)[..2], ["odd a: value", "odd b: value"]);
    }

    #[test]
    fn the_target_of_a_rename_is_listed_before_its_source() {
        let mut changes = RunChanges::default();
        let store = Store::new(StoreConfig::default());
        changes.note_rename(store.key(0, 0, b"a"), store.key(0, 0, b"b"), RenameKind::Move);
        end(&mut changes, "rename a", &["a", "b"]);
        end(&mut changes, "rpush b 1", &["b"]);
        assert_eq!(described(&changes), ["rename b: from a", "rename a: value", "rpush b: rpush b 1"]);
        changes.note_rename(store.key(0, 0, b"b"), store.key(0, 0, b"c"), RenameKind::Copy);
        end(&mut changes, "copy b", &["c"]);
        assert_eq!(described(&changes)[3..], ["copy c: from b"]);
    }

    #[test]
    fn named_replay_applies_only_to_its_key_and_command() {
        let mut changes = RunChanges::default();
        changes.replay_as(0, [&b"srem"[..], b"a", b"x"]);
        end(&mut changes, "spop a", &[]);
        changes.replay_as(0, [&b"lpop"[..], b"a"]);
        end(&mut changes, "lmove a", &["a", "b"]);
        assert_eq!(described(&changes), ["lmove b: value", "lmove b: value", "lmove a: lpop a"]);
    }
}
