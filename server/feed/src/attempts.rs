//! Follows a source of changes, and tries again after each failure.

use std::convert::Infallible;

use forebay_origin::internals::SessionError;

use super::outlet::{End, Outlet};

/// A source of changes, followed while its feed is open.
pub(super) trait Source {
    /// The outlet that sends the feed's events.
    fn outlet(&mut self) -> &mut Outlet;

    /// Follows the source. Returns only when this ends, with the reason.
    fn follow(&mut self) -> impl Future<Output = Result<Infallible, End>> + Send;

    /// Called when the connection was lost or could not be opened, when the server refused a
    /// request, or when an administrator has to solve a problem first.
    fn failed(&mut self, error: &SessionError);

    /// Called when the feed has to start again, because changes may have been missed.
    fn lost(&mut self, reason: String) {
        tracing::info!(reason, "the change feed starts again");
    }
}

/// Follows the source until the feed is closed, with a pause after each attempt.
pub(super) async fn follow_until_closed(mut source: impl Source) {
    loop {
        let closing = source.outlet().closing.clone();
        let end = tokio::select! {
            () = closing.cancelled() => End::Closed,
            Err(end) = source.follow() => end,
        };
        match end {
            End::Closed => return,
            End::Failed(error) => source.failed(&error),
            End::Lost(reason) => source.lost(reason),
        }
        if source.outlet().pause().await.is_err() {
            return;
        }
    }
}
