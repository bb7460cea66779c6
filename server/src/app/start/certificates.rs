//! Reads the certificates again when their files change. Open connections keep theirs.

use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::PeerTls;
use forebay_platform::spawn_blocking;
use forebay_tasks::Tasks;
use tracing::{info, warn};

use crate::front::tls::ClientTls;

/// The time between two looks at the files. They are polled, because Kubernetes and most tools
/// replace a link or a directory, and because network file systems report no changes.
const INTERVAL: Duration = Duration::from_secs(1);

/// Starts the tasks that watch the files. They end with `tasks`.
pub(super) fn watch(clients: Option<&ClientTls>, peers: Option<&PeerTls>, tasks: &mut Tasks) {
    if let Some(tls) = clients {
        tasks.keep("certificates", tls, |tls| {
            follow("clients", tls.paths(), move || tls.reload().map_err(|faults| faults[0].as_log_line()))
        });
    }
    if let Some(tls) = peers {
        tasks.keep("certificates", tls, |tls| {
            follow("nodes", tls.paths(), move || tls.reload().map_err(|error| error.to_string()))
        });
    }
}

/// Reloads when two looks in a row find the same new content, because a tool may be writing the
/// files. The first content is loaded, too, since it may have changed after the start has read it.
async fn follow(
    of: &'static str,
    files: Vec<PathBuf>,
    reload: impl Fn() -> Result<(), String> + Send + Sync + 'static,
) -> Infallible {
    let (files, reload) = (Arc::new(files), Arc::new(reload));
    let (mut first, mut previous, mut tried) = (None, None, None);
    loop {
        let (files, reload) = (Arc::clone(&files), Arc::clone(&reload));
        let content = spawn_blocking(move || digest(&files)).await.ok();
        first = first.or(content);
        if content == previous && content != tried {
            let is_change = tried.is_some() || content != first;
            match spawn_blocking(move || reload()).await.unwrap_or_else(|error| Err(error.to_string())) {
                Ok(()) if is_change => info!(of, "the certificates are reloaded"),
                Ok(()) => {}
                Err(problem) => warn!(of, problem, "the changed certificates cannot be used, so the former ones stay"),
            }
            tried = content;
        }
        previous = content;
        tokio::time::sleep(INTERVAL).await;
    }
}

fn digest(files: &[PathBuf]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for file in files {
        std::fs::read(file).ok().hash(&mut hasher);
    }
    hasher.finish()
}
