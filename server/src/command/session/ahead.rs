//! Requests of a pipeline that were sent to other nodes before their turn. The engine decides which
//! requests are sent, and reads the answers ([`crate::engine`]).

use std::collections::VecDeque;

use bytes::Bytes;
use forebay_cluster::peer::{CallError, PeerCall};
use forebay_cluster::state::Incarnation;
use forebay_resp::Reply;

use crate::command::session::transaction::Transaction;

/// The states of the next requests, in order, and the bundles that were sent for them. A bundle has
/// the requests that were sent to one owner together.
#[derive(Default)]
pub(crate) struct Ahead {
    pub(crate) order: VecDeque<RequestState>,
    pub(crate) bundles: Vec<Bundle>,
    /// The replies of [`RequestState::Read`], in order.
    pub(crate) read: Reply,
}

/// The state of a request.
pub(crate) enum RequestState {
    /// The request was not sent, and runs here when its turn comes.
    Local,
    /// The request was sent, in the bundle with this index.
    Sent(usize),
    /// A replica of this node has answered the request, with a reply of this length.
    Read(usize),
    /// The MULTI of a transaction that was sent. The session does not begin to queue.
    Multi,
    /// A command of such a transaction.
    Queued,
    /// Its EXEC.
    Exec(SentTransaction),
}

/// A transaction that was sent as one request.
pub(crate) struct SentTransaction {
    pub(crate) bundle: usize,
    /// True if none of its commands may write.
    pub(crate) only_reads: bool,
    /// For the statistics, and for a second attempt.
    pub(crate) transaction: Box<Transaction>,
}

pub(crate) struct Bundle {
    pub(crate) to: Incarnation,
    pub(crate) state: BundleState,
}

pub(crate) enum BundleState {
    Waiting(PeerCall),
    Answered(Bytes),
    Failed(CallError),
}

impl Ahead {
    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// True if the request at this index has run, or was sent.
    pub(crate) fn is_sent(&self, at: usize) -> bool {
        !matches!(self.order.get(at), None | Some(RequestState::Local))
    }

    /// Adds the next bundle. `call` is `None` if the bundle could not be sent, because this node
    /// has no cluster.
    pub(crate) fn add_bundle(&mut self, call: Option<PeerCall>, to: Incarnation) {
        let alone = || BundleState::Failed(CallError::Unreachable("this node has no cluster".to_owned()));
        self.bundles.push(Bundle { to, state: call.map_or_else(alone, BundleState::Waiting) });
    }

    /// The bytes of the replies that wait for their turn.
    pub(crate) fn held_bytes(&self) -> usize {
        let bytes =
            |bundle: &Bundle| if let BundleState::Answered(answers) = &bundle.state { answers.len() } else { 0 };
        self.read.len() + self.bundles.iter().map(bytes).sum::<usize>()
    }

    /// True if any bundle is still unanswered.
    pub(crate) fn has_awaited(&self) -> bool {
        self.bundles.iter().any(|bundle| matches!(bundle.state, BundleState::Waiting(_)))
    }

    /// Waits until all owners have answered. After each wait, the remaining requests are prepared
    /// again, so one wait for all bundles is cheaper than a wait for each. A slow owner therefore
    /// also delays the local requests before its own ones, whose replies would wait anyway.
    pub(crate) async fn answered(&mut self) {
        for Bundle { state, .. } in &mut self.bundles {
            if let BundleState::Waiting(call) = state {
                *state = match call.await {
                    Ok(answers) => BundleState::Answered(answers),
                    Err(error) => BundleState::Failed(error),
                };
            }
        }
    }
}
