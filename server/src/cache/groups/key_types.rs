//! Finds the types of the groups' keys, which tell rows from the application's own keys.

use std::sync::Arc;
use std::time::Duration;

use forebay_origin::Origin;
use forebay_tasks::Backoff;

use crate::cache::Cache;
use crate::cache::freshness::sweep::revalidate_all;

/// The pause after a failed attempt. It doubles each time. A group's first load finds its types, too.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// The longest delay of a start with a snapshot.
const AT_START: Duration = Duration::from_secs(2);

/// Lets the load of a snapshot leave out rows, if the database answers soon.
pub async fn find_at_start(cache: &Cache) {
    if let Some(origin) = &cache.origin {
        let _late = tokio::time::timeout(AT_START, origin.find_key_types()).await;
    }
}

pub async fn find(cache: Arc<Cache>) -> ! {
    let Some(origin) = &cache.origin else { std::future::pending().await };
    let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
    loop {
        let has_all = origin.find_key_types().await;
        invalidate_spared(&cache, origin);
        tokio::select! {
            () = cache.groups.needs_key_types.notified() => backoff.reset(),
            () = tokio::time::sleep(backoff.pause()), if !has_all => { backoff.advance(); }
        }
    }
}

/// Drops the clients' values of rows that were kept while their types were unknown.
fn invalidate_spared(cache: &Cache, origin: &Origin) {
    let groups = origin.groups();
    let known = groups.with_key_types().filter(|(_, types)| types.is_some());
    let spared: Vec<String> = known.filter_map(|(group, _)| cache.groups.spared.lock().take(&group.name)).collect();
    if !spared.is_empty() {
        let _change = cache.groups.invalidated.keep_marks();
        cache.groups.invalidated.begin(spared);
        revalidate_all(cache);
    }
}
