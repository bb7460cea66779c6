//! Makes one request of the commands of a transaction. [`super::atomic`] runs it.

use std::collections::HashMap;

use forebay_resp::Args;
use forebay_store::parse_integer;
use smallvec::SmallVec;

use crate::command::call::command::Command;
use crate::command::call::spec::{Flags, KeyUse, Run};
use crate::command::session::transaction::WatchedKey;
use crate::command::table::Table;

/// Bytes of a watched key in the argument `versions`: the key's index and its version.
pub(super) const WATCHED: usize = 16;

/// Most transactions have at most this many commands and keys. Their lists need no allocation, and
/// a key is found faster in such a list than in a hash map.
const FEW: usize = 16;

/// A command that runs at EXEC.
#[derive(Clone, Copy)]
pub(crate) struct QueuedCommand<'t> {
    pub command: &'static Command,
    /// The number of the arguments as text, and then the arguments.
    counted: &'t [&'t [u8]],
}

/// The commands of a transaction.
pub(crate) type QueuedCommands<'t> = SmallVec<QueuedCommand<'t>, FEW>;

impl<'t> QueuedCommand<'t> {
    /// The commands in the result of `Transaction::arguments`.
    pub(crate) fn all_in(mut arguments: &'t [&'t [u8]]) -> QueuedCommands<'t> {
        let (table, mut commands) = (Table::get(), SmallVec::new());
        while let Some(count) = arguments.first().and_then(|count| parse_integer(count)) {
            let counted;
            (counted, arguments) = arguments.split_at(1 + count as usize);
            let command = table.resolve(Args::from(&counted[1..])).expect("only valid commands are queued");
            commands.push(QueuedCommand { command, counted });
        }
        commands
    }

    pub(crate) fn args(&self) -> Args<'t> {
        Args::from(&self.counted[1..])
    }

    /// False also for a command whose keys cannot be found, because its number of keys is invalid.
    /// Then it runs alone, and returns the error.
    pub(crate) fn uses_keys(&self) -> bool {
        let Command { spec, has_one_key, .. } = self.command;
        let has_keys = || *has_one_key || spec.key_positions(self.args()).is_ok_and(|keys| !keys.is_empty());
        matches!(spec.run, Run::Keys(_)) && (has_keys() || self.is_script())
    }

    /// True if the command runs a script, which may use keys without declaring any.
    pub(crate) fn is_script(&self) -> bool {
        self.command.spec.code.is_some()
    }

    /// True if the command uses keys that it does not declare, so it cannot run together with
    /// others.
    pub(crate) fn is_about_all_keys(&self) -> bool {
        let spec = self.command.spec;
        let splits = spec.flags.intersects(Flags::SPLITS_TRANSACTION.union(Flags::OTHER_KEYS));
        // BGSAVE runs on all nodes too, but a snapshot must not fall between two parts.
        let is_of_keys = || !spec.acl_categories().contains(crate::command::call::spec::Categories::ADMIN);
        spec.everywhere.is_some() && is_of_keys() || splits && !self.is_script()
    }
}

/// A transaction as one request, which runs on the owner of its keys.
pub(crate) struct PackedTransaction<'t> {
    commands: &'t [QueuedCommand<'t>],
    keys: SmallVec<&'t [u8], FEW>,
    /// For each key: `w` if a command may change it, and otherwise `r`.
    uses: SmallVec<u8, FEW>,
    /// The indexes of the keys after the first [`FEW`].
    places: Option<HashMap<&'t [u8], usize>>,
    versions: Vec<u8>,
    digits: itoa::Buffer,
}

impl<'t> PackedTransaction<'t> {
    /// Packs commands and watched keys of one database.
    pub(crate) fn new(commands: &'t [QueuedCommand<'t>], watched: impl IntoIterator<Item = &'t WatchedKey>) -> Self {
        let (keys, uses) = (SmallVec::new(), SmallVec::new());
        let mut packed =
            PackedTransaction { commands, keys, uses, places: None, versions: Vec::new(), digits: itoa::Buffer::new() };
        for queued in commands {
            let (spec, args) = (queued.command.spec, queued.args());
            // A script checks its own writes.
            let is_written = |uses: KeyUse| !uses.contains(KeyUse::RO) && !queued.is_script();
            let mut add = |(at, uses): (usize, KeyUse)| _ = packed.add_key(queued.counted[1 + at], is_written(uses));
            if queued.command.has_one_key {
                add((1, spec.use_of(&spec.keys[0], args, 1)));
            } else {
                // If the number of keys is invalid, the command returns the error itself.
                spec.key_uses(args).unwrap_or_default().into_iter().for_each(add);
            }
        }
        for key in watched {
            let at = packed.add_key(&key.key, false) as u64;
            packed.versions.extend([at, key.version].into_iter().flat_map(u64::to_le_bytes));
        }
        packed
    }

    /// Each key of the commands and each watched key, once.
    pub(crate) fn keys(&self) -> &[&'t [u8]] {
        &self.keys
    }

    /// The request. The transaction must have keys or scripts.
    pub(crate) fn args(&mut self) -> Vec<&[u8]> {
        let needs_memory = self.commands.iter().any(|queued| queued.command.spec.flags.contains(Flags::DENYOOM));
        let name: &[u8] = match (self.uses.contains(&b'w'), needs_memory) {
            _ if self.commands.iter().any(QueuedCommand::is_script) => b"forebay.exec_scripts",
            (false, _) => b"forebay.exec_ro",
            (true, false) => b"forebay.exec_shrink",
            (true, true) => b"forebay.exec",
        };
        let of_commands: usize = self.commands.iter().map(|queued| queued.counted.len()).sum();
        let mut args = Vec::with_capacity(4 + self.keys.len() + of_commands);
        args.extend([name, self.digits.format(self.keys.len()).as_bytes()]);
        args.extend_from_slice(&self.keys);
        args.extend([&self.uses[..], &self.versions]);
        self.commands.iter().for_each(|queued| args.extend_from_slice(queued.counted));
        args
    }

    /// Returns the key's index.
    fn add_key(&mut self, key: &'t [u8], is_written: bool) -> usize {
        let next = self.keys.len();
        let at = match self.keys.iter().take(FEW).position(|known| *known == key) {
            Some(at) => at,
            None if next < FEW => next,
            None => *self.places.get_or_insert_default().entry(key).or_insert(next),
        };
        if at == next {
            self.keys.push(key);
            self.uses.push(b'r');
        }
        if is_written {
            self.uses[at] = b'w';
        }
        at
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::session::transaction::Transaction;

    /// The request for these commands, with blanks between its arguments.
    fn packed(commands: &[String]) -> String {
        let mut transaction = Transaction::default();
        for command in commands {
            transaction.queue(command.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
        }
        let arguments = transaction.arguments();
        let queued = QueuedCommand::all_in(&arguments);
        String::from_utf8(PackedTransaction::new(&queued, []).args().join(&b' ')).unwrap()
    }

    /// Nodes of earlier releases read this request, too.
    #[test]
    fn the_request_has_the_keys_their_uses_and_the_commands() {
        let commands = ["GET a", "INCR b", "MGET c b"].map(String::from);
        assert_eq!(packed(&commands), "forebay.exec 3 a b c rwr  2 GET a 2 INCR b 3 MGET c b");
        assert_eq!(packed(&commands[..1]), "forebay.exec_ro 1 a r  2 GET a");
        assert_eq!(packed(&["DEL a".to_owned()]), "forebay.exec_shrink 1 a w  2 DEL a");
    }

    #[test]
    fn each_of_many_keys_is_named_once() {
        let keys: Vec<String> = (0..3 * FEW).map(|number| format!("key{number}")).collect();
        let commands = [format!("MGET {}", keys.join(" ")), format!("DEL {}", keys[1..].join(" "))];
        let head = format!("forebay.exec_shrink {} {} r{} ", keys.len(), keys.join(" "), "w".repeat(keys.len() - 1));
        assert!(packed(&commands).starts_with(&head), "{}", packed(&commands));
    }
}
