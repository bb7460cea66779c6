//! Follows the messages of one connection in both directions, and passes them on. It has no I/O.
//!
//! **Invariant.** *The port answers a read itself only while the connection is quiet:* Postgres has
//! answered all earlier requests, and the client has ended the last of them with a `Sync`, or has
//! only prepared statements since then.
//!
//! Each request that Postgres answers leaves an [`Expected`] entry in a queue, and each reply
//! belongs to the first entry. A reply that fits no entry makes the conversation *lost*. From then
//! on, it only passes bytes on, and counts every transaction as a write.
//!
//! | module | content |
//! |---|---|
//! | `requests`, `replies` | the two directions |
//! | `names` | the prepared statements and the portals |
//! | `read` | the messages of a read that the port may answer, and its reply |
//! | `deferred` | a transaction that Postgres has not begun yet |
//! | `unprepared` | the statements that Postgres has not prepared yet |

mod deferred;
mod names;
pub(crate) mod read;
mod replies;
mod requests;
pub(crate) mod unprepared;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::BytesMut;
use forebay_origin::SERVER_QUERY;

use crate::Shared;
use crate::message::{self, Fields};
use crate::migration::Migration;
use crate::session::Session;
use crate::statement::Statement;
use crate::texts::Variant;
use names::Names;
pub(crate) use replies::Findings;
pub(crate) use requests::Stop;
use unprepared::Unprepared;

/// The most requests whose replies are outstanding. At this number, the port stops reading from the
/// client. Postgres has flushed some replies long before.
const MAX_EXPECTED: usize = 1 << 16;

/// The most bytes of a message that the port reads whole. It streams a larger one, and a statement
/// of that size has an unknown effect.
const MAX_INSPECTED: usize = 1 << 20;

/// The name of the probe's statement and portal. The unnamed ones belong to the client.
const PROBE: &[u8] = b"forebay probe\0";

pub(crate) struct Conversation {
    shared: Arc<Shared>,
    /// False for a connection to another database, which is only relayed.
    is_cached: bool,
    /// The server, unless a pooler may lead each transaction to another one.
    pub(crate) server: Option<String>,
    /// The process id of the login. A pooler makes one up.
    pub(crate) announced_pid: Option<i32>,
    pub(crate) session: Session,
    pub(crate) migration: Migration,
    strings: Strings,
    names: Names,
    expected: VecDeque<Expected>,
    /// The bytes of the present request and reply that have not arrived yet.
    request_left: usize,
    reply_left: usize,
    /// True if the client does not get the present reply.
    is_reply_muted: bool,
    /// True if it gets the error of an outdated statement instead.
    is_reply_replaced: bool,
    /// True if a request of the extended protocol has had no `Sync` yet.
    is_unsynced: bool,
    /// True if the requests since the last `Sync` have bound or run a statement.
    has_run: bool,
    /// True while Postgres ignores requests until the next `Sync`, after an error.
    is_skipping: bool,
    /// True while Postgres ignores `Sync`, during `COPY … FROM STDIN`.
    is_copying: bool,
    is_lost: bool,
    /// True if the transaction may have changed the catalog.
    has_migrated: bool,
    /// A read that the cache has not answered, until its messages are passed on.
    declined: Option<read::Declined>,
    /// The text of a `BEGIN` that the port has answered, and that Postgres has not got.
    deferred: Option<Box<str>>,
    unprepared: Vec<Unprepared>,
    /// True if the port has answered all requests since the last `Sync`, and there is one.
    owes_sync: bool,
}

/// A request that Postgres has not finished answering.
struct Expected {
    request: Request,
    statement: Option<Arc<Statement>>,
    /// The name of the statement or the portal that it creates.
    name: Option<Box<[u8]>>,
    /// True if its statement may run code that the statement's effect does not account for.
    is_hazardous: bool,
    /// The query whose columns its reply shows, if it succeeds.
    verifies: Option<Arc<Variant>>,
    /// The bytes of its rows so far.
    bytes: usize,
    sender: Sender,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Request {
    Parse,
    Bind,
    Describe,
    Execute,
    Close,
    Sync,
    /// A simple query, or a function call.
    Query,
    /// `CopyDone` or `CopyFail`, which has no reply of its own.
    CopyEnd,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sender {
    Client,
    /// The port repeats a request that it has answered itself. The client gets only an error.
    Replay,
    /// The port needs it for itself. The client gets only an error that ends its session or its
    /// batch.
    Probe,
    /// The port makes the client's batch fail, because it uses an [outdated](unprepared) statement.
    Refusal,
}

/// The parameters of the session that decide where a string ends, and what its bytes mean.
#[derive(Debug, Clone, Copy, Default)]
struct Strings {
    are_conforming: bool,
    is_client_utf8: bool,
    /// With this encoding, Postgres converts nothing.
    is_client_ascii: bool,
    is_server_utf8: bool,
}

impl Conversation {
    /// `parameters` has the bodies of the login's `ParameterStatus` messages.
    pub(crate) fn new(
        shared: Arc<Shared>,
        session: Session,
        role: &[u8],
        is_cached: bool,
        parameters: &[Vec<u8>],
    ) -> Conversation {
        let mut strings = Strings::default();
        for parameter in parameters {
            strings.note(Fields(parameter));
        }
        Conversation {
            shared,
            is_cached,
            server: None,
            announced_pid: None,
            session,
            migration: Migration::new(role, is_cached),
            strings,
            names: Names::default(),
            expected: VecDeque::new(),
            request_left: 0,
            reply_left: 0,
            is_reply_muted: false,
            is_reply_replaced: false,
            is_unsynced: false,
            has_run: false,
            is_skipping: false,
            is_copying: false,
            is_lost: false,
            has_migrated: false,
            declined: None,
            deferred: None,
            unprepared: Vec::new(),
            owes_sync: false,
        }
    }

    pub(crate) fn is_cached(&self) -> bool {
        self.is_cached
    }

    #[inline]
    pub(crate) fn is_quiet(&self) -> bool {
        let is_answered = self.expected.is_empty() && self.request_left == 0 && self.reply_left == 0;
        is_answered && !self.has_run && !self.is_skipping && !self.is_lost
    }

    /// True if no transaction is open or about to begin.
    #[inline]
    pub(crate) fn is_between_transactions(&self) -> bool {
        self.is_quiet() && !self.is_unsynced && self.session.is_idle()
    }

    /// True if the next reply belongs to a probe.
    pub(crate) fn is_probing(&self) -> bool {
        self.expected.front().is_some_and(|first| first.sender == Sender::Probe)
    }

    #[inline]
    pub(crate) fn has_room(&self) -> bool {
        self.expected.len() < MAX_EXPECTED
    }

    /// Asks Postgres for the facts of the session. The conversation must be quiet.
    pub(crate) fn probe(&mut self, to_server: &mut BytesMut) {
        self.run_own(&self.shared.sessions.probe_query(), to_server);
    }

    /// Asks for [`Self::server`]. Call it before the client's first request.
    pub(crate) fn ask_for_server(&mut self, to_server: &mut BytesMut) {
        message::put(to_server, b'Q', &[SERVER_QUERY.as_bytes(), b"\0"]);
        self.expected.push_back(Expected { sender: Sender::Probe, ..Expected::of(Request::Query) });
    }

    /// Runs a statement whose replies the client does not get.
    fn run_own(&mut self, sql: &str, to_server: &mut BytesMut) {
        let messages: [(Request, u8, &[&[u8]]); 6] = [
            // A probe that was cancelled has left its statement behind.
            (Request::Close, b'C', &[b"S", PROBE]),
            (Request::Parse, b'P', &[PROBE, sql.as_bytes(), &[0; 3]]),
            (Request::Bind, b'B', &[PROBE, PROBE, &[0; 6]]),
            (Request::Execute, b'E', &[PROBE, &[0; 4]]),
            (Request::Close, b'C', &[b"P", PROBE]),
            (Request::Close, b'C', &[b"S", PROBE]),
        ];
        for (request, tag, parts) in messages {
            message::put(to_server, tag, parts);
            self.expected.push_back(Expected { sender: Sender::Probe, ..Expected::of(request) });
        }
        // After a `Sync`, a pooler would give the client's `Bind` to another session than its
        // `Parse`.
        if self.is_unsynced { message::put(to_server, b'H', &[]) } else { self.sync(to_server) }
    }

    /// Sends a `Sync` whose reply the client does not get.
    pub(crate) fn sync(&mut self, to_server: &mut BytesMut) {
        message::put(to_server, b'S', &[]);
        self.expected.push_back(Expected { sender: Sender::Probe, ..Expected::of(Request::Sync) });
        (self.is_unsynced, self.has_run) = (false, false);
    }

    #[cold]
    fn lose(&mut self) {
        (self.is_lost, self.expected, self.names) = (true, VecDeque::new(), Names::default());
        self.migration.end_transaction();
    }
}

impl Expected {
    fn of(request: Request) -> Expected {
        let (statement, name, verifies) = Default::default();
        Expected { request, statement, name, is_hazardous: false, verifies, bytes: 0, sender: Sender::Client }
    }
}

impl Strings {
    /// Reads a `ParameterStatus`. False if the parameter cannot change a result.
    fn note(&mut self, mut parameter: Fields<'_>) -> bool {
        match (parameter.string().unwrap_or_default(), parameter.string().unwrap_or_default()) {
            (b"standard_conforming_strings", value) => self.are_conforming = value == b"on",
            (b"server_encoding", value) => self.is_server_utf8 = value == b"UTF8",
            (b"client_encoding", value) => {
                self.is_client_utf8 = value.eq_ignore_ascii_case(b"UTF8") || value == b"UNICODE";
                self.is_client_ascii = value == b"SQL_ASCII";
            }
            (b"application_name", _) => return false,
            _ => {}
        }
        true
    }

    /// True if the client's texts and results have the bytes that they have in Forebay's sessions.
    fn are_standard(self) -> bool {
        self.are_conforming && (self.is_client_utf8 || self.is_client_ascii && self.is_server_utf8)
    }
}

#[cfg(test)]
mod tests;
