//! Counts the invalidations of whole groups, and stores the facts of each [`Subject`]. A group
//! covers the keys of one pattern, such as `product:{id}`, that are loaded from the database. It is
//! invalidated when changes of the database may have been missed, or when a change can concern any
//! key of the group.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::claim::Claim;
use super::subject::InSuccessor;
use super::{Fact, Refusal, StateChange, Subject};

/// The largest number of groups with a counter.
const MAX_GROUPS: usize = 4_096;

/// The largest number of facts that one change can store.
const MAX_FACTS_OF_CHANGE: usize = 16;

/// The largest size of a fact in bytes.
pub(super) const MAX_FACT: usize = 1 << 20;

/// The prefix of facts that begin with their version. Only the next version can replace one.
const VERSIONED: &str = "versioned/";

/// How often each group was invalidated, and the texts of the facts by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Facts {
    generations: BTreeMap<String, u64>,
    texts: BTreeMap<String, String>,
}

impl Facts {
    /// The number of invalidations of each group that was invalidated at least once.
    pub fn generations(&self) -> impl Iterator<Item = (&str, u64)> {
        self.generations.iter().map(|(group, times)| (group.as_str(), *times))
    }

    pub fn get(&self, subject: Subject) -> Option<&str> {
        self.texts.get(subject.prefix()).map(String::as_str)
    }

    pub fn about(&self, subject: Subject, item: impl Display) -> Option<&str> {
        self.texts.get(&subject.name(item)).map(String::as_str)
    }

    /// Each item of the subject, with its text.
    pub fn items(&self, subject: Subject) -> impl Iterator<Item = (&str, &str)> {
        debug_assert_ne!(subject, Subject::Checkpoint, "checkpoints have no prefix");
        self.with_prefix(subject.prefix())
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.texts.keys().map(String::as_str)
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.texts.get(name).map(String::as_str)
    }

    pub(super) fn has(&self, fact: &Fact) -> bool {
        self.texts.get(&fact.name) == Some(&fact.text)
    }

    /// The version and the text that [`StateChange::replace_versioned`] has stored. Version 0 is
    /// empty.
    pub fn versioned(&self, subject: Subject) -> (u64, &str) {
        split_version(self.get(subject).unwrap_or_default())
    }

    /// The facts of [`Self::versioned`], such as the users.
    pub fn all_versioned(&self) -> impl Iterator<Item = (&str, &str)> {
        self.with_prefix(VERSIONED)
    }

    /// A copy that has only [`Self::all_versioned`].
    pub fn only_versioned(&self) -> Facts {
        let texts = self.all_versioned().map(|(name, text)| (format!("{VERSIONED}{name}"), text.to_owned())).collect();
        Facts { texts, ..Facts::default() }
    }

    /// The facts for a cluster that succeeds this one. Versions begin again there, and nothing
    /// about this cluster's members or epochs applies.
    pub fn for_successor(&self) -> impl Iterator<Item = Fact> {
        let kept = self.texts.iter().filter(|(name, _)| is_kept_in_successor(name));
        kept.map(|(name, text)| Fact {
            name: name.clone(),
            text: if name.starts_with(VERSIONED) { format!("1 {}", split_version(text).1) } else { text.clone() },
        })
    }

    /// If the counters of `groups` do not fit, returns a fact that makes room for them. It removes
    /// the counters of the groups for which `is_used` is false.
    pub fn room_for(&self, groups: &[String], is_used: impl Fn(&str) -> bool) -> Option<Fact> {
        let unused = || self.generations.keys().map(String::as_str).filter(|group| !is_used(group)).collect::<Vec<_>>();
        (self.count_with(groups) > MAX_GROUPS).then(|| Subject::ForgottenGroups.fact(unused().join("\0")))
    }

    /// The facts whose names begin with `prefix`, each with the rest of its name.
    fn with_prefix<'i>(&'i self, prefix: &str) -> impl Iterator<Item = (&'i str, &'i str)> {
        let from = self.texts.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map_while(move |(name, text)| Some((name.strip_prefix(prefix)?, text.as_str())))
    }

    pub(super) fn insert(&mut self, Fact { name, text }: Fact) {
        self.texts.insert(name, text);
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.texts.remove(name);
    }

    fn count_with(&self, groups: &[String]) -> usize {
        self.generations.len() + groups.iter().filter(|group| !self.generations.contains_key(*group)).count()
    }

    /// Invalidates groups and stores facts, or does neither.
    pub(super) fn add(&mut self, groups: Vec<String>, mut facts: Vec<Fact>) -> Result<(), Refusal> {
        let lists = facts.extract_if(.., |fact| fact.name == Subject::ForgottenGroups.prefix());
        let mut forgotten: BTreeSet<String> =
            lists.flat_map(|list| list.text.split('\0').map(str::to_owned).collect::<Vec<_>>()).collect();
        forgotten.retain(|group| self.generations.contains_key(group) && !groups.contains(group));
        if self.count_with(&groups) - forgotten.len() > MAX_GROUPS {
            return Err(Refusal::Other(format!(
                "the cluster can count the invalidations of {MAX_GROUPS} groups at most"
            )));
        }
        if facts.len() > MAX_FACTS_OF_CHANGE || facts.iter().any(|fact| fact.text.len() > MAX_FACT) {
            return Err(Refusal::Other(format!(
                "a change stores at most {MAX_FACTS_OF_CHANGE} facts, each of at most {MAX_FACT} bytes"
            )));
        }
        for Fact { name, text: new } in facts.iter().filter(|fact| fact.name.starts_with(VERSIONED)) {
            let (stored, _) = split_version(self.texts.get(name).map_or("", String::as_str));
            if split_version(new).0 != stored + 1 {
                return Err(Refusal::Other(format!("{name} was replaced meanwhile: its version is now {stored}")));
            }
        }
        self.generations.retain(|group, _| !forgotten.contains(group));
        for group in groups {
            *self.generations.entry(group).or_default() += 1;
        }
        self.texts.extend(facts.into_iter().map(|fact| (fact.name, fact.text)));
        Ok(())
    }
}

impl StateChange {
    pub fn record(facts: impl IntoIterator<Item = Fact>) -> StateChange {
        StateChange::Record { invalidated: Vec::new(), facts: facts.into_iter().collect() }
    }

    pub fn invalidate(groups: Vec<String>) -> StateChange {
        StateChange::Record { invalidated: groups, facts: Vec::new() }
    }

    /// Stores the users or the functions, if the stored ones have the version before `version`.
    pub fn replace_versioned(subject: Subject, version: u64, text: &str) -> StateChange {
        StateChange::record([subject.fact(format!("{version} {text}"))])
    }
}

fn is_kept_in_successor(name: &str) -> bool {
    let drops =
        |subject: &Subject| subject.in_successor() == InSuccessor::Dropped && name.starts_with(subject.prefix());
    Claim::named(name).is_none() && !Subject::ALL.iter().any(drops)
}

fn split_version(fact: &str) -> (u64, &str) {
    fact.split_once(' ').and_then(|(version, text)| Some((version.parse().ok()?, text))).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_items_of_a_subject_include_no_fact_of_another_one() {
        let mut facts = Facts::default();
        for subject in Subject::ALL {
            facts.insert(subject.fact_about("1/2", subject.prefix()));
        }
        for subject in Subject::ALL.iter().filter(|subject| **subject != Subject::Checkpoint) {
            assert_eq!(Vec::from_iter(facts.items(*subject)), [("1/2", subject.prefix())]);
        }
    }

    #[test]
    fn only_the_next_version_replaces_a_versioned_text() {
        let mut facts = Facts::default();
        for (version, text, is_stored) in
            [(2, "early", false), (1, "first", true), (1, "rival", false), (2, "a b", true)]
        {
            let StateChange::Record { invalidated, facts: new } =
                StateChange::replace_versioned(Subject::Users, version, text)
            else {
                panic!("another change")
            };
            assert_eq!(facts.add(invalidated, new).is_ok(), is_stored, "{text}");
        }
        assert_eq!([facts.versioned(Subject::Users), facts.versioned(Subject::Functions)], [(2, "a b"), (0, "")]);
    }

    #[test]
    fn invalidations_are_counted_and_checkpoints_are_stored() {
        let mut facts = Facts::default();
        let invalidate = |facts: &mut Facts, groups: &[&str], checkpoint: &[(&str, &str)]| {
            let groups = groups.iter().map(|group| (*group).to_owned()).collect();
            facts.add(
                groups,
                checkpoint.iter().map(|(feed, checkpoint)| Subject::Checkpoint.fact_about(feed, *checkpoint)).collect(),
            )
        };
        invalidate(&mut facts, &["a", "b"], &[("wal", "one")]).expect("within the limits");
        invalidate(&mut facts, &["b"], &[("wal", "two"), ("notify", "three")]).expect("within the limits");
        assert_eq!(facts.generations().collect::<Vec<_>>(), [("a", 1), ("b", 2)]);
        assert_eq!(
            (
                facts.about(Subject::Checkpoint, "wal"),
                facts.about(Subject::Checkpoint, "notify"),
                facts.about(Subject::Checkpoint, "kafka")
            ),
            (Some("two"), Some("three"), None)
        );
        let before = facts.clone();
        assert!(invalidate(&mut facts, &["c"], &[("wal", &"x".repeat(MAX_FACT + 1))]).is_err());
        assert_eq!(facts, before);
        let many: Vec<String> = (0..MAX_GROUPS).map(|n| n.to_string()).collect();
        assert!(facts.add(many.clone(), Vec::new()).is_err());
        assert_eq!(facts, before);

        assert_eq!(facts.room_for(&many[2..], |_| false), None);
        let room = facts.room_for(&many[1..], |group| group == "b");
        facts.add(many[1..].to_vec(), Vec::from_iter(room)).expect("the counter of a is removed");
        assert_eq!(facts.generations().filter(|(group, _)| ["a", "b"].contains(group)).collect::<Vec<_>>(), [("b", 2)]);
        assert_eq!(facts.texts, before.texts);
    }
}
