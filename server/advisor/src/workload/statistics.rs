//! Reads Postgres' statistics of statements and tables.

use std::collections::BTreeMap;

use forebay_origin::TableName;
use forebay_origin::internals::{Catalog, Query, SessionError, literal};
use serde::Deserialize;

use super::Statement;
use super::words::{self, Words};

/// The SQLSTATE of an extension whose library is not loaded.
const NOT_LOADED: &str = "55000";

/// A key column with fewer values may be a kind of row, as in `status_id = 2` or
/// `roles.name = 'admin'`.
const MANY_VALUES: u32 = 100;

const HOW_TO_INSTALL: &str = "add pg_stat_statements to shared_preload_libraries (most hosted services have done so), \
    restart Postgres, run CREATE EXTENSION pg_stat_statements in this database, and let the application run for a \
    while; or paste the queries into a file, and give --sql FILE";

/// The schema of the extension.
const SCHEMA: &str = "
    SELECT to_json(ARRAY(SELECT extnamespace::regnamespace::text AS __forebay_s FROM pg_catalog.pg_extension
        WHERE extname = 'pg_stat_statements'))";

/// The statements of this database in the view `$1`, the slowest first. The time of a nested
/// statement is a part of its caller's. Old versions of the extension lack some columns.
const STATEMENTS: &str = "
    SELECT coalesce(json_agg(json_build_array(query, json_build_array(calls, coalesce(share, 0))) ORDER BY share DESC, query), '[]')
    FROM (SELECT query, sum(calls) AS calls, sum(time) / nullif(sum(sum(time)) OVER (), 0) AS share
        FROM $1 s, to_jsonb(s) j, coalesce((j ->> 'total_time')::float8,
            (j ->> 'total_exec_time')::float8 + (j ->> 'total_plan_time')::float8) t(time)
        WHERE dbid = (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database())
            AND j ->> 'toplevel' IS DISTINCT FROM 'false' AND query IS NOT NULL
        GROUP BY query) __forebay_s";

/// The [`TableUsage`] of the table with the schema and name `$1`. Counters that were never reset
/// are as old as those of the archiver. `$2` is [`MANY_VALUES`].
const TABLE: &str = "
    SELECT json_build_array(
        (SELECT coalesce(sum(n_tup_ins + n_tup_upd + n_tup_del), 0) FROM pg_catalog.pg_stat_all_tables
            WHERE relid = ANY (c.oid || ARRAY(SELECT relid::oid FROM pg_catalog.pg_partition_tree(c.oid)))),
        (SELECT extract(epoch FROM now() - coalesce(d.stats_reset, a.stats_reset, pg_catalog.pg_postmaster_start_time()))
            FROM pg_catalog.pg_stat_database d, pg_catalog.pg_stat_archiver a WHERE datname = current_database()),
        EXISTS (SELECT FROM pg_catalog.pg_class o WHERE o.relname = c.relname AND o.oid <> c.oid AND NOT EXISTS (
            SELECT attname FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped
            EXCEPT SELECT attname FROM pg_catalog.pg_attribute WHERE attrelid = o.oid)),
        (SELECT coalesce(json_object_agg(a.attname, (
                EXISTS (SELECT FROM pg_catalog.pg_index WHERE indrelid = c.oid AND indisunique AND a.attnum = ANY (indkey))
                OR EXISTS (SELECT FROM pg_catalog.pg_constraint WHERE conrelid = c.oid AND contype = 'f' AND a.attnum = ANY (conkey))
            ) AND EXISTS (SELECT FROM pg_catalog.pg_stats t WHERE (schemaname, tablename, t.attname) = (nspname, c.relname, a.attname)
                AND greatest(n_distinct, -n_distinct * c.reltuples) >= $2)), '{}')
            FROM pg_catalog.pg_attribute a WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped)) AS __forebay_t
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace s ON s.oid = c.relnamespace WHERE (nspname, relname) = ($1)";

/// The cost of a statement since the statistics were reset.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(super) struct Usage {
    pub(super) calls: u64,
    /// Its part of the time of the application's statements, from 0 to 1.
    pub(super) share: f64,
}

#[derive(Debug, Deserialize)]
pub(super) struct TableUsage {
    /// The inserted, updated and deleted rows.
    pub(super) changes: u64,
    /// The age of that counter.
    pub(super) seconds: f64,
    /// True if another schema has a table with this name and these columns.
    pub(super) has_twin: bool,
    /// Each column, with true if it is a part of a unique or a foreign key, and has many values.
    columns: BTreeMap<String, bool>,
}

impl TableUsage {
    /// `None` if the table has no column with this name of a capture.
    pub(super) fn identifies_rows(&self, subject: &str) -> Option<bool> {
        let is_meant = |column: &str| words::name(&column.to_lowercase()).is_some_and(|name| name == subject);
        self.columns.iter().filter(|(column, _)| is_meant(column)).map(|(_, identifies)| *identifies).min()
    }
}

pub(super) async fn statements(catalog: &mut Catalog) -> Result<Vec<Statement>, SessionError> {
    let missing = |how| SessionError::unfit(format!("the extension pg_stat_statements is not {how}"), HOW_TO_INSTALL);
    let schema =
        catalog.json::<Vec<String>>(SCHEMA).await?.pop().ok_or_else(|| missing("installed in this database"))?;
    match catalog.json::<Vec<(String, Usage)>>(&STATEMENTS.replace("$1", &format!("{schema}.pg_stat_statements"))).await
    {
        Err(SessionError::Statement { code, .. }) if code == NOT_LOADED => Err(missing("loaded")),
        found => Ok(of_application(found?)),
    }
}

/// Leaves out Forebay's own statements, also from the shares, so that a second run finds the same ones.
fn of_application(mut found: Vec<(String, Usage)>) -> Vec<Statement> {
    found.retain(|(sql, _)| !Query::parse(sql).is_ok_and(|query| Words::of(&query).is_own()));
    let total = found.iter().map(|(_, usage)| usage.share).sum::<f64>().max(f64::MIN_POSITIVE);
    let statement = |(sql, usage): (String, Usage)| Statement {
        sql,
        name: None,
        usage: Some(Usage { share: usage.share / total, ..usage }),
    };
    found.into_iter().map(statement).collect()
}

pub(super) async fn table(catalog: &mut Catalog, table: &TableName) -> Result<TableUsage, SessionError> {
    let schema = table.schema.as_deref().unwrap_or_default();
    let name = format!("{}, {}", literal(schema), literal(&table.name));
    catalog.json(&TABLE.replace("$2", &MANY_VALUES.to_string()).replace("$1", &name)).await
}
