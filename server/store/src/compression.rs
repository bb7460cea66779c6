//! Compression of loaded strings while memory is short, so that fewer of them are evicted.
//!
//! A row hardly compresses alone, but all rows of a group have the same shape. So the store learns
//! a dictionary from each group's rows ([`learning`]), for zstd and for a code of its own ([`rows`]).
//! A [`Compressor`] walks through the store, takes the samples, and compresses the entries
//! ([`walk`]). New entries are compressed when they are stored. An entry that is read often becomes
//! plain again ([`hot`]).
//!
//! **Invariant.** *An entry reads the same whether or not it is compressed.* A compressed entry
//! owns a reference to its dictionary, so no change of a group's dictionary affects it. Every
//! format that leaves the store has the plain bytes, so no other node or file needs a dictionary.
//!
//! Only loaded entries have a dictionary. An entry that becomes a client's key is decompressed.

mod codec;
mod hot;
mod learning;
mod rows;
mod walk;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::RwLock;

use crate::entry::{Entry, ValueView};
use crate::key::Key;
use crate::shard::Shard;
use crate::store::Store;
use crate::string::{BigString, EMBSTR_MAX, StringRef};
use codec::Encoder;
pub(crate) use codec::{Compressed, Dictionary, compress};
pub(crate) use hot::HotEntries;
pub use learning::{Learned, Samples};
pub use walk::{CompressionStep, Compressor};

/// A shorter string cannot save more than the reference to its dictionary takes.
const SHORTEST: usize = 48;

/// A longer string stays plain. Its readers share its memory, and its compression would hold the
/// shard's lock for a millisecond or more.
const LONGEST: usize = 128 << 10;

// `OBJECT ENCODING` is `raw` for all compressed strings, and none of them is an integer.
const _: () = assert!(SHORTEST > EMBSTR_MAX);

/// The state that the [`Compressor`] shares with reads and fills.
#[derive(Default)]
pub(crate) struct Compression {
    is_on: AtomicBool,
    /// Lock order: a shard's lock, then this one.
    encoders: RwLock<Encoders>,
}

#[derive(Default)]
struct Encoders {
    /// By the marks of the large groups. `None` if the group is left alone.
    own: HashMap<u16, Option<Arc<Encoder>>>,
    /// For all other groups.
    shared: Option<Arc<Encoder>>,
    /// All dictionaries, including those that only old entries refer to.
    all: Vec<(Weak<Dictionary>, Weak<Encoder>)>,
}

/// The result of [`Store::compression_stats`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompressionStats {
    /// The number of entries that are compressed with a dictionary.
    pub entries: usize,
    /// The number of dictionaries.
    pub dictionaries: usize,
    /// The memory of the dictionaries.
    pub dictionary_bytes: usize,
}

impl Store {
    /// While this is on, loaded strings are compressed when they are stored, if their group has a
    /// dictionary.
    pub fn set_compressing(&self, is_on: bool) {
        if self.is_compressing() != is_on {
            self.compression.is_on.store(is_on, Relaxed);
        }
    }

    /// See [`Self::set_compressing`].
    pub fn is_compressing(&self) -> bool {
        self.compression.is_on.load(Relaxed)
    }

    /// The dictionaries and their entries, in time proportional to the number of dictionaries.
    pub fn compression_stats(&self) -> CompressionStats {
        let mut stats = CompressionStats::default();
        for (dictionary, encoder) in &self.compression.encoders.read().all {
            let (Some(dictionary), encoder) = (dictionary.upgrade(), encoder.upgrade()) else { continue };
            // The other references are the one above and the encoder's.
            stats.entries += Arc::strong_count(&dictionary).saturating_sub(1 + usize::from(encoder.is_some()));
            stats.dictionaries += 1;
            stats.dictionary_bytes += dictionary.allocated() + encoder.map_or(0, |encoder| encoder.allocated());
        }
        stats
    }
}

impl Compression {
    fn encoder_of(&self, group: u16) -> Option<Arc<Encoder>> {
        let encoders = self.encoders.read();
        encoders.own.get(&group).unwrap_or(&encoders.shared).clone()
    }
}

impl Shard {
    /// Call it after the key has got a loaded value.
    #[inline]
    pub(crate) fn compress_fill(&mut self, store: &Store, key: &Key<'_>, group: u16) {
        if store.is_compressing()
            && let Some(encoder) = store.compression.encoder_of(group)
        {
            self.recode(key, |entry| compress_entry(entry, &encoder, &mut Vec::new()));
        }
    }

    /// Changes the form of a loaded entry, but not its value. So a snapshot need not know.
    fn recode(&mut self, key: &Key<'_>, change: impl FnOnce(&mut Entry)) {
        let slot = self.index_of(key);
        let table = self.database_mut(key.db()).map(|database| database.table_mut(slot));
        let Some(entry) = table.and_then(|table| table.get_mut(key.hash(), |entry| entry.is_of(key.bytes()))) else {
            return;
        };
        let before = entry.allocated();
        change(entry);
        let growth = entry.allocated() as isize - before as isize;
        self.count_loaded_growth(key.db(), slot, growth);
    }
}

/// The entry's value, if it is a string that a dictionary may compress.
fn candidate(entry: &Entry) -> Option<StringRef<'_>> {
    match entry.value() {
        ValueView::Short { raw: true, .. } | ValueView::Big(BigString::Compressed(_)) => None,
        value => StringRef::of(value).filter(|string| (SHORTEST..=LONGEST).contains(&string.len())),
    }
}

/// Compresses the entry with this encoder, or leaves it plain if that saves too little.
fn compress_entry(entry: &mut Entry, encoder: &Encoder, scratch: &mut Vec<u8>) {
    let Some(string) = candidate(entry) else { return };
    let compressed = encoder.compress(string.as_bytes(scratch));
    entry.decompress();
    if let Some(compressed) = compressed {
        entry.compress(encoder.dictionary(), &compressed);
    }
}

#[cfg(test)]
mod tests;
