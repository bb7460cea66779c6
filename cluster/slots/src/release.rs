//! Releases of Forebay. They tell which formats a node can read.

use std::fmt;

/// The first two numbers of a version, which name its format: 0.9 for version 0.9.1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Release {
    major: u32,
    minor: u32,
}

impl Release {
    /// The oldest release of Forebay. Its data opens, so a stored state can list members of it.
    pub const OLDEST: Release = Release::new(0, 1);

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
