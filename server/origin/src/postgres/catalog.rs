//! A connection of sqlx for questions about the catalog.

use std::time::Duration;

use serde::de::DeserializeOwned;
use sqlx::postgres::{PgConnection, PgDatabaseError, PgRow};
use sqlx::{AssertSqlSafe, Connection, Executor, Row};

use crate::connect::{Database, Purpose, Reported, classified};
use crate::logging::text::shortened;
use crate::session::SessionError;
use crate::sql::quoting::literal;
use crate::sql::search_path::USE_OWN_PATH;

/// An open connection. Each call is one message of the simple protocol and one transaction, so that
/// it works through any pooler. Its statements have Forebay's [own search path](crate::sql::search_path).
#[derive(Debug)]
pub struct Catalog {
    connection: PgConnection,
    /// The first statements of each message. They set the statement timeout and the other settings
    /// for the message's transaction, and return no rows.
    prelude: String,
}

impl Catalog {
    /// Connects to the primary. `timeout` limits the login and each statement.
    pub async fn connect(url: &str, timeout: Duration) -> Result<Self, SessionError> {
        let database = Database::parse(url).map_err(|problem| SessionError::unfit(problem, ""))?;
        let login = database.log_in(Purpose::primary(timeout)).await.map_err(classified)?;
        let set = |(name, value): &(&str, String)| {
            format!("SELECT WHERE pg_catalog.set_config('{name}', {}, true) IS NULL; ", literal(value))
        };
        let settings: String = login.settings.iter().map(set).collect();
        let prelude =
            format!("SET LOCAL statement_timeout = {}; {settings}{USE_OWN_PATH}; ", timeout.as_millis().max(1));
        Ok(Catalog { connection: login.into_connection(0).await?, prelude })
    }

    /// Adds statements to the start of each message. They must return no rows.
    pub fn with(self, settings: &str) -> Self {
        Catalog { prelude: self.prelude + settings, ..self }
    }

    /// The rows of all statements.
    pub async fn rows(&mut self, sql: &str) -> Result<Vec<PgRow>, SessionError> {
        self.send(format!("{}{sql}", self.prelude)).await
    }

    /// The JSON in the last row of the statements.
    pub async fn json<T: DeserializeOwned>(&mut self, sql: &str) -> Result<T, SessionError> {
        json_in(&self.rows(sql).await?)
    }

    /// As [`Self::json`], for statements whose changes are undone.
    pub async fn json_and_roll_back<T: DeserializeOwned>(&mut self, sql: &str) -> Result<T, SessionError> {
        let rows = self.send(format!("BEGIN READ WRITE; {}{sql}; ROLLBACK", self.prelude)).await;
        if rows.is_err() {
            // If this fails, the connection is gone, and its transaction with it.
            let _ended = self.send("ROLLBACK".to_owned()).await;
        }
        json_in(&rows?)
    }

    async fn send(&mut self, message: String) -> Result<Vec<PgRow>, SessionError> {
        self.connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(message))).await.map_err(session_error)
    }

    pub async fn close(self) {
        // The connection is gone in any case.
        let _closed = self.connection.close().await;
    }
}

fn json_in<T: DeserializeOwned>(rows: &[PgRow]) -> Result<T, SessionError> {
    let row = rows.last().ok_or_else(|| SessionError::unfit("the database returned no row", ""))?;
    let text: &str = row.try_get_unchecked(0).map_err(session_error)?;
    serde_json::from_str(text).map_err(|error| SessionError::unfit(error.to_string(), ""))
}

/// Classifies an error of sqlx by its cause.
pub fn session_error(error: sqlx::Error) -> SessionError {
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
