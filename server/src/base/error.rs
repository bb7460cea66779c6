//! Error replies of commands.

use std::borrow::Cow;

/// An error reply. If Redis has the same error, the text is the same, because client libraries
/// match on it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The key holds a value of another type.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    #[error("ERR syntax error")]
    Syntax,
    /// An argument or a stored value is not a 64-bit integer.
    #[error("ERR value is not an integer or out of range")]
    NotAnInteger,
    /// An argument or a stored value is not a floating-point number.
    #[error("ERR value is not a valid float")]
    NotAFloat,
    /// An argument is out of range.
    #[error("ERR index out of range")]
    OutOfRange,
    #[error("ERR no such key")]
    NoSuchKey,
    #[error("ERR No such client")]
    NoSuchClient,
    /// The number of arguments is wrong for the command with this full name (`client|kill`).
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(&'static str),
    /// There is no such command. The bytes quote the name and the first arguments, as the client
    /// sent them.
    #[error("ERR unknown command {}", .0.escape_ascii())]
    UnknownCommand(Vec<u8>),
    /// The container command has no such subcommand.
    #[error("ERR unknown subcommand '{subcommand}'. Try {} HELP.", .container.to_uppercase())]
    UnknownSubcommand { container: &'static str, subcommand: String },
    /// An expiry argument of the command with this name is not a valid time.
    #[error("ERR invalid expire time in '{0}' command")]
    InvalidExpire(&'static str),
    #[error("NOAUTH Authentication required.")]
    NoAuth,
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    WrongPass,
    #[error("OOM command not allowed when used memory > 'maxmemory'.")]
    OutOfMemory,
    /// The reply or the result needs about this many bytes, and the run has changed nothing. The engine
    /// makes room if it can, and runs the request again.
    #[error("{}", CommandError::NO_ROOM)]
    NoRoom(usize),
    /// No node can serve the keys now.
    #[error("CLUSTERDOWN the owner of the keys cannot be reached now; try again later")]
    Down,
    /// The origin (the database behind the cache) could not be queried, or returned an error. The
    /// text is the whole error line.
    #[error("{0}")]
    Origin(String),
    /// A key of the request changed each time it was loaded.
    #[error("TRYAGAIN the keys of this request changed each time they were loaded")]
    Unsettled,
    /// A key must be loaded before it is changed. Clients do not see this error: the engine loads
    /// the key and runs the command again.
    #[error("TRYAGAIN {}", forebay_store::NotLoaded)]
    NotLoaded,
    /// An attempt to take an element has found none. Only nodes see this error: the client's node
    /// makes the next attempt. A change of the users ends a waiting part in the same way.
    #[error("{} no key has an element", CommandError::NO_ELEMENT)]
    NoElement,
    /// A script has changed nothing, and needs a key or its own source. Clients do not see this
    /// error: the engine gets them, and runs the request again.
    #[error("TRYAGAIN the script must start again")]
    Restart,
    /// Any other error. The text begins with the error code.
    #[error("{0}")]
    Other(Cow<'static, str>),
}

impl CommandError {
    /// The text of [`Self::NoRoom`].
    pub const NO_ROOM: &'static str = "OOM the request or its result does not fit into the memory that is free beside the \
                                       keys: use smaller parts, or raise maxmemory";

    /// The error of an EXEC that was refused with the error `reason`.
    pub(crate) fn discarded(reason: &str) -> CommandError {
        let reason = reason.strip_prefix("ERR ").unwrap_or(reason);
        CommandError::from(format!("EXECABORT Transaction discarded because of: {reason}"))
    }

    /// The error for two keys that can have different owners, and were used in one command or
    /// transaction.
    pub fn cross_slot(one: &[u8], other: &[u8]) -> CommandError {
        CommandError::from(format!(
            "CROSSSLOT the keys '{}' and '{}' are in different slots, which can have different owners: give their names a \
             common {{hash tag}}, or place all slots on one node (forebay cluster placement together). \
             An application for one Redis server needs --preset single-server",
            String::from_utf8_lossy(one),
            String::from_utf8_lossy(other)
        ))
    }

    /// The code of [`CommandError::NoElement`].
    pub const NO_ELEMENT: &'static str = "NOELEMENT";

    /// An error that has no variant of its own. The text begins with the error code (`ERR …`).
    pub const fn text(text: &'static str) -> CommandError {
        CommandError::Other(Cow::Borrowed(text))
    }

    /// The line for the client, without the `-`. It may quote bytes of the request that are not
    /// UTF-8.
    pub fn line(&self) -> Vec<u8> {
        match self {
            CommandError::UnknownCommand(shown) => [b"ERR unknown command ", &shown[..]].concat(),
            other => other.to_string().into_bytes(),
        }
    }

    /// The error code at the start of a line, by which `INFO errorstats` counts. A script chooses
    /// its own codes, so any other word than a short name counts as `ERR`.
    pub fn code(line: &[u8]) -> &str {
        let word = line.split(|&byte| byte == b' ').next().unwrap_or(line);
        let is_name =
            (1..=32).contains(&word.len()) && word.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
        std::str::from_utf8(word).ok().filter(|_| is_name).unwrap_or("ERR")
    }
}

impl From<forebay_store::AddError> for CommandError {
    fn from(error: forebay_store::AddError) -> CommandError {
        match error {
            forebay_store::AddError::WrongType => forebay_store::WrongType.into(),
            forebay_store::AddError::NotAnInteger => CommandError::NotAnInteger,
            forebay_store::AddError::Overflow => CommandError::text("ERR increment or decrement would overflow"),
            forebay_store::AddError::NotLoaded => CommandError::NotLoaded,
        }
    }
}

impl From<forebay_store::UpdateError> for CommandError {
    fn from(error: forebay_store::UpdateError) -> CommandError {
        match error {
            forebay_store::UpdateError::WrongType => CommandError::WrongType,
            forebay_store::UpdateError::NotLoaded => CommandError::NotLoaded,
        }
    }
}

impl From<forebay_store::NotLoaded> for CommandError {
    fn from(_: forebay_store::NotLoaded) -> CommandError {
        CommandError::NotLoaded
    }
}

impl From<forebay_store::WrongType> for CommandError {
    fn from(_: forebay_store::WrongType) -> CommandError {
        CommandError::WrongType
    }
}

impl From<forebay_script::ScriptError> for CommandError {
    fn from(error: forebay_script::ScriptError) -> CommandError {
        error.0.into()
    }
}

impl From<String> for CommandError {
    fn from(text: String) -> CommandError {
        CommandError::Other(Cow::Owned(text))
    }
}
