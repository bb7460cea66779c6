//! The last versions of the applied groups, for `forebay groups history` and `forebay groups
//! rollback`.
//!
//! The node that has applied a version stores the history beside the feeds' checkpoints. If it dies
//! before that, the next change adds the missing version, without its time.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use forebay_cluster::state::{ClusterState, StateChange, Subject};
use forebay_origin::GroupConfig;
use serde::{Deserialize, Serialize};

use super::sets::{GroupSets, Sets};

const MAX_VERSIONS: usize = 20;

/// The limit of a checkpoint.
const MAX_BYTES: usize = 1 << 20;

/// It is stored as JSON, so the names must stay.
#[derive(Default, Serialize, Deserialize)]
pub struct History {
    pub versions: BTreeMap<u64, KeptVersion>,
    /// Each definition of a group once, by a number.
    texts: BTreeMap<u64, String>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct KeptVersion {
    /// Seconds of Unix time.
    pub applied_at: Option<u64>,
    /// The file or the rollback, with its set.
    pub source: String,
    groups: Vec<u64>,
    sets: Sets,
}

impl History {
    /// The history up to the present version.
    pub fn of(state: &ClusterState) -> History {
        History::stored(state).with_present(state)
    }

    pub(super) fn stored(state: &ClusterState) -> History {
        let stored = state.facts().get(Subject::GroupHistory).and_then(|text| serde_json::from_str(text).ok());
        let (history, Some(agreed)): (History, _) = (stored.unwrap_or_default(), state.groups()) else {
            return History::default();
        };
        // A recovered cluster counts its versions from the start.
        if history.versions.keys().any(|version| *version > agreed.version) { History::default() } else { history }
    }

    /// Adds the present version, if it is missing.
    pub(super) fn with_present(mut self, state: &ClusterState) -> History {
        if let Some(agreed) = state.groups().filter(|agreed| !self.versions.contains_key(&agreed.version))
            && let Ok(present) = GroupSets::parse(&agreed.text)
        {
            self.add(agreed.version, &present, String::new(), None);
        }
        self
    }

    pub fn groups(&self, version: u64) -> Option<GroupSets> {
        let KeptVersion { groups, sets, .. } = self.versions.get(&version)?;
        let text: Option<String> = groups.iter().map(|number| self.texts.get(number).map(String::as_str)).collect();
        Some(GroupSets { sets: sets.clone(), ..GroupSets::parse(&text?).ok()? })
    }

    /// The version before the last change of a set, or of any group.
    pub fn previous(&self, set: Option<&str>) -> Option<u64> {
        let texts = |version| Some(BTreeSet::from_iter(self.groups(version)?.of(set).iter().map(GroupConfig::to_toml)));
        let mut versions = self.versions.keys().rev().copied();
        let present = texts(versions.next()?);
        versions.find(|version| set.is_none() || texts(*version) != present)
    }

    pub(super) fn add(&mut self, version: u64, all: &GroupSets, source: String, applied_at: Option<u64>) {
        let known: HashMap<String, u64> = self.texts.iter().map(|(number, text)| (text.clone(), *number)).collect();
        let mut groups = Vec::new();
        for text in all.groups.iter().map(GroupConfig::to_toml) {
            let next = self.texts.last_key_value().map_or(0, |(last, _)| last + 1);
            let number = known.get(&text).copied().unwrap_or(next);
            self.texts.insert(number, text);
            groups.push(number);
        }
        self.versions.insert(version, KeptVersion { applied_at, source, groups, sets: all.sets.clone() });
    }

    /// The change that stores as many of the last versions as fit.
    pub(super) fn into_change(mut self) -> StateChange {
        loop {
            let text = serde_json::to_string(&self).unwrap_or_default();
            if self.versions.len() <= MAX_VERSIONS && text.len() <= MAX_BYTES {
                return StateChange::record([Subject::GroupHistory.fact(text)]);
            }
            self.versions.pop_first();
            let used = BTreeSet::from_iter(self.versions.values().flat_map(|version| &version.groups));
            self.texts.retain(|number, _| used.contains(number));
        }
    }
}
