//! Finds the pending records of a slot, and adds them to the journal.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_journal::record::{KeyRecord, Version};
use forebay_store::{KEPT, Keyspace, SlotCursor};

use super::state::record;
use crate::writes::Writes;

/// Entries of a slot that are read under one lock.
const STEP: usize = 256;

/// Slots whose records are written to the journal at the same time, so that they share its syncs.
pub(crate) const TOGETHER: usize = 1024;

pub(crate) fn has_groups(writes: &Writes) -> bool {
    writes.cache.origin.as_ref().is_some_and(|origin| origin.groups().has_write_behind())
}

/// Adds a record of the store to the journal. Returns false if that cannot be written.
pub(crate) async fn append(writes: &Writes, name: Bytes, version: Version, encoded: Bytes) -> bool {
    let Ok(journal) = writes.behind.journal() else { return false };
    let is_written = journal.append(name.clone(), version, encoded).await.is_ok();
    // A flush may have confirmed the record before the journal had it.
    let key = writes.core.key_in_db0(&name);
    let known = record(&mut writes.core.lock_slot(key.slot()), &key);
    if let Some(KeyRecord::Done { version }) = known {
        journal.confirm(name, version).await;
    }
    is_written
}

/// As [`visit_pending`], but only while this node owns the slot. Returns false if it has lost the slot.
///
/// A replica's records have the epoch of the present owner, so no cutoff would make them obsolete in this
/// node's journal.
pub(super) fn visit_own_pending(
    writes: &Writes,
    slot: u16,
    mut found: impl FnMut(&mut Keyspace<'_>, Bytes, KeyRecord),
) -> bool {
    let (owns, mut has_all) = (|| writes.core.roles.get(slot).owns(), true);
    visit_pending(writes, slot, |keyspace, name, record| {
        has_all &= owns();
        if has_all {
            found(keyspace, name, record);
        }
    });
    has_all && owns()
}

/// Calls `found` for each pending record of the slot, under the lock of its shard.
pub(crate) fn visit_pending(writes: &Writes, slot: u16, mut found: impl FnMut(&mut Keyspace<'_>, Bytes, KeyRecord)) {
    let mut cursor = Some(SlotCursor::kept());
    while let Some(from) = cursor {
        let mut names: Vec<Bytes> = Vec::new();
        let mut seen = 0;
        let mut keyspace = writes.core.lock_slot(slot);
        cursor = keyspace.visit_slot(slot, from, &mut |stored| {
            seen += 1;
            if stored.db() == KEPT {
                names.push(Bytes::copy_from_slice(stored.key()));
            }
            seen < STEP
        });
        for name in names {
            let known = record(&mut keyspace, &writes.core.key_in_db0(&name));
            if let Some(pending @ KeyRecord::Pending { .. }) = known {
                found(&mut keyspace, name, pending);
            }
        }
    }
}

/// True if the slot's records may be written to the database. False while other nodes' journals
/// may have records that this owner does not know.
pub(crate) fn may_flush(writes: &Writes, slot: u16) -> bool {
    let behind = &writes.behind;
    !behind.is_used.load(Relaxed) || behind.unclaimed.lock().may_flush(slot) || !has_groups(writes)
}
