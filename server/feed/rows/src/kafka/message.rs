//! A message about a changed row. There are two formats. This is Forebay's own:
//!
//! ```json
//! {"schema": "public", "table": "prices", "op": "update",
//!  "before": {"product_id": 7}, "after": {"product_id": 8}, "txid": 743, "ts_ms": 1}
//! ```
//!
//! The other one is Debezium's:
//!
//! ```json
//! {"op": "u", "before": null, "after": {"id": 7},
//!  "source": {"schema": "public", "table": "products", "txId": 743, "ts_ms": 1}}
//! ```
//!
//! Debezium can also wrap this object in another one. The outer object has the field `payload` with
//! this object, and the field `schema` with a description of its fields.

use std::fmt;
use std::time::{Duration, SystemTime};

use foldhash::HashMap;
use serde::Deserialize;
use serde::de::{Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};

/// The largest message in bytes. A larger one counts as unreadable.
pub(crate) const LARGEST_MESSAGE: usize = 16 << 20;

/// The year 10000 in Unix milliseconds. The time of a commit is ignored if it is later.
const LATEST: u64 = 253_402_300_800_000;

/// The first byte of a message in the format of a schema registry: 0 for Confluent's and Apicurio's
/// registries, 3 for AWS Glue.
const REGISTRY_MARKS: [u8; 2] = [0, 3];

/// A changed row, or a truncated table.
#[derive(Debug, Clone, PartialEq)]
pub struct Message {
    /// `None` matches every table of this name.
    pub schema: Option<String>,
    /// The table's name. It may begin with the schema and a dot.
    pub table: String,
    pub op: Op,
    pub before: Option<Columns>,
    pub after: Option<Columns>,
    pub is_debezium: bool,
    pub xid: Option<NamedXid>,
    pub committed_at: Option<SystemTime>,
}

/// The kind of change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Op {
    Insert,
    Update,
    Delete,
    Truncate,
}

/// A transaction id in a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NamedXid {
    /// The full 64-bit id of a transaction in the origin, the database behind the cache.
    Full(u64),
    /// The lower half of an id, from Debezium. If the message is older than the origin's last
    /// restore, the same id may belong to another transaction now.
    Low(u32),
}

/// Values by column.
pub type Columns = HashMap<String, ColumnValue>;

/// A value of a row.
#[derive(Debug, Clone, PartialEq)]
pub enum ColumnValue {
    Null,
    Bool(bool),
    Integer(i64),
    Text(String),
    /// A list, an object, or a fractional number.
    Other,
}

/// The reason why a message cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    #[error("it is larger than {LARGEST_MESSAGE} bytes")]
    TooLarge,
    #[error("it is not a JSON object of a known form: {0}")]
    NoJson(String),
    #[error("it names no table")]
    NoTable,
    #[error("its `op` is unknown")]
    NoOp,
    #[error("it is in the binary format of a schema registry, such as Avro or Protobuf")]
    Registry,
    #[error("it is a row without an envelope")]
    Flattened,
    #[error("it is a CloudEvent")]
    CloudEvent,
}

/// A message with a description of its fields, in any format.
#[derive(Debug, Deserialize)]
struct Described {
    payload: Columns,
}

/// The fields of both formats.
#[derive(Debug, Default, Deserialize)]
struct Envelope {
    #[serde(default)]
    schema: Option<ColumnValue>,
    #[serde(default)]
    payload: Option<Box<Envelope>>,
    #[serde(default)]
    table: Option<String>,
    #[serde(default)]
    op: Option<String>,
    #[serde(default)]
    before: Option<Columns>,
    #[serde(default)]
    after: Option<Columns>,
    #[serde(default)]
    txid: Option<ColumnValue>,
    #[serde(default)]
    ts_ms: Option<ColumnValue>,
    #[serde(default)]
    source: Option<Source>,
}

/// The source of a change in Debezium's format.
#[derive(Debug, Deserialize)]
struct Source {
    #[serde(default)]
    schema: Option<String>,
    #[serde(default)]
    table: Option<String>,
    #[serde(default, rename = "txId")]
    tx_id: Option<ColumnValue>,
    #[serde(default)]
    ts_ms: Option<ColumnValue>,
}

impl Message {
    /// Reads the value of a message. `None` if it does not concern a row.
    pub fn read(text: &[u8]) -> Result<Option<Message>, Unreadable> {
        if text.len() > LARGEST_MESSAGE {
            return Err(Unreadable::TooLarge);
        }
        Message::parse(text).map_err(|problem| foreign_format(text).unwrap_or(problem))
    }

    fn parse(text: &[u8]) -> Result<Option<Message>, Unreadable> {
        let read: Envelope = serde_json::from_slice(text).map_err(|error| Unreadable::NoJson(kind_of(&error)))?;
        let envelope = match read.payload {
            Some(payload) => *payload,
            None => read,
        };
        match envelope.source {
            Some(_) => envelope.debezium(),
            None => envelope.own().map(Some),
        }
    }
}

impl Unreadable {
    /// How to solve the problem.
    pub fn hint(&self) -> &'static str {
        match self {
            Unreadable::TooLarge => "leave large columns out; for Debezium, set column.exclude.list",
            Unreadable::Registry | Unreadable::CloudEvent => {
                "for Debezium, set value.converter=org.apache.kafka.connect.json.JsonConverter"
            }
            Unreadable::Flattened => {
                "for Debezium, remove ExtractNewRecordState from the connector's transforms, and name only topics of tables"
            }
            Unreadable::NoJson(_) | Unreadable::NoTable | Unreadable::NoOp => {
                r#"write Debezium's JSON, or {"table": "products", "op": "update", "after": {"id": 7}}"#
            }
        }
    }
}

/// Recognises the other formats that Debezium can write, in a message that cannot be read.
fn foreign_format(text: &[u8]) -> Option<Unreadable> {
    if text.first().is_some_and(|first| REGISTRY_MARKS.contains(first)) {
        return Some(Unreadable::Registry);
    }
    let described = serde_json::from_slice(text).map(|Described { payload }| payload);
    let fields: Columns = described.or_else(|_| serde_json::from_slice(text)).ok()?;
    if fields.contains_key("specversion") {
        return Some(Unreadable::CloudEvent);
    }
    let has_envelope = ["op", "table", "before", "after"].iter().any(|field| fields.contains_key(*field));
    (!has_envelope && !fields.is_empty()).then_some(Unreadable::Flattened)
}

/// The kind of an error without its position, so that equal errors are logged once.
fn kind_of(error: &serde_json::Error) -> String {
    match error.classify() {
        serde_json::error::Category::Eof => "it ends too early".to_owned(),
        serde_json::error::Category::Syntax => "it is not JSON".to_owned(),
        _ => "a field has a wrong type, or is there twice".to_owned(),
    }
}

impl Envelope {
    fn debezium(self) -> Result<Option<Message>, Unreadable> {
        let source = self.source.ok_or(Unreadable::NoTable)?;
        let op = match self.op.as_deref() {
            Some("c" | "r") => Op::Insert,
            Some("u") => Op::Update,
            Some("d") => Op::Delete,
            Some("t") => Op::Truncate,
            // A message that an application wrote into the log with pg_logical_emit_message.
            Some("m") => return Ok(None),
            _ => return Err(Unreadable::NoOp),
        };
        let low = source.tx_id.and_then(|id| id.unsigned()).map(|id| NamedXid::Low(id as u32));
        Ok(Some(Message {
            schema: source.schema,
            table: source.table.ok_or(Unreadable::NoTable)?,
            op,
            before: self.before,
            after: self.after,
            is_debezium: true,
            xid: low,
            committed_at: source.ts_ms.and_then(ColumnValue::time),
        }))
    }

    fn own(self) -> Result<Message, Unreadable> {
        let op = match self.op.as_deref() {
            Some("insert") => Op::Insert,
            Some("update") => Op::Update,
            Some("delete") => Op::Delete,
            Some("truncate") => Op::Truncate,
            _ => return Err(Unreadable::NoOp),
        };
        let schema = match self.schema {
            Some(ColumnValue::Text(schema)) => Some(schema),
            _ => None,
        };
        Ok(Message {
            schema,
            table: self.table.ok_or(Unreadable::NoTable)?,
            op,
            before: self.before,
            after: self.after,
            is_debezium: false,
            xid: self.txid.and_then(|id| id.unsigned()).map(NamedXid::Full),
            committed_at: self.ts_ms.and_then(ColumnValue::time),
        })
    }
}

impl ColumnValue {
    /// True for the values that Debezium writes for a column that the log does not have.
    pub fn is_blank(&self) -> bool {
        match self {
            ColumnValue::Null | ColumnValue::Bool(false) | ColumnValue::Integer(0) => true,
            ColumnValue::Text(text) => text.is_empty(),
            _ => false,
        }
    }

    /// The value as a whole number that is not negative. It may be written as text.
    fn unsigned(&self) -> Option<u64> {
        match self {
            ColumnValue::Integer(number) => u64::try_from(*number).ok(),
            ColumnValue::Text(text) => text.parse().ok(),
            _ => None,
        }
    }

    fn time(self) -> Option<SystemTime> {
        let millis = self.unsigned().filter(|millis| (1..LATEST).contains(millis))?;
        SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(millis))
    }
}

impl<'de> Deserialize<'de> for ColumnValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor)
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = ColumnValue;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("a value")
    }

    fn visit_unit<E>(self) -> Result<ColumnValue, E> {
        Ok(ColumnValue::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<ColumnValue, E> {
        Ok(ColumnValue::Bool(value))
    }

    fn visit_i64<E>(self, number: i64) -> Result<ColumnValue, E> {
        Ok(ColumnValue::Integer(number))
    }

    fn visit_u64<E>(self, number: u64) -> Result<ColumnValue, E> {
        Ok(i64::try_from(number).map_or(ColumnValue::Other, ColumnValue::Integer))
    }

    fn visit_f64<E>(self, _: f64) -> Result<ColumnValue, E> {
        Ok(ColumnValue::Other)
    }

    fn visit_str<E>(self, text: &str) -> Result<ColumnValue, E> {
        Ok(ColumnValue::Text(text.to_owned()))
    }

    fn visit_string<E>(self, text: String) -> Result<ColumnValue, E> {
        Ok(ColumnValue::Text(text))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut all: A) -> Result<ColumnValue, A::Error> {
        while all.next_element::<IgnoredAny>()?.is_some() {}
        Ok(ColumnValue::Other)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut all: A) -> Result<ColumnValue, A::Error> {
        while all.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
        Ok(ColumnValue::Other)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn columns(all: &[(&str, ColumnValue)]) -> Option<Columns> {
        Some(all.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect())
    }

    fn read(text: &str) -> Message {
        Message::read(text.as_bytes()).unwrap().unwrap()
    }

    #[test]
    fn messages_in_forebays_format_are_read() {
        let message = read(
            r#"{"schema": "shop", "table": "t", "op": "update", "before": {"id": 1, "big": [1, {"a": 2}]},
                "after": {"id": null, "on": true, "name": "a", "share": 0.5}, "txid": "4294967297", "ts_ms": 1000, "more": {}}"#,
        );
        assert_eq!((message.schema.as_deref(), message.table.as_str(), message.op), (Some("shop"), "t", Op::Update));
        assert_eq!(message.before, columns(&[("id", ColumnValue::Integer(1)), ("big", ColumnValue::Other)]));
        let (name, share) = (ColumnValue::Text("a".into()), ColumnValue::Other);
        assert_eq!(
            message.after,
            columns(&[("id", ColumnValue::Null), ("on", ColumnValue::Bool(true)), ("name", name), ("share", share)])
        );
        assert_eq!((message.xid, message.is_debezium), (Some(NamedXid::Full(4_294_967_297)), false));
        assert_eq!(message.committed_at, Some(SystemTime::UNIX_EPOCH + Duration::from_secs(1)));
        let least = read(r#"{"table": "t", "op": "truncate"}"#);
        assert_eq!((least.schema, least.op, least.xid, least.before), (None, Op::Truncate, None, None));
        for never in ["0", "-1", "9223372036854775807", "\"soon\""] {
            assert_eq!(read(&format!(r#"{{"table": "t", "op": "truncate", "ts_ms": {never}}}"#)).committed_at, None);
        }
    }

    #[test]
    fn debezium_messages_are_read_with_and_without_a_description_of_their_fields() {
        let plain = r#"{"before": null, "after": {"id": 7}, "op": "c", "ts_ms": 9,
            "source": {"connector": "postgresql", "schema": "public", "table": "t", "txId": 743, "lsn": 5, "ts_ms": 2000}}"#;
        let wrapped = format!(r#"{{"schema": {{"type": "struct", "fields": []}}, "payload": {plain}}}"#);
        let message = read(plain);
        assert_eq!(message, read(&wrapped));
        assert_eq!((message.schema.as_deref(), message.table.as_str(), message.op), (Some("public"), "t", Op::Insert));
        assert_eq!((message.before, message.xid), (None, Some(NamedXid::Low(743))));
        assert_eq!(message.committed_at, Some(SystemTime::UNIX_EPOCH + Duration::from_secs(2)));
        let of = |op: &str| Message::read(plain.replace("\"c\"", op).as_bytes()).map(|read| read.map(|read| read.op));
        assert_eq!(of("\"r\""), Ok(Some(Op::Insert)));
        assert_eq!(of("\"u\""), Ok(Some(Op::Update)));
        assert_eq!(of("\"d\""), Ok(Some(Op::Delete)));
        assert_eq!(of("\"t\""), Ok(Some(Op::Truncate)));
        assert_eq!(of("\"m\""), Ok(None));
        assert_eq!(of("\"x\""), Err(Unreadable::NoOp));
    }

    #[test]
    fn unreadable_messages_are_described_by_their_kind() {
        let no_json = |text: &str| Unreadable::NoJson(text.to_owned());
        for (text, problem) in [
            ("", no_json("it ends too early")),
            ("{", no_json("it ends too early")),
            ("\u{1}", no_json("it is not JSON")),
            ("{} {}", no_json("it is not JSON")),
            ("7", no_json("a field has a wrong type, or is there twice")),
            (r#"{"table": "t", "op": "insert", "after": 5}"#, no_json("a field has a wrong type, or is there twice")),
            (r#"{"table": "t", "table": "u", "op": "insert"}"#, no_json("a field has a wrong type, or is there twice")),
            ("{}", Unreadable::NoOp),
            (r#"{"op": "insert"}"#, Unreadable::NoTable),
            (r#"{"op": "c", "source": {}}"#, Unreadable::NoTable),
            (r#"{"table": "t", "op": "upsert"}"#, Unreadable::NoOp),
            ("\0\0\0\0\u{7}\u{2}", Unreadable::Registry),
            (r#"{"id": 7, "source": "web", "__deleted": "false"}"#, Unreadable::Flattened),
            (r#"{"schema": {"type": "struct"}, "payload": {"id": 7}}"#, Unreadable::Flattened),
            (r#"{"specversion": "1.0", "source": "/debezium/postgresql/shop", "data": {}}"#, Unreadable::CloudEvent),
        ] {
            assert_eq!(Message::read(text.as_bytes()), Err(problem), "{text}");
        }
        assert_eq!(Message::read(&vec![b' '; LARGEST_MESSAGE + 1]), Err(Unreadable::TooLarge));
        let deep = [vec![b'['; 1 << 20], vec![b']'; 1 << 20]].concat();
        assert!(Message::read(&deep).is_err());
        let deep = format!(r#"{{"table": "t", "op": "insert", "after": {{"a": {}"#, "[".repeat(1 << 20));
        assert!(Message::read(deep.as_bytes()).is_err());
        let deep = r#"{"payload":"#.repeat(100_000);
        assert!(Message::read(deep.as_bytes()).is_err());
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Message::read(&bytes);
        }

        #[test]
        fn text_that_resembles_a_message_causes_no_panic(
            text in r#"(\{|\}|\[|\]|,|:|null|1|-7|0\.5|"(op|u|c|d|t|table|source|after|before|payload|schema|txId|txid)"){0,30}"#
        ) {
            let _ = Message::read(text.as_bytes());
        }
    }
}
