//! Derives the change for the database from a command that has run on a copy of the entry.

use bytes::Bytes;
use forebay_origin::{Group, NewValue, Shape, Value, WriteChange};
use forebay_resp::Args;
use smallvec::SmallVec;

use super::fields;
use super::scratch::Ran;
use crate::base::error::CommandError;

/// The facts about a command that decide what is written.
#[derive(Clone, Copy)]
pub struct WriteSpec {
    /// It removes the key's row, even if the cache has no value for the key.
    pub removes_row: bool,
    /// It uses only the members that its arguments name.
    pub only_named: bool,
    /// The positions of the fields or members that it sets.
    pub sets: fn(Args<'_>) -> SmallVec<u32, 16>,
}

/// The change to write for a command that has run. `None` if there is nothing to write.
///
/// # Errors
/// When the result has another type than the group's values, when an element of a list is not
/// UTF-8, or when the key would be removed but the group has no `remove` statement.
pub fn of(spec: WriteSpec, args: Args<'_>, group: &Group, ran: &Ran) -> Result<Option<WriteChange>, CommandError> {
    let removes = spec.removes_row;
    if !ran.changed && !removes && fields::set(spec, args).is_empty() {
        return Ok(None);
    }
    let change = match (&ran.before, &ran.after) {
        (before, Some(after)) => WriteChange::Save(new_value(spec, args, group, before.as_ref(), after)?),
        // The command has removed the last element of a collection. This does not remove the key at
        // the origin: `save` gets null for each field or member, or an empty list.
        (Some(Value::List(_)), None) if !removes => WriteChange::Save(list(&[])?),
        (Some(before @ (Value::Hash(_) | Value::Set(_) | Value::SortedSet(_))), None) if !removes => {
            WriteChange::Save(NewValue::Fields(fields::changed(spec, args, Some(before), None)))
        }
        (_, None) if group.remove.is_none() => {
            return Err(CommandError::from(format!(
                "ERR the group \"{}\" has no `remove` statement, so its keys cannot be removed at the origin",
                group.name
            )));
        }
        (_, None) => WriteChange::Remove,
    };
    Ok(Some(change))
}

/// The value for the group's `save` statement.
fn new_value(
    spec: WriteSpec,
    args: Args<'_>,
    group: &Group,
    before: Option<&Value>,
    after: &Value,
) -> Result<NewValue, CommandError> {
    match (group.as_, after) {
        (Shape::String | Shape::Json, Value::String(value)) => Ok(NewValue::Whole(value.clone())),
        (Shape::List, Value::List(elements)) => list(elements),
        (Shape::Hash, Value::Hash(_)) | (Shape::Set, Value::Set(_)) | (Shape::SortedSet, Value::SortedSet(_)) => {
            Ok(NewValue::Fields(fields::changed(spec, args, before, Some(after))))
        }
        _ => Err(wrong_type(group)),
    }
}

fn list(elements: &[Bytes]) -> Result<NewValue, CommandError> {
    NewValue::list(elements).map_err(|error| CommandError::from(format!("ORIGINERR {error}")))
}

fn wrong_type(group: &Group) -> CommandError {
    CommandError::from(format!(
        "WRONGTYPE the group \"{}\" has values of another type (`as = \"{}\"`)",
        group.name,
        group.as_.as_str()
    ))
}
