//! Runs the requests that a connection has decoded, as many together as possible.

use forebay_resp::{Args, Mark, Reply};
use tracing::debug;

use super::connection::End;
use crate::command::session::{Replies, Session};
use crate::engine::{BatchKeys, Engine, Requests, Step, Wait};
use crate::redis::clients::Order;

/// Replies are written when they reach this many bytes, even if requests of the batch are still
/// unanswered.
const FLUSH_BYTES: usize = 256 * 1024;

/// The state after some of the decoded requests have run.
pub(super) enum Progress {
    /// All requests that were prepared together are done.
    Done,
    /// There are enough replies to write them now.
    Flush,
    /// The next request waits; its reply begins at the mark.
    Wait(Wait, Mark),
}

/// Prepares requests together and runs them, until one has to wait or the connection has other
/// work. Returns the number of requests that are done.
#[inline]
pub(super) fn run_batch<'r>(
    engine: &'r Engine,
    session: &mut Session,
    requests: impl Iterator<Item = Args<'r>>,
    reply: &mut Reply,
) -> (usize, Result<Progress, End>) {
    let (mut prepared, mut keys) = (Requests::new(), BatchKeys::new());
    let mut batch = engine.batch(&mut prepared, &mut keys);
    for args in requests {
        if !batch.add(session, args) {
            break;
        }
    }
    batch.prefetch(session);
    let few_bytes = engine.node().settings.output_limits.allowed().min(FLUSH_BYTES - 1);
    let mut clock = engine.node().clock.instant();
    for at in 0..batch.count() {
        let mark = reply.mark();
        let step = batch.begin(at, session, reply, &mut clock);
        if let Step::Wait(wait) = step {
            return (at, Ok(Progress::Wait(wait, mark)));
        }
        let is_plain = matches!(step, Step::Done) && session.replies == Replies::On;
        if is_plain && reply.len() <= few_bytes && session.client.is_undisturbed() {
            continue;
        }
        match after_request(session, engine, reply, mark, matches!(step, Step::Close)) {
            Ok(Progress::Done) => {}
            stop => return (at + 1, stop),
        }
    }
    (batch.count(), Ok(Progress::Done))
}

/// Finishes a request whose reply begins at `mark`, and decides whether the next request can run at
/// once.
#[cold]
pub(super) fn after_request(
    session: &mut Session,
    engine: &Engine,
    reply: &mut Reply,
    mark: Mark,
    closes: bool,
) -> Result<Progress, End> {
    if !session.sends_reply() {
        reply.rewind(mark);
    }
    let unsent = reply.len();
    if engine.node().settings.output_limits.forbid(unsent) {
        debug!(id = session.client.id, unsent, "a client exceeded client-output-buffer-limit");
        reply.clear();
        return Err(End::Unanswered);
    }
    if closes || session.client.ordered() == Order::Kill {
        return Err(End::InOrder);
    }
    // While requests are under way to other nodes, messages for the client wait. A reply to such a
    // request may have a value from before the change that a message announces. So the reply must
    // come first.
    if session.client.has_pushes() && session.ahead.is_none() {
        session.write_pushes(engine.node().member(), reply);
    }
    Ok(if unsent >= FLUSH_BYTES || session.is_unsure { Progress::Flush } else { Progress::Done })
}
