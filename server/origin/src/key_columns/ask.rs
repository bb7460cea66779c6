//! Gets the plan of a group's query, and the types of its parameters and columns. The query is not
//! run, and each message leaves the session as it was, because a pooler may share it.

use std::collections::HashMap;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use sqlx::Row;

use super::plan::{Plan, marker};
use crate::group::GroupConfig;
use crate::invalidation::{Invalidation, literal};
use crate::placeholder::Query;
use crate::postgres::{Catalog, place_among, session_error};
use crate::session::SessionError;

/// The base type of each domain, and `anyenum` for each enum.
const TYPES: &str = "
    SELECT coalesce(json_object_agg(format_type(t.oid, NULL),
        CASE t.typtype WHEN 'e' THEN 'anyenum' ELSE format_type(t.typbasetype, NULL) END), '{}')
    FROM pg_catalog.pg_type t WHERE t.typtype IN ('d', 'e')";

/// The base type of each domain, and `anyenum` for each enum, by their names in SQL.
pub(super) type Types = HashMap<String, String>;

/// The database's view of one group.
#[derive(Debug)]
pub(super) struct Evidence {
    pub(super) plan: Plan,
    /// The type of each capture that the query uses, by its number from 1.
    pub(super) captures: HashMap<usize, String>,
    /// A table for each entry of `invalidated_by`.
    pub(super) tables: Vec<Table>,
}

/// A table of `invalidated_by`. It is empty if there is no such table.
#[derive(Debug, Deserialize)]
pub(super) struct Table {
    /// Schema and name of the table, and of its partitions.
    pub(super) relations: Vec<(String, String)>,
    /// The type of each column. Columns with a nondeterministic collation are left out.
    pub(super) columns: HashMap<String, String>,
}

pub(super) async fn types(session: &mut Catalog) -> Result<Types, SessionError> {
    json(session, TYPES).await
}

pub(super) async fn evidence(session: &mut Catalog, group: &GroupConfig) -> Result<Evidence, SessionError> {
    let query = Query::parse(&group.load).map_err(|error| SessionError::unfit(error.to_string(), ""))?;
    let captures = capture_types(session, &query).await?;
    let marked = query.replace(|number| marker(number, captures.get(&number).map_or("text", String::as_str)));
    // The markers are NULL, so pruning would remove all partitions from the plan.
    let explain =
        format!("SET LOCAL enable_partition_pruning = off; EXPLAIN (VERBOSE, COSTS off, FORMAT JSON) {marked}");
    let plan = Plan::read(&json(session, &explain).await?);
    let tables: Vec<String> = group.invalidated_by.iter().map(table).collect();
    let tables = json(session, &format!("SELECT to_json(ARRAY[{}])", tables.join(", "))).await?;
    Ok(Evidence { plan, captures, tables })
}

async fn capture_types(session: &mut Catalog, query: &Query) -> Result<HashMap<usize, String>, SessionError> {
    let used = query.used();
    let numbered = query.replace(|number| format!("${}", place_among(&used, number)));
    // A cancelled transaction can leave its statement in the session, so no name is used twice.
    let name = format!("forebay_{:016x}", rand::random::<u64>());
    let sql = format!(
        "PREPARE {name} AS {numbered}\n; SELECT to_json(parameter_types::text[]) FROM pg_catalog.pg_prepared_statements \
         WHERE name = '{name}'; DEALLOCATE {name}"
    );
    Ok(used.iter().copied().zip(json::<Vec<String>>(session, &sql).await?).collect())
}

/// An expression for a [`Table`].
fn table(named: &Invalidation) -> String {
    format!(
        "(SELECT json_build_object('relations', ARRAY(
            SELECT json_build_array(s.nspname, c.relname)
            FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace s ON s.oid = c.relnamespace
            WHERE c.oid IN (SELECT t.oid UNION SELECT p.relid FROM pg_catalog.pg_partition_tree(t.oid) p)
        ), 'columns', (
            SELECT coalesce(json_object_agg(a.attname, format_type(a.atttypid, NULL)), '{{}}')
            FROM pg_catalog.pg_attribute a LEFT JOIN pg_catalog.pg_collation l ON l.oid = a.attcollation
            WHERE a.attrelid = t.oid AND a.attnum > 0 AND NOT a.attisdropped AND l.collisdeterministic IS NOT FALSE
        )) FROM pg_catalog.to_regclass({}) AS t(oid))",
        literal(&named.table.to_string())
    )
}

/// The JSON in the last row of a message.
async fn json<T: DeserializeOwned>(session: &mut Catalog, sql: &str) -> Result<T, SessionError> {
    let row = session.rows(sql).await?.pop().ok_or_else(|| SessionError::unfit("the database returned no row", ""))?;
    let text: &str = row.try_get_unchecked(0).map_err(session_error)?;
    serde_json::from_str(text).map_err(|error| SessionError::unfit(error.to_string(), ""))
}
