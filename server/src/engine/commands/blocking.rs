//! Requests that wait for an element of a list, a sorted set or a stream (BLPOP, XREAD and so on).
//!
//! The client's node sends the owner one attempt after another. The owner holds an attempt until
//! one of its keys changes, or for [`ATTEMPT_TIMEOUT`]. [`crate::redis::waiting`] explains the order of the
//! requests.
//!
//! **No element is lost when the client stops waiting.** An attempt may have taken an element whose
//! reply is still under way. So the node does not drop the attempt. It asks the owner to end it,
//! and waits for its reply.
//!
//! **A request times out only if its keys are empty.** An attempt leaves an element to an earlier
//! request, whose node may have failed. So at its deadline, a request makes one more attempt without
//! a ticket, which ignores the order.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use forebay_resp::{Args, Reply};
use futures_util::future::{Either, select};
use tokio::time::Instant;

use super::transaction::content_of;
use crate::base::error::CommandError;
use crate::command::acl::screen;
use crate::command::blocking::{BlockingRequest, Phase};
use crate::command::session::Session;
use crate::engine::Engine;
use crate::engine::remote::forward;
use crate::redis::clients::{Client, Order, Unblocked};
use crate::redis::waiting::{Awaited, Ticket, WaitingRequest};

/// The longest time that an owner holds an attempt. After that, the client's node sends the next
/// one to the present owner of the keys.
pub(in crate::engine) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason why a client no longer waits.
#[derive(Clone, Copy)]
enum Ended {
    TimeIsOver,
    /// By `CLIENT UNBLOCK … ERROR`.
    Unblocked,
    /// By `CLIENT KILL`.
    Killed,
    NodeShutsDown,
}

impl Ended {
    fn result(self) -> Result<(), CommandError> {
        match self {
            // A killed client gets no reply.
            Ended::TimeIsOver | Ended::Killed => Ok(()),
            Ended::Unblocked => Err(CommandError::text("UNBLOCKED client unblocked via CLIENT UNBLOCK")),
            Ended::NodeShutsDown => {
                Err(CommandError::text("UNBLOCKED this node is shutting down: connect again and repeat the command"))
            }
        }
    }
}

/// Returns when the client no longer waits for an element.
async fn stops_waiting(client: &Client, deadline: Option<Instant>) -> Ended {
    let interrupted = std::future::poll_fn(|context: &mut Context<'_>| {
        client.register_waker(context.waker());
        match (client.ordered(), client.unblocked()) {
            (Order::Kill, _) => Poll::Ready(Ended::Killed),
            (Order::Drain, _) => Poll::Ready(Ended::NodeShutsDown),
            (_, Some(Unblocked::WithError)) => Poll::Ready(Ended::Unblocked),
            (_, Some(Unblocked::AsTimeout)) => Poll::Ready(Ended::TimeIsOver),
            (Order::Nothing | Order::Leave, None) => Poll::Pending,
        }
    });
    match deadline {
        None => interrupted.await,
        Some(deadline) => tokio::time::timeout_at(deadline, interrupted).await.unwrap_or(Ended::TimeIsOver),
    }
}

impl Engine {
    /// Runs a command that may wait for an element. False if the wait has ended without one.
    pub(super) async fn finish_blocking(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
    ) -> Result<bool, CommandError> {
        let command = self.resolved(args);
        let spec = command.spec;
        let mut request = match spec.waits {
            Some(_) => BlockingRequest::of_streams(args, spec.flags)?,
            None => BlockingRequest::parse(args)?,
        };
        // Otherwise, entries that arrive between two attempts would be skipped.
        for (key, id) in request.open_ids() {
            let line = self.run_for_transaction(session, &[b"forebay.lastid", key], reply).await?;
            *id = line.get(1..).unwrap_or_default().trim_ascii_end().to_vec().into();
        }
        let since = self.node.clock.unix().as_micros() as u64;
        let ticket = Ticket { since, id: rand::random(), awaits: request.awaits };
        let deadline = request.limit.and_then(|limit| Instant::now().checked_add(limit));
        let client = Arc::clone(&session.client);
        client.await_element(true);
        client.blocked.store(true, Relaxed);
        let mut ended = Box::pin(stops_waiting(&client, deadline));
        let mut phase = Phase::First;
        let mut taken = loop {
            let own = self.session_for_attempt(session, request.awaits);
            if let Err(refused) = screen::request(&self.node, session, command, args) {
                break Err(refused);
            }
            match self.attempt((session, own), &request, ticket, phase, &mut ended, reply).await {
                Err(CommandError::Other(text)) if text.starts_with(CommandError::NO_ELEMENT) => phase = Phase::Again,
                done => break done,
            }
        };
        let has_timed_out = deadline.is_some_and(|deadline| Instant::now() >= deadline)
            && client.unblocked().is_none()
            && !matches!(client.ordered(), Order::Kill);
        if has_timed_out && spec.waits.is_none() && matches!(taken, Ok(None)) {
            let own = self.session_for_attempt(session, request.awaits);
            taken = match screen::request(&self.node, session, command, args) {
                Ok(()) => self.last_attempt((session, own), &request, reply).await,
                Err(refused) => Err(refused),
            };
        }
        client.await_element(false);
        client.blocked.store(false, Relaxed);
        let has_element = matches!(taken, Ok(Some(_)));
        match taken? {
            Some(content) => forward::conclude(reply, content),
            None if matches!(client.ordered(), Order::Kill) => {}
            None => reply.null_array(),
        }
        Ok(has_element)
    }

    /// Call this before the request is screened, so that a later change of the users is noticed.
    fn session_for_attempt(&self, session: &Session, awaits: Awaited) -> Session {
        let mut own = match awaits {
            Awaited::Entries => self.session_for_reads(session),
            _ => self.internal_session(session),
        };
        own.run.allowed_by = Some(self.node.users.short_version());
        own
    }

    /// Sends the owner one attempt, and returns its reply. Ends the attempt early if the client
    /// stops waiting.
    async fn attempt(
        &self,
        (session, mut own): (&mut Session, Session),
        request: &BlockingRequest<'_>,
        ticket: Ticket,
        phase: Phase,
        ended: &mut (impl Future<Output = Ended> + Unpin),
        reply: &Reply,
    ) -> Result<Option<Bytes>, CommandError> {
        let args = request.attempt(Some(ticket), phase);
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let attempt = self.run_part(&mut own, Args::from(&args[..]), reply.protocol());
        let (outcome, ended) = match select(Box::pin(attempt), ended).await {
            Either::Left((outcome, _)) => (outcome, None),
            Either::Right((ended, attempt)) => {
                let end = request.attempt(Some(ticket), Phase::End);
                let end: Vec<&[u8]> = end.iter().map(Vec::as_slice).collect();
                let (_, outcome) = tokio::join!(self.run_for_transaction(session, &end, reply), attempt);
                (outcome, Some(ended))
            }
        };
        let result = content_of(outcome);
        let has_none = matches!(&result, Err(CommandError::Other(text)) if text.starts_with(CommandError::NO_ELEMENT));
        // The reply depends on the last attempt only. Since an earlier one, the keys may have moved
        // to another owner. The reply would then be withheld, and its element lost.
        if !has_none || matches!(ended, Some(Ended::TimeIsOver)) {
            self.absorb(session, own);
        }
        match ended {
            Some(ended) if has_none => ended.result().map(|()| None),
            _ => result.map(Some),
        }
    }

    /// Takes an element of a list or a sorted set, even if an earlier request waits for it.
    async fn last_attempt(
        &self,
        (session, mut own): (&mut Session, Session),
        request: &BlockingRequest<'_>,
        reply: &Reply,
    ) -> Result<Option<Bytes>, CommandError> {
        let args = request.attempt(None, Phase::Again);
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let outcome = self.run_part(&mut own, Args::from(&args[..]), reply.protocol()).await;
        self.absorb(session, own);
        let content = content_of(outcome)?;
        let is_nil = matches!(&content[..], b"*-1\r\n" | b"$-1\r\n" | b"_\r\n");
        Ok((!is_nil).then_some(content))
    }

    /// Holds an attempt at the owner until there may be an element. Returns false if there is none
    /// until `deadline`, or if the client no longer waits.
    pub(in crate::engine) async fn hold_attempt(&self, waiting: WaitingRequest, deadline: Instant) -> bool {
        let mut changes = self.node.changes.subscribe();
        let may_take = tokio::select! {
            () = waiting.woken() => true,
            // The owner or the client's rules may have changed.
            _ = changes.changed() => false,
            () = tokio::time::sleep_until(deadline) => false,
        };
        waiting.run_again() && may_take
    }
}
