//! Reads the certificates again when their files change, and warns before they expire. Open
//! connections keep theirs.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dashmap::DashMap;
use forebay_cluster::PeerTls;
use forebay_platform::spawn_blocking;
use forebay_tasks::Tasks;
use tracing::{info, warn};

use crate::base::certificate::CertificateExpiry;
use crate::front::tls::ClientTls;

/// The time between two looks at the files. They are polled, because Kubernetes and most tools
/// replace a link or a directory, and because network file systems report no changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The time between two warnings about a certificate's expiry.
const WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// The expiry of each certificate, by its audience.
type Expiries = DashMap<&'static str, CertificateExpiry>;

/// Starts the tasks that watch the files. They end with `tasks`.
pub(super) fn watch(expiries: &Arc<Expiries>, clients: Option<&ClientTls>, peers: Option<&PeerTls>, tasks: &mut Tasks) {
    if let Some(tls) = clients {
        tasks.keep("certificates", &(Arc::clone(expiries), tls.clone()), |(expiries, tls)| {
            follow(expiries, "clients", tls.paths(), move || {
                tls.reload().map_err(|diagnostics| diagnostics[0].as_log_line())
            })
        });
    }
    if let Some(tls) = peers {
        tasks.keep("certificates", &(Arc::clone(expiries), tls.clone()), |(expiries, tls)| {
            follow(expiries, "nodes", tls.paths(), move || tls.reload().map_err(|error| error.to_string()))
        });
    }
}

/// Reloads when two looks in a row find the same new content, because a tool may be writing the
/// files. The first content is loaded, too, since it may have changed after the start has read it.
/// The first of the `files` is the certificate.
async fn follow(
    expiries: Arc<Expiries>,
    of: &'static str,
    files: Vec<PathBuf>,
    reload: impl Fn() -> Result<(), String> + Send + Sync + 'static,
) -> ! {
    let certificate = files[0].clone();
    let (files, reload) =
        (Arc::new(files), Arc::new(move || reload().map(|()| CertificateExpiry::of_file(&certificate))));
    let (mut first, mut previous, mut tried, mut warned) = (None, None, None, None);
    loop {
        let (files, reload) = (Arc::clone(&files), Arc::clone(&reload));
        let content = spawn_blocking(move || digest(&files)).await.ok();
        first = first.or(content);
        if content == previous && content != tried {
            let is_change = tried.is_some() || content != first;
            match spawn_blocking(move || reload()).await.unwrap_or_else(|error| Err(error.to_string())) {
                Ok(expiry) => {
                    if is_change {
                        info!(of, "the certificates are reloaded");
                    }
                    if let Some(expiry) = expiry {
                        expiries.insert(of, expiry);
                    }
                    warned = None;
                }
                Err(problem) => warn!(of, problem, "the changed certificates cannot be used, so the former ones stay"),
            }
            tried = content;
        }
        previous = content;
        warn_of_expiry(&expiries, of, &mut warned);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn warn_of_expiry(expiries: &Expiries, of: &'static str, warned: &mut Option<Instant>) {
    let problem = expiries.get(of).and_then(|expiry| expiry.problem());
    if let Some(problem) = problem.filter(|_| warned.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)) {
        warn!(of, "{problem}; replace its file, which needs no restart");
        *warned = Some(Instant::now());
    }
}

fn digest(files: &[PathBuf]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for file in files {
        std::fs::read(file).ok().hash(&mut hasher);
    }
    hasher.finish()
}
