//! Keys with their slot and hash, which are computed once per command.

use std::hash::{BuildHasher, Hasher};

use foldhash::SharedSeed;
use foldhash::quality::{FixedState, FoldHasher};

/// A key with its database, slot and hash, made by [`Store::key`](crate::Store::key).
#[derive(Clone, Copy, Debug)]
pub struct Key<'k> {
    db: u16,
    slot: u16,
    hash: u64,
    bytes: &'k [u8],
}

impl<'k> Key<'k> {
    #[inline]
    pub(crate) fn new(db: u16, slot: u16, bytes: &'k [u8], seed: HashSeed) -> Self {
        Key { db, slot, hash: seed.hash(bytes), bytes }
    }

    /// The number of the key's database.
    #[inline]
    pub fn db(&self) -> u16 {
        self.db
    }

    /// The key's slot, as given by the caller.
    #[inline]
    pub fn slot(&self) -> u16 {
        self.slot
    }

    /// The key's name.
    #[inline]
    pub fn bytes(&self) -> &'k [u8] {
        self.bytes
    }

    /// The key with the same name in another database.
    pub fn in_database(self, db: u16) -> Key<'k> {
        Key { db, ..self }
    }

    /// The key for [`Store::prefetch`](crate::Store::prefetch), which needs no name. Use it for
    /// nothing else.
    #[inline]
    pub fn without_name(self) -> Key<'static> {
        Key { db: self.db, slot: self.slot, hash: self.hash, bytes: &[] }
    }

    /// Reverses [`Self::without_name`].
    pub(crate) fn with_name<'n>(self, bytes: &'n [u8]) -> Key<'n> {
        Key { db: self.db, slot: self.slot, hash: self.hash, bytes }
    }

    /// True if both keys have the same name and database.
    #[inline]
    pub fn is_same(&self, other: &Key<'_>) -> bool {
        (self.db, self.hash) == (other.db, other.hash)
            && (std::ptr::eq(self.bytes, other.bytes) || self.bytes == other.bytes)
    }

    /// The hash of the key's bytes. It is the same for one store only.
    #[inline]
    pub fn hash(&self) -> u64 {
        self.hash
    }
}

/// The secret seed of all hashes. It prevents attackers from choosing keys or fields that collide.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HashSeed(u64);

impl HashSeed {
    /// Similar seeds give unrelated hashes.
    pub(crate) fn new(seed: u64) -> Self {
        HashSeed(FixedState::with_seed(seed).hash_one(seed))
    }

    #[inline]
    pub(crate) fn hash(self, bytes: &[u8]) -> u64 {
        let mut hasher = FoldHasher::with_seed(self.0, SharedSeed::global_fixed());
        hasher.write(bytes);
        hasher.finish()
    }
}
