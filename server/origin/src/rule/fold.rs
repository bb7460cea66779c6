//! Captures that Postgres does not compare byte by byte. Many keys then belong to one row.
//!
//! **Invariant.** *If a capture matches a row's value in Postgres, then [`Fold::of_capture`]
//! contains [`Fold::of_value`], or one of the two is `None`.* Further matches only cost loads.

use serde::{Deserialize, Serialize};

use crate::group::pattern::Argument;
use crate::postgres::printed_uuid;

/// A way to compare a capture. The cluster stores it as JSON, so the names must stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Fold {
    /// As `citext`.
    Case,
    /// By `lower()` or `upper()`. Only keys with an array use it.
    AnyCase,
    /// As `char(n)`, which ignores spaces at the end.
    Spaces,
    /// By ICU's root collation, without regard to case or accents.
    Collation,
    /// A list with this separator, which matches each of its elements.
    List(u8, Element),
    /// All integers up to this one match it.
    AtMost(i64),
}

/// The type of a list's elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Element {
    Text,
    Integer,
    Uuid,
}

/// The separator in the fold of a parameter whose type is an array. No text has this byte.
pub const ARRAY: u8 = 0;

/// The most parts of one kind for a key, because each takes memory in the index.
pub(super) const MAX_PARTS_OF_KEY: usize = 100;

impl Fold {
    /// The folded values that a capture matches. `None` if it may match any.
    pub(super) fn of_capture(self, capture: &[u8]) -> Option<Vec<Vec<u8>>> {
        match self {
            Fold::List(separator, element) => {
                let elements = capture.split(|byte| *byte == separator).take(MAX_PARTS_OF_KEY + 1);
                elements.map(|text| element.printed(text)).collect()
            }
            Fold::AtMost(limit) => {
                let number: i64 = str::from_utf8(capture).ok()?.parse().ok()?;
                Some(Vec::from_iter((number <= limit).then(|| limit.to_string().into_bytes())))
            }
            Fold::Case | Fold::AnyCase | Fold::Spaces | Fold::Collation => Some(vec![self.of_value(capture)?]),
        }
    }

    /// As [`Self::of_capture`], for an element of a key's array. NULL matches no value.
    pub(super) fn of_argument(self, argument: Argument<'_>) -> Option<Vec<Vec<u8>>> {
        match self {
            _ if argument.is_null() => Some(Vec::new()),
            Fold::List(ARRAY, element) => {
                let elements = argument.elements()?.into_iter().filter(|it| !it.is_null());
                elements.take(MAX_PARTS_OF_KEY + 1).map(|it| element.printed(it.text()?.as_bytes())).collect()
            }
            _ => self.of_capture(argument.text()?.as_bytes()),
        }
    }

    /// Folds the value of a row. `None` if it may match any capture.
    pub(super) fn of_value(self, value: &[u8]) -> Option<Vec<u8>> {
        match self {
            Fold::Case => Some(caseless(&String::from_utf8_lossy(value)).into_bytes()),
            // Greek and Armenian have capitals that depend on the locale.
            Fold::AnyCase => {
                let is_irregular = |sign| matches!(sign, '\u{370}'..='\u{3ff}' | '\u{530}'..='\u{58f}');
                Some(caseless(&String::from_utf8_lossy(value)).replace(is_irregular, "").into_bytes())
            }
            Fold::Spaces => Some(value.trim_ascii_end().to_vec()),
            // ICU ignores control characters, and equates many other characters with ASCII letters.
            Fold::Collation => value.iter().all(|byte| matches!(byte, b' '..=b'~')).then(|| value.to_ascii_lowercase()),
            Fold::List(..) | Fold::AtMost(_) => Some(value.to_vec()),
        }
    }

    /// The captures that match `value`, in words.
    pub fn words(self, value: &str) -> String {
        match self {
            Fold::Case | Fold::AnyCase | Fold::Spaces | Fold::Collation => format!("{{{value} in any spelling}}"),
            Fold::List(..) => format!("{{a list with {value}}}"),
            Fold::AtMost(_) => format!("{{at most {value}}}"),
        }
    }
}

impl Element {
    fn printed(self, text: &[u8]) -> Option<Vec<u8>> {
        let trimmed = || Some(str::from_utf8(text).ok()?.trim_matches([' ', '{', '}']));
        match self {
            Element::Text => Some(text.to_vec()),
            Element::Integer => Some(trimmed()?.parse::<i64>().ok()?.to_string().into_bytes()),
            Element::Uuid => printed_uuid(trimmed()?).map(String::into_bytes),
        }
    }
}

/// The same text for all texts that `lower()` makes equal in any locale. It omits combining marks,
/// which some locales add, and the scripts whose cases differ between versions of Unicode.
fn caseless(text: &str) -> String {
    let folded = text.chars().flat_map(char::to_lowercase).flat_map(char::to_uppercase).flat_map(char::to_lowercase);
    let kept = folded.filter_map(|sign| match sign {
        // In Lithuanian, their capitals become an i with combining marks.
        'ì' | 'í' | 'ĩ' => Some('i'),
        ..='\u{17f}' | '\u{370}'..='\u{6ff}' | '\u{3000}'..='\u{9fff}' | '\u{ac00}'..='\u{d7a3}' => Some(sign),
        _ => None,
    });
    kept.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `None` if the match is uncertain.
    fn matches(fold: Fold, capture: &str, value: &str) -> Option<bool> {
        Some(fold.of_capture(capture.as_bytes())?.contains(&fold.of_value(value.as_bytes())?))
    }

    #[test]
    fn texts_match_in_the_case_rules_of_every_locale() {
        for (one, other) in [("Ann", "aNN"), ("\u{212a}im", "kim"), ("İ", "i"), ("I", "ı"), ("ΟΣ", "ος"), ("ẞ", "ß")]
        {
            assert_eq!(matches(Fold::Case, one, other), Some(true), "{one}");
        }
        assert_eq!(matches(Fold::Case, "Ì", "i\u{307}\u{300}"), Some(true));
        assert_eq!([matches(Fold::Case, "Анна", "Иван"), matches(Fold::Spaces, " a", "a")], [Some(false); 2]);
        assert_eq!([matches(Fold::Collation, "ａ", "a"), matches(Fold::Collation, "a", "a\u{1}")], [None; 2]);
    }

    #[test]
    fn a_list_matches_its_elements_as_postgres_reads_them() {
        let list = |capture| matches(Fold::List(b',', Element::Integer), capture, "7");
        assert_eq!(["1, 07", "{+7,8}", "17,70", "0x7"].map(list), [Some(true), Some(true), Some(false), None]);
    }
}
