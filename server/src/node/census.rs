//! The state of the walk that counts a node's entries ([`crate::inspect`]).

use std::collections::HashMap;
use std::time::Instant;

use forebay_origin::JsonText;
use forebay_store::SlotCursor;
use serde::{Deserialize, Serialize};

#[derive(Default)]
pub struct Census {
    pub(crate) stepped_at: Option<Instant>,
    pub(crate) slot: u16,
    pub(crate) cursor: SlotCursor,
    /// The entries that this pass has visited.
    pub(crate) visited: usize,
    /// Their share of the entries that the node owns. Exactly 1 when the pass is complete.
    pub(crate) coverage: f64,
    pub(crate) groups: HashMap<String, CachedEntries>,
    /// The largest entries, in descending order.
    pub(crate) largest: Vec<LargeKey>,
}

/// The entries of one group.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CachedEntries {
    pub keys: u64,
    /// Keys that are known to have no row.
    pub absent: u64,
    /// The values among `keys` that a client has written.
    pub written: u64,
    pub bytes: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LargeKey {
    pub db: u16,
    pub key: JsonText,
    pub slot: u16,
    #[serde(rename = "type")]
    pub kind: String,
    pub bytes: u64,
}

impl CachedEntries {
    /// Adds entries that stand for `factor` times as many.
    pub fn add(&mut self, other: CachedEntries, factor: f64) {
        let scaled = |count: u64| (count as f64 * factor).round() as u64;
        self.keys += scaled(other.keys);
        self.absent += scaled(other.absent);
        self.written += scaled(other.written);
        self.bytes += scaled(other.bytes);
    }
}
