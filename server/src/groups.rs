//! The groups of one node. A group says which keys are loaded from the database, and by which
//! query. This module takes over the groups that the cluster has agreed on, and drops the entries
//! that former groups have loaded.
//!
//! Until its cluster has agreed on groups, a node uses those of the members' [newest file]. From
//! then on it uses the agreed ones, also after a restart. The groups of `--tables` come after
//! either ([`tables`]). A node that cannot use the agreed groups logs their faults and keeps its
//! former groups. [`follow`] applies the groups of a cluster state before the slots of that state.
//! So when a node gets a slot, it already uses the groups of the same state, unless it cannot use
//! them.
//!
//! **Invariant.** *Once a node uses new groups, it answers no request from an entry that was loaded
//! by a former definition of its group (key, query, shape).*
//!
//! 1. Every loaded entry carries the fingerprint of its definition.
//! 2. When the groups change, the node marks every slot for revalidation, under the lock of the
//!    slot's shard. Then it replaces all groups at once, and marks the slots again, which restarts
//!    the search of step 4. No mark is removed in between.
//! 3. Before a request uses a marked slot, the slot's owner drops the entries of the request's keys
//!    that carry another fingerprint than the present one ([`look_through_keys`]). A replica that
//!    has such an entry forwards the request to the owner ([`may_be_former`]).
//! 4. Meanwhile the first worker searches the whole slot ([`sweep`]). It removes the mark when no
//!    entry of a former definition is left.
//! 5. From the replacement on, the result of a load by a former definition is not stored
//!    (`engine/flight.rs`).
//! 6. A slot that comes from another node is marked too, because that node may have had other
//!    groups.
//!
//! Nearly all requests use slots without a mark, so this costs them nothing.
//!
//! For a *hot* key, which other nodes read often, this node grants them leases: for up to 400 ms,
//! they may answer reads of the key from a cached reply ([`crate::hot`]). When a slot is marked,
//! this node revokes the leases of the slot's keys. It does not wait for the answers, so another
//! node may still send the old reply until its lease ends. But this node's own replies for the key
//! wait until the leases have ended. So no client gets the old value after another client has seen
//! the new one.
//!
//! A value that a client has written is not dropped when its group gets another definition. A
//! loaded entry keeps its ttl when the group's ttl changes. A group can also be invalidated because
//! its rows have changed ([`crate::freshness`]). Then the values that clients had written
//! for its keys are dropped as well ([`invalidated`]), except writes that the database does not
//! have yet. When the database reports a change of a single key, a value that a client has written
//! for it is dropped, too.
//!
//! [newest file]: crate::node::groups::file
//! [`look_through_keys`]: crate::freshness::sweep::look_through_keys
//! [`may_be_former`]: crate::freshness::sweep::may_be_former
//! [`sweep`]: crate::freshness::sweep
//! [`invalidated`]: crate::node::groups::invalidated

mod apply;
pub mod derived;
mod follow;
pub mod held;
pub mod history;
pub mod key_types;
mod level;
mod service;
pub mod sets;
pub mod tables;
pub mod warm;

pub use apply::differences;
pub use follow::{Follower, invalidate_alone};
pub use service::GroupsService;

/// The most bytes of the agreed groups as text. The text is limited, because it is in the Raft log
/// and in every cluster state.
pub const MAX_TEXT: usize = 1 << 20;
