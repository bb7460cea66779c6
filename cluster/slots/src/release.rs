//! Releases of Forebay, which tell the formats that a node can read, and all feature levels.

use std::fmt;

/// The first two numbers of a version, which name its format: 0.9 for version 0.9.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Release {
    major: u32,
    minor: u32,
}

/// The feature levels: the first format that has each feature. A node raises any other level
/// to that of one of the [`Release::UPGRADE_SOURCES`] when it joins.
pub mod levels {
    use super::Release;

    /// All slots can have one owner. Stored Raft logs of earlier formats are applied without it.
    pub const PLACEMENT_TOGETHER: Release = Release::new(0, 4);
    /// The format of snapshot files.
    pub const SNAPSHOT_FILES: Release = Release::new(0, 8);
    /// Nodes list their keys of a small group, so that a change need not invalidate all of it.
    pub const SMALL_GROUP_LISTS: Release = Release::new(0, 10);
    /// A change can name the keys with a list, a range or any spelling of a capture.
    pub const FOLDED_CAPTURES: Release = Release::new(0, 10);
    /// A slot waits for the node that has its last copy.
    pub const LAST_COPY_WAIT: Release = Release::new(0, 11);
    /// Members announce their settings, and compare their databases.
    pub const MEMBER_SETTINGS: Release = Release::new(0, 11);
    /// `--tables` holds back a new table whose keys clients already use.
    pub const HELD_TABLES: Release = Release::new(0, 11);
    /// Owners send their time of day to their replicas.
    pub const OWNER_CLOCKS: Release = Release::new(0, 11);
    /// A full sync sends a huge value in pieces.
    pub const SYNC_IN_PIECES: Release = Release::new(0, 11);
    /// The triggers of the `notify` feed write to a change table.
    pub const CHANGE_TABLE: Release = Release::new(0, 12);
    /// The feed leader reports its progress, by which nodes limit the age of values.
    pub const STALENESS_LIMIT: Release = Release::new(0, 12);
    /// `forebay groups verify` compares the keys of all nodes with the database.
    pub const GROUPS_VERIFY: Release = Release::new(0, 12);
    /// Groups belong to named sets, and have a history.
    pub const NAMED_SETS: Release = Release::new(0, 13);
    /// A group can have a key with an array, and `as = "rows"`.
    pub const QUERY_GROUPS: Release = Release::new(0, 13);
    /// `FOREBAY.SYNC` suspends a group that the feed cannot follow.
    pub const SUSPENDED_GROUPS: Release = Release::new(0, 13);
    /// A pending write names the owners whose writes it includes.
    pub const JOURNAL_SOURCES: Release = Release::new(0, 14);
    /// The feed leader announces its database server, and the other nodes leave the former one.
    pub const FOLLOWED_SERVER: Release = Release::new(0, 15);
    /// A feed gives its objects in the database to a role that outlasts its login.
    pub const OBJECT_HANDOVER: Release = Release::new(0, 15);
    /// `forebay feed pause` removes the feeds' objects from the database for a while.
    pub const PAUSED_FEEDS: Release = Release::new(0, 15);
    /// The cluster learns the queries of `FOREBAY.QUERY`.
    pub const LEARNED_QUERIES: Release = Release::new(0, 15);
    /// Other nodes get copies of a slot whose planned nodes are shutting down.
    pub const STAND_INS: Release = Release::new(0, 15);
    /// Replicas acknowledge syncs of their append-only logs, and a failover may wait for these logs.
    pub const APPEND_ONLY_LOG: Release = Release::new(0, 15);
    /// Replicas that are behind catch up from a backlog, so owners may send their changes in batches.
    pub const BACKLOG: Release = Release::new(0, 15);
    /// A learned query can have a role, settings and result formats, as those of the Postgres port
    /// do.
    pub const POSTGRES_PORT: Release = Release::new(0, 16);
}

impl Release {
    /// The oldest release of Forebay. Its data opens, so a stored state can list members of it.
    pub const OLDEST: Release = Release::new(0, 1);

    /// The last two releases, whose running clusters upgrade directly to this one.
    pub const UPGRADE_SOURCES: [Release; 2] = [Release::new(0, 9), Release::new(0, 14)];

    /// The oldest release whose processes work with this one. A node uses its formats at any level.
    pub const OLDEST_PEER: Release = Release::UPGRADE_SOURCES[0];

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

    /// Rounds a level up to the next one that a running cluster may have. Stored data can have any.
    pub fn rounded_up(self) -> Release {
        Release::UPGRADE_SOURCES.into_iter().find(|source| *source >= self).unwrap_or(self)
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

    #[test]
    fn a_level_is_rounded_up_to_a_release_that_can_be_upgraded() {
        let rounded = ["0.1", "0.4", "0.9", "0.10", "0.13", "0.14", "0.15"].map(|it| Release::of(it).rounded_up());
        assert_eq!(rounded, ["0.9", "0.9", "0.9", "0.14", "0.14", "0.14", "0.15"].map(Release::of));
    }
}
