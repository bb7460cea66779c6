//! Removes cached values that the database has replaced.
//!
//! One node, the *feed leader*, reads the changes that are committed in the database
//! ([`crate::feed`]). It reports each changed key to the key's owner (`FOREBAY.CHANGED`). The owner
//! removes the entry, and replies when the replicas have removed it, too. When the owners of all
//! keys of a transaction have replied, the feed leader confirms the transaction to the database.
//! From then on, the database need not keep the change for the feed. If a feed leader dies, the
//! next one gets all unconfirmed changes again.
//!
//! # Why no outdated value is stored afterwards
//!
//! A load may read its row before a commit, and return after the entry was removed. It would then
//! store an outdated value. To prevent this, each load also reads its statement's snapshot, and the
//! owner remembers which transactions have changed each key ([`memory`]):
//!
//! 1. *A loaded value must include the remembered changes.* It is stored under the lock of the
//!    key's shard, and only if its snapshot sees every transaction that is remembered for the key.
//!    Otherwise the load is repeated at the primary, because a replica of the database may have
//!    been behind. A load from such a replica must also have seen everything that earlier loads of
//!    the key saw, because they may have seen a change that the feed has not reported yet. If a
//!    change is reported only after the value was stored, it removes the entry. The lock puts the
//!    change and the load in order.
//! 2. *Forgotten changes are covered by a floor.* Memory is limited. When a change is forgotten,
//!    its slot gets a *floor*. A load passes the floor if it read the primary and began after the
//!    floor was set. It also passes if every forgotten transaction had ended before its snapshot.
//!    Other loads are not stored. A node that takes a slot over does not know the slot's earlier
//!    changes, so it gives the slot a floor. Therefore remembered changes need not move with slots.
//! 3. *Changes that the feed has missed invalidate whole groups.* After a gap in the feed, or when
//!    a change concerns a whole group, the cluster agrees on a new generation of the group
//!    (`StateChange::Record`). Each node first gives every slot a floor, because a replica of the
//!    database may not have the missed changes yet. Then it uses the new generation: all earlier
//!    entries of the group are dropped before they are used ([`crate::groups`]).
//! 4. *A change without a transaction id* makes the loads of its key that are under way invalid, as
//!    a client's write does. It also gives the slot a floor. Some Kafka messages are such changes.
//! 5. *A change that the database has undone is forgotten.* After a restore or a failover, no load
//!    would ever see its transaction. A load from the primary shows this if it began after the
//!    report. The slot then gets a floor. A commit that is not visible yet looks the same, so the
//!    feed leader reports such a commit again when it is visible.
//! 6. *After `FOREBAY.INVALIDATE`, a read replica cannot bring the old value back.* The slot gets a
//!    floor that only loads from read replicas have to pass, in all groups.
//! 7. *A change that names a part of a group* is remembered under the part's name ([`parts`]). Keys
//!    that a reverse query finds are reported with the transaction of their change, like other
//!    keys.
//! 8. *A key that changes would name in another spelling is never stored.* Its requests use only a
//!    load that has begun after them.
//!
//! An entry stays if its own load has already seen the change. So a change that is reported twice,
//! or just after the load, causes no second load.
//!
//! [`memory`]: crate::node::freshness::memory

pub mod audit;
mod changed;
pub mod epoch;
pub mod fill;
pub mod horizon;
pub mod meter;
pub mod parts;
pub mod sweep;
pub mod sync;

pub use changed::{ReportedChange, apply};
