//! A group's statements for writes to any kind of database, and the errors of a write.

use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::postgres::PostgresWrites;
use crate::session::{MatchedKey, SessionError};
use crate::sql::placeholder::Query;
use crate::sqlite::SqliteWrites;
use crate::write::{Obstacle, WriteError, Written};

/// A group's statements for writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WriteQueries {
    pub(crate) save: Option<Query>,
    pub(crate) remove: Option<Query>,
    /// The number of captures (variable parts) in a key. The value is the parameter after them.
    pub(crate) captures: usize,
}

/// The statements, prepared by the database.
#[derive(Debug)]
pub(crate) enum WritePlan {
    Postgres(Box<PostgresWrites>),
    Sqlite(SqliteWrites),
    Model,
}

/// A write that is ready to be sent.
#[derive(Debug, Clone)]
pub(crate) struct PreparedWrite {
    pub(crate) matched: MatchedKey,
    /// `None` removes the row.
    pub(crate) value: Option<Bytes>,
    /// The fields or members that get a value.
    pub(crate) set_fields: Vec<Bytes>,
    /// True if the key must have a value afterwards, and the statement reports its rows.
    pub(crate) leaves_value: bool,
}

/// The time limits of a batch.
#[derive(Debug, Clone, Copy)]
pub(crate) struct WriteLimits {
    /// The database ends the batch by this time.
    pub(crate) until: Instant,
    /// The time for which the writes together may wait for locks. If it is set, a write that gets
    /// no lock does not stop the others.
    pub(crate) lock_wait: Option<Duration>,
    /// Set for a [shared transaction](super::shared): the time limit of each statement.
    pub(crate) statement_time: Option<Duration>,
}

/// The writes of a shared transaction, which is committed.
#[derive(Debug, Default)]
pub(crate) struct SharedCommit {
    pub(crate) written: Vec<Written>,
    /// True if the writes would have been faster side by side.
    pub(crate) is_slow: bool,
}

/// The error of a whole batch of writes. No write of the batch is known to be committed.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) error: WriteError,
    /// True if the connection cannot be used again.
    pub(crate) is_broken: bool,
    /// True if the writes may succeed at once with a new plan.
    pub(crate) is_outdated: bool,
    /// True if the server refuses all writes or is not that of the login, so that another connection may succeed.
    pub(crate) needs_new_connection: bool,
}

impl WritePlan {
    /// The error of a write that cannot be sent. `None` if it can be sent.
    pub(crate) fn refuses(&self, write: &PreparedWrite) -> Option<WriteError> {
        match self {
            WritePlan::Postgres(plan) => plan.refuses(write),
            WritePlan::Sqlite(plan) => plan.refuses(write),
            WritePlan::Model => None,
        }
    }

    /// False if each write needs a transaction of its own.
    pub(crate) fn takes_batches(&self) -> bool {
        match self {
            WritePlan::Postgres(plan) => plan.takes_batches,
            WritePlan::Sqlite(_) | WritePlan::Model => true,
        }
    }
}

impl PreparedWrite {
    pub(super) fn weight(&self) -> usize {
        self.matched.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }

    /// Parameter `number` of the statement. The parameter after the captures is the value.
    pub(crate) fn parameter(&self, number: usize, captures: usize) -> &[u8] {
        match &self.value {
            Some(value) if number > captures => value,
            _ => self.matched.parameter(number),
        }
    }
}

impl Failure {
    /// An error before the write was sent. It is about the statement or the database, and not about
    /// a value, so the write is not refused.
    pub(crate) fn before(error: SessionError) -> Self {
        let is_broken = matches!(error, SessionError::Unreachable(_));
        Failure { is_broken, ..Failure::try_again(&error.to_string()) }
    }

    pub(crate) fn refused(code: &str, message: &str) -> Self {
        Failure {
            error: WriteError::refused(code, message),
            is_broken: false,
            is_outdated: false,
            needs_new_connection: false,
        }
    }

    pub(crate) fn try_again(reason: &str) -> Self {
        Failure {
            error: WriteError::try_again(reason),
            is_broken: false,
            is_outdated: false,
            needs_new_connection: false,
        }
    }

    pub(crate) fn held_up(obstacle: Obstacle, reason: &str) -> Self {
        Failure { error: WriteError::held_up(obstacle, reason), ..Failure::try_again(reason) }
    }

    pub(crate) fn outdated(reason: &str) -> Self {
        Failure { is_outdated: true, ..Failure::try_again(reason) }
    }

    pub(crate) fn unknown(reason: String) -> Self {
        Failure {
            error: WriteError::Unknown { reason: reason.into() },
            is_broken: true,
            is_outdated: false,
            needs_new_connection: false,
        }
    }
}
