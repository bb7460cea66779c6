//! Serves one client after its login: moves bytes between its two sockets, and waits for the cache.
//!
//! Both directions make progress independently, as they do on a direct connection. Each stops
//! reading while its output is full, so a peer that does not read costs little memory.
//!
//! | module | content |
//! |---|---|
//! | `side` | one socket with its buffers |
//! | `lookup` | the path of a read through the cache |
//! | `key` | the query and the key of a read |
//! | `offer` | offers the reads that are not cached to the cluster |

mod key;
mod lookup;
mod offer;
pub(crate) mod side;

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use tokio_util::sync::{CancellationToken, WaitForCancellationFuture};

use crate::Shared;
use crate::cancel::Registration;
use crate::conversation::{Conversation, Findings, Stop};
use crate::message::{self, InvalidLength};
use crate::session::IN_TRANSACTION;
use crate::texts::Variant;
use side::Side;

/// The first connections of a port each measure a round trip to Postgres.
const ROUND_TRIP_SAMPLES: usize = 16;

pub(crate) struct Connection {
    shared: Arc<Shared>,
    client: Side,
    server: Side,
    conversation: Conversation,
    cancel: Registration,
    /// The time of Postgres' last reply.
    replied_at: Instant,
    /// A time before the start of the present transaction.
    idle_at: Instant,
    /// The query of a read that Postgres runs, and the time at which it was sent.
    timed: Option<(Arc<Variant>, Instant)>,
    /// True if the last probe ran within a transaction, where it says nothing about the session outside.
    needs_idle_probe: bool,
    /// The time of the last probe that has failed.
    failed_probe_at: Option<Instant>,
    /// Buffers for a read's parameters, and for the cluster's reply.
    parameters: Vec<u8>,
    reply: Vec<u8>,
}

impl Connection {
    pub(crate) fn new(
        shared: Arc<Shared>,
        [client, server]: [Side; 2],
        conversation: Conversation,
        cancel: Registration,
    ) -> Self {
        let (timed, needs_idle_probe, failed_probe_at, parameters, reply) = Default::default();
        Connection {
            shared,
            client,
            server,
            conversation,
            cancel,
            replied_at: Instant::now(),
            idle_at: Instant::now(),
            timed,
            needs_idle_probe,
            failed_probe_at,
            parameters,
            reply,
        }
    }

    /// Returns when a peer has closed its socket. After `closing`, it also ends between two
    /// transactions.
    pub(crate) async fn serve(mut self, closing: &CancellationToken) {
        let (code, text) = match self.relay(closing).await {
            Err(InvalidLength) => ("08P01", "a message has an invalid length, or more than 1 GB"),
            Ok(()) if self.server.has_ended || self.client.has_ended => return self.client.close().await,
            Ok(()) => ("57P01", "terminating connection, because the node shuts down"),
        };
        message::put_fatal(&mut self.client.output, code, text, "");
        self.client.close().await;
    }

    async fn relay(&mut self, closing: &CancellationToken) -> Result<(), InvalidLength> {
        if self.conversation.is_cached() {
            Box::pin(self.find_server()).await?;
        }
        let mut closing = pin!(closing.cancelled());
        loop {
            self.take_replies().await?;
            self.take_requests().await?;
            if !poll_fn(|context| self.poll_input(context, closing.as_mut())).await {
                return Ok(());
            }
        }
    }

    /// Asks Postgres which server it is, while the client reads the end of its login.
    async fn find_server(&mut self) -> Result<(), InvalidLength> {
        self.client.is_broken |= self.client.flush().await.is_err();
        self.conversation.ask_for_server(&mut self.server.output);
        self.await_probe().await?;
        if self.conversation.server.is_none() && !self.server.has_ended {
            self.shared.freshness.note_unknown_server();
        }
        if self.shared.round_trip.samples() < ROUND_TRIP_SAMPLES && !self.server.has_ended {
            let began = Instant::now();
            self.conversation.sync(&mut self.server.output);
            self.await_probe().await?;
            self.shared.round_trip.note(began.elapsed());
        }
        Ok(())
    }

    #[inline]
    async fn take_replies(&mut self) -> Result<(), InvalidLength> {
        if self.server.input.is_empty() {
            return Ok(());
        }
        let Findings { has_sign, has_commit, has_migration } =
            self.conversation.take_replies(&mut self.server.input, &mut self.client.output)?;
        self.replied_at = Instant::now();
        if let Some((variant, sent_at)) = self.timed.take_if(|_| self.conversation.is_quiet()) {
            variant.cost.note(self.replied_at - sent_at);
        }
        if has_sign || has_commit {
            let is_last = self.conversation.is_quiet() && !has_commit && !self.conversation.session.has_written();
            self.shared.note_sign(is_last);
        }
        if has_commit {
            Box::pin(self.shared.await_commit(self.conversation.server.as_deref(), has_migration)).await;
        }
        if self.conversation.is_between_transactions() {
            self.conversation.migration.end_transaction();
        }
        Ok(())
    }

    #[inline]
    async fn take_requests(&mut self) -> Result<(), InvalidLength> {
        if self.client.input.is_empty() {
            return Ok(());
        }
        if self.conversation.is_cached() && self.shared.facts.note_use() {
            Box::pin(self.shared.facts.refresh(false)).await;
        }
        if self.conversation.is_between_transactions() {
            self.idle_at = Instant::now();
            if std::mem::take(&mut self.needs_idle_probe) {
                Box::pin(self.probe_if_unknown()).await?;
            }
        }
        loop {
            let (may_answer, input) = (!self.client.is_full() && !self.server.has_ended, &mut self.client.input);
            match self.conversation.take_requests(
                input,
                [&mut self.client.output, &mut self.server.output],
                may_answer,
            )? {
                Some(Stop::Read(read)) => self.answer(read).await?,
                Some(Stop::Boundary(boundary)) => {
                    self.conversation.answer_boundary(boundary, input, &mut self.client.output)
                }
                Some(Stop::Preparation(preparation)) => Box::pin(self.prepare(preparation)).await?,
                Some(Stop::Deferred) => Box::pin(self.catch_up()).await?,
                None => break,
            }
        }
        // The requests are still in the output, because only `poll_input` writes it.
        if self.conversation.migration.must_ask() {
            Box::pin(self.conversation.migration.step_aside(&self.shared)).await;
        }
        Ok(())
    }

    /// Sends Postgres the requests that the port has answered for it.
    async fn catch_up(&mut self) -> Result<(), InvalidLength> {
        let statements = self.conversation.send_unprepared(&mut self.server.output);
        self.await_probe().await?;
        for statement in statements {
            statement.check();
        }
        self.begin_at_postgres().await
    }

    /// Begins the deferred transaction, if there is one. A failure ends the connection, because the client's next
    /// statements would each commit.
    async fn begin_at_postgres(&mut self) -> Result<(), InvalidLength> {
        if !self.conversation.has_deferred_begin() {
            return Ok(());
        }
        self.conversation.send_deferred_begin(&mut self.server.output);
        self.await_probe().await?;
        if !self.server.has_ended
            && !(self.conversation.is_quiet() && self.conversation.session.status == IN_TRANSACTION)
        {
            message::put_fatal(
                &mut self.client.output,
                "08006",
                "terminating connection, because Postgres has refused BEGIN",
                "",
            );
            (self.server.has_ended, self.server.is_broken) = (true, true);
        }
        Ok(())
    }

    /// Waits for the replies to the port's own statement.
    async fn await_probe(&mut self) -> Result<(), InvalidLength> {
        while self.conversation.is_probing() && !self.server.has_ended {
            poll_fn(|context| {
                self.server.poll_write(context);
                if self.server.poll_read(context) { Poll::Ready(()) } else { Poll::Pending }
            })
            .await;
            self.take_replies().await?;
        }
        Ok(())
    }

    /// Writes and reads. Returns true if there is new input, and false if the connection is over.
    #[inline]
    fn poll_input(
        &mut self,
        context: &mut Context<'_>,
        closing: Pin<&mut WaitForCancellationFuture<'_>>,
    ) -> Poll<bool> {
        self.client.poll_write(context);
        self.server.poll_write(context);
        if self.client.has_ended {
            // Postgres still runs the requests that it has, and the client may still read their
            // replies.
            self.server.poll_shutdown(context);
        }
        let has_replies = !self.client.is_full() && self.server.poll_read(context);
        let has_requests = !self.server.is_full() && self.conversation.has_room() && self.client.poll_read(context);
        if has_replies || has_requests {
            return Poll::Ready(true);
        }
        let is_between_transactions = self.conversation.is_between_transactions();
        let is_closing = is_between_transactions && self.client.input.is_empty() && closing.poll(context).is_ready();
        if self.client.is_broken || self.client.output.is_empty() && (self.server.has_ended || is_closing) {
            return Poll::Ready(false);
        }
        Poll::Pending
    }
}
