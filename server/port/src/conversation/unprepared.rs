//! Answers the `Parse` and the `Describe` of a known read, so that a request with only hits sends
//! Postgres nothing.
//!
//! **Invariant.** *The client gets a statement's rows only in the shape that the port has described.*
//!
//! 1. A hit must have the described columns.
//! 2. Before Postgres gets any request of the client, it prepares and describes all these statements.
//! 3. If it fails or gives another description, the statement is *outdated*. Each use then gets the
//!    error that Postgres gives for a prepared statement whose columns have changed.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{Buf, BytesMut};

use super::names::Owed;
use super::read::Messages;
use super::{Conversation, Expected, Request, Sender};
use crate::cluster::facts::Knowledge;
use crate::message::{self, Fields, HEADER};
use crate::statement::{Description, Statement};

/// The most statements that Postgres lacks. The port reads no reply while it sends them all.
const MAX_UNPREPARED: usize = 256;

/// The fields of Postgres' error. Drivers prepare a statement again if they find this code and routine.
const OUTDATED: &[u8] =
    b"SERROR\0VERROR\0C0A000\0Mcached plan must not change result type\0Fplancache.c\0RRevalidateCachedQuery\0\0";

/// No statement has this name. It appears in Postgres' log.
const MISSING: &[u8] = b"forebay: a result type has changed\0";

/// A statement whose `Parse` the port has answered.
pub(crate) struct Unprepared {
    /// The whole message.
    parse: Vec<u8>,
    statement: Arc<Statement>,
    promised: Description,
}

/// A `Parse` at the beginning of the client's input.
pub(crate) struct Preparation {
    pub(crate) statement: Arc<Statement>,
    /// True if a `Describe` of the statement follows.
    pub(crate) describes: bool,
    parse: Range<usize>,
    length: usize,
}

impl Conversation {
    /// The `Parse` of a read at the beginning of the input, if the port may answer it.
    pub(super) fn find_preparation(&self, input: &[u8], knowledge: Option<&Knowledge>) -> Option<Preparation> {
        let mut messages = Messages::of(input);
        let (parse, mut fields) = messages.take(b'P')?;
        let name = fields.string()?;
        let describes = messages.optional(b'D', &[b"S", name, b"\0"].concat())?;
        let is_followed = match input.get(messages.at..)? {
            [b'S' | b'H', ..] => true,
            [b'B', _, _, _, _, 0, ..] => describes,
            _ => false,
        };
        let statement = is_followed.then(|| self.read_statement(b'P', fields, knowledge))?;
        let preparation = Preparation { statement, describes, parse, length: messages.at };
        self.may_defer(name, &preparation.statement).then_some(preparation)
    }

    /// Behind a pooler, the port's own `Sync` could move the statement to another session.
    pub(super) fn may_defer(&self, name: &[u8], statement: &Statement) -> bool {
        let is_free = name.is_empty() || name == message::significant(name) && self.names.can_add(name, statement);
        let has_room = self.unprepared.len() < MAX_UNPREPARED;
        statement.read.is_some() && self.server.is_some() && !self.is_unsynced && is_free && has_room
    }

    /// Writes the replies to a preparation, and removes its messages from the input.
    pub(crate) fn answer_preparation(
        &mut self,
        Preparation { statement, describes, parse, length }: Preparation,
        mut promised: Description,
        input: &mut BytesMut,
        out: &mut BytesMut,
    ) {
        message::put(out, b'1', &[]);
        if describes {
            let oids = Vec::from_iter(promised.parameters.iter().flat_map(|oid| oid.to_be_bytes()));
            message::put(out, b't', &[&(promised.parameters.len() as u16).to_be_bytes(), &oids]);
            message::put(out, b'T', &[promised.columns.as_deref().unwrap_or_default()]);
        } else {
            promised.parameters.clear();
        }
        self.defer(&input[parse], statement, promised);
        self.owes_sync = true;
        input.advance(length);
    }

    /// Lets Postgres answer a preparation.
    pub(crate) fn decline_preparation(&mut self, preparation: Preparation) {
        self.declined = Some(super::read::Declined { parsed: Some(preparation.statement), verifies: None });
    }

    /// Notes a `Parse` that the port has answered.
    pub(super) fn defer(&mut self, parse: &[u8], statement: Arc<Statement>, promised: Description) {
        let unprepared = Unprepared { parse: parse.to_vec(), statement, promised };
        let (name, statement) = (unprepared.name(), &unprepared.statement);
        if name.is_empty() {
            self.forget_unprepared(name);
            self.names.owed_statement = Owed::Nothing;
        }
        if let Some(read) = &statement.read {
            read.has_witness.store(true, Relaxed);
        }
        *statement.description.lock() = unprepared.promised.clone();
        self.names.set_statement(name, Some(Arc::clone(statement)));
        self.replace_statement(name);
        self.unprepared.push(unprepared);
    }

    /// True if there was a statement of this name.
    #[inline]
    pub(super) fn forget_unprepared(&mut self, name: &[u8]) -> bool {
        self.unprepared.extract_if(.., |it| it.name() == name).count() > 0
    }

    /// Answers a request that only concerns the port's own answers: the `Close` of a statement that
    /// Postgres lacks, or the `Flush` or the `Sync` after these. False for any other one.
    pub(super) fn answer_follow_up(&mut self, message: &[u8], out: &mut BytesMut) -> bool {
        match message.split_at_checked(HEADER).map(|(head, body)| (head[0], body)) {
            Some((b'H', [])) if self.owes_sync => {}
            Some((b'S', [])) if self.owes_sync => {
                message::put(out, b'Z', &[&[self.session.status]]);
                self.owes_sync = false;
            }
            Some((b'C', [b'S', name @ .., 0])) if !name.is_empty() && self.forget_unprepared(name) => {
                self.names.set_statement(name, None);
                self.replace_statement(name);
                message::put(out, b'3', &[]);
                self.owes_sync = true;
            }
            _ => return false,
        }
        true
    }

    /// Lets Postgres prepare the statements that it lacks. The caller must wait for the replies, and
    /// then [check](Unprepared::check) each one.
    pub(crate) fn send_unprepared(&mut self, to_server: &mut BytesMut) -> Vec<Unprepared> {
        let all = std::mem::take(&mut self.unprepared);
        for unprepared in &all {
            *unprepared.statement.description.lock() = Description::default();
            to_server.extend_from_slice(&unprepared.parse);
            message::put(to_server, b'D', &[b"S", unprepared.name(), b"\0"]);
            let statement = Some(Arc::clone(&unprepared.statement));
            let requests = [Expected::of(Request::Parse), Expected { statement, ..Expected::of(Request::Describe) }];
            self.expected.extend(requests.map(|request| Expected { sender: Sender::Probe, ..request }));
            self.sync(to_server);
        }
        all
    }

    /// Precedes a request that uses this statement by one that fails, if the statement is outdated.
    /// Postgres then skips the rest of the batch, and aborts the transaction.
    #[inline]
    pub(super) fn refuse_if_outdated(&mut self, statement: Option<&Statement>, to_server: &mut BytesMut) {
        if statement.and_then(|it| it.read.as_ref()).is_some_and(|read| read.is_outdated.load(Relaxed)) {
            message::put(to_server, b'D', &[b"S", MISSING]);
            self.expected.push_back(Expected { sender: Sender::Refusal, ..Expected::of(Request::Describe) });
        }
    }
}

impl Unprepared {
    /// Compares Postgres' description with the port's. The port's stays, because the client has it.
    pub(crate) fn check(self) {
        let mut actual = self.statement.description.lock();
        let has_other_types = !self.promised.parameters.is_empty() && actual.parameters != self.promised.parameters;
        if let Some(read) = &self.statement.read {
            read.is_outdated.store(has_other_types || actual.columns != self.promised.columns, Relaxed);
        }
        *actual = self.promised;
    }

    fn name(&self) -> &[u8] {
        Fields(&self.parse[HEADER..]).name().unwrap_or_default()
    }
}

pub(super) fn put_outdated_error(out: &mut BytesMut) {
    message::put(out, b'E', &[OUTDATED]);
}
