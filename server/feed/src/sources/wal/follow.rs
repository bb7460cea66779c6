//! Prepares the replication slot, starts its stream, and reconnects after errors. The module `pump`
//! reads the stream.
//!
//! If the feed may have missed changes, it reports a *gap* to the nodes, because their entries may
//! be outdated.

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_origin::internals::SessionError;
use forebay_origin::{Diagnostic, Feed};
use sqlx::postgres::PgConnection;

use super::checks::Checks;
use super::continuity::{ANOTHER_READER, GapCause, Known, Missed};
use super::progress::Progress;
use super::pump::Stream;
use super::server::Watched;
use super::session::ReplicationSession;
use super::slot::{ListedSlot, Slot, terminate};
use super::temporary::await_successor;
use super::transaction::Transactions;
use crate::catalog::tables::{CatalogSnapshot, Scope};
use crate::change::{Checkpoint, FeedPosition, Gap};
use crate::objects::footprint;
use crate::objects::usage::Usage;
use crate::runtime::address::Address;
use crate::runtime::attempts::{Source, follow_until_closed};
use crate::runtime::context::{End, FeedContext, Spared, connection_prefix, is_wanted};
use crate::runtime::open_transactions::OpenTransactions;
use crate::runtime::server_state;

/// The interval between checks of a slot that a terminated connection has not released yet.
const TAKE_OVER_STEP: Duration = Duration::from_millis(2);

/// The SQLSTATEs after which a stream cannot continue with its slot: a dropped publication or slot,
/// an invalidated slot, and a text that is invalid in its encoding or has no form in UTF-8.
const LOST: [&str; 4] = ["42704", "55000", "22021", "22P05"];

/// The task of the feed. It runs on one node, the *feed leader*. Each new feed leader has a higher
/// *term*.
pub(super) struct Follower {
    pub(super) address: Address,
    pub(super) context: FeedContext,
    pub(super) checkpoint: Checkpoint,
    /// The position that was last reported to the server for the current slot.
    pub(super) reported: Option<FeedPosition>,
    /// How often the feed has begun anew since its first stream began. Each [`FeedPosition`] that the
    /// feed sends contains it, because byte offsets may be lower after the database has gone back
    /// in time.
    pub(super) era: u32,
    pub(super) has_streamed: bool,
    /// True if the slot of the present attempt ends with its session.
    pub(super) is_temporary: bool,
    pub(super) known: Known,
    /// The reason why the slot must be replaced.
    pub(super) discarded: Option<Missed>,
    /// The reason for a gap that was found, but is not in `gap` yet.
    pub(super) missed: Option<Missed>,
    /// True if the checkpoint has changed without a gap, and was not sent yet.
    pub(super) has_new_memory: bool,
    /// A gap that is sent when there is room in the queue, even after a reconnect.
    pub(super) gap: Option<Gap>,
    /// The transactions that were open when a gap was reported. The feed may have missed changes of
    /// theirs, which become visible when they end. So the gap is reported again when one of
    /// them has ended.
    pub(super) open_transactions: Option<OpenTransactions>,
}

/// Runs until the feed is closed.
pub(super) async fn run(address: Address, context: FeedContext) {
    let checkpoint = context.config.checkpoint.clone().unwrap_or_default();
    let follower = Follower {
        address,
        context,
        checkpoint,
        reported: None,
        era: 0,
        has_streamed: false,
        is_temporary: false,
        known: Known::default(),
        discarded: None,
        missed: None,
        has_new_memory: false,
        gap: None,
        open_transactions: None,
    };
    follow_until_closed(follower).await;
}

impl Source for Follower {
    const TIME_TO_LEAVE: Duration = Duration::from_secs(1);
    const PAUSES_AS: Option<Feed> = Some(Feed::Wal);

    fn context(&mut self) -> &mut FeedContext {
        &mut self.context
    }

    async fn follow(&mut self) -> Result<!, End> {
        if self.context.is_paused(Feed::Wal) {
            self.forget_slot();
            self.context.health.update(|status| (status.retained_bytes, status.lag_bytes) = (0, 0));
            self.discarded = Some("the feed was paused".into());
            self.context.wait_until_wanted(Feed::Wal).await?;
        }
        let mut control = self.context.connect(&self.address).await?;
        self.check_term(&mut control).await?;
        self.limit_log(&mut control).await?;
        self.drop_unwanted_slot(&mut control).await?;
        Usage::of(&self.context.config.name, Feed::Wal).begin(&mut control).await?;
        let mut session = self.adopt_slot(&mut control).await?;
        self.context.end_earlier_terms(&mut control, Spared::None).await?;
        let groups = Arc::clone(&self.context.groups.borrow_and_update());
        let catalog = self.prepare(&mut control, &groups, Scope::AllGroups).await?;
        self.choose_slot(&mut control, &catalog, &mut session).await?;
        let watched = self.check_server(&mut control).await?;
        let snapshot = server_state::ask(&mut control).await?.snapshot;
        let mut transactions = Transactions::new(Arc::clone(&self.context.health), snapshot.xmax());
        if let Some(missed) = self.missed.clone() {
            self.report_missed(&mut control, &catalog, missed).await?;
            self.missed = None;
        }
        let mut session = match session {
            Some(session) => session,
            None => self.take_slot(&mut control).await?,
        };
        self.start_stream(&mut session, FeedPosition::default()).await?;
        let confirmed = self.start_position(&mut control).await?;
        let checks = Checks::new(&catalog, watched, &self.context);
        transactions.map(catalog.mapping, catalog.facts);
        (self.has_streamed, self.known.shut_down_at) = (true, None);
        self.context.follows();
        let mut stream = Stream::new(control, session, transactions, Progress::from(confirmed), checks);
        stream.held = self.is_temporary.then(|| self.context.config.temporary_slots.hold());
        let Err(end) = self.pump(&mut stream).await;
        if let (End::Closed, (session, Some(held))) = (&end, stream.into_session()) {
            await_successor(session, held).await;
        }
        Err(end)
    }

    fn failed(&mut self, error: &SessionError) {
        if let SessionError::Statement { code, message, .. } = error
            && LOST.contains(&code.as_str())
            && self.reported.is_some()
        {
            self.discard(message.as_str().into());
        }
        self.context.note_failure(error, Feed::Wal, &self.address.user);
    }

    fn lost(&mut self, reason: String) {
        self.discard(reason.into());
    }
}

impl Follower {
    /// Fails if a feed leader of a later term uses the feed.
    async fn check_term(&self, control: &mut PgConnection) -> Result<(), End> {
        let terms = Slot::connected_terms(control, &connection_prefix(&self.context.config.name)).await?;
        match terms.into_iter().max().filter(|term| *term > self.context.config.term) {
            Some(term) => Err(displaced_by(term)),
            None => Ok(()),
        }
    }

    /// Reports how much log the feed's slots keep. Drops a slot that is too far behind, or whose
    /// database has got another name. This comes first, because a slot also keeps the log while the
    /// feed cannot start.
    async fn limit_log(&mut self, control: &mut PgConnection) -> Result<(), End> {
        let mut retained = 0;
        for slot in ListedSlot::all(control).await? {
            let is_current = slot.name == self.checkpoint.slot;
            if !is_current && !slot.is_of(&self.context.config.name) {
                continue;
            }
            if !slot.is_here {
                self.take_over(control).await?;
            } else if slot.is_active || slot.unconfirmed <= self.context.config.max_retained {
                retained = retained.max(slot.retained);
                continue;
            } else if is_current {
                self.discard(self.too_much_log().into());
            }
            Slot::drop_named(control, &slot.name).await?;
            tracing::warn!(slot.name, slot.database, slot.retained, "the change feed has dropped a replication slot");
        }
        self.context.health.update(|status| status.retained_bytes = retained);
        Ok(())
    }

    fn too_much_log(&self) -> String {
        let limit = self.context.config.max_retained;
        format!("the database would have to keep more than {limit} bytes of its write-ahead log")
    }

    /// If no group needs the feed, removes its slot and publication, so that the database keeps no
    /// log for the feed. Then waits until a group needs the feed, and returns an error that starts
    /// the feed again.
    async fn drop_unwanted_slot(&mut self, control: &mut PgConnection) -> Result<(), End> {
        if is_wanted(&self.context.groups.borrow_and_update(), Feed::Wal) {
            return Ok(());
        }
        if self.context.is_paused(Feed::Wal) {
            return Err(End::Paused);
        }
        self.forget_slot();
        self.publications(control).await?;
        if !self.context.restores.may_alter(control).await?
            || !footprint::remove(control, &self.context.config.name, Feed::Wal).await?
        {
            return Err(SessionError::Unreachable("a slot that no group needs is still in use".to_owned()).into());
        }
        self.context.restores.remember(Default::default());
        self.context.health.update(|status| (status.retained_bytes, status.lag_bytes) = (0, 0));
        self.context.wait_until_wanted(Feed::Wal).await?;
        // The feed starts again with a new connection, because this one may have been idle for
        // long.
        Err(End::Lost("no group needed the feed".to_owned()))
    }

    fn forget_slot(&mut self) {
        (self.checkpoint, self.reported, self.open_transactions, self.gap) = Default::default();
    }

    pub(super) fn discard(&mut self, missed: Missed) {
        self.discarded.get_or_insert(missed);
    }

    /// Opens a replication connection.
    pub(super) async fn open_session(&self) -> Result<ReplicationSession, SessionError> {
        let name = self.context.connection_name();
        self.context.ask(ReplicationSession::connect(&self.address, &name)).await
    }

    /// Opens a replication connection, and ends the present reader of the lasting slot.
    pub(super) async fn take_slot(&self, control: &mut PgConnection) -> Result<ReplicationSession, End> {
        let session = self.open_session().await?;
        self.take_over(control).await?;
        Ok(session)
    }

    /// Starts a stream at `from`, or at the slot's confirmed position if that is later.
    pub(super) async fn start_stream(&self, session: &mut ReplicationSession, from: FeedPosition) -> Result<(), End> {
        let starting = session.start(
            &self.checkpoint.slot,
            self.checkpoint.publication.as_ref().unwrap_or(&self.context.config.name),
            from,
        );
        Ok(self.context.ask(starting).await?)
    }

    /// Takes the slot over from a feed leader of an earlier term, or from a former connection of
    /// this one. It runs right before the stream starts, so that the other connection does not come
    /// back first.
    async fn take_over(&self, control: &mut PgConnection) -> Result<(), End> {
        if self.end_reader(control).await? { Ok(()) } else { Err(slot_dropped()) }
    }

    /// Waits until no connection uses the slot. Returns false if the slot is gone.
    pub(super) async fn end_reader(&self, control: &mut PgConnection) -> Result<bool, End> {
        let deadline = Instant::now() + self.context.config.timeout;
        loop {
            let slot = Slot::look_up(control, &self.checkpoint.slot).await?;
            let (pid, used_by) = match slot {
                // A temporary slot has no name of a reader while its session ends.
                Some(Slot { is_temporary: true, active: Some((pid, used_by)), .. }) if used_by.is_empty() => {
                    (pid, self.context.connection_name())
                }
                Some(Slot { active: Some(reader), .. }) => reader,
                slot => return Ok(slot.is_some()),
            };
            self.displace(control, pid, &used_by).await?;
            if Instant::now() > deadline {
                return Err(SessionError::Unreachable("the slot stays in use by another connection".to_owned()).into());
            }
            tokio::time::sleep(TAKE_OVER_STEP).await;
        }
    }

    /// The position at which the stream has started. Another reader can advance the slot until the
    /// stream uses it, so the check of [`Self::choose_slot`] is repeated here.
    async fn start_position(&self, control: &mut PgConnection) -> Result<FeedPosition, End> {
        let slot = Slot::look_up(control, &self.checkpoint.slot).await?.ok_or_else(slot_dropped)?;
        if self.was_used_by_another_reader(&slot) {
            Err(End::Lost(ANOTHER_READER.to_owned()))
        } else {
            Ok(slot.confirmed)
        }
    }

    async fn displace(&self, control: &mut PgConnection, pid: i32, used_by: &str) -> Result<(), End> {
        let term = used_by
            .strip_prefix(&connection_prefix(&self.context.config.name))
            .and_then(|term| term.parse::<u64>().ok());
        match term {
            Some(term) if term <= self.context.config.term => Ok(terminate(control, pid).await?),
            Some(term) => Err(displaced_by(term)),
            None => {
                let diagnostic = Diagnostic::unplaced(
                    "feed",
                    format!("the slot {} is used by \"{used_by}\" (pid {pid})", self.checkpoint.slot),
                    "a slot has one reader: end the other one, or give this cluster's feed another name",
                );
                Err(self.context.refuse(diagnostic))
            }
        }
    }

    /// Reads the size of the log that the server keeps for the slot.
    ///
    /// # Errors
    /// When the slot is lost, when it is too far behind, or when the server does not answer.
    pub(super) async fn check_server(&mut self, control: &mut PgConnection) -> Result<Watched, End> {
        let asking = Watched::ask(control, &self.checkpoint.slot);
        let watched = self.context.ask(asking).await?;
        let Some(kept_from) = watched.kept_from else {
            return Err(End::Lost(
                "the database has dropped the slot, or a part of the write-ahead log that the feed had not read"
                    .to_owned(),
            ));
        };
        self.known.note(&watched);
        // An open transaction of the application holds `kept_from` back. A new slot would not help
        // then, so the limit counts from the position that the feed has confirmed.
        let confirmed = watched.confirmed.max(self.reported.unwrap_or_default());
        let [retained, lag] = [kept_from, confirmed].map(|from| watched.end.at().saturating_sub(from.at()));
        let limit = self.context.config.max_retained;
        let before = self.context.health.status().retained_bytes;
        self.context.health.update(|status| (status.retained_bytes, status.lag_bytes) = (retained, lag));
        if lag > limit {
            return Err(End::Lost(self.too_much_log()));
        }
        if retained > limit / 2 && before <= limit / 2 {
            tracing::warn!(retained, lag, limit, "the database keeps much of its write-ahead log for the change feed");
        }
        Ok(watched)
    }

    /// Reports a gap for all groups that the feed did not cover before. Call it after the feed has
    /// begun to receive all their changes.
    pub(super) async fn report_missed(
        &mut self,
        control: &mut PgConnection,
        catalog: &CatalogSnapshot,
        missed: Missed,
    ) -> Result<(), End> {
        let groups = self.checkpoint.lacks(&catalog.covered);
        let writers = self.context.ask(OpenTransactions::begin(control, &catalog.definitions, &groups)).await?;
        let now = self.context.ask(server_state::ask(control)).await?.snapshot;
        let is_expected = match missed.cause {
            GapCause::FurtherTables => true,
            GapCause::Interruption => self.checkpoint.is_new_to(&groups),
            GapCause::OtherHistory => false,
        };
        self.checkpoint.covered = catalog.covered.clone();
        self.open_transactions = OpenTransactions::joined(self.open_transactions.take(), writers);
        let after = (missed.cause != GapCause::OtherHistory).then_some(now);
        self.report_gap(Gap { groups, after, reason: missed.reason, is_expected, checkpoint: None, position: None });
        Ok(())
    }

    /// Stores a gap until there is room in the queue. The gap contains the feed's checkpoint
    /// ([`Checkpoint`]), unless the gap will be reported again when open transactions have ended.
    pub(super) fn report_gap(&mut self, gap: Gap) {
        let checkpoint = self.open_transactions.is_none().then(|| self.checkpoint.clone());
        let gap = Gap { checkpoint, ..gap };
        self.has_new_memory = false;
        self.context.count_gap();
        self.gap = Some(Gap::joined(self.gap.take(), gap));
    }
}

fn slot_dropped() -> End {
    SessionError::Unreachable("the slot was dropped".to_owned()).into()
}

fn displaced_by(term: u64) -> End {
    SessionError::Unreachable(format!("a feed leader of term {term} uses the feed")).into()
}
