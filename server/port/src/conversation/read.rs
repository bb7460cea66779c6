//! The messages of one read that the port may answer, and the reply to them.
//!
//! That is a `Query`, or `[Parse] Bind [Describe] Execute [Close] [Flush] Sync` with the unnamed
//! portal.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use forebay_origin::{Profile, WireResult};

use super::Conversation;
use super::names::Owed;
use super::unprepared::Preparation;
use crate::cluster::facts::Knowledge;
use crate::message::{self, Fields, HEADER};
use crate::statement::parameters::Binding;
use crate::statement::{Description, Statement};
use crate::texts::Variant;

/// The most bytes in the rows of a hit. Larger results are streamed from Postgres.
pub(crate) const MAX_RESULT: usize = 4 << 20;

/// The most bytes of a read's messages.
const MAX_REQUEST: usize = 128 << 10;

/// A read at the beginning of the client's input, or a boundary of a transaction. Its ranges are places in the input.
pub(crate) struct ReadRequest {
    pub(crate) statement: Arc<Statement>,
    pub(super) length: usize,
    /// `None` for a `Query`.
    extended: Option<Extended>,
}

struct Extended {
    parse: Option<Range<usize>>,
    /// True if the `Parse` names its statement.
    is_named: bool,
    bind: Range<usize>,
    execute: Range<usize>,
    describes: bool,
    closes: bool,
    max_rows: usize,
}

/// A read on its way to Postgres.
pub(super) struct Declined {
    /// The statement of its `Query` or `Parse`.
    pub(super) parsed: Option<Arc<Statement>>,
    pub(super) verifies: Option<Arc<Variant>>,
}

pub(super) enum Found {
    Read(ReadRequest),
    Preparation(Preparation),
    /// The input ends within a message of what may be a read.
    Incomplete,
    Other,
}

/// The complete messages at the beginning of the input.
pub(super) struct Messages<'i> {
    input: &'i [u8],
    pub(super) at: usize,
    is_incomplete: bool,
}

impl Conversation {
    #[inline]
    pub(super) fn find_read(&mut self, input: &[u8], knowledge: Option<&Knowledge>) -> Found {
        match self.parse_request(input, knowledge) {
            Found::Read(it) if it.name(input).is_some_and(|name| !self.may_defer(name, &it.statement)) => {
                self.decline(it, None);
                Found::Other
            }
            Found::Read(it) if it.statement.read.is_none() && !self.may_answer_boundary(&it, input, knowledge) => {
                self.decline(it, None);
                Found::Other
            }
            Found::Other => self.find_preparation(input, knowledge).map_or(Found::Other, Found::Preparation),
            found => found,
        }
    }

    /// Returns [`Found::Read`] if the first request has the messages of a read. The statement may still write.
    #[inline]
    pub(super) fn parse_request(&self, input: &[u8], knowledge: Option<&Knowledge>) -> Found {
        let mut messages = Messages::of(input);
        let (parsed, extended) = match messages.take(b'Q') {
            Some((_, fields)) => (Some(self.read_statement(b'Q', fields, knowledge)), None),
            None => match messages.extended() {
                Some(extended) => {
                    let mut fields = extended.parse.clone().map(|parse| Fields(&input[parse][HEADER..]));
                    fields.as_mut().and_then(Fields::string);
                    (fields.map(|fields| self.read_statement(b'P', fields, knowledge)), Some(extended))
                }
                None if messages.is_incomplete => return Found::Incomplete,
                None => return Found::Other,
            },
        };
        let bound =
            || self.names.statement(Fields(&input[extended.as_ref()?.bind.clone()][HEADER + 1..]).name()?).cloned();
        // asyncpg asks for the types of the parameters, and then sends the same text again.
        let is_same_batch = self.is_unsynced || self.owes_sync;
        if let Some((statement, former)) = parsed.as_ref().zip(self.names.statement(b"")).filter(|_| is_same_batch) {
            statement.inherit_types(former);
        }
        let statement = parsed.or_else(bound).unwrap_or_else(Statement::unknown);
        Found::Read(ReadRequest { statement, length: messages.at, extended })
    }

    /// Lets Postgres answer the read. If it succeeds there, `verifies` gets its columns.
    pub(crate) fn decline(&mut self, read: ReadRequest, verifies: Option<Arc<Variant>>) {
        let parsed = read.has_text().then_some(read.statement);
        self.declined = Some(Declined { parsed, verifies });
    }

    /// True if [`Self::answered`] can give the reply that Postgres would give.
    #[inline]
    pub(crate) fn can_answer(&self, read: &ReadRequest, result: &WireResult<'_>) -> bool {
        // A suspended portal outlasts the `Sync` in a transaction, and the client may ask for more
        // rows.
        let stays_open = |it: &Extended| result.count >= it.max_rows && !it.closes && !self.session.is_idle();
        !read.extended.as_ref().is_some_and(stays_open)
    }

    /// Writes the reply to the read, and removes its messages from the input.
    #[inline]
    pub(crate) fn answered(
        &mut self,
        read: ReadRequest,
        (result, profile): (WireResult<'_>, &Profile),
        input: &mut BytesMut,
        [out, to_server]: [&mut BytesMut; 2],
    ) {
        let extended = read.extended.as_ref();
        read.put_preamble(out);
        if extended.is_none_or(|it| it.describes) {
            let columns = out.len() + HEADER;
            message::put(out, b'T', &[result.columns]);
            if !profile.formats.is_empty() {
                message::set_formats(&mut out[columns..], |column| profile.format_of(column));
            }
        }
        match extended.map(|it| it.max_rows).filter(|max_rows| result.count >= *max_rows) {
            Some(max_rows) => {
                out.extend_from_slice(&result.rows[..result.messages().take(max_rows).map(<[u8]>::len).sum()]);
                message::put(out, b's', &[]);
            }
            None => {
                out.extend_from_slice(result.rows);
                message::put(out, b'C', &[b"SELECT ", itoa::Buffer::new().format(result.count).as_bytes(), b"\0"]);
            }
        }
        if let Some(parse) = extended.filter(|it| it.is_named).and_then(|it| it.parse.clone()) {
            let promised =
                Description { parameters: Vec::new(), columns: Some(Bytes::copy_from_slice(result.columns)) };
            self.defer(&input[parse], Arc::clone(&read.statement), promised);
        }
        self.end_reply(read, input, out);
        if self.is_unsynced {
            self.sync(to_server);
        }
    }

    /// Writes the messages after the statement's own, and removes the request from the input.
    #[inline]
    pub(super) fn end_reply(&mut self, read: ReadRequest, input: &mut BytesMut, out: &mut BytesMut) {
        if read.extended.as_ref().is_some_and(|it| it.closes) {
            message::put(out, b'3', &[]);
        }
        message::put(out, b'Z', &[&[self.session.status]]);
        let length = read.length;
        self.owes_sync = false;
        self.note_owed(read, input);
        input.advance(length);
    }

    /// Notes how Postgres' unnamed statement and portal now differ from the client's.
    #[inline]
    fn note_owed(&mut self, ReadRequest { statement, extended, .. }: ReadRequest, input: &[u8]) {
        let has_portal = !self.session.is_idle();
        let closed_portal = if has_portal { Owed::Close } else { Owed::Nothing };
        let Some(Extended { parse, is_named, bind, execute, closes, .. }) = extended else {
            return self.forget_unnamed(Owed::Close, closed_portal);
        };
        if let Some(parse) = parse.filter(|_| !is_named) {
            self.forget_unprepared(b"");
            self.names.owed_statement = Owed::Messages(input[parse].to_vec());
            self.names.set_statement(b"", Some(Arc::clone(&statement)));
        }
        let is_open = has_portal && !closes && statement.read.is_some();
        self.names.owed_portal =
            if is_open { Owed::Messages([&input[bind], &input[execute]].concat()) } else { closed_portal };
        self.names.set_portal(b"", is_open.then_some(statement));
    }
}

impl ReadRequest {
    /// Writes the replies to its `Parse` and its `Bind`.
    #[inline]
    pub(super) fn put_preamble(&self, out: &mut BytesMut) {
        if let Some(extended) = &self.extended {
            if extended.parse.is_some() {
                message::put(out, b'1', &[]);
            }
            message::put(out, b'2', &[]);
        }
    }

    /// The name in its `Parse`, if it has one.
    #[inline]
    fn name<'i>(&self, input: &'i [u8]) -> Option<&'i [u8]> {
        Fields(&input[self.extended.as_ref().filter(|it| it.is_named)?.parse.clone()?][HEADER..]).string()
    }

    /// True if the client has prepared the statement before, and may do so again.
    #[inline]
    pub(crate) fn was_prepared(&self) -> bool {
        !self.has_text() || !self.statement.description.lock().parameters.is_empty()
    }

    pub(super) fn describes_portal(&self) -> bool {
        self.extended.as_ref().is_some_and(|extended| extended.describes)
    }

    /// True if Postgres would parse the statement for this read.
    #[inline]
    pub(crate) fn has_text(&self) -> bool {
        self.extended.as_ref().is_none_or(|extended| extended.parse.is_some())
    }

    #[inline]
    pub(crate) fn binding<'i>(&self, input: &'i [u8]) -> Option<Binding<'i>> {
        let Some(extended) = &self.extended else { return Some(Binding::NONE) };
        let mut fields = Fields(&input[extended.bind.clone()][HEADER + 1..]);
        fields.string()?;
        Binding::read(fields)
    }
}

impl<'i> Messages<'i> {
    #[inline]
    pub(super) fn of(input: &'i [u8]) -> Messages<'i> {
        Messages { input, at: 0, is_incomplete: false }
    }

    /// The place and the fields of the next message, if it has this tag.
    #[inline]
    pub(super) fn take(&mut self, tag: u8) -> Option<(Range<usize>, Fields<'i>)> {
        let rest = &self.input[self.at..];
        if rest.first() != Some(&tag) {
            return None;
        }
        let end = self.at + message::header(rest).ok()?.map_or(HEADER, |(_, length)| length);
        self.is_incomplete |= end <= MAX_REQUEST && end > self.input.len();
        let body = self.input.get(self.at + HEADER..end).filter(|_| end <= MAX_REQUEST)?;
        Some((std::mem::replace(&mut self.at, end)..end, Fields(body)))
    }

    /// `None` if the next message has this tag and another body.
    #[inline]
    pub(super) fn optional(&mut self, tag: u8, body: &[u8]) -> Option<bool> {
        self.take(tag).map_or(Some(false), |(_, fields)| (fields.0 == body).then_some(true))
    }

    #[inline]
    fn extended(&mut self) -> Option<Extended> {
        let parse = self.take(b'P');
        let name = if let Some((_, mut fields)) = parse { Some(fields.string()?) } else { None };
        let (bind, mut names) = self.take(b'B')?;
        (names.string()?.is_empty() && name.is_none_or(|name| names.string() == Some(name))).then_some(())?;
        let is_named = name.is_some_and(|name| !name.is_empty());
        let describes = self.optional(b'D', b"P\0")?;
        let (execute, Fields(&[0, a, b, c, d])) = self.take(b'E')? else { return None };
        let max_rows = usize::try_from(i32::from_be_bytes([a, b, c, d])).ok().filter(|rows| *rows > 0);
        let closes = self.optional(b'C', b"P\0")?;
        self.optional(b'H', b"")?;
        let (parse, max_rows) = (parse.map(|(place, _)| place), max_rows.unwrap_or(usize::MAX));
        self.optional(b'S', b"")?.then_some(Extended { parse, is_named, bind, execute, describes, closes, max_rows })
    }
}
