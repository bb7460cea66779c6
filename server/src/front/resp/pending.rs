//! Waits for the end of a client's request.
//!
//! A request that waits for an element of a list is special, because it can take hours:
//!
//! - Messages to the client, such as invalidations, are sent meanwhile.
//! - If the client disconnects or is killed, the request ends by itself (`engine/blocking.rs`). It
//!   is not dropped, because then an element could be lost.

use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::task::{Context, Poll, ready};

use bytes::Buf;
use forebay_resp::{Protocol, Reply};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use tokio::io::AsyncWrite;

use super::connection::{End, TURN_BYTES};
use super::send::{poll_write_reply, until_killed};
use super::socket::ClientSocket;
use crate::base::stall;
use crate::engine::Engine;
use crate::redis::clients::{Client, Unblocked};

/// The client, the engine, and the client's socket.
pub(super) struct Pending<'p, S> {
    pub(super) client: &'p Client,
    pub(super) engine: &'p Engine,
    pub(super) stream: &'p mut S,
    pub(super) protocol: Protocol,
}

impl<S: AsyncWrite + ClientSocket + Unpin> Pending<'_, S> {
    /// Waits for the end of the request, or until the connection is killed. Meanwhile, the client
    /// does not count as idle.
    pub(super) async fn wait_for<T>(self, request: impl Future<Output = T>) -> Result<T, End> {
        let Pending { client, engine, stream, protocol } = self;
        client.is_waiting.store(true, Relaxed);
        let mut messages = Reply::new();
        messages.set_protocol(protocol);
        let mut request = pin!(request);
        // As in `Session::write_pushes`, the messages wait until no node has an older copy of a
        // key.
        let mut older_copies: Option<BoxFuture<'_, ()>> = None;
        let done = std::future::poll_fn(|context| {
            if stall::is_nested() && !client.awaits_script.load(Relaxed) {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if stream.has_ended() {
                client.has_left.store(true, Relaxed);
                client.unblock(Unblocked::AsTimeout);
            }
            if let Poll::Ready(done) = request.as_mut().poll(context) {
                return Poll::Ready(Ok(done));
            }
            if !client.awaits_element() {
                return until_killed(client, context);
            }
            // Further messages stay in the mailbox, which has a limit.
            if older_copies.is_none() && client.has_pushes() && write(&mut *stream, context, &mut messages).is_ready() {
                client.write_pushes(&mut messages);
                older_copies = engine.node().member().map(|member| member.older_copies_ended().boxed());
                // A message uses up the registered waker.
                client.register_waker(context.waker());
            }
            if let Some(ended) = &mut older_copies {
                ready!(ended.as_mut().poll(context));
                older_copies = None;
                // More messages may have arrived meanwhile.
                context.waker().wake_by_ref();
            }
            if let Poll::Ready(Err(_)) = write(&mut *stream, context, &mut messages) {
                client.unblock(Unblocked::AsTimeout);
            }
            Poll::Pending
        })
        .await?;
        if let Some(ended) = older_copies {
            ended.await;
        }
        // A message that has been sent in part must be complete before the reply.
        std::future::poll_fn(|context| match write(&mut *stream, context, &mut messages) {
            Poll::Pending => until_killed(client, context),
            Poll::Ready(written) => Poll::Ready(written.map_err(End::Failed)),
        })
        .await?;
        client.last_active_at.store(engine.node().clock.unix_millis(), Relaxed);
        // Publishes the time above. Otherwise the client could count as idle since its request
        // arrived.
        client.is_waiting.store(false, Release);
        Ok(done)
    }
}

/// Writes all messages.
fn write<S: AsyncWrite + Unpin>(
    stream: &mut S,
    context: &mut Context<'_>,
    messages: &mut Reply,
) -> Poll<std::io::Result<()>> {
    while messages.has_remaining() {
        ready!(poll_write_reply(Pin::new(&mut *stream), context, messages, TURN_BYTES))?;
    }
    Poll::Ready(Ok(()))
}
