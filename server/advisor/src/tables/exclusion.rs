//! Applies the [`Exclusions`] to the tables of a listing, and explains the result.

use std::collections::HashMap;

use forebay_origin::internals::{CatalogColumn, CatalogTable, ExclusionCause, Family, Label};
use forebay_origin::{Diagnostic, Exclusions};

use super::PLACE;
use super::relation::Relation;

/// Marks the tables and columns that are left out. Returns an error for each exclusion without a
/// match.
pub(super) fn apply(exclusions: &Exclusions, relations: &mut [Relation]) -> Vec<Diagnostic> {
    let tables = Vec::from_iter(relations.iter().map(catalog_table));
    let families = families(relations, &tables);
    for ((relation, family), mut left_out) in relations.iter_mut().zip(&families).zip(exclusions.judge_all(&families)) {
        // A table with a possible secret lists its columns, because its `SELECT *` would be
        // refused.
        relation.may_hide_columns =
            left_out.may_lack_columns || family.table.columns.iter().any(CatalogColumn::has_secret_name);
        (relation.exclusion, relation.has_row_security) = (left_out.table, family.has_row_security());
        for column in &mut relation.columns {
            // A client that reads a row knows its key.
            let is_hidden = |cause: &ExclusionCause| *cause != ExclusionCause::Secret || column.key_place.is_none();
            let cause = left_out.columns.remove(&column.name).filter(is_hidden);
            column.is_secret = !column.is_left_out && cause == Some(ExclusionCause::Secret);
            column.is_left_out |= cause.is_some();
        }
    }
    let unmatched = exclusions.unmatched().into_iter().map(|pattern| {
        let meant = pattern.nearest(&tables).map(|meant| format!("did you mean {meant}? ")).unwrap_or_default();
        let problem = format!("the exclusion `{pattern}` matches nothing, so it may be misspelt or outdated");
        let hint = format!("{meant}correct or remove it, or write `{pattern}?` for a name that need not exist");
        Diagnostic::unplaced("--tables, --queries-exclude", problem, hint)
    });
    unmatched.collect()
}

/// A warning about the columns of a served table that are left out as secrets.
pub(super) fn secrets(table: &Relation) -> Option<Diagnostic> {
    let secrets = || table.columns.iter().filter(|column| column.is_secret);
    let names = Vec::from_iter(secrets().map(|column| format!("`{}`", column.name))).join(" and ");
    let first = format!("{}.{}", table.table_name(), Label(&secrets().next()?.name));
    let problem = format!("the values of `{}` lack {names}, which may be secret", table.table_name());
    Some(Diagnostic::unplaced(PLACE, problem, format!("add +{first} to --tables to serve it, or -{first} to confirm")))
}

fn catalog_table(relation: &Relation) -> CatalogTable {
    let Relation { id, schema, name, ignores_case, has_row_security, columns, .. } = relation.clone();
    let columns =
        columns.into_iter().map(|it| CatalogColumn { number: it.number, name: it.name, type_name: it.type_name });
    CatalogTable { id, schema, name, ignores_case, has_row_security, columns: columns.collect() }
}

/// The family of each relation. `tables` has the same order.
fn families<'t>(relations: &[Relation], tables: &'t [CatalogTable]) -> Vec<Family<'t>> {
    let places: HashMap<i64, usize> = relations.iter().enumerate().map(|(place, it)| (it.oid, place)).collect();
    let alone = |table| Family { table, ancestors: Vec::new(), descendants: Vec::new() };
    let mut families = Vec::from_iter(tables.iter().map(alone));
    for (place, relation) in relations.iter().enumerate() {
        let mut next = relation.parents.clone();
        while let Some(oid) = next.pop() {
            if let Some(&ancestor) = places.get(&oid) {
                families[place].ancestors.push(&tables[ancestor]);
                families[ancestor].descendants.push(&tables[place]);
                next.extend(&relations[ancestor].parents);
            }
        }
    }
    families
}
