//! The `notify` feed: triggers report changed rows by NOTIFY, and one node, the feed leader,
//! listens.
//!
//! Postgres keeps no notifications for a session that does not listen. So at each start and after
//! each interruption, the feed reports that changes may have been missed: a [`Gap`](super::Gap).

mod listen;
mod payload;
mod probe;
pub(super) mod triggers;

use super::address::Address;
use super::config::FeedConfig;
use super::handle::ChangeFeed;
use super::outlet::{GroupsWatch, Outlet};

/// Listens to the database at `url`.
///
/// # Errors
/// When the URL is invalid.
pub(super) fn follow(url: &str, config: FeedConfig, groups: GroupsWatch) -> Result<ChangeFeed, String> {
    let address = Address::parse(url, &config.name)?;
    Ok(Outlet::open(config, groups, |outlet| listen::run(address, outlet)))
}
