//! Tells a row's key, such as `jobs:7`, from the application's own key of the same pattern, such as
//! `jobs:queue`.

use serde::{Deserialize, Serialize};

use super::pattern::Captures;
use crate::postgres::{may_be_value, printed_uuid};

/// The types of a pattern's captures. Captures beyond the list can be any text.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyTypes(Vec<CaptureType>);

/// The families are wide, so that a key stays a row's key if a migration widens its column.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum CaptureType {
    Integer,
    Number,
    Uuid,
    Bool,
    Time,
    #[serde(other)]
    Text,
}

/// The kind of a key that matches a group's pattern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyKind {
    /// A row can have the key, or the group sends all writes of its keys to the database.
    Row,
    /// No row can have the key, so its value exists only in the cache.
    Own,
    /// The database has not described the group's query yet.
    Unknown,
}

impl KeyTypes {
    /// Takes the types by their names in the database.
    pub fn of<'n>(names: impl Iterator<Item = &'n str>) -> KeyTypes {
        KeyTypes(names.map(CaptureType::of).collect())
    }

    /// These types, except for the captures that `known` restricts.
    pub(crate) fn within(mut self, known: &KeyTypes) -> KeyTypes {
        for (own, known) in self.0.iter_mut().zip(&known.0).filter(|(_, known)| **known != CaptureType::Text) {
            *own = *known;
        }
        self
    }

    /// False if Postgres refuses a capture. It reads some words, such as `today`, that
    /// [`Self::admit`] leaves to the application.
    pub(crate) fn may_find_row(&self, key: &[u8], captures: &Captures) -> bool {
        self.0.iter().zip(captures.of(key)).all(|(kind, text)| kind.admits(text) || may_be_value(kind.widest(), text))
    }

    /// False if a capture is no value of its type in a usual spelling.
    pub fn admit(&self, key: &[u8], captures: &Captures) -> bool {
        self.0.iter().zip(captures.of(key)).all(|(kind, text)| kind.admits(text))
    }
}

impl CaptureType {
    fn of(name: &str) -> CaptureType {
        match name.to_ascii_lowercase().as_str() {
            "int2" | "int4" | "int8" | "integer" => CaptureType::Integer,
            "float4" | "float8" | "numeric" => CaptureType::Number,
            "uuid" => CaptureType::Uuid,
            "bool" => CaptureType::Bool,
            "date" | "timestamp" | "timestamptz" => CaptureType::Time,
            _ => CaptureType::Text,
        }
    }

    fn widest(self) -> &'static str {
        match self {
            CaptureType::Integer => "int8",
            CaptureType::Number => "numeric",
            CaptureType::Uuid => "uuid",
            CaptureType::Bool => "bool",
            CaptureType::Time => "timestamptz",
            CaptureType::Text => "text",
        }
    }

    fn admits(self, text: &[u8]) -> bool {
        let text = std::str::from_utf8(text).unwrap_or_default().trim_matches(' ');
        match self {
            CaptureType::Integer => text.parse::<i64>().is_ok(),
            CaptureType::Number => text.parse::<f64>().is_ok(),
            CaptureType::Uuid => printed_uuid(text).is_some(),
            CaptureType::Bool => matches!(text, "true" | "false" | "0" | "1"),
            CaptureType::Time => text.starts_with(|first: char| first.is_ascii_digit()) || text.ends_with("infinity"),
            CaptureType::Text => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_admits_all_spellings_of_its_values_and_no_words() {
        for (name, values) in [
            ("int2", &["7", "007", "+7", "-70000"][..]),
            ("numeric", &["1.50", "1e3", "NaN", "-Infinity"]),
            ("uuid", &["{A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11}"]),
            ("bool", &["true"]),
            ("date", &["2026-01-31", "-infinity"]),
        ] {
            let kind = CaptureType::of(name);
            assert!(values.iter().all(|value| kind.admits(value.as_bytes())), "{name}");
            assert!(!kind.admits(b"queue") && !kind.admits(b"\xff"), "{name}");
        }
        assert!(CaptureType::of("bytea").admits(b"\xff"));
    }
}
