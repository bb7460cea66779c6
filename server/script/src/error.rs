//! Errors of scripts, as Lua code catches them and as clients get them.

use std::fmt::{self, Display};

use mlua::{Error, Lua, LuaString, Value};

/// The most bytes of an error, a status or a name. Their copies are outside of Lua's memory limit.
const MAX_LINE: usize = 1 << 20;

/// An error reply. The line begins with the error code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptError(pub String);

impl ScriptError {
    /// An error with the code `ERR`.
    pub(crate) fn new(message: impl Display) -> ScriptError {
        ScriptError(format!("ERR {message}"))
    }

    /// The error for a value that Lua code has thrown.
    pub(crate) fn thrown(value: &Value) -> ScriptError {
        match value {
            Value::Error(error) => ScriptError::from((**error).clone()),
            Value::Table(table) => match table.raw_get("err") {
                Ok(Value::String(line)) => ScriptError(line_of(&line)),
                _ => ScriptError::new("unknown error"),
            },
            Value::String(text) => ScriptError::new(in_words_of_redis(&line_of(text))),
            other => ScriptError::new(other.to_string().unwrap_or_default()),
        }
    }

    /// The value that Lua code gets for this error.
    pub(crate) fn to_table(&self, lua: &Lua) -> mlua::Result<Value> {
        lua.create_table_from([("err", self.0.as_str())]).map(Value::Table)
    }
}

impl Display for ScriptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ScriptError {}

impl From<ScriptError> for Error {
    fn from(error: ScriptError) -> Error {
        Error::external(error)
    }
}

impl From<Error> for ScriptError {
    fn from(error: Error) -> ScriptError {
        error.downcast_ref().cloned().unwrap_or_else(|| ScriptError::new(message_of(&error)))
    }
}

/// The text of an error, a status or a name.
pub(crate) fn line_of(text: &LuaString) -> String {
    let bytes = text.as_bytes();
    String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_LINE)]).into_owned()
}

/// Throws an error reply with the code `ERR`.
pub(crate) fn refuse<T>(message: &str) -> mlua::Result<T> {
    Err(ScriptError::new(message).into())
}

/// An error of a library function. Like those of Lua's own functions, it names the caller's line.
pub(crate) fn at_caller(lua: &Lua, message: impl Display) -> Error {
    Error::runtime(match position_at(lua, 1).flatten() {
        Some((source, line)) => format!("{}:{line}: {message}", source.trim_start_matches(['@', '='])),
        None => message.to_string(),
    })
}

/// The source and the line of the innermost Lua function.
pub(crate) fn position(lua: &Lua) -> Option<(String, usize)> {
    (0..).map_while(|level| position_at(lua, level)).flatten().next()
}

/// `None` beyond the end of the stack, and `Some(None)` for a function that is not written in Lua.
fn position_at(lua: &Lua, level: usize) -> Option<Option<(String, usize)>> {
    lua.inspect_stack(level, |frame| Some((frame.source().source?.into_owned(), frame.current_line()?)))
}

/// The value that Lua code gets for an error. An error reply is a table with the field `err`, and
/// any other error of a library function is a string.
pub(crate) fn for_lua(lua: &Lua, thrown: Value) -> mlua::Result<Value> {
    let Value::Error(error) = &thrown else { return Ok(thrown) };
    match error.downcast_ref::<ScriptError>() {
        Some(reply) => reply.to_table(lua),
        None => lua.create_string(message_of(error)).map(Value::String),
    }
}

/// The message without the traceback that mlua adds.
pub(crate) fn message_of(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } => message_of(cause),
        Error::RuntimeError(text) | Error::MemoryError(text) | Error::SyntaxError { message: text, .. } => {
            text.split("\nstack traceback:").next().unwrap_or_default().to_owned()
        }
        other => other.to_string(),
    }
}

fn in_words_of_redis(message: &str) -> String {
    message.replace("attempt to modify a readonly table", "Attempt to modify a readonly table")
}
