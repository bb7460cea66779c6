//! How clients and commits use a group's keys at one node.

use std::ops::AddAssign;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use serde::{Deserialize, Serialize};

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A group's counters since the start.
        #[derive(Debug, Default)]
        pub struct GroupUsage { $($(#[$doc])* pub $name: AtomicU64,)* }

        /// The values of a [`GroupUsage`], or the sum of several.
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct UsageCounts { $($(#[$doc])* pub $name: u64,)* }

        impl GroupUsage {
            pub fn read(&self) -> UsageCounts {
                UsageCounts { $($name: self.$name.load(Relaxed),)* }
            }
        }

        impl AddAssign for UsageCounts {
            fn add_assign(&mut self, other: UsageCounts) {
                $(self.$name += other.$name;)*
            }
        }
    };
}

counters! {
    /// Reads of the group's keys. An estimate under load.
    reads,
    /// Reads that have started or joined a load.
    misses,
    /// Keys that were requested from the database, also by preloads and refreshes.
    loads,
    /// Statements that loads have sent.
    queries,
    /// The time of these statements.
    query_us,
    /// Entries that a commit has removed.
    invalidated_keys,
    /// Times that this node, as the feed leader, has invalidated the whole group.
    invalidated_whole,
}
