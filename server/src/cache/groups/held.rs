//! Holds back the group of a new table while keys exist that could be its rows. The group's first
//! invalidation would delete them, so an operator must release it. A table with a new type of key
//! counts as new.

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_cluster::state::{ClusterState, StateChange, Subject};
use forebay_origin::{GroupConfig, shown_key};
use forebay_resp::{bulks, take_number, take_reply};
use tracing::error;

use super::Sources;
use super::follow::replace;
use crate::cache::{Cache, CacheDriver};

/// The held groups, each with one of the keys.
pub fn agreed(state: &ClusterState) -> BTreeMap<String, String> {
    let held = state.facts().items(Subject::HeldTable).filter(|(_, key)| !key.is_empty());
    held.map(|(group, key)| (group.to_owned(), key.to_owned())).collect()
}

pub fn release(group: &str) -> StateChange {
    mark(group, "")
}

fn mark(group: &str, key: &str) -> StateChange {
    StateChange::record([Subject::HeldTable.fact_about(group, key)])
}

/// Searches all nodes for keys of the `new` groups, and holds back the groups that have any.
///
/// # Errors
/// When a node or the cluster does not answer.
pub(super) async fn check(driver: &CacheDriver, mut new: Vec<&GroupConfig>) -> Result<(), String> {
    let (cache, pattern) = (&driver.cache, glob(&new));
    let mut cursor = Bytes::from("0");
    while !new.is_empty() {
        let page = driver.requests.run(&[b"SCAN", &cursor, b"MATCH", &pattern, b"COUNT", b"1000"]).await?;
        let (next, keys) = read_page(page).ok_or("the reply to SCAN is malformed")?;
        for key in keys.iter().filter(|key| !cache.may_be_row(key)) {
            if let Some(at) = new.iter().position(|group| could_be_row(group, key))
                && is_of_client(driver, key).await?
            {
                cache.groups.contested.lock().insert(new.swap_remove(at).name.clone(), shown_key(key));
            }
        }
        if next == "0" {
            break;
        }
        cursor = next;
        tokio::task::yield_now().await;
    }
    if hold_contested(cache).await { Ok(()) } else { Err("the cluster has no majority".to_owned()) }
}

/// False for an entry that the table's former group has loaded.
async fn is_of_client(driver: &CacheDriver, key: &[u8]) -> Result<bool, String> {
    const FACT: &[u8] = b"written_by\r\n$6\r\nclient\r\n";
    let facts = driver.requests.run(&[b"FOREBAY.EXPLAIN", key]).await?;
    Ok(facts.windows(FACT.len()).any(|fact| fact == FACT))
}

/// A pattern for SCAN with the common prefix of the groups' keys.
fn glob(groups: &[&GroupConfig]) -> Vec<u8> {
    let first = groups.first().map_or(&[][..], |group| group.key.prefix());
    let is_common = |(at, byte): &(usize, &u8)| groups.iter().all(|group| group.key.prefix().get(*at) == Some(byte));
    first.iter().enumerate().take_while(is_common).flat_map(|(_, byte)| [b'\\', *byte]).chain(*b"*").collect()
}

fn read_page(mut page: Bytes) -> Option<(Bytes, Vec<Bytes>)> {
    take_number(&mut page, b'*')?;
    let mut cursor = take_reply(&mut page)?;
    let length = usize::try_from(take_number(&mut cursor, b'$')?).ok()?;
    Some((cursor.split_to(length), bulks(page)?))
}

fn could_be_row(group: &GroupConfig, key: &[u8]) -> bool {
    group.key.matches(key).is_some_and(|captures| group.key_types.as_ref().is_none_or(|it| it.admit(key, &captures)))
}

/// Holds back the groups that keys were found for. Returns true when this node no longer uses them.
pub async fn hold_contested(cache: &Cache) -> bool {
    let contested = cache.groups.contested.lock().clone();
    for (group, key) in contested {
        if !hold(cache, &group, &key).await {
            return false;
        }
        cache.groups.contested.lock().remove(&group);
    }
    true
}

async fn hold(cache: &Cache, group: &str, key: &str) -> bool {
    if let Some(member) = cache.core.member() {
        let Ok(Some(epoch)) = member.agree(mark(group, key)).await else { return false };
        return cache.core.changes.subscribe().wait_for(|applied| *applied >= epoch).await.is_ok();
    }
    let (Some(origin), mut sources) = (&cache.origin, cache.groups.sources.lock().await) else { return true };
    sources.held.insert(group.to_owned(), key.to_owned());
    replace(cache, origin, &sources).await.is_ok()
}

/// Notes the held groups for the console and the metrics.
pub(super) fn report(cache: &Cache, sources: &Sources) {
    let mut held = sources.held.clone();
    held.retain(|group, _| sources.tables.iter().any(|table| table.name == *group));
    *cache.groups.held.lock() = held;
}

/// Logs the newly held groups. The feed leader does this, because a node that starts sees former states.
pub(super) fn log(cache: &Cache, logged: &mut BTreeMap<String, String>) {
    let former = std::mem::replace(logged, cache.groups.held.lock().clone());
    for (group, key) in logged.iter().filter(|(group, _)| !former.contains_key(*group)) {
        error!(
            "the table {group:?} is not served, because that would delete keys such as {key}. Rename these keys \
             and run `forebay groups release {group:?}`, or leave the table out of --tables"
        );
    }
}
