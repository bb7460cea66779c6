//! Loads keys from the database. The result of a load is a value, absence, or an error.
//!
//! | module | content |
//! |---|---|
//! | `request`, `waiting` | a caller's request, and the limit on waiting requests |
//! | `batch`, `window` | collecting misses into queries |
//! | `shared`, `errors` | the statements, counters and errors that all loads of a group share |
//! | `results`, `memory` | the limits on the bytes of one query, and of all loads |
//! | `preload` | the keys to load in advance |

pub(crate) mod batch;
pub(crate) mod errors;
pub(crate) mod memory;
pub(crate) mod preload;
pub(crate) mod request;
pub(crate) mod results;
pub(crate) mod shared;
pub(crate) mod waiting;
pub(crate) mod window;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::group::Shape;
use crate::load::results::KeyProblem;
use crate::snapshot::Snapshot;

/// The number of a database: 0 is the primary, 1 the first read replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TargetId(pub u16);

/// The origin's answer for one key.
#[derive(Debug, Clone, PartialEq)]
pub struct Loaded {
    /// The value, or `None` when the key is absent.
    pub value: Option<Value>,
    /// The duration of the query, without the wait for a connection. Zero without a query.
    pub took: Duration,
    /// The database that answered. `None` if no query was needed, because the key is surely
    /// absent.
    pub target: Option<TargetId>,
    /// The snapshot of the query, even if it found no row. `None` without a query, and from SQLite.
    pub snapshot: Option<Arc<Snapshot>>,
    /// True for a key such as `product:007`. Changes name it `product:7`, so it must not be cached.
    pub is_other_spelling: bool,
}

impl Loaded {
    /// True if a read replica has answered.
    pub fn is_of_replica(&self) -> bool {
        self.target.is_some_and(|target| target != TargetId(0))
    }

    /// The answer for a key that needs no query. Either the key does not match the group's pattern,
    /// or no row can have it, such as `user:ann` if the query's parameter is an integer.
    pub fn absent_without_query() -> Self {
        Loaded { value: None, took: Duration::ZERO, target: None, snapshot: None, is_other_spelling: false }
    }
}

/// A loaded value.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// For the shapes `string` and `json`.
    String(Bytes),
    /// For the shape `hash`: the fields and their values, in the order of the columns.
    Hash(Vec<(Bytes, Bytes)>),
    /// For the shape `list`. It is never empty, and neither are the others.
    List(Vec<Bytes>),
    /// For the shape `set`. Members may be repeated.
    Set(Vec<Bytes>),
    /// For the shape `zset`: members with their scores, which are never NaN. Members may be
    /// repeated.
    SortedSet(Vec<(Bytes, f64)>),
}

impl Value {
    /// The value of one row of a collection. `None` if a column is NULL.
    ///
    /// # Errors
    /// When the score is not a number.
    pub(crate) fn of_row(
        shape: Shape,
        first: Option<Bytes>,
        score: Option<Bytes>,
    ) -> Result<Option<Value>, KeyProblem> {
        let Some(first) = first else { return Ok(None) };
        Ok(match (shape, score) {
            (Shape::SortedSet, None) => None,
            (Shape::SortedSet, Some(score)) => {
                let number = std::str::from_utf8(&score).ok().and_then(|score| score.parse::<f64>().ok());
                let number = number.filter(|score| !score.is_nan()).ok_or_else(|| {
                    let (member, score) = (String::from_utf8_lossy(&first), String::from_utf8_lossy(&score));
                    KeyProblem::Shape(format!("the score of '{member}' is '{score}', which is not a number").into())
                })?;
                Some(Value::SortedSet(vec![(first, number)]))
            }
            (Shape::Set, _) => Some(Value::Set(vec![first])),
            _ => Some(Value::List(vec![first])),
        })
    }

    /// One row of the shape `rows`, as a list with one document.
    pub(crate) fn of_texts(cells: &[Option<impl AsRef<[u8]>>]) -> Result<Option<Value>, KeyProblem> {
        let texts = cells.iter().map(|cell| cell.as_ref().map(|text| str::from_utf8(text.as_ref())).transpose());
        let json = texts.collect::<Result<Vec<_>, _>>().ok().and_then(|texts| serde_json::to_vec(&texts).ok());
        let json =
            json.ok_or_else(|| KeyProblem::Shape("a column is not UTF-8, which JSON cannot represent".into()))?;
        Ok(Some(Value::List(vec![json.into()])))
    }

    /// The JSON array of a key's rows, which were read as a list of documents.
    pub(crate) fn json_array(rows: Option<Value>) -> Value {
        let rows = if let Some(Value::List(rows)) = rows { rows } else { Vec::new() };
        Value::String([b"[", &rows.join(&b',')[..], b"]"].concat().into())
    }

    /// The bytes of its texts and scores.
    pub fn bytes(&self) -> usize {
        match self {
            Value::String(bytes) => bytes.len(),
            Value::Hash(fields) => fields.iter().map(|(name, value)| name.len() + value.len()).sum(),
            Value::List(elements) | Value::Set(elements) => elements.iter().map(Bytes::len).sum(),
            Value::SortedSet(members) => members.iter().map(|(member, score)| member.len() + size_of_val(score)).sum(),
        }
    }

    /// Appends the elements of a later row of the same key.
    pub(crate) fn append(&mut self, row: Value) {
        match (self, row) {
            (Value::List(elements), Value::List(row)) | (Value::Set(elements), Value::Set(row)) => elements.extend(row),
            (Value::SortedSet(members), Value::SortedSet(row)) => members.extend(row),
            (value, row) => *value = row,
        }
    }
}

/// The error of a load. A key without a row is no error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// No database could be queried: connections failed, or the circuit breakers are open.
    #[error("no origin can be reached: {reason}")]
    Down {
        /// The latest error of a database.
        reason: Arc<str>,
    },
    /// The load did not end within the load timeout.
    #[error("the origin did not answer within {limit:?}")]
    Timeout {
        /// The load timeout.
        limit: Duration,
    },
    /// The origin has answered, but the value must wait for a replica that may have an older one.
    #[error("the key was loaded, but a node with a replica of it did not answer within {limit:?}")]
    ReplicaTimeout { limit: Duration },
    /// The limit on waiting loads is reached.
    #[error("{limit} loads are waiting already")]
    TooManyWaiting { limit: usize },
    /// The database refused the group's query.
    #[error("group '{group}': {message}")]
    Query {
        /// The group's name.
        group: Arc<str>,
        /// The database's message.
        message: Arc<str>,
    },
    /// The result of the query does not fit the group's shape.
    #[error("group '{group}': {problem}")]
    Shape {
        /// The group's name.
        group: Arc<str>,
        problem: Arc<str>,
    },
    /// The key's rows have more bytes than a value may have.
    #[error("group '{group}': the value has more than {limit} bytes: select less, or raise --origin-max-value")]
    TooLarge {
        /// The group's name.
        group: Arc<str>,
        limit: usize,
    },
    /// The values that one request has loaded have too many bytes together.
    #[error("the missing keys of this request have more than {limit} bytes together: ask for fewer keys at once")]
    RequestTooLarge { limit: usize },
    /// The group was changed or removed before the load began.
    #[error("the group has been replaced")]
    Replaced,
    /// The origin was closed.
    #[error("the origin is closed")]
    Closed,
}

impl LoadError {
    /// The error line of a RESP reply, without the `-` and the line end.
    ///
    /// `ORIGINDOWN` means that a retry can help. `ORIGINERR` means that the group or its data must
    /// be corrected. `TRYAGAIN` means that the cause is another node.
    pub fn reply(&self) -> String {
        let word = match self {
            LoadError::ReplicaTimeout { .. } => "TRYAGAIN",
            _ if self.is_unanswered() => "ORIGINDOWN",
            _ => "ORIGINERR",
        };
        // A line end in the database's message would end the reply early.
        format!("{word} {self}").replace(['\r', '\n'], " ")
    }

    /// The message without the group's name.
    pub(crate) fn reason(&self) -> String {
        match self {
            LoadError::Query { message: reason, .. } | LoadError::Shape { problem: reason, .. } => reason.to_string(),
            other => other.to_string(),
        }
    }

    /// True if the query cannot be the cause. After a timeout, it can.
    pub(crate) fn is_outage(&self) -> bool {
        use LoadError::{Closed, Down, Replaced, ReplicaTimeout, TooManyWaiting};
        matches!(self, Down { .. } | ReplicaTimeout { .. } | TooManyWaiting { .. } | Replaced | Closed)
    }

    /// True if the load got no answer from the origin, for example because it is down or too many
    /// loads wait for it. False if the origin answered, even with an error. `stale_if_error`
    /// applies only to loads without an answer.
    pub fn is_unanswered(&self) -> bool {
        !matches!(
            self,
            LoadError::Query { .. }
                | LoadError::Shape { .. }
                | LoadError::TooLarge { .. }
                | LoadError::RequestTooLarge { .. }
                | LoadError::ReplicaTimeout { .. }
        )
    }
}
