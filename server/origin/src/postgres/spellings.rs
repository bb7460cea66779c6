//! The texts that Postgres reads for a type, besides those that it prints.
//!
//! A change of row 7 invalidates only `product:7`, so `product:007` is loaded, but not cached.
//! Changes name a key with an array by its [`canonical`] arguments, so its aliases are cached, too.
//!
//! **Invariant.** *If a type can name keys, an alias and the printed text of its value have the
//! same canonical form.*

use std::borrow::Cow;

use super::parameter::{ParameterType, printed_uuid};
use crate::rule::spelling::unhex;

/// The words whose meaning depends on the present time.
const RELATIVE_TIMES: [&str; 4] = ["now", "today", "tomorrow", "yesterday"];

/// The length of `2025-01-02`.
const DATE: usize = 10;

/// Languages print no longer numbers or times. Postgres may refuse such a text for its length.
const LONGEST_ALIAS: usize = 64;

/// What is known about a text without asking Postgres, from the best case to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reading {
    /// See [`ParameterType::accepts`].
    Printed,
    /// Another spelling of a fixed value, such as `True` or `1E+3`.
    Alias,
    /// Postgres may read it, depending on its version, its settings and the time. It is never
    /// cached.
    Doubtful,
    Invalid,
}

impl ParameterType {
    pub(super) fn reading(&self, text: &[u8]) -> Reading {
        if self.accepts(text) {
            return Reading::Printed;
        }
        match str::from_utf8(text) {
            Ok(text) if text.len() <= LONGEST_ALIAS && self.is_alias(text) => Reading::Alias,
            Ok(text) if !text.contains('\0') && self.may_read(text.trim()) => Reading::Doubtful,
            _ => Reading::Invalid,
        }
    }

    fn is_alias(&self, text: &str) -> bool {
        let trimmed = text.trim_ascii();
        match self {
            Self::Int2 | Self::Int4 | Self::Int8 => self.holds_integer(trimmed),
            Self::Float4 => trimmed.parse().is_ok_and(f32::is_normal),
            // Python prints a decimal zero as `0E-8`.
            Self::Float8 | Self::Numeric => {
                trimmed.parse().is_ok_and(f64::is_normal)
                    || text.strip_prefix("0E").is_some_and(|it| it.parse::<i8>().is_ok())
            }
            Self::Bool => boolean(trimmed).is_some(),
            Self::Uuid => printed_uuid(text).is_some(),
            Self::Date | Self::Timestamp | Self::Timestamptz => is_iso_time(text),
            _ => false,
        }
    }

    fn may_read(&self, text: &str) -> bool {
        match self {
            Self::Int2 | Self::Int4 | Self::Int8 => self.holds_integer(text) || is_number_of_source_code(text),
            Self::Float4 | Self::Float8 | Self::Numeric => {
                text.parse::<f64>().is_ok() || is_number_of_source_code(text)
            }
            Self::Bool => boolean(text).is_some(),
            Self::Uuid => printed_uuid(&text.replace('-', "")).is_some(),
            Self::Date | Self::Timestamp | Self::Timestamptz => {
                // A date such as February 30 is not worth an error in Postgres' log.
                let is_dated = text.contains(|sign: char| sign.is_ascii_digit()) && !has_form(text, "0000-00-00");
                is_dated
                    || Self::Date.accepts(text.as_bytes())
                    || is_relative_time(text)
                    || has_word(text, &["epoch", "infinity"])
            }
            _ => false,
        }
    }

    fn holds_integer(&self, text: &str) -> bool {
        text.parse::<i64>().is_ok_and(|number| self.accepts(number.to_string().as_bytes()))
    }
}

/// False if Postgres certainly refuses the text for the type with this name.
pub(crate) fn may_be_value(type_name: &str, text: &[u8]) -> bool {
    ParameterType::named(type_name).is_none_or(|kind| kind.reading(text) != Reading::Invalid)
}

/// One text for all aliases of a value, whatever its type. Some different values get the same text,
/// such as the strings `7` and `007`, and that only costs loads.
pub(crate) fn canonical(value: &[u8]) -> Vec<u8> {
    let mut value = Cow::Borrowed(value);
    while let Some(bytes) = value.strip_prefix(br"\x").and_then(unhex) {
        value = Cow::Owned(bytes);
    }
    let Ok(text) = str::from_utf8(value.trim_ascii()) else { return value.into_owned() };
    // A uuid without hyphens can look like an integer.
    let uuid = printed_uuid(text).map(|uuid| uuid.replace('-', ""));
    let text = uuid.as_deref().unwrap_or(if is_iso_time(text) { &text[..DATE] } else { text });
    let number = text.parse::<i64>().ok().or_else(|| boolean(text).map(i64::from));
    number.map_or_else(|| text.to_owned(), |number| number.to_string()).into_bytes()
}

/// True if the text has a word such as `today`.
pub fn is_relative_time(text: &str) -> bool {
    has_word(text, &RELATIVE_TIMES)
}

fn has_word(text: &str, words: &[&str]) -> bool {
    text.split(|sign: char| !sign.is_ascii_alphabetic()).any(|own| words.iter().any(|it| own.eq_ignore_ascii_case(it)))
}

fn boolean(text: &str) -> Option<bool> {
    let begins = |word: &str| word.get(..text.len()).is_some_and(|start| start.eq_ignore_ascii_case(text));
    let [yes, no] =
        [["true", "yes", "on", "1"], ["false", "no", "off", "0"]].map(|words| words.into_iter().any(begins));
    (yes != no).then_some(yes)
}

/// `1_000` or `0x1F`, which PostgreSQL reads since version 16.
fn is_number_of_source_code(text: &str) -> bool {
    let digits = text.trim_start_matches(['+', '-']).replace('_', "");
    match digits.as_bytes() {
        [b'0', b'x' | b'X' | b'o' | b'O' | b'b' | b'B', rest @ ..] => rest.iter().all(u8::is_ascii_hexdigit),
        _ => text.contains('_') && digits.parse::<f64>().is_ok(),
    }
}

/// A date of ISO 8601, with an optional time of any precision and an optional zone.
fn is_iso_time(text: &str) -> bool {
    let Some((date, rest)) = text.split_at_checked(DATE).filter(|(date, _)| has_form(date, "0000-00-00")) else {
        return false;
    };
    let (time, zone) = rest.split_at(rest.find(['Z', '+', '-']).unwrap_or(rest.len()));
    let time = match time.split_once('.') {
        None if rest.is_empty() => " 00:00:00".to_owned(),
        None if time.len() == "T00:00".len() => format!("{time}:00"),
        Some((whole, fraction)) if fraction.parse::<u32>().is_ok() => whole.to_owned(),
        _ => time.to_owned(),
    };
    let has_no_colon = zone.get(1..).is_some_and(|digits| has_form(digits, "0000"));
    let zone = if has_no_colon { format!("{}:{}", &zone[..3], &zone[3..]) } else { zone.to_owned() };
    !text.ends_with("BC") && ParameterType::Timestamptz.accepts(format!("{date}{time}{zone}").as_bytes())
}

/// True if `text` is `form` with any digits for its zeros.
fn has_form(text: &str, form: &str) -> bool {
    text.bytes().map(|byte| if byte.is_ascii_digit() { b'0' } else { byte }).eq(form.bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alias_has_the_canonical_form_of_its_printed_value() {
        let uuid = "123e4567-e89b-12d3-a456-426614174abc";
        let times = ["2025-01-02T23:00:00.000Z", "2025-01-02 23:00", "2025-01-02T23:59:59.999999999-0800"];
        for (kind, printed, aliases) in [
            (ParameterType::Int2, "7", ["007", "+7", " 7\t"]),
            (ParameterType::Bool, "true", ["True", "t", "1"]),
            (ParameterType::Bool, "false", ["OFF", " n ", "0"]),
            (ParameterType::Uuid, uuid, [&uuid.to_uppercase(), &uuid.replace('-', ""), &format!("{{{uuid}}}")]),
            (ParameterType::Date, "2025-01-02", times),
        ] {
            for alias in aliases.map(str::as_bytes) {
                assert_eq!((kind.reading(alias), canonical(alias)), (Reading::Alias, canonical(printed.as_bytes())));
            }
        }
        assert_eq!(canonical(br"\x303037"), canonical(b"007"));
        assert_eq!(canonical(&[b'0'; 32]), canonical(b"00000000-0000-0000-0000-000000000000"));
    }

    #[test]
    fn ordinary_words_need_no_question_to_postgres() {
        for (kind, texts) in [
            (ParameterType::Int2, ["040000", "7.0", "+", "last_id"]),
            (ParameterType::Bool, ["", "o", "online", "10"]),
            (ParameterType::Timestamp, ["latest", "2023-02-30", "known", "1\0"]),
        ] {
            assert_eq!(texts.map(|text| kind.reading(text.as_bytes())), [Reading::Invalid; 4], "{kind:?}");
        }
    }

    proptest::proptest! {
        #[test]
        fn a_canonical_form_stays_as_it_is(text in "(2025-01-02[T ]?)?[0-9:.+Zét-]{0,20}") {
            proptest::prop_assert_eq!(canonical(&canonical(text.as_bytes())), canonical(text.as_bytes()));
        }
    }
}
