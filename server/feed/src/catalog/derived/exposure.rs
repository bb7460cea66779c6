//! Checks a query against the [`Exclusions`], through its views, functions and partitions.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use forebay_origin::Exclusions;
use forebay_origin::internals::{Catalog, CatalogTable, ExclusionCause, Family, Label, SessionError, TABLE_ID};

use super::walk::Walked;

/// The relation with the oid `$1`, its ancestors and its descendants, each with its [`Kinship`].
/// `$2` is [`TABLE_ID`].
const FAMILY: &str = "
    WITH RECURSIVE up(member) AS (SELECT $1::oid UNION SELECT inhparent FROM up JOIN pg_catalog.pg_inherits ON inhrelid = member),
    down(member) AS (SELECT $1::oid UNION SELECT inhrelid FROM down JOIN pg_catalog.pg_inherits ON inhparent = member)
    SELECT coalesce(json_agg(json_build_array(
        CASE WHEN member = $1::oid THEN 'Own' WHEN member IN (TABLE up) THEN 'Ancestor' ELSE 'Descendant' END,
        json_build_object('id', $2, 'schema', s.nspname, 'name', c.relname, 'has_row_security', c.relrowsecurity,
            'columns', ARRAY(SELECT json_build_object('number', attnum, 'name', attname, 'type_name', t.typname)
                FROM pg_catalog.pg_attribute JOIN pg_catalog.pg_type d ON d.oid = atttypid
                JOIN pg_catalog.pg_type t ON t.oid = coalesce(nullif(d.typbasetype, 0), d.oid)
                WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped)))), '[]')
    FROM (TABLE up UNION TABLE down) family JOIN pg_catalog.pg_class c ON c.oid = member
    JOIN pg_catalog.pg_namespace s ON s.oid = c.relnamespace";

/// The exclusions, and the families that one session has looked up, by their oids.
pub(super) struct ExposureCheck {
    exclusions: Arc<Exclusions>,
    families: HashMap<u32, Vec<(Kinship, CatalogTable)>>,
}

#[derive(Clone, Copy, PartialEq, Eq, serde::Deserialize)]
enum Kinship {
    Own,
    Ancestor,
    Descendant,
}

impl ExposureCheck {
    pub(super) fn new(exclusions: Arc<Exclusions>) -> ExposureCheck {
        ExposureCheck { exclusions, families: HashMap::new() }
    }

    /// A query of the Postgres port `has_role`. Its client gets only results that it may read
    /// itself, so only the user's own exclusions apply to it.
    ///
    /// # Errors
    /// When the query reads something that must not be served, or Postgres does not answer.
    pub(super) async fn check(
        &mut self,
        session: &mut Catalog,
        walked: &Walked,
        has_role: bool,
    ) -> Result<(), SessionError> {
        if has_role && !self.exclusions.has_patterns() {
            return Ok(());
        }
        // The walk does not tell which columns of a view the query reads.
        let views = walked.views.iter().map(|oid| (*oid, None));
        for (oid, read) in Vec::from_iter(walked.uses.iter().map(|it| (it.oid, it.read.as_ref())).chain(views)) {
            if let Entry::Vacant(family) = self.families.entry(oid) {
                let sql = FAMILY.replace("$1", &oid.to_string()).replace("$2", TABLE_ID);
                family.insert(session.json(&sql).await?);
            }
            if let Some(reason) = self.refusal(oid, read, has_role) {
                return Err(SessionError::unfit(reason, ""));
            }
        }
        Ok(())
    }

    /// `read` has the columns that the query reads, or `None` for all.
    fn refusal(&self, oid: u32, read: Option<&BTreeSet<String>>, has_role: bool) -> Option<String> {
        let members = self.families.get(&oid).into_iter().flatten();
        let of = |wanted| Vec::from_iter(members.clone().filter(|(kinship, _)| *kinship == wanted).map(|(_, it)| it));
        let Some(table) = of(Kinship::Own).pop() else { return Some("one of its tables was dropped".to_owned()) };
        let family = Family { table, ancestors: of(Kinship::Ancestor), descendants: of(Kinship::Descendant) };
        let (left_out, name) =
            (self.exclusions.judge(&family), format!("{}.{}", Label(&table.schema), Label(&table.name)));
        if family.has_row_security() && !has_role {
            return Some(format!("its result depends on the role, because of the row-level security of {name}"));
        }
        let columns = left_out.columns.into_iter().filter(|(column, cause)| {
            read.is_none_or(|read| read.contains(column)) && !(has_role && *cause == ExclusionCause::Secret)
        });
        let columns = columns.map(|(column, cause)| (format!("{name}.{}", Label(&column)), cause));
        Some(match left_out.table.map(|cause| (name.clone(), cause)).into_iter().chain(columns).next()? {
            (column, ExclusionCause::Secret) => format!("it reads {column}, which looks like a secret"),
            (part, ExclusionCause::Named(rule) | ExclusionCause::Related(rule)) => {
                format!("it reads {part}, which the exclusion {rule} leaves out")
            }
        })
    }
}
