//! The `wal` feed: reads Postgres' write-ahead log through a logical replication slot with the
//! `pgoutput` plugin.
//!
//! | module | content |
//! |---|---|
//! | `follow` | connects, and reconnects after errors |
//! | `prepare` | creates the publication and the slot |
//! | `continuity` | decides whether the slot has missed changes, and replaces it |
//! | `temporary` | a slot that ends with its session, and its way to the next feed leader |
//! | `pump`, `progress` | sends changes to the nodes, and reports confirmed positions to Postgres |
//! | `checks` | checks the server and the tables while the stream runs |
//! | `barrier`, `marks` | find the place of a moment in the log |
//! | `publication`, `published` | creates the publication, or returns the SQL for it |
//! | `slot`, `server` | queries about slots, and about the server |
//! | `trial` | starts the feed for a moment, for `forebay check` |
//! | `session` | the replication connection |
//! | `transaction`, `pgoutput` | from the stream's messages to the changes of each transaction |

mod barrier;
mod checks;
mod continuity;
mod follow;
mod large_row;
mod marks;
mod pgoutput;
mod prepare;
mod progress;
pub(crate) mod publication;
mod published;
mod pump;
pub(crate) mod server;
mod session;
pub(crate) mod slot;
pub(crate) mod temporary;
mod transaction;
pub(crate) mod trial;

use forebay_origin::GroupsWatch;

use crate::config::FeedConfig;
use crate::handle::ChangeFeed;
use crate::runtime::address::Address;
use crate::runtime::context::FeedContext;

/// Follows the log of the database at `url`.
///
/// # Errors
/// When the URL is invalid.
pub(crate) fn follow(url: &str, config: FeedConfig, groups: GroupsWatch) -> Result<ChangeFeed, String> {
    let address = Address::of_feed(url, &config)?;
    Ok(FeedContext::open(config, groups, |context| follow::run(address, context)))
}
