//! Runs Redis' Lua scripts and functions in a sandbox, on Luau.
//!
//! A [`Script`] or a [`Library`] is compiled once, and shared by all threads. Each thread has its
//! own [`Vm`], which runs them for a [`LuaHost`]. This crate knows no commands, clocks or locks.
//!
//! **Invariant.** *A script cannot affect a later one, and cannot outlast a [`Stop`].*
//!
//! 1. The globals, the tables of the libraries and the strings' metatable are read-only. The
//!    settings of `cjson` are reset before each run. Only the seed of `math.random` stays, as in
//!    Redis.
//! 2. Only text is compiled, also by `loadstring`. So all bytecode comes from the compiler.
//! 3. After a stop, every call, return and loop iteration raises an error, and no command runs. So
//!    `pcall` catches that error only to meet the next one. The result of the run is ignored.

mod context;
mod error;
mod libraries;
mod library;
mod number;
mod replies;
mod script;
mod stack;
#[cfg(test)]
mod tests;
mod vm;

use forebay_resp::{Args, Reply};

pub use error::ScriptError;
pub use library::{Library, LibraryFunction};
pub use script::{Script, ScriptFlags, Sha};
pub use vm::{Input, Vm, allocated};

/// The deepest nesting in replies and codecs, which recurse. A cyclic table reaches it.
const MAX_DEPTH: usize = 1000;

/// The stack that a thread needs to compile and run scripts, in bytes. The compiler recurses as
/// deep as the codecs.
pub const STACK_BYTES: usize = 16 << 20;

/// The version in `redis.REDIS_VERSION`.
pub const REDIS_VERSION: &str = "7.2.5";

/// The server, as a running script sees it.
pub trait LuaHost {
    /// Runs a command, and writes its reply or its error.
    ///
    /// # Errors
    /// When the script must end.
    fn call(&mut self, args: Args<'_>, reply: &mut Reply) -> Result<(), Stop>;

    /// True if the script may call this command. `None` if there is no such command.
    fn may_call(&self, args: Args<'_>) -> Option<bool>;

    /// Called regularly while the script computes.
    ///
    /// # Errors
    /// When the script must end.
    fn tick(&mut self) -> Result<(), Stop>;

    /// Logs a message. The levels go from 0 for debugging to 3 for warnings.
    fn log(&mut self, level: u8, message: &str);
}

/// Ends a script with this error, which the script cannot catch. The text begins with the error
/// code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stop(pub String);
