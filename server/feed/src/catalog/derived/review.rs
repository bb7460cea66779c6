//! Finds the groups that can find no row.

use forebay_origin::internals::SessionError;
use forebay_origin::{Diagnostic, GroupConfig};
use futures_util::future::BoxFuture;

use super::analyzer::QueryAnalyzer;
use super::deriver::is_passing;
use super::rules::hides_all_rows;

/// Reviews the groups at the primary. A query that the database refuses is left to the other checks.
/// Only the queries of the groups for which `is_wanted` holds are analysed.
///
/// # Errors
/// When the primary does not answer, or a table is locked.
pub fn review<'a>(
    url: &'a str,
    groups: &'a [GroupConfig],
    is_wanted: fn(&GroupConfig) -> bool,
) -> BoxFuture<'a, Result<Vec<Diagnostic>, SessionError>> {
    Box::pin(async move {
        let mut findings = Vec::new();
        if url.starts_with("sqlite:") {
            return Ok(findings);
        }
        // The feeds report this for their derived rules, and a plain table hides no rows.
        let is_derived = |group: &GroupConfig| group.is_auto && group.change_feed().is_some();
        let groups: Vec<&GroupConfig> = groups
            .iter()
            .filter(|group| (!group.kind.is_of_table() || group.is_secured) && !is_derived(group) && is_wanted(group))
            .collect();
        if groups.is_empty() {
            return Ok(findings);
        }
        let mut analyzer = QueryAnalyzer::connect(url).await?;
        for group in groups {
            let walked = match analyzer.walk(group).await {
                Ok(walked) => walked,
                Err(error) if is_passing(&error) => return Err(error),
                Err(_) => continue,
            };
            findings.extend(walked.hidden.iter().map(|table| hides_all_rows(group, table)));
        }
        analyzer.close().await;
        Ok(findings)
    })
}
