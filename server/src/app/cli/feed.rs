//! `forebay feed`: lists or removes the objects that change feeds have created in a database.

use std::fmt;

use forebay_feed::{FeedObject, FootprintError, Inventory, ListedSlot, list_feed_objects, remove_feed_objects};

use crate::app::config::{Config, FeedAction};

/// The result of the command.
pub struct Report {
    action: FeedAction,
    name: String,
    inventory: Inventory,
}

/// The reason why the command has not done all of its work.
#[derive(Debug, thiserror::Error)]
pub enum FeedCommandError {
    #[error("error: no database is given\n  hint: give --origin postgres://…")]
    NoOrigin,
    #[error("error: the database cannot be read: {0}\n  hint: is it up, and are host, port, user and password right?")]
    Database(#[from] FootprintError),
    #[error(
        "error: a node uses these objects, and would create them again, so nothing was removed\n  \
         hint: stop all nodes first, or take invalidated_by out of their groups"
    )]
    InUse,
    #[error(
        "error: some objects stay in the database\n  hint: if a table was in use, try again. Otherwise let their owner, or a superuser, run: {0}"
    )]
    Refused(String),
}

/// Runs the action at the origin of `config`.
///
/// # Errors
/// When there is no origin, or it does not answer.
pub async fn run(action: FeedAction, config: &Config) -> Result<Report, FeedCommandError> {
    let origin = config.origin.as_ref().ok_or(FeedCommandError::NoOrigin)?;
    let inventory = match action {
        FeedAction::List => list_feed_objects(origin).await?,
        FeedAction::Remove => remove_feed_objects(origin).await?,
    };
    Ok(Report { action, name: origin.feed_name.clone(), inventory })
}

impl Report {
    /// The reason why objects stay that the command should have removed.
    pub fn failure(&self) -> Option<FeedCommandError> {
        if self.action == FeedAction::Remove && self.inventory.is_in_use {
            return Some(FeedCommandError::InUse);
        }
        let refused = self.inventory.objects.iter().filter(|object| object.refusal.is_some());
        let statements: Vec<String> = refused.map(|object| format!("{};", object.removal)).collect();
        (!statements.is_empty()).then(|| FeedCommandError::Refused(statements.join(" ")))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inventory { objects, other_slots, kept, is_in_use } = &self.inventory;
        if objects.is_empty() && kept.is_empty() {
            writeln!(out, "the database has no objects of the feed name {}", self.name)?;
        }
        for FeedObject { description, refusal, .. } in objects {
            match (refusal, self.action) {
                (Some(refusal), _) => writeln!(out, "not removed: {description}: {}", refusal.message)?,
                (None, _) if *is_in_use => writeln!(out, "in use: {description}")?,
                (None, FeedAction::Remove) => writeln!(out, "removed: {description}")?,
                (None, FeedAction::List) => writeln!(out, "not in use: {description}")?,
            }
        }
        for description in kept {
            writeln!(out, "kept: {description}")?;
        }
        for ListedSlot { name, database, is_active, retained, .. } in other_slots {
            let reader = if *is_active { "a reader" } else { "no reader" };
            writeln!(
                out,
                "of another feed: replication slot {name} in the database {database}, which has {reader} and keeps \
                 {retained} bytes of the write-ahead log"
            )?;
        }
        Ok(())
    }
}
