//! One connection to Postgres, for loads and writes.

use std::fmt;
use std::time::Duration;

use super::exchange::Progress;
use super::prepared::{Prepared, Statement};
use super::profile_settings::SessionSettings;
use super::writes::ClockReading;
use crate::connect::{Database, Purpose, Wire, classified};
use crate::endpoint::Reached;
use crate::session::SessionError;
use crate::sql::quoting::literal;

/// SQL cannot raise an error. So the prelude fails by using this word as the timeout, and the error
/// message repeats the word.
pub(super) const OTHER_SERVER: &str = "forebay_other_server";

/// An open connection.
pub struct PostgresSession {
    pub(super) wire: Wire,
    /// The time limit of each statement, unless an exchange has a shorter one.
    pub(super) timeout: Duration,
    /// Sets the statement timeout to `$1`, and applies the other settings, for one transaction. It
    /// returns no row.
    pub(super) prelude: Statement,
    pub(crate) settings: SessionSettings,
    /// `None` if a pooler may share the session. Otherwise the session itself has the settings.
    pub(super) prepared: Option<Prepared>,
    /// The exchange whose replies are not all read.
    pub(super) progress: Option<Progress>,
    /// The latest reading of the database's clock, for the deadlines of writes.
    pub(super) clock: Option<ClockReading>,
    /// True if the server was a standby when the connection was opened. A standby's snapshot may
    /// not show which of the latest transactions it sees, so these count as unseen. After a
    /// promotion, the connection still applies this rule. So at worst a current value counts as
    /// outdated, and is not stored.
    pub(crate) of_standby: bool,
    /// True if the session is read-only without a switchover: on a standby, or by a setting of its role.
    is_always_read_only: bool,
    /// The server at the login, unless it was a standby.
    pub(crate) reached: Option<Reached>,
    /// True if a pooler has sent an exchange to another primary, where the prelude has stopped it.
    pub(crate) has_moved: bool,
}

/// Opens the connections to one database.
#[derive(Debug)]
pub(crate) struct PostgresConnector {
    pub(crate) database: Database,
    /// The time limit of each statement.
    pub(crate) timeout: Duration,
}

impl PostgresConnector {
    /// Reads a `postgres://` URL. `timeout` limits each statement.
    pub(crate) fn parse(url: &str, timeout: Duration) -> Result<Self, String> {
        Ok(PostgresConnector { database: Database::parse(url)?, timeout })
    }
}

impl PostgresSession {
    pub(crate) async fn connect(connector: &PostgresConnector, purpose: Purpose<'_>) -> Result<Self, SessionError> {
        let mut login = connector.database.log_in(purpose).await?;
        let (server, timeout, reached) = (login.server, connector.timeout, login.reached.take());
        let prelude = prelude(&login.settings, (server.is_proxied && !server.is_standby).then_some(&login.started));
        let mut settings = SessionSettings::default();
        if !server.is_proxied {
            settings = SessionSettings::keeping(login.settings.clone());
            login.configure(&[("statement_timeout", milliseconds(timeout))]).await.map_err(classified)?;
        }
        Ok(PostgresSession {
            wire: login.into_wire(),
            timeout,
            prelude,
            settings,
            prepared: (!server.is_proxied).then(Prepared::default),
            progress: None,
            clock: None,
            of_standby: server.is_standby,
            is_always_read_only: server.is_standby || server.is_read_only && !server.is_read_only_for_all,
            reached,
            has_moved: false,
        })
    }

    /// False if an exchange was given up before its end. Then the connection must be closed.
    pub(crate) fn is_ready(&self) -> bool {
        self.progress.is_none() && !self.has_moved
    }

    /// Without prepared statements, each exchange begins with the prelude.
    pub(crate) fn make_read_only(&mut self) {
        let read_only = "pg_catalog.set_config('transaction_read_only', 'on', true) IS NULL";
        (self.prelude, self.prepared) = (Statement::new(format!("{} OR {read_only}", self.prelude.sql)), None);
    }

    pub(crate) async fn ping(&mut self) -> Result<(), SessionError> {
        Ok(self.exchange(&[]).await.map(drop)?)
    }

    pub(crate) async fn is_demoted(&mut self) -> Result<bool, SessionError> {
        Ok(!self.is_always_read_only && self.wire.query("SHOW default_transaction_read_only").await? == ["on"])
    }

    pub async fn close(self) {
        self.wire.close().await;
    }
}

impl fmt::Debug for PostgresSession {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("PostgresSession").field("of_standby", &self.of_standby).finish_non_exhaustive()
    }
}

/// A value for `statement_timeout`, for which 0 would mean no limit.
pub(super) fn milliseconds(time: Duration) -> String {
    time.as_millis().max(1).to_string()
}

/// With `started`, the prelude fails at a primary that has started at another time.
fn prelude(settings: &[(&str, String)], started: Option<&str>) -> Statement {
    let set = |name: &str, value: &str| format!("pg_catalog.set_config('{name}', {value}, true) IS NULL");
    let others: String = settings.iter().map(|(name, value)| format!(" OR {}", set(name, &literal(value)))).collect();
    let timeout = started.map_or("$1".to_owned(), |started| {
        format!(
            "CASE WHEN pg_catalog.pg_is_in_recovery() OR pg_catalog.timestamptz_send(pg_catalog.pg_postmaster_start_time()) \
             OPERATOR(pg_catalog.=) pg_catalog.decode({}, 'hex') THEN $1 ELSE '{OTHER_SERVER}' END",
            literal(started)
        )
    });
    Statement::new(format!("SELECT WHERE {}{others}", set("statement_timeout", &timeout)))
}
