//! The keys that other members load, and that this node may not know, because its `--origin` or
//! `--tables` differs. It refuses them, since it would reply nil for rows and OK for lost writes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use arc_swap::ArcSwap;
use forebay_cluster::{ClusterState, MemberStatus, NodeNumber};
use forebay_origin::{Groups, KeyPattern, KeyTypes, shown_key};
use forebay_store::Key;

use crate::base::error::CommandError;
use crate::cache::Cache;

#[derive(Default)]
pub struct ForeignKeys {
    exist: AtomicBool,
    patterns: ArcSwap<Vec<(KeyPattern, KeyTypes)>>,
}

impl ForeignKeys {
    /// False while all members have the same settings.
    #[inline]
    pub fn exist(&self) -> bool {
        self.exist.load(Relaxed)
    }

    /// Call it before the node takes the slots of `state`.
    pub fn follow(&self, state: &ClusterState, here: NodeNumber) {
        let unlike = state.members().filter(|it| it.status != MemberStatus::Drained && differ(state, it.number, here));
        let mut keys: BTreeMap<_, _> = unlike.flat_map(|member| keys_of(state, member.number)).collect();
        if !keys.is_empty() {
            let own = keys_of(state, here);
            keys.retain(|pattern, _| !own.contains_key(pattern));
        }
        let patterns: Vec<_> =
            keys.into_iter().filter_map(|(text, types)| Some((KeyPattern::parse(&text).ok()?, types))).collect();
        let exist = !patterns.is_empty();
        self.patterns.store(Arc::new(patterns));
        self.exist.store(exist, Relaxed);
    }

    fn contain(&self, key: &[u8]) -> bool {
        self.patterns.load().iter().any(|(pattern, types)| pattern.matches(key).is_some_and(|it| types.admit(key, &it)))
    }
}

impl Cache {
    /// # Errors
    /// When only other members have a group for one of the keys.
    #[cold]
    pub fn refuse_foreign<'k>(&self, keys: impl Iterator<Item = &'k Key<'k>>) -> Result<(), CommandError> {
        let mut names = keys.filter(|key| key.db() == 0).map(Key::bytes);
        let Some(name) = names.find(|name| !self.is_in_group(name) && self.groups.foreign.contain(name)) else {
            return Ok(());
        };
        Err(CommandError::from(format!(
            "ORIGINDOWN the owner of {} lacks its group: give all nodes the same --origin and --tables",
            shown_key(name)
        )))
    }
}

/// A line for each group, which the member announces.
pub fn describe(groups: &Groups) -> Vec<String> {
    groups
        .with_key_types()
        .flat_map(|(group, types)| serde_json::to_string(&(group.key.to_string(), &*types.unwrap_or_default())))
        .collect()
}

/// The groups with a feed that the member `other` lacks.
pub fn lacked_by(state: &ClusterState, other: NodeNumber, here: NodeNumber, groups: &Groups) -> BTreeSet<String> {
    if !differ(state, other, here) {
        return BTreeSet::new();
    }
    let theirs = keys_of(state, other);
    let lacked = groups.iter().filter(|it| it.change_feed().is_some() && !theirs.contains_key(&it.key.to_string()));
    lacked.map(|group| group.name.clone()).collect()
}

fn differ(state: &ClusterState, one: NodeNumber, other: NodeNumber) -> bool {
    let (one, other) = (state.announced(one), state.announced(other));
    one.has_origin.zip(other.has_origin).is_some_and(|(one, other)| one != other)
        || one.tables.as_ref().zip(other.tables.as_ref()).is_some_and(|(one, other)| one != other)
}

fn keys_of(state: &ClusterState, number: NodeNumber) -> BTreeMap<String, KeyTypes> {
    let lines = state.announced(number).key_patterns.iter().flatten();
    lines.flat_map(|line| serde_json::from_str::<(_, _)>(line)).collect()
}
