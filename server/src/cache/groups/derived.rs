//! The cluster's agreement on the rules that the feeds have derived ([`Derived`]).
//!
//! The rules are stored beside the feeds' checkpoints. If a group's keying changes, the same entry
//! of the Raft log invalidates the group, and each node applies the rules first. So every entry of
//! the group's new generation is stored under the new keying.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use forebay_cluster::state::{ClusterState, Fact, Subject};
use forebay_origin::{Derived, DerivedGroups, Feed, GroupKind};

use crate::cache::Cache;

/// The most bytes of the rules in words. A fact has at most 1 MiB.
const MAX_WORDS: usize = 400 << 10;

/// The rules of a feed in a state of the cluster, as text.
pub(crate) fn agreed(state: &ClusterState, feed: Feed) -> &str {
    state.facts().about(Subject::Rules, feed.as_str()).unwrap_or_default()
}

/// Reads a result of [`agreed`].
pub(crate) fn read(text: &str) -> DerivedGroups {
    let groups: BTreeMap<String, Derived> = serde_json::from_str(text).unwrap_or_default();
    groups.into_iter().map(|(group, derived)| (group, Arc::new(derived))).collect()
}

/// The fact by which the cluster stores these rules.
pub(crate) fn fact(feed: Feed, groups: &DerivedGroups) -> Fact {
    let groups: BTreeMap<&String, &Derived> = groups.iter().map(|(group, derived)| (group, &**derived)).collect();
    Subject::Rules.fact_about(feed.as_str(), serde_json::to_string(&groups).unwrap_or_default())
}

/// The rules without the words of the last groups, if there are too many for a fact.
pub(crate) fn fitting(mut groups: Arc<DerivedGroups>) -> Arc<DerivedGroups> {
    let mut bytes = 0;
    for derived in Arc::make_mut(&mut groups).values_mut() {
        bytes += derived.sentences.iter().chain(&derived.remarks).map(String::len).sum::<usize>();
        if bytes > MAX_WORDS {
            *derived = Arc::new(Derived { keying: derived.keying.clone(), ..Derived::default() });
        }
    }
    groups
}

/// The groups whose keying differs, and the learned queries that the feed has begun or ceased to cover.
pub(crate) fn rekeyed(cache: &Cache, before: &DerivedGroups, after: &DerivedGroups) -> BTreeSet<String> {
    let keying =
        |groups: &DerivedGroups, group: &str| groups.get(group).map(|it| it.keying.clone()).unwrap_or_default();
    let has_other_coverage = |group: &str| {
        before.contains_key(group) != after.contains_key(group)
            && cache.kind_of_group(group).is_some_and(GroupKind::needs_coverage)
    };
    let is_rekeyed = |group: &&String| keying(before, group) != keying(after, group) || has_other_coverage(group);
    before.keys().chain(after.keys()).filter(is_rekeyed).cloned().collect()
}
