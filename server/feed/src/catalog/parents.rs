//! Notices a partition that has come and gone between two checks. Loads may have read its rows, but it
//! leaves no trace in the catalog. Its only sign is that Postgres analyses the statements on its
//! parent again ([`super::watch`]).

use sqlx::AssertSqlSafe;
use sqlx::postgres::PgConnection;

/// Postgres analyses this statement again only together with all others, as after `CREATE SCHEMA`.
const WITHOUT_TABLES: &str = "SELECT pg_catalog.timestamptz_send('now')";

/// This is a statement of its own, because Postgres analyses it again whenever it vacuums `pg_class`.
const ROWS: &str =
    "SELECT string_agg(reltuples::text, ' ' ORDER BY oid) FROM pg_catalog.pg_class WHERE oid = ANY ($1::int8[]::oid[])";

/// The signs of changes of the partitioned tables.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Parents {
    analysed_at: Vec<u8>,
    /// The tables' estimated rows, which `ANALYZE` changes.
    rows: Option<String>,
    all_analysed_at: Vec<u8>,
}

impl Parents {
    /// `None` if there are no partitioned tables.
    pub(crate) async fn ask(control: &mut PgConnection, oids: &[i64]) -> Result<Option<Parents>, sqlx::Error> {
        if oids.is_empty() {
            return Ok(None);
        }
        let tables = oids.iter().map(|oid| format!("'{oid}'::regclass")).collect::<Vec<_>>().join(", ");
        let sql = format!("{WITHOUT_TABLES} WHERE true OR ARRAY[{tables}] IS NULL");
        let analysed_at = sqlx::query_scalar(AssertSqlSafe(sql)).fetch_one(&mut *control).await?;
        let rows = sqlx::query_scalar(ROWS).bind(oids).fetch_one(&mut *control).await?;
        let all_analysed_at = sqlx::query_scalar(WITHOUT_TABLES).fetch_one(control).await?;
        Ok(Some(Parents { analysed_at, rows, all_analysed_at }))
    }

    /// True if Postgres has announced a change of a table since `former`, and neither `ANALYZE` nor a
    /// change of all statements explains it.
    pub(crate) fn are_touched_since(&self, former: &Parents) -> bool {
        self.analysed_at != former.analysed_at
            && (&self.rows, &self.all_analysed_at) == (&former.rows, &former.all_analysed_at)
    }
}
