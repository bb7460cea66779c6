//! The errors of one group's loads, for the log and for status pages.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::load::LoadError;
use crate::logging::failures::{Failures, Report};
use crate::logging::text::{on_one_line, shown_key};
use crate::status::LastError;

/// The errors of one group. `queries` and `keys` leave out loads that failed because no database
/// could be queried: [`crate::targets`] logs these outages.
#[derive(Debug, Default)]
pub(crate) struct GroupErrors {
    /// Queries that failed for all their keys.
    queries: Failures,
    /// Single keys that failed. The log does not report the end of these failures, because the
    /// success of other keys says nothing about the failed ones.
    keys: Failures,
    /// The latest error that a caller got, for any reason.
    latest: Mutex<Option<(Instant, String)>>,
}

impl GroupErrors {
    /// Reports a query that failed for all its `keys` keys.
    pub(crate) fn query_failed(&self, group: &str, error: &LoadError, keys: usize) {
        if let Some(Report::Failing { failures }) = self.queries.failed(keys as u64, Instant::now()) {
            let reason = on_one_line(&error.reason());
            tracing::warn!(failed_loads = failures, "loads of group {group:?} fail: {reason}");
        }
    }

    pub(crate) fn query_succeeded(&self, group: &str) {
        if let Some(Report::Over { failures, lasted }) = self.queries.succeeded(Instant::now()) {
            tracing::info!(failed_loads = failures, "loads of group {group:?} succeed again after {lasted:.1?}");
        }
    }

    /// Reports a single key that failed, although the group's query works.
    pub(crate) fn key_failed(&self, group: &str, key: &[u8], error: &LoadError) {
        if let Some(Report::Failing { failures }) = self.keys.failed(1, Instant::now()) {
            let (key, reason) = (shown_key(key), on_one_line(&error.reason()));
            tracing::warn!(failed_loads = failures, "the load of key {key} of group {group:?} fails: {reason}");
        }
    }

    /// Remembers an error that a caller got.
    pub(crate) fn remember(&self, error: &LoadError) {
        *self.latest.lock() = Some((Instant::now(), error.reason()));
    }

    /// The time since the first of the consecutive failures of the group's queries. `None` after a
    /// success.
    pub(crate) fn failing_for(&self) -> Option<Duration> {
        self.queries.failing_for()
    }

    pub(crate) fn latest(&self) -> Option<LastError> {
        let latest = self.latest.lock();
        latest.as_ref().map(|(at, message)| LastError { ago: at.elapsed(), message: message.clone() })
    }
}
