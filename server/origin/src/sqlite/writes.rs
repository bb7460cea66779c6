//! Writes to SQLite. SQLite runs in this process, so a statement for each write costs no round
//! trip. Many writes share a transaction.

use std::time::Instant;

use sqlx::{AssertSqlSafe, Executor, SqlSafeStr, SqlStr};

use super::{SqliteSession, integer, primary_code, session_error};
use crate::session::{SessionError, SettingError};
use crate::sql::placeholder::Query;
use crate::write::plan::{Failure, PreparedWrite, WriteQueries};
use crate::write::{WriteError, Written};

/// Errors that a retry would not solve, by their primary result codes: 18 too big, 19 a constraint,
/// 20 a type mismatch.
const REFUSED: [u32; 3] = [18, 19, 20];

/// A group's statements for writes, as they are sent.
#[derive(Debug)]
pub(crate) struct SqliteWrites {
    /// The number of captures (variable parts) in a key. The value is the parameter after them.
    captures: usize,
    save: Option<Statement>,
    remove: Option<Statement>,
}

#[derive(Debug)]
struct Statement {
    sql: SqlStr,
    parameters: Vec<usize>,
}

impl SqliteWrites {
    /// The error of a write that cannot be sent, because a capture is not text.
    pub(crate) fn refuses(&self, write: &PreparedWrite) -> Option<WriteError> {
        let captures = (1..=self.captures).map(|number| write.parameter(number, self.captures));
        let is_unfit = |capture: &[u8]| std::str::from_utf8(capture).is_err() || capture.contains(&0);
        captures.into_iter().any(is_unfit).then(|| WriteError::refused("", "a capture of the key is not a text"))
    }
}

impl SqliteSession {
    /// Prepares a group's statements for writes.
    pub(crate) async fn plan_writes(&mut self, queries: &WriteQueries) -> Result<SqliteWrites, SettingError> {
        let save = self.plan_write(queries.save.as_ref()).await.map_err(|error| ("save", error))?;
        let remove = self.plan_write(queries.remove.as_ref()).await.map_err(|error| ("remove", error))?;
        Ok(SqliteWrites { captures: queries.captures, save, remove })
    }

    async fn plan_write(&mut self, query: Option<&Query>) -> Result<Option<Statement>, SessionError> {
        let Some(query) = query else { return Ok(None) };
        let parameters = query.used();
        let numbered = query.replace(|number| format!("?{}", parameters.partition_point(|p| *p < number) + 1));
        let sql = AssertSqlSafe(numbered).into_sql_str();
        self.connection.prepare(sql.clone()).await.map_err(session_error)?;
        Ok(Some(Statement { sql, parameters }))
    }

    /// Makes the writes in one transaction. If `each_by_itself` is true, a refused write does not
    /// affect the others.
    pub(crate) async fn write(
        &mut self,
        plan: &SqliteWrites,
        writes: &[PreparedWrite],
        each_by_itself: bool,
        until: Instant,
    ) -> Result<Vec<Result<Written, WriteError>>, Failure> {
        self.follow_file().await.map_err(|error| Failure::try_again(&error.to_string()))?;
        self.clock.set(Some(until));
        let written = self.write_each(plan, writes, each_by_itself).await;
        self.clock.set(None);
        if written.is_err() {
            // ROLLBACK fails if the error has already ended the transaction.
            let _none = self.connection.execute("ROLLBACK").await;
        }
        written
    }

    async fn write_each(
        &mut self,
        plan: &SqliteWrites,
        writes: &[PreparedWrite],
        each_by_itself: bool,
    ) -> Result<Vec<Result<Written, WriteError>>, Failure> {
        self.run("BEGIN IMMEDIATE").await?;
        let mut results = Vec::with_capacity(writes.len());
        for write in writes {
            if each_by_itself {
                self.run("SAVEPOINT forebay_write").await?;
            }
            match self.write_one(plan, write).await {
                Ok(rows) => results.push(Ok(Written { xid: None, snapshot: None, rows, is_mixed: writes.len() > 1 })),
                Err(Failure { error: error @ WriteError::Refused { .. }, .. }) if each_by_itself => {
                    self.run("ROLLBACK TO forebay_write").await?;
                    results.push(Err(error));
                }
                Err(failure) => return Err(failure),
            }
            if each_by_itself {
                self.run("RELEASE forebay_write").await?;
            }
        }
        self.run("COMMIT").await?;
        Ok(results)
    }

    async fn write_one(&mut self, plan: &SqliteWrites, write: &PreparedWrite) -> Result<u64, Failure> {
        let statement = if write.value.is_some() { &plan.save } else { &plan.remove };
        let Some(statement) = statement else { return Ok(0) };
        let mut query = sqlx::query(statement.sql.clone());
        for number in &statement.parameters {
            let value = write.parameter(*number, plan.captures);
            query = match std::str::from_utf8(value).ok().filter(|text| !text.contains('\0')) {
                // An integer capture is bound as an integer, as in loads. In a column without a
                // type, the text '7' would differ from the integer 7. For a TEXT column, SQLite
                // converts the integer to text.
                Some(text) => match integer(text).filter(|_| *number <= plan.captures) {
                    Some(integer) => query.bind(integer),
                    None => query.bind(text.to_owned()),
                },
                None => query.bind(value.to_vec()),
            };
        }
        let done = query.execute(&mut self.connection).await.map_err(write_failure)?;
        Ok(done.rows_affected())
    }

    async fn run(&mut self, sql: &'static str) -> Result<(), Failure> {
        self.connection.execute(sql).await.map(drop).map_err(write_failure)
    }
}

/// Classifies the error of a write. A statement or COMMIT that failed has committed nothing.
fn write_failure(error: sqlx::Error) -> Failure {
    let sqlx::Error::Database(database) = &error else {
        return Failure { is_broken: true, ..Failure::try_again(&error.to_string()) };
    };
    let code = database.code().unwrap_or_default();
    if REFUSED.contains(&primary_code(&code)) {
        Failure::refused(&code, database.message())
    } else {
        Failure::try_again(database.message())
    }
}
