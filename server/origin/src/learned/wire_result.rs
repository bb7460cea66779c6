//! The value of a key of the Postgres port: a result in the bytes of Postgres' protocol.
//!
//! | Bytes | Content |
//! |---|---|
//! | 8 | the [position](crate::Snapshot::position) of the load's snapshot |
//! | 1 | 0, or else the type of the query's clock: 1 for `timestamptz`, and 2 for `timestamp` |
//! | 24 | with a clock: the time of the load, and the start and the end of its [`ExactInterval`] |
//! | 4 | the number of rows |
//! | 4 | the length of the columns |
//! | | the columns: the body of a `RowDescription`, with the format code of text |
//! | | a `DataRow` message for each row |

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};

use super::clock::ClockType;

/// The bytes of a message's tag and length.
const HEADER: usize = 5;

/// The parts of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WireResult<'v> {
    pub position: u64,
    /// `None` unless the query compares columns with the clock.
    pub interval: Option<ExactInterval>,
    pub count: usize,
    pub columns: &'v [u8],
    pub rows: &'v [u8],
}

/// The times for which a result is exact, without both ends. Times are microseconds since 2000.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExactInterval {
    pub of: ClockType,
    pub loaded_at: i64,
    pub start: i64,
    /// `i64::MAX` if it never ends.
    pub end: i64,
}

impl ExactInterval {
    /// The time from the load to the interval's end. `None` if it never ends.
    pub fn lifetime(&self) -> Option<Duration> {
        (self.end < i64::MAX).then(|| Duration::from_micros(self.end.saturating_sub(self.loaded_at).max(0) as u64))
    }
}

impl<'v> WireResult<'v> {
    pub fn join(position: u64, interval: Option<ExactInterval>, columns: &[u8], rows: &[Bytes]) -> Bytes {
        let head = 17 + interval.map_or(0, |_| 24);
        let mut value = Vec::with_capacity(head + columns.len() + rows.iter().map(Bytes::len).sum::<usize>());
        value.put_u64(position);
        value.put_u8(interval.map_or(0, |interval| if interval.of == ClockType::Timestamptz { 1 } else { 2 }));
        for time in interval.iter().flat_map(|interval| [interval.loaded_at, interval.start, interval.end]) {
            value.put_i64(time);
        }
        value.put_u32(rows.len() as u32);
        value.put_u32(columns.len() as u32);
        value.put_slice(columns);
        for row in rows {
            value.put_slice(row);
        }
        value.into()
    }

    #[inline]
    pub fn split(mut value: &'v [u8]) -> Option<WireResult<'v>> {
        let (position, kind) = (value.try_get_u64().ok()?, value.try_get_u8().ok()?);
        let mut interval = None;
        if kind > 0 {
            let of = if kind == 1 { ClockType::Timestamptz } else { ClockType::Timestamp };
            let mut time = || value.try_get_i64().ok();
            interval = Some(ExactInterval { of, loaded_at: time()?, start: time()?, end: time()? });
        }
        let (count, length) = (value.try_get_u32().ok()? as usize, value.try_get_u32().ok()? as usize);
        let (columns, rows) = value.split_at_checked(length)?;
        Some(WireResult { position, interval, count, columns, rows })
    }

    /// The message of each row.
    pub fn messages(&self) -> impl Iterator<Item = &'v [u8]> {
        let mut rest = self.rows;
        std::iter::from_fn(move || {
            let length = rest.get(1..)?.try_get_u32().ok()? as usize;
            rest.split_off(..=length)
        })
    }

    /// The result as JSON and without its position and its interval, so that the audit can compare two loads.
    pub fn to_json(self) -> Vec<u8> {
        let text =
            |bytes: &[u8]| str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string(), str::to_owned);
        let cells = |message: &[u8]| {
            let mut rest = message.get(HEADER + 2..).unwrap_or_default();
            Vec::from_iter(std::iter::from_fn(|| {
                let length = usize::try_from(rest.try_get_i32().ok()?).ok();
                Some(length.and_then(|length| rest.split_off(..length)).map(text))
            }))
        };
        serde_json::to_vec(&(text(self.columns), Vec::from_iter(self.messages().map(cells)))).unwrap_or_default()
    }
}

/// The `DataRow` message with these columns.
pub(crate) fn data_row(cells: &[Option<&[u8]>]) -> Bytes {
    let length = HEADER + 2 + cells.iter().map(|cell| 4 + cell.map_or(0, <[u8]>::len)).sum::<usize>();
    let mut row = Vec::with_capacity(length);
    row.put_u8(b'D');
    row.put_u32(length as u32 - 1);
    row.put_u16(cells.len() as u16);
    for cell in cells {
        row.put_i32(cell.map_or(-1, |cell| cell.len() as i32));
        row.put_slice(cell.unwrap_or_default());
    }
    row.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_loads_of_the_same_rows_are_equal_for_the_audit() {
        let rows = [data_row(&[Some(b"7"), None]), data_row(&[Some(b"\xff"), Some(b"")])];
        let [early, late] = [1, 2].map(|position| WireResult::join(position, None, b"c", &rows));
        let [early, late] = [&early, &late].map(|value| WireResult::split(value).unwrap());
        assert_eq!((late.position, late.count, Vec::from_iter(late.messages())), (2, 2, vec![&*rows[0], &*rows[1]]));
        assert_eq!(early.to_json(), late.to_json());
        assert_eq!(early.to_json(), br#"["c",[["7",null],["\\xff",""]]]"#);
    }
}
