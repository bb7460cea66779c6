//! Reviews the groups that a node serves, and keeps the findings for its reports.

use std::time::Duration;

use forebay_feed::review;
use forebay_origin::{Diagnostic, GroupConfig, GroupsWatch, Origin, OriginConfig};
use forebay_tasks::Tasks;
use tokio::sync::watch;

use crate::check::{self, feed_origin};
use crate::findings::GroupFindings;

/// The pause before a node tries the review again, while the primary cannot be reached.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The findings of the latest review.
#[derive(Debug, Default)]
pub struct Warnings(watch::Sender<Vec<Diagnostic>>);

impl Warnings {
    /// Starts the tasks that review the origin's URLs, and each version of its groups.
    pub fn watch(&self, origin: &Origin, tasks: &mut Tasks) {
        tasks.keep("origin-checks", origin.config(), feed_origin::warn);
        let state = (origin.config().clone(), origin.watch_groups(), self.0.clone());
        tasks.keep("origin-checks", &state, |(config, groups, found)| warn(config, groups, found));
    }

    /// The problems that the latest review has found in a group's `load` and `invalidated_by`.
    pub fn of(&self, group: &GroupConfig) -> Vec<Diagnostic> {
        self.0.borrow().iter().filter(|diagnostic| group.has_diagnostic(diagnostic)).cloned().collect()
    }

    /// The warnings about loads that lack an index.
    pub fn missing_indexes(&self) -> Vec<Diagnostic> {
        self.0.borrow().iter().filter(|diagnostic| !diagnostic.fix.is_empty()).cloned().collect()
    }
}

/// Logs the new findings for the first groups, and for each later version of them. `found` gets all.
async fn warn(config: OriginConfig, mut watch: GroupsWatch, found: watch::Sender<Vec<Diagnostic>>) {
    let mut findings = GroupFindings::default();
    loop {
        let all = Vec::from_iter(watch.borrow_and_update().iter().filter(|group| group.kind.is_declared()).cloned());
        let groups = findings.due(&all);
        let is_wanted = |group: &GroupConfig| group.change_feed().is_some() || group.is_secured;
        let Ok(warnings) = review(&config.url, &groups, is_wanted).await else {
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        };
        let diagnostics = [warnings, check::scans(&config, &groups).await].concat();
        for diagnostic in diagnostics.iter().filter(|diagnostic| !found.borrow().contains(diagnostic)) {
            tracing::warn!("{}", diagnostic.as_log_line());
        }
        findings.record(groups, diagnostics);
        found.send_replace(findings.all());
        if watch.changed().await.is_err() {
            return;
        }
    }
}
