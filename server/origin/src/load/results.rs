//! The results of one query while its rows arrive, and the limits on their size.

use std::sync::Arc;
use std::time::Duration;

use smallvec::SmallVec;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::learned::wire_result::ExactInterval;
use crate::load::Value;
use crate::session::SessionError;
use crate::snapshot::Snapshot;

/// The most bytes in the rows of a batch, even if one value may be larger. Larger batches save no
/// more work, and their first keys wait for the last ones.
const LARGEST_BATCH: usize = 8 << 20;

/// The rows of a batch may have this share of the limit on one value, because all connections can
/// read a batch at the same time.
const BATCHES_PER_VALUE: usize = 4;

/// A result with more bytes is read and stored by a background thread. A worker would keep its
/// other clients waiting for more than half a millisecond.
const LARGEST_ON_WORKER: usize = 64 << 10;

/// A result for each key of a query.
#[derive(Debug)]
pub(crate) struct Results<'g> {
    pub(crate) keys: SmallVec<KeyResult, 1>,
    limits: QueryLimits<'g>,
    /// The bytes of each key's rows, and their sum.
    sizes: SmallVec<usize, 1>,
    bytes: usize,
    /// A place in [`QueryLimits::large_values`].
    place: Option<SemaphorePermit<'g>>,
    /// `None` if the values are kept. Otherwise the index of the key with the latest row.
    latest_to_drop: Option<usize>,
}

/// The time and the memory that one query may take.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueryLimits<'g> {
    pub(crate) time: Duration,
    /// The most bytes in the rows of one key. `usize::MAX` for no limit.
    pub(crate) value_bytes: usize,
    /// If values have a limit, a value needs a place here before it grows beyond a batch's size.
    pub(crate) large_values: &'g Semaphore,
}

/// A result that was given up because of its size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Oversize {
    /// The index of the key with the most bytes, and their number.
    pub(crate) largest: (usize, usize),
    /// The bytes until then, and the number of keys that they belong to.
    pub(crate) bytes: usize,
    pub(crate) keys: usize,
}

/// The database's answer for one key.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Found {
    /// `None` when the key is absent.
    pub(crate) value: Option<Value>,
    /// The snapshot of the statement. `None` from SQLite.
    pub(crate) snapshot: Option<Arc<Snapshot>>,
    /// True if the database has found that a capture is no value of its type.
    pub(crate) is_unfit: bool,
    pub(crate) interval: Option<ExactInterval>,
}

/// Adds a row to the result for its key, whose value consists of many rows.
pub(crate) fn add_row(result: &mut KeyResult, row: Result<Option<Value>, KeyProblem>) {
    match (result, row) {
        (Err(_), _) | (_, Ok(None)) => {}
        (Ok(Found { value: Some(value), .. }), Ok(Some(row))) => value.append(row),
        (Ok(found), Ok(row)) => found.value = row,
        (result, Err(problem)) => *result = Err(problem),
    }
}

/// The result for one key of a batch.
pub(crate) type KeyResult = Result<Found, KeyProblem>;

/// The error of one key of a batch. Other keys may have succeeded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KeyProblem {
    /// The row does not fit the group's shape.
    Shape(Arc<str>),
    /// The query returned several rows.
    SeveralRows,
    /// The database refused the query for this key.
    Query(Arc<str>),
}

impl<'g> Results<'g> {
    /// The results of `keys` absent keys.
    pub(crate) fn new(keys: usize, limits: QueryLimits<'g>) -> Self {
        Results {
            keys: std::iter::repeat_n(Ok(Found::default()), keys).collect(),
            limits,
            sizes: std::iter::repeat_n(0, keys).collect(),
            bytes: 0,
            place: None,
            latest_to_drop: None,
        }
    }

    /// As [`Self::new`], for a caller that only asks which keys have a value. Each row is dropped
    /// when the next one arrives, so no size is too large.
    pub(crate) fn without_values(keys: usize, limits: QueryLimits<'g>) -> Self {
        Results { latest_to_drop: Some(0), ..Results::new(keys, limits) }
    }

    pub(crate) fn time_limit(&self) -> Duration {
        self.limits.time
    }

    /// The bytes of all rows.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts a row of the key at `index`. Call it before the row is read.
    ///
    /// # Errors
    /// When the value or the batch would be too large, or no place for a large value becomes free
    /// in time. The rest of the result must not be read then.
    pub(crate) async fn count(&mut self, index: usize, bytes: usize) -> Result<(), SessionError> {
        if let Some(latest) = &mut self.latest_to_drop {
            if let Ok(Found { value: Some(value), .. }) = &mut self.keys[std::mem::replace(latest, index)] {
                *value = Value::List(Vec::new());
            }
            return Ok(());
        }
        self.sizes[index] += bytes;
        self.bytes += bytes;
        let QueryLimits { time, value_bytes, large_values } = self.limits;
        let is_large = self.bytes > largest_batch(value_bytes);
        if self.sizes[index] > value_bytes || is_large && self.sizes.len() > 1 {
            return Err(SessionError::TooLarge(self.oversize()));
        }
        if is_large && value_bytes < usize::MAX && self.place.is_none() {
            let place = Box::pin(tokio::time::timeout(time, large_values.acquire())).await;
            self.place = place.map_err(|_| SessionError::TooSlow)?.ok();
        }
        if self.bytes > LARGEST_ON_WORKER {
            forebay_inline::yield_to_runtime().await;
        }
        Ok(())
    }

    fn oversize(&self) -> Oversize {
        let largest = self.sizes.iter().copied().enumerate().max_by_key(|(_, size)| *size).unwrap_or_default();
        Oversize { largest, bytes: self.bytes, keys: self.sizes.iter().filter(|size| **size > 0).count() }
    }
}

impl KeyProblem {
    pub(crate) fn of(error: &SessionError) -> Self {
        KeyProblem::Query(error.to_string().into())
    }
}

/// The most bytes in the rows of several keys, if one value may have `value_bytes`.
pub(crate) fn largest_batch(value_bytes: usize) -> usize {
    (value_bytes / BATCHES_PER_VALUE).min(LARGEST_BATCH)
}
