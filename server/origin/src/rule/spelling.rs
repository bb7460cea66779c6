//! How keys spell the values of each type.

use std::borrow::Cow;

use crate::group::invalidation::Invalidation;
use crate::rule::fold::{Element, Fold};

/// How keys spell the values of a column. A feed gets these values as Postgres prints them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Spelling {
    /// As printed: a text or the label of an enum.
    Printed,
    /// As printed: a whole number.
    Integer,
    /// As printed: a UUID.
    Uuid,
    /// As printed: a date.
    Date,
    /// `t` and `f` become `true` and `false`.
    Bool,
    /// The hexadecimal digits after `\x` become bytes.
    Bytes,
    /// Unknown, because a value can be written in more than one way, such as 1.5 and 1.50.
    Ambiguous,
    /// A text that equals other texts, such as a `citext`.
    Loose(Fold),
    /// An array. A reverse query can name keys by its elements.
    Array(Element),
    /// The feed's values of the column cannot be trusted, not even NULL.
    Unreported,
}

impl Spelling {
    /// The spelling of a type. `type_name` is its name in `pg_type`. For a domain, it is the name
    /// of the base type.
    pub fn of(type_name: &str, is_enum: bool) -> Spelling {
        match type_name {
            _ if is_enum => Spelling::Printed,
            "text" | "varchar" | "name" => Spelling::Printed,
            "int2" | "int4" | "int8" => Spelling::Integer,
            "uuid" => Spelling::Uuid,
            "date" => Spelling::Date,
            "bool" => Spelling::Bool,
            "bytea" => Spelling::Bytes,
            "citext" => Spelling::Loose(Fold::Case),
            "bpchar" => Spelling::Loose(Fold::Spaces),
            "_text" | "_varchar" => Spelling::Array(Element::Text),
            "_int2" | "_int4" | "_int8" => Spelling::Array(Element::Integer),
            "_uuid" => Spelling::Array(Element::Uuid),
            _ => Spelling::Ambiguous,
        }
    }

    /// The spelling of an array's elements.
    pub fn element(self) -> Option<Spelling> {
        match self {
            Spelling::Array(Element::Text) => Some(Spelling::Printed),
            Spelling::Array(Element::Integer) => Some(Spelling::Integer),
            Spelling::Array(Element::Uuid) => Some(Spelling::Uuid),
            _ => None,
        }
    }

    /// The spelling of a column, whose collation may be nondeterministic.
    pub fn collated(self, is_deterministic: bool) -> Spelling {
        match self {
            _ if is_deterministic => self,
            Spelling::Printed => Spelling::Loose(Fold::Collation),
            _ => Spelling::Ambiguous,
        }
    }

    /// True if each value has one spelling.
    pub fn is_exact(self) -> bool {
        !matches!(self, Spelling::Ambiguous | Spelling::Loose(_) | Spelling::Array(_) | Spelling::Unreported)
    }

    /// True if a rule can name keys by such values.
    pub fn fits(self, rule: &Invalidation) -> bool {
        match self {
            Spelling::Loose(_) => rule.accepts_loose_texts(),
            Spelling::Array(_) => rule.lookup.is_some(),
            _ => self.is_exact(),
        }
    }

    pub fn written<'r>(self, printed: &'r [u8]) -> Option<Cow<'r, [u8]>> {
        match self {
            Spelling::Printed | Spelling::Integer | Spelling::Uuid | Spelling::Date | Spelling::Loose(_) => {
                Some(printed.into())
            }
            Spelling::Bool => match printed {
                b"t" => Some(b"true".into()),
                b"f" => Some(b"false".into()),
                _ => None,
            },
            Spelling::Bytes => unhex(printed.strip_prefix(b"\\x")?).map(Cow::Owned),
            Spelling::Ambiguous | Spelling::Array(_) | Spelling::Unreported => None,
        }
    }
}

pub(crate) fn unhex(digits: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    digits
        .chunks(2)
        .map(|pair| match pair {
            [high, low] => Some((digit(*high)? << 4 | digit(*low)?) as u8),
            _ => None,
        })
        .collect()
}
