//! The keys of a request: their locks, and the loads of those that the store lacks.

use bytes::Bytes;
use forebay_resp::Args;
use forebay_store::{Key, Keyspace, Presence, ReadOptions};
use smallvec::SmallVec;

use crate::command::call::command::Command;
use crate::command::call::spec::Flags;
use crate::command::call::spec::InvalidKeyCount;
use crate::command::session::Session;
use crate::engine::{Engine, Request};

/// The keys of one request; most have one.
pub(in crate::engine) type Keys<'a> = SmallVec<Key<'a>, 8>;

impl Engine {
    /// True if a miss of this command is loaded from the origin.
    pub(in crate::engine) fn loads(&self, session: &Session, command: &Command, args: Args<'_>) -> bool {
        // Groups apply to database 0 alone.
        command.spec.loads(args) && session.db == 0 && self.node.cache.reads_through()
    }

    /// The keys that must be loaded before the request can run.
    pub(in crate::engine) fn missing<'k>(
        &self,
        keyspace: &mut Keyspace<'_>,
        session: &Session,
        request: &Request<'_>,
        keys: &[Key<'k>],
    ) -> Option<Keys<'k>> {
        if !self.loads(session, request.command, request.args) {
            return None;
        }
        let is_query = request.command.spec.flags.contains(Flags::OF_QUERIES);
        let missing = if is_query { self.missing_results(keyspace, keys) } else { self.loadable(keyspace, keys) };
        (!missing.is_empty()).then_some(missing)
    }

    /// The keys that a group can load, and for which the store has neither a value nor a record
    /// that they do not exist at the origin.
    #[cold]
    pub(in crate::engine) fn loadable<'k>(&self, keyspace: &mut Keyspace<'_>, keys: &[Key<'k>]) -> Keys<'k> {
        keys.iter()
            .filter(|key| keyspace.presence(key) == Presence::Missing)
            .filter(|key| self.node.cache.is_in_group(key.bytes()))
            .copied()
            .collect()
    }

    /// The same for the keys of learned queries, which no other command loads.
    #[cold]
    fn missing_results<'k>(&self, keyspace: &mut Keyspace<'_>, keys: &[Key<'k>]) -> Keys<'k> {
        let missing = keys.iter().filter(|key| keyspace.presence(key) == Presence::Missing);
        missing.filter(|key| self.node.cache.answers_query(key.bytes())).copied().collect()
    }

    /// The declared keys of a request.
    pub(in crate::engine) fn keys<'a>(
        &self,
        db: u16,
        command: &Command,
        args: Args<'a>,
    ) -> Result<Keys<'a>, InvalidKeyCount> {
        let positions = command.spec.key_positions(args)?;
        Ok(positions.iter().filter_map(|&at| args.get(at as usize)).map(|bytes| self.key(db, bytes)).collect())
    }

    /// The declared keys of a request, and those that its script has needed in earlier runs.
    pub(in crate::engine) fn keys_with<'a>(
        &self,
        db: u16,
        args: Args<'a>,
        further: &'a [Bytes],
    ) -> Result<Keys<'a>, InvalidKeyCount> {
        let mut keys = self.keys(db, self.resolved(args), args)?;
        keys.extend(further.iter().map(|key| self.key(db, key)));
        Ok(keys)
    }

    /// A key with its slot and hash.
    #[inline]
    pub fn key<'a>(&self, db: u16, bytes: &'a [u8]) -> Key<'a> {
        self.node.store.key(db, forebay_cluster::slot_of(bytes), bytes)
    }

    #[inline(always)]
    pub(in crate::engine) fn lock(&self, keys: &[Key<'_>], session: &Session) -> Keyspace<'_> {
        let keyspace = match keys {
            [key] => self.node.store.lock(key.slot(), session.now),
            keys => self.node.store.lock_slots(keys.iter().map(Key::slot), session.now),
        };
        with_access_of(session, keyspace)
    }

    #[inline(never)]
    pub(super) fn lock_all(&self, session: &Session) -> Keyspace<'_> {
        with_access_of(session, self.node.store.lock_all(session.now))
    }
}

#[inline(always)]
fn with_access_of<'s>(session: &Session, mut keyspace: Keyspace<'s>) -> Keyspace<'s> {
    if session.no_touch {
        keyspace.set_access(ReadOptions { no_touch: true, ..ReadOptions::default() });
    }
    keyspace
}
