//! Conditions that compare a column with constants, such as `status = 'published'`.

use std::collections::BTreeSet;
use std::fmt;

use crate::sql::quoting::{Label, literal};

/// A condition that a row must meet to affect any key.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Filter {
    pub column: String,
    pub accepted: Accepted,
}

/// Values of a column, as keys spell them.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Accepted {
    Null,
    OneOf(BTreeSet<String>),
    /// Any other value, except NULL.
    NoneOf(BTreeSet<String>),
}

impl Accepted {
    pub const NOTHING: Accepted = Accepted::OneOf(BTreeSet::new());
    pub const NOT_NULL: Accepted = Accepted::NoneOf(BTreeSet::new());

    /// `value` is `None` for NULL.
    pub fn has(&self, value: Option<&[u8]>) -> bool {
        let is_among = |texts: &BTreeSet<String>| texts.iter().any(|text| Some(text.as_bytes()) == value);
        match self {
            Accepted::Null => value.is_none(),
            Accepted::OneOf(texts) => is_among(texts),
            Accepted::NoneOf(texts) => value.is_some() && !is_among(texts),
        }
    }
}

impl fmt::Display for Filter {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let column = Label(&self.column);
        let list = |texts: &BTreeSet<String>| texts.iter().map(|text| literal(text)).collect::<Vec<_>>().join(" or ");
        match &self.accepted {
            Accepted::Null => write!(out, "{column} is NULL"),
            Accepted::OneOf(texts) => write!(out, "{column} is {}", list(texts)),
            Accepted::NoneOf(texts) if texts.is_empty() => write!(out, "{column} is not NULL"),
            Accepted::NoneOf(texts) => write!(out, "{column} is not {}", list(texts)),
        }
    }
}
