//! Releases of Forebay, which tell the formats that a node can read, and all feature levels.

use std::fmt;

/// The first two numbers of a version, which name its format: 0.9 for version 0.9.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Release {
    major: u32,
    minor: u32,
}

/// The feature levels: the first format that has each feature.
///
/// A node uses the features up to [`Release::OLDEST_PEER`] at any level. Some are still listed,
/// because stored Raft logs must give the same states as they did, and files name their format.
pub mod levels {
    use super::Release;

    /// All slots can have one owner.
    pub const PLACEMENT_TOGETHER: Release = Release::new(0, 4);
    /// The format of snapshot files.
    pub const SNAPSHOT_FILES: Release = Release::new(0, 8);
    /// A slot waits for the node that has its last copy.
    pub const LAST_COPY_WAIT: Release = Release::new(0, 11);
    /// Other nodes get copies of a slot whose planned nodes are shutting down.
    pub const STAND_INS: Release = Release::new(0, 15);
    /// A failover may wait for append-only logs.
    pub const APPEND_ONLY_LOG: Release = Release::new(0, 15);
    /// A failover prefers the replica that gets the owner's changes first.
    pub const BACKLOG: Release = Release::new(0, 15);
    /// Groups without `invalidated_by` are followed, and the feed leader chooses feeds and the kind
    /// of its replication slot.
    pub const CHOSEN_FEEDS: Release = Release::new(0, 16);
    /// A learned query can have a role, settings and result formats, as those of the Postgres port
    /// do.
    pub const POSTGRES_PORT: Release = Release::new(0, 16);
    /// Writes wait for a replica by default. Until then, a leader of an earlier release may be slow
    /// to replace the replicas that they wait for.
    pub const TWO_ACKS: Release = Release::new(0, 16);
    /// A group without `read_only` refuses the writes that would hide a row. Earlier releases drop
    /// `read_only = false` from the groups that they store, so no group can opt out before.
    pub const READ_ONLY_ROWS: Release = Release::new(0, 16);
    /// The removal of a member deletes its whole record.
    pub const WHOLE_REMOVAL: Release = Release::new(0, 16);
    /// Slots leave a node with a bad disk. An earlier release would hand them back.
    pub const BAD_DISKS: Release = Release::new(0, 16);
    /// A replica asks for the eviction of keys only if keys are too many. Until then, it may mean
    /// loaded entries, too.
    pub const KEY_SHARE: Release = Release::new(0, 16);
    /// An effect has no copy of a huge value: replicas and the log get a rename as its names, and replicas
    /// get other results in pieces.
    pub const HUGE_EFFECTS: Release = Release::new(0, 16);
}

impl Release {
    /// The oldest release of Forebay. Its data opens, so a stored state can list members of it.
    pub const OLDEST: Release = Release::new(0, 1);

    /// The last release, which is the only earlier one whose processes work with this one. A node
    /// uses its formats at any level.
    pub const OLDEST_PEER: Release = Release::new(0, 15);

    pub const fn new(major: u32, minor: u32) -> Release {
        Release { major, minor }
    }

    /// The release of this program.
    pub fn current() -> Release {
        Release::of(env!("CARGO_PKG_VERSION"))
    }

    /// The release of a version. Text that is not a version counts as the oldest release.
    pub fn of(version: &str) -> Release {
        let mut numbers = version.trim().split('.').map_while(|number| number.parse().ok());
        match (numbers.next(), numbers.next()) {
            (Some(major), Some(minor)) => Release { major, minor }.max(Release::OLDEST),
            _ => Release::OLDEST,
        }
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_ordered_by_their_numbers() {
        for version in ["0.1.9", "0.1", "0.0.7", "", "unknown", "2"] {
            assert_eq!(Release::of(version), Release::OLDEST, "{version}");
        }
        let ascending = ["0.1.0", "0.2.0", "0.10.0", "1.0.0-rc.1", "1.1"].map(Release::of);
        assert!(ascending.is_sorted_by(|one, next| one < next), "{ascending:?}");
        assert_eq!(Release::of(" 0.2.7\n").to_string(), "0.2");
    }
}
