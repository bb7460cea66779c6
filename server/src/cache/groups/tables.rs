//! Keeps the groups of `--tables`, and the traces of the exclusions, up to date.
//!
//! Only the feed leader watches the catalog. When it has changed, the feed leader lists the tables
//! again, and uses their groups. Then it announces a hash of each group, and the other nodes list the
//! tables, too, by their own `--tables`.
//!
//! **Invariant.** *A running node begins to use a table's group only after the feed leader does.* So
//! the feed's next barrier covers the group.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use crc::{CRC_64_XZ, Crc};
use forebay_advisor::{Following, ServedTables};
use forebay_cluster::state::{ClusterState, StateChange, Subject};
use forebay_feed::{FeedPosition, FeedState};
use forebay_origin::{Diagnostic, Feed, GroupConfig, Origin, Reads, Traces};
use futures_util::FutureExt;
use futures_util::future::OptionFuture;
use tracing::{info, warn};

use super::Sources;
use super::follow::replace;
use crate::cache::{Cache, CacheDriver};

const HASH: Crc<u64> = Crc::<u64>::new(&CRC_64_XZ);

/// The interval of the feed leader's checks, and of further attempts to list the tables.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The same while the feeds are paused.
const PAUSED_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The longest listing while the feeds are paused. A listing has several sessions. The login of one
/// waits for a `DROP DATABASE`, which waits 5 s for the others and then fails.
const PAUSED_LISTING_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after a check is at least this many times as long as the check. It reads the whole
/// catalog, which takes a while with thousands of tables.
const PAUSE_PER_CHECK: u32 = 20;

/// The announcement in a state of the cluster.
pub(super) fn agreed(state: &ClusterState) -> &str {
    state.facts().get(Subject::Tables).unwrap_or_default()
}

/// Announces each change of the tables, as long as this node is the feed leader.
pub async fn watch(driver: &CacheDriver) -> ! {
    let cache = &driver.cache;
    let Some(origin) =
        cache.origin.as_ref().filter(|it| cache.groups.tables.is_some() || it.config().exclusions.has_patterns())
    else {
        std::future::pending().await
    };
    let (mut watch, mut listed, mut last_diagnostic) =
        (forebay_advisor::TablesWatch::new(&origin.config().url), None, None);
    let (mut pause, mut checked_at, mut held) = (CHECK_INTERVAL, [None; 2], BTreeMap::new());
    let mut generation = origin.endpoint_of_loads().generation();
    loop {
        let leave = async {
            origin.await_pause().await;
            watch.disconnect();
            // Each check needs a login during a pause.
            tokio::time::sleep(PAUSED_CHECK_INTERVAL).await;
        };
        tokio::select! {
            biased;
            () = leave => {}
            () = tokio::time::sleep(pause), if !origin.feeds_paused().load(Relaxed) => {}
        }
        super::held::log(cache, &mut held);
        if generation != origin.endpoint_of_loads().generation() {
            (generation, listed, checked_at) = (origin.endpoint_of_loads().generation(), None, [None; 2]);
            watch.disconnect();
        }
        // A group of the cluster may have replaced that of a table.
        let (groups, began) = (origin.groups().version(), Instant::now());
        let position = end_of_log(cache).map(|position| (position, groups));
        // Each migration adds to the log. So an idle database gets no query, and can go to sleep. A
        // commit can be in the log before it is visible, so each position is checked twice.
        if position.is_some() && checked_at == [position; 2] {
            continue;
        }
        let Some(version) = watch.version().await else { continue };
        pause = (began.elapsed() * PAUSE_PER_CHECK).clamp(CHECK_INTERVAL, 10 * CHECK_INTERVAL);
        if listed.as_ref() != Some(&(version.clone(), groups)) {
            listed = None;
            // The listing's login waits for a `DROP DATABASE`, which would wait for this session.
            watch.disconnect();
            let Some(served) = list_or_warn(driver, origin, None, &mut last_diagnostic).await else { continue };
            if !announce(cache, origin).await {
                continue;
            }
            listed = Some((served.version.unwrap_or(version), groups));
        }
        checked_at = [checked_at[1], position];
    }
}

/// The position of the feed `wal`, while it works.
fn end_of_log(cache: &Cache) -> Option<FeedPosition> {
    let status = cache.freshness.view_of(Feed::Wal)?.status();
    (status.state == FeedState::Following).then_some(status.read)
}

async fn announce(cache: &Cache, origin: &Origin) -> bool {
    let (Some(member), text) = (cache.core.member(), announcement(cache).await) else { return true };
    let (state, traces) = (member.state(), origin.config().exclusions.traces());
    let tables = (cache.groups.tables.is_some() && text != agreed(&state)).then(|| Subject::Tables.fact(text));
    let traces = (traces != agreed_traces(&state)).then(|| serde_json::to_string(&traces).unwrap_or_default());
    let facts = Vec::from_iter(tables.into_iter().chain(traces.map(|text| Subject::Excluded.fact(text))));
    facts.is_empty() || member.membership.propose(StateChange::record(facts)).await.is_ok()
}

fn agreed_traces(state: &ClusterState) -> Traces {
    serde_json::from_str(state.facts().get(Subject::Excluded).unwrap_or_default()).unwrap_or_default()
}

/// Takes over the cluster's traces of the exclusions. If any is new, the node checks its tables
/// again.
pub(super) async fn take_traces(cache: &Cache, origin: &Origin, state: &ClusterState) {
    if origin.config().exclusions.remember(agreed_traces(state)) {
        save(cache).await;
        cache.groups.announced.send_modify(|_| {});
    }
}

/// The hashes of this node's groups of tables, and of the tables that it withholds. The text is
/// never empty, which stands for no announcement.
async fn announcement(cache: &Cache) -> String {
    let sources = cache.groups.sources.lock().await;
    let withheld = sources.withheld.iter().map(|table| format!("{:x}", HASH.checksum(table.key.as_bytes())));
    sources.tables.iter().map(hash).chain(withheld).fold("groups".to_owned(), |text, hash| text + " " + &hash)
}

fn hash(group: &GroupConfig) -> String {
    // Nodes differ in `--tables-read-only` and `--tables-reads` while a rolling restart changes them.
    let mut group = group.clone();
    (group.read_only, group.reads) = (None, Reads::Cached);
    format!("{:x}", HASH.checksum(group.to_toml().as_bytes()))
}

/// Lists the tables whenever the feed leader has announced other groups.
pub async fn follow(driver: &CacheDriver) -> ! {
    let cache = &driver.cache;
    let (mut announced, mut last_diagnostic) = (cache.groups.announced.subscribe(), None);
    save(cache).await;
    loop {
        let text = announced.borrow_and_update().clone();
        let is_done = match &cache.origin {
            Some(origin) if !text.is_empty() && text != announcement(cache).await => {
                list_or_warn(driver, origin, Some(&text), &mut last_diagnostic).await.is_some()
            }
            _ => true,
        };
        if !is_done || announced.changed().await.is_err() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Returns `None` after an error, which is logged unless it is `last_diagnostic`.
async fn list_or_warn(
    driver: &CacheDriver,
    origin: &Origin,
    announced: Option<&str>,
    last_diagnostic: &mut Option<Diagnostic>,
) -> Option<ServedTables> {
    let listed = list(driver, origin, announced).await;
    let diagnostic = listed.as_ref().err().and_then(|diagnostics| diagnostics.first().cloned());
    if let Some(diagnostic) = diagnostic.as_ref().filter(|_| diagnostic != *last_diagnostic) {
        warn!("the tables and their exclusions stay as they are for now: {}", diagnostic.as_log_line());
    }
    *last_diagnostic = diagnostic;
    listed.ok()
}

async fn list(driver: &CacheDriver, origin: &Origin, announced: Option<&str>) -> Result<ServedTables, Vec<Diagnostic>> {
    let cache = &driver.cache;
    let selection = OptionFuture::from(cache.groups.tables.as_ref().map(|selection| selection.lock())).await;
    let traces = origin.config().exclusions.traces();
    let own = cache.groups.sources.lock().await.own.clone();
    let listing = match &selection {
        Some(selection) => forebay_advisor::serve_tables(origin.config(), selection, &own),
        None => forebay_advisor::match_exclusions(origin.config()),
    };
    let served = tokio::select! {
        served = listing => {
            served.map_err(|error| error.into_diagnostics())?
        }
        () = origin.await_pause().then(|()| tokio::time::sleep(PAUSED_LISTING_TIMEOUT)) => {
            return Err(vec![Diagnostic::unplaced("tables", "the listing takes too long for paused feeds", "")]);
        }
    };
    if traces != origin.config().exclusions.traces() {
        save(cache).await;
    }
    if selection.is_none() {
        return Ok(served);
    }
    if announced.is_none() {
        let keys = |group: &GroupConfig| (group.key.to_string(), group.key_types.clone());
        let known: HashMap<_, _> =
            cache.groups.sources.lock().await.tables.iter().map(|it| (it.name.clone(), keys(it))).collect();
        let new = served.groups.iter().filter(|group| known.get(&group.name) != Some(&keys(group))).collect();
        let unchecked =
            |why| vec![Diagnostic::unplaced("tables", format!("the existing keys cannot be checked: {why}"), "")];
        Box::pin(super::held::check(driver, new)).await.map_err(unchecked)?;
    }
    let mut sources = cache.groups.sources.lock().await;
    let tables = usable(&served.groups, &sources.tables, announced);
    if log_differences(&sources, &tables) || sources.withheld != served.withheld {
        let changed = Sources { tables, withheld: served.withheld.clone(), ..sources.clone() };
        replace(cache, origin, &changed).await?;
        *sources = changed;
        drop(sources);
        save(cache).await;
    }
    report(&served, &mut cache.groups.reported.lock());
    Ok(served)
}

async fn save(cache: &Cache) {
    // The lock is held, so that no earlier list replaces a later one.
    let sources = cache.groups.sources.lock().await;
    if let Some(file) = &cache.groups.saved_tables {
        file.write(&sources).await;
    }
}

/// The `listed` groups. One that was not announced yet keeps its `former` definition, if it has one.
fn usable(listed: &[GroupConfig], former: &[GroupConfig], announced: Option<&str>) -> Vec<GroupConfig> {
    let announced: Option<HashSet<&str>> = announced.map(|text| text.split(' ').collect());
    let usable = listed.iter().filter_map(|group| match &announced {
        Some(hashes) if !hashes.contains(&*hash(group)) => former.iter().find(|former| former.name == group.name),
        _ => Some(group),
    });
    usable.cloned().collect()
}

/// Returns true if there are any.
fn log_differences(Sources { tables: before, held, .. }: &Sources, after: &[GroupConfig]) -> bool {
    let mut before: HashMap<&str, String> = before.iter().map(|group| (&*group.name, group.to_toml())).collect();
    let mut differs = false;
    for group in after {
        let former = before.remove(&*group.name);
        if former != Some(group.to_toml()) {
            let what = if former.is_some() { "an altered table" } else { "a new table" };
            if !held.contains_key(&group.name) {
                info!(group = group.name, key = group.key.to_string(), "--tables serves {what}");
            }
            differs = true;
        }
    }
    for group in before.keys() {
        info!(group, "--tables no longer serves a table");
    }
    differs || !before.is_empty()
}

/// Logs the served tables, each with the feed that reports its changes, and the tables that are not
/// served. `reported` has the lines of the last call, which are not repeated.
pub fn report(served: &ServedTables, reported: &mut Vec<String>) {
    let before = std::mem::take(reported);
    for (is_warning, line) in report_lines(served) {
        match (before.contains(&line), is_warning) {
            (true, _) => {}
            (false, true) => warn!("{line}"),
            (false, false) => info!("{line}"),
        }
        reported.push(line);
    }
}

/// The lines of [`report`], each with true if it is a warning.
pub fn report_lines(served: &ServedTables) -> Vec<(bool, String)> {
    let passed_over = served.passed_over.iter().map(|Diagnostic { problem, hint, .. }| {
        (false, format!("not served by --tables: {problem}{}{hint}", if hint.is_empty() { "" } else { "; " }))
    });
    let following = served.following.iter().flat_map(lines_of);
    let warnings = served.warnings.iter().map(Diagnostic::as_log_line);
    let warnings = warnings.chain(served.groups.is_empty().then(|| "--tables serves no table".to_owned()));
    let lines = passed_over.chain(following).chain(warnings.map(|line| (true, line)));
    // Names in the database can contain line ends.
    lines.map(|(is_warning, line)| (is_warning, line.replace(['\r', '\n'], " "))).collect()
}

/// The log lines of a feed, each with true for a warning. Triggers work well, so the reasons against
/// the write-ahead log are left to `forebay check`.
fn lines_of(following: &Following) -> Vec<(bool, String)> {
    if following.feed.is_some() {
        let more = if following.obstacles.is_empty() { "" } else { "; `forebay check` shows how to do without them" };
        return vec![(false, format!("{following}{more}"))];
    }
    // The SQL of triggers has many lines.
    let brief = |reason: String| match reason.split_once('\n') {
        Some((first, _)) => format!("{first} the SQL that `forebay check --sql` prints"),
        None => reason,
    };
    std::iter::once((true, following.to_string())).chain(following.reasons().map(|it| (false, brief(it)))).collect()
}
