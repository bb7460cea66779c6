//! Turns the rows of a load into the values of its keys.
//!
//! A column arrives as the text that psql prints, and this text is its value. There are two
//! exceptions: a `bytea` becomes its bytes, and a boolean becomes `true` or `false`. The
//! shape `rows` has no exceptions.

use std::sync::Arc;

use bytes::Bytes;
use fallible_iterator::FallibleIterator;
use postgres_protocol::message::backend::{DATA_ROW_TAG, DataRowBody, DataRowRanges};
use smallvec::SmallVec;

use super::columns::Column;
use super::describe::Signature;
use super::exchange::Description;
use super::plan::Load;
use crate::group::Shape;
use crate::learned::wire_result::{self, ExactInterval};
use crate::load::Value;
use crate::load::results::{Found, KeyProblem, Results, add_row};
use crate::session::SessionError;
use crate::snapshot::Snapshot;

/// The first bytes of a message that [`place_of`] needs: the tag, the length, the number of
/// columns, and the first column with its length.
pub(super) const PLACE_BYTES: usize = 32;

/// Collects the rows of one statement. [`super::plan`] describes them.
pub(super) struct RowReader<'p> {
    load: &'p Load,
    /// The queries whose descriptions have not arrived yet.
    undescribed: &'p [Signature],
    /// True if a query has another description than in the plan. Then the rows are of no use.
    is_outdated: bool,
    keys: SmallVec<AskedKey, 1>,
    head: Option<DataRowBody>,
}

struct AskedKey {
    /// Its index in the [`Results`].
    index: usize,
    has_row: bool,
}

/// The columns of a row that were not taken yet.
struct Cells<'r> {
    bytes: &'r [u8],
    ranges: DataRowRanges<'r>,
}

impl<'p> RowReader<'p> {
    /// `indexes` has the index of each key in the [`Results`].
    pub(super) fn new(load: &'p Load, undescribed: &'p [Signature], indexes: impl Iterator<Item = usize>) -> Self {
        let keys = indexes.map(|index| AskedKey { index, has_row: false }).collect();
        RowReader { load, undescribed, is_outdated: false, keys, head: None }
    }

    /// Compares the description of the next query with the plan's.
    pub(super) fn compare(&mut self, description: &Description) {
        let planned = self.undescribed.split_off_first();
        self.is_outdated |= planned.is_none_or(|planned| !planned.matches(description));
    }

    /// The error of the statement, unless an outdated plan may be its cause.
    pub(super) fn explain(&self, error: SessionError) -> SessionError {
        if self.is_outdated && matches!(error, SessionError::Statement { .. }) {
            SessionError::outdated()
        } else {
            error
        }
    }

    /// The index in the [`Results`] of the key with this number, from 1.
    pub(super) fn index(&self, place: usize) -> Result<usize, SessionError> {
        place.checked_sub(1).and_then(|at| self.keys.get(at)).map(|key| key.index).ok_or_else(invalid)
    }

    pub(super) fn add(&mut self, row: &DataRowBody, results: &mut Results<'_>) -> Result<(), SessionError> {
        let mut cells = Cells::of(row);
        let Some(place) = cells.next()? else {
            self.head = Some(row.clone());
            return Ok(());
        };
        if self.is_outdated {
            return Ok(());
        }
        let key = number(place).and_then(|place| self.keys.get_mut(place.checked_sub(1)?)).ok_or_else(invalid)?;
        let (result, had_row) = (&mut results.keys[key.index], std::mem::replace(&mut key.has_row, true));
        let (_, unfit, _) = (cells.next()?, cells.next()?, cells.next()?);
        match self.load.shape {
            _ if unfit.is_some() => *result = Ok(Found { is_unfit: true, ..Found::default() }),
            shape if shape.has_many_rows() => add_row(result, self.element(&mut cells)?),
            // A key with several rows gets an error, and its rows are not kept in memory.
            _ if had_row => *result = Err(KeyProblem::SeveralRows),
            _ => *result = Ok(Found { value: self.value(&mut cells)?, ..Found::default() }),
        }
        Ok(())
    }

    /// Gives each key the snapshot. Returns the time of the statement's analysis.
    ///
    /// The snapshot is from a standby if the statement says so, or if the server was a standby when
    /// the connection was opened. The statement alone is not enough: it takes its snapshot first
    /// and asks for the server's role later, and the standby may be promoted in between.
    pub(super) fn finish(self, results: &mut Results<'_>, of_standby: bool) -> Result<Bytes, SessionError> {
        if self.is_outdated {
            return Err(SessionError::outdated());
        }
        let head = self.head.ok_or_else(invalid)?;
        let mut cells = Cells::of(&head);
        let (None, Some(snapshot), Some(in_recovery), Some(analysed_at)) =
            (cells.next()?, cells.next()?, cells.next()?, cells.next()?)
        else {
            return Err(invalid());
        };
        let mut words = str::from_utf8(snapshot).map_err(|_| invalid())?.split(' ');
        let snapshot: Snapshot = words.next().and_then(|text| text.parse().ok()).ok_or_else(invalid)?;
        let mut time =
            || words.next().and_then(|hex| u64::from_str_radix(hex, 16).ok()).map(u64::cast_signed).ok_or_else(invalid);
        let interval = match &self.load.clock {
            Some(clock) => Some(ExactInterval { of: clock.of, loaded_at: time()?, start: time()?, end: time()? }),
            None => None,
        };
        let snapshot = Arc::new(if of_standby || in_recovery == b"t" { snapshot.of_standby() } else { snapshot });
        for key in self.keys {
            if let Ok(found) = &mut results.keys[key.index] {
                (found.snapshot, found.interval) = (Some(Arc::clone(&snapshot)), interval);
            }
        }
        Ok(head.buffer_bytes().slice_ref(analysed_at))
    }

    /// The value of a key that has one row.
    fn value(&self, cells: &mut Cells<'_>) -> Result<Option<Value>, SessionError> {
        match self.load.shape {
            Shape::Hash => self.hash(cells),
            Shape::Json => Ok(cells.next()?.map(|json| Value::String(Bytes::copy_from_slice(json)))),
            _ => Ok(cells.value(self.load.columns.first())?.map(Value::String)),
        }
    }

    fn hash(&self, cells: &mut Cells<'_>) -> Result<Option<Value>, SessionError> {
        let mut fields = Vec::with_capacity(self.load.columns.len());
        for column in &self.load.columns {
            if let Some(value) = cells.value(Some(column))? {
                fields.push((Bytes::copy_from_slice(column.name.as_bytes()), value));
            }
        }
        // A row with only NULLs would be an empty hash, which does not exist in Redis.
        Ok((!fields.is_empty()).then_some(Value::Hash(fields)))
    }

    /// One row of a collection.
    fn element(&self, cells: &mut Cells<'_>) -> Result<Result<Option<Value>, KeyProblem>, SessionError> {
        let Load { shape, columns, .. } = self.load;
        if self.load.is_verbatim {
            let cells = columns.iter().map(|_| cells.next()).collect::<Result<SmallVec<_, 16>, _>>()?;
            return Ok(Ok(Some(Value::List(vec![wire_result::data_row(&cells)]))));
        }
        if *shape == Shape::Rows {
            return Ok(Value::of_texts(&columns.iter().map(|_| cells.next()).collect::<Result<Vec<_>, _>>()?));
        }
        if shape.is_json() {
            return Ok(Ok(Some(Value::List(vec![Bytes::copy_from_slice(cells.next()?.unwrap_or(b"null"))]))));
        }
        Ok(Value::of_row(*shape, cells.value(columns.first())?, cells.value(columns.get(1))?))
    }
}

impl<'r> Cells<'r> {
    fn of(row: &'r DataRowBody) -> Self {
        Cells { bytes: row.buffer(), ranges: row.ranges() }
    }

    /// The text of the next column. `None` for NULL.
    fn next(&mut self) -> Result<Option<&'r [u8]>, SessionError> {
        let range = self.ranges.next().ok().flatten().ok_or_else(invalid)?;
        Ok(range.map(|range| &self.bytes[range]))
    }

    /// The value of the next column. `None` if it is NULL, or if the query has no such column.
    fn value(&mut self, column: Option<&Column>) -> Result<Option<Bytes>, SessionError> {
        let Some(column) = column else { return Ok(None) };
        let Some(text) = self.next()? else { return Ok(None) };
        Ok(Some(match column.type_name.as_str() {
            "bool" => Bytes::from_static(if text == b"t" { b"true" } else { b"false" }),
            "bytea" => bytea(text).ok_or_else(invalid)?,
            _ => Bytes::copy_from_slice(text),
        }))
    }
}

/// The number of the key, if the message that begins with these bytes is a key's row.
pub(super) fn place_of(beginning: &[u8]) -> Option<usize> {
    let [DATA_ROW_TAG, _, _, _, _, _, _, column @ ..] = beginning else { return None };
    let (length, text) = column.split_first_chunk()?;
    number(text.get(..usize::try_from(i32::from_be_bytes(*length)).ok()?)?)
}

fn number(digits: &[u8]) -> Option<usize> {
    str::from_utf8(digits).ok()?.parse().ok()
}

fn invalid() -> SessionError {
    SessionError::unfit("the database returned a row that does not fit the query", "")
}

/// Decodes both formats of the setting `bytea_output`: `hex` and `escape`.
fn bytea(text: &[u8]) -> Option<Bytes> {
    let byte = |digits: &[u8], radix| u8::from_str_radix(std::str::from_utf8(digits).ok()?, radix).ok();
    if let Some(hex) = text.strip_prefix(br"\x") {
        return hex.chunks(2).map(|pair| byte(pair, 16)).collect();
    }
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text);
    loop {
        let (next, length) = match rest {
            [] => return Some(bytes.into()),
            [b'\\', b'\\', ..] => (b'\\', 2),
            [b'\\', ..] => (byte(rest.get(1..4)?, 8)?, 4),
            [plain, ..] => (*plain, 1),
        };
        bytes.push(next);
        rest = &rest[length..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_formats_of_bytea_are_decoded() {
        let bytes = Some(Bytes::from_static(b"\\x\0\xff"));
        assert_eq!((bytea(br"\x5c7800ff"), bytea(br"\\x\000\377")), (bytes.clone(), bytes));
    }
}
