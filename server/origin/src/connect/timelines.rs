//! Refuses a former primary among the hosts of a URL.
//!
//! A promotion begins a new timeline. A former primary that boots again keeps the old one, and
//! looks like any other primary. So this process remembers the latest timeline that it has seen of
//! each database system. The memory is global, because loads, feeds and checks each read the URL
//! anew.
//!
//! A URL with one host is not checked, because a restored backup has an earlier timeline, too.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::LazyLock;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::parameters::Host;

/// The system's identifier, and the name of the present WAL file, which begins with the timeline.
/// The control file has a new timeline only after the next checkpoint.
pub(super) const QUERY: &str = "SELECT system_identifier, pg_catalog.pg_walfile_name(pg_catalog.pg_current_wal_lsn()) \
                                FROM pg_catalog.pg_control_system()";

/// The hexadecimal digits of the timeline in the name of a WAL file.
const DIGITS: usize = 8;

static SEEN: LazyLock<watch::Sender<Timelines>> = LazyLock::new(Default::default);

/// The hosts whose last login was refused. The Postgres port has no login of its own to check.
static FORMER_HOSTS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// The latest timeline of each database system, by its identifier.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Timelines(BTreeMap<String, u32>);

impl Timelines {
    /// The timelines that this process has seen or was told.
    pub fn watch() -> watch::Receiver<Timelines> {
        SEEN.subscribe()
    }

    /// Reads the text of [`Timelines`]. It skips a damaged line.
    pub fn from_text(text: &str) -> Timelines {
        let entry =
            |line: &str| line.split_once(' ').and_then(|(system, it)| Some((system.to_owned(), it.parse().ok()?)));
        Timelines(text.lines().filter_map(entry).collect())
    }

    /// Adds these to the timelines of the process. Returns true if one of them is new to it.
    pub fn remember(&self) -> bool {
        SEEN.send_if_modified(|seen| {
            let is_new = self.is_ahead_of(seen);
            for (system, timeline) in &self.0 {
                let latest = seen.0.entry(system.clone()).or_default();
                *latest = *timeline.max(latest);
            }
            is_new
        })
    }

    /// True if `other` lacks one of these timelines.
    pub fn is_ahead_of(&self, other: &Timelines) -> bool {
        self.0.iter().any(|(system, timeline)| other.0.get(system) < Some(timeline))
    }
}

impl fmt::Display for Timelines {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(system, timeline)| writeln!(out, "{system} {timeline}"))
    }
}

/// Notes the `row` of [`QUERY`] at a host. It is empty for a standby, or if the server refuses the
/// query.
///
/// # Errors
/// The reason why the host must not be used.
pub(super) fn admit(host: &Host, row: &[String]) -> Result<(), String> {
    let refusal = refusal(row);
    if refusal.is_some() {
        FORMER_HOSTS.lock().insert(host.to_string());
    } else {
        FORMER_HOSTS.lock().remove(&host.to_string());
    }
    refusal.map_or(Ok(()), Err)
}

/// True if [`admit`] has refused this host the last time.
pub(super) fn is_former_primary(host: &Host) -> bool {
    FORMER_HOSTS.lock().contains(&host.to_string())
}

fn refusal(row: &[String]) -> Option<String> {
    let [system, file] = row else { return None };
    let timeline = u32::from_str_radix(file.get(..DIGITS)?, 16).ok()?;
    Timelines(BTreeMap::from([(system.clone(), timeline)])).remember();
    let latest = *SEEN.borrow().0.get(system)?;
    (timeline < latest).then(|| {
        format!(
            "the server is a former primary: it has timeline {timeline}, and another one has begun timeline {latest}. \
             To go back to it, start the nodes once with only this host in their URLs"
        )
    })
}
