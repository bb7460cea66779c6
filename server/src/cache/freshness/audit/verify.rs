//! Audits all entries of some slots, for `forebay groups verify`. The command asks for one range of slots after
//! another, so the work ends when it is interrupted.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use forebay_cluster::SLOT_COUNT;
use forebay_cluster::membership::groups::{AuditedGroups, VerifyGroups};
use forebay_store::SlotCursor;

use super::Audit;
use crate::base::peer_topic::PeerTopic;
use crate::cache::Cache;

/// The entries that are visited under one lock.
const STEP: usize = 256;

/// The owners take turns, so that the database gets one query at a time.
///
/// # Errors
/// When a slot could not be searched.
pub async fn verify(cache: &Cache, VerifyGroups { name, slots }: VerifyGroups) -> Result<AuditedGroups, String> {
    let (topology, mut by_owner) = (cache.core.topology.load_full(), BTreeMap::<_, Vec<u16>>::new());
    for slot in slots.start..slots.end.min(SLOT_COUNT) {
        let other = topology.owner_of(slot).filter(|_| !topology.is_here(slot));
        by_owner.entry(other.map(|owner| &owner.peer_address)).or_default().push(slot);
    }
    let mut sum = AuditedGroups::new();
    for (owner, slots) in by_owner {
        let audited = match owner.zip(cache.core.cluster.as_ref()) {
            None => verify_here(cache, name.as_deref(), &slots).await,
            Some((owner, cluster)) => {
                let request =
                    [vec![PeerTopic::Audit as u8], serde_json::to_vec(&(&name, slots)).unwrap_or_default()].concat();
                let answer = cluster.peers.call(owner, topology.epoch(), &request, true).await.unwrap_or_default();
                serde_json::from_slice(&answer).map_err(|_| format!("the node at {owner} does not answer"))?
            }
        };
        for (group, audited) in audited? {
            sum.entry(group).or_default().add(&audited);
        }
    }
    Ok(sum)
}

/// Answers another member's request.
pub async fn answer(cache: &Cache, request: &[u8], is_of_member: bool) -> Vec<u8> {
    let request = serde_json::from_slice::<(Option<String>, Vec<u16>)>(&request[1..]);
    let Some((name, slots)) = request.ok().filter(|_| is_of_member) else { return Vec::new() };
    serde_json::to_vec(&verify_here(cache, name.as_deref(), &slots).await).unwrap_or_default()
}

async fn verify_here(cache: &Cache, name: Option<&str>, slots: &[u16]) -> Result<AuditedGroups, String> {
    let Some(origin) = &cache.origin else { return Ok(AuditedGroups::new()) };
    let (mut audit, groups) = (Audit::new(cache, origin), origin.groups());
    let is_named = |key: &&Bytes| name.is_none() || groups.rules_of(key).map(|rules| &*rules.group.name) == name;
    for &slot in slots.iter().filter(|slot| **slot < SLOT_COUNT) {
        for key in loaded_keys(cache, slot).iter().filter(is_named) {
            audit.check(key).await;
        }
        if !cache.core.roles.get(slot).serves() || !cache.core.is_in_touch() {
            return Err(format!("slot {slot} is moving, or has no owner"));
        }
        tokio::task::consume_budget().await;
    }
    audit.look.close().await;
    Ok(audit.groups)
}

fn loaded_keys(cache: &Cache, slot: u16) -> BTreeSet<Bytes> {
    let (mut keys, mut next) = (BTreeSet::new(), Some(SlotCursor::default()));
    while let Some(cursor) = next {
        let mut visits = 0;
        next = cache.core.lock_slot(slot).visit_slot(slot, cursor, &mut |entry| {
            keys.extend(entry.filled_by().map(|_| Bytes::copy_from_slice(entry.key())));
            visits += 1;
            visits < STEP
        });
    }
    keys
}
