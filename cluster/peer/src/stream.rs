//! Replication streams: ordered frames in both directions between the owner of slots and one of
//! their replicas.

use bytes::Bytes;
use forebay_proto::peer::Frame;
use forebay_slots::NodeNumber;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::{inline, worker};

/// The most frames that each end of a stream buffers in each direction. Further frames wait at
/// their sender.
pub(crate) const FRAMES: usize = 8;

/// One end of a replication stream. Dropping either end ends both. So does a frame of more than
/// [`MAX_CONTENT`](super::MAX_CONTENT) bytes.
#[derive(Debug)]
pub struct PeerStream {
    pub outgoing: mpsc::Sender<Bytes>,
    pub incoming: mpsc::Receiver<Bytes>,
}

/// Why no stream could be opened.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PeerStreamError {
    #[error("the node cannot be reached: {0}")]
    Unreachable(String),
    #[error("the node refuses: {0}")]
    Refused(String),
    #[error("this node is not a member of a cluster yet")]
    NotYet,
}

/// The outgoing frames of a stream, as messages.
pub(crate) type Outgoing = futures_util::stream::Map<ReceiverStream<Bytes>, fn(Bytes) -> Frame>;

pub(crate) fn outgoing(frames: mpsc::Receiver<Bytes>) -> Outgoing {
    use futures_util::StreamExt as _;
    ReceiverStream::new(frames).map(|content| Frame { content })
}

/// Starts to pass on the frames of a stream that `caller` has opened. The task runs on the thread
/// of the connection, so that a frame reaches its receiver without waking another thread.
pub(crate) fn start_receiving(stream: Streaming<Frame>, incoming: mpsc::Sender<Bytes>, caller: Option<NodeNumber>) {
    let receiving = async move {
        if let Err(status) = receive(stream, incoming).await {
            tracing::debug!(?caller, reason = status.message(), "a replication stream has ended");
        }
    };
    match worker::here() {
        Some(worker) => worker.spawn(Box::pin(receiving)),
        None => drop(tokio::spawn(receiving)),
    }
}

/// Passes incoming frames on until either side ends the stream. A receiver that is an [`inline`]
/// task may process them on this thread.
pub(crate) async fn receive(mut stream: Streaming<Frame>, incoming: mpsc::Sender<Bytes>) -> Result<(), Status> {
    let mut closed = std::pin::pin!(incoming.closed());
    loop {
        let frame = tokio::select! {
            biased;
            frame = stream.message() => frame?,
            // The receiver was dropped.
            () = &mut closed => return Ok(()),
        };
        let Some(Frame { content }) = frame else {
            return Ok(());
        };
        let Ok(place) = incoming.reserve().await else {
            return Ok(());
        };
        inline::run_now(|| place.send(content));
    }
}
