//! The write-behind record of a key. It contains the changes that the database does not have yet.
//! When the database has them, only their version remains.

use std::collections::HashMap;

use bytes::{Buf, BufMut, Bytes};
use forebay_origin::{NewValue, Write, WriteChange};

use super::sources::Sources;

/// Orders the records of one key: a later record has a higher version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    /// The epoch at which the owner took over the key's slot. Later owners have higher ones.
    /// [`Version::FORMER_CLUSTER`] is below all of them.
    pub epoch: u64,
    /// Orders the records with the same epoch.
    pub sequence: u64,
}

/// Says whether the database still needs changes of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRecord {
    /// The database does not have these changes yet. `entry` is the value that reads get, or `None`
    /// if the key no longer exists.
    Pending { version: Version, changes: Changes, entry: Option<Bytes>, sources: Sources },
    /// The database, or the file of dead letters, has all changes up to this version.
    Done { version: Version },
}

/// All changes that are to be written for a key, merged into at most two: a removal, then a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    pub removes: bool,
    pub saves: Option<NewValue>,
}

/// About the bytes of a record besides its values.
const OVERHEAD: usize = 32;

const PENDING: u8 = 1;
const DONE: u8 = 2;
/// A pending record that ends with its sources. Since format 0.14.
const WITH_SOURCES: u8 = 3;
const NOTHING: u8 = 0;
const WHOLE: u8 = 1;
const FIELDS: u8 = 2;

impl Version {
    /// The epoch of a record that was written in another cluster, or without one. Epochs of two
    /// clusters cannot be compared, but such a record is older than all writes of this cluster.
    pub const FORMER_CLUSTER: u64 = 0;

    pub(crate) fn put(self, out: &mut Vec<u8>) {
        out.put_u64_le(self.epoch);
        out.put_u64_le(self.sequence);
    }

    pub(crate) fn take(bytes: &mut Bytes) -> Option<Version> {
        Some(Version { epoch: bytes.try_get_u64_le().ok()?, sequence: bytes.try_get_u64_le().ok()? })
    }
}

impl Changes {
    /// The bytes of the values and the names of fields.
    pub fn bytes(&self) -> usize {
        match &self.saves {
            None => 0,
            Some(NewValue::Whole(value)) => value.len(),
            Some(NewValue::Fields(fields)) => {
                fields.iter().map(|(field, value)| field.len() + value.as_ref().map_or(0, Bytes::len)).sum()
            }
        }
    }

    /// Adds a later change.
    pub fn and(self, change: WriteChange) -> Changes {
        match (self.saves, change) {
            (_, WriteChange::Remove) => Changes { removes: true, saves: None },
            (Some(NewValue::Fields(mut fields)), WriteChange::Save(NewValue::Fields(later))) => {
                // A set can have many pending members, so they are not compared one by one.
                let mut newer: HashMap<Bytes, Option<Bytes>> = later.iter().cloned().collect();
                for (field, value) in &mut fields {
                    if let Some(newer) = newer.remove(field) {
                        *value = newer;
                    }
                }
                fields.extend(later.into_iter().filter(|(field, _)| newer.contains_key(field)));
                Changes { removes: self.removes, saves: Some(NewValue::Fields(fields)) }
            }
            (_, WriteChange::Save(value)) => Changes { removes: self.removes, saves: Some(value) },
        }
    }

    /// The changes, in the order in which they must be made.
    pub fn steps(&self) -> impl Iterator<Item = WriteChange> + use<> {
        self.removes.then_some(WriteChange::Remove).into_iter().chain(self.saves.clone().map(WriteChange::Save))
    }

    pub fn writes(&self, key: &Bytes) -> Vec<Write> {
        self.steps().map(|change| Write { key: key.clone(), change }).collect()
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_u8(u8::from(self.removes));
        match &self.saves {
            None => out.put_u8(NOTHING),
            Some(NewValue::Whole(value)) => {
                out.put_u8(WHOLE);
                put(out, Some(value));
            }
            Some(NewValue::Fields(fields)) => {
                out.put_u8(FIELDS);
                out.put_u32_le(fields.len() as u32);
                for (field, value) in fields {
                    put(out, Some(field));
                    put(out, value.as_ref());
                }
            }
        }
    }

    pub(crate) fn take(bytes: &mut Bytes) -> Option<Changes> {
        let removes = bytes.try_get_u8().ok()? != 0;
        let saves = match bytes.try_get_u8().ok()? {
            NOTHING => None,
            WHOLE => Some(NewValue::Whole(take(bytes)??)),
            FIELDS => {
                let count = bytes.try_get_u32_le().ok()?;
                let mut fields = Vec::new();
                for _ in 0..count {
                    fields.push((take(bytes)??, take(bytes)?));
                }
                Some(NewValue::Fields(fields))
            }
            _ => return None,
        };
        Some(Changes { removes, saves })
    }
}

impl KeyRecord {
    pub fn version(&self) -> Version {
        match self {
            KeyRecord::Pending { version, .. } | KeyRecord::Done { version } => *version,
        }
    }

    pub fn entry(&self) -> Option<&Bytes> {
        if let KeyRecord::Pending { entry, .. } = self { entry.as_ref() } else { None }
    }

    /// The same record, as one of [`Version::FORMER_CLUSTER`].
    pub fn of_former_cluster(mut self) -> KeyRecord {
        let (KeyRecord::Pending { version, .. } | KeyRecord::Done { version }) = &mut self;
        version.epoch = Version::FORMER_CLUSTER;
        if let KeyRecord::Pending { sources, .. } = &mut self {
            *sources = Sources::default();
        }
        self
    }

    /// The bytes that count for `--write-behind-max`. A value counts once, although the record has
    /// it both as the change and as the entry.
    pub fn weight(&self, key: &[u8]) -> u64 {
        let KeyRecord::Pending { changes, entry, .. } = self else { return 0 };
        (OVERHEAD + key.len() + changes.bytes().max(entry.as_ref().map_or(0, Bytes::len))) as u64
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.most_encoded_bytes());
        let kind = match self {
            KeyRecord::Done { .. } => DONE,
            KeyRecord::Pending { sources, .. } if *sources == Sources::default() => PENDING,
            KeyRecord::Pending { .. } => WITH_SOURCES,
        };
        out.put_u8(kind);
        self.version().put(&mut out);
        let KeyRecord::Pending { changes, entry, sources, .. } = self else { return out.into() };
        changes.put(&mut out);
        put(&mut out, entry.as_ref());
        if kind == WITH_SOURCES {
            let sources = sources.encode();
            out.reserve_exact(size_of::<u32>() + sources.len());
            put(&mut out, Some(&sources));
        }
        out.into()
    }

    /// Without the sources. The store keeps a record's buffer, so it must not grow by doubling.
    fn most_encoded_bytes(&self) -> usize {
        let KeyRecord::Pending { changes, entry, .. } = self else { return OVERHEAD };
        let fields = if let Some(NewValue::Fields(fields)) = &changes.saves { fields.len() } else { 0 };
        OVERHEAD + changes.bytes() + 2 * size_of::<u32>() * fields + entry.as_ref().map_or(0, Bytes::len)
    }

    /// `None` if the bytes are not a valid record.
    pub fn decode(bytes: impl Into<Bytes>) -> Option<KeyRecord> {
        let mut bytes = bytes.into();
        let kind = bytes.try_get_u8().ok()?;
        let version = Version::take(&mut bytes)?;
        if kind == DONE {
            return bytes.is_empty().then_some(KeyRecord::Done { version });
        }
        let (changes, entry) = (Changes::take(&mut bytes)?, take(&mut bytes)?);
        let sources = match kind {
            PENDING => Sources::default(),
            WITH_SOURCES => Sources::decode(take(&mut bytes)??)?,
            _ => return None,
        };
        bytes.is_empty().then_some(KeyRecord::Pending { version, changes, entry, sources })
    }

    /// True if the lengths within a pending record agree with this total length. `bytes` may be
    /// only the start of the record, and its values may be damaged.
    pub fn may_have_length(bytes: &[u8], length: usize) -> bool {
        /// The position of the byte that says which kind of value is saved.
        const SAVES: usize = 2 * size_of::<u8>() + 2 * size_of::<u64>();
        const NUMBER: usize = size_of::<u32>();
        let number = |at: usize| bytes.get(at..).and_then(|mut rest| rest.try_get_u32_le().ok());
        let Some(&kind @ (PENDING | WITH_SOURCES)) = bytes.first() else { return false };
        let (mut at, parts) = match (bytes.get(SAVES), number(SAVES + 1)) {
            (Some(&NOTHING), _) => (SAVES + 1, 0),
            (Some(&WHOLE), _) => (SAVES + 1, 1),
            (Some(&FIELDS), Some(count)) => (SAVES + 1 + NUMBER, 2 * u64::from(count)),
            _ => return false,
        };
        // The last parts are the entry and the sources.
        for _ in 0..parts + 1 + u64::from(kind == WITH_SOURCES) {
            match number(at) {
                None => return at + NUMBER <= length,
                Some(u32::MAX) => at += NUMBER,
                Some(part) => at += NUMBER + part as usize,
            }
        }
        at == length
    }
}

/// `None` is written as a length that no value has.
fn put(out: &mut Vec<u8>, bytes: Option<&Bytes>) {
    out.put_u32_le(bytes.map_or(u32::MAX, |bytes| bytes.len() as u32));
    out.extend_from_slice(bytes.map_or(&[], |bytes| bytes));
}

fn take(bytes: &mut Bytes) -> Option<Option<Bytes>> {
    match bytes.try_get_u32_le().ok()? {
        u32::MAX => Some(None),
        length if length as usize <= bytes.len() => Some(Some(bytes.split_to(length as usize))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn value() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(any::<u8>(), 0..6).prop_map(Bytes::from)
    }

    fn name() -> impl Strategy<Value = Bytes> {
        (b'a'..b'e').prop_map(|letter| Bytes::from(vec![letter]))
    }

    fn fields() -> impl Strategy<Value = NewValue> {
        prop::collection::btree_map(name(), prop::option::of(value()), 0..4)
            .prop_map(|fields| NewValue::Fields(fields.into_iter().collect()))
    }

    fn changes() -> impl Strategy<Value = Vec<WriteChange>> {
        let change = prop_oneof![fields().prop_map(WriteChange::Save), Just(WriteChange::Remove)];
        prop::collection::vec(change, 1..8)
    }

    type Row = Option<std::collections::BTreeMap<Bytes, Bytes>>;

    /// Changes a row as a database does.
    fn carry_out(row: &mut Row, change: &WriteChange) {
        match change {
            WriteChange::Remove => *row = None,
            WriteChange::Save(NewValue::Whole(_)) => unreachable!("rows are hashes here"),
            WriteChange::Save(NewValue::Fields(fields)) => {
                let row = row.get_or_insert_default();
                for (field, value) in fields {
                    match value {
                        Some(value) => drop(row.insert(field.clone(), value.clone())),
                        None => drop(row.remove(field)),
                    }
                }
            }
        }
    }

    proptest! {
        #[test]
        fn a_record_is_decoded_and_a_truncated_one_is_refused(
            epoch in any::<u64>(), sequence in any::<u64>(), removes in any::<bool>(),
            saves in prop::option::of(prop_oneof![fields(), value().prop_map(NewValue::Whole)]),
            entry in prop::option::of(value()), done in any::<bool>(), rest in value(),
            earlier in prop::option::of(changes()),
        ) {
            let (version, mut sources) = (Version { epoch, sequence }, Sources::default());
            for (epoch, change) in (1..).zip(earlier.unwrap_or_default()) {
                sources = sources.and_write(Version { epoch, sequence }, change);
            }
            let record = if done {
                KeyRecord::Done { version }
            } else {
                KeyRecord::Pending { version, changes: Changes { removes, saves }, entry, sources }
            };
            let bytes = record.encode();
            prop_assert_eq!(KeyRecord::decode(bytes.clone()), Some(record));
            prop_assert_eq!(KeyRecord::may_have_length(&bytes, bytes.len()), !done);
            prop_assert!(!KeyRecord::may_have_length(&bytes, bytes.len() + 1));
            for length in 0..bytes.len() {
                prop_assert_eq!(KeyRecord::decode(bytes.slice(..length)), None);
            }
            let _read = KeyRecord::decode(rest);
        }

        /// Merged changes leave the same row as single changes. This holds even if the database
        /// gets them before later changes are merged in, and if it gets them twice.
        #[test]
        fn merged_changes_have_the_same_effect_as_single_ones(changes in changes(), first in 0_usize..8, old in fields()) {
            let mut one_by_one: Row = None;
            carry_out(&mut one_by_one, &WriteChange::Save(old));
            let mut in_one = one_by_one.clone();
            let mut merged = Changes::default();
            for (place, change) in changes.iter().enumerate() {
                carry_out(&mut one_by_one, change);
                merged = merged.and(change.clone());
                if place <= first {
                    merged.writes(&Bytes::new()).iter().for_each(|write| carry_out(&mut in_one, &write.change));
                }
            }
            for _ in 0..2 {
                merged.writes(&Bytes::new()).iter().for_each(|write| carry_out(&mut in_one, &write.change));
            }
            prop_assert_eq!(in_one, one_by_one);
        }
    }
}
