//! A connection of sqlx for questions about the catalog.

use std::time::Duration;

use sqlx::postgres::{PgConnection, PgDatabaseError, PgRow};
use sqlx::{AssertSqlSafe, Connection, Executor};

use crate::connect::{Login, Reported};
use crate::invalidation::literal;
use crate::log_text::shortened;
use crate::session::SessionError;

/// An open connection. Each call is one message of the simple protocol and one transaction, so that
/// it works through any pooler.
#[derive(Debug)]
pub(crate) struct Catalog {
    connection: PgConnection,
    /// The first statements of each message. They set the statement timeout and the other settings
    /// for the message's transaction, and return no rows.
    prelude: String,
}

impl Catalog {
    /// `timeout` limits each statement.
    pub(crate) async fn of(login: Login, timeout: Duration) -> Result<Self, SessionError> {
        let set = |(name, value): &(&str, String)| {
            format!("SELECT WHERE pg_catalog.set_config('{name}', {}, true) IS NULL; ", literal(value))
        };
        let settings: String = login.settings.iter().map(set).collect();
        let prelude = format!("SET LOCAL statement_timeout = {}; {settings}", timeout.as_millis().max(1));
        Ok(Catalog { connection: login.into_connection(0).await?, prelude })
    }

    /// The rows of all statements.
    pub(crate) async fn rows(&mut self, sql: &str) -> Result<Vec<PgRow>, SessionError> {
        let message = sqlx::raw_sql(AssertSqlSafe(format!("{}{sql}", self.prelude)));
        self.connection.fetch_all(message).await.map_err(session_error)
    }

    pub(crate) async fn close(self) {
        // The connection is gone in any case.
        let _closed = self.connection.close().await;
    }
}

/// Classifies an error of sqlx by its cause.
pub(crate) fn session_error(error: sqlx::Error) -> SessionError {
    match &error {
        sqlx::Error::Database(database) => {
            let hint = database.try_downcast_ref::<PgDatabaseError>().and_then(PgDatabaseError::hint);
            let reported = Reported {
                code: database.code().unwrap_or_default().into_owned(),
                message: shortened(database.message()).into_owned(),
                hint: hint.unwrap_or_default().to_owned(),
                ..Reported::default()
            };
            reported.classified()
        }
        sqlx::Error::ColumnDecode { .. } | sqlx::Error::Decode(_) | sqlx::Error::ColumnIndexOutOfBounds { .. } => {
            SessionError::unfit(error.to_string(), "")
        }
        sqlx::Error::Io(io) => SessionError::Unreachable(io.to_string()),
        _ => SessionError::Unreachable(error.to_string()),
    }
}
