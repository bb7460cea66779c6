//! The state of scripts and functions ([`crate::scripting`]).

pub mod cache;
pub mod libraries;
pub mod running;

use arc_swap::ArcSwap;
use parking_lot::RwLock;

use crate::system::log_limit::LogLimit;
use cache::ScriptCache;
use libraries::Libraries;
use running::LongScripts;

/// The scripts and functions of a node.
#[derive(Default)]
pub struct Scripts {
    pub cache: RwLock<ScriptCache>,
    pub libraries: ArcSwap<Libraries>,
    pub long: LongScripts,
    /// For `redis.log`.
    pub log_limit: LogLimit<600>,
    /// Limits the new texts of EVAL that other nodes get. An application that exceeds it puts its
    /// values into the text, and uses each text once.
    pub share_limit: LogLimit<600>,
}
