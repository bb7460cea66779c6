//! Answers `BEGIN` at the port, so that a transaction with only hits sends Postgres nothing.
//!
//! **Invariant.** *Postgres gets no request of a deferred transaction before it has confirmed the `BEGIN`.*
//! Otherwise a write could run outside a transaction. A deferred transaction has changed nothing and holds
//! nothing, so the port also answers its end.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::BytesMut;

use super::Conversation;
use super::names::Owed;
use super::read::{Found, ReadRequest};
use crate::cluster::facts::Knowledge;
use crate::message;
use crate::session::{Fitness, IDLE, IN_TRANSACTION};

impl Conversation {
    /// True if the port may answer this request, which begins the `input`, as a boundary of a transaction.
    pub(super) fn may_answer_boundary(
        &mut self,
        request: &ReadRequest,
        input: &[u8],
        knowledge: Option<&Knowledge>,
    ) -> bool {
        let (Some(boundary), Some(knowledge)) = (&request.statement.boundary, knowledge) else { return false };
        if self.is_unsynced || request.binding(input).is_none_or(|binding| binding.count > 0) {
            return false;
        }
        if boundary.begin.is_none() {
            return self.deferred.is_some();
        }
        // Postgres would get that `Parse` inside the transaction, where it takes locks and a snapshot.
        if !request.has_text() && matches!(self.names.owed_statement, Owed::Messages(_)) {
            return false;
        }
        // Postgres would apply the wrong one of its timeouts to an idle session.
        let is_fit = |fitness| matches!(fitness, Fitness::Known(it) if it.facts.identity == knowledge.identity && it.facts.idle_timeout.is_none());
        self.session.is_idle()
            && is_fit(self.session.fitness(&self.shared.sessions, knowledge))
            && self.is_worth_deferring(&input[request.length..], knowledge)
    }

    /// A request that is pipelined behind the `BEGIN` would wait for a further round trip, unless it is a hit.
    fn is_worth_deferring(&mut self, following: &[u8], knowledge: &Knowledge) -> bool {
        let was_cached = |next: &ReadRequest| {
            next.statement.read.as_ref().is_some_and(|read| read.lifted.text.was_cached.load(Relaxed))
        };
        following.is_empty()
            || matches!(self.parse_request(following, Some(knowledge)), Found::Read(next) if was_cached(&next))
    }

    /// Writes the reply to a boundary, and removes its messages from the input.
    pub(crate) fn answer_boundary(&mut self, request: ReadRequest, input: &mut BytesMut, out: &mut BytesMut) {
        let statement = Arc::clone(&request.statement);
        let Some(boundary) = &statement.boundary else { return };
        for change in &statement.effect.changes {
            self.session.apply(change);
        }
        self.session.completed(boundary.tag);
        self.session.ready(if boundary.begin.is_some() { IN_TRANSACTION } else { IDLE });
        request.put_preamble(out);
        if request.describes_portal() {
            message::put(out, b'n', &[]);
        }
        message::put(out, b'C', &[boundary.tag]);
        self.end_reply(request, input, out);
        if boundary.begin.is_none() {
            self.names.end_transaction();
        }
        self.deferred = boundary.begin.clone();
    }

    pub(crate) fn has_deferred_begin(&self) -> bool {
        self.deferred.is_some()
    }

    /// Sends the deferred `BEGIN` as a probe. The session is idle afterwards if it has failed.
    pub(crate) fn send_deferred_begin(&mut self, to_server: &mut BytesMut) {
        if let Some(sql) = self.deferred.take() {
            self.shared.counters.relayed.fetch_add(1, Relaxed);
            self.run_own(&sql, to_server);
        }
    }
}
