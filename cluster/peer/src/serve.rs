//! The server side of connections between nodes: passes requests of other nodes to the handler.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use forebay_proto::peer::peer_server::{Peer, PeerServer};
use forebay_proto::peer::{Batch, Frame};
use forebay_slots::NodeNumber;
use futures_util::Stream;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};
use tracing::{debug, error};

use super::access::Credentials;
use super::batch::Calls;
use super::hello::Hello;
use super::queue::{Batches, Queue};
use super::stream::{self, FRAMES, PeerStream};
use super::{MAX_CALL, MAX_MESSAGE};

/// The part of a node that handles requests and streams of other nodes.
pub trait PeerHandler: Send + Sync + 'static {
    /// Runs a request that the caller routed by the topology of `epoch`, and answers it now or
    /// later. Must not block. The requests of one stream arrive in order. A caller may have several
    /// streams.
    fn serve(&self, caller: &Caller, epoch: u64, request: Bytes, answer: Answer);

    /// Handles a replication stream that another node has opened. Must not block.
    ///
    /// # Errors
    /// When the node refuses the stream. The text of the error is sent to the other node.
    fn stream(&self, caller: &Caller, stream: PeerStream) -> Result<(), String>;
}

/// The node or frontend that has opened a stream.
pub struct Caller {
    /// `None` for a frontend, because it is not a member.
    pub number: Option<NodeNumber>,
    pub credentials: Credentials,
}

/// Sends the reply to one request.
pub struct Answer {
    number: u64,
    queue: Arc<Queue>,
}

/// Tells whether a caller is still connected.
#[derive(Clone)]
pub struct CallerStream(Arc<Queue>);

/// How often [`CallerStream::ended`] looks at the connection.
const LOOK_AT_CALLER: Duration = Duration::from_millis(50);

impl Answer {
    /// Returns soon after the caller has disconnected.
    pub async fn caller_has_gone(&self) {
        self.stream().ended().await;
    }

    /// The stream by which the request has come.
    pub fn stream(&self) -> CallerStream {
        CallerStream(Arc::clone(&self.queue))
    }

    /// Sends the reply, of at most [`MAX_CALL`] bytes. A larger reply is replaced by an empty one.
    /// If the caller has disconnected, the reply is lost.
    #[inline]
    pub fn send(self, content: &[u8]) {
        let content = if content.len() > MAX_CALL { too_large(content.len()) } else { content };
        let _gone = self.queue.push_anyway(self.number, content);
    }

    /// As [`Self::send`], with the parts of a large reply, which are not copied.
    pub fn send_parts(self, parts: Vec<Bytes>) {
        let length = parts.iter().map(Bytes::len).sum();
        let parts = if length > MAX_CALL { vec![Bytes::from_static(too_large(length))] } else { parts };
        let _gone = self.queue.push_parts_anyway(self.number, parts);
    }
}

impl CallerStream {
    pub fn has_ended(&self) -> bool {
        self.0.is_closed()
    }

    /// Returns soon after the caller has disconnected.
    pub async fn ended(&self) {
        while !self.has_ended() {
            tokio::time::sleep(LOOK_AT_CALLER).await;
        }
    }
}

#[cold]
fn too_large(bytes: usize) -> &'static [u8] {
    error!(bytes, limit = MAX_CALL, "a reply to another node is too large and was not sent");
    &[]
}

/// The Peer service of a node.
pub struct PeerService<H> {
    handler: Arc<H>,
    hello: Arc<Mutex<Option<Hello>>>,
}

impl<H: PeerHandler> PeerService<H> {
    /// Creates a service that passes requests to `handler`. It refuses all callers until
    /// [`Self::introduction`] has set this node's identity.
    pub fn new(handler: Arc<H>) -> Self {
        PeerService { handler, hello: Arc::default() }
    }

    /// Returns a function that sets this node's identity.
    pub fn introduction(&self) -> impl Fn(Hello) + Send + Sync + 'static {
        let hello = Arc::clone(&self.hello);
        move |own| *hello.lock() = Some(own)
    }

    /// The service for a gRPC server.
    pub fn into_server(self) -> PeerServer<impl Peer> {
        PeerServer::new(self).max_decoding_message_size(MAX_MESSAGE).max_encoding_message_size(MAX_MESSAGE)
    }

    fn caller<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        let own = *self.hello.lock();
        let Hello { number, .. } = Hello::read(request.metadata(), own.as_ref())?;
        Ok(Caller { number, credentials: Credentials::of(request)? })
    }
}

type Out<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl<H: PeerHandler> Peer for PeerService<H> {
    type ServeStream = Out<Batch>;
    type FeedStream = Out<Frame>;

    async fn serve(&self, request: Request<Streaming<Batch>>) -> Result<Response<Self::ServeStream>, Status> {
        let caller = self.caller(&request)?;
        let queue = Arc::new(Queue::default());
        let answers = Batches::new(Arc::clone(&queue), into_answer as fn(Bytes) -> Result<Batch, Status>);
        let requests = request.into_inner();
        let (handler, calls) = (Arc::clone(&self.handler), Calls::default());
        Ok(Response::new(Box::pin(Serving { handler, caller, requests, calls, queue, answers })))
    }

    async fn feed(&self, request: Request<Streaming<Frame>>) -> Result<Response<Self::FeedStream>, Status> {
        use futures_util::StreamExt as _;
        let caller = self.caller(&request)?;
        let (outgoing, frames) = mpsc::channel(FRAMES);
        let (sender, incoming) = mpsc::channel(FRAMES);
        self.handler.stream(&caller, PeerStream { outgoing, incoming }).map_err(Status::failed_precondition)?;
        stream::start_receiving(request.into_inner(), sender, caller.number);
        Ok(Response::new(Box::pin(stream::outgoing(frames).map(Ok))))
    }
}

/// The requests of one stream and the replies to them. The connection's own task runs the requests,
/// whenever it polls for replies. So a request that can be answered at once wakes no other task or
/// thread.
struct Serving<H> {
    handler: Arc<H>,
    caller: Caller,
    requests: Streaming<Batch>,
    calls: Calls,
    queue: Arc<Queue>,
    answers: Batches<fn(Bytes) -> Result<Batch, Status>>,
}

impl<H: PeerHandler> Serving<H> {
    fn run(&mut self, Batch { epoch, mut content }: Batch) -> Result<(), Status> {
        while let Some((number, request)) = self.calls.next(&mut content)? {
            self.handler.serve(&self.caller, epoch, request, Answer { number, queue: Arc::clone(&self.queue) });
        }
        Ok(())
    }
}

impl<H: PeerHandler> Stream for Serving<H> {
    type Item = Result<Batch, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            // No further requests are read from a caller that does not read its replies.
            let has_run = self.queue.has_room()
                && {
                    let batch = match Pin::new(&mut self.requests).poll_next(context) {
                        Poll::Ready(Some(batch)) => Some(batch.and_then(|batch| self.run(batch))),
                        Poll::Ready(None) => return Poll::Ready(None),
                        Poll::Pending => None,
                    };
                    if let Some(Err(status)) = &batch {
                        debug!(caller = ?self.caller.number, reason = status.message(), "the requests of another node have ended");
                        return Poll::Ready(None);
                    }
                    batch.is_some()
                };
            // Returns the replies that are ready. If the queue is full, the requests were not
            // polled, but then replies are ready. So `Pending` is returned only after requests and
            // replies were polled, and a new one of either kind wakes the task.
            match Pin::new(&mut self.answers).poll_next(context) {
                Poll::Pending if has_run => {}
                answers => return answers,
            }
        }
    }
}

impl<H> Drop for Serving<H> {
    fn drop(&mut self) {
        self.queue.close();
    }
}

fn into_answer(content: Bytes) -> Result<Batch, Status> {
    Ok(Batch { epoch: 0, content })
}
