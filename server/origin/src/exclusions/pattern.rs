//! The names of tables and columns in `--tables` and `--queries-exclude`, such as `auth.*` and
//! `users.password`.

use std::fmt;
use std::str::FromStr;

use super::table::CatalogTable;
use crate::config::diagnostic::nearest;
use crate::group::invalidation::Invalidation;
use crate::sql::quoting::Label;

/// A schema, a table and a column.
const MAX_NAMES: usize = 3;

/// Names with dots between them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamePattern {
    /// `None` is `*`, which stands for any name.
    names: Vec<Option<String>>,
    /// True with a final `?`: the table or the column need not exist.
    pub(super) is_optional: bool,
}

/// The error of a text that is not a [`NamePattern`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not the name of a table or a column, or has a `*` in the wrong place")]
pub struct NamePatternError(String);

impl FromStr for NamePattern {
    type Err = NamePatternError;

    fn from_str(text: &str) -> Result<Self, NamePatternError> {
        let invalid = || NamePatternError(text.to_owned());
        let parts = split_names(text.strip_suffix('?').unwrap_or(text), |sign| sign == '.');
        if !(1..=MAX_NAMES).contains(&parts.len()) || parts.get(MAX_NAMES - 1) == Some(&"*") {
            return Err(invalid());
        }
        let name = |part: &str| match part.parse::<Invalidation>() {
            _ if part == "*" => Ok(None),
            Ok(Invalidation { table, columns, .. }) if columns.is_empty() => Ok(Some(table.name)),
            _ => Err(invalid()),
        };
        let names = parts.into_iter().map(name).collect::<Result<_, _>>()?;
        Ok(NamePattern { names, is_optional: text.ends_with('?') })
    }
}

impl NamePattern {
    /// Reads patterns with commas or blanks between them.
    ///
    /// # Errors
    /// When the text has anything else.
    pub fn list(text: &str) -> Result<Vec<NamePattern>, NamePatternError> {
        split_names(text, |sign| sign == ',' || sign.is_whitespace()).into_iter().map(str::parse).collect()
    }

    /// True for `table` and `schema.table`.
    pub(super) fn has_table(&self, table: &CatalogTable) -> bool {
        are_names_of(&self.names, table)
    }

    /// True for `table.column` and `schema.table.column`.
    pub(super) fn has_column(&self, table: &CatalogTable, column: &str) -> bool {
        self.may_have_column(table)
            && self.names.last().and_then(Option::as_ref).is_some_and(|it| table.equal(it, column))
    }

    /// True if it names a column that the table has, or may get.
    pub(super) fn may_have_column(&self, table: &CatalogTable) -> bool {
        self.names.split_last().is_some_and(|(last, rest)| last.is_some() && are_names_of(rest, table))
    }

    /// A similar name among the `tables` and their columns, for a pattern without a match.
    pub fn nearest(&self, tables: &[CatalogTable]) -> Option<String> {
        let mut names = self.names.iter().rev().flatten();
        let last = names.clone().next()?;
        let columns = tables.iter().filter(|table| self.may_have_column(table)).flat_map(|table| &table.columns);
        let columns = Vec::from_iter(columns.map(|column| column.name.as_str()));
        if let Some(meant) = nearest(last, &columns) {
            return Some(format!("the column {}", Label(meant)));
        }
        let tables = Vec::from_iter(tables.iter().map(|table| table.name.as_str()));
        let meant = names.find_map(|name| nearest(name, &tables).filter(|meant| meant != name))?;
        Some(format!("the table {}", Label(meant)))
    }
}

fn are_names_of(names: &[Option<String>], table: &CatalogTable) -> bool {
    let fits = |name: &Option<String>, own: &str| name.as_ref().is_none_or(|name| table.equal(name, own));
    match names {
        [name] => fits(name, &table.name),
        [schema, name] => fits(schema, &table.schema) && fits(name, &table.name),
        _ => false,
    }
}

/// The names between separators. A name in double quotes can contain them.
pub fn split_names(text: &str, is_separator: fn(char) -> bool) -> Vec<&str> {
    let mut is_quoted = false;
    let is_end = |sign: char| {
        is_quoted ^= sign == '"';
        !is_quoted && is_separator(sign)
    };
    text.split(is_end).filter(|name| !name.is_empty()).collect()
}

/// The text has no `?`, so that a rule keeps its traces when the user adds or removes that mark.
impl fmt::Display for NamePattern {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.names.iter().map(|name| name.as_ref().map_or("*".to_owned(), |name| Label(name).to_string()));
        out.write_str(&names.collect::<Vec<_>>().join("."))
    }
}
