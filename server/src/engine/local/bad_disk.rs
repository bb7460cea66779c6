//! Holds back or refuses a write before it runs, while the append-only log cannot take it.
//!
//! **Invariant.** *A command that gets an error for a known bad disk has changed nothing.*
//!
//! 1. The owner checks under the locks of the keys, before each run. That includes forwarded writes,
//!    transactions, and each attempt of a blocking command.
//! 2. A script may only read, so it is refused at its first write. After that, it runs to its end.
//! 3. If the disk turns bad later, the reply is [sent](super::release), or the result counts as unknown.

use std::time::Duration;

use forebay_store::Key;

use crate::base::error::CommandError;
use crate::command::call::spec::Flags;
use crate::command::scripting;
use crate::engine::{Engine, Request, Step, Wait};
use crate::replication::aof::{AppendOnlyLog, LogHealth, LoggedKey};

/// For this long after a disk has turned bad, writes wait for their slots to move. A move takes up to four
/// seconds, and never comes if most disks hang.
const MOVE_WAIT: Duration = Duration::from_secs(5);

/// The error for a write that has waited in vain.
pub(in crate::engine) const STILL_BAD: &str = "MISCONF Errors writing to the AOF file: the disk is full or hangs";

impl Engine {
    /// Returns `None` if the write may run now.
    #[cold]
    pub(super) fn check_disk(&self, request: &Request<'_>) -> Result<Option<Step>, CommandError> {
        let (node, keys) = (&self.node, request.keys.unwrap_or_default());
        let Some(log) = node.snapshots.active_log().filter(|log| self.needs_log(log, request)) else { return Ok(None) };
        let can_move = || {
            let slot = keys.first().map_or(0, Key::slot);
            node.member().is_some_and(|member| member.state().can_leave_bad_disk(slot))
        };
        let waits = match log.health() {
            LogHealth::Works => false,
            LogHealth::Stalled => true,
            LogHealth::Bad { lasts, .. } => lasts < MOVE_WAIT && can_move(),
        };
        if waits {
            return Ok(Some(Step::Wait(Wait::BadDisk { epoch: request.topology.epoch() + 1 })));
        }
        if request.command.spec.code.is_none() {
            node.snapshots.check_log(keys)?;
        }
        Ok(None)
    }

    /// False for invalidations, because stale values must not stay, and for keys that the database keeps.
    fn needs_log(&self, log: &AppendOnlyLog, Request { command, args, keys, .. }: &Request<'_>) -> bool {
        let flags = command.spec.flags;
        if flags.intersects(Flags::ON_ALL_REPLICAS | Flags::INVALIDATES) {
            return false;
        }
        if flags.intersects(Flags::OTHER_KEYS | Flags::OTHER_DATABASE) {
            return !scripting::only_reads(&self.node, command, *args);
        }
        keys.unwrap_or_default().iter().any(|key| match log.kind_of(key.db(), key.bytes()) {
            LoggedKey::AsEffects => true,
            LoggedKey::AsValues => !flags.contains(Flags::REMOVES_ROW),
            LoggedKey::Never => false,
        })
    }
}
