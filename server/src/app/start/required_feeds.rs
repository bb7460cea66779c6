//! `--feed-required`: a node starts only if its change feeds can run.

use std::time::Instant;

use forebay_advisor::{examine, with_feeds};
use forebay_feed::try_feeds;
use forebay_origin::{Diagnostic, GroupConfig};
use tracing::warn;

use super::error::StartError;
use super::tables::{DATABASE_WAIT, RETRY_INTERVAL};
use crate::app::config::Config;

/// Checks the feeds of the configuration's groups as `forebay check` does, if they are required.
/// Waits for a database that does not answer yet.
///
/// # Errors
/// When the database does not answer in time, or when the check finds errors.
pub(crate) async fn check(config: &Config) -> Result<(), StartError> {
    let needs_feed = |group: &GroupConfig| group.change_feed().is_some() || group.leaves_feed_open();
    let is_needed = config.groups.iter().any(needs_feed);
    let Some(origin) = config.origin.as_ref().filter(|origin| origin.is_feed_required && is_needed) else {
        return Ok(());
    };
    let attempt = || async {
        let (mut groups, _logged_later) = with_feeds(origin, config.groups.clone()).await;
        groups.retain(|group| group.change_feed().is_some());
        (examine(origin.clone(), groups.clone()).await, groups)
    };
    let began = Instant::now();
    let (mut checked, mut groups) = attempt().await;
    if let Some(diagnostic) = &checked.primary_unreachable {
        warn!("--feed-required waits up to {DATABASE_WAIT:?} for the database: {}", diagnostic.problem);
    }
    while checked.primary_unreachable.is_some() && began.elapsed() < DATABASE_WAIT {
        tokio::time::sleep(RETRY_INTERVAL).await;
        (checked, groups) = attempt().await;
    }
    let mut diagnostics: Vec<Diagnostic> = checked.primary_unreachable.into_iter().chain(checked.diagnostics).collect();
    if diagnostics.is_empty() {
        diagnostics.extend(try_feeds(origin, &groups).await);
    }
    if diagnostics.is_empty() {
        return Ok(());
    }
    let hint = "solve the problems above; without this setting, the node starts and limits the lifetime of entries";
    diagnostics.push(Diagnostic::unplaced("--feed-required", "the change feeds cannot run", hint));
    Err(StartError::Diagnostics(diagnostics))
}
