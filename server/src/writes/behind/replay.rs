//! Takes records of pending writes from journals: from this node's own journal after a restart, and
//! from the journals of other nodes.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use bytes::Bytes;
use forebay_journal::record::{Changes, KeyRecord};
use forebay_journal::sources::Sources;
use forebay_origin::NewValue;
use forebay_store::{Expiry, KEPT, Key, Keyspace};
use tracing::info;

use super::state::record;
use super::{LINGER_TIME, flush, owner_since};
use crate::writes::{Writes, scratch};

/// A reply to `FOREBAY.PENDING`: the owner has the record, and will write it to the database.
const TAKEN: i64 = 1;
/// The other reply to `FOREBAY.PENDING`: the database does not need the record any more.
pub(crate) const DONE: i64 = 2;

/// Stores the journal's records of a slot that this node takes over. They must be in the store
/// before the slot's first request. Called with the slot's shard locked.
pub fn inherit(writes: &Writes, keyspace: &mut Keyspace<'_>, slot: u16) {
    let behind = &writes.behind;
    if let Some(member) = writes.core.member() {
        // The epoch at which the former owner took the slot over must be read here. After this
        // node's first change of the slot, that epoch is no longer known.
        let former = member.replication.inherited_from(slot);
        behind.unclaimed.lock().insert(slot, owner_since(writes, slot), former);
    }
    for (name, (_, record)) in behind.left_over.lock().take_slot(slot) {
        let key = writes.core.store.key(0, slot, &name);
        take(writes, keyspace, &key, &record);
    }
    // This happens before this node's first write of the slot, so that new writes cannot overtake
    // the former owner's last statement.
    let mut schedule = behind.schedule.lock();
    schedule.end_holds(Instant::now());
    schedule.hold_back(slot, flush::former_owner_has_ended_by(writes));
    drop(schedule);
    behind.is_used.store(true, Relaxed);
    behind.claim_again.notify_one();
}

/// Puts the journal's records into the store of a node without a cluster, before the first request.
pub(super) fn put_back(writes: &Writes) {
    let left = writes.behind.left_over.lock().all();
    if !left.is_empty() {
        info!(keys = left.len(), "the journal has pending writes, which are now written to the database");
    }
    for (name, _, bytes) in left {
        let key = writes.core.key_in_db0(&name);
        let mut keyspace = writes.core.lock_slot(key.slot());
        take(writes, &mut keyspace, &key, &bytes);
    }
}

/// Handles a record that a node has sent from its journal to this node, the owner of the record's
/// key. Called with the key's shard locked.
pub fn take_from_a_journal(writes: &Writes, keyspace: &mut Keyspace<'_>, key: &Key<'_>, bytes: &[u8]) -> i64 {
    writes.behind.is_used.store(true, Relaxed);
    take(writes, keyspace, key, bytes)
}

/// Takes the record that this node may have left as an earlier owner of the key. Call it before the
/// first append of the key after a takeover, which replaces that record.
pub(crate) async fn take_from_own_journal(writes: &Writes, name: &Bytes) {
    let Some(journal) = writes.behind.journal.lock().clone() else { return };
    let Some(bytes) = journal.find(name.clone()).await else { return };
    let key = writes.core.key_in_db0(name);
    let mut keyspace = writes.core.lock_slot(key.slot());
    let is_earlier = |record: KeyRecord| record.version().epoch < owner_since(writes, key.slot());
    if writes.core.roles.get(key.slot()).owns() && KeyRecord::decode(bytes.clone()).is_some_and(is_earlier) {
        take(writes, &mut keyspace, &key, &bytes);
    }
}

fn take(writes: &Writes, keyspace: &mut Keyspace<'_>, key: &Key<'_>, bytes: &[u8]) -> i64 {
    let next = match record_to_store(writes, keyspace, key, bytes) {
        Break(answer) => return answer,
        Continue(next) => next,
    };
    put(writes, keyspace, key, &next);
    if let Some(takeover) = writes.behind.unclaimed.lock().get_mut(key.slot()) {
        takeover.has_offers = true;
    }
    writes.core.replicate(keyspace, key);
    writes.core.replicate(keyspace, &key.in_database(KEPT));
    TAKEN
}

/// `Break` is the reply to a record that adds nothing new. `Continue` is the record to store.
fn record_to_store(
    writes: &Writes,
    keyspace: &mut Keyspace<'_>,
    key: &Key<'_>,
    bytes: &[u8],
) -> ControlFlow<i64, KeyRecord> {
    let Some(offered @ KeyRecord::Pending { .. }) = KeyRecord::decode(Bytes::copy_from_slice(bytes)) else {
        return Break(DONE);
    };
    if writes.behind.cutoffs.load().is_obsolete(key.slot(), offered.version()) {
        return Break(DONE);
    }
    match record(keyspace, key) {
        Some(KeyRecord::Done { version }) if version >= offered.version() => Break(DONE),
        // Equal versions are not enough, because a merge keeps the later version.
        Some(known) if known == offered => Break(TAKEN),
        // An owner's record contains its earlier ones.
        Some(known)
            if known.version() > offered.version() && offered.version().epoch >= owner_since(writes, key.slot()) =>
        {
            Break(TAKEN)
        }
        Some(known) => merge(&known, &offered, keeps_sources(writes, key.slot())),
        None => Continue(offered),
    }
}

/// True while further journals may arrive.
pub(super) fn keeps_sources(writes: &Writes, slot: u16) -> bool {
    writes.behind.unclaimed.lock().get(slot).is_some()
}

/// Stores a pending record.
fn put(writes: &Writes, keyspace: &mut Keyspace<'_>, key: &Key<'_>, next: &KeyRecord) {
    let behind = &writes.behind;
    behind.is_used.store(true, Relaxed);
    let encoded = next.encode();
    keyspace.void_loads(key);
    keyspace.discard(key);
    let kept = key.in_database(KEPT);
    keyspace.set_string_shared(&kept, &encoded, Expiry::None);
    let bytes = next.weight(key.bytes());
    behind.schedule.lock().add(Bytes::copy_from_slice(key.bytes()), bytes, Instant::now() + LINGER_TIME);
    behind.due.notify_one();
}

/// As [`record_to_store`], for a key that has another record.
fn merge(known: &KeyRecord, offered: &KeyRecord, keeps_sources: bool) -> ControlFlow<i64, KeyRecord> {
    let sources = Sources::of(known).and(Sources::of(offered));
    let Some(changes) = sources.merged() else { return Break(DONE) };
    let sources = if keeps_sources { sources.compact() } else { Sources::default() };
    let (earlier, later) = match known {
        _ if known.version() < offered.version() => (known, offered),
        KeyRecord::Pending { changes: same, sources: kept, .. } if (same, kept) == (&changes, &sources) => {
            return Break(TAKEN);
        }
        _ => (offered, known),
    };
    // The later record may have removed the last field that its owner knew.
    let earlier = earlier.entry().filter(|_| matches!(changes.saves, Some(NewValue::Fields(_))));
    let entry = entry_after(later.entry().or(earlier).cloned(), &changes);
    Continue(KeyRecord::Pending { version: later.version(), changes, entry, sources })
}

/// Corrects the entry of one owner by the merged changes of all owners.
pub(super) fn entry_after(entry: Option<Bytes>, changes: &Changes) -> Option<Bytes> {
    match changes.saves.as_ref()? {
        NewValue::Fields(fields) if changes.removes => scratch::with_only_fields(&entry?, fields),
        NewValue::Fields(fields) => scratch::with_fields(&entry?, fields),
        NewValue::Whole(_) => entry,
    }
}

#[cfg(test)]
mod tests {
    use forebay_origin::Value;

    use super::*;
    use crate::writes::fields::ChangedField;
    use forebay_journal::record::Version;

    fn pending(sequence: u64, fields: &[ChangedField], value: &Value) -> KeyRecord {
        KeyRecord::Pending {
            version: Version { epoch: 1, sequence },
            changes: Changes { removes: false, saves: Some(NewValue::Fields(fields.to_vec())) },
            entry: Some(scratch::encode(value, None)),
            sources: Sources::default(),
        }
    }

    fn field(name: &'static str, value: &'static str) -> ChangedField {
        (name.into(), Some(value.into()))
    }

    /// `first` are the fields of the earlier record, `second` those of the later one, whose entry
    /// has the value `later`. `merged` is the value with all fields.
    fn assert_merged(first: &[ChangedField], second: &[ChangedField], later: &Value, merged: &Value) {
        let known = pending(2, second, later);
        let both = merge(&known, &pending(1, first, later), true).continue_value().expect("more fields");
        let all = [&first[..1], second].concat();
        let (
            KeyRecord::Pending { changes, entry, .. },
            KeyRecord::Pending { changes: wanted, entry: wanted_entry, .. },
        ) = (both, pending(2, &all, merged))
        else {
            panic!("both are pending")
        };
        assert_eq!(changes, wanted);
        // Compares only the elements. The first 7 bytes of an entry include metadata of the
        // eviction policy, which differs.
        let elements = |entry: Option<Bytes>| entry.expect("there is a value").split_off(7);
        assert_eq!(elements(entry), elements(wanted_entry));
    }

    #[test]
    fn fields_of_an_earlier_record_are_added_to_the_changes_and_to_the_value() {
        let hash = |a: &'static str| Value::Hash(vec![("a".into(), a.into()), ("b".into(), "2".into())]);
        let (first, second) = ([field("a", "1"), field("b", "1")], [field("b", "2")]);
        assert_merged(&first, &second, &hash("of the database"), &hash("1"));
    }

    #[test]
    fn a_repeated_offer_changes_nothing_and_sources_are_stored_only_on_request() {
        let hash = Value::Hash(vec![("a".into(), "1".into())]);
        let (known, offered) = (pending(2, &[field("b", "2")], &hash), pending(1, &[field("a", "1")], &hash));
        for keeps_sources in [true, false] {
            let both = merge(&known, &offered, keeps_sources).continue_value().expect("more fields");
            assert_eq!(merge(&both, &offered, keeps_sources), Break(TAKEN));
            assert_eq!(both.encode()[0] != known.encode()[0], keeps_sources);
        }
    }

    #[test]
    fn a_merged_record_adds_its_fields_to_one_of_the_same_version() {
        let hash = Value::Hash(vec![("a".into(), "1".into())]);
        let plain = pending(2, &[field("b", "2")], &hash);
        let both = merge(&plain, &pending(1, &[field("a", "1")], &hash), true).continue_value().expect("more fields");
        let again = merge(&plain, &both, true).continue_value().expect("more fields");
        assert_eq!(Sources::of(&again), Sources::of(&both));
        assert_eq!(merge(&both, &plain, true), Break(TAKEN));
    }

    #[test]
    fn an_earlier_removal_leaves_only_the_later_fields() {
        let both = Value::Hash(vec![("a".into(), "of the database".into()), ("b".into(), "2".into())]);
        let changes = Changes { removes: true, saves: Some(NewValue::Fields(vec![field("b", "2")])) };
        let entry = entry_after(Some(scratch::encode(&both, None)), &changes).expect("a field is left");
        assert_eq!(entry[7..], scratch::encode(&Value::Hash(vec![("b".into(), "2".into())]), None)[7..]);
    }

    #[test]
    fn members_of_an_earlier_record_are_added_to_the_changes_and_to_the_value() {
        let board = |ann| Value::SortedSet(vec![("ann".into(), ann), ("bob".into(), 2.0)]);
        let (first, second) = ([field("ann", "1.5"), field("bob", "1")], [field("bob", "2")]);
        assert_merged(&first, &second, &board(0.5), &board(1.5));
        let (red, blue) = (Bytes::from("red"), Bytes::from("blue"));
        let (first, second) = ([(red.clone(), None), field("blue", "true")], [field("blue", "true")]);
        assert_merged(&first, &second, &Value::Set(vec![red, blue.clone()]), &Value::Set(vec![blue]));
    }
}
