//! The errors for writes that this node, or too many of their replicas, cannot store. Each check comes
//! before the write runs, so a command that gets `MISCONF` has changed nothing.

use std::sync::atomic::Ordering::Relaxed;

use forebay_store::Key;

use super::Snapshots;
use crate::replication::aof::{Fsync, LogHealth};

const TOO_FEW_DISKS: &str =
    "MISCONF Errors writing to the AOF file: fewer than --min-acks nodes of the key's slot have a disk that works";

impl Snapshots {
    /// Checks that a command may add data.
    ///
    /// # Errors
    /// The reply, if `stop-writes-on-bgsave-error` is set and the saves of `--save` fail.
    #[inline]
    pub fn check_last_save(&self) -> Result<(), String> {
        if self.core.settings.stops_writes_if_unsaved.load(Relaxed) { self.refuse_unsaved() } else { Ok(()) }
    }

    /// False if no write has to ask [`Self::check_log`].
    #[inline]
    pub fn may_hold_writes(&self) -> bool {
        self.log.as_ref().is_some_and(|log| log.may_hold_writes())
    }

    /// Checks that enough append-only logs would get a change of these keys, which this node owns.
    ///
    /// # Errors
    /// The reply, if this node's disk is bad. With `appendfsync always`, also if too many replicas' disks are.
    pub fn check_log(&self, keys: &[Key<'_>]) -> Result<(), String> {
        let Some(log) = self.active_log().filter(|log| log.may_hold_writes()) else { return Ok(()) };
        if let LogHealth::Bad { reason, .. } = log.health() {
            return Err(format!("MISCONF Errors writing to the AOF file: {reason}"));
        }
        let Some(member) = self.core.member().filter(|_| log.settings.fsync.load() == Fsync::Always) else {
            return Ok(());
        };
        let (state, needed) = (member.state(), member.replication.needed_replicas());
        let is_bad = |number| state.member(number).is_some_and(|replica| state.disk_fault(replica).is_some());
        let lacks_disks = |key: &Key<'_>| {
            let replicas = &state.slot(key.slot()).replicas;
            let bad = replicas.iter().filter(|replica| is_bad(**replica)).count();
            bad > 0 && replicas.len() - bad < needed
        };
        if keys.iter().any(lacks_disks) { Err(TOO_FEW_DISKS.to_owned()) } else { Ok(()) }
    }

    /// The reason why this node would refuse writes because of its log or its snapshot.
    pub fn disk_problem(&self) -> Option<String> {
        match self.active_log().map(|log| log.health()) {
            Some(LogHealth::Bad { reason, .. }) => Some(format!("the append-only log cannot be written: {reason}")),
            _ => self.failed_save().map(|reason| format!("no snapshot can be saved: {reason}")),
        }
    }

    #[cold]
    fn refuse_unsaved(&self) -> Result<(), String> {
        // A node without slots forwards its clients' writes to owners, whose disks may work.
        let Some(reason) = self.failed_save().filter(|_| !self.core.roles.serves_none()) else { return Ok(()) };
        Err(format!("MISCONF stop-writes-on-bgsave-error refuses writes until a snapshot is saved: {reason}"))
    }

    /// The error of the last save, if it stops writes.
    fn failed_save(&self) -> Option<String> {
        let stops = self.core.settings.stops_writes_if_unsaved.load(Relaxed) && self.interval().is_some();
        stops.then(|| self.status.borrow().error.clone())?
    }
}
