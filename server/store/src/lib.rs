//! The memory of a node: keys with their values and deadlines. Each key belongs to a slot. The
//! slots of a node are divided into shards, and each shard has a lock. (In Redis Cluster, a shard
//! is a group of nodes. Here, it is a part of one node's memory.)
//!
//! This crate reads no clock, uses no network, and implements no commands. The caller passes the
//! current time and the slot of each key. A command works on a [`Keyspace`]: a view of the shards
//! that have the command's keys. These shards stay locked while the view exists.
//!
//! ```
//! use forebay_store::{Expiry, Store, StoreConfig};
//!
//! let store = Store::new(StoreConfig::default());
//! let (slot, now) = (42, 1_700_000_000_000);
//! let key = store.key(0, slot, b"greeting");
//! store.lock(slot, now).set_string(&key, b"hello", Expiry::At(now + 60_000));
//!
//! let mut keyspace = store.lock(slot, now + 1);
//! let mut scratch = Vec::new();
//! let greeting = keyspace.read_string(&key).unwrap().unwrap();
//! assert_eq!(greeting.as_bytes(&mut scratch), b"hello");
//! ```

#![deny(unsafe_op_in_unsafe_fn)]
#![warn(missing_docs)]

mod allocation;
mod collection;
mod compact;
mod compaction;
mod compression;
mod counters;
mod database;
mod digest;
mod encoded;
mod entry;
mod entry_ref;
mod eviction;
mod expiry;
mod garbage;
mod hash;
mod integer;
mod key;
mod keyspace;
mod list;
mod loads;
mod locking;
mod object_type;
mod packed;
mod placement;
mod prefetch;
mod random;
mod same_bytes;
mod set;
mod settings;
mod shard;
mod slot_marks;
mod snapshot;
mod sorted_set;
mod store;
mod stream;
mod string;
mod table;
mod totals;
mod varint;
mod walk;
mod watch;
mod watched_keys;

pub use allocation::{allocated_layout, allocated_size, natural_alignment};
pub use collection::BranchJob;
pub use compaction::{Compaction, CompactionStep};
pub use compression::{CompressionStats, CompressionStep, Compressor, Learned, Samples};
pub use counters::StoreCounters;
pub use database::INTERNAL_DB as KEPT;
pub use digest::DigestLimits;
pub use encoded::{ArrivingEntry, Encoded, LentEntry, Malformed, is_loaded_entry};
pub use entry::FillInfo;
pub use entry_ref::{EntryRef, ValueRef};
pub use eviction::{EvictStep, EvictionObserver, EvictionPolicy, EvictionScope, UnknownPolicy};
pub use expiry::{ExpireStep, ExpiryShare};
pub use garbage::Garbage;
pub use hash::{HashMut, HashRef, LATEST_FIELD_DEADLINE, Pairs};
pub use integer::{LONGEST_INTEGER, parse_integer};
pub use key::Key;
pub use keyspace::{
    AddError, ChangedKeys, Expiry, Fill, FillOutcome, FillValue, GrowingCollection, Keyspace, NotLoaded, OwnedEntry,
    Presence, ReadOptions, SlotCursor, Stamp, UpdateError, VisitedEntry, WrongType,
};
pub use list::{Elements, ListMut, ListRef};
pub use loads::Fence;
pub use locking::on_long_wait;
pub use object_type::{Encoding, ObjectType};
pub use placement::SLOTS;
pub use prefetch::{MAX_PREFETCHED, prefetch_value};
pub use set::{Members, SetMember, SetMut, SetRef};
pub use settings::StoreSettings;
pub use snapshot::{Overrun, SavedEntry, StoreSnapshot, Unlocked};
pub use sorted_set::{Ranked, SortedSetMut, SortedSetRef};
pub use store::{Store, StoreConfig};
pub use stream::{
    BlockLimits, Consumer, ConsumerGroup, Delivery, EntryLog, SeenAt, Stream, StreamEntry, StreamId, StreamMut, Trim,
    TrimTo,
};
pub use string::{StringMut, StringRef, StringView};
pub use table::CURSOR_BITS;
pub use watch::KeyWatcher;

/// Milliseconds since 1970-01-01 00:00 UTC.
pub type UnixMillis = i64;
