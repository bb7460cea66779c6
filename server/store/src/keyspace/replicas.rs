//! Sending entries to other nodes, and storing entries that were received.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;

use super::{Keyspace, locked};
use crate::UnixMillis;
use crate::encoded::{self, Arrived, ArrivingEntry, Decoded, Encoded, LentEntry, Malformed};
use crate::entry::{Entry, Meta, Value, ValueView};
use crate::key::Key;

impl Keyspace<'_> {
    /// Appends the key's encoded entry to `out`. It consists of the value or the cached absence,
    /// the deadline, the details of the load, and the eviction policy's metadata. Returns false if
    /// there is no entry.
    pub fn encode(&mut self, key: &Key<'_>, out: &mut Vec<u8>) -> bool {
        let Some(place) = self.lookup(key).place() else {
            return false;
        };
        encoded::encode(self.shard(key).entry(key, place), out);
        true
    }

    /// As [`Self::encode`], but copies neither a large string, nor any value of `limit` bytes or more.
    #[inline]
    pub fn encode_parts(&mut self, key: &Key<'_>, out: &mut Vec<u8>, limit: usize) -> Encoded {
        match self.lookup(key).place() {
            Some(place) => encoded::encode_below(self.shard(key).entry(key, place), out, limit),
            None => Encoded::Missing,
        }
    }

    /// Stores an encoded entry under the key and replaces the old one. Replicas apply their owner's
    /// writes in this way. Unlike a client's write, this is not counted as a change, and loads of
    /// the key that are in progress stay valid.
    ///
    /// # Errors
    /// If the bytes are not an encoded entry. Then nothing has changed.
    pub fn install(&mut self, key: &Key<'_>, bytes: &[u8]) -> Result<(), Malformed> {
        self.install_decoded(key, Decoded::of(bytes)?);
        Ok(())
    }

    /// As [`Self::install`], but a large string is not copied. Instead, the entry keeps all memory
    /// of `bytes`.
    ///
    /// # Errors
    /// If the bytes are not an encoded entry. Then nothing has changed.
    pub fn install_shared(&mut self, key: &Key<'_>, bytes: &Bytes) -> Result<(), Malformed> {
        self.install_decoded(key, Decoded::of_shared(bytes)?);
        Ok(())
    }

    /// Shares the key's entry, so that it can be read without a lock.
    pub fn lend_entry(&mut self, key: &Key<'_>) -> Option<LentEntry> {
        let place = self.lookup(key).place()?;
        Some(LentEntry {
            entry: self.shard_mut(key).entry_mut(key, place).share(),
            _counted: Arc::clone(&self.store.lent),
        })
    }

    pub(crate) fn is_lent(&self, key: &Key<'_>) -> bool {
        self.store.has_lent() && self.shard(key).find(key).is_some_and(Entry::is_shared)
    }

    /// As [`Self::install`], for an entry that has arrived in pieces.
    ///
    /// # Errors
    /// If pieces are missing. Then nothing has changed.
    pub fn install_arrived(&mut self, key: &Key<'_>, arrived: ArrivingEntry) -> Result<(), Malformed> {
        match arrived.finish()? {
            Arrived::Collection(meta, collection) => {
                drop(collection.with_value(|value| self.install_value(key, &meta, value)))
            }
            Arrived::String(encoded) => self.install_shared(key, &encoded)?,
        }
        Ok(())
    }

    fn install_decoded(&mut self, key: &Key<'_>, decoded: Decoded<'_>) {
        decoded
            .with_value(key, self.settings(), self.store.seed(), |value| self.install_value(key, &decoded.meta, value));
        if let Some(fill) = decoded.meta.fill {
            locked(&mut self.shards, self.store, key).compress_fill(self.store, key, fill.group);
        }
    }

    fn install_value(&mut self, key: &Key<'_>, meta: &Meta, value: Value<'_>) {
        let found = self.lookup(key).place();
        self.announce(key);
        let meta = &Meta { access: self.settings().policy().after_probation(meta.access), ..*meta };
        let Some(place) = found else {
            return self.shard_mut(key).insert(key, Entry::new(key.bytes(), meta, value));
        };
        let mut replaced = None;
        self.shard_mut(key).change(key, place, |entry| {
            if entry.is_large() {
                replaced = Some(std::mem::replace(entry, Entry::new(key.bytes(), meta, value)));
            } else {
                entry.overwrite(meta, value);
            }
        });
        replaced.into_iter().for_each(|entry| self.garbage.add(entry));
    }

    /// True if the key has no entry, but may have had one at the time of this keyspace, which is in
    /// the past. The store has removed entries as expired that were still live then.
    pub fn may_have_expired_since(&self, key: &Key<'_>) -> bool {
        let shard = self.shard(key);
        shard.expired_through > self.now() && shard.find(key).is_none()
    }

    /// True if the key has an entry that reads the same at each of these times, and at this view's
    /// own. So a node whose clock shows such a time has the same value. False if the entry is due
    /// for a refresh by then.
    #[inline]
    pub fn is_same_during(&self, key: &Key<'_>, times: RangeInclusive<UnixMillis>) -> bool {
        let shard = self.shard(key);
        let Some(entry) = shard.find(key) else { return false };
        // An entry does not show whether it has lost a field that is still there at the earliest
        // time.
        let may_lack_field =
            shard.fields_expired_through >= *times.start() && matches!(entry.value(), ValueView::Collection(_));
        !may_lack_field && entry.stays_until() > self.now().max(*times.end())
    }

    /// Removes the key's entry. Replicas apply their owner's removals in this way. Unlike
    /// [`Keyspace::remove`], this is not counted as a client's change, and loads of the key that
    /// are in progress stay valid.
    pub fn uninstall(&mut self, key: &Key<'_>) {
        if self.remove_any(key).place().is_some() {
            self.announce(key);
        }
    }
}

#[cfg(test)]
mod tests;
