//! The notifications of the triggers: a JSON object for each changed row.
//!
//! ```text
//! {"x": "743", "s": "public", "t": "prices", "c": ["product_id"], "k": ["price"], "d": [true],
//! "o": ["7"], "n": ["8"]}
//! ```
//!
//! | field | meaning |
//! |---|---|
//! | `x` | the transaction; empty if unknown |
//! | `s`, `t` | schema and name of the table |
//! | `c` | the columns whose values are a part of cache keys |
//! | `o`, `n` | their values in the old and in the new row |
//! | `k` | the other columns in `invalidated_by`, such as `price` in `prices(product_id; price)` |
//! | `d` | for each column of `k`, true if the update changes it |
//!
//! Without `o` and `n`, any row may have changed: the table was truncated, the values do not fit
//! into a notification, the transaction has already reported too many rows, or the trigger met an
//! error.

use serde::Deserialize;

use crate::feed::mapping::{Cell, OldRow, RowChange};
use crate::snapshot::Xid;

/// One changed row.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Payload {
    x: String,
    pub(super) s: String,
    pub(super) t: String,
    #[serde(default)]
    c: Vec<String>,
    #[serde(default)]
    k: Vec<String>,
    #[serde(default)]
    d: Vec<bool>,
    o: Option<Vec<Option<String>>>,
    n: Option<Vec<Option<String>>>,
}

impl Payload {
    pub(super) fn read(text: &str) -> Result<Self, serde_json::Error> {
        serde_json::from_str(text)
    }

    pub(super) fn xid(&self) -> Option<Xid> {
        self.x.parse().map(Xid).ok()
    }

    /// The columns of the cells in [`Payload::change`].
    pub(super) fn columns(&self) -> Vec<String> {
        self.c.iter().chain(&self.k).cloned().collect()
    }

    /// The number of first columns whose cells have real values.
    pub(super) fn values(&self) -> usize {
        self.c.len()
    }

    /// The change of the row. `None` if any row may have changed.
    pub(super) fn change(&self) -> Option<RowChange<'_>> {
        let old = self.o.as_deref().map(|old| OldRow { is_complete: true, cells: self.cells(old, b"old") });
        match (old, self.n.as_deref().map(|new| self.cells(new, b"new"))) {
            (None, None) => None,
            (None, Some(new)) => Some(RowChange::Insert { new }),
            (Some(old), Some(new)) => Some(RowChange::Update { old: Some(old), new }),
            (Some(old), None) => Some(RowChange::Delete { old }),
        }
    }

    /// The cells of a row. The notification has no values for the columns of `k`. If the update
    /// changes such a column, its cell has a placeholder: `old` or `new`, the value of `row`. So
    /// the old and the new cell differ.
    fn cells<'p>(&self, values: &'p [Option<String>], row: &'static [u8]) -> Vec<Cell<'p>> {
        let values = values.iter().map(|value| value.as_ref().map_or(Cell::Null, |text| Cell::Text(text.as_bytes())));
        values.chain(self.d.iter().map(|differs| if *differs { Cell::Text(row) } else { Cell::Null })).collect()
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
        let old = OldRow { is_complete: true, cells: vec![Cell::Text(b"1"), Cell::Text(b"7")] };
        let new = vec![Cell::Text(b"1"), Cell::Null];
        assert_eq!(update.change(), Some(RowChange::Update { old: Some(old.clone()), new: new.clone() }));
        assert_eq!(read(r#", "n": ["1", null]"#).change(), Some(RowChange::Insert { new }));
        assert_eq!(read(r#", "o": ["1", "7"], "n": null"#).change(), Some(RowChange::Delete { old }));
        assert_eq!(read("").change(), None);
        let compared = read(r#", "k": ["a", "b"], "d": [true, false], "o": ["1", "7"], "n": ["1", "7"]"#);
        assert_eq!(compared.columns(), ["id", "p", "a", "b"]);
        let cells = |a| vec![Cell::Text(b"1"), Cell::Text(b"7"), Cell::Text(a), Cell::Null];
        let old = OldRow { is_complete: true, cells: cells(b"old") };
        assert_eq!(compared.change(), Some(RowChange::Update { old: Some(old), new: cells(b"new") }));
        assert!(Payload::read("{}").is_err() && Payload::read("").is_err());
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "[{}\\[\\]\":,xstcon1 ]{0,40}") {
            if let Ok(payload) = Payload::read(&text) {
                let _ = (payload.xid(), payload.change());
            }
        }
    }
}
