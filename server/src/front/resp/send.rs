//! The sending side of a connection. While a client does not read its replies, its further requests
//! are read ahead.
//!
//! Some clients send a whole pipeline before they read the first reply. If the node read no request
//! while replies are unsent, client and node would wait for each other for ever. So the requests
//! stay in the input buffer until the client reads again. All connections together may read ahead
//! an eighth of the memory ([`SHARE`]). A connection that finds no room is closed after
//! [`BLOCKED`](crate::core::output_limits::BLOCKED) without progress.

use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, BytesMut};
use forebay_cluster::peer::inline;
use forebay_resp::Reply;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio_util::io::{poll_read_buf, poll_write_buf};
use tracing::debug;

use super::buffers::READ_BYTES;
use super::connection::{End, TURN_BYTES};
use crate::base::memory;
use crate::command::session::Session;
use crate::core::identity::OnUnsure;
use crate::engine::{Engine, Withheld};
use crate::redis::clients::{Client, Order};

/// The most bytes of replies that are written without waiting for a turn.
const SMALL_REPLY_BYTES: usize = 64 * 1024;

/// The requests that are read ahead take at most this fraction (an eighth) of `maxmemory`, or of
/// the machine's memory.
const SHARE: u64 = 8;

/// Every connection may read this many bytes ahead, even if the others use up the share.
const ALWAYS: usize = 2 * READ_BYTES;

/// The bytes that a connection has read ahead.
pub(super) struct ReadAhead {
    engine: Arc<Engine>,
    bytes: usize,
}

/// The sending side of a connection.
pub(super) struct Sender<'s, S> {
    pub(super) stream: &'s mut S,
    pub(super) session: &'s mut Session,
    pub(super) engine: &'s Arc<Engine>,
    pub(super) input: &'s mut BytesMut,
    pub(super) read_ahead: &'s mut Option<Box<ReadAhead>>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Sender<'_, S> {
    /// Writes all replies. Small ones are written at once. Connections with large ones take turns:
    /// each waits for `bulk`.
    pub(super) async fn send(&mut self, reply: &mut Reply, bulk: &Semaphore) -> Result<(), End> {
        // Changes leave before their replies, because the client may read a replica next.
        inline::run();
        let released = match self.engine.release_now(self.session) {
            Some(released) => released,
            None => Box::pin(self.engine.release(self.session)).await,
        };
        if let Err(withheld) = released {
            self.withhold(reply, withheld)?;
        }
        if self.session.is_unsure {
            self.end_if_chosen(reply)?;
        }
        self.write(reply, SMALL_REPLY_BYTES).await?;
        if reply.has_remaining() {
            Box::pin(self.write_in_turns(reply, bulk)).await?;
        }
        self.session.client.unsent.sent();
        Ok(())
    }

    /// Applies `--on-unsure` to replies of which one is `UNSURE`.
    #[cold]
    fn end_if_chosen(&mut self, reply: &mut Reply) -> Result<(), End> {
        self.session.is_unsure = false;
        if self.engine.node().identity.on_unsure == OnUnsure::Disconnect {
            reply.clear();
            return Err(End::Unanswered);
        }
        Ok(())
    }

    /// Replaces each reply by an error, because the client must not get the reply.
    #[cold]
    fn withhold(&mut self, reply: &mut Reply, withheld: Withheld) -> Result<(), End> {
        if withheld == Withheld::Subscription {
            self.engine.node().pubsub.channels.cut_off.fetch_add(1, Relaxed);
            reply.clear();
            return Err(End::Unanswered);
        }
        let error = withheld.error();
        self.session.note_error(error.as_bytes());
        debug!(id = self.session.client.id, "the client gets an error in place of each reply: {error}");
        for _ in 0..reply.withhold(error) {
            self.engine.node().telemetry.errors.count("UNSURE");
        }
        Ok(())
    }

    /// Writes all of `reply`. Only one connection of a thread at a time may write many bytes in one
    /// go. So while a thousand clients read large replies, a small request waits for one turn and
    /// not for a thousand.
    async fn write_in_turns(&mut self, reply: &mut Reply, bulk: &Semaphore) -> Result<(), End> {
        let origin =
            self.engine.node().cache.origin.as_ref().filter(|_| self.session.client.has_loaded.swap(false, Relaxed));
        let _unsent = origin.map(|origin| origin.count_unsent(reply.len()));
        while reply.has_remaining() {
            if let Ok(_turn) = unless_killed(&self.session.client, bulk.acquire()).await? {
                std::future::poll_fn(|context| Poll::Ready(self.write_now(context, reply, TURN_BYTES))).await?;
                tokio::task::yield_now().await;
            }
            // This write may wait for a slow client, so the turn has ended before it.
            self.write(reply, SMALL_REPLY_BYTES).await?;
            // A client that reads a large reply slowly is not idle.
            self.session.client.last_active_at.store(self.engine.node().clock.unix_millis(), Relaxed);
        }
        Ok(())
    }

    /// Writes at most `most` bytes. While the client does not read them, reads its next requests.
    async fn write(&mut self, reply: &mut Reply, most: usize) -> Result<(), End> {
        let mut left = most;
        std::future::poll_fn(|context| {
            let written = match self.write_now(context, reply, left) {
                Ok(written) => written,
                Err(end) => return Poll::Ready(Err(end)),
            };
            left -= written;
            if left == 0 || !reply.has_remaining() {
                return Poll::Ready(Ok(()));
            }
            let forwarded = self.session.ahead.as_ref().map_or(0, |ahead| ahead.held_bytes());
            let (unsent, bytes) = (&self.session.client.unsent, reply.len() + forwarded);
            if forwarded > 0 && self.engine.node().settings.output_limits.forbid(bytes) {
                debug!(id = self.session.client.id, unsent = bytes, "a client exceeded client-output-buffer-limit");
                reply.clear();
                return Poll::Ready(Err(End::Unanswered));
            }
            unsent.stalled(bytes, self.engine.node().clock.unix_millis());
            if written > 0 {
                unsent.moved();
            }
            match self.read_ahead(context) {
                Ok(()) => until_killed(&self.session.client, context),
                Err(end) => Poll::Ready(Err(end)),
            }
        })
        .await
    }

    /// Writes at most `most` bytes, as far as the system accepts them at once. Returns the number
    /// of bytes written.
    fn write_now(&mut self, context: &mut Context<'_>, reply: &mut Reply, most: usize) -> Result<usize, End> {
        let counters = self.engine.node().telemetry.workers.of(self.session.worker);
        let mut left = most;
        while left > 0 && reply.has_remaining() {
            match poll_write_reply(Pin::new(&mut *self.stream), context, reply, left) {
                Poll::Ready(Ok(bytes)) => {
                    left = left.saturating_sub(bytes);
                    counters.wrote(bytes);
                }
                Poll::Ready(Err(error)) => return Err(End::Failed(error)),
                Poll::Pending => break,
            }
        }
        Ok(most - left)
    }

    /// Reads the requests that have arrived, as far as there is room for them.
    #[cold]
    fn read_ahead(&mut self, context: &mut Context<'_>) -> Result<(), End> {
        let Sender { stream, session, engine, input, read_ahead, .. } = self;
        let reserved = read_ahead.get_or_insert_with(|| Box::new(ReadAhead { engine: Arc::clone(engine), bytes: 0 }));
        // This always succeeds. The search for blocked clients ends early if no bytes are reserved.
        let _is_reserved = reserved.reserve(ALWAYS);
        let mut left = TURN_BYTES;
        while left > 0 {
            if !reserved.reserve(input.len() + READ_BYTES) {
                session.client.unsent.blocked(engine.node().clock.unix_millis());
                return Ok(());
            }
            input.reserve(READ_BYTES);
            match poll_read_buf(Pin::new(&mut **stream), context, &mut (&mut **input).limit(left)) {
                // The client sends nothing more, but it may still read.
                Poll::Ready(Ok(0)) | Poll::Pending => return Ok(()),
                Poll::Ready(Ok(bytes)) => {
                    left -= bytes;
                    engine.node().telemetry.workers.of(session.worker).read(bytes);
                    session.client.query_bytes.store(input.len(), Relaxed);
                    session.client.unsent.moved();
                }
                Poll::Ready(Err(error)) => return Err(End::Failed(error)),
            }
        }
        // The socket reports only changes, so this task must look again by itself.
        context.waker().wake_by_ref();
        Ok(())
    }
}

impl ReadAhead {
    /// Raises this connection's reservation to `bytes`. False if there is no room for that.
    fn reserve(&mut self, bytes: usize) -> bool {
        let node = self.engine.node();
        let memory = match node.settings.maxmemory.load(Relaxed) {
            0 => memory::of_machine(),
            limit => limit,
        };
        let more = bytes.saturating_sub(self.bytes);
        let total = &node.clients.read_ahead;
        if more > 0 && bytes > ALWAYS && (total.load(Relaxed) + more) as u64 > memory / SHARE {
            return false;
        }
        total.fetch_add(more, Relaxed);
        self.bytes += more;
        true
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.engine.node().clients.read_ahead.fetch_sub(self.bytes, Relaxed);
    }
}

/// Makes one system call to write at most `most` bytes. A reply in one piece takes the plain call,
/// which is cheaper than the vectored one.
#[inline(always)]
pub(super) fn poll_write_reply<S: AsyncWrite>(
    stream: Pin<&mut S>,
    context: &mut Context<'_>,
    reply: &mut Reply,
    most: usize,
) -> Poll<io::Result<usize>> {
    let chunk = reply.chunk();
    if chunk.len() < reply.len().min(most) {
        return poll_write_buf(stream, context, &mut reply.take(most));
    }
    let written = ready!(stream.poll_write(context, &chunk[..chunk.len().min(most)]))?;
    reply.advance(written);
    Poll::Ready(Ok(written))
}

/// Waits for `future`, or until the connection is killed.
pub(super) async fn unless_killed<T>(client: &Client, future: impl Future<Output = T>) -> Result<T, End> {
    let mut future = pin!(future);
    std::future::poll_fn(|context| {
        if let Poll::Ready(done) = future.as_mut().poll(context) {
            return Poll::Ready(Ok(done));
        }
        until_killed(client, context)
    })
    .await
}

/// Pending until the connection is killed.
pub(super) fn until_killed<T>(client: &Client, context: &mut Context<'_>) -> Poll<Result<T, End>> {
    client.register_waker(context.waker());
    match client.ordered() {
        Order::Kill => Poll::Ready(Err(End::Unanswered)),
        Order::Nothing | Order::Leave | Order::Drain => Poll::Pending,
    }
}
