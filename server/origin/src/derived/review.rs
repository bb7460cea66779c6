//! Finds the groups whose old values can stay, and those that can find no row.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::analyst::Analyst;
use super::deriver::is_passing;
use super::lists::{self, Findings};
use super::rules::hides_all_rows;
use crate::check;
use crate::config::OriginConfig;
use crate::config::fault::Fault;
use crate::feed::GroupsWatch;
use crate::group::{GroupConfig, WriteStrategy};
use crate::session::SessionError;

/// The pause before a node tries the review again, while the primary cannot be reached.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Reviews the groups at the primary. A query that the database refuses is left to the other checks.
/// Only the queries of the groups for which `is_wanted` holds are analysed.
///
/// # Errors
/// When the primary does not answer, or a table is locked.
pub(crate) async fn review(
    url: &str,
    groups: &[GroupConfig],
    is_wanted: fn(&GroupConfig) -> bool,
) -> Result<Findings, SessionError> {
    let mut findings = Findings::default();
    if url.starts_with("sqlite:") {
        return Ok(findings);
    }
    // With a write strategy, all changes of the rows may pass through the cache.
    let never_ends =
        |it: &&GroupConfig| it.change_feed().is_none() && it.ttl.is_none() && it.write == WriteStrategy::None;
    findings.warnings.extend(groups.iter().filter(never_ends).map(|group| {
        let problem = "the group has neither `invalidated_by` nor `ttl`, so a value stays cached when its rows change";
        group.fault("invalidated_by", problem, "write invalidated_by = \"auto\", or set a `ttl`")
    }));
    // The feeds analyse their own groups, and the list of a plain table is complete.
    let groups: Vec<&GroupConfig> = groups
        .iter()
        .filter(|group| (!group.is_of_table || group.is_secured) && !group.is_auto && is_wanted(group))
        .collect();
    if groups.is_empty() {
        return Ok(findings);
    }
    let mut analyst = Analyst::connect(url).await?;
    for group in groups {
        let walked = match analyst.walk(group).await {
            Ok(walked) => walked,
            Err(error) if is_passing(&error) => return Err(error),
            Err(_) => continue,
        };
        if !group.invalidated_by.is_empty() {
            lists::compare(group, &walked, &mut findings);
        }
        findings.warnings.extend(walked.hidden.iter().map(|table| hides_all_rows(group, table)));
    }
    analyst.close().await;
    Ok(findings)
}

/// Logs the new findings for the first groups, and for each later version of them. `found` gets all.
pub(crate) async fn warn(config: OriginConfig, mut watch: GroupsWatch, found: watch::Sender<Vec<Fault>>) {
    loop {
        let groups = Arc::clone(&watch.borrow_and_update());
        let is_wanted = |group: &GroupConfig| group.change_feed().is_some() || group.is_secured;
        let Ok(Findings { other_spellings, warnings }) = review(&config.url, &groups, is_wanted).await else {
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        let faults = [other_spellings, warnings, check::scans(&config, &groups).await].concat();
        for fault in faults.iter().filter(|fault| !found.borrow().contains(fault)) {
            tracing::warn!("{}", fault.as_log_line());
        }
        found.send_replace(faults);
        if watch.changed().await.is_err() {
            return;
        }
    }
}
