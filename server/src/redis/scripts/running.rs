//! The scripts that have run for so long that they stall the node ([`crate::base::stall`]).

use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use parking_lot::Mutex;

use super::request::ScriptKind;
use crate::base::error::CommandError;

const READING: u8 = 0;
const WRITING: u8 = 1;
const KILLED: u8 = 2;

/// Redis' reply when there is no script to kill.
pub const NOT_BUSY: &str = "NOTBUSY No scripts in execution right now.";

const UNKILLABLE: &str = "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either \
                          wait the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.";

/// There can be several, because scripts on different shards run at the same time.
#[derive(Default)]
pub struct LongScripts(Mutex<Vec<Arc<LongScript>>>);

/// A script that is running.
pub struct LongScript {
    pub kind: ScriptKind,
    /// The request that has called it.
    pub request: Vec<Vec<u8>>,
    pub began: Instant,
    /// Leaves [`READING`] only once, so a script is never killed after a write.
    state: AtomicU8,
}

impl LongScripts {
    pub fn add(&self, script: Arc<LongScript>) {
        self.0.lock().push(script);
    }

    pub fn remove(&self, script: &Arc<LongScript>) {
        self.0.lock().retain(|other| !Arc::ptr_eq(other, script));
    }

    /// The script that has run longest.
    pub fn first(&self) -> Option<Arc<LongScript>> {
        self.0.lock().first().cloned()
    }

    /// Kills the scripts of this kind that have not written. False if no script is running.
    ///
    /// # Errors
    /// When scripts are running, but none of them can be killed.
    pub fn kill(&self, kind: ScriptKind) -> Result<bool, CommandError> {
        let scripts = self.0.lock();
        let of_kind = || scripts.iter().filter(|script| script.kind == kind);
        match scripts.first() {
            None => Ok(false),
            Some(_) if of_kind().filter(|script| script.settle(KILLED)).count() > 0 => Ok(true),
            Some(_) if of_kind().next().is_some() => Err(CommandError::text(UNKILLABLE)),
            Some(other) => Err(busy(other.kind)),
        }
    }

    /// The reply to other requests.
    pub fn refusal(&self) -> CommandError {
        busy(self.first().map_or(ScriptKind::Script, |script| script.kind))
    }
}

impl LongScript {
    pub fn new(kind: ScriptKind, request: Vec<Vec<u8>>, began: Instant) -> LongScript {
        LongScript { kind, request, began, state: AtomicU8::new(READING) }
    }

    /// Makes the script unkillable. False if it was killed before.
    pub fn may_write(&self) -> bool {
        self.settle(WRITING)
    }

    pub fn is_killed(&self) -> bool {
        self.state.load(Relaxed) == KILLED
    }

    fn settle(&self, state: u8) -> bool {
        self.state.compare_exchange(READING, state, Relaxed, Relaxed).map_or_else(|now| now == state, |_| true)
    }
}

fn busy(kind: ScriptKind) -> CommandError {
    let container = kind.container();
    format!("BUSY Redis is busy running a script. You can only call {container} KILL or SHUTDOWN NOSAVE.").into()
}
