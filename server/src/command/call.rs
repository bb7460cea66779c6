//! The input of a command handler ([`Call`]), and its effect on the connection ([`Flow`]).

pub mod command;
mod events;
mod hiding;
mod nested;
pub mod options;
pub mod permission;
pub mod room;
pub mod spec;

use std::ops::RangeInclusive;
use std::time::Duration;

use forebay_resp::{Args, Reply};
use forebay_store::{Expiry, Key, Keyspace, UnixMillis};

use crate::base::error::CommandError;
use crate::base::events::Classes;
use crate::command::session::Session;
use crate::node::Node;
use command::Command;
use spec::{Merge, Run};

/// One run of a command.
pub struct Call<'c> {
    pub command: &'static Command,
    pub args: Args<'c>,
    /// The keys that the command's `Spec` declares, in the order of the arguments.
    pub keys: &'c [Key<'c>],
    pub session: &'c mut Session,
    pub reply: &'c mut Reply,
    pub node: &'c Node,
    /// The time of the request, which stays the same for the whole run.
    pub now: UnixMillis,
}

/// A request for a command on keys.
#[derive(Clone, Copy)]
pub struct KeyedRequest<'r> {
    pub command: &'static Command,
    pub args: Args<'r>,
    /// The keys that the command's `Spec` declares, in the order of the arguments.
    pub keys: &'r [Key<'r>],
}

impl KeyedRequest<'_> {
    /// Calls the handler, under the locks that `keyspace` holds. The caller has passed the gates. A
    /// handler runs another command by [`Call::run_nested`], which checks them.
    ///
    /// # Errors
    /// When the command fails.
    #[inline]
    pub fn run(
        self,
        node: &Node,
        session: &mut Session,
        keyspace: &mut Keyspace<'_>,
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        let KeyedRequest { command, args, keys } = self;
        let Run::Keys(handler) = command.spec.run else { unreachable!("{command:?} does not run on keys") };
        for key in keys {
            if !command.spec.may_use(key.bytes()) {
                return Err(CommandError::text(
                    "ERR keys that begin with __forebay__:query: are reserved for FOREBAY.QUERY",
                ));
            }
        }
        let now = session.now;
        handler(&mut Call { command, args, keys, session, reply, node, now }, keyspace)
    }
}

/// The next step of the connection after a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// Run the next request.
    Continue,
    /// Send the replies, then close the connection.
    Close,
    /// Run no more requests until this time has passed (`DEBUG SLEEP`).
    Sleep(Duration),
    /// Let the engine finish the request.
    AsyncAction(AsyncAction),
    /// Run the queued commands (`EXEC`), or get the versions of keys (`WATCH`).
    Transaction,
    /// Run the command again later, because a slot of this node is moving, or the node has no
    /// lease.
    Unsettled,
    /// The reply is written. For a monitor of the whole cluster, it waits until all processes
    /// record their commands.
    Transcripts,
    /// Read the key of a query (`FOREBAY.QUERY`).
    Query,
    /// The same for the Postgres port (`FOREBAY.PORT`).
    PortRead,
    /// Do the task about scripts that the session has (`SCRIPT LOAD`, `FUNCTION LOAD`).
    Scripts,
}

/// Work that needs other nodes, the disk or time. It ends with the reply or an error, so the
/// request does not run again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AsyncAction {
    /// Wait for replicas, then reply with the number of them that hold the connection's writes
    /// (`WAIT`).
    Replicas(ReplicaWait),
    /// Wait until append-only logs have the session's writes, and reply with their numbers.
    Logs(ReplicaWait),
    /// Reply OK when the database's commits have taken effect, or fail after this time
    /// (`FOREBAY.SYNC`).
    Sync(Duration),
    /// Answer a request of the Postgres port.
    Port(super::query::PortRequest),
    /// Ask the feed leader for the queries (`FOREBAY.QUERIES`).
    ListQueries,
    /// Reply OK when the other nodes know the prefixes that the clients of this node track, or
    /// after a time limit (`CLIENT TRACKING`).
    TrackingReady,
    /// Wait until a key has an element (`BLPOP`).
    Element,
    /// Forward the request, because this process is a frontend (`PUBLISH`).
    AtMember,
    /// Reply OK when a snapshot is on the disk (`SAVE`).
    Save,
    /// Shut down when a snapshot is on the disk, or reply with the reason why it is not (`SHUTDOWN`).
    SaveAndShutDown,
    /// Reply OK when all nodes publish these keyspace events (`CONFIG SET`).
    ShareClasses(Classes),
    /// Let the cluster agree on other users (`ACL SETUSER`).
    Users(UsersEdit),
    /// Let each owner run the part with its own keys.
    Split(Merge),
    /// Run one request for each key, because some of the keys are written to the origin.
    KeyByKey(Merge),
    /// Let each node run the request on its own keys.
    Everywhere(Merge),
    /// As [`Self::Everywhere`], for a flush that may have emptied some slots already.
    RepeatFlush,
    /// Let each node and frontend run the request on its own clients.
    Processes,
    /// Ask the owner of a transaction's keys (`EXEC`), or of watched keys (`WATCH`).
    Transaction,
}

/// A change of the users, or of their file. The request has its arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UsersEdit {
    Set,
    Delete,
    Load,
    Save,
    /// A frontend has derived the next version.
    Propose,
}

/// The longest `WAIT` or `FOREBAY.SYNC`, even without a timeout.
const LONGEST_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// The conditions that end a `WAIT` or `WAITAOF`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaWait {
    /// The number of replicas, without the owner.
    pub wanted: usize,
    pub limit: Duration,
    /// For `WAITAOF`: true if the owner's disk must have the writes.
    pub needs_local: bool,
}

impl<'c> Call<'c> {
    /// Replies `OK`, as the result of a handler that runs on the node.
    #[inline]
    pub fn reply_ok(&mut self) -> Result<Flow, CommandError> {
        self.reply.ok();
        Ok(Flow::Continue)
    }

    /// Argument `at` as a timeout in milliseconds. 0 stands for [`LONGEST_WAIT`].
    ///
    /// # Errors
    /// When it is no integer, or negative.
    pub fn time_limit(&self, at: usize) -> Result<Duration, CommandError> {
        Ok(parse_timeout(self.arg(at))?.unwrap_or(LONGEST_WAIT).min(LONGEST_WAIT))
    }

    /// Argument `at`.
    ///
    /// # Panics
    /// When there is no such argument. The arity was checked before, so this is an error in the
    /// command table.
    #[inline]
    pub fn arg(&self, at: usize) -> &'c [u8] {
        self.args.get(at).expect("the arity admits this argument")
    }

    /// Sets a key to argument `at`. The store keeps the argument without a copy if [`Args::shared`]
    /// allows it.
    #[inline]
    pub fn set_string(&self, keyspace: &mut Keyspace<'_>, key: &Key<'_>, at: usize, expiry: Expiry) {
        match self.args.shared(at) {
            None => keyspace.set_string(key, self.arg(at), expiry),
            Some(value) => keyspace.set_string_shared(key, &value, expiry),
        }
    }

    /// Argument `at` as a 64-bit integer.
    ///
    /// # Errors
    /// [`CommandError::NotAnInteger`].
    #[inline]
    pub fn integer(&self, at: usize) -> Result<i64, CommandError> {
        forebay_store::parse_integer(self.arg(at)).ok_or(CommandError::NotAnInteger)
    }

    /// Argument `at` as an integer within a range.
    ///
    /// # Errors
    /// [`CommandError::NotAnInteger`], or an error that names the range.
    pub fn integer_within(&self, at: usize, range: RangeInclusive<i64>) -> Result<i64, CommandError> {
        let integer = self.integer(at)?;
        if range.contains(&integer) {
            return Ok(integer);
        }
        let (least, greatest) = range.into_inner();
        Err(CommandError::from(format!("ERR value is out of range, value must between {least} and {greatest}")))
    }

    /// Argument `at` as an `int` of C, with 32 bits.
    ///
    /// # Errors
    /// As for [`Self::integer_within`].
    pub fn int(&self, at: usize) -> Result<i32, CommandError> {
        let integer = self.integer_within(at, i64::from(i32::MIN)..=i64::from(i32::MAX))?;
        Ok(integer as i32)
    }

    /// Argument `at` as a number of elements.
    ///
    /// # Errors
    /// `message`, when it is not an integer, or negative.
    pub fn count(&self, at: usize, message: &'static str) -> Result<usize, CommandError> {
        self.count_from(at, 0, message)
    }

    /// As [`Self::count`], with a minimum.
    ///
    /// # Errors
    /// `message`, when it is not an integer, or below `least`.
    pub fn count_from(&self, at: usize, least: i64, message: &'static str) -> Result<usize, CommandError> {
        let count = self.args.get(at).and_then(forebay_store::parse_integer).filter(|count| *count >= least);
        count.map(|count| count as usize).ok_or(CommandError::text(message))
    }

    /// Argument `at` as the number of keys that follow it.
    ///
    /// # Errors
    /// When it is not an integer above 0.
    pub fn number_of_keys(&self, at: usize) -> Result<usize, CommandError> {
        self.count_from(at, 1, "ERR numkeys should be greater than 0")
    }

    /// Reads `numkeys key [key ...] <end> [COUNT count]` of LMPOP and its relatives, from argument
    /// `at` on. Returns the end and the count.
    pub fn pop_options<E>(
        &self,
        at: usize,
        parse_end: fn(&Self, usize) -> Result<E, CommandError>,
    ) -> Result<(E, usize), CommandError> {
        let after_keys = at + 1 + self.number_of_keys(at)?;
        Ok((parse_end(self, after_keys)?, self.pop_count(after_keys + 1)?))
    }

    /// The option `[COUNT count]` of a command that removes elements, from argument `at` on. The
    /// default is 1.
    ///
    /// # Errors
    /// When the count is not an integer above 0, or another argument follows.
    pub fn pop_count(&self, at: usize) -> Result<usize, CommandError> {
        match self.args.len().checked_sub(at) {
            Some(0) => Ok(1),
            Some(2..) if self.is(at, "COUNT") => {
                let count = self.count_from(at + 1, 1, "ERR count should be greater than 0")?;
                if self.args.len() == at + 2 { Ok(count) } else { Err(CommandError::Syntax) }
            }
            _ => Err(CommandError::Syntax),
        }
    }

    /// Lets replicas run `command` in place of this one, for the key in its first argument. A
    /// command with one key must call it if its result depends on chance, because replicas may
    /// repeat it. A command with several keys should call it for each changed key, or replicas get
    /// the whole value.
    pub fn replicate_as(&mut self, keyspace: &Keyspace<'_>, command: &[&[u8]]) {
        if keyspace.lists_changes() {
            let db = self.session.db;
            self.session.run.changes.get_or_insert_default().replay_as(db, command.iter().copied());
        }
    }

    /// Argument `at` as the number of a database.
    ///
    /// # Errors
    /// When it is not a number, or there is no such database.
    pub fn database(&self, at: usize) -> Result<u16, CommandError> {
        u16::try_from(self.int(at)?)
            .ok()
            .filter(|&db| db < self.node.identity.databases)
            .ok_or(CommandError::text("ERR DB index is out of range"))
    }

    /// The error for a subcommand that does not exist, or does not take this number of arguments.
    pub fn subcommand_syntax(&self) -> CommandError {
        let (container, subcommand) = (self.text(0).to_uppercase(), self.text(1));
        CommandError::from(format!(
            "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {container} HELP."
        ))
    }

    /// Argument `at` as text for a message or a name. Bytes that are not UTF-8 are replaced.
    pub fn text(&self, at: usize) -> String {
        String::from_utf8_lossy(self.arg(at)).into_owned()
    }

    /// True if argument `at` is this word, in upper or lower case.
    #[inline]
    pub fn is(&self, at: usize, word: &str) -> bool {
        self.arg(at).eq_ignore_ascii_case(word.as_bytes())
    }
}

/// Reads a timeout in milliseconds. `None` for 0.
///
/// # Errors
/// When it is no integer, or negative.
pub fn parse_timeout(millis: &[u8]) -> Result<Option<Duration>, CommandError> {
    match forebay_store::parse_integer(millis).map(u64::try_from) {
        Some(Ok(millis)) => Ok((millis > 0).then(|| Duration::from_millis(millis))),
        Some(Err(_)) => Err(CommandError::text("ERR timeout is negative")),
        None => Err(CommandError::text("ERR timeout is not an integer or out of range")),
    }
}
