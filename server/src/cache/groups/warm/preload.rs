//! Loads the keys that a group's `preload` names: each owner its own keys after a start, an
//! invalidation of the group or a move of slots, or one node all keys for `forebay groups warm`.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_cluster::membership::groups::Warming;
use forebay_cluster::{SLOT_COUNT, slot_of};
use forebay_origin::{Diagnostic, Rules};
use parking_lot::Mutex;
use tokio::sync::watch;
use tracing::{info, warn};

use super::{KEYS_OF_REQUEST, load};
use crate::base::memory;
use crate::cache::{Cache, CacheDriver};

/// The pause after each request, which limits a node to 2,000 keys a second.
const REQUEST_PAUSE: Duration = Duration::from_millis(50);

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
    pub fn begin(&self, driver: &CacheDriver, rules: Rules) {
        let mut runs = self.0.lock();
        if runs.get(&rules.group.name).is_none_or(|run| run.borrow().is_over) {
            let (progress, watched) = watch::channel(Warming::default());
            runs.insert(rules.group.name.clone(), watched);
            let driver = driver.clone();
            tokio::spawn(async move {
                if forebay_tasks::attempt("warm", warm(&driver, &rules, |_| true, &progress)).await.is_err() {
                    let error = Some("the run has failed with an internal error".to_owned());
                    progress.send_modify(|run| (run.is_over, run.error) = (true, error));
                }
            });
        }
    }

    /// The state of the group's latest run.
    pub fn progress(&self, group: &str) -> Option<Warming> {
        self.0.lock().get(group).map(|run| run.borrow().clone())
    }
}

/// The progress of preloading one group at this node.
#[derive(Default)]
struct Preloaded {
    /// The group's definition and its query.
    mark: (u16, String),
    /// The slots whose keys were loaded under this mark, and that the node has owned since.
    slots: HashSet<u16>,
    /// The earliest time of the next run.
    next: Option<Instant>,
}

/// Loads this node's keys of each group with `preload`, once for each generation and slot. A slot
/// that arrives later may lack its keys, because its former owner had not loaded them yet. Never
/// returns.
pub async fn preload(driver: CacheDriver) -> ! {
    let cache = &driver.cache;
    let mut by_group: HashMap<String, Preloaded> = HashMap::new();
    let mut checks = crate::base::beat::every(CHECK_INTERVAL);
    loop {
        checks.tick().await;
        let Some(groups) = cache.served_groups() else { continue };
        for rules in groups.rules() {
            let Some(query) = &rules.group.preload else { continue };
            let preloaded = by_group.entry(rules.group.name.clone()).or_default();
            let mark = (rules.definition, query.clone());
            if preloaded.mark != mark {
                preloaded.mark = mark;
                preloaded.slots.clear();
            }
            if preloaded.next.is_none_or(|next| Instant::now() >= next) {
                preload_new_slots(&driver, rules, preloaded).await;
            }
        }
    }
}

async fn preload_new_slots(driver: &CacheDriver, rules: &Rules, preloaded: &mut Preloaded) {
    let is_own = |slot: &u16| driver.cache.core.roles.get(*slot).serves();
    preloaded.slots.retain(is_own);
    let new: HashSet<u16> = (0..SLOT_COUNT).filter(|slot| is_own(slot) && !preloaded.slots.contains(slot)).collect();
    if new.is_empty() {
        return;
    }
    let progress = watch::Sender::default();
    warm(driver, rules, |key| new.contains(&slot_of(key)), &progress).await;
    let Warming { loaded, absent, error, .. } = progress.borrow().clone();
    let group = &rules.group.name;
    if let Some(error) = error {
        warn!(group, keys = loaded, error, "not all keys were loaded in advance");
        preloaded.next = Some(Instant::now() + RETRY_PAUSE);
    } else {
        info!(group, keys = loaded, absent, "keys were loaded in advance");
        preloaded.slots.extend(new);
        preloaded.next = Some(Instant::now() + RETRY_PAUSE / 10);
    }
}

async fn warm(
    driver: &CacheDriver,
    rules: &Rules,
    is_wanted: impl Fn(&[u8]) -> bool,
    progress: &watch::Sender<Warming>,
) {
    let outcome = load_keys(driver, rules, is_wanted, progress).await;
    progress.send_modify(|warming| {
        warming.is_over = true;
        warming.error = outcome.err().or(warming.error.take());
    });
}

async fn load_keys(
    driver: &CacheDriver,
    rules: &Rules,
    is_wanted: impl Fn(&[u8]) -> bool,
    progress: &watch::Sender<Warming>,
) -> Result<(), String> {
    let Some(origin) = &driver.cache.origin else { return Ok(()) };
    let mut keys = origin
        .preloaded_keys(&rules.group)
        .await
        .map_err(|diagnostic| Diagnostic { file: String::new(), ..diagnostic }.as_log_line())?;
    keys.retain(|key| is_wanted(key));
    load_slowly(driver, &keys, progress).await
}

/// Loads keys at a limited rate, until the memory is nearly full.
pub async fn load_slowly(
    driver: &CacheDriver,
    keys: &[bytes::Bytes],
    progress: &watch::Sender<Warming>,
) -> Result<(), String> {
    let cache = &driver.cache;
    progress.send_modify(|warming| warming.keys = keys.len());
    for some in keys.chunks(KEYS_OF_REQUEST) {
        if is_nearly_full(cache) {
            progress.send_modify(|warming| warming.is_full = true);
            break;
        }
        match load(driver, some).await {
            Ok(found) => progress.send_modify(|warming| {
                warming.loaded += some.len();
                warming.absent += some.len().saturating_sub(found);
            }),
            // A single key can fail, for example because its value is too large.
            Err(error) if error.starts_with("ORIGINERR") => progress.send_modify(|warming| warming.error = Some(error)),
            Err(error) => return Err(error),
        }
        for _ in 0..=PAUSES_FOR_CLIENTS {
            tokio::time::sleep(REQUEST_PAUSE).await;
            if cache.core.telemetry.loads.waiting.load(Relaxed) == 0 {
                break;
            }
        }
    }
    Ok(())
}

/// Further keys would displace those that clients use, and the first ones of the same query.
fn is_nearly_full(cache: &Cache) -> bool {
    let maxmemory = cache.core.settings.maxmemory.load(Relaxed);
    maxmemory > 0 && memory::used() > maxmemory / 10 * 9
}
