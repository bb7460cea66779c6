//! The input of a command handler ([`Call`]), and its effect on the connection ([`Flow`]).

use std::ops::RangeInclusive;
use std::time::Duration;

use forebay_resp::{Args, Reply};
use forebay_store::{Expiry, Key, Keyspace, UnixMillis};

use super::error::CommandError;
use super::spec::Run;
use super::table::Command;
use crate::client::session::{ReplayedCommand, Session};
use crate::node::Node;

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

/// The next step of the connection after a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// Run the next request.
    Continue,
    /// Send the replies, then close the connection.
    Close,
    /// Run no more requests until this time has passed (`DEBUG SLEEP`).
    Sleep(Duration),
    /// Wait for replicas, then reply with the number of them that hold the connection's writes
    /// (`WAIT`).
    Replicas(ReplicaWait),
    /// Reply OK when the database's commits have taken effect, or fail after this time
    /// (`FOREBAY.SYNC`).
    Sync(Duration),
    /// Reply OK when the other nodes know the prefixes that the clients of this node track, or
    /// after a time limit (`CLIENT TRACKING`).
    TrackingReady,
    /// Run the queued commands (`EXEC`), or get the versions of keys (`WATCH`).
    Transaction,
    /// Wait until a key has an element (`BLPOP`).
    Element,
    /// Run the command again later, because a slot of this node is moving.
    Unsettled,
}

/// The longest `WAIT` or `FOREBAY.SYNC`, even without a timeout.
const LONGEST_WAIT: Duration = Duration::from_secs(24 * 60 * 60);

/// The conditions that end a `WAIT`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaWait {
    /// The number of replicas, without the owner.
    pub wanted: usize,
    pub limit: Duration,
}

impl<'c> Call<'c> {
    /// Runs the command on its keys, which `keyspace` has locked.
    ///
    /// # Errors
    /// When the command fails.
    #[inline]
    pub fn run(&mut self, keyspace: &mut Keyspace<'_>) -> Result<(), CommandError> {
        match self.command.spec.run {
            Run::Keys(handler) => handler(self, keyspace),
            Run::Node(_) | Run::Subcommand => unreachable!("{} does not run on keys", self.command.full_name),
        }
    }

    /// Argument `at` as a timeout in milliseconds. 0 stands for [`LONGEST_WAIT`].
    ///
    /// # Errors
    /// When it is no integer, or negative.
    pub fn time_limit(&self, at: usize) -> Result<Duration, CommandError> {
        let millis = forebay_store::parse_integer(self.arg(at));
        match millis.map(u64::try_from) {
            Some(Ok(0)) => Ok(LONGEST_WAIT),
            Some(Ok(millis)) => Ok(Duration::from_millis(millis).min(LONGEST_WAIT)),
            Some(Err(_)) => Err(CommandError::text("ERR timeout is negative")),
            None => Err(CommandError::text("ERR timeout is not an integer or out of range")),
        }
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

    /// Lets replicas run `command` in place of this one for the key at index `key`. Call it for
    /// each key that has changed if the command has several keys, or if its result depends on
    /// chance. Without this call, a replica gets the whole value of such a key, even if it is
    /// large. `command` must make the same change. Its first argument must be the key.
    pub fn replicate_as(&mut self, key: usize, command: &[&[u8]]) {
        if self.node.member().is_some() {
            let args = command.iter().map(|arg| arg.to_vec()).collect();
            let db = self.session.db;
            self.session.replicated.get_or_insert_default().replayed.push(ReplayedCommand { key, db, args });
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
