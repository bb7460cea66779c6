//! Counts the invalidations of whole groups, and stores the checkpoints of the change feeds. A
//! group covers the keys of one pattern, such as `product:{id}`, that are loaded from the database.
//! It is invalidated when changes of the database may have been missed, or when a change can
//! concern any key of the group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::{Refusal, StateChange};

/// The largest number of groups with a counter.
const MAX_GROUPS: usize = 4_096;

/// The largest number of checkpoints that one change can store.
const MAX_FEEDS: usize = 16;

/// The largest size of a checkpoint in bytes.
pub(super) const MAX_CHECKPOINT: usize = 1 << 20;

/// The name of a checkpoint that is not stored. It lists groups whose counters are removed, with
/// zero bytes between them. Nodes before version 0.5 would store it.
const FORGOTTEN: &str = "forgotten groups";

/// The prefix of checkpoints that begin with their version. Only the next version can replace one.
/// They need the level 0.6.
const VERSIONED: &str = "versioned/";

/// How often each group was invalidated, and the checkpoints of the change feeds. The nodes'
/// reports on their journals of pending writes are stored as checkpoints, too.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invalidations {
    generations: BTreeMap<String, u64>,
    checkpoints: BTreeMap<String, String>,
}

impl Invalidations {
    /// The number of invalidations of each group that was invalidated at least once.
    pub fn generations(&self) -> impl Iterator<Item = (&str, u64)> {
        self.generations.iter().map(|(group, times)| (group.as_str(), *times))
    }

    /// A feed's checkpoint: a text by which another node can continue to read the feed.
    pub fn checkpoint(&self, feed: &str) -> Option<&str> {
        self.checkpoints.get(feed).map(String::as_str)
    }

    /// The version and the text that [`StateChange::replace_versioned`] has stored. Version 0 is
    /// empty.
    pub fn versioned(&self, name: &str) -> (u64, &str) {
        split_version(self.checkpoint(&format!("{VERSIONED}{name}")).unwrap_or_default())
    }

    /// All checkpoints, each with the name under which it is stored.
    pub fn checkpoints(&self) -> impl Iterator<Item = (&str, &str)> {
        self.checkpoints.iter().map(|(name, checkpoint)| (name.as_str(), checkpoint.as_str()))
    }

    /// The checkpoints of [`Self::versioned`], such as the users.
    pub fn all_versioned(&self) -> impl Iterator<Item = (&str, &str)> {
        self.checkpoints().filter(|(name, _)| name.starts_with(VERSIONED))
    }

    /// A copy that has only [`Self::all_versioned`].
    pub fn only_versioned(&self) -> Invalidations {
        let checkpoints = self.all_versioned().map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
        Invalidations { checkpoints, ..Invalidations::default() }
    }

    /// The checkpoints for a cluster that succeeds this one. Versions begin again there, and nothing
    /// about this cluster's members applies.
    pub fn for_successor(&self) -> impl Iterator<Item = (String, String)> {
        let of_members = [super::snapshots::PREFIX, super::kept_copies::PREFIX, super::settings::PREFIX];
        let kept = self.checkpoints.iter().filter(move |(name, _)| !of_members.iter().any(|it| name.starts_with(it)));
        kept.map(|(name, checkpoint)| {
            let is_versioned = name.starts_with(VERSIONED);
            (name.clone(), if is_versioned { format!("1 {}", split_version(checkpoint).1) } else { checkpoint.clone() })
        })
    }

    /// If the counters of `groups` do not fit, returns a checkpoint that makes room for them. It
    /// removes the counters of the groups for which `is_used` is false. It needs the level 0.5.
    pub fn room_for(&self, groups: &[String], is_used: impl Fn(&str) -> bool) -> Option<(String, String)> {
        let unused = || self.generations.keys().map(String::as_str).filter(|group| !is_used(group)).collect::<Vec<_>>();
        (self.count_with(groups) > MAX_GROUPS).then(|| (FORGOTTEN.to_owned(), unused().join("\0")))
    }

    /// The checkpoints whose names begin with `prefix`, each with the rest of its name.
    pub fn with_prefix<'i>(&'i self, prefix: &str) -> impl Iterator<Item = (&'i str, &'i str)> {
        let from = self.checkpoints.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map_while(move |(name, text)| Some((name.strip_prefix(prefix)?, text.as_str())))
    }

    pub(super) fn insert(&mut self, name: String, text: String) {
        self.checkpoints.insert(name, text);
    }

    pub(super) fn remove_with_prefix(&mut self, prefix: &str) {
        self.checkpoints.retain(|name, _| !name.starts_with(prefix));
    }

    pub(super) fn remove(&mut self, checkpoint: &str) {
        self.checkpoints.remove(checkpoint);
    }

    fn count_with(&self, groups: &[String]) -> usize {
        self.generations.len() + groups.iter().filter(|group| !self.generations.contains_key(*group)).count()
    }

    /// Invalidates groups and stores checkpoints of feeds, or does neither.
    pub(super) fn add(&mut self, groups: Vec<String>, mut checkpoints: Vec<(String, String)>) -> Result<(), Refusal> {
        let lists = checkpoints.extract_if(.., |(name, _)| name == FORGOTTEN);
        let mut forgotten: BTreeSet<String> =
            lists.flat_map(|(_, list)| list.split('\0').map(str::to_owned).collect::<Vec<_>>()).collect();
        forgotten.retain(|group| self.generations.contains_key(group) && !groups.contains(group));
        if self.count_with(&groups) - forgotten.len() > MAX_GROUPS {
            return Err(Refusal::Other(format!(
                "the cluster can count the invalidations of {MAX_GROUPS} groups at most"
            )));
        }
        if checkpoints.len() > MAX_FEEDS || checkpoints.iter().any(|(_, checkpoint)| checkpoint.len() > MAX_CHECKPOINT)
        {
            return Err(Refusal::Other(format!(
                "a change stores at most {MAX_FEEDS} checkpoints of change feeds, each of at most {MAX_CHECKPOINT} bytes"
            )));
        }
        for (name, new) in checkpoints.iter().filter(|(name, _)| name.starts_with(VERSIONED)) {
            let (stored, _) = split_version(self.checkpoint(name).unwrap_or_default());
            if split_version(new).0 != stored + 1 {
                return Err(Refusal::Other(format!("{name} was replaced meanwhile: its version is now {stored}")));
            }
        }
        self.generations.retain(|group, _| !forgotten.contains(group));
        for group in groups {
            *self.generations.entry(group).or_default() += 1;
        }
        self.checkpoints.extend(checkpoints);
        Ok(())
    }
}

impl StateChange {
    /// Stores a text by name, if the stored text has the version before `version`.
    pub fn replace_versioned(name: &str, version: u64, text: &str) -> StateChange {
        let memories = vec![(format!("{VERSIONED}{name}"), format!("{version} {text}"))];
        StateChange::CallIn { groups: Vec::new(), memories }
    }
}

fn split_version(checkpoint: &str) -> (u64, &str) {
    checkpoint.split_once(' ').and_then(|(version, text)| Some((version.parse().ok()?, text))).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_next_version_replaces_a_versioned_text() {
        let mut invalidations = Invalidations::default();
        for (version, text, is_stored) in
            [(2, "early", false), (1, "first", true), (1, "rival", false), (2, "a b", true)]
        {
            let StateChange::CallIn { groups, memories } = StateChange::replace_versioned("x", version, text) else {
                panic!("another change")
            };
            assert_eq!(invalidations.add(groups, memories).is_ok(), is_stored, "{text}");
        }
        assert_eq!([invalidations.versioned("x"), invalidations.versioned("y")], [(2, "a b"), (0, "")]);
    }

    #[test]
    fn invalidations_are_counted_and_checkpoints_are_stored() {
        let mut invalidations = Invalidations::default();
        let invalidate = |invalidations: &mut Invalidations, groups: &[&str], checkpoint: &[(&str, &str)]| {
            let groups = groups.iter().map(|group| (*group).to_owned()).collect();
            invalidations.add(
                groups,
                checkpoint.iter().map(|(feed, checkpoint)| ((*feed).to_owned(), (*checkpoint).to_owned())).collect(),
            )
        };
        invalidate(&mut invalidations, &["a", "b"], &[("wal", "one")]).expect("within the limits");
        invalidate(&mut invalidations, &["b"], &[("wal", "two"), ("notify", "three")]).expect("within the limits");
        assert_eq!(invalidations.generations().collect::<Vec<_>>(), [("a", 1), ("b", 2)]);
        assert_eq!(
            (invalidations.checkpoint("wal"), invalidations.checkpoint("notify"), invalidations.checkpoint("kafka")),
            (Some("two"), Some("three"), None)
        );
        let before = invalidations.clone();
        assert!(invalidate(&mut invalidations, &["c"], &[("wal", &"x".repeat(MAX_CHECKPOINT + 1))]).is_err());
        assert_eq!(invalidations, before);
        let many: Vec<String> = (0..MAX_GROUPS).map(|n| n.to_string()).collect();
        assert!(invalidations.add(many.clone(), Vec::new()).is_err());
        assert_eq!(invalidations, before);

        assert_eq!(invalidations.room_for(&many[2..], |_| false), None);
        let room = invalidations.room_for(&many[1..], |group| group == "b");
        invalidations.add(many[1..].to_vec(), Vec::from_iter(room)).expect("the counter of a is removed");
        assert_eq!(
            invalidations.generations().filter(|(group, _)| ["a", "b"].contains(group)).collect::<Vec<_>>(),
            [("b", 2)]
        );
        assert_eq!(invalidations.checkpoints, before.checkpoints);
    }
}
