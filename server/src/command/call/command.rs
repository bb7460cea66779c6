//! A command as the table has numbered it.

use forebay_resp::Args;
use forebay_store::{Key, Store};
use smallvec::SmallVec;

use super::spec::{Flags, Spec};

/// A command or subcommand: its row, its id and its subcommands.
pub struct Command {
    pub spec: &'static Spec,
    /// Commands and subcommands are numbered from 0 on. The id is the index into the statistics.
    pub id: usize,
    /// `get`, `client|kill`.
    pub full_name: &'static str,
    /// True if there is exactly one key, right after the name, as for most commands.
    pub has_one_key: bool,
    /// See [`Spec::reads_replicas`].
    pub reads_replicas: bool,
    /// See [`Spec::may_hide_rows`].
    pub may_hide_rows: bool,
    /// True if the command or its container has [`Flags::KEEPS_CACHING`].
    pub keeps_caching: bool,
    pub subcommands: Vec<Command>,
    pub(crate) is_container: bool,
}

impl std::fmt::Debug for Command {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.full_name)
    }
}

impl Command {
    /// True if this is a subcommand of a container.
    pub fn is_subcommand(&self) -> bool {
        self.full_name.len() != self.spec.name.len()
    }

    /// The keys that the command declares in `args`. There are none if their number is invalid:
    /// the handler then returns the error.
    #[inline]
    pub fn keys<'a>(&self, store: &Store, db: u16, args: Args<'a>) -> SmallVec<Key<'a>, 1> {
        let key_at = |at: u32| args.get(at as usize).map(|name| store.key(db, forebay_cluster::slot_of(name), name));
        match key_at(1).filter(|_| self.has_one_key) {
            Some(key) => SmallVec::from([key]),
            None => self.spec.key_positions(args).unwrap_or_default().into_iter().filter_map(key_at).collect(),
        }
    }

    /// True if only other nodes may call it.
    pub fn is_internal(&self) -> bool {
        self.spec.flags.contains(Flags::INTERNAL)
    }

    /// True if the nodes' parts of the command must cover each slot exactly once, as those of KEYS and
    /// FLUSHALL. The nodes' own commands check their slots themselves.
    pub fn covers_all_slots(&self) -> bool {
        let uses_keys = self.spec.flags.intersects(Flags::READONLY.union(Flags::WRITE));
        self.spec.everywhere.is_some() && uses_keys && !self.is_internal()
    }

    /// True if the command only walks over keys, so that a node without slots has no part in it.
    pub fn is_for_owners(&self) -> bool {
        self.covers_all_slots() && self.spec.flags.contains(Flags::BORROWS_LOCKS)
    }

    /// True for FLUSHDB and FLUSHALL.
    #[inline]
    pub fn is_flush(&self) -> bool {
        self.covers_all_slots() && self.spec.flags.contains(Flags::WRITE)
    }

    /// True if a second run does no harm: for reads, and for most commands that nodes send each
    /// other.
    pub fn can_repeat(&self) -> bool {
        let flags = self.spec.flags;
        flags.intersects(Flags::READONLY.union(Flags::INTERNAL)) && !flags.contains(Flags::ONCE)
    }
}
