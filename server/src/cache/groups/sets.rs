//! Named sets of groups, so that each service replaces only its own.
//!
//! Several sets can have the same group, as two versions of a service do. It stays until the last
//! of them drops it. The first line of the agreed text is a comment with the sets, so they change
//! with the groups.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use forebay_origin::{Diagnostic, GroupConfig, KeyPattern, parse_groups, to_toml};

use super::follow::AGREED;

const HEAD: &str = "# sets: ";

/// The names of each set's groups.
pub type Sets = BTreeMap<String, BTreeSet<String>>;

/// One version of a cluster's groups, without those of `--tables`.
#[derive(Clone, Default)]
pub struct GroupSets {
    pub groups: Vec<GroupConfig>,
    pub sets: Sets,
}

impl GroupSets {
    /// Reads a result of [`Self::to_text`].
    pub(crate) fn parse(text: &str) -> Result<GroupSets, Vec<Diagnostic>> {
        Ok(GroupSets { groups: parse_groups(text, AGREED)?, sets: sets_in(text) })
    }

    pub(super) fn to_text(&self) -> String {
        let sets = serde_json::to_string(&self.sets).ok().filter(|_| !self.sets.is_empty());
        sets.map(|json| format!("{HEAD}{json}\n")).unwrap_or_default() + &to_toml(&self.groups)
    }

    /// The groups of a set, or all groups.
    pub fn of(&self, set: Option<&str>) -> Vec<GroupConfig> {
        let is_member =
            |group: &&GroupConfig| set.is_none_or(|set| owners(&self.sets, &group.name).any(|it| it == set));
        self.groups.iter().filter(is_member).cloned().collect()
    }

    /// The set's groups in this former version, and those without a set that it has taken over
    /// since.
    pub(super) fn to_restore(&self, set: &str, present: &Sets) -> Vec<GroupConfig> {
        let is_wanted = |group: &&GroupConfig| {
            let sets = if owners(&self.sets, &group.name).next().is_some() { &self.sets } else { present };
            owners(sets, &group.name).any(|it| it == set)
        };
        self.groups.iter().filter(is_wanted).cloned().collect()
    }

    /// The same groups, with `new` in the place of the set's. The set takes over equal groups
    /// without a set. For `None`, `new` replaces the groups that are in no set.
    ///
    /// # Errors
    /// A problem and a hint, when one of `new` would change a group that is not the set's alone.
    pub(super) fn with(
        &self,
        set: Option<&str>,
        mut new: Vec<GroupConfig>,
    ) -> Result<GroupSets, (String, &'static str)> {
        let (mut sets, names) = (self.sets.clone(), BTreeSet::from_iter(new.iter().map(|group| group.name.clone())));
        let former = match set {
            Some(set) => sets.remove(set).unwrap_or_default(),
            None => self
                .groups
                .iter()
                .map(|old| old.name.clone())
                .filter(|name| owners(&sets, name).next().is_none())
                .collect(),
        };
        let stays =
            |name: &String| owners(&sets, name).next().is_some() || !former.contains(name) && !names.contains(name);
        let wanted: HashMap<String, String> = new.iter().map(|group| (group.name.clone(), group.to_toml())).collect();
        let staying = BTreeSet::from_iter(self.groups.iter().map(|old| &old.name).filter(|name| stays(name)));
        new.retain(|group| !staying.contains(&group.name));
        let old_keys: HashSet<&KeyPattern> = self.groups.iter().map(|old| &old.key).collect();
        let with_new_keys = Vec::from_iter(new.iter().filter(|group| !old_keys.contains(&group.key)));
        let (mut groups, mut place) = (Vec::new(), None);
        for old in &self.groups {
            let (name, other) = (&old.name, owners(&sets, &old.name).next());
            let differs = wanted.get(name).is_some_and(|text| *text != old.to_toml());
            if differs && let Some(other) = other {
                let hint = "give the group another name and key, or remove it from that set first";
                return Err((format!("the set {other:?} has another definition of the group {name:?}"), hint));
            }
            if differs && !former.contains(name) {
                let hint =
                    "give the group another name and key; or apply it unchanged first, which moves it into the set";
                return Err((format!("the cluster has another definition of the group {name:?}, in no set"), hint));
            }
            let stays = staying.contains(name);
            let is_foreign = stays && !names.contains(name);
            if is_foreign && let Some(taker) = with_new_keys.iter().find(|group| old.key.may_overlap(&group.key)) {
                let problem = format!(
                    "keys of `{}` can belong to the group {name:?} with `{}`, which is not in this set",
                    taker.key, old.key
                );
                return Err((problem, "give the keys of each set a prefix of their own"));
            }
            // A specific pattern must precede a general one of the same file.
            if place.is_none() && (!stays || !is_foreign && new.iter().any(|group| old.key.covers(&group.key))) {
                place = Some(groups.len());
            }
            groups.extend(stays.then(|| old.clone()));
        }
        let place = place.unwrap_or(groups.len());
        groups.splice(place..place, new);
        sets.extend(set.filter(|_| !names.is_empty()).map(|set| (set.to_owned(), names)));
        Ok(GroupSets { groups, sets })
    }
}

/// The sets in a result of [`GroupSets::to_text`].
pub(super) fn sets_in(text: &str) -> Sets {
    text.lines().next().and_then(|line| serde_json::from_str(line.strip_prefix(HEAD)?).ok()).unwrap_or_default()
}

/// A result of [`GroupSets::to_text`] as a text that replaces the groups of all sets.
pub(crate) fn as_backup(text: &str) -> String {
    if is_backup(text) { text.to_owned() } else { format!("{HEAD}{{}}\n{text}") }
}

/// True if the text lists the sets, which a groups file does not.
pub(super) fn is_backup(text: &str) -> bool {
    text.lines().next().and_then(|line| serde_json::from_str::<Sets>(line.strip_prefix(HEAD)?).ok()).is_some()
}

/// The sets that have a group.
pub(crate) fn owners<'s>(sets: &'s Sets, group: &'s str) -> impl Iterator<Item = &'s String> {
    sets.iter().filter(move |(_, names)| names.contains(group)).map(|(set, _)| set)
}
