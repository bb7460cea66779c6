//! Passes the client's messages on, and stops at each read that the cache may answer.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{Buf, BytesMut};

use super::names::{Names, Owed};
use super::read::{Found, ReadRequest};
use super::unprepared::Preparation;
use super::{Conversation, Expected, MAX_INSPECTED, Request, Sender};
use crate::cluster::facts::Knowledge;
use crate::message::{self, Fields, HEADER, InvalidLength};
use crate::statement::effect::Change;
use crate::statement::parameters::Binding;
use crate::statement::{Reader, Statement};

/// The first bytes of a message that hold its names. A client that needs more makes the port forget
/// all names.
const NAME_BYTES: usize = 1024;

/// The first bytes of a `Bind` that the port reads. They also hold the values of settings, such as the
/// claims of a token.
const BIND_BYTES: usize = 16 << 10;

/// The reason why [`Conversation::take_requests`] has stopped before the end of its input.
pub(crate) enum Stop {
    /// The caller must pass it to [`Conversation::answered`] or [`Conversation::decline`].
    Read(ReadRequest),
    /// The caller must pass it to [`Conversation::answer_boundary`].
    Boundary(ReadRequest),
    /// The caller must pass it to [`Conversation::answer_preparation`] or [`Conversation::decline_preparation`].
    Preparation(Preparation),
    /// The caller must call [`Conversation::send_unprepared`] and then [`Conversation::send_deferred_begin`],
    /// and wait for Postgres' replies to each.
    Deferred,
}

impl Conversation {
    /// Moves messages from `input` to `to_server`. With `may_answer`, it stops before a request that the
    /// port may answer.
    pub(crate) fn take_requests(
        &mut self,
        input: &mut BytesMut,
        [to_client, to_server]: [&mut BytesMut; 2],
        may_answer: bool,
    ) -> Result<Option<Stop>, InvalidLength> {
        let knowledge = self.shared.facts.knowledge();
        let knowledge = knowledge.as_deref().filter(|_| self.is_cached);
        loop {
            let passed = self.request_left.min(input.len());
            to_server.extend_from_slice(&input[..passed]);
            input.advance(passed);
            self.request_left -= passed;
            let Some((tag, length)) = message::header(input)? else { return Ok(None) };
            let inspected = match tag {
                b'Q' | b'P' if length <= MAX_INSPECTED => length,
                b'B' => length.min(BIND_BYTES),
                b'P' | b'D' | b'E' | b'C' => length.min(NAME_BYTES),
                _ => HEADER,
            };
            if input.len() < inspected {
                return Ok(None);
            }
            if inspected == length && self.answer_follow_up(&input[..length], to_client) {
                input.advance(length);
                continue;
            }
            let may_hit = may_answer && self.is_quiet() && self.session.may_hit() && self.strings.are_standard();
            if may_hit && knowledge.is_some() && self.declined.is_none() {
                match self.find_read(input, knowledge) {
                    Found::Read(read) if read.statement.read.is_some() => return Ok(Some(Stop::Read(read))),
                    Found::Read(boundary) => return Ok(Some(Stop::Boundary(boundary))),
                    Found::Preparation(preparation) => return Ok(Some(Stop::Preparation(preparation))),
                    Found::Incomplete => return Ok(None),
                    Found::Other => {}
                }
            }
            if ends_unnamed(tag, &input[HEADER..inspected]) {
                self.forget_unprepared(b"");
            }
            if (self.has_deferred_begin() || !self.unprepared.is_empty()) && tag != b'X' {
                return Ok(Some(Stop::Deferred));
            }
            self.owes_sync = false;
            if !self.is_lost && self.note_request(tag, &input[HEADER..inspected], knowledge, to_server).is_none() {
                self.note_unreadable(tag);
            }
            self.request_left = length;
        }
    }

    /// The statement in the fields of a `Query`, or in those of a `Parse` after the name.
    pub(super) fn read_statement(
        &self,
        tag: u8,
        mut fields: Fields<'_>,
        knowledge: Option<&Knowledge>,
    ) -> Arc<Statement> {
        let (texts, history) = (&self.shared.texts, self.session.history());
        let position = self.shared.freshness.position();
        let reader = Reader { texts, knowledge, history, position, has_standard_strings: self.strings.are_standard() };
        match (fields.string(), if tag == b'P' { fields.oids() } else { Some(Vec::new()) }) {
            (Some(sql), Some(types)) if fields.is_empty() && self.is_cached => Statement::read(sql, &types, reader),
            (Some(sql), _) if !self.is_cached => Statement::of_other_database(sql),
            _ => Statement::unknown(),
        }
    }

    /// `None` if its names cannot be read.
    #[inline]
    fn note_request(
        &mut self,
        tag: u8,
        body: &[u8],
        knowledge: Option<&Knowledge>,
        to_server: &mut BytesMut,
    ) -> Option<()> {
        let mut fields = Fields(body);
        if !matches!(self.names.owed_statement, Owed::Nothing) {
            self.settle_statement(tag, body, to_server);
        }
        let expected = match tag {
            b'S' if self.is_copying => return Some(()),
            b'S' => {
                (self.is_unsynced, self.has_run, self.is_skipping) = (false, false, false);
                Expected::of(Request::Sync)
            }
            _ if self.is_skipping => return Some(()),
            b'c' | b'f' => {
                let is_awaited = self.expected.back().is_some_and(|last| last.request != Request::CopyEnd);
                if std::mem::take(&mut self.is_copying) || !is_awaited {
                    return Some(());
                }
                Expected::of(Request::CopyEnd)
            }
            b'Q' => {
                let statement = self.statement_of(tag, fields, knowledge);
                self.forget_unnamed(Owed::Nothing, Owed::Nothing);
                self.run(Request::Query, statement, knowledge)
            }
            b'F' => self.run(Request::Query, Statement::unknown(), knowledge),
            b'P' => self.parse(fields.name()?, fields, knowledge),
            b'B' => self.bind([fields.name()?, fields.name()?], fields, to_server),
            b'D' => {
                let (kind, name) = (fields.byte()?, fields.name()?);
                Expected { statement: self.look_up(kind, name, to_server), ..Expected::of(Request::Describe) }
            }
            b'E' => {
                let statement = self.look_up(b'P', fields.name()?, to_server).unwrap_or_else(Statement::unknown);
                self.run(Request::Execute, statement, knowledge)
            }
            b'C' => self.close(fields.byte()?, fields.name()?),
            _ => return Some(()),
        };
        self.is_unsynced |= matches!(tag, b'P' | b'B' | b'D' | b'E' | b'C');
        self.has_run |= self.is_unsynced && matches!(tag, b'B' | b'E' | b'Q' | b'F');
        self.expected.push_back(expected);
        Some(())
    }

    #[cold]
    fn note_unreadable(&mut self, tag: u8) {
        let request = match tag {
            b'P' => Request::Parse,
            b'B' => Request::Bind,
            b'D' => Request::Describe,
            b'C' => Request::Close,
            _ => Request::Execute,
        };
        (self.names, self.is_unsynced, self.has_run) = (Names::default(), true, true);
        self.expected.push_back(Expected { statement: Some(Statement::unknown()), ..Expected::of(request) });
    }

    /// The statement was read already if its message begins a declined read.
    fn statement_of(&mut self, tag: u8, fields: Fields<'_>, knowledge: Option<&Knowledge>) -> Arc<Statement> {
        let known = self.declined.as_mut().and_then(|declined| declined.parsed.take());
        known.unwrap_or_else(|| self.read_statement(tag, fields, knowledge))
    }

    fn parse(&mut self, name: &[u8], fields: Fields<'_>, knowledge: Option<&Knowledge>) -> Expected {
        let statement = self.statement_of(b'P', fields, knowledge);
        self.declined.take_if(|declined| declined.verifies.is_none());
        self.names.set_statement(name, Some(statement));
        self.replace_statement(name);
        Expected { name: Some(name.into()), ..Expected::of(Request::Parse) }
    }

    fn bind(&mut self, [portal, statement]: [&[u8]; 2], values: Fields<'_>, to_server: &mut BytesMut) -> Expected {
        let statement = match self.look_up(b'S', statement, to_server) {
            Some(it) if it.effect.binds_settings => it.bound(Binding::read(values).map(|_| values.0)),
            statement => statement,
        };
        self.names.set_portal(portal, statement);
        if portal.is_empty() {
            self.names.owed_portal = Owed::Nothing;
        }
        Expected { name: Some(portal.into()), ..Expected::of(Request::Bind) }
    }

    fn close(&mut self, kind: u8, name: &[u8]) -> Expected {
        if kind == b'S' {
            self.names.set_statement(name, None);
            self.replace_statement(name);
        } else {
            self.names.set_portal(name, None);
            if name.is_empty() {
                self.names.owed_portal = Owed::Nothing;
            }
        }
        Expected::of(Request::Close)
    }

    /// Notes that a statement of this name ends. An owed portal that was bound to it cannot be
    /// replayed.
    pub(super) fn replace_statement(&mut self, name: &[u8]) {
        if let Owed::Messages(messages) = &self.names.owed_portal
            && Fields(&messages[HEADER + 1..]).name() == Some(name)
        {
            self.names.owed_portal = Owed::Close;
        }
    }

    /// Gives Postgres the client's unnamed statement before the first request after a hit, unless
    /// that request ends it. Later, an error could make Postgres skip it.
    fn settle_statement(&mut self, tag: u8, body: &[u8], to_server: &mut BytesMut) {
        let owed = std::mem::take(&mut self.names.owed_statement);
        if ends_unnamed(tag, body) {
            return;
        }
        // A `Parse` takes a snapshot, after which `BEGIN` could no longer choose an isolation
        // level.
        let uses_it = matches!((tag, body), (b'B', [0, 0, ..]));
        let needs_sync = matches!(owed, Owed::Messages(_)) && self.session.is_idle() && !uses_it;
        self.replay(b'S', owed, to_server);
        if needs_sync {
            self.sync(to_server);
            for expected in &mut self.expected {
                expected.sender = Sender::Probe;
            }
        }
    }

    pub(super) fn forget_unnamed(&mut self, owed_statement: Owed, owed_portal: Owed) {
        self.forget_unprepared(b"");
        self.names.set_statement(b"", None);
        self.names.set_portal(b"", None);
        (self.names.owed_statement, self.names.owed_portal) = (owed_statement, owed_portal);
    }

    fn run(&mut self, request: Request, statement: Arc<Statement>, knowledge: Option<&Knowledge>) -> Expected {
        self.shared.counters.relayed.fetch_add(1, Relaxed);
        for change in &statement.effect.changes {
            match change {
                Change::Deallocate(Some(name)) => self.names.set_statement(message::significant(name), None),
                Change::Deallocate(None) => self.names.forget_named_statements(),
                _ => {}
            }
        }
        if let Some(sql) = &statement.ddl {
            self.migration.note(sql);
        }
        let verifies = self.declined.take().and_then(|declined| declined.verifies);
        let is_hazardous = statement.is_hazardous(knowledge);
        Expected { statement: Some(statement), is_hazardous, verifies, ..Expected::of(request) }
    }

    /// The statement of this name, or that of the portal. Postgres first gets what it lacks after a
    /// hit.
    #[inline]
    fn look_up(&mut self, kind: u8, name: &[u8], to_server: &mut BytesMut) -> Option<Arc<Statement>> {
        if name.is_empty() && kind == b'P' {
            let owed = std::mem::take(&mut self.names.owed_portal);
            self.replay(b'P', owed, to_server);
        }
        let statement = if kind == b'S' { self.names.statement(name) } else { self.names.portal(name) }.cloned();
        self.refuse_if_outdated(statement.as_deref().filter(|_| kind == b'S'), to_server);
        statement
    }

    #[inline]
    fn replay(&mut self, kind: u8, owed: Owed, to_server: &mut BytesMut) {
        let requests: &[Request] = match owed {
            Owed::Nothing => return,
            Owed::Close => {
                message::put(to_server, b'C', &[&[kind, 0]]);
                &[Request::Close]
            }
            Owed::Messages(messages) => {
                to_server.extend_from_slice(&messages);
                if kind == b'S' { &[Request::Parse] } else { &[Request::Bind, Request::Execute] }
            }
        };
        let name = |request| matches!(request, Request::Parse | Request::Bind).then(Box::default);
        let expected =
            |request: &Request| Expected { sender: Sender::Replay, name: name(*request), ..Expected::of(*request) };
        self.expected.extend(requests.iter().map(expected));
    }
}

/// True if the request ends the unnamed statement.
#[inline]
fn ends_unnamed(tag: u8, body: &[u8]) -> bool {
    matches!((tag, body), (b'Q' | b'X', _) | (b'P', [0, ..]) | (b'C', [b'S', 0]))
}
