//! The JSON object in which a trigger reports changed rows.
//!
//! ```text
//! {"s": "public", "t": "prices", "c": ["product_id"], "k": ["price"], "r": [[["7"], ["8"], [true]]]}
//! ```
//!
//! | field | meaning |
//! |---|---|
//! | `s`, `t` | schema and name of the table |
//! | `c` | the columns whose values are a part of cache keys |
//! | `k` | the other columns in `invalidated_by`, such as `price` in `prices(product_id; price)` |
//! | `r` | for each row, the old and the new values of `c`, and true for each column of `k` that has changed |
//! | `x`, `o`, `n`, `d` | in a notification: the transaction, and the three parts of its only row |
//!
//! Without old and new values, any row may have changed: the table was truncated, there are too many
//! rows or too long values, or the trigger has met an error.

use forebay_origin::Xid;
use serde::Deserialize;

use crate::mapping::{OldRow, RowCell, RowChange};

type Values = Option<Vec<Option<String>>>;

/// Changed rows of one table.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub struct Payload {
    #[serde(default)]
    x: String,
    pub s: String,
    pub t: String,
    #[serde(default)]
    c: Vec<String>,
    #[serde(default)]
    k: Vec<String>,
    #[serde(default)]
    d: Vec<bool>,
    o: Values,
    n: Values,
    #[serde(default)]
    r: Vec<(Values, Values, Vec<bool>)>,
}

impl Payload {
    pub fn read(text: &str) -> Result<Self, serde_json::Error> {
        serde_json::from_str(text)
    }

    pub fn xid(&self) -> Option<Xid> {
        self.x.parse().map(Xid).ok()
    }

    /// The columns of the cells in [`Payload::change`].
    pub fn columns(&self) -> Vec<String> {
        self.c.iter().chain(&self.k).cloned().collect()
    }

    /// The number of first columns whose cells have real values.
    pub fn values(&self) -> usize {
        self.c.len()
    }

    pub fn change_count(&self) -> usize {
        self.r.len().max(1)
    }

    /// `None` if any row may have changed.
    pub fn change(&self, index: usize) -> Option<RowChange<'_>> {
        let (old, new, differ) = self.r.get(index).map_or((&self.o, &self.n, &self.d), |row| (&row.0, &row.1, &row.2));
        let old = old.as_deref().map(|old| OldRow { is_complete: true, cells: Self::cells(old, differ, b"old") });
        match (old, new.as_deref().map(|new| Self::cells(new, differ, b"new"))) {
            (None, None) => None,
            (None, Some(new)) => Some(RowChange::Insert { new }),
            (Some(old), Some(new)) => Some(RowChange::Update { old: Some(old), new }),
            (Some(old), None) => Some(RowChange::Delete { old }),
        }
    }

    /// The cells of a row. The payload has no values for the columns of `k`. If the update
    /// changes such a column, its cell has a placeholder: `old` or `new`, the value of `row`. So
    /// the old and the new cell differ.
    fn cells<'p>(values: &'p [Option<String>], differ: &[bool], row: &'static [u8]) -> Vec<RowCell<'p>> {
        let values =
            values.iter().map(|value| value.as_ref().map_or(RowCell::Null, |text| RowCell::Text(text.as_bytes())));
        values.chain(differ.iter().map(|differs| if *differs { RowCell::Text(row) } else { RowCell::Null })).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn notifications_of_triggers_are_read() {
        let read = |rows: &str| {
            let text = format!(r#"{{"x": "4294967301", "s": "public", "t": "prices", "c": ["id", "p"]{rows}}}"#);
            Payload::read(&text).unwrap()
        };
        let update = read(r#", "o": ["1", "7"], "n": ["1", null]"#);
        assert_eq!(update.xid(), Some(Xid(4_294_967_301)));
        let old = OldRow { is_complete: true, cells: vec![RowCell::Text(b"1"), RowCell::Text(b"7")] };
        let new = vec![RowCell::Text(b"1"), RowCell::Null];
        assert_eq!(update.change(0), Some(RowChange::Update { old: Some(old.clone()), new: new.clone() }));
        assert_eq!(read(r#", "n": ["1", null]"#).change(0), Some(RowChange::Insert { new }));
        assert_eq!(read(r#", "o": ["1", "7"], "n": null"#).change(0), Some(RowChange::Delete { old }));
        assert_eq!(read("").change(0), None);
        let compared = read(r#", "k": ["a", "b"], "d": [true, false], "o": ["1", "7"], "n": ["1", "7"]"#);
        assert_eq!(compared.columns(), ["id", "p", "a", "b"]);
        let cells = |a| vec![RowCell::Text(b"1"), RowCell::Text(b"7"), RowCell::Text(a), RowCell::Null];
        let old = OldRow { is_complete: true, cells: cells(b"old") };
        assert_eq!(compared.change(0), Some(RowChange::Update { old: Some(old), new: cells(b"new") }));
        assert!(Payload::read("{}").is_err() && Payload::read("").is_err());
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "[{}\\[\\]\":,xstcon1 ]{0,40}") {
            if let Ok(payload) = Payload::read(&text) {
                let _ = (payload.xid(), payload.change(0));
            }
        }
    }
}
