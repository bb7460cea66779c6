//! The types of query parameters in Postgres, and the texts that are valid for each type.
//!
//! Every parameter is sent as text (`bytea` as bytes), and the database casts the parameters of all
//! keys at once. One invalid text would fail the whole batch. So a text is sent only if its cast is
//! sure to succeed. A key with any other text is absent, and needs no query.
//!
//! Writes accept only these texts. Loads also accept [other spellings](super::spellings).

use super::argument::SentAs;
use super::describe::Type;
use crate::group::pattern::NULL;

/// The longest text that is accepted for a `numeric` or a float. A column's declared precision is
/// at most 1,000 digits.
const LONGEST_NUMBER: usize = 1024;

/// The values of a `numeric` or a float that are not digits, as Postgres prints them.
const SPECIAL_NUMBERS: [&str; 3] = ["NaN", "Infinity", "-Infinity"];

/// The values of a date or a timestamp that are not in the calendar.
const SPECIAL_TIMES: [&str; 2] = ["infinity", "-infinity"];

/// The first year that lies wholly within the range of dates and timestamps is 4713 BC.
const MOST_YEARS_BC: u32 = 4713;

/// The last years of dates and of timestamps.
const LAST_YEAR_OF_DATES: u32 = 5_874_897;
const LAST_YEAR_OF_TIMESTAMPS: u32 = 294_276;

/// The most bytes in a value of the type `name`. The cast would shorten a longer text and find
/// another row.
const LONGEST_NAME: usize = 63;

/// The type of a query's parameter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ParameterType {
    Int2,
    Int4,
    Int8,
    Float4,
    Float8,
    Numeric,
    Bool,
    Uuid,
    Text,
    Varchar,
    Bpchar,
    Name,
    Bytea,
    Date,
    Timestamp,
    Timestamptz,
    /// An enum by its SQL name, quoted where it must be.
    Enum(String),
    /// The type of the extension citext, by its SQL name.
    Citext(String),
    /// Any type by its SQL name, for a key with an array. Postgres alone checks its texts.
    Other(String),
}

impl ParameterType {
    /// `None` if a part of a key cannot be sent as this type.
    pub(super) fn of(of: &Type) -> Option<Self> {
        if of.is_enum {
            return Some(ParameterType::Enum(of.name.clone()));
        }
        Self::named(&of.name)
    }

    /// The type with this [`Type::name`], unless it is an enum.
    pub(super) fn named(name: &str) -> Option<Self> {
        Some(match name {
            "int2" => ParameterType::Int2,
            "int4" => ParameterType::Int4,
            "int8" => ParameterType::Int8,
            "float4" => ParameterType::Float4,
            "float8" => ParameterType::Float8,
            "numeric" => ParameterType::Numeric,
            "bool" => ParameterType::Bool,
            "uuid" => ParameterType::Uuid,
            "text" => ParameterType::Text,
            "varchar" => ParameterType::Varchar,
            "bpchar" => ParameterType::Bpchar,
            "name" => ParameterType::Name,
            "bytea" => ParameterType::Bytea,
            "date" => ParameterType::Date,
            "timestamp" => ParameterType::Timestamp,
            "timestamptz" => ParameterType::Timestamptz,
            name if name.rsplit('.').next() == Some("citext") => ParameterType::Citext(name.to_owned()),
            _ => return None,
        })
    }

    pub(super) fn sent_as(&self) -> SentAs {
        if *self == ParameterType::Bytea { SentAs::Bytea } else { SentAs::Text }
    }

    pub(super) fn is_text(&self) -> bool {
        matches!(
            self,
            ParameterType::Text
                | ParameterType::Varchar
                | ParameterType::Bpchar
                | ParameterType::Name
                | ParameterType::Citext(_)
        )
    }

    /// The SQL that turns the placeholder `$number`, an array of texts or bytes, into an array of
    /// this type.
    pub(super) fn array(&self, number: usize) -> String {
        match self {
            ParameterType::Bytea => format!("${number}::bytea[]"),
            // Postgres has no arrays of arrays, so the query casts each text.
            ParameterType::Other(_) => format!("${number}::text[]"),
            // A text that is no label of the enum becomes NULL, and its key gets no row. Every
            // query reads the labels from the catalogue, so that a new label works at once.
            ParameterType::Enum(_) => format!(
                "ARRAY(SELECT {} FROM pg_catalog.unnest(${number}::text[]) WITH ORDINALITY \
                 AS __forebay_t(label, n) ORDER BY n)",
                self.label("__forebay_t.label")
            ),
            _ => format!("${number}::text[]::{}[]", self.sql()),
        }
    }

    /// The placeholder `$number` with this type. Its value is sent in the text format, or as bytes.
    pub(super) fn scalar(&self, number: usize) -> String {
        match self {
            ParameterType::Enum(_) => self.label(&format!("${number}::text")),
            _ => format!("(${number}::{})", self.sql()),
        }
    }

    /// A value for a plan of a typical key.
    pub(super) fn example(&self) -> &'static str {
        match self {
            ParameterType::Bool => "true",
            ParameterType::Uuid => "12345678-1234-1234-1234-123456789012",
            ParameterType::Date | ParameterType::Timestamp | ParameterType::Timestamptz => "today",
            ParameterType::Other(_) => NULL,
            _ => "123",
        }
    }

    /// True if `text` may be sent for a parameter of this type.
    pub(super) fn accepts(&self, text: &[u8]) -> bool {
        if *self == ParameterType::Bytea {
            return true;
        }
        let Ok(text) = std::str::from_utf8(text) else {
            return false;
        };
        match self {
            ParameterType::Float4 | ParameterType::Float8 | ParameterType::Numeric
                if SPECIAL_NUMBERS.contains(&text) =>
            {
                true
            }
            ParameterType::Date | ParameterType::Timestamp | ParameterType::Timestamptz
                if SPECIAL_TIMES.contains(&text) =>
            {
                true
            }
            ParameterType::Int2 => is_canonical::<i16>(text),
            ParameterType::Int4 => is_canonical::<i32>(text),
            ParameterType::Int8 => is_canonical::<i64>(text),
            ParameterType::Float4 => is_float(text, |text| text.parse::<f32>().map(f64::from).is_ok_and(is_held)),
            ParameterType::Float8 => is_float(text, |text| text.parse::<f64>().is_ok_and(is_held)),
            ParameterType::Numeric => is_decimal(text),
            ParameterType::Bool => matches!(text, "true" | "false"),
            ParameterType::Uuid => is_printed_uuid(text),
            ParameterType::Name => is_text(text) && text.len() <= LONGEST_NAME,
            ParameterType::Date => after_date(text, LAST_YEAR_OF_DATES) == Some(""),
            ParameterType::Timestamp => is_timestamp(text, |zone| zone.is_empty()),
            ParameterType::Timestamptz => is_timestamp(text, is_zone),
            _ => is_text(text),
        }
    }

    /// The name of the type in SQL.
    pub(super) fn sql(&self) -> &str {
        match self {
            ParameterType::Int2 => "int2",
            ParameterType::Int4 => "int4",
            ParameterType::Int8 => "int8",
            ParameterType::Float4 => "float4",
            ParameterType::Float8 => "float8",
            ParameterType::Numeric => "numeric",
            ParameterType::Bool => "bool",
            ParameterType::Uuid => "uuid",
            ParameterType::Text => "text",
            ParameterType::Varchar => "varchar",
            ParameterType::Bpchar => "bpchar",
            ParameterType::Name => "name",
            ParameterType::Bytea => "bytea",
            ParameterType::Date => "date",
            ParameterType::Timestamp => "timestamp",
            ParameterType::Timestamptz => "timestamptz",
            ParameterType::Enum(name) | ParameterType::Citext(name) | ParameterType::Other(name) => name,
        }
    }

    /// The SQL that finds the enum's value whose label is the text `label`.
    fn label(&self, label: &str) -> String {
        let name = self.sql();
        format!(
            "(SELECT __forebay_e FROM pg_catalog.unnest(pg_catalog.enum_range(NULL::{name})) AS __forebay_e \
             WHERE __forebay_e::text OPERATOR(pg_catalog.=) {label})"
        )
    }
}

/// The hint for a parameter for which [`ParameterType::of`] returns `None`.
pub(super) const ACCEPTED: &str =
    "cast the parameter in the query, as in $1::text::inet, or give the key an array, as in \"name:{[a, b]}\"";

fn is_text(text: &str) -> bool {
    !text.contains('\0')
}

fn is_canonical<N: std::str::FromStr>(text: &str) -> bool {
    is_plain_integer(text) && text.parse::<N>().is_ok()
}

fn is_plain_integer(text: &str) -> bool {
    matches!(
        text.as_bytes(),
        [b'0']
            | [b'1'..=b'9', .., b'0'..=b'9']
            | [b'1'..=b'9']
            | [b'-', b'1'..=b'9', .., b'0'..=b'9']
            | [b'-', b'1'..=b'9']
    )
}

pub(crate) fn is_printed_integer(text: &str) -> bool {
    is_canonical::<i64>(text)
}

/// Postgres also reads a UUID in capitals, in braces, and without hyphens.
pub fn printed_uuid(text: &str) -> Option<String> {
    let mut text = text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')).unwrap_or(text).to_ascii_lowercase();
    if text.len() == 32 && text.is_ascii() {
        for at in [8, 13, 18, 23] {
            text.insert(at, '-');
        }
    }
    is_printed_uuid(&text).then_some(text)
}

/// Digits, with an optional minus sign and an optional fraction.
fn is_decimal(text: &str) -> bool {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, "0"));
    text.len() <= LONGEST_NUMBER && is_digits(whole) && is_digits(fraction)
}

/// A decimal number with an optional exponent, within the range of the type.
fn is_float(text: &str, is_held: impl Fn(&str) -> bool) -> bool {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let exponent = exponent.strip_prefix(['-', '+']).unwrap_or(exponent);
    let is_zero = mantissa.bytes().all(|byte| matches!(byte, b'0' | b'.' | b'-'));
    is_decimal(mantissa) && is_digits(exponent) && text.len() <= LONGEST_NUMBER && (is_zero || is_held(text))
}

/// Postgres refuses numbers that would become infinite, and numbers that would become zero.
fn is_held(number: f64) -> bool {
    number.is_finite() && number != 0.0
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

pub(crate) fn is_printed_uuid(text: &str) -> bool {
    text.len() == 36
        && text.bytes().enumerate().all(|(at, byte)| match at {
            8 | 13 | 18 | 23 => byte == b'-',
            _ => matches!(byte, b'0'..=b'9' | b'a'..=b'f'),
        })
}

/// The rest of a text that begins with a date, without the ` BC` at its end. `None` if the text
/// begins with no date of the calendar up to `last_year`.
fn after_date(text: &str, last_year: u32) -> Option<&str> {
    let (text, is_bc) = text.strip_suffix(" BC").map_or((text, false), |text| (text, true));
    let (digits, rest) = text.split_once('-')?;
    let (month, rest) = rest.split_once('-').filter(|(month, _)| month.len() == 2)?;
    let (day, rest) = rest.split_at_checked(2)?;
    let (year, month, day) = (number(digits)?, number(month)?, number(day)?);
    let is_year = (1..=if is_bc { MOST_YEARS_BC } else { last_year }).contains(&year) && format!("{year:04}") == digits;
    // The leap years before Christ are 1, 5, 9 and so on.
    let fits = is_year && (1..=12).contains(&month) && (1..=days(year - u32::from(is_bc), month)).contains(&day);
    fits.then_some(rest)
}

fn days(year: u32, month: u32) -> u32 {
    let leaps = year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400));
    match month {
        2 if leaps => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        _ => 31,
    }
}

/// A date, a `T` or a space, hours, minutes and seconds, an optional fraction, and a zone if the
/// type has one.
fn is_timestamp(text: &str, is_zone: impl Fn(&str) -> bool) -> bool {
    let Some(rest) = after_date(text, LAST_YEAR_OF_TIMESTAMPS) else {
        return false;
    };
    let Some(rest) = rest.strip_prefix(['T', ' ']) else {
        return false;
    };
    let Some((time, rest)) = rest.split_at_checked(8) else {
        return false;
    };
    let parts: Vec<Option<u32>> = time.split(':').map(|part| number(part).filter(|_| part.len() == 2)).collect();
    let [Some(0..=23), Some(0..=59), Some(0..=59)] = parts.as_slice() else {
        return false;
    };
    is_zone(match rest.strip_prefix('.') {
        None => rest,
        Some(fraction) => match fraction.bytes().take_while(u8::is_ascii_digit).count() {
            digits @ 1..=6 => &fraction[digits..],
            _ => return false,
        },
    })
}

/// Nothing, `Z`, or an offset of hours, with optional minutes and seconds.
fn is_zone(text: &str) -> bool {
    if matches!(text, "" | "Z") {
        return true;
    }
    let Some(offset) = text.strip_prefix(['+', '-']) else {
        return false;
    };
    let parts: Vec<Option<u32>> = offset.split(':').map(|part| number(part).filter(|_| part.len() == 2)).collect();
    matches!(parts[..], [Some(0..=15)] | [Some(0..=15), Some(0..=59)] | [Some(0..=15), Some(0..=59), Some(0..=59)])
}

fn number(digits: &str) -> Option<u32> {
    if is_digits(digits) { digits.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(of: ParameterType, accepted: &[&str], refused: &[&str]) {
        for text in accepted {
            assert!(of.accepts(text.as_bytes()), "{of:?} refuses {text}");
        }
        for text in refused {
            assert!(!of.accepts(text.as_bytes()), "{of:?} accepts {text}");
        }
    }

    #[test]
    fn integers_are_canonical_and_in_range() {
        check(ParameterType::Int2, &["0", "-1", "32767"], &["32768", "007", "+1", "-0", "", "abc", " 1", "1.0"]);
        check(ParameterType::Int4, &["2147483647"], &["2147483648"]);
        check(ParameterType::Int8, &["-9223372036854775808"], &["9223372036854775808", "99999999999999999999999"]);
    }

    #[test]
    fn numbers_have_digits_on_both_sides_of_the_point() {
        check(
            ParameterType::Numeric,
            &["1", "-1.50", "123456789012345678901234567890.1", "NaN"],
            &["1.", ".5", "1e3", "nan", "--1"],
        );
        check(
            ParameterType::Float8,
            &["1", "1.5e300", "-2E-5", "0", "0e9999", "-0.0", "5e-324", "-Infinity"],
            &["1e400", "1e-400", "nan", "inf", "e5", "1e"],
        );
        check(ParameterType::Float4, &["1e38"], &["1e39", "1e-50"]);
    }

    #[test]
    fn only_dates_of_the_calendar_are_accepted() {
        check(
            ParameterType::Date,
            &["2024-02-29", "0001-01-01", "9999-12-31", "12345-01-01", "0005-02-29 BC", "-infinity"],
            &[
                "2023-02-29",
                "2023-13-01",
                "2023-00-01",
                "2023-1-1",
                "0000-01-01",
                "02023-01-01",
                "0004-02-29 BC",
                "2023-01-01 ",
                "20230101é",
            ],
        );
        check(
            ParameterType::Timestamp,
            &["2024-01-01 00:00:00", "2024-01-01T23:59:59.123456"],
            &[
                "2024-01-01",
                "2024-01-01 24:00:00",
                "2024-01-01 00:00:60",
                "2024-01-01 00:00:00Z",
                "2024-01-01 00:00:00.",
            ],
        );
        check(
            ParameterType::Timestamptz,
            &["2024-01-01 00:00:00", "2024-01-01T00:00:00Z", "2024-01-01 00:00:00+02", "2024-01-01 00:00:00.5-05:30"],
            &["2024-01-01 00:00:00+99", "2024-01-01 00:00:00 Mars/Olympus", "2024-01-01 00:00:00+2"],
        );
    }

    #[test]
    fn only_one_spelling_of_a_uuid_or_a_boolean_is_accepted() {
        check(
            ParameterType::Uuid,
            &["123e4567-e89b-12d3-a456-426614174000"],
            &["123E4567-e89b-12d3-a456-426614174000", "123e4567e89b12d3a456426614174000", "x"],
        );
        check(ParameterType::Bool, &["true", "false"], &["t", "1", "TRUE", ""]);
    }

    #[test]
    fn only_binary_parameters_may_have_zero_bytes_or_invalid_utf8() {
        check(ParameterType::Text, &["", "é", "any: thing"], &["a\0b"]);
        assert!(!ParameterType::Text.accepts(b"\xff") && ParameterType::Bytea.accepts(b"\xff\0"));
    }

    #[test]
    fn a_name_has_at_most_63_bytes() {
        check(ParameterType::Name, &["pg_class", &"x".repeat(63)], &[&"x".repeat(64)]);
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_accepted_or_refused(
            text in "\\PC{0,30}", dated in "[0-9]{4}-[0-9]{2}-[0-9]{2}[T ]?[0-9:.+Zé-]{0,20}"
        ) {
            for of in [ParameterType::Date, ParameterType::Timestamptz, ParameterType::Float8, ParameterType::Numeric, ParameterType::Uuid] {
                of.accepts(text.as_bytes());
                of.accepts(dated.as_bytes());
            }
        }
    }
}
