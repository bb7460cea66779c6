//! Writes keys to the primary. This file has a write and its result.
//!
//! | module | content |
//! |---|---|
//! | `batch` | sending a group's writes in batches |
//! | `shared` | one transaction for concurrent writes |
//! | `plan` | a group's statements, and the errors of a write |
//! | `vanishing`, `saved_fields` | refusing writes whose value no load would return |

pub(crate) mod batch;
pub(crate) mod plan;
pub(crate) mod saved_fields;
pub(crate) mod shared;
pub(crate) mod vanishing;

use std::sync::Arc;

use bytes::Bytes;

use crate::group::Shape;
use crate::logging::text::shortened;
use crate::snapshot::{Snapshot, Xid};

/// A change of one key in the primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// A key of the group for which [`crate::Origin::write`] is called.
    pub key: Bytes,
    /// The change.
    pub change: WriteChange,
}

/// A change of the key's row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteChange {
    /// Runs the group's statement `save`, with the value as its last parameter.
    Save(NewValue),
    /// Runs the group's statement `remove`.
    Remove,
}

/// The value that is saved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NewValue {
    /// The complete value: a string, a JSON document, or a list ([`NewValue::list`]).
    Whole(Bytes),
    /// The changed fields of a hash, in order, or the changed members of a set or a sorted set. A
    /// field without a value was removed. The value of a sorted set's member is the text of its
    /// score. `save` gets the fields as a JSON object, in which removed ones are null.
    Fields(Vec<(Bytes, Option<Bytes>)>),
}

/// A write that is committed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Written {
    /// The id of the transaction. The change feed reports the write with the same id. `None` if
    /// nothing changed, and from SQLite.
    pub xid: Option<Xid>,
    /// A snapshot from before the write, changed so that it also sees `xid`. With it, the written
    /// value can be stored like a loaded one. `None` from SQLite.
    pub snapshot: Option<Arc<Snapshot>>,
    /// The number of changed rows, as the database reports it. If it is 0 after `save`, the
    /// database may have another value.
    pub rows: u64,
    /// True if another write of the transaction may have changed this key's value, too. The feed
    /// cannot show that, so the written value must not be cached.
    pub is_mixed: bool,
}

/// The error of a write whose commit was not confirmed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The database refuses the write, and would refuse it again: a constraint, a value of the
    /// wrong type or size, row-level security, or an error that a trigger raised. Also a write
    /// whose value no load would return. Nothing was written.
    #[error("the origin refuses the write: {message}")]
    Refused {
        /// SQLSTATE, or SQLite's code. Empty if the database has reported no error.
        code: Arc<str>,
        /// The database's message.
        message: Arc<str>,
    },
    /// Nothing was written, and the write can be repeated: no connection, a deadlock, or a missing
    /// table.
    #[error("the origin cannot execute the write now: {reason}")]
    TryAgain {
        /// The reason, for logs and error messages.
        reason: Arc<str>,
        /// Says whether other writes would fail, too.
        obstacle: Obstacle,
    },
    /// After the write was sent, the connection was lost or the time limit passed. So the write may
    /// or may not be committed. Repeat the write if writing twice does no harm, as with an upsert
    /// of a complete value.
    #[error("the write may or may not be committed: {reason}")]
    Unknown {
        /// The reason, for logs and error messages.
        reason: Arc<str>,
    },
    /// The group has no statement `save` or `remove` for this write, or was replaced.
    #[error("the group has no statement for this write, or was replaced")]
    NoStatement,
}

/// The cause of a [`WriteError::TryAgain`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The database or the group's statement. Other writes of the group would fail, too.
    Database,
    /// Another session holds a lock that this write needs.
    Lock,
    /// Some write of the same batch is slow or blocked. A smaller batch may succeed.
    Batch,
}

impl WriteError {
    pub(crate) fn refused(code: &str, message: impl AsRef<str>) -> Self {
        WriteError::Refused { code: code.into(), message: shortened(message.as_ref()).into() }
    }

    pub(crate) fn try_again(reason: &str) -> Self {
        WriteError::held_up(Obstacle::Database, reason)
    }

    pub(crate) fn held_up(obstacle: Obstacle, reason: &str) -> Self {
        WriteError::TryAgain { reason: shortened(reason).into(), obstacle }
    }
}

impl WriteChange {
    /// The changed fields, if the change consists of them.
    pub fn fields(&self) -> &[(Bytes, Option<Bytes>)] {
        match self {
            WriteChange::Save(NewValue::Fields(fields)) => fields,
            WriteChange::Save(NewValue::Whole(_)) | WriteChange::Remove => &[],
        }
    }
}

impl NewValue {
    /// A list, which is saved as a JSON array of all its elements. Its rows cannot be changed one
    /// by one, because a list may have equal elements, and their positions change.
    ///
    /// # Errors
    /// When an element is not UTF-8.
    pub fn list(elements: &[Bytes]) -> Result<NewValue, WriteError> {
        let texts = elements.iter().map(text).collect::<Result<Vec<_>, _>>()?;
        Ok(NewValue::Whole(format!("[{}]", texts.join(",")).into()))
    }

    /// True if the write only removes elements, so that the key may have no value afterwards.
    pub(crate) fn may_leave_nothing(&self, shape: Shape) -> bool {
        match self {
            NewValue::Whole(bytes) => shape == Shape::List && bytes == "[]",
            NewValue::Fields(fields) => fields.iter().all(|(_, value)| value.is_none()),
        }
    }

    /// The parameter of `save` in a group with values of this shape.
    pub(crate) fn into_parameter(self, shape: Shape) -> Result<Bytes, WriteError> {
        match self {
            NewValue::Whole(bytes) => Ok(bytes),
            NewValue::Fields(fields) => object(&fields, shape),
        }
    }
}

/// The object is written field by field, because a map would sort the fields.
fn object(fields: &[(Bytes, Option<Bytes>)], shape: Shape) -> Result<Bytes, WriteError> {
    let json = |value: &Bytes| match shape {
        Shape::Set => Ok("true".to_owned()),
        Shape::SortedSet => score(value),
        _ => text(value),
    };
    let mut object = String::from("{");
    for (name, value) in fields {
        let comma = if object.len() > 1 { "," } else { "" };
        let value = value.as_ref().map_or_else(|| Ok("null".to_owned()), json)?;
        object.push_str(&format!("{comma}{}:{value}", text(name)?));
    }
    object.push('}');
    Ok(object.into())
}

/// A JSON string.
fn text(bytes: &Bytes) -> Result<String, WriteError> {
    match std::str::from_utf8(bytes) {
        Ok(text) => Ok(serde_json::Value::from(text).to_string()),
        Err(_) => Err(WriteError::refused("", "a part of the value is not UTF-8, which JSON needs")),
    }
}

/// A JSON number. JSON has no infinite numbers, so an infinite score is the string that Postgres
/// can cast to `float8`.
fn score(bytes: &Bytes) -> Result<String, WriteError> {
    let number = std::str::from_utf8(bytes).ok().and_then(|text| text.parse::<f64>().ok());
    match number.filter(|score| !score.is_nan()) {
        Some(f64::INFINITY) => Ok("\"Infinity\"".to_owned()),
        Some(f64::NEG_INFINITY) => Ok("\"-Infinity\"".to_owned()),
        Some(score) => Ok(score.to_string()),
        None => Err(WriteError::refused("", "a score is not a number")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameter(fields: &[(&'static str, Option<&'static str>)], shape: Shape) -> Result<Bytes, WriteError> {
        let fields = fields.iter().map(|(name, value)| ((*name).into(), value.map(Bytes::from)));
        NewValue::Fields(fields.collect()).into_parameter(shape)
    }

    #[test]
    fn changed_fields_become_a_json_object_in_their_order() {
        let fields = [("z", Some("1")), ("a\"", Some("é\n")), ("gone", None)];
        assert_eq!(parameter(&fields, Shape::Hash).unwrap(), r#"{"z":"1","a\"":"é\n","gone":null}"#);
        assert_eq!(parameter(&[], Shape::Hash).unwrap(), "{}");
        let binary = NewValue::Fields(vec![("f".into(), Some(Bytes::from_static(b"\xff")))]);
        assert!(matches!(binary.into_parameter(Shape::Hash), Err(WriteError::Refused { .. })));
    }

    #[test]
    fn changed_members_become_a_json_object_with_their_scores() {
        let members = [("ann", Some("1500")), ("bob", Some("-0.25")), ("eva", Some("inf")), ("gone", None)];
        let scores = r#"{"ann":1500,"bob":-0.25,"eva":"Infinity","gone":null}"#;
        assert_eq!(parameter(&members, Shape::SortedSet).unwrap(), scores);
        let names = r#"{"ann":true,"bob":true,"eva":true,"gone":null}"#;
        assert_eq!(parameter(&members, Shape::Set).unwrap(), names);
        // A field of a hash can still be pending when its group becomes a group of sorted sets.
        assert!(matches!(parameter(&[("name", Some("Ann"))], Shape::SortedSet), Err(WriteError::Refused { .. })));
    }

    #[test]
    fn a_list_becomes_a_json_array() {
        let list = |elements: &[&'static [u8]]| {
            let elements: Vec<Bytes> = elements.iter().map(|element| Bytes::from_static(element)).collect();
            NewValue::list(&elements)
        };
        assert_eq!(list(&[b"b", b"a\"", b"b"]), Ok(NewValue::Whole(r#"["b","a\"","b"]"#.into())));
        assert_eq!(list(&[]), Ok(NewValue::Whole("[]".into())));
        assert!(matches!(list(&[b"\xff"]), Err(WriteError::Refused { .. })));
    }
}
