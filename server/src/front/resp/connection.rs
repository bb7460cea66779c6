//! One client connection. It reads the bytes that have arrived, answers all complete requests in
//! them, and writes all replies at once.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::task::Poll;
use std::time::Duration;
use std::{fmt, io};

use bytes::{BufMut, Bytes};
use forebay_cluster::peer::CallError;
use forebay_cluster::state::Incarnation;
use forebay_resp::{Decoder, Limits, Mark, Protocol, ProtocolError};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio_util::io::poll_read_buf;
use tracing::debug;

use super::buffers::{Buffers, READ_BYTES};
use super::joint_prefetch;
use super::pending::Pending;
use super::pipeline::{Progress, after_request, run_batch};
use super::send::{ReadAhead, Sender, unless_killed};
use super::socket::ClientSocket;
use crate::base::error::CommandError;
use crate::cache::freshness::watermark;
use crate::command::call::AsyncAction;
use crate::command::server::monitor;
use crate::command::session::Session;
use crate::core::packing::PackingState;
use crate::engine::{BATCH_REQUESTS, Engine, Step, Wait};
use crate::keyspace::upkeep::reserve;
use crate::redis::clients::{Client, Order};

/// The most bytes that a connection reads or writes before other connections of its thread get
/// their turn. Copying them takes a tenth of a millisecond.
pub(super) const TURN_BYTES: usize = 256 * 1024;

/// How long a closed connection reads and discards data while it waits for the client to close its
/// side. If the socket were closed with unread data, the system would reset the connection, and the
/// client could lose the last replies (RFC 1122, 4.2.2.13).
const LINGER_TIME: Duration = Duration::from_secs(1);

/// If at most this many bytes of an incomplete request have arrived, the connection returns its
/// buffers and keeps only these bytes. When more arrives, the request is decoded from its
/// beginning. So a client that sends single bytes can make the server decode this many bytes for
/// each of them.
const SMALL_UNFINISHED: usize = 1024;

/// A connection and its state.
pub(super) struct Connection<S> {
    stream: S,
    session: Session,
    engine: Arc<Engine>,
    /// Held by the one connection of the thread that may write a large reply.
    bulk: Arc<Semaphore>,
    decoder: Decoder,
    protocol: Protocol,
    /// `None` while the connection is idle.
    buffers: Option<Box<Buffers>>,
    /// True once this task has registered its waker with the [`Client`]. The registration lasts
    /// until an [`Order`] or a message uses it.
    has_waker: bool,
    /// The beginning of an incomplete request, while the connection has no buffers. So ten thousand
    /// clients that stall within a request cost ten thousand short vectors and no more.
    unfinished: Vec<u8>,
    /// The memory that is reserved for requests that arrive while the client does not read its
    /// replies. `None` if the client reads its replies as fast as it sends requests.
    read_ahead: Option<Box<ReadAhead>>,
    placement: PackingState,
}

/// The event that ended a connection's wait.
enum Received {
    /// This many bytes were read.
    Bytes(usize),
    /// Messages of channels or of client tracking arrived. They are now in the reply buffer.
    Pushes,
    /// The connection belongs on the worker with this number.
    Move(usize),
}

/// The reason why a connection ends.
pub(super) enum End {
    /// The client has closed it.
    ByPeer,
    /// After a reply that closes the connection, or because the server shuts down. All written
    /// replies must reach the client.
    InOrder,
    /// At once, because the connection was killed, or the client exceeded a limit.
    AtOnce,
    /// At once, although the reply to a request that has run is missing or incomplete. The
    /// connection is reset, so that the client can detect this. After `InOrder` and `AtOnce`,
    /// requests without a reply did not run.
    Unanswered,
    Failed(io::Error),
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            End::ByPeer => f.write_str("closed by the client"),
            End::InOrder => f.write_str("closed after the last reply"),
            End::AtOnce => f.write_str("closed at once"),
            End::Unanswered => f.write_str("reset with a request under way"),
            End::Failed(error) => write!(f, "the socket failed: {error}"),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + ClientSocket + Unpin> Connection<S> {
    /// Creates a connection for a new client. Connections that share `bulk` write large replies one
    /// at a time.
    pub(super) fn new(stream: S, session: Session, engine: Arc<Engine>, bulk: Arc<Semaphore>) -> Connection<S> {
        let (peer, local) = (session.client.peer.ip().to_canonical(), session.client.local.ip().to_canonical());
        Connection {
            placement: PackingState::new(&engine.node().packing, !peer.is_loopback() && peer != local),
            stream,
            session,
            engine,
            bulk,
            decoder: Decoder::new(),
            protocol: Protocol::Resp2,
            buffers: None,
            has_waker: false,
            unfinished: Vec::new(),
            read_ahead: None,
        }
    }

    pub(super) fn stream(&self) -> &S {
        &self.stream
    }

    /// Makes this a connection of the worker on whose thread it continues.
    pub(super) fn settle_at(&mut self, worker: usize, bulk: Arc<Semaphore>) {
        (self.session.worker, self.bulk, self.has_waker) = (worker, bulk, false);
    }

    /// Serves the connection until it ends, or until it belongs on another worker. In the second
    /// case, no request is under way, and the result is the number of that worker.
    pub(super) async fn serve(&mut self) -> Option<usize> {
        let end = match self.run().await {
            Ok(worker) => return Some(worker),
            Err(end) => end,
        };
        debug!(id = self.session.client.id, %end, "a connection has ended");
        match end {
            // Boxed, because a task is as large as its largest future, even while the connection is
            // idle. So the futures of all rare operations are boxed.
            End::InOrder => Box::pin(self.close_in_order()).await,
            End::Unanswered => self.stream.end_by_reset(),
            End::ByPeer | End::AtOnce | End::Failed(_) => {}
        }
        None
    }

    async fn run(&mut self) -> Result<usize, End> {
        loop {
            let mut received = self.receive().await;
            if matches!(received, Err(End::InOrder)) {
                // The node drains. Requests that have arrived are still answered, and the scheduler
                // may not have reported them yet.
                self.stream.look_again();
                received = self.receive().await;
            }
            let bytes = match received? {
                Received::Bytes(bytes) => {
                    self.engine.node().telemetry.workers.of(self.session.worker).read(bytes);
                    self.placement.count_bytes(bytes);
                    bytes
                }
                Received::Pushes => {
                    self.session.client.last_active_at.store(self.engine.node().clock.unix_millis(), Relaxed);
                    self.flush().await?;
                    continue;
                }
                Received::Move(worker) => return Ok(worker),
            };
            if let Some(applied) = self.unapplied_changes() {
                applied.await;
            }
            loop {
                let answered = self.answer().await;
                // Replies that are complete are sent before the connection ends.
                self.flush().await?;
                answered?;
                // If the client did not read these replies at once, its next requests may have been
                // read ahead. They are in the input, and the socket does not report them again.
                if self.read_ahead.take().is_none() {
                    break;
                }
            }
            if self.session.client.ordered() == Order::Drain {
                // A client that sends without a pause would always have another request here. The
                // later requests are not run, and the client sees that its connection ended between
                // two replies.
                return Err(End::InOrder);
            }
            self.leave_if_answered();
            if bytes >= READ_BYTES {
                // More bytes have probably arrived. Without this, the thread's other connections
                // would wait as long as this client keeps sending.
                tokio::task::yield_now().await;
            }
        }
    }

    /// The wait for changes that have reached this node's replicas before the client's requests.
    /// Boxed, because it is rare.
    #[inline]
    fn unapplied_changes(&self) -> Option<Pin<Box<impl Future<Output = ()> + use<S>>>> {
        self.session.readonly.then(|| self.engine.node().arrivals.unapplied())?.map(Box::pin)
    }

    /// Ends the connection after the replies, if [`Order::Leave`] was requested. If part of a
    /// request has arrived, the connection stays, because that part may belong to a pipeline.
    fn leave_if_answered(&self) {
        let client = &self.session.client;
        if client.ordered() == Order::Leave && self.buffers.as_ref().is_none_or(|buffers| buffers.input.is_empty()) {
            client.order(Order::Drain);
        }
    }

    /// Waits for bytes. Meanwhile, the buffers return to the pool, unless they have more than
    /// [`SMALL_UNFINISHED`] bytes of a request. If messages for the client arrive first, they are
    /// written into the reply buffer.
    async fn receive(&mut self) -> Result<Received, End> {
        std::future::poll_fn(|context| {
            let Connection { stream, session, engine, buffers, protocol, decoder, unfinished, has_waker, .. } = self;
            let client = &session.client;
            let worker = self.placement.new_worker(&engine.node().packing, client.id);
            if let Some(other) = worker.filter(|worker| *worker != session.worker) {
                return Poll::Ready(Ok(Received::Move(other)));
            }
            let mut taken = buffers.take().unwrap_or_else(|| Buffers::take_with(&std::mem::take(unfinished)));
            taken.reply.set_protocol(*protocol);
            let read = poll_read_buf(Pin::new(&mut *stream), context, &mut (&mut taken.input).limit(TURN_BYTES));
            match read {
                Poll::Pending if taken.input.len() <= SMALL_UNFINISHED => {
                    unfinished.extend_from_slice(&taken.input);
                    // The decoder's progress is valid only together with the frame in these
                    // buffers, which are returned now.
                    *decoder = Decoder::new();
                    taken.recycle();
                    client.query_bytes.store(unfinished.len(), Relaxed);
                    client.query_capacity.store(unfinished.capacity(), Relaxed);
                }
                Poll::Pending => buffers.insert(taken).trim(),
                Poll::Ready(_) => *buffers = Some(taken),
            }
            match read {
                Poll::Ready(Ok(0)) => Poll::Ready(Err(End::ByPeer)),
                // Requests that arrive after a kill are not answered.
                Poll::Ready(Ok(_)) if client.ordered() == Order::Kill => Poll::Ready(Err(End::AtOnce)),
                Poll::Ready(Ok(bytes)) => Poll::Ready(Ok(Received::Bytes(bytes))),
                Poll::Ready(Err(error)) => Poll::Ready(Err(End::Failed(error))),
                Poll::Pending => {
                    if !std::mem::replace(has_waker, true) || client.ordered() == Order::Leave || session.had_pushes {
                        client.register_waker(context.waker());
                    }
                    match client.ordered() {
                        Order::Nothing | Order::Leave if client.has_pushes() => {
                            debug_assert!(session.ahead.is_none(), "all decoded requests are answered");
                            let woken = buffers.get_or_insert_with(|| Buffers::take_with(&std::mem::take(unfinished)));
                            woken.reply.set_protocol(*protocol);
                            session.write_pushes(engine.node().member(), &mut woken.reply);
                            Poll::Ready(Ok(Received::Pushes))
                        }
                        Order::Nothing | Order::Leave => Poll::Pending,
                        Order::Drain => Poll::Ready(Err(End::InOrder)),
                        Order::Kill => Poll::Ready(Err(End::AtOnce)),
                    }
                }
            }
        })
        .await
    }

    /// Answers all complete requests of the input.
    async fn answer(&mut self) -> Result<(), End> {
        self.note_arrival();
        // True once a request of this input has waited for loads.
        let mut waited = false;
        loop {
            if let Some(missing) = self.decode()? {
                if self.make_room(missing)? {
                    return Ok(());
                }
                return Box::pin(self.await_room(missing)).await;
            }
            if joint_prefetch::may_pause() && self.announce_keys() {
                joint_prefetch::pause(&self.engine.node().store).await;
                if self.session.client.ordered() == Order::Kill {
                    return Err(End::AtOnce);
                }
                self.session.now = self.engine.node().clock.unix_millis();
            }
            match self.run_decoded()? {
                Progress::Done => {}
                Progress::Flush => self.flush().await?,
                // Boxed, because a connection's task is as large as its largest future.
                Progress::Wait(wait, mark) => match Box::pin(self.await_owner(wait, mark)).await? {
                    None => {}
                    Some((wait, mark)) => Box::pin(self.finish_request(wait, mark, &mut waited)).await?,
                },
            }
        }
    }

    /// Decodes the next requests, unless there are decoded ones left. If no request is complete,
    /// returns the number of missing bytes.
    fn decode(&mut self) -> Result<Option<usize>, End> {
        let limits = self.limits();
        let Some(buffers) = &mut self.buffers else {
            return Ok(Some(1));
        };
        let Buffers { input, requests, .. } = &mut **buffers;
        if !requests.is_done() {
            return Ok(None);
        }
        // Before authentication, the limits are lower. The next request may authenticate the
        // client, so the one after it must be decoded with the new limits.
        let most = if limits.authenticated { BATCH_REQUESTS } else { 1 };
        requests.decode(&mut self.decoder, input, &limits, most).map_err(|error| self.refuse(error))
    }

    /// Announces the first argument of each decoded request, which is the key of most commands.
    /// Returns false if a pause would gain nothing.
    fn announce_keys(&self) -> bool {
        let Some(buffers) = &self.buffers else { return false };
        let Buffers { input, requests, .. } = &**buffers;
        if !requests.are_few(joint_prefetch::MAX_REQUESTS) || input.len() > READ_BYTES {
            return false;
        }
        let logging = self.engine.node().member().map(|member| &member.replication).filter(|it| it.aof().is_some());
        let mut has_keys = false;
        for args in requests.remaining(input) {
            let Some(key) = args.get(1).map(|name| self.engine.key(self.session.db, name)) else { continue };
            // A request with further arguments is often a write.
            if let Some(replication) = logging.filter(|_| args.len() > 2) {
                replication.prefetch_logs(std::iter::once(&key));
            }
            joint_prefetch::announce(key);
            has_keys = true;
        }
        has_keys
    }

    /// Runs decoded requests until one has to wait.
    fn run_decoded(&mut self) -> Result<Progress, End> {
        let Connection { session, engine, buffers: Some(buffers), .. } = self else {
            return Ok(Progress::Done);
        };
        let Buffers { input, requests, reply } = &mut **buffers;
        match requests.take_large(input) {
            None => {
                let (done, progress) = run_batch(engine, session, requests.remaining(input), reply);
                requests.done(done, input);
                progress
            }
            Some(request) => {
                let (done, progress) = run_batch(engine, session, std::iter::once(requests.large(&request)), reply);
                match done {
                    0 => requests.return_large(request),
                    _ => requests.done_large(input),
                }
                progress
            }
        }
    }

    /// If the next request waits for the answer of its keys' owner, waits for that answer. Returns
    /// `None` if the next request can run.
    async fn await_owner(&mut self, wait: Wait, mark: Mark) -> Result<Option<(Wait, Mark)>, End> {
        let progress = match wait {
            Wait::Ahead => {
                let client = Arc::clone(&self.session.client);
                let answered = self.engine.answered_ahead(&mut self.session);
                wait_for_request(&client, &self.engine, answered).await?;
                Progress::Done
            }
            Wait::Forward { call, to } => {
                let answer = wait_for_request(&self.session.client, &self.engine, call).await?;
                self.forwarded(answer, to, mark)?
            }
            other => Progress::Wait(other, mark),
        };
        match progress {
            Progress::Done => Ok(None),
            Progress::Flush => self.flush().await.map(|()| None),
            Progress::Wait(wait, mark) => Ok(Some((wait, mark))),
        }
    }

    /// Waits until the next request can go on, and runs it to its end.
    async fn finish_request(&mut self, wait: Wait, mark: Mark, waited: &mut bool) -> Result<(), End> {
        let begins_loads = matches!(wait, Wait::Loads(_)) && !std::mem::replace(waited, true);
        if begins_loads {
            self.prefetch();
        }
        // Earlier replies are sent before the first wait for loads, and before a wait for the end
        // of a pause or for an element. They are not sent before `DEBUG SLEEP` sleeps, because its
        // own reply is already written behind them.
        let may_last = matches!(wait, Wait::Gate | Wait::AsyncAction(AsyncAction::Element));
        if begins_loads || may_last {
            self.flush().await?;
        }
        let Connection { stream, session, engine, buffers: Some(buffers), has_waker, .. } = self else {
            return Ok(());
        };
        if may_last {
            buffers.trim();
        }
        let Buffers { input, requests, reply } = &mut **buffers;
        let Some((args, _)) = requests.next(input) else {
            return Ok(());
        };
        let client = Arc::clone(&session.client);
        let pending = Pending { client: &client, engine, stream, protocol: reply.protocol() };
        let step = pending.wait_for(engine.finish(session, args, reply, wait)).await?;
        // CLIENT UNBLOCK and messages use up the registered waker.
        *has_waker = false;
        requests.done(1, input);
        match after_request(session, engine, reply, mark, matches!(step, Step::Close))? {
            Progress::Flush => self.flush().await,
            Progress::Done | Progress::Wait(..) => Ok(()),
        }
    }

    /// Resumes the next request, which was forwarded, with the owner's answer.
    fn forwarded(&mut self, answer: Result<Bytes, CallError>, to: Incarnation, mark: Mark) -> Result<Progress, End> {
        let Connection { session, engine, buffers: Some(buffers), .. } = self else {
            return Ok(Progress::Done);
        };
        let Buffers { input, requests, reply } = &mut **buffers;
        let Some((args, _)) = requests.next(input) else {
            return Ok(Progress::Done);
        };
        match engine.forwarded(session, args, reply, answer, to) {
            Step::Wait(wait) => Ok(Progress::Wait(wait, mark)),
            step => {
                requests.done(1, input);
                after_request(session, engine, reply, mark, matches!(step, Step::Close))
            }
        }
    }

    fn note_arrival(&mut self) {
        let now = self.engine.node().clock.unix_millis();
        self.session.now = now;
        watermark::check(&self.engine.node().cache, now);
        monitor::note_arrival(self.engine.node(), &self.session);
        self.session.commits.forget();
        let (bytes, capacity) =
            self.buffers.as_ref().map_or((0, 0), |buffers| (buffers.input.len(), buffers.input.capacity()));
        let client = &self.session.client;
        client.query_capacity.store(capacity, Relaxed);
        client.last_active_at.store(now, Relaxed);
        client.query_bytes.store(bytes, Relaxed);
    }

    fn limits(&self) -> Limits {
        Limits {
            bulk: self.engine.node().settings.proto_max_bulk_len.load(Relaxed),
            authenticated: self.session.authenticated,
            ..Limits::default()
        }
    }

    /// Makes room for the rest of a request. Ends the connection if more than
    /// `client-query-buffer-limit` bytes of the request have arrived. False if the reserve is short.
    fn make_room(&mut self, missing: usize) -> Result<bool, End> {
        let limit = self.engine.node().settings.client_query_buffer_limit.load(Relaxed);
        let Some(buffers) = self.buffers.as_mut().filter(|buffers| !buffers.input.is_empty()) else {
            return Ok(true);
        };
        if buffers.input.len() > limit {
            debug!(id = self.session.client.id, limit, "a client exceeded client-query-buffer-limit");
            return Err(End::AtOnce);
        }
        let _reservation = match buffers.growth(missing) {
            ..reserve::STEP => None,
            bytes => match reserve::take(&self.engine.node().upkeep, bytes, bytes, None) {
                None => return Ok(false),
                reservation => reservation,
            },
        };
        buffers.make_room(missing);
        Ok(true)
    }

    /// Waits until the reserve has room for the rest of a request. Otherwise the client gets an error, and
    /// the connection ends, because the rest cannot be decoded.
    async fn await_room(&mut self, missing: usize) -> Result<(), End> {
        if self.make_room(missing)? {
            return Ok(());
        }
        let Connection { session, engine, buffers: Some(buffers), .. } = self else { return Ok(()) };
        let mut turn = reserve::MemoryTurn::last(&engine.node().upkeep);
        let room = turn.wait_for(buffers.growth(missing));
        let Some(_reservation) = wait_for_request(&session.client, engine, room).await? else {
            buffers.reply.error(CommandError::NO_ROOM);
            engine.node().telemetry.errors.count("OOM");
            return Err(End::InOrder);
        };
        buffers.make_room(missing);
        Ok(())
    }

    /// Answers a protocol violation with an error. The connection then ends, because the bytes
    /// behind the violation cannot be decoded.
    #[cold]
    fn refuse(&mut self, error: ProtocolError) -> End {
        if let Some(buffers) = &mut self.buffers {
            buffers.reply.protocol_error(error);
        }
        self.engine.node().telemetry.errors.count("ERR");
        End::InOrder
    }

    /// Writes all replies.
    async fn flush(&mut self) -> Result<(), End> {
        let Connection { stream, session, engine, bulk, protocol, read_ahead, buffers: Some(buffers), .. } = self
        else {
            return Ok(());
        };
        let Buffers { input, reply, .. } = &mut **buffers;
        *protocol = reply.protocol();
        Sender { stream, session, engine, input, read_ahead }.send(reply, bulk).await?;
        if self.read_ahead.is_some() {
            // More requests may have arrived meanwhile.
            self.session.commits.forget();
        }
        Ok(())
    }

    /// Starts the loads of the requests behind the next one.
    fn prefetch(&self) {
        let Some(buffers) = &self.buffers else { return };
        if let Some((_, end)) = buffers.requests.next(&buffers.input) {
            self.engine.prefetch(&self.session, &self.limits(), &buffers.input[end..]);
        }
    }

    /// Closes the sending side, and then discards input until the client closes its side.
    async fn close_in_order(&mut self) {
        if self.stream.shutdown().await.is_err() {
            return;
        }
        let mut rest = [0; 1024];
        let drained =
            async { while matches!(tokio::io::AsyncReadExt::read(&mut self.stream, &mut rest).await, Ok(1..)) {} };
        // After this time, the socket is closed even if the client has not closed its side.
        let _ended = tokio::time::timeout(LINGER_TIME, drained).await;
    }
}

/// Waits for an event that the client's request needs, such as the end of a load, or until the
/// connection is killed. Meanwhile, the client does not count as idle.
async fn wait_for_request<T>(client: &Client, engine: &Engine, part: impl Future<Output = T>) -> Result<T, End> {
    client.is_waiting.store(true, Relaxed);
    let done = unless_killed(client, part).await?;
    client.last_active_at.store(engine.node().clock.unix_millis(), Relaxed);
    // Publishes the time above. Otherwise the client could count as idle since its request arrived.
    client.is_waiting.store(false, Release);
    Ok(done)
}
