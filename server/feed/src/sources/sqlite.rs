//! The feed `notify` for SQLite: triggers append the keys of changed rows to a *change table*, and
//! the feed leader polls that table.
//!
//! **Invariant.** *The first poll after a commit reports the commit's keys, or a gap for all groups.*
//!
//! 1. The feed checks its triggers, and reads the schema's version and the last change, in one
//!    transaction. Then it reports a gap, which covers all earlier commits. A new feed leader does
//!    the same, so it needs no checkpoint.
//! 2. While the schema keeps that version, the triggers are in place. They record the old row, the
//!    new row, and the rows that a REPLACE deletes, in the writer's own transaction.
//! 3. SQLite has one writer at a time, so changes are numbered in the order of the commits.
//! 4. Changes are pruned oldest first, and each has a random mark. If the last change that the feed
//!    has read is still there, no later one was pruned, and the file has not gone back in time.
//! 5. Without that change, with another version, or with another file, the feed returns to step 1.
//!
//! A change has no transaction id. It is visible before the feed reads it, so the key's owner only
//! has to remove the entry, and to reject the loads that are under way.
//!
//! | module | content |
//! |---|---|
//! | `follow` | the feed's task |
//! | `changes` | the change table |
//! | `triggers` | the SQL of the triggers; pure |
//! | `schema`, `catalog` | the tables, and the groups' rules for them |
//! | `objects` | creates, lists and removes the change table and the triggers |
//! | `database` | the connection, and the lock file of running feeds |

mod catalog;
mod changes;
mod database;
mod follow;
mod objects;
mod schema;
mod triggers;

pub(crate) use objects::{list_objects, remove_objects, remove_unused};

use forebay_origin::internals::SessionError;
use forebay_origin::{Diagnostic, Feed, GroupConfig, GroupsWatch, OriginConfig};

use crate::config::FeedConfig;
use crate::handle::ChangeFeed;
use crate::objects::examine::Examined;
use crate::runtime::context::{FeedContext, is_wanted};
use catalog::SqliteCatalog;
use database::SqliteDatabase;
use objects::Objects;

/// Follows the file at `url`.
pub(crate) fn follow(url: &str, config: FeedConfig, groups: GroupsWatch) -> ChangeFeed {
    let url = url.to_owned();
    FeedContext::open(config, groups, |context| follow::run(url, context))
}

/// The reason why `feed` cannot follow this SQLite origin.
pub(crate) fn obstacle(config: &OriginConfig, feed: Feed) -> Option<Diagnostic> {
    if feed != Feed::Notify {
        let hint = "write feed = \"notify\", which adds triggers and a table to the file; or use a ttl instead";
        return Some(Diagnostic::unplaced("feed", "SQLite does not report changes without triggers", hint));
    }
    let problem = "the feed cannot tell whether a replica of an SQLite file has a change yet";
    (!config.replicas.is_empty()).then(|| Diagnostic::unplaced("feed", problem, "leave --origin-replica out"))
}

/// Checks the groups' tables, and lists the missing SQL without running it.
pub(crate) async fn examine(config: &OriginConfig, groups: &[GroupConfig]) -> Result<Examined, SessionError> {
    let mut examined = Examined::default();
    for group in groups {
        let obstacle = group.change_feed().and_then(|feed| obstacle(config, feed));
        examined.diagnostics.extend(obstacle.map(|it| group.diagnostic("invalidated_by", it.problem, it.hint)));
    }
    if !is_wanted(groups, Feed::Notify) {
        return Ok(examined);
    }
    let mut database = SqliteDatabase::open(&config.url).await?;
    let note_catalog = SqliteCatalog::make(&mut database, groups).await?;
    let objects = Objects::look_up(&mut database, &config.feed_name).await?;
    let missing = objects.missing(&note_catalog.triggers(&config.feed_name))?;
    if missing.is_empty() {
        examined.done("the change table and the triggers of the feed \"notify\"");
    } else {
        examined.comment("the feed \"notify\" runs these statements itself if it may write to the file");
        examined.diagnostics.extend(database.refuses_writes().await.then(read_only));
    }
    for statement in &missing {
        examined.statement(statement);
    }
    examined.diagnostics.extend(note_catalog.catalog.diagnostics);
    (examined.advice, examined.derived) = (note_catalog.catalog.advice, note_catalog.catalog.derived);
    Ok(examined)
}

fn read_only() -> Diagnostic {
    let hint = "let Forebay write to the file, or run the SQL that `forebay check --sql` prints";
    Diagnostic::unplaced("feed", "the SQLite file lacks the feed's triggers, and is read-only", hint)
}
