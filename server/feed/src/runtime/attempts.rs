//! Follows a source of changes, and tries again after each failure.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_origin::Feed;
use forebay_origin::internals::SessionError;
use futures_util::FutureExt;

use super::context::{End, FeedContext, is_wanted};
use super::verifier::MOVED;
use crate::change::FeedEvent;
use crate::status::FeedState;

/// A source of changes, followed while its feed is open.
pub(crate) trait Source {
    /// The time that it gets to clean up at a former primary.
    const TIME_TO_LEAVE: Duration = Duration::ZERO;

    /// Its feed, if a pause ends its attempt at once. A feed that starts keeps one session open
    /// while it opens the next, and `DROP DATABASE` would wait for the first and block the second.
    const PAUSES_AS: Option<Feed> = None;

    /// The context that sends the feed's events.
    fn context(&mut self) -> &mut FeedContext;

    /// Follows the source. Returns only when this ends, with the reason.
    fn follow(&mut self) -> impl Future<Output = Result<!, End>> + Send;

    /// Called when the connection was lost or could not be opened, when the server refused a
    /// request, or when an administrator has to solve a problem first.
    fn failed(&mut self, error: &SessionError);

    /// Called when the feed has to start again, because changes may have been missed.
    fn lost(&mut self, reason: String) {
        tracing::info!(reason, "the change feed starts again");
    }
}

/// Follows the source until the feed is closed, with a pause after each attempt.
pub(crate) async fn follow_until_closed<S: Source>(mut source: S) {
    loop {
        let paused = next_pause(source.context(), S::PAUSES_AS);
        let FeedContext { closing, verifier, queue, config, .. } = source.context();
        let (closing, verifier, queue, sends_marks) =
            (closing.clone(), Arc::clone(verifier), queue.clone(), config.sends_marks);
        let slots = config.temporary_slots.clone();
        let moved = async {
            let proven_at = verifier.moved().await;
            // The later marks were about the former server.
            if sends_marks && let Ok(room) = queue.room_for(0).await {
                room.send(FeedEvent::Mark(proven_at));
            }
            tokio::time::sleep(S::TIME_TO_LEAVE).await;
        };
        let end = tokio::select! {
            () = closing.cancelled().then(|()| slots.handed_over()) => End::Closed,
            Err(end) = source.follow() => end,
            () = moved => End::Moved,
            Some(()) = paused => End::Paused,
        };
        let has_other_server = verifier.has_other_server();
        verifier.leave();
        match end {
            End::Closed => return,
            End::Failed(error) => source.failed(&error),
            End::Lost(reason) => source.lost(reason),
            End::Paused => continue,
            End::Moved => {
                let reason = if has_other_server { MOVED } else { "new connections differ from the open ones" };
                tracing::warn!("the change feed connects again, because {reason}");
                source.context().health.update(|status| status.state = FeedState::Starting);
            }
        }
        if source.context().pause().await.is_err() {
            return;
        }
    }
}

/// Resolves when the feed goes from running to paused, or with `None` if it never will.
fn next_pause(context: &FeedContext, feed: Option<Feed>) -> impl Future<Output = Option<()>> + use<> {
    let (mut groups, flag) = (context.groups.clone(), Arc::clone(&context.config.is_paused));
    async move {
        let feed = feed?;
        for is_paused in [false, true] {
            groups.wait_for(|groups| (flag.load(Relaxed) && !is_wanted(groups, feed)) == is_paused).await.ok()?;
        }
        Some(())
    }
}
