//! The tables whose changes invalidate keys of a group.
//!
//! The variable parts of a group's keys are *captures*, such as `id` in `product:{id}`.
//!
//! | text | a change of a row invalidates |
//! |---|---|
//! | `products(id)`, `shop.prices(product_id)` | the key whose captures have the values of these columns |
//! | `posts(customer, *)` | the keys whose first capture has the value of `customer` |
//! | `scores` | all keys of the group |
//! | `products(id; name, price)` | the key whose capture has the value of `id`; an update counts only if it changes `id`, `name` or `price` |
//! | `products(; name)` | all keys of the group; an update counts only if it changes `name` |
//!
//! Names are written as in SQL. Without double quotes, a name is converted to lower case. Names
//! with capital letters or spaces need the quotes, as in `"Order items"("Id")`.

use std::fmt;
use std::iter::Peekable;
use std::str::{CharIndices, FromStr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::group::pattern::{MAX_CAPTURES, MAX_PARAMETERS};
use crate::rule::Lookup;
use crate::rule::filter::Accepted;
use crate::rule::naming::Refinement;
use crate::sql::quoting::{Label, Name};

/// A table whose changes invalidate keys of a group.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Invalidation {
    /// The table.
    pub table: TableName,
    /// The columns that hold the captures of the key, in the order of the captures. If this list is
    /// empty, a change invalidates all keys of the group.
    pub columns: Vec<String>,
    /// An update invalidates keys only if it changes a column of this list or of `columns`. If this
    /// list is empty, every update invalidates keys.
    pub relevant: Vec<String>,
    /// The captures that have no column. A change invalidates the keys with any values there.
    pub open: Open,
    /// The query that finds the captures, in a derived rule. `columns` are its parameters then.
    pub lookup: Option<Arc<Lookup>>,
    pub refinement: Refinement,
}

/// A set of captures, by their indexes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Open(u128);

impl Invalidation {
    /// The rule by which these columns spell the key.
    pub fn of(table: TableName, columns: Vec<String>) -> Invalidation {
        Invalidation {
            table,
            columns,
            relevant: Vec::new(),
            open: Open::default(),
            lookup: None,
            refinement: Refinement::default(),
        }
    }

    /// True if a change invalidates every key of the group.
    pub fn is_of_whole_group(&self) -> bool {
        self.columns.is_empty() && self.refinement.fixed.is_empty()
    }

    /// True if no row passes the rule's filters.
    pub fn is_void(&self) -> bool {
        self.refinement.filters.iter().any(|filter| filter.accepted == Accepted::NOTHING)
    }

    /// True if a column may have loose texts. The analysis has then chosen a fold or a function.
    pub(crate) fn accepts_loose_texts(&self) -> bool {
        self.lookup.is_some() || !self.refinement.folds.is_empty()
    }

    /// The number of columns and `*` before the semicolon.
    pub(crate) fn width(&self) -> usize {
        self.columns.len() + self.open.0.count_ones() as usize
    }

    /// Each of the `columns`, with the index of its capture.
    pub fn captures(&self) -> impl Iterator<Item = (usize, &String)> {
        (0..).filter(|index| !self.open.has(*index)).zip(&self.columns)
    }
}

impl Open {
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn has(self, index: usize) -> bool {
        index < MAX_PARAMETERS && self.0 >> index & 1 == 1
    }

    /// A byte for the names of parts. Equal bytes of two sets only cost loads.
    pub(crate) fn bits(self) -> u8 {
        self.0.to_le_bytes().into_iter().fold(0, u8::wrapping_add)
    }
}

impl FromIterator<usize> for Open {
    /// The indexes must be below 128.
    fn from_iter<I: IntoIterator<Item = usize>>(indexes: I) -> Open {
        Open(indexes.into_iter().fold(0, |bits, index| bits | 1 << index))
    }
}

/// A table's name.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TableName {
    /// The schema. `None`: the database finds the table in its search path.
    pub schema: Option<String>,
    /// The name within the schema.
    pub name: String,
}

impl TableName {
    /// True if this name can mean the table `full`. A name without a schema matches every schema.
    pub fn may_be(&self, full: &TableName) -> bool {
        self.name == full.name && (self.schema.is_none() || self.schema == full.schema)
    }
}

/// The reason why a text is not a valid [`Invalidation`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidationError {
    #[error("it names no table")]
    NoTable,
    #[error("the parenthesis is never closed")]
    Unclosed,
    #[error("the double quote is never closed")]
    UnclosedQuote,
    #[error("`{0}` names no column")]
    NoColumns(String),
    #[error("`{0}` names no column after the semicolon")]
    NoRelevantColumns(String),
    #[error("a comma in `{0}` has no column after it")]
    TrailingComma(String),
    #[error("two columns are called `{0}`")]
    DuplicateColumn(String),
    #[error("unexpected `{0}` at character {1}")]
    Unexpected(char, usize),
}

impl InvalidationError {
    /// How to solve the problem.
    pub fn hint(&self) -> &'static str {
        match self {
            InvalidationError::UnclosedQuote | InvalidationError::Unexpected(..) => {
                "write names with characters other than letters, digits, `_` and `$` in double quotes: '\"Order items\"(\"Id\")'"
            }
            InvalidationError::NoColumns(_) => {
                "leave out the parentheses if any change is to invalidate every key of the group"
            }
            InvalidationError::TrailingComma(_) => "remove the comma, or name the column after it",
            InvalidationError::NoRelevantColumns(_) => "leave the semicolon out if every update of a row counts",
            _ => "write \"products(id)\" with a column for each {…} in `key`, in the same order, or \"products\"",
        }
    }
}

impl FromStr for Invalidation {
    type Err = InvalidationError;

    fn from_str(text: &str) -> Result<Self, InvalidationError> {
        let mut reader = InvalidationParser { text, rest: text.char_indices().peekable() };
        let whole = Invalidation::of(reader.table()?, Vec::new());
        let read = if reader.takes('(') { reader.columns(whole)? } else { whole };
        match reader.next_sign() {
            Some((at, sign)) => Err(reader.unexpected(at, sign)),
            None => Ok(read),
        }
    }
}

struct InvalidationParser<'t> {
    text: &'t str,
    rest: Peekable<CharIndices<'t>>,
}

impl InvalidationParser<'_> {
    fn table(&mut self) -> Result<TableName, InvalidationError> {
        let first = self.name()?.ok_or_else(|| self.unexpected_or(InvalidationError::NoTable))?;
        if !self.takes('.') {
            return Ok(TableName { schema: None, name: first });
        }
        let name = self.name()?.ok_or_else(|| self.unexpected_or(InvalidationError::NoTable))?;
        Ok(TableName { schema: Some(first), name })
    }

    /// Reads the columns of the captures, the relevant columns, and the closing parenthesis.
    fn columns(&mut self, whole: Invalidation) -> Result<Invalidation, InvalidationError> {
        let captures = self.names(MAX_CAPTURES)?;
        let open = (0..captures.len()).filter(|index| captures[*index].is_none()).collect();
        let columns: Vec<String> = captures.into_iter().flatten().collect();
        let has_semicolon = self.takes(';');
        let relevant: Vec<String> =
            if has_semicolon { self.names(0)?.into_iter().flatten().collect() } else { Vec::new() };
        match (self.takes(')'), has_semicolon) {
            (false, _) => Err(self.unexpected_or(InvalidationError::Unclosed)),
            (true, true) if relevant.is_empty() => Err(InvalidationError::NoRelevantColumns(self.text.to_owned())),
            (true, false) if columns.is_empty() => Err(InvalidationError::NoColumns(self.text.to_owned())),
            (true, _) if columns.is_empty() => Ok(Invalidation { relevant, ..whole }),
            (true, _) => Ok(Invalidation { columns, relevant, open, ..whole }),
        }
    }

    /// Reads any number of names, with commas between them. The first `stars` of them may be `*`,
    /// which is `None`.
    fn names(&mut self, stars: usize) -> Result<Vec<Option<String>>, InvalidationError> {
        let mut names = Vec::new();
        loop {
            match self.name()? {
                Some(name) if names.contains(&Some(name.clone())) => {
                    return Err(InvalidationError::DuplicateColumn(name));
                }
                Some(name) => names.push(Some(name)),
                None if names.len() < stars && self.takes('*') => names.push(None),
                None if names.is_empty() => return Ok(names),
                None if matches!(self.next_sign(), Some((_, ')' | ';'))) => {
                    return Err(InvalidationError::TrailingComma(self.text.to_owned()));
                }
                None => return Err(self.unexpected_or(InvalidationError::Unclosed)),
            }
            if !self.takes(',') {
                return Ok(names);
            }
        }
    }

    /// Reads a name, if one comes next.
    fn name(&mut self) -> Result<Option<String>, InvalidationError> {
        match self.next_sign() {
            Some((_, '"')) => self.quoted().map(Some),
            Some((_, sign)) if begins_name(sign) => Ok(Some(self.plain())),
            _ => Ok(None),
        }
    }

    fn plain(&mut self) -> String {
        let mut name = String::new();
        while let Some((_, sign)) =
            self.rest.next_if(|(_, sign)| begins_name(*sign) || sign.is_ascii_digit() || *sign == '$')
        {
            // Postgres folds the case of ASCII letters only.
            name.push(sign.to_ascii_lowercase());
        }
        name
    }

    fn quoted(&mut self) -> Result<String, InvalidationError> {
        let mut name = String::new();
        self.rest.next();
        loop {
            match self.rest.next() {
                None => return Err(InvalidationError::UnclosedQuote),
                Some((_, '"')) if self.rest.next_if(|(_, sign)| *sign == '"').is_none() => return Ok(name),
                Some((_, sign)) => name.push(sign),
            }
        }
    }

    fn takes(&mut self, wanted: char) -> bool {
        let is_next = self.next_sign().is_some_and(|(_, sign)| sign == wanted);
        if is_next {
            self.rest.next();
        }
        is_next
    }

    /// The next character that is not white space, and its position.
    fn next_sign(&mut self) -> Option<(usize, char)> {
        while self.rest.next_if(|(_, sign)| sign.is_whitespace()).is_some() {}
        self.rest.peek().copied()
    }

    fn unexpected_or(&mut self, at_the_end: InvalidationError) -> InvalidationError {
        self.next_sign().map_or(at_the_end, |(at, sign)| self.unexpected(at, sign))
    }

    fn unexpected(&self, at: usize, sign: char) -> InvalidationError {
        InvalidationError::Unexpected(sign, self.text[..at].chars().count() + 1)
    }
}

fn begins_name(sign: char) -> bool {
    sign.is_ascii_alphabetic() || sign == '_' || !sign.is_ascii()
}

impl fmt::Display for Invalidation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.table.fmt(out)?;
        let mut captures: Vec<String> = self.columns.iter().map(|column| Label(column).to_string()).collect();
        for index in (0..MAX_PARAMETERS).filter(|index| self.open.has(*index)) {
            captures.insert(index.min(captures.len()), "*".to_owned());
        }
        match (captures.is_empty(), self.relevant.is_empty()) {
            (true, true) => Ok(()),
            (false, true) => write!(out, "({})", captures.join(", ")),
            (_, false) => write!(out, "({}; {})", captures.join(", "), names(&self.relevant)),
        }
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.schema {
            Some(schema) => write!(out, "{}.{}", Name(schema), Label(&self.name)),
            None => Label(&self.name).fmt(out),
        }
    }
}

/// Writes names as a list in SQL, with commas between them.
fn names(columns: &[String]) -> String {
    columns.iter().map(|column| Label(column).to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parsed(text: &str) -> Invalidation {
        text.parse().unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    #[test]
    fn tables_and_columns_are_written_as_in_sql() {
        let read = parsed(" Shop.Prices ( Product_ID, \"Region \"\"EU\"\"\" ) ");
        assert_eq!(read.table, TableName { schema: Some("shop".into()), name: "prices".into() });
        assert_eq!(read.columns, ["product_id", "Region \"EU\""]);
        assert_eq!(read.to_string(), "shop.prices(product_id, \"Region \"\"EU\"\"\")");
        assert_eq!(parsed("scores").to_string(), "scores");
        let read = parsed("products ( id ;Name , price)");
        assert_eq!((read.columns, read.relevant), (vec!["id".to_owned()], vec!["name".to_owned(), "price".to_owned()]));
        for text in
            ["products(id; name, price)", "products(; name)", "products(id; id)", "posts(*, customer, *; title)"]
        {
            assert_eq!(parsed(text).to_string(), text);
        }
        assert_eq!(parsed("Größen(a$1)").to_string(), "\"größen\"(\"a$1\")");
    }

    #[test]
    fn an_invalid_text_is_refused_with_the_reason() {
        use InvalidationError::*;
        for (text, error) in [
            ("", NoTable),
            ("  ", NoTable),
            ("shop.", NoTable),
            ("(id)", Unexpected('(', 1)),
            ("products(id", Unclosed),
            ("products(", Unclosed),
            ("products(id,", Unclosed),
            ("products()", NoColumns("products()".into())),
            ("products(id,)", TrailingComma("products(id,)".into())),
            ("products(id, ID)", DuplicateColumn("id".into())),
            ("products(id;)", NoRelevantColumns("products(id;)".into())),
            ("products(;)", NoRelevantColumns("products(;)".into())),
            ("products(id;name,)", TrailingComma("products(id;name,)".into())),
            ("products(id; name", Unclosed),
            ("products(id; name; price)", Unexpected(';', 18)),
            ("products(; name, name)", DuplicateColumn("name".into())),
            ("products(*, *)", NoColumns("products(*, *)".into())),
            ("products(id; *)", Unexpected('*', 14)),
            ("products(id) x", Unexpected('x', 14)),
            ("products id", Unexpected('i', 10)),
            ("é products", Unexpected('p', 3)),
            ("1products", Unexpected('1', 1)),
            ("order-items", Unexpected('-', 6)),
            ("\"products", UnclosedQuote),
            ("a.b.c", Unexpected('.', 4)),
        ] {
            assert_eq!(text.parse::<Invalidation>(), Err(error), "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_printed_invalidation_is_read_back(
            schema in prop::option::of("\\PC{1,5}"),
            name in "\\PC{1,5}",
            columns in prop::collection::btree_set("\\PC{1,5}", 0..4),
            relevant in prop::collection::btree_set("\\PC{1,5}", 0..4),
        ) {
            let [columns, relevant] = [columns, relevant].map(|names| names.into_iter().collect());
            let invalidation = Invalidation { relevant, ..Invalidation::of(TableName { schema, name }, columns) };
            prop_assert_eq!(invalidation.to_string().parse(), Ok(invalidation));
        }

        #[test]
        fn any_text_is_read_or_refused(text in "[a.\"(),; é-]{0,12}") {
            let _read = text.parse::<Invalidation>();
        }
    }
}
