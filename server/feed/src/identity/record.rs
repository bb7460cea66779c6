//! The table in which a feed records former replica identities. Its `regclass` column follows a table
//! through a new name, a dump and `pg_upgrade`.

use std::collections::BTreeMap;

use forebay_origin::internals::{SessionError, literal, session_error};
use sqlx::AssertSqlSafe;
use sqlx::postgres::PgConnection;

use super::members::Member;

/// True if the role may read the record in the schema `$1`.
const EXISTS: &str = "
    SELECT EXISTS (SELECT FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace s ON s.oid = c.relnamespace
        WHERE nspname = $1 AND relname = 'replica_identities'
        AND has_schema_privilege(s.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT'))";

/// True for an index that can be a replica identity. If the former one is gone or has a new name, the
/// oldest such index takes its place.
const MAY_IDENTIFY: &str = "indisunique AND indimmediate AND indisvalid AND indpred IS NULL AND indexprs IS NULL
    AND NOT EXISTS (SELECT FROM pg_catalog.pg_attribute
        WHERE attrelid = indrelid AND attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1]) AND NOT attnotnull)";

/// A table that still has the `FULL` which a feed has set.
pub(crate) struct Altered {
    pub(crate) member: Member,
    /// The statements that restore its former identity.
    pub(crate) restoration: String,
    /// True if it must not be published with that identity, because Postgres would refuse its updates.
    pub(super) lacks_identity: bool,
}

/// The name has a suffix, because a schema with the name of a role is first in that role's search path.
pub(crate) fn schema(feed_name: &str) -> String {
    format!("{feed_name}_feed")
}

fn table(feed_name: &str) -> String {
    format!("{}.replica_identities", schema(feed_name))
}

/// A block of PL/pgSQL that creates the missing objects. Every role may read the record, so that it
/// makes no `pg_dump` fail.
pub(super) fn creation(feed_name: &str) -> String {
    let (schema, table) = (schema(feed_name), table(feed_name));
    format!(
        "BEGIN IF to_regnamespace('{schema}') IS NULL THEN CREATE SCHEMA {schema}; GRANT USAGE ON SCHEMA {schema} TO PUBLIC; END IF; \
         IF to_regclass('{table}') IS NULL THEN \
         CREATE TABLE {table} (relation regclass PRIMARY KEY, former \"char\" NOT NULL, former_index name); \
         GRANT SELECT ON {table} TO PUBLIC; \
         COMMENT ON TABLE {table} IS 'Made by Forebay. `forebay feed remove` restores these replica identities.'; END IF; END"
    )
}

/// The statement that records the present identity of the table `name`.
pub(super) fn insertion(feed_name: &str, name: &str) -> String {
    format!(
        "INSERT INTO {} SELECT c.oid, c.relreplident, (SELECT relname FROM pg_catalog.pg_index JOIN pg_catalog.pg_class i \
         ON i.oid = indexrelid WHERE indrelid = c.oid AND indisreplident) FROM pg_catalog.pg_class c \
         WHERE c.oid = {}::regclass AND c.relreplident <> 'f' \
         ON CONFLICT (relation) DO UPDATE SET former = excluded.former, former_index = excluded.former_index",
        table(feed_name),
        literal(name),
    )
}

pub(crate) fn removal(feed_name: &str) -> String {
    format!("DROP TABLE {}; DROP SCHEMA {}", table(feed_name), schema(feed_name))
}

/// The statement that forgets dropped tables. After a restore, their oids could belong to other tables.
pub(super) fn cleanup(feed_name: &str) -> String {
    let table = table(feed_name);
    let dropped = format!("FROM {table} WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_class WHERE oid = relation)");
    format!(
        "SET LOCAL synchronous_commit = local; DO $$ BEGIN IF has_table_privilege('{table}', 'DELETE') \
         AND EXISTS (SELECT {dropped}) THEN DELETE {dropped}; END IF; END $$"
    )
}

/// The altered tables, each before its partitions. `None` if there is no record.
pub(crate) async fn read(connection: &mut PgConnection, feed_name: &str) -> Result<Option<Vec<Altered>>, SessionError> {
    let exists = sqlx::query_scalar::<_, bool>(EXISTS).bind(schema(feed_name)).fetch_one(&mut *connection);
    if !exists.await.map_err(session_error)? {
        return Ok(None);
    }
    let record = table(feed_name);
    let sql = format!(
        "SELECT relation::oid::int8, CASE former WHEN 'n' THEN 'NOTHING' ELSE coalesce((SELECT 'USING INDEX ' || quote_ident(relname) \
         FROM pg_catalog.pg_index JOIN pg_catalog.pg_class i ON i.oid = indexrelid WHERE indrelid = relation AND former = 'i' \
         AND {MAY_IDENTIFY} ORDER BY relname <> former_index, i.oid LIMIT 1), 'DEFAULT') END FROM {record}"
    );
    let rows = sqlx::query_as(AssertSqlSafe(sql)).fetch_all(&mut *connection).await.map_err(session_error)?;
    let mut former: BTreeMap<i64, String> = rows.into_iter().collect();
    let members = Member::look_up(connection, feed_name, &Vec::from_iter(former.keys().copied())).await?;
    let altered = members.into_iter().filter(|member| member.is_full).filter_map(|mut member| {
        let identity = former.remove(&member.oid)?;
        member.is_by_index = identity.starts_with("USING");
        let (Member { name, oid, .. }, lacks_identity) = (&member, !member.has_identity_without_full(&identity));
        let restoration =
            format!("ALTER TABLE {name} REPLICA IDENTITY {identity}; DELETE FROM {record} WHERE relation::oid = {oid}");
        Some(Altered { member, restoration, lacks_identity })
    });
    let mut altered: Vec<Altered> = altered.collect();
    altered.reverse();
    Ok(Some(altered))
}
