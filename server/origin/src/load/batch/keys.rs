//! The keys of a batch, and the callers that wait for them.

use std::collections::hash_map::Entry;
use std::time::Instant;

use bytes::Bytes;
use foldhash::HashMap;
use parking_lot::Mutex;
use smallvec::SmallVec;

use crate::load::request::{LoadRequest, Waiter};
use crate::load::{LoadError, Loaded};
use crate::session::MatchedKey;

/// A batch takes no further key once its keys have this many bytes. A key can have megabytes.
const MOST_BYTES_OF_KEYS: usize = 1 << 20;

/// A batch that still takes keys.
#[derive(Debug, Default)]
pub(super) struct OpenBatch {
    keys: Vec<MatchedKey>,
    waiters: Vec<Waiters>,
    /// The index of each key but the first, so that a lone key needs no table.
    indexes: HashMap<Bytes, usize>,
    max_keys: usize,
    bytes: usize,
}

/// Different keys to load. Several queries may answer a key, and the first answer counts.
#[derive(Debug)]
pub(super) struct Batch {
    keys: Vec<MatchedKey>,
    /// Empty for a key that is answered.
    waiters: Mutex<Vec<Waiters>>,
}

/// Some keys of a batch, by their indexes.
pub(super) type Part = Vec<usize>;

/// The callers of one key, in the order of their arrival.
type Waiters = SmallVec<Waiter, 1>;

impl OpenBatch {
    pub(super) fn new(first: LoadRequest, max_keys: usize) -> Self {
        let mut batch = OpenBatch { max_keys, ..OpenBatch::default() };
        batch.push(first.matched, SmallVec::from([first.waiter]));
        batch
    }

    /// Makes room for `keys` further keys, so that the tables grow once.
    pub(super) fn reserve(&mut self, keys: usize) {
        let keys = keys.min(self.max_keys.saturating_sub(self.keys.len()));
        self.keys.reserve(keys);
        self.waiters.reserve(keys);
        self.indexes.reserve(keys);
    }

    pub(super) fn is_full(&self) -> bool {
        self.keys.len() >= self.max_keys || self.bytes >= MOST_BYTES_OF_KEYS
    }

    pub(super) fn add(&mut self, LoadRequest { matched, waiter }: LoadRequest) {
        if self.keys[0].key == matched.key {
            return self.waiters[0].push(waiter);
        }
        match self.indexes.entry(matched.key.clone()) {
            Entry::Occupied(index) => self.waiters[*index.get()].push(waiter),
            Entry::Vacant(index) => {
                index.insert(self.keys.len());
                self.push(matched, SmallVec::from([waiter]));
            }
        }
    }

    /// Moves each key for which `is_taken` is true into a batch of its own. No key may be added
    /// afterwards.
    pub(super) fn take(&mut self, is_taken: impl Fn(&[u8]) -> bool) -> Vec<Batch> {
        let taken = self.keys.iter().zip(&mut self.waiters).filter(|(matched, _)| is_taken(&matched.key));
        let alone = |(matched, waiters): (&MatchedKey, &mut Waiters)| Batch {
            keys: vec![matched.clone()],
            waiters: Mutex::new(vec![std::mem::take(waiters)]),
        };
        taken.map(alone).collect()
    }

    pub(super) fn close(self) -> Batch {
        Batch { keys: self.keys, waiters: Mutex::new(self.waiters) }
    }

    fn push(&mut self, matched: MatchedKey, waiters: Waiters) {
        self.bytes += matched.key.len();
        self.keys.push(matched);
        self.waiters.push(waiters);
    }
}

impl Batch {
    pub(super) fn key(&self, index: usize) -> &MatchedKey {
        &self.keys[index]
    }

    pub(super) fn all(&self) -> Part {
        (0..self.keys.len()).collect()
    }

    pub(super) fn is_answered(&self, index: usize) -> bool {
        self.waiters.lock()[index].is_empty()
    }

    /// Removes the answered keys from `part`. Also removes the keys whose callers have all given up
    /// by `now`, and returns them.
    pub(super) fn keep_wanted(&self, part: &mut Part, now: Instant) -> Part {
        let waiters = self.waiters.lock();
        part.retain(|index| !waiters[*index].is_empty());
        part.extract_if(.., |index| waiters[*index].iter().all(|waiter| waiter.deadline <= now)).collect()
    }

    /// Gives the key's callers the result, unless they have one. `on_error` is called before each
    /// caller gets an error.
    pub(super) fn answer(&self, index: usize, result: Result<Loaded, LoadError>, mut on_error: impl FnMut(&LoadError)) {
        let mut waiters = std::mem::take(&mut self.waiters.lock()[index]);
        let results = std::iter::repeat_n(result, waiters.len());
        for (waiter, result) in waiters.iter_mut().zip(results) {
            waiter.answer(result.inspect_err(&mut on_error));
        }
    }
}

/// `part` in at most `count` pieces of about the same size.
pub(super) fn split(part: &[usize], count: usize) -> impl Iterator<Item = Part> {
    part.chunks(part.len().div_ceil(count).max(1)).map(<[usize]>::to_vec)
}
