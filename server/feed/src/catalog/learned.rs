//! The learned queries of a feed. Unlike a declared group, a query that the feed does not cover is
//! no error, and fails no barrier.
//!
//! **Invariant.** *The feed announces a learned query's rules only while it covers the query.* Nodes answer
//! a query only with rules, and new rules take effect before the next barrier.

use std::collections::BTreeSet;
use std::sync::Arc;

use forebay_origin::{Cause, Derived, DerivedGroups, Diagnostic, GroupConfig, TableName};

use super::tables::CatalogSnapshot;
use crate::status::RefusedQuery;

/// The most bytes in the rules of all learned queries. They share one fact with those of the groups.
const MAX_BYTES_OF_RULES: usize = 384 << 10;

/// The rules of the learned queries that the catalog snapshot covers.
pub(crate) fn covered(catalog: &CatalogSnapshot) -> DerivedGroups {
    let mut bytes = 0;
    let fits = |(name, derived): &(&String, &Arc<Derived>)| {
        bytes += name.len() + serde_json::to_vec(&***derived).map_or(0, |json| json.len());
        bytes <= MAX_BYTES_OF_RULES
    };
    let covered = catalog.learned.iter().filter(|(name, _)| catalog.covered.contains_key(*name));
    covered.take_while(fits).map(|(name, derived)| (name.clone(), Arc::clone(derived))).collect()
}

/// Notes that the learned queries of these tables cannot be followed, for a lasting reason.
pub(crate) fn refuse(catalog: &mut CatalogSnapshot, groups: &[GroupConfig], tables: &BTreeSet<TableName>, why: &str) {
    for table in tables {
        let names = catalog.tables.get(table).map(|table| &table.groups);
        let users =
            groups.iter().filter(|it| it.kind.needs_coverage() && names.is_some_and(|names| names.contains(&it.name)));
        let problem = format!("the change feed cannot follow `{table}`: {why}");
        catalog.diagnostics.extend(users.map(|group| group.diagnostic("invalidated_by", problem.clone(), "")));
    }
}

/// The learned queries that the feed cannot follow, each with its first problem. `covered` is the
/// result of [`covered`]. The `delayed` queries only wait for a lock or a connection.
pub(crate) fn refused(
    catalog: &CatalogSnapshot,
    covered: &DerivedGroups,
    delayed: &BTreeSet<&str>,
) -> Vec<RefusedQuery> {
    let mut names = BTreeSet::from_iter(delayed.iter().copied().map(Some));
    let surplus = catalog.learned.keys().filter(|it| catalog.covered.contains_key(*it) && !covered.contains_key(*it));
    let diagnostics =
        catalog.diagnostics.iter().filter(|diagnostic| is_about_query(diagnostic) && names.insert(diagnostic.group()));
    diagnostics
        .map(|diagnostic| RefusedQuery {
            group: diagnostic.group().unwrap_or_default().to_owned(),
            reason: diagnostic.problem.clone(),
            inputs: if let Some(Cause::Inputs(inputs)) = diagnostic.cause() { Some(inputs.clone()) } else { None },
        })
        .chain(surplus.map(|name| RefusedQuery {
            group: name.clone(),
            reason: "there is no room for its rules".to_owned(),
            inputs: None,
        }))
        .collect()
}

pub(crate) fn is_about_query(diagnostic: &Diagnostic) -> bool {
    diagnostic.subject.as_ref().is_some_and(|subject| !subject.kind.is_declared())
}
