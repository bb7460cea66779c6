//! A database as its URL describes it, and the choice of one of its hosts.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::{FutureExt, TryFutureExt};
use parking_lot::Mutex;

use super::first_query::LastProbe;
use super::login::{Login, LoginError, Server};
use super::parameters::{Host, Parameters, SessionAttrs};
use super::settings::ResultSettings;
use super::timelines;
use crate::config::diagnostic::Diagnostic;
use crate::session::SessionError;

/// A Postgres database on one or more hosts.
#[derive(Debug)]
pub struct Database {
    parameters: Parameters,
    /// For each host: true if its last login got no answer in time. Such a host is tried last,
    /// because a load may have no time left for a further host.
    silent: Vec<AtomicBool>,
    last_probe: LastProbe,
    settings_at_standby: Mutex<Option<Arc<ResultSettings>>>,
}

/// The use of a connection.
#[derive(Debug, Clone, Copy)]
pub struct Purpose<'a> {
    /// The `application_name`. `None` leaves it to the URL.
    pub(super) name: Option<&'a str>,
    pub(super) replicates: bool,
    is_probe: bool,
    /// The kind of server if the URL names none.
    default: SessionAttrs,
    /// True if `default` applies even if the URL names a kind that need not be a primary.
    insists: bool,
    /// The time limit for each host, unless the URL has `connect_timeout`.
    pub(crate) timeout: Duration,
    /// The settings that a session at a read replica must have.
    pub(super) of_primary: Option<&'a ResultSettings>,
}

impl<'a> Purpose<'a> {
    /// Queries to `--origin`.
    pub(crate) fn primary(timeout: Duration) -> Self {
        let default = SessionAttrs::PreferPrimary;
        Purpose { name: None, replicates: false, is_probe: false, default, insists: false, timeout, of_primary: None }
    }

    /// Queries to `--origin-replica`.
    pub(crate) fn replica(timeout: Duration, of_primary: Option<&'a ResultSettings>) -> Self {
        Purpose { default: SessionAttrs::Any, of_primary, ..Purpose::primary(timeout) }
    }

    /// A login that only shows which server the URL leads to.
    pub(crate) fn probe(timeout: Duration) -> Self {
        Purpose { is_probe: true, ..Purpose::feed("forebay probe", timeout) }
    }

    /// Queries of a change feed, which works only at the primary.
    pub fn feed(name: &'a str, timeout: Duration) -> Self {
        Purpose { name: Some(name), insists: true, ..Purpose::primary(timeout) }
    }

    /// The stream of a replication slot.
    pub fn replication(name: &'a str, timeout: Duration) -> Self {
        Purpose { replicates: true, ..Purpose::feed(name, timeout) }
    }
}

impl Database {
    /// Reads a `postgres://` URL. Missing parts come from libpq's environment variables.
    pub fn parse(url: &str) -> Result<Self, String> {
        let parameters = Parameters::parse(url, &|name| std::env::var(name).ok())?;
        let silent = parameters.hosts.iter().map(|_| AtomicBool::new(false)).collect();
        Ok(Database { silent, parameters, last_probe: LastProbe::default(), settings_at_standby: Mutex::default() })
    }

    pub fn user(&self) -> &str {
        &self.parameters.user
    }

    /// True if its hosts are checked for a [former primary](timelines).
    pub(crate) fn has_several_hosts(&self) -> bool {
        self.parameters.hosts.len() > 1
    }

    /// Logs in at all hosts, because a former primary can come before the present one in the URL.
    pub(crate) async fn find_latest_timeline(&self, timeout: Duration) {
        let purpose = Purpose::feed("forebay probe", timeout);
        let hosts = self.parameters.hosts.iter().zip(&self.silent);
        for login in
            join_all(hosts.map(|(host, flag)| self.log_in_at(host, flag, &purpose))).await.into_iter().flatten()
        {
            login.close().await;
        }
    }

    /// The settings of the last login that has reached a standby.
    pub(crate) fn settings_at_standby(&self) -> Option<Arc<ResultSettings>> {
        self.settings_at_standby.lock().clone()
    }

    /// The most connections that the URL allows.
    pub(crate) fn connection_limit(&self) -> Option<u32> {
        self.parameters.connection_limit.map(NonZeroU32::get)
    }

    /// The parts of the URL that have no effect. `place` is the setting with the URL.
    pub(crate) fn warnings(&self, place: &str) -> Vec<Diagnostic> {
        self.parameters.warnings.iter().map(|found| Diagnostic::unplaced(place, &found.problem, &found.hint)).collect()
    }

    /// Logs in at the first host of the wanted kind.
    ///
    /// # Errors
    /// [`SessionError::Statement`] if a server has refused the login.
    pub fn log_in<'a>(&'a self, purpose: Purpose<'a>) -> BoxFuture<'a, Result<Login, SessionError>> {
        self.try_hosts(purpose).map_err(|failure| failure.error).boxed()
    }

    /// As [`Self::log_in`], but the error also tells whether any host has answered.
    pub(crate) fn try_hosts<'a>(&'a self, purpose: Purpose<'a>) -> BoxFuture<'a, Result<Login, LoginError>> {
        Box::pin(async move {
            let wanted = self.parameters.wanted.filter(|wanted| !purpose.insists || *wanted == SessionAttrs::Primary);
            let wanted = wanted.unwrap_or(purpose.default);
            let mut hosts: Vec<(&Host, &AtomicBool)> = self.parameters.hosts.iter().zip(&self.silent).collect();
            hosts.sort_by_cached_key(|(_, is_silent)| is_silent.load(Relaxed));
            let mut second_best: Option<Login> = None;
            let (mut errors, mut has_answered) = (Vec::new(), false);
            for (host, is_silent) in hosts {
                match self.log_in_at(host, is_silent, &purpose).await {
                    Ok(login) => match mismatch(wanted, login.server) {
                        None => return Ok(login),
                        Some(_) if matches!(wanted, SessionAttrs::PreferPrimary | SessionAttrs::PreferStandby) => {
                            // A read-only primary is better than a standby.
                            let is_better = |known: &Login| known.server.is_standby && !login.server.is_standby;
                            if second_best.as_ref().is_none_or(is_better) {
                                second_best = Some(login);
                            }
                        }
                        Some(kind) => {
                            let problem = format!("the server is {kind}, which target_session_attrs excludes");
                            errors.push((host, SessionError::Unreachable(problem)));
                        }
                    },
                    Err(failure) => {
                        has_answered |= failure.has_answered;
                        errors.push((host, failure.error));
                    }
                }
            }
            second_best.ok_or_else(|| LoginError { error: joined(errors), has_answered })
        })
    }

    async fn log_in_at(&self, host: &Host, flag: &AtomicBool, purpose: &Purpose<'_>) -> Result<Login, LoginError> {
        let limit = self.parameters.connect_timeout.unwrap_or(purpose.timeout);
        let mut silence = Silence { flag, is_silent: true };
        let last_probe = purpose.is_probe.then_some(&self.last_probe);
        let result = tokio::time::timeout(limit, self.log_in_checked(host, purpose, last_probe)).await;
        silence.is_silent = result.is_err();
        if let Ok(Ok(Login { reached: None, result_settings, .. })) = &result {
            *self.settings_at_standby.lock() = Some(Arc::clone(result_settings));
        }
        let late = || SessionError::Unreachable(format!("no answer within {limit:?}"));
        result.unwrap_or_else(|_| Err(LoginError { error: late(), has_answered: false }))
    }

    /// Refuses a former primary.
    async fn log_in_checked(
        &self,
        host: &Host,
        purpose: &Purpose<'_>,
        last_probe: Option<&LastProbe>,
    ) -> Result<Login, LoginError> {
        let mut login = Login::at(host, &self.parameters, purpose, last_probe).await?;
        if self.has_several_hosts() {
            let refused = |error| LoginError { error, has_answered: true };
            let row = if login.server.is_standby {
                Vec::new()
            } else {
                login.try_query(timelines::QUERY).await.map_err(refused)?
            };
            timelines::admit(host, &row).map_err(|reason| refused(SessionError::Unreachable(reason)))?;
        }
        Ok(login)
    }
}

/// Turns a refused login into [`SessionError::Unreachable`] if a later attempt may succeed. Class 08
/// is "connection exception", 53 "insufficient resources", and 57P "operator intervention".
pub fn classified(error: SessionError) -> SessionError {
    match error {
        SessionError::Statement { code, message, .. }
            if ["08", "53", "57P"].iter().any(|class| code.starts_with(class)) =>
        {
            SessionError::Unreachable(message)
        }
        other => other,
    }
}

/// Notes whether a host has answered. It does so on drop, because the caller may give up first.
struct Silence<'a> {
    flag: &'a AtomicBool,
    is_silent: bool,
}

impl Drop for Silence<'_> {
    fn drop(&mut self) {
        self.flag.store(self.is_silent, Relaxed);
    }
}

/// The kind of the server, if it is not the wanted one.
fn mismatch(wanted: SessionAttrs, server: Server) -> Option<&'static str> {
    match wanted {
        SessionAttrs::Any => None,
        SessionAttrs::ReadWrite => server.is_read_only.then_some("read-only"),
        SessionAttrs::ReadOnly => (!server.is_read_only).then_some("writable"),
        SessionAttrs::Primary => server.is_standby.then_some("a standby"),
        // After a switchover, the former primary may be running read-only.
        SessionAttrs::PreferPrimary => server.is_read_only_for_all.then_some("read-only"),
        SessionAttrs::Standby | SessionAttrs::PreferStandby => (!server.is_standby).then_some("a primary"),
    }
}

/// One error with the messages of all hosts. It has the SQLSTATE of the first refusal.
fn joined(mut errors: Vec<(&Host, SessionError)>) -> SessionError {
    if errors.len() == 1 {
        return errors.remove(0).1;
    }
    let message = errors.iter().map(|(host, error)| format!("{host}: {error}")).collect::<Vec<_>>().join("; ");
    match errors.into_iter().map(|(_, error)| error).find(|error| matches!(error, SessionError::Statement { .. })) {
        Some(SessionError::Statement { code, hint, .. }) => SessionError::Statement { code, message, hint },
        _ => SessionError::Unreachable(message),
    }
}
