//! The link to one node: its connection, its stream of requests, and the pending calls.

use std::collections::{HashMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_platform::RandomState;
use forebay_proto::peer::Batch;
use forebay_proto::peer::peer_client::PeerClient;
use forebay_slots::NodeNumber;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::codegen::StdError;
use tonic::codegen::http::Uri;
use tonic::codegen::http::uri::InvalidUri;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use tracing::{debug, info, warn};

use super::batch::Calls;
use super::connection::Connection;
use super::counts::{CallCounts, Failures, RoundTrips, TIMED_EVERY, Traffic};
use super::hello::{CallerRefusal, Hello};
use super::queue::{Batches, Queue};
use super::stream::{self, FRAMES, PeerStream, PeerStreamError};
use super::worker::{self, WorkerThread};
use super::{MAX_CALL, MAX_MESSAGE, WINDOW};
use crate::access::Access;
use crate::connector::Connector;
use crate::refusal;

/// A reply of this many bytes waits for memory before it is read.
const LARGE_REPLY: usize = 1 << 20;

/// The most pending calls of one link.
const MAX_CALLS: usize = 100_000;

/// The time limit for opening a TCP connection. The TLS handshake that follows has the same limit.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_000);

/// A connection with an open stream is pinged when it has received nothing for this time. It is
/// closed if no reply comes within `KEEP_ALIVE_TIMEOUT`.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_secs(2);
pub(crate) const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a link waits after a failed attempt to connect. Calls fail at once during this time.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// The interval between checks for calls that have timed out. One timer serves all calls of a link.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A call times out after this many checks, which is after 30 s. The other node may have to load
/// the key from the database first, or to wait until it knows that it is the owner.
const REPLY_CHECKS: usize = 120;

/// A call times out after this many checks (1 s) if the process has had no contact with the cluster
/// for longer than that. A node that is cut off receives no replies, but its connections stay open.
/// The election of a Raft leader interrupts the contact, too, but for less than 1 s.
const CUT_OFF_CHECKS: usize = 4;

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The node did not run the request, so the call may be repeated.
    #[error("the node cannot be reached: {0}")]
    Unreachable(String),
    /// The connection ended or the call timed out before the reply came. It is unknown whether the
    /// request was carried out.
    #[error("the node did not reply before the connection ended or the request timed out")]
    Broken,
    /// Nothing was sent, because too many calls or bytes are waiting already, or the stream has
    /// just ended.
    #[error("too many requests to the node are pending already")]
    Busy,
    /// Nothing was sent, and repeating the call is useless.
    #[error("a request of {0} bytes cannot be sent to another node: the limit is {MAX_CALL}")]
    TooLarge(usize),
}

/// The pending reply to a call. The request may be carried out even if this value is dropped.
#[derive(Debug)]
pub struct PeerCall {
    answer: oneshot::Receiver<Result<Bytes, CallError>>,
}

impl Future for PeerCall {
    type Output = Result<Bytes, CallError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.answer).poll(context).map(|answer| answer.unwrap_or(Err(CallError::Broken)))
    }
}

/// The settings that all links of a process share, and this node's identity.
pub(crate) struct LinkSettings {
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) access: Access,
    pub(crate) hello: Mutex<Option<Hello>>,
    /// True while this process hears from its cluster. If false, the process is probably cut off.
    pub(crate) is_in_touch: Box<dyn Fn() -> bool + Send + Sync>,
    /// See [`Peers::pace_large_replies`](super::Peers::pace_large_replies).
    pub(crate) wait_for_room: OnceLock<Box<dyn Fn(usize) -> BoxFuture<'static, ()> + Send + Sync>>,
}

/// The link to one node.
pub(crate) struct Link {
    address: String,
    settings: Arc<LinkSettings>,
    /// True if the link belongs to a worker thread, so that no other thread makes calls on it.
    is_worker_link: bool,
    calls: Mutex<PendingCalls>,
    /// The epoch of the newest topology by which a call was routed. Each batch carries it.
    epoch: Arc<AtomicU64>,
    sent: Arc<SentTraffic>,
}

/// The messages that a link has sent. The task that sends them does not lock the link's calls.
#[derive(Default)]
struct SentTraffic {
    messages: AtomicU64,
    bytes: AtomicU64,
}

struct PendingCall {
    answer: oneshot::Sender<Result<Bytes, CallError>>,
    can_repeat: bool,
    /// The time of the call, if it is one of those that are timed.
    began: Option<Instant>,
}

#[derive(Default)]
struct PendingCalls {
    last_number: u64,
    under_way: HashMap<u64, PendingCall, RandomState>,
    /// For each of the last checks, the number of the latest call at that time. The newest check is
    /// at the end.
    checks: VecDeque<u64>,
    checks_out_of_touch: usize,
    /// The send queue, while the stream is open or being opened.
    queue: Option<Arc<Queue>>,
    /// The time of the last failed attempt to connect, and the reason. The next attempt comes after
    /// [`RECONNECT_DELAY`].
    failed: Option<(tokio::time::Instant, String)>,
    /// Calls that failed before they got a number.
    unnumbered: u64,
    failures: Failures,
    received: Traffic,
    round_trips: RoundTrips,
}

impl PendingCalls {
    /// Fails the calls that have been pending for too many checks.
    fn check(&mut self, is_in_touch: bool) {
        self.checks_out_of_touch = if is_in_touch { 0 } else { self.checks_out_of_touch + 1 };
        let limit = if self.checks_out_of_touch > CUT_OFF_CHECKS { CUT_OFF_CHECKS } else { REPLY_CHECKS };
        if let Some(late) = self.checks.len().checked_sub(limit).and_then(|index| self.checks.get(index)).copied() {
            self.fail(|number, _| number <= late);
        }
        if self.checks.len() == REPLY_CHECKS {
            self.checks.pop_front();
        }
        self.checks.push_back(self.last_number);
    }

    fn fail(&mut self, mut is_meant: impl FnMut(u64, &PendingCall) -> bool) {
        let found = self.under_way.iter().filter(|(number, call)| is_meant(**number, call));
        let found: Vec<u64> = found.map(|(number, _)| *number).collect();
        for call in found.iter().filter_map(|number| self.under_way.remove(number)) {
            call.fail(CallError::Broken, &mut self.failures);
        }
    }
}

impl PendingCall {
    fn fail(self, error: CallError, failures: &mut Failures) {
        *match error {
            CallError::Unreachable(_) => &mut failures.unreachable,
            CallError::Broken => &mut failures.broken,
            CallError::Busy => &mut failures.busy,
            CallError::TooLarge(_) => &mut failures.too_large,
        } += 1;
        let _gone = self.answer.send(Err(error));
    }
}

impl Link {
    pub(crate) fn new(address: String, settings: Arc<LinkSettings>, is_worker_link: bool) -> Link {
        Link { address, settings, is_worker_link, calls: Mutex::default(), epoch: Arc::default(), sent: Arc::default() }
    }

    /// The statistics since the link was created.
    pub(crate) fn counts(&self) -> CallCounts {
        let calls = self.calls.lock();
        CallCounts {
            calls: calls.last_number + calls.unnumbered,
            pending: calls.under_way.len() as u64,
            failures: calls.failures,
            sent: Traffic { messages: self.sent.messages.load(Relaxed), bytes: self.sent.bytes.load(Relaxed) },
            received: calls.received,
            round_trips: calls.round_trips.clone(),
        }
    }

    /// Sends a request with the next batch.
    #[inline]
    pub(crate) fn call(self: &Arc<Self>, epoch: u64, content: &[u8], can_repeat: bool) -> PeerCall {
        self.call_with(epoch, content.len(), can_repeat, |queue, number| queue.push(number, content))
    }

    pub(crate) fn call_untimed(self: &Arc<Self>, epoch: u64, content: &[u8], can_repeat: bool) -> PeerCall {
        let mut own = 0;
        let call = self.call_with(epoch, content.len(), can_repeat, |queue, number| {
            own = number;
            queue.push(number, content)
        });
        self.calls.lock().under_way.entry(own).and_modify(|pending| pending.began = None);
        call
    }

    /// Sends a large request, whose parts are not copied.
    pub(crate) fn call_parts(self: &Arc<Self>, epoch: u64, parts: Vec<Bytes>, can_repeat: bool) -> PeerCall {
        let length = parts.iter().map(Bytes::len).sum();
        self.call_with(epoch, length, can_repeat, |queue, number| queue.push_parts(number, parts))
    }

    /// Fails the pending calls that can be repeated. The others stay pending.
    pub(crate) fn give_up(&self) {
        self.calls.lock().fail(|_, call| call.can_repeat);
    }

    /// Sends a request of this length, which `push` adds to the queue.
    fn call_with(
        self: &Arc<Self>,
        epoch: u64,
        length: usize,
        can_repeat: bool,
        push: impl FnOnce(&Arc<Queue>, u64) -> bool,
    ) -> PeerCall {
        let (sender, answer) = oneshot::channel();
        self.epoch.fetch_max(epoch, Relaxed);
        if let Err((call, error)) = self.enqueue(PendingCall { answer: sender, can_repeat, began: None }, length, push)
        {
            let mut calls = self.calls.lock();
            calls.unnumbered += 1;
            call.fail(error, &mut calls.failures);
        }
        PeerCall { answer }
    }

    fn enqueue(
        self: &Arc<Self>,
        mut call: PendingCall,
        length: usize,
        push: impl FnOnce(&Arc<Queue>, u64) -> bool,
    ) -> Result<(), (PendingCall, CallError)> {
        if length > MAX_CALL {
            return Err((call, CallError::TooLarge(length)));
        }
        let mut calls = self.calls.lock();
        if let Some((at, reason)) = &calls.failed
            && at.elapsed() < RECONNECT_DELAY
        {
            return Err((call, CallError::Unreachable(reason.clone())));
        }
        if calls.under_way.len() >= MAX_CALLS {
            return Err((call, CallError::Busy));
        }
        let queue = match &calls.queue {
            Some(queue) => Arc::clone(queue),
            None => {
                let queue = Arc::new(Queue::for_requests());
                calls.queue = Some(Arc::clone(&queue));
                self.start_tasks(&queue);
                queue
            }
        };
        let number = calls.last_number + 1;
        call.began = (number % TIMED_EVERY == 1).then(Instant::now);
        // Still locked, so that the numbers within the queue are ascending, and so that the reply
        // cannot be read before the call is entered.
        if !push(&queue, number) {
            return Err((call, CallError::Busy));
        }
        calls.last_number = number;
        calls.under_way.insert(number, call);
        Ok(())
    }

    /// Starts the tasks that send the queue's content and read replies.
    fn start_tasks(self: &Arc<Self>, queue: &Arc<Queue>) {
        let (link, queue) = (Arc::clone(self), Arc::clone(queue));
        // Timeouts have a task of their own. Within the task that reads replies, their timer would
        // be polled with each reply.
        let ended = CancellationToken::new();
        let (timed, proven, end) = (Arc::clone(self), self.settings.access.password.version(), ended.clone());
        let timeouts =
            forebay_tasks::keep("peer-timeouts", move || Arc::clone(&timed).time_out_calls(proven, end.clone()));
        match worker::here().filter(|_| self.is_worker_link) {
            Some(worker) => {
                let stream_worker = Rc::clone(&worker);
                worker.spawn(Box::pin(timeouts));
                worker.spawn(Box::pin(async move {
                    let _ended = ended.drop_guard();
                    link.run_stream(&queue, link.stream_on(stream_worker, &queue)).await;
                }));
            }
            None => {
                self.settings.runtime.spawn(timeouts);
                self.settings.runtime.spawn(async move {
                    let _ended = ended.drop_guard();
                    link.run_stream(&queue, link.stream(&queue)).await;
                });
            }
        }
    }

    /// Opens the stream and reads replies until it ends.
    async fn run_stream(&self, queue: &Arc<Queue>, stream: impl Future<Output = Result<Streaming<Batch>, Status>>) {
        // A panic ends the stream as a broken connection does, and the next call opens another one.
        let ended = forebay_tasks::attempt("peer-link", self.exchange(stream)).await;
        let ended = ended.unwrap_or_else(|_| Err(Status::internal("the connection has ended with an internal error")));
        queue.close();
        let mut calls = self.calls.lock();
        calls.queue = None;
        // If the other node has refused this node, it has carried out none of the requests.
        let is_refused = matches!(&ended, Err(status) if status.code() == Code::PermissionDenied);
        let last_sent = if is_refused { 0 } else { queue.last_taken() };
        let reason = match &ended {
            Ok(()) => "the node has closed the connection".to_owned(),
            Err(status) => refusal::of(status, self.settings.access.tls.is_some()),
        };
        if last_sent == 0 {
            calls.failed = Some((tokio::time::Instant::now(), reason.clone()));
        }
        let PendingCalls { under_way, failures, .. } = &mut *calls;
        for (number, call) in under_way.drain() {
            let error = if number <= last_sent { CallError::Broken } else { CallError::Unreachable(reason.clone()) };
            call.fail(error, failures);
        }
        drop(calls);
        // A node that is starting refuses all callers for a moment.
        let is_starting = ended.is_err_and(|status| CallerRefusal::is_not_yet(&status));
        if is_refused && !is_starting {
            warn!(peer = self.address, "{reason}");
        } else {
            debug!(peer = self.address, reason, "the stream of requests to the node has ended");
        }
    }

    async fn exchange(&self, stream: impl Future<Output = Result<Streaming<Batch>, Status>>) -> Result<(), Status> {
        let answers = stream.await?;
        self.read(answers).await
    }

    /// Times out pending calls until the stream has ended. `proven` is the version of the password
    /// when the stream began. After a change, an idle stream is ended, so that the next connection
    /// proves the new password.
    async fn time_out_calls(self: Arc<Self>, proven: u64, ended: CancellationToken) {
        let mut checks = tokio::time::interval(CHECK_INTERVAL);
        while ended.run_until_cancelled(checks.tick()).await.is_some() {
            let is_in_touch = (self.settings.is_in_touch)();
            let mut calls = self.calls.lock();
            calls.check(is_in_touch);
            let is_outdated = self.settings.access.password.version() != proven && calls.under_way.is_empty();
            if let Some(queue) = calls.queue.as_ref().filter(|_| is_outdated) {
                queue.close();
            }
        }
    }

    async fn stream(&self, queue: &Arc<Queue>) -> Result<Streaming<Batch>, Status> {
        let hello = self.hello()?;
        let channel = self.channel().await.map_err(|error| refusal::unreachable(error.into()))?;
        let answers = limited(PeerClient::new(channel)).serve(hello.request(self.batches(queue))).await?.into_inner();
        info!(peer = self.address, "opened a stream of requests to the node");
        Ok(answers)
    }

    /// As [`Self::stream`], on the worker thread's own connection.
    async fn stream_on(&self, worker: Rc<dyn WorkerThread>, queue: &Arc<Queue>) -> Result<Streaming<Batch>, Status> {
        let hello = self.hello()?;
        let origin = self.origin()?;
        let connection = Connection::open(worker, &self.address, &self.settings.access).await;
        let connection = connection.map_err(refusal::unreachable)?;
        let client = PeerClient::with_origin(connection, origin);
        let answers = limited(client).serve(hello.request(self.batches(queue))).await?.into_inner();
        debug!(peer = self.address, "opened a stream of requests to the node on a worker thread's own connection");
        Ok(answers)
    }

    fn hello(&self) -> Result<Hello, Status> {
        (*self.settings.hello.lock()).ok_or_else(|| Status::unavailable("this node is not a member yet"))
    }

    fn batches(&self, queue: &Arc<Queue>) -> Batches<impl FnMut(Bytes) -> Batch + Unpin + Send + 'static> {
        let (epoch, sent) = (Arc::clone(&self.epoch), Arc::clone(&self.sent));
        Batches::new(Arc::clone(queue), move |content: Bytes| {
            sent.messages.fetch_add(1, Relaxed);
            sent.bytes.fetch_add(content.len() as u64, Relaxed);
            Batch { epoch: epoch.load(Relaxed), content }
        })
    }

    /// The address as a URI, as gRPC needs it.
    fn origin(&self) -> Result<Uri, Status> {
        let scheme = if self.settings.access.tls.is_some() { "https" } else { "http" };
        let origin = format!("{scheme}://{}", self.address).parse();
        origin.map_err(|error: InvalidUri| Status::unavailable(format!("{} is not an address: {error}", self.address)))
    }

    async fn read(&self, mut answers: Streaming<Batch>) -> Result<(), Status> {
        let mut begun = Calls::default();
        while let Some(Batch { mut content, .. }) = answers.message().await? {
            if let bytes @ LARGE_REPLY.. = begun.unallocated()
                && let Some(wait_for_room) = self.settings.wait_for_room.get()
            {
                wait_for_room(bytes).await;
                begun.allocate();
            }
            let bytes = content.len() as u64;
            // The first reply is taken before locking, so that the lock is not held while a reply
            // that arrived in parts is copied.
            let mut next = begun.next(&mut content)?;
            let mut calls = self.calls.lock();
            calls.received.messages += 1;
            calls.received.bytes += bytes;
            while let Some((number, answer)) = next {
                if let Some(call) = calls.under_way.remove(&number) {
                    if let Some(began) = call.began {
                        calls.round_trips.add(began.elapsed());
                    }
                    let _gone = call.answer.send(Ok(answer));
                }
                next = begun.next(&mut content)?;
            }
        }
        Ok(())
    }

    /// Opens a replication stream to the node.
    pub(crate) async fn open_stream(&self, to: NodeNumber) -> Result<PeerStream, PeerStreamError> {
        let hello = (*self.settings.hello.lock()).ok_or(PeerStreamError::NotYet)?;
        let origin = self.origin().map_err(|status| PeerStreamError::Unreachable(status.message().to_owned()))?;
        let connection = Connection::open_inline(&self.address, &self.settings.access).await;
        let connection = connection.map_err(|error| PeerStreamError::Unreachable(refusal::in_words(&*error)))?;
        let mut client = limited(PeerClient::with_origin(connection, origin));
        let (outgoing, frames) = mpsc::channel(FRAMES);
        let (sender, incoming) = mpsc::channel(FRAMES);
        let stream =
            client.feed(hello.request_for(to, stream::outgoing(frames))).await.map_err(|status| {
                match status.code() {
                    Code::PermissionDenied | Code::FailedPrecondition => {
                        PeerStreamError::Refused(status.message().to_owned())
                    }
                    _ => PeerStreamError::Unreachable(refusal::of(&status, self.settings.access.tls.is_some())),
                }
            })?;
        let address = self.address.clone();
        tokio::spawn(crate::inline::task(async move {
            if let Err(status) = stream::receive(stream.into_inner(), sender).await {
                debug!(peer = address, reason = status.message(), "a replication stream has ended");
            }
        }));
        Ok(PeerStream { outgoing, incoming })
    }

    async fn channel(&self) -> Result<Channel, tonic::transport::Error> {
        let connector = Connector::new(&self.address, &self.settings.access, CONNECT_TIMEOUT);
        let endpoint = connector
            .endpoint()?
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(4 * WINDOW)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT);
        endpoint.connect_with_connector(connector).await
    }
}

fn limited<C>(client: PeerClient<C>) -> PeerClient<C>
where
    C: GrpcService<Body>,
    C::Error: Into<StdError>,
    C::ResponseBody: tonic::transport::Body<Data = Bytes> + Send + 'static,
    <C::ResponseBody as tonic::transport::Body>::Error: Into<StdError> + Send,
{
    client.max_decoding_message_size(MAX_MESSAGE).max_encoding_message_size(MAX_MESSAGE)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(calls: &mut PendingCalls) -> PeerCall {
        let (sender, answer) = oneshot::channel();
        calls.last_number += 1;
        calls.under_way.insert(calls.last_number, PendingCall { answer: sender, can_repeat: false, began: None });
        PeerCall { answer }
    }

    fn has_timed_out(call: &mut PeerCall) -> bool {
        matches!(call.answer.try_recv(), Ok(Err(CallError::Broken)))
    }

    #[test]
    fn a_call_times_out_at_its_time_and_not_before() {
        let mut calls = PendingCalls::default();
        (0..7).for_each(|_| calls.check(true));
        let mut early = call(&mut calls);
        calls.check(true);
        let mut late = call(&mut calls);
        (1..REPLY_CHECKS).for_each(|_| calls.check(true));
        assert!(!has_timed_out(&mut early));
        calls.check(true);
        assert!(has_timed_out(&mut early) && !has_timed_out(&mut late));
        calls.check(true);
        assert!(has_timed_out(&mut late) && calls.under_way.is_empty());
        assert_eq!(calls.failures, Failures { broken: 2, ..Failures::default() });
    }

    #[test]
    fn calls_time_out_early_while_the_cluster_is_out_of_reach() {
        let mut calls = PendingCalls::default();
        (0..2 * REPLY_CHECKS).for_each(|_| calls.check(true));
        let mut early = call(&mut calls);
        (0..CUT_OFF_CHECKS).for_each(|_| calls.check(false));
        assert!(!has_timed_out(&mut early));
        calls.check(false);
        assert!(has_timed_out(&mut early));
        let mut after = call(&mut calls);
        calls.check(true);
        (0..CUT_OFF_CHECKS).for_each(|_| calls.check(false));
        assert!(!has_timed_out(&mut after), "contact was restored in between");
    }
}
