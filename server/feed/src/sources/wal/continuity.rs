//! Decides whether the feed can continue where it has stopped.
//!
//! A new [`Run`] of the server may lack commits that loads have seen. It lacks none if both of
//! these hold, as after a restart for maintenance or a planned switchover:
//!
//! 1. The former run has ended the stream by a clean shutdown. So the feed knows the end of its log.
//! 2. The new run begins at this end: its last checkpoint is the one of that shutdown, or its
//!    timeline branches off there.

use sqlx::Row;
use sqlx::postgres::PgConnection;

use super::follow::Follower;
use super::server::Watched;
use super::session::ReplicationSession;
use super::slot::Slot;
use crate::catalog::tables::CatalogSnapshot;
use crate::change::FeedPosition;
use crate::runtime::context::{End, FURTHER_TABLES};
use crate::runtime::history::Run;

/// The reason of a gap after another connection has confirmed changes of the slot.
pub(super) const ANOTHER_READER: &str = "another reader has used the slot";

/// The most log that a server writes at its shutdown after the end of the stream, in bytes. With
/// archiving, it skips the rest of a segment, which has 64 MB on Amazon RDS.
const WRITTEN_AT_SHUTDOWN: u64 = 65 << 20;

/// The reason why changes may have been missed.
#[derive(Debug, Clone)]
pub(super) struct Missed {
    pub(super) reason: String,
    pub(super) cause: GapCause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GapCause {
    /// Nothing has failed: see [`FURTHER_TABLES`].
    FurtherTables,
    Interruption,
    /// The database may have gone back in time. The same transaction ids may then be used again, so
    /// earlier snapshots cannot be compared with new ones.
    OtherHistory,
}

/// The positions that this feed leader has seen in the server's present run.
#[derive(Debug, Default)]
pub(super) struct Known {
    end: FeedPosition,
    confirmed: FeedPosition,
    /// The end of the log, if the server has ended the stream by a clean shutdown.
    pub(super) shut_down_at: Option<FeedPosition>,
}

impl Follower {
    /// Keeps the slot if it has missed no change, and otherwise creates another one. Notes the
    /// reason of the gap in `missed`, if there is one. `session` is the one of a temporary slot.
    pub(super) async fn choose_slot(
        &mut self,
        control: &mut PgConnection,
        catalog: &CatalogSnapshot,
        session: &mut Option<ReplicationSession>,
    ) -> Result<(), End> {
        self.compare_history(control).await?;
        let found = match self.checkpoint.slot.as_str() {
            "" => None,
            name => Slot::look_up(control, name).await?,
        };
        let useless: Option<Missed> = match (&found, self.discarded.take()) {
            (_, Some(missed)) => Some(missed),
            (None, None) if self.checkpoint.slot.is_empty() => Some("the feed starts".into()),
            (None, None) => Some("the slot was dropped".into()),
            (Some(Slot { unusable: Some(reason), .. }), None) => Some(reason.as_str().into()),
            (Some(slot), None) if self.was_used_by_another_reader(slot) => Some(ANOTHER_READER.into()),
            (Some(_), None) => None,
        };
        if let Some(missed) = useless {
            self.missed.get_or_insert(missed);
            if let Some(mut useless) = session.take() {
                self.context.ask(useless.close()).await?;
            }
            *session = self.replace_slot(control).await?;
            return Ok(());
        }
        if !self.checkpoint.lacks(&catalog.covered).is_empty() {
            self.missed.get_or_insert_with(Missed::further_tables);
        }
        Slot::drop_all(control, &self.context.config.name, &self.checkpoint.slot).await?;
        Ok(())
    }

    /// True if the slot's position is later than this feed has reported.
    pub(super) fn was_used_by_another_reader(&self, slot: &Slot) -> bool {
        self.reported.is_some_and(|reported| slot.confirmed > reported)
    }

    /// Begins anew if the database may have gone back in time.
    async fn compare_history(&mut self, control: &mut PgConnection) -> Result<(), End> {
        let (run, watched) = (Run::ask(control).await?, Watched::ask(control, &self.checkpoint.slot).await?);
        let mut session = self.open_session().await?;
        let timeline = self.context.ask(session.timeline()).await?;
        self.context.ask(session.close()).await?;
        let is_other_timeline = !self.checkpoint.timeline.is_empty() && self.checkpoint.timeline != timeline;
        let ended = self.checkpoint.run.as_ref().and_then(|former| run.ends(former));
        let reason = match is_other_timeline.then_some("another database server has taken over").or(ended) {
            Some(_) if self.continues(control, &run, &timeline).await => {
                tracing::info!("the database has started again where it was shut down, so no change was missed");
                (self.has_new_memory, self.known) = (true, Known::default());
                None
            }
            // A restored virtual machine continues its run.
            None => self.known.is_ahead_of(&watched).then_some("the database has gone back to an earlier state"),
            reason => reason,
        };
        (self.checkpoint.run, self.checkpoint.timeline) = (Some(run), timeline);
        if let Some(reason) = reason {
            self.begin_anew();
            self.missed = Some(Missed { reason: reason.to_owned(), cause: GapCause::OtherHistory });
        }
        Ok(())
    }

    /// True if the new run certainly has all commits of the former one.
    async fn continues(&self, control: &mut PgConnection, run: &Run, timeline: &str) -> bool {
        let (Some(end), Some(former)) = (self.known.shut_down_at, &self.checkpoint.run) else { return false };
        let began = if timeline != self.checkpoint.timeline {
            self.branching(timeline).await
        } else if run.recovered == former.recovered {
            shutdown_checkpoint(control).await
        } else {
            None
        };
        let is_at_end = |began: FeedPosition| (end.at()..=end.at() + WRITTEN_AT_SHUTDOWN).contains(&began.at());
        run.database == former.database && began.is_some_and(is_at_end)
    }

    /// The position at which `timeline` branches off the feed's former timeline. `None` if it does
    /// not, or if the server refuses the question.
    async fn branching(&self, timeline: &str) -> Option<FeedPosition> {
        let number = |digits: &str| u32::from_str_radix(digits, 16).ok();
        let (command, former) = (format!("TIMELINE_HISTORY {}", number(timeline)?), number(&self.checkpoint.timeline)?);
        let mut session = self.open_session().await.ok()?;
        let history = self.context.ask(session.query(&command)).await.ok()?;
        last_branching(&history, former)
    }

    async fn replace_slot(&mut self, control: &mut PgConnection) -> Result<Option<ReplicationSession>, End> {
        self.begin_anew();
        let (name, slot) = (&self.context.config.name, self.new_slot_name());
        let former = Some(std::mem::take(&mut self.checkpoint.slot)).filter(|former| !former.is_empty());
        Slot::drop_all(control, name, "").await?;
        tracing::info!(slot, former, temporary = self.is_temporary, "the change feed creates a replication slot");
        let session = self.create_slot(control, &slot).await?;
        self.checkpoint.slot = slot;
        Ok(session)
    }

    pub(super) fn new_slot_name(&self) -> String {
        format!("{}_{:08x}", self.context.config.name, rand::random::<u32>())
    }

    /// Forgets all positions, because a gap for all groups follows. The gap is reported again when
    /// all open transactions have ended, so the wait for an earlier gap's transactions ends here.
    fn begin_anew(&mut self) {
        self.checkpoint.uncover(|_| true);
        (self.reported, self.open_transactions, self.known) = (None, None, Known::default());
        self.era += u32::from(std::mem::take(&mut self.has_streamed));
    }
}

impl Known {
    pub(super) fn note(&mut self, watched: &Watched) {
        (self.end, self.confirmed) = (watched.end, watched.confirmed);
    }

    /// True if a position has gone back, which does not happen within one run.
    fn is_ahead_of(&self, watched: &Watched) -> bool {
        watched.end < self.end || (watched.kept_from.is_some() && watched.confirmed < self.confirmed)
    }
}

impl Missed {
    pub(super) fn further_tables() -> Missed {
        Missed { reason: FURTHER_TABLES.to_owned(), cause: GapCause::FurtherTables }
    }
}

impl From<String> for Missed {
    fn from(reason: String) -> Self {
        Missed { reason, cause: GapCause::Interruption }
    }
}

impl From<&str> for Missed {
    fn from(reason: &str) -> Self {
        reason.to_owned().into()
    }
}

/// The position of the server's last checkpoint, if it was written at a shutdown. Only such a
/// checkpoint has no log between its start and its record. `None` also if the server refuses the
/// question.
async fn shutdown_checkpoint(control: &mut PgConnection) -> Option<FeedPosition> {
    let sql = "SELECT checkpoint_lsn::text FROM pg_catalog.pg_control_checkpoint() WHERE checkpoint_lsn = redo_lsn";
    let row = sqlx::query(sql).fetch_optional(control).await.ok()??;
    row.try_get::<&str, _>(0).ok()?.parse().ok()
}

/// Reads the last line of a timeline's history file: the timeline before it, and the position at
/// which that one ended. `None` unless that timeline is `former`.
fn last_branching(history: &str, former: u32) -> Option<FeedPosition> {
    let mut fields = history.lines().rfind(|line| !line.trim().is_empty())?.split_whitespace();
    (fields.next()?.parse() == Ok(former)).then(|| fields.next()?.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_direct_successor_of_a_timeline_branches_off_it() {
        let history = "1\t0/3000158\tno recovery target specified\n\n2\t0/50000A0\tno recovery target specified\n";
        assert_eq!(last_branching(history, 2), Some(FeedPosition::new(0x500_00a0)));
        assert_eq!((last_branching(history, 1), last_branching("", 1)), (None, None));
    }
}
