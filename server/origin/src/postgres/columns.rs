//! The columns of a group's query, and whether they fit the group's shape.

use crate::group::Shape;
use crate::session::{LoadedColumn, SessionError, refuse_equal_names, refuse_other_count};

/// The types that a score may have.
const NUMBERS: [&str; 6] = ["int2", "int4", "int8", "float4", "float8", "numeric"];

/// The types that return the text that a client has written. Integers count among them, because
/// clients and commands such as INCR write them as Postgres does.
const VERBATIM: [&str; 8] = ["text", "varchar", "bytea", "json", "citext", "int2", "int4", "int8"];

/// A column of a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Column {
    pub(super) name: String,
    /// As [`super::describe::Type::name`].
    pub(super) type_name: String,
    pub(super) is_enum: bool,
}

impl Column {
    fn keeps_text(&self, shape: Shape, is_score: bool) -> bool {
        match self.type_name.as_str() {
            "float8" => is_score,
            name if shape == Shape::Json => name == "json",
            name => self.is_enum || VERBATIM.contains(&name),
        }
    }
}

/// True if the value is the JSON document in the only column, and not the row as an object.
pub(super) fn is_document(columns: &[Column]) -> bool {
    matches!(columns, [column] if matches!(column.type_name.as_str(), "json" | "jsonb"))
}

/// The columns, with the types of those whose text Postgres may change when it stores a value.
pub(super) fn loaded(shape: Shape, columns: &[Column]) -> Vec<LoadedColumn> {
    let loaded = |(place, column): (usize, Column)| {
        let keeps_text = column.keeps_text(shape, shape == Shape::SortedSet && place == 1);
        LoadedColumn { name: column.name, normalising_type: (!keeps_text).then_some(column.type_name) }
    };
    columns.iter().cloned().enumerate().map(loaded).collect()
}

pub(super) fn refuse_unfit_columns(shape: Shape, columns: &[Column]) -> Result<(), SessionError> {
    if columns.is_empty() {
        return Err(SessionError::unfit("the query returns no columns", "select the value"));
    }
    refuse_other_count(shape, columns.len())?;
    if let (Shape::SortedSet, Some(Column { name, type_name, .. })) = (shape, columns.get(1))
        && !NUMBERS.contains(&type_name.as_str())
    {
        return Err(SessionError::unfit(
            format!("the second column is the score, but \"{name}\" is {type_name}"),
            "select the member first, and then a number",
        ));
    }
    refuse_equal_names(shape, &Vec::from_iter(columns.iter().map(|column| &*column.name)))
}
