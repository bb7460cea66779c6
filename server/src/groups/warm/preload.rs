//! Loads the keys that a group's `preload` names: each owner its own keys after a start or an
//! invalidation of the group, or one node all keys for `forebay groups warm`.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_cluster::membership::groups::Warming;
use forebay_cluster::{SLOT_COUNT, slot_of};
use forebay_origin::{Fault, Rules};
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::{info, warn};

use super::{KEYS_OF_REQUEST, load};
use crate::engine::Engine;
use crate::node::Node;
use crate::system::memory;

/// The pause after each request, which limits a node to 2,000 keys a second.
const PAUSE: Duration = Duration::from_millis(50);

/// While clients wait for loads, a request waits for this many more pauses. So the rate falls to a
/// tenth, and the keys are still loaded at last.
const PAUSES_FOR_CLIENTS: usize = 9;

/// The interval at which a node looks for groups to preload.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The time from a failure until the next attempt. After a success, it is a tenth. The query may be
/// costly, and a group may be invalidated all the time.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

/// The runs of `forebay groups warm` at this node, by their groups.
#[derive(Default)]
pub struct Warmings(Mutex<HashMap<String, watch::Receiver<Warming>>>);

impl Warmings {
    /// Begins to load all keys of a group, unless a run is under way.
    pub fn begin(&self, engine: &Arc<Engine>, rules: Rules) {
        let mut runs = self.0.lock();
        if runs.get(&rules.group.name).is_none_or(|run| run.borrow().is_over) {
            let (progress, watched) = watch::channel(Warming::default());
            runs.insert(rules.group.name.clone(), watched);
            let engine = Arc::clone(engine);
            tokio::spawn(async move { warm(&engine, &rules, |_| true, &progress).await });
        }
    }

    /// The state of the group's latest run.
    pub fn progress(&self, group: &str) -> Option<Warming> {
        self.0.lock().get(group).map(|run| run.borrow().clone())
    }
}

/// Loads this node's keys of each group with `preload`, once for each generation. Never returns.
pub async fn preload(engine: Arc<Engine>) -> Infallible {
    let node = engine.node();
    // For each group, the mark of its last complete run, and the earliest time of the next run.
    let mut runs: HashMap<String, (Option<(u16, String)>, Instant)> = HashMap::new();
    let mut checks = crate::system::beat::every(CHECK_INTERVAL);
    loop {
        checks.tick().await;
        let Some(groups) = node.origin.as_ref().map(|origin| origin.groups()) else { continue };
        for rules in groups.rules() {
            let Some(query) = &rules.group.preload else { continue };
            let mark = Some((rules.definition, query.clone()));
            let is_due =
                runs.get(&rules.group.name).is_none_or(|(done, next)| *done != mark && Instant::now() >= *next);
            if !is_due || !(0..SLOT_COUNT).any(|slot| node.roles.get(slot).serves()) {
                continue;
            }
            let progress = watch::Sender::default();
            warm(&engine, rules, |key| node.roles.get(slot_of(key)).serves(), &progress).await;
            let Warming { loaded, absent, error, .. } = progress.borrow().clone();
            let group = &rules.group.name;
            let next = match error {
                None => (mark, Instant::now() + RETRY_PAUSE / 10),
                Some(_) => (None, Instant::now() + RETRY_PAUSE),
            };
            match error {
                None => info!(group, keys = loaded, absent, "keys were loaded in advance"),
                Some(error) => warn!(group, keys = loaded, error, "not all keys were loaded in advance"),
            }
            runs.insert(group.clone(), next);
        }
    }
}

async fn warm(engine: &Engine, rules: &Rules, is_wanted: impl Fn(&[u8]) -> bool, progress: &watch::Sender<Warming>) {
    let outcome = load_keys(engine, rules, is_wanted, progress).await;
    progress.send_modify(|warming| {
        warming.is_over = true;
        warming.error = outcome.err().or(warming.error.take());
    });
}

async fn load_keys(
    engine: &Engine,
    rules: &Rules,
    is_wanted: impl Fn(&[u8]) -> bool,
    progress: &watch::Sender<Warming>,
) -> Result<(), String> {
    let node = engine.node();
    let Some(origin) = &node.origin else { return Ok(()) };
    let mut keys = origin
        .preloaded_keys(&rules.group)
        .await
        .map_err(|fault| Fault { file: String::new(), ..fault }.as_log_line())?;
    keys.retain(|key| is_wanted(key));
    progress.send_modify(|warming| warming.keys = keys.len());
    for some in keys.chunks(KEYS_OF_REQUEST) {
        if is_nearly_full(node) {
            progress.send_modify(|warming| warming.is_full = true);
            break;
        }
        match load(engine, some).await {
            Ok(found) => progress.send_modify(|warming| {
                warming.loaded += some.len();
                warming.absent += some.len().saturating_sub(found);
            }),
            // A single key can fail, for example because its value is too large.
            Err(error) if error.starts_with("ORIGINERR") => progress.send_modify(|warming| warming.error = Some(error)),
            Err(error) => return Err(error),
        }
        for _ in 0..=PAUSES_FOR_CLIENTS {
            tokio::time::sleep(PAUSE).await;
            if node.telemetry.loads.waiting.load(Relaxed) == 0 {
                break;
            }
        }
    }
    Ok(())
}

/// Further keys would displace those that clients use, and the first ones of the same query.
fn is_nearly_full(node: &Node) -> bool {
    let maxmemory = node.settings.maxmemory.load(Relaxed);
    maxmemory > 0 && memory::used() > maxmemory / 10 * 9
}
