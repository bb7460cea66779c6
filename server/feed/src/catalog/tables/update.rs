//! Updates a catalog snapshot after a change of the groups, so that the cost does not grow with the other groups.
//!
//! **Invariant.** *The kept results are no older than they would be without the change.* The
//! [`CatalogWatch`](crate::catalog::watch::CatalogWatch) has just found their objects unaltered, and goes on
//! watching them. All objects of a new or changed group are looked up anew.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use forebay_origin::{Diagnostic, GroupConfig};

use super::{CatalogSnapshot, Table};

/// The groups that a catalog snapshot looks up.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Scope {
    #[default]
    AllGroups,
    ChangedGroups,
}

/// A catalog snapshot with its groups, before the feed has compared it with its triggers or its publication.
#[derive(Debug, Default)]
pub(crate) struct CachedCatalog {
    pub(crate) groups: Arc<Vec<GroupConfig>>,
    pub(crate) catalog: CatalogSnapshot,
}

impl CachedCatalog {
    /// Returns the results that still hold for `groups`, and the groups that they lack.
    ///
    /// A [`Table`] sums up the needs of its groups. So if one of them is gone or has changed, the table
    /// is looked up again for the others.
    pub(crate) fn reuse_for(self, groups: &[GroupConfig]) -> (CatalogSnapshot, Vec<&GroupConfig>) {
        let mut catalog = self.catalog;
        let mut gone: HashMap<&str, &GroupConfig> = self.groups.iter().map(|group| (&*group.name, group)).collect();
        let mut outdated = HashSet::new();
        for group in groups {
            if gone.remove(&*group.name).is_none_or(|it| it != group || it.change_feed() != group.change_feed()) {
                outdated.insert(group.name.clone());
            }
        }
        outdated.extend(gone.into_keys().map(str::to_owned));
        let has_outdated = |table: &Table| table.groups.iter().any(|group| outdated.contains(group));
        let tables = Vec::from_iter(catalog.tables.extract_if(.., |_, table| has_outdated(table)));
        outdated.extend(tables.into_iter().flat_map(|(_, table)| table.groups));
        catalog.forget(&outdated);
        (catalog, groups.iter().filter(|group| outdated.contains(&group.name)).collect())
    }
}

impl CatalogSnapshot {
    /// Adds the catalog snapshot of further groups.
    pub(crate) fn extend(&mut self, further: CatalogSnapshot) {
        self.scope = Scope::ChangedGroups;
        self.mapping.extend(further.mapping);
        self.facts.extend(further.facts);
        self.derived.extend(further.derived);
        self.learned.extend(further.learned);
        self.covered.extend(further.covered);
        self.diagnostics.extend(further.diagnostics);
        self.advice.extend(further.advice);
        self.unpublishable.extend(further.unpublishable);
        self.uses.extend(further.uses);
        self.kinds.extend(further.kinds);
        Arc::make_mut(&mut self.definitions).extend(Arc::unwrap_or_clone(further.definitions));
        (self.to_alter, self.retry_after) = (further.to_alter, further.retry_after);
        self.is_unfinished |= further.is_unfinished;
        for (name, mut table) in further.tables {
            if let Some(known) = self.tables.remove(&name) {
                table.add_needs(known);
            }
            self.tables.insert(name, table);
        }
    }

    fn forget(&mut self, groups: &HashSet<String>) {
        let is_kept = |group: &str| !groups.contains(group);
        let is_of_kept = |diagnostic: &Diagnostic| diagnostic.group().is_none_or(is_kept);
        self.mapping.retain(is_kept);
        self.diagnostics.retain(is_of_kept);
        self.advice.retain(is_of_kept);
        self.uses.retain(|(group, _)| is_kept(group));
        self.kinds.retain(|group, _| is_kept(group));
        for group in groups {
            self.derived.remove(group);
            self.learned.remove(group);
            self.covered.remove(group);
        }
    }
}

impl Table {
    fn add_needs(&mut self, mut other: Table) {
        self.columns.append(&mut other.columns);
        self.relevant.append(&mut other.relevant);
        self.groups.append(&mut other.groups);
        self.every_update_counts |= other.every_update_counts;
        other.types.append(&mut self.types);
        self.types = other.types;
    }
}
