//! Passes Postgres' messages on, and notes what they say about the session, about signs and about
//! commits.

use std::sync::Arc;
use std::time::Instant;

use bytes::{Buf, Bytes, BytesMut};
use forebay_origin::SessionFacts;

use super::read::MAX_RESULT;
use super::unprepared::put_outdated_error;
use super::{Conversation, Expected, MAX_INSPECTED, Request, Sender};
use crate::message::{self, Fields, HEADER, InvalidLength};
use crate::statement::Statement;
use crate::statement::effect::Change;
use crate::texts::Verified;

/// The signs and commits in replies. The port handles them before the client gets the replies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Findings {
    /// They may show another session's commit.
    pub(crate) has_sign: bool,
    /// They may report the commit of a write.
    pub(crate) has_commit: bool,
    /// That commit may have changed the catalog.
    pub(crate) has_migration: bool,
}

impl Conversation {
    /// Moves messages from `input` to `to_client`.
    pub(crate) fn take_replies(
        &mut self,
        input: &mut BytesMut,
        to_client: &mut BytesMut,
    ) -> Result<Findings, InvalidLength> {
        let (mut findings, mut at, mut unsent) = (Findings::default(), 0, 0);
        loop {
            let passed = self.reply_left.min(input.len() - at);
            if self.is_reply_muted && passed > 0 {
                to_client.extend_from_slice(&input[unsent..at]);
                unsent = at + passed;
                if std::mem::take(&mut self.is_reply_replaced) {
                    put_outdated_error(to_client);
                }
            }
            (at, self.reply_left) = (at + passed, self.reply_left - passed);
            let Some((tag, length)) = message::header(&input[at..])? else { break };
            let is_read = matches!(tag, b'C' | b'T' | b't' | b'Z' | b'S' | b'E') || tag == b'D' && self.is_probing();
            let inspected = if is_read && length <= MAX_INSPECTED { length } else { HEADER };
            let Some(body) = input.get(at + HEADER..at + inspected) else { break };
            self.is_reply_muted = !self.note_reply(tag, Fields(body), length, &mut findings);
            self.reply_left = length;
        }
        to_client.extend_from_slice(&input[unsent..at]);
        input.advance(at);
        findings.has_migration = findings.has_commit && self.has_migrated;
        self.has_migrated &= !self.session.is_idle() || !self.expected.is_empty();
        Ok(if self.is_cached { findings } else { Findings::default() })
    }

    /// True if the client gets the message.
    #[inline]
    fn note_reply(&mut self, tag: u8, mut body: Fields<'_>, length: usize, findings: &mut Findings) -> bool {
        match tag {
            b'S' if self.strings.note(body) && !self.is_setting() => self.session.note_parameter(),
            b'S' => {}
            b'A' => findings.has_sign = true,
            _ if self.is_lost => {
                findings.has_sign = true;
                findings.has_commit |= tag == b'Z' && body.0 == b"I" || tag == b'C' && body.0.starts_with(b"COMMIT");
            }
            _ => {
                while self.expected.pop_front_if(|first| first.request == Request::CopyEnd).is_some() {}
                let sender = self.expected.front().map_or(Sender::Client, |first| first.sender);
                self.note_effect(findings);
                if !self.match_reply(tag, &mut body, length, findings) {
                    self.lose();
                    return self.note_reply(tag, body, length, findings);
                }
                if sender == Sender::Refusal && tag == b'E' && is_only_error(body) {
                    self.is_reply_replaced = true;
                    return false;
                }
                // A failed probe is no concern of the client, unless it ends its session or its
                // batch.
                let concerns_client = sender == Sender::Replay || self.is_skipping;
                return sender == Sender::Client || tag == b'E' && (concerns_client || !is_only_error(body));
            }
        }
        true
    }

    /// True while a simple query runs that changes a setting. Its changes are noted at its end.
    fn is_setting(&self) -> bool {
        let running = self.expected.front().filter(|first| first.request == Request::Query);
        let mut changes = running.into_iter().flat_map(|it| &it.statement).flat_map(|it| &it.effect.changes);
        changes.any(|change| matches!(change, Change::Set { .. } | Change::Reset))
    }

    /// Any reply to a statement shows that it has begun.
    #[inline]
    fn note_effect(&mut self, findings: &mut Findings) {
        let Some(first @ Expected { request: Request::Execute | Request::Query, .. }) = self.expected.front() else {
            return;
        };
        let Some(effect) = first.statement.as_ref().map(|statement| &statement.effect) else { return };
        findings.has_sign |= effect.shows;
        self.has_migrated |= effect.migrates;
        if effect.writes || first.is_hazardous {
            self.session.note_write();
        }
    }

    /// False if the message fits no request.
    #[inline]
    fn match_reply(&mut self, tag: u8, body: &mut Fields<'_>, length: usize, findings: &mut Findings) -> bool {
        let Some(first) = self.expected.front_mut() else {
            findings.has_sign = true;
            return matches!(tag, b'E' | b'N');
        };
        match (tag, first.request) {
            (b'D', Request::Execute | Request::Query) if first.sender == Sender::Probe => self.note_probe(*body),
            (b'D', Request::Execute | Request::Query) => first.bytes += length,
            (b'1', Request::Parse) | (b'2', Request::Bind) | (b'3', Request::Close) | (b'n', Request::Describe) => {
                self.expected.pop_front();
            }
            (b'T', Request::Describe | Request::Query) => {
                note_columns(first.statement.as_deref(), body.0);
                self.expected.pop_front_if(|first| first.request == Request::Describe);
            }
            (b't', Request::Describe) => {
                if let Some(statement) = first.statement.as_ref().filter(|it| it.read.is_some()) {
                    statement.description.lock().parameters = body.oids().unwrap_or_default();
                }
            }
            (b'C' | b's' | b'I', Request::Execute | Request::Query) => {
                verify(first);
                if let Some(ended) = self.expected.pop_front_if(|first| first.request == Request::Execute) {
                    self.end_statement(&ended);
                }
                findings.has_commit |= self.session.completed(body.0);
            }
            // The client's transaction has not begun at Postgres.
            (b'Z', Request::Sync) if self.deferred.is_some() => drop(self.expected.pop_front()),
            (b'Z', Request::Sync | Request::Query) => {
                let (Some(status), Some(ended)) = (body.0.first(), self.expected.pop_front()) else { return false };
                self.end_statement(&ended);
                findings.has_commit |= self.session.ready(*status);
                while self.expected.pop_front_if(|first| first.request == Request::CopyEnd).is_some() {}
                if self.session.is_idle() && self.expected.is_empty() {
                    self.names.end_transaction();
                }
            }
            (b'E', _) => {
                findings.has_sign = true;
                self.note_error();
            }
            // The cache would not repeat a notice.
            (b'N', _) => {
                for expected in self.expected.iter_mut().take_while(|it| it.request != Request::Sync).take(4) {
                    expected.verifies = None;
                }
            }
            (b'G', Request::Execute | Request::Query) => self.begin_copy(),
            (b'H' | b'd' | b'c' | b'V', Request::Execute | Request::Query) => {}
            _ => return false,
        }
        true
    }

    #[inline]
    fn end_statement(&mut self, ended: &Expected) {
        let changes = ended.statement.iter().flat_map(|statement| &statement.effect.changes);
        for change in changes.chain(ended.is_hazardous.then_some(&Change::Unknown)) {
            self.session.apply(change);
        }
        if ended.statement.as_ref().is_some_and(|statement| statement.effect.shows) {
            self.session.note_doubt();
        }
    }

    /// After an error in the extended protocol, Postgres ignores all requests until the next
    /// `Sync`.
    #[cold]
    fn note_error(&mut self) {
        self.session.failed();
        self.is_copying = false;
        if let Some(first @ Expected { request: Request::Query | Request::Sync, .. }) = self.expected.front_mut() {
            return first.verifies = None;
        }
        if let Some(failed) = self.expected.pop_front_if(|first| first.request == Request::Execute) {
            self.end_statement(&failed);
        }
        let mut has_names = false;
        while let Some(ignored) = self.expected.pop_front_if(|first| first.request != Request::Sync) {
            match (ignored.request, &ignored.name) {
                (Request::Parse, Some(name)) => self.names.set_statement(name, None),
                (Request::Bind, Some(name)) => self.names.set_portal(name, None),
                _ => {}
            }
            has_names |= matches!(ignored.request, Request::Parse | Request::Bind | Request::Close);
        }
        self.is_skipping = self.expected.is_empty();
        // Later requests of a pipeline may have used names that did not get their statements.
        for later in self.expected.iter_mut().filter(|later| has_names && later.statement.is_some()) {
            (later.is_hazardous, later.verifies) = (true, None);
        }
        if has_names && self.expected.len() > 1 {
            self.names.end_transaction();
        }
    }

    /// Postgres ignores each `Sync` until the end of the client's data.
    #[cold]
    fn begin_copy(&mut self) {
        let end = self.expected.iter().position(|it| it.request == Request::CopyEnd);
        let mut places = 0..;
        self.expected.retain(|it| {
            let is_during = end.is_none_or(|end| places.next() <= Some(end));
            !(is_during && matches!(it.request, Request::Sync | Request::CopyEnd))
        });
        self.is_copying = end.is_none();
        self.is_unsynced |= self.is_copying && self.expected.front().is_some_and(|it| it.request == Request::Execute);
        self.has_run |= self.is_unsynced;
    }

    #[cold]
    fn note_probe(&mut self, mut row: Fields<'_>) {
        let count = row.count().unwrap_or_default();
        let text = |value: Option<_>| value.map(str::from_utf8).transpose().ok();
        let row: Option<Vec<_>> = (0..count).map(|_| text(row.value()?)).collect();
        if let Some([Some(server), Some(pid)]) = row.as_deref() {
            self.server = (pid.parse().ok() == self.announced_pid).then(|| (*server).to_owned());
        } else if let Some((facts, reads_committed)) = row.and_then(|row| SessionFacts::read(&row)) {
            self.session.probed(&self.shared.sessions, facts, reads_committed);
        }
    }
}

fn note_columns(statement: Option<&Statement>, body: &[u8]) {
    let Some(statement) = statement.filter(|statement| statement.read.is_some()) else { return };
    let mut description = statement.description.lock();
    if description.columns.as_deref() != Some(body) {
        let mut columns = body.to_vec();
        message::set_formats(&mut columns, |_| 0);
        description.columns = Some(Bytes::from(columns));
    }
}

/// Notes the columns of a read that has succeeded, unless its result is too large for the cache.
#[inline]
fn verify(ended: &mut Expected) {
    if let (Some(variant), Some(statement)) = (ended.verifies.take(), &ended.statement) {
        let columns = statement.description.lock().columns.clone();
        let columns = columns.filter(|_| ended.bytes <= MAX_RESULT);
        variant.verified.store(columns.map(|columns| Arc::new(Verified { columns, at: Instant::now() })));
    }
}

/// True if the severity of an error is `ERROR`, so that the session goes on.
fn is_only_error(mut fields: Fields<'_>) -> bool {
    std::iter::from_fn(|| fields.string()).any(|field| field == b"VERROR")
}
