//! Empties the databases in the slots of this node.

use forebay_store::Garbage;

use super::Upkeep;
use crate::core::member::LocalMember;
use crate::redis::tracking;
use crate::replication::Recorded;

/// The result of emptying databases.
#[derive(Default)]
pub struct Flushed {
    pub garbage: Garbage,
    /// The removals that were sent to replicas.
    pub recorded: Recorded,
    /// True if all slots of this node were emptied. If it is false, a slot is moving or this node
    /// has no lease, and the flush must be repeated.
    pub is_settled: bool,
}

/// Empties one database or all of them, in this node's own slots.
pub fn flush(upkeep: &Upkeep, db: Option<u16>) -> Flushed {
    let flushed = match upkeep.core.member() {
        None => Flushed { garbage: upkeep.core.store.flush(db), recorded: Recorded::default(), is_settled: true },
        Some(member) if upkeep.core.has_lease() => flush_own(upkeep, member, db),
        Some(_) => Flushed::default(),
    };
    tracking::flushed(&upkeep.tracking);
    flushed
}

fn flush_own(upkeep: &Upkeep, member: &LocalMember, db: Option<u16>) -> Flushed {
    let topology = upkeep.core.topology.load_full();
    // The flush skips most empty slots, but one of them may be moving, too.
    let mut is_settled = upkeep.core.roles.served() >= topology.count_here();
    let (garbage, recorded) = member.replication.flush(&upkeep.core.store, db, &mut |slot| {
        let serves = upkeep.core.roles.get(slot).serves();
        is_settled &= serves || !topology.is_here(slot);
        serves
    });
    Flushed { garbage, recorded, is_settled }
}
