//! Keeps the database's [`Timelines`] in the data directory and in the cluster's state, so that a
//! node still refuses a former primary after its restart, and a new node does, too.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use forebay_cluster::files::ReadError;
use forebay_cluster::state::{ClusterState, StateChange, Subject};
use forebay_cluster::{Release, files};
use forebay_origin::{Origin, OriginConfig, Timelines};
use tracing::warn;

use super::Cache;

/// Its first line has the format.
const FILE: &str = "timelines";

/// Learns the timelines of the last run, and those of the hosts. Call it before the first load.
///
/// # Errors
/// When the disk fails.
pub(crate) async fn restore(config: &OriginConfig, data_dir: Option<&Path>) -> Result<(), ReadError> {
    if config.compares_timelines() {
        let content = data_dir.map_or(Ok(None), |directory| files::read_optional(&directory.join(FILE)))?;
        Timelines::from_text(str::from_utf8(&content.unwrap_or_default()).unwrap_or_default()).remember();
        config.find_latest_timeline().await;
    }
    Ok(())
}

/// Learns the timelines that other nodes have seen. Open connections may lead to a former primary
/// then, which a new login shows.
pub(super) async fn follow(origin: &Origin, state: &ClusterState) {
    let agreed = agreed(state);
    if agreed.is_ahead_of(&Timelines::watch().borrow()) && origin.config().compares_timelines() && agreed.remember() {
        origin.endpoint_of_loads().probe(Instant::now()).await;
    }
}

/// Records each new timeline. A node whose URLs have one host clears the records, so that an
/// operator can go back to an earlier timeline.
pub(crate) async fn record(cache: Arc<Cache>, data_dir: Option<PathBuf>) -> ! {
    let compares = cache.origin.as_ref().is_some_and(|origin| origin.config().compares_timelines());
    let mut changes = Timelines::watch();
    loop {
        let seen = if compares { changes.borrow_and_update().clone() } else { Timelines::default() };
        if let Some(directory) = &data_dir {
            save(directory.join(FILE), &seen).await;
        }
        tokio::select! {
            () = announce(&cache, &seen, compares) => {}
            _never_closed = changes.changed(), if compares => continue,
        }
        if !compares || changes.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

async fn announce(cache: &Cache, seen: &Timelines, compares: bool) {
    let Some(member) = cache.core.member() else { return };
    let _never_closed = member.membership.number().wait_for(Option::is_some).await.is_ok();
    let agreed = agreed(&member.state());
    if seen.is_ahead_of(&agreed) || !compares && agreed != *seen {
        member.membership.see_through(StateChange::record([Subject::Timelines.fact(seen.to_string())])).await;
    }
}

fn agreed(state: &ClusterState) -> Timelines {
    Timelines::from_text(state.facts().get(Subject::Timelines).unwrap_or_default())
}

/// A failure is only logged, because the running node has the timelines in memory.
async fn save(path: PathBuf, seen: &Timelines) {
    let is_empty = *seen == Timelines::default();
    if is_empty && !path.exists() {
        return;
    }
    let (text, file) = (format!("{}\n{seen}", Release::current()), path.clone());
    let store = move || if is_empty { std::fs::remove_file(&file) } else { files::store(&file, text.as_bytes()) };
    if let Err(error) = forebay_platform::spawn_blocking(store).await.map_err(io::Error::other).flatten() {
        warn!(file = %path.display(), %error, "the database's timeline cannot be saved for the next start");
    }
}
