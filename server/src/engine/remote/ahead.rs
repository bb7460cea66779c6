//! Requests of a pipeline that other nodes must run. They are sent to these owners before their
//! turn, so that all of them are under way at the same time.
//!
//! Replicas of this node answer their reads at that moment, too. The replies are written in the
//! order of the requests. A request for keys of this node waits for its turn. At the first request
//! that can neither run here nor be forwarded to one owner, sending ahead stops, because later
//! requests might overtake it.

use bytes::Buf;
use forebay_cluster::peer::CallError;
use forebay_cluster::state::Incarnation;
use forebay_resp::Reply;

use super::forward;
use super::forward::ForwardOutcome;
use crate::command::call::command::Command;
use crate::command::session::ahead::{Ahead, Bundle, BundleState, RequestState, SentTransaction};

/// The engine's next step for a request.
pub(in crate::engine) enum Next {
    /// Run the request, because its turn has come.
    Run,
    /// Wait: the owner has not answered its bundle yet.
    Wait,
    /// Update only the session and the statistics. The request has run, and its reply was already
    /// added to the client's replies. `by` is `None` for this node. `failed` is true for an error
    /// reply.
    Replied { by: Option<Incarnation>, failed: bool },
    /// Handle this outcome: a reply that was not added to the client's replies yet, or the reason
    /// why there is none. The request was sent to this node.
    Ended(ForwardOutcome, Incarnation),
    /// Nothing is left to do: the command's transaction was sent, and the client has `QUEUED`.
    Queued,
    /// Answer EXEC with the outcome of its transaction at this node.
    Executed(SentTransaction, ForwardOutcome, Incarnation),
}

/// Returns the engine's next step for the next request. Removes the request, unless it has to
/// wait.
pub(in crate::engine) fn next(
    ahead: &mut Ahead,
    command: &Command,
    epoch: impl Fn() -> u64,
    reply: &mut Reply,
) -> Next {
    let bundle = match ahead.order.pop_front() {
        None | Some(RequestState::Local) => return Next::Run,
        Some(RequestState::Read(length)) => {
            move_reply(&mut ahead.read, length, reply);
            return Next::Replied { by: None, failed: false };
        }
        Some(RequestState::Multi) => {
            reply.ok();
            return Next::Replied { by: None, failed: false };
        }
        Some(RequestState::Queued) => {
            reply.raw(crate::engine::commands::transaction::QUEUED);
            return Next::Queued;
        }
        Some(RequestState::Exec(sent)) => return next_of_exec(ahead, sent, command, epoch),
        Some(RequestState::Sent(bundle)) => bundle,
    };
    let Bundle { to, state } = &mut ahead.bundles[bundle];
    let by = *to;
    match state {
        BundleState::Waiting(_) => {
            ahead.order.push_front(RequestState::Sent(bundle));
            Next::Wait
        }
        BundleState::Failed(error) => Next::Ended(forward::unanswered(error, command, epoch()), by),
        BundleState::Answered(answers) => {
            if let Some(failed) = forward::take_plain(answers, reply) {
                return Next::Replied { by: Some(by), failed };
            }
            // An unreadable answer does not show which requests were run.
            let broken = || forward::unanswered(&CallError::Broken, command, epoch());
            Next::Ended(forward::take(answers).unwrap_or_else(broken), by)
        }
    }
}

fn next_of_exec(ahead: &mut Ahead, exec: SentTransaction, command: &Command, epoch: impl Fn() -> u64) -> Next {
    let Bundle { to, state } = &mut ahead.bundles[exec.bundle];
    let outcome = match state {
        BundleState::Waiting(_) => {
            ahead.order.push_front(RequestState::Exec(exec));
            return Next::Wait;
        }
        BundleState::Failed(error) => forward::unanswered(error, command, epoch()),
        BundleState::Answered(answers) => forward::take(answers).unwrap_or(ForwardOutcome::Uncertain),
    };
    Next::Executed(exec, outcome, *to)
}

/// Moves the first `length` bytes of `from` to the end of `to`.
fn move_reply(from: &mut Reply, length: usize, to: &mut Reply) {
    match from.chunk().get(..length).filter(|_| length < forward::SHARE_FROM) {
        Some(whole) => {
            to.raw(whole);
            from.advance(length);
        }
        None => forward::conclude(to, from.copy_to_bytes(length)),
    }
}
