//! Checks the server and the tables while the stream runs.
//!
//! Each change of the database adds to its log, and the stream reports the end of the log. So the
//! feed sends no query while the stream stands still, and an idle database stays idle.

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_origin::internals::SessionError;
use forebay_origin::{Feed, Snapshot};

use super::barrier;
use super::continuity::Missed;
use super::follow::Follower;
use super::pump::Stream;
use super::server::Watched;
use super::slot::Slot;
use crate::catalog::tables::{CatalogSnapshot, Scope};
use crate::catalog::watch::{CatalogWatch, ProbeKind};
use crate::change::FeedPosition;
use crate::runtime::context::{End, FeedContext, connection_prefix, is_wanted};
use crate::runtime::open_transactions::OpenTransactions;
use crate::runtime::server_state;
use crate::runtime::server_state::ServerState;

/// The longest time between two checks of an idle server, because new settings add nothing to the
/// log. Serverless databases go to sleep after five minutes without a query.
const IDLE_CHECK: Duration = Duration::from_secs(600);

/// After this many checks at which the server withholds its log, the feed counts as failed.
const WITHHELD_CHECKS: u32 = 5;

/// The least WAL by which [`Follower::renew_stream`] advances, because it pauses the feed: one
/// segment.
const ADVANCE_BY: u64 = 16 << 20;

/// After this time, the slot advances even by less than [`ADVANCE_BY`], so that Postgres can
/// vacuum its catalog.
const ADVANCE_EVERY: Duration = Duration::from_secs(60);

/// The stream runs this many times as long as the last [`Follower::renew_stream`] has paused it.
const RUN_PER_PAUSE: u32 = 50;

/// The bytes of a page of the log.
const PAGE: u64 = 8192;

/// The results of the last check.
pub(super) struct Checks {
    pub(super) catalog: CatalogWatch,
    watched: Watched,
    /// The position that the stream had reached. `None` before the first check.
    read: Option<FeedPosition>,
    at: Instant,
    has_writers: bool,
    /// True if `REPLICA IDENTITY FULL` has begun to pay for a table.
    pub(super) needs_old_rows: bool,
    /// The number of checks in a row at which the server had log that it did not send.
    withheld: u32,
    /// The end of the last [`Follower::renew_stream`], and its duration.
    advanced: (Instant, Duration),
}

impl Checks {
    pub(super) fn new(catalog: &CatalogSnapshot, watched: Watched, context: &FeedContext) -> Checks {
        let (catalog, at) = (CatalogWatch::new(catalog, context), Instant::now());
        Checks {
            catalog,
            watched,
            read: None,
            at,
            has_writers: false,
            needs_old_rows: false,
            withheld: 0,
            advanced: (at, Duration::ZERO),
        }
    }

    pub(super) fn clock_lag(&self) -> Duration {
        self.watched.clock_lag
    }

    pub(super) fn end_of_log(&self) -> FeedPosition {
        self.watched.end
    }
}

impl Follower {
    /// True if the feed must not confirm positions in its stream. The server would take it for a
    /// synchronous standby: commits would wait for the feed, and not for the real standby.
    pub(super) fn must_not_confirm(&self, stream: &Stream) -> bool {
        stream.checks.watched.may_wait_for(&connection_prefix(&self.context.config.name))
    }

    /// Checks the server and the tables, if they can have changed.
    pub(super) async fn check(&mut self, stream: &mut Stream) -> Result<(), End> {
        if !self.is_check_due(stream) {
            return Ok(());
        }
        let read = stream.progress.read();
        let (began, Watched { end: former_end, other_readers, .. }) = (Instant::now(), stream.checks.watched.clone());
        stream.checks.watched = self.check_server(&mut stream.control).await?;
        let end = stream.checks.watched.end;
        // The server writes whole pages, and may keep the rest of a record until the next commit.
        if end == former_end && read < end && stream.checks.read == Some(read) && end.at().is_multiple_of(PAGE) {
            self.context.ask(barrier::flush(&mut stream.control)).await?;
        }
        let ServerState { snapshot, has_writers } = self.context.ask(server_state::ask(&mut stream.control)).await?;
        self.note_withheld(stream);
        (stream.checks.read, stream.checks.at, stream.checks.has_writers) = (Some(read), Instant::now(), has_writers);
        stream.transactions.set_recent_xid(snapshot.xmax());
        self.check_catalog(stream, &snapshot, ProbeKind::Plain).await?;
        // A new slot changes no catalog row, but decides which tables may have `FULL`.
        if std::mem::take(&mut stream.checks.needs_old_rows) || stream.checks.watched.other_readers != other_readers {
            self.refresh_groups(stream, Scope::AllGroups).await?;
        }
        if let Some(gap) = OpenTransactions::advance(&mut self.open_transactions, snapshot) {
            self.report_gap(gap);
        }
        stream.marks.add(began, end);
        if stream.transactions.has_too_many_tables() {
            return Err(SessionError::Unreachable(
                "the stream has described too many tables and is restarted".to_owned(),
            )
            .into());
        }
        Ok(())
    }

    /// Looks up the tables again if a transaction that the snapshot `now` sees has altered them.
    pub(super) async fn check_catalog(
        &mut self,
        stream: &mut Stream,
        now: &Snapshot,
        kind: ProbeKind,
    ) -> Result<(), End> {
        let is_due = stream.checks.catalog.is_due_by(&mut stream.control, now, kind);
        if self.context.ask(is_due).await? {
            self.refresh_groups(stream, Scope::AllGroups).await?;
        }
        Ok(())
    }

    /// False if the last check has found nothing under way, and the log has not grown since. A
    /// commit can become visible long after the stream has passed it, so open transactions count.
    pub(super) fn is_check_due(&self, stream: &Stream) -> bool {
        let (checks, read) = (&stream.checks, stream.progress.read());
        let is_behind = stream.progress.reported() < read || stream.has_pending() || stream.transactions.is_open();
        let is_waiting = checks.has_writers || checks.catalog.needs_check() || self.open_transactions.is_some();
        let may_have_grown =
            checks.read != Some(read) || checks.watched.waits_for_standbys || read < checks.watched.end;
        may_have_grown || is_behind || is_waiting || checks.at.elapsed() >= IDLE_CHECK
    }

    /// Shows in the feed's status that the server withholds its log, because a standby is down.
    fn note_withheld(&mut self, stream: &mut Stream) {
        let (read, is_waiting) = (stream.progress.read(), !stream.has_pending() && !stream.transactions.is_open());
        let checks = &mut stream.checks;
        let stands_still = is_waiting && checks.read == Some(read) && checks.watched.end > read;
        let was_failed = checks.withheld >= WITHHELD_CHECKS;
        checks.withheld = if stands_still && checks.watched.waits_for_standbys { checks.withheld + 1 } else { 0 };
        if checks.withheld == WITHHELD_CHECKS {
            let error = "the database withholds changes until the standbys of synchronized_standby_slots have them: \
                         start these standbys, or take them out of the setting";
            tracing::warn!(error, "the change feed receives no changes");
            self.context.health.update(|status| status.fail(error.into()));
        } else if was_failed && checks.withheld == 0 {
            self.context.follows();
        }
    }

    /// Applies new groups, and checks the tables, which may have been altered.
    pub(super) async fn refresh_groups(&mut self, stream: &mut Stream, scope: Scope) -> Result<(), End> {
        let groups = Arc::clone(&self.context.groups.borrow_and_update());
        if !is_wanted(&groups, Feed::Wal) {
            // The stream ends here, because a slot can only be dropped when it has no reader.
            return Err(self.context.end_unwanted());
        }
        let catalog = self.prepare(&mut stream.control, &groups, scope).await?;
        if let Some(missed) = self.discarded.take() {
            return Err(End::Lost(missed.reason));
        }
        self.has_new_memory |=
            stream.checks.catalog.carry_over(&mut stream.control, &catalog, &mut self.checkpoint).await;
        stream.checks.catalog.note_catalog(&catalog);
        stream.transactions.map(catalog.mapping.clone(), catalog.facts.clone());
        self.checkpoint.uncover(|group| !catalog.covered.contains_key(group));
        if !self.checkpoint.lacks(&catalog.covered).is_empty() {
            // The publication now has all tables of these groups, so the feed receives their
            // changes from here on.
            self.report_missed(&mut stream.control, &catalog, Missed::further_tables()).await?;
        }
        // Drops former slots that were still in use at the last attempt.
        Slot::drop_all(&mut stream.control, &self.context.config.name, &self.checkpoint.slot).await?;
        Ok(())
    }

    /// Confirms positions by a query, if the stream must not confirm them. Postgres allows this only
    /// while no connection reads from the slot. So the stream ends between two transactions, and
    /// starts again at the same position. It also does so to change the kind of its slot.
    pub(super) async fn renew_stream(&mut self, stream: &mut Stream) -> Result<(), End> {
        let advance_to = self.reported.filter(|reported| self.is_advance_due(stream, *reported));
        let was_temporary = self.is_temporary;
        let is_temporary = self.needs_temporary_slot(stream.checks.watched.is_log_unlimited);
        if advance_to.is_none() && is_temporary == was_temporary || stream.transactions.is_open() {
            return Ok(());
        }
        let began = Instant::now();
        self.is_temporary = is_temporary;
        // A session cannot start a second stream, so a temporary slot moves to the next one as a
        // copy.
        stream.session = if is_temporary || was_temporary {
            let (session, copy) = self.copy_slot(&mut stream.control).await?;
            self.context.ask(stream.session.close()).await?;
            self.switch_to(&mut stream.control, copy).await?;
            session
        } else {
            self.context.ask(stream.session.close()).await?;
            self.take_slot(&mut stream.control).await?
        };
        stream.held = is_temporary.then(|| self.context.config.temporary_slots.hold());
        if let Some(position) = advance_to {
            self.context.ask(Slot::advance(&mut stream.session, &self.checkpoint.slot, position)).await?;
        }
        self.start_stream(&mut stream.session, stream.progress.read()).await?;
        stream.checks.watched = self.check_server(&mut stream.control).await?;
        stream.checks.advanced = (Instant::now(), began.elapsed());
        Ok(())
    }

    fn is_advance_due(&self, stream: &Stream, reported: FeedPosition) -> bool {
        let Checks { watched, advanced: (at, pause), .. } = &stream.checks;
        let (step, limit) = (reported.at().saturating_sub(watched.confirmed.at()), self.context.config.max_retained);
        let is_worth = step >= ADVANCE_BY || (step > 0 && at.elapsed() >= ADVANCE_EVERY);
        let is_due = step > limit / 4 || (is_worth && at.elapsed() >= *pause * RUN_PER_PAUSE);
        is_due && self.must_not_confirm(stream)
    }
}
