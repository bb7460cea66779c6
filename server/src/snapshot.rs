//! Snapshots on disk, so that keys survive the end of all nodes that have them.
//!
//! | Module | Content |
//! |---|---|
//! | [`head`] | Forebay's AUX fields in the RDB file |
//! | [`save`] | writes the file from a snapshot of the store |
//! | [`schedule`] | decides when to save |
//! | [`load`] | reads slots from the file |
//! | `names` | chooses the loaded keys that a restart loads again |
//!
//! A member saves each slot of which it has all data, as owner or replica, with the slot's position.
//! It reads its file only for *lost* slots ([`crate::cluster::restore`]).
//!
//! **Invariant.** *A snapshot replaces no data that a running node has.*
//!
//! 1. A slot is lost only when the agreed state lists neither an owner nor a replica for it.
//! 2. A node that has loaded a slot drops it as soon as another node owns the slot.
//!
//! **Invariant.** *After an orderly end of all nodes, nothing is lost.*
//!
//! 1. A node ends its lease, sends its last changes to the replicas, and then saves. So its file has
//!    all writes that it has acknowledged, and so has the data of a replica that takes over.
//! 2. A later owner has higher positions, and a lost slot goes to the highest position.
//! 3. The cluster waits for each member that saves, up to `--restore-wait`.
//! 4. A save does not replace a file that has a slot without an owner, until that slot is loaded.
//!
//! **Invariant.** *After a restart, a transaction is there as a whole or not at all.*
//!
//! 1. A file is of one moment, at which no command is half done. A replica applies all changes of a
//!    command under the same locks, too.
//! 2. With the placement `spread`, a transaction has one slot, and a slot comes from one file.
//! 3. With `together`, a file has all slots. A file with a transaction has higher positions in all
//!    its slots than a file without it.

pub mod head;
pub mod load;
mod names;
pub mod save;
pub mod schedule;

use forebay_origin::{Groups, WriteStrategy};

use crate::node::Node;

/// The file's name in the data directory. It is not `dump.rdb`, because the directory may be shared
/// with a Redis server.
pub const FILE: &str = "snapshot.rdb";

/// The suffix of a file that the cluster has not used, but that may still have wanted keys.
pub const UNUSED: &str = "unused";

/// True if a key's value must come from the database after a restart, even if a client has written
/// it. The feed misses the changes in between, and the journal has the pending writes.
pub fn belongs_to_the_database(node: &Node, groups: &Groups, db: u16, key: &[u8]) -> bool {
    let rules = (db == 0).then(|| node.groups.rules_of_row(groups, key)).flatten();
    rules.is_some_and(|rules| rules.group.change_feed().is_some() || rules.group.write != WriteStrategy::None)
}
