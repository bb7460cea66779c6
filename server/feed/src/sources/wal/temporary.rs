//! Uses a temporary slot if the database does not limit the log that a slot keeps.
//!
//! **Invariant.** *No slot of a feed that is gone can fill the database's disk.*
//!
//! 1. A slot outlasts its reader only with `max_slot_wal_keep_size`. Otherwise it is temporary, and
//!    Postgres drops it when its replication connection ends.
//! 2. Only that connection can read the slot, but any other one can copy it. A copy begins at the
//!    confirmed position of its source, so it misses no change.
//! 3. A feed that is closed keeps its connection for [`HANDOVER_TIME`]. The next feed leader copies
//!    the slot before it ends the sessions of earlier terms.
//! 4. Without a source or a free slot there is no copy. The feed then creates a slot, and reports a
//!    gap.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_origin::internals::SessionError;
use sqlx::postgres::PgConnection;

use super::follow::Follower;
use super::server::is_log_unlimited;
use super::session::ReplicationSession;
use super::slot::Slot;
use crate::runtime::context::End;

/// The longest wait for the next feed leader. It needs a few round trips, and a node that shuts
/// down must not wait for long if there is none.
const HANDOVER_TIME: Duration = Duration::from_secs(5);

/// The interval of checks whether the handover is done.
const HANDOVER_POLL: Duration = Duration::from_millis(10);

/// Counts the streams of a node that have a temporary slot.
#[derive(Debug, Clone, Default)]
pub struct TemporarySlots(Arc<AtomicUsize>);

/// One of the [`TemporarySlots`], until it is dropped.
pub(super) struct HeldSlot(TemporarySlots);

impl TemporarySlots {
    pub(super) fn hold(&self) -> HeldSlot {
        self.0.fetch_add(1, Relaxed);
        HeldSlot(self.clone())
    }

    /// Waits until the next feed leader has taken the slots over, or for a few seconds.
    pub async fn handed_over(&self) {
        let gone = async {
            while self.0.load(Relaxed) > 0 {
                tokio::time::sleep(HANDOVER_POLL).await;
            }
        };
        let _late = tokio::time::timeout(HANDOVER_TIME, gone).await;
    }
}

impl Drop for HeldSlot {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Relaxed);
    }
}

impl Follower {
    /// A feed leader of an earlier release cannot copy a slot, so each handover to it would be a
    /// gap.
    pub(super) fn needs_temporary_slot(&self, is_log_unlimited: bool) -> bool {
        is_log_unlimited && self.context.config.is_upgraded.load(Relaxed)
    }

    /// Replaces the checkpoint's slot by a copy, if either of them is temporary. Returns the
    /// session in which the stream must start.
    pub(super) async fn adopt_slot(&mut self, control: &mut PgConnection) -> Result<Option<ReplicationSession>, End> {
        self.is_temporary = self.needs_temporary_slot(is_log_unlimited(control).await?);
        let slot = Slot::look_up(control, &self.checkpoint.slot).await?;
        let needs_copy = slot.is_some_and(|it| (it.is_temporary || self.is_temporary) && it.unusable.is_none());
        if !needs_copy || self.discarded.is_some() {
            return Ok(None);
        }
        match self.copy_slot(control).await {
            Ok((session, copy)) => self.switch_to(control, copy).await.map(|()| Some(session)),
            Err(SessionError::Statement { message, .. }) => {
                self.discard(format!("the slot cannot be copied: {message}").into());
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Copies the checkpoint's slot in a new session. Returns the session and the name of the copy.
    pub(super) async fn copy_slot(
        &self,
        control: &mut PgConnection,
    ) -> Result<(ReplicationSession, String), SessionError> {
        let (mut session, copy) = (self.open_session().await?, self.new_slot_name());
        self.context.ask(Slot::copy(control, &mut session, &self.checkpoint.slot, &copy, self.is_temporary)).await?;
        Ok((session, copy))
    }

    /// Drops the checkpoint's slot, and puts its copy in its place.
    pub(super) async fn switch_to(&mut self, control: &mut PgConnection, copy: String) -> Result<(), End> {
        if self.end_reader(control).await? {
            Slot::drop_named(control, &self.checkpoint.slot).await?;
        }
        (self.checkpoint.slot, self.has_new_memory) = (copy, true);
        Ok(())
    }
}

/// Keeps the slot of a closed feed until the next feed leader ends its session. The feed's task
/// sets the time limit.
pub(super) async fn await_successor(mut session: ReplicationSession, _held: HeldSlot) {
    while session.receive().await.is_ok() {}
}
