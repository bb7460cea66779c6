//! CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT. Only the owner of a slot returns its keys. Otherwise
//! a client that asks all nodes would get every key several times.

use forebay_cluster::SLOT_COUNT;
use forebay_origin::is_query_key;
use forebay_store::{Presence, SlotCursor};

use crate::base::error::CommandError;
use crate::command::call::{Call, Flow};

pub(super) fn count(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    let slot = slot(call)?.ok_or(CommandError::text("ERR Invalid slot"))?;
    let keys = keys(call, slot, usize::MAX);
    call.reply.integer(keys.len() as i64);
    Ok(Flow::Continue)
}

pub(super) fn get(call: &mut Call<'_>) -> Result<Flow, CommandError> {
    const INVALID: CommandError = CommandError::text("ERR Invalid slot or number of keys");
    let slot = slot(call)?;
    let limit = call.integer(3)?;
    let slot = slot.ok_or(INVALID)?;
    let keys = keys(call, slot, usize::try_from(limit).map_err(|_| INVALID)?);
    call.reply.bulk_array(&keys);
    Ok(Flow::Continue)
}

/// The slot in argument 2, if there is such a slot.
fn slot(call: &Call<'_>) -> Result<Option<u16>, CommandError> {
    let slot = call.integer(2)?;
    Ok(u16::try_from(slot).ok().filter(|slot| *slot < SLOT_COUNT))
}

/// Up to `limit` keys of database 0 that have a value, if this node owns the slot.
fn keys(call: &Call<'_>, slot: u16, limit: usize) -> Vec<Vec<u8>> {
    if !call.node.topology.load().is_here(slot) {
        return Vec::new();
    }
    let mut keyspace = call.node.store.lock(slot, call.now);
    let mut names = Vec::new();
    keyspace.visit_slot(slot, SlotCursor::default(), &mut |stored| {
        if stored.db() == 0 && !is_query_key(stored.key()) {
            names.push(stored.key().to_vec());
        }
        // The databases are visited in order, so the visit ends after database 0.
        stored.db() == 0
    });
    // The cache also remembers keys that are absent in the SQL database. They are not listed.
    names.retain(|name| keyspace.presence(&call.node.store.key(0, slot, name)) == Presence::Present);
    names.truncate(limit);
    names
}
