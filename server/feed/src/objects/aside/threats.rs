//! Compares the conflicts of a migration with the catalog, and with the rights of the client's
//! role. The queries lock no table.

use std::collections::BTreeSet;

use forebay_origin::Conflict;
use forebay_origin::internals::{SessionError, session_error};
use sqlx::postgres::PgConnection;
use sqlx::types::Json;

/// The tables and the database that the conflicts `$2` of the login `$1` threaten. `actors` are the
/// roles to which the login can switch. A table counts with its parents and its children, because
/// the publication can name any of them.
const THREATENED: &str = "
    WITH RECURSIVE conflicts AS (SELECT * FROM jsonb_to_recordset($2) AS h(kind text, schema name, names name[], parts name[])),
    actors AS (SELECT r.oid, r.rolsuper OR r.rolcreatedb AS may_create FROM pg_catalog.pg_roles r, pg_catalog.pg_roles login
        WHERE login.rolname = $1::name AND pg_has_role(login.oid, r.oid, 'MEMBER')),
    named AS (
        SELECT kind, parts, coalesce((SELECT indrelid FROM pg_catalog.pg_index WHERE indexrelid = c.oid AND indisreplident
            AND kind = 'drop_index'), CASE WHEN kind <> 'drop_index' THEN c.oid END) AS oid
        FROM conflicts, LATERAL (
            SELECT oid, relnamespace FROM pg_catalog.pg_class WHERE relname = ANY (names)
            UNION ALL SELECT oid, relnamespace FROM pg_catalog.pg_class WHERE names = '{}' AND oid >= 16384) c
        WHERE schema IS NULL OR relnamespace = (SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = schema)),
    threatened AS (
        SELECT c.oid FROM named JOIN pg_catalog.pg_class c USING (oid)
        WHERE relkind IN ('r', 'p') AND EXISTS (SELECT FROM actors WHERE pg_has_role(actors.oid, relowner, 'USAGE')) AND CASE
            WHEN kind IN ('set_identity', 'set_unlogged', 'drop_index') THEN true
            WHEN kind = 'add_virtual_column' THEN relreplident = 'f'
            WHEN kind = 'add_partition' THEN relkind = 'p' AND NOT EXISTS (
                SELECT FROM pg_catalog.pg_index WHERE indrelid = c.oid AND indisprimary AND indimmediate)
            WHEN relreplident = 'f' AND relkind = 'r' AND NOT relhassubclass THEN false
            ELSE EXISTS (SELECT FROM pg_catalog.pg_index WHERE indrelid = c.oid AND (indisprimary OR indisreplident) AND CASE kind
                WHEN 'drop_constraint' THEN parts = '{}' OR EXISTS (SELECT FROM pg_catalog.pg_constraint
                    WHERE conrelid = c.oid AND conindid = indexrelid AND conname = ANY (parts))
                WHEN 'drop_column' THEN parts = '{}' OR EXISTS (SELECT FROM pg_catalog.pg_attribute
                    WHERE attrelid = c.oid AND attnum = ANY (indkey) AND attname = ANY (parts)) END) END),
    children AS (SELECT oid FROM threatened UNION SELECT inhrelid FROM children JOIN pg_catalog.pg_inherits ON inhparent = oid)
    SELECT ARRAY(SELECT oid::int8 FROM children UNION SELECT relid::oid::int8 FROM threatened, pg_catalog.pg_partition_ancestors(oid)),
        EXISTS (SELECT FROM conflicts, actors, pg_catalog.pg_database WHERE datname = current_database() AND datname = ANY (names)
            AND CASE kind WHEN 'drop_database' THEN pg_has_role(actors.oid, datdba, 'USAGE')
                WHEN 'rename_database' THEN may_create AND pg_has_role(actors.oid, datdba, 'USAGE')
                WHEN 'copy_database' THEN may_create AND (datistemplate OR pg_has_role(actors.oid, datdba, 'USAGE')) END)";

/// The objects for which Forebay must step aside.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Threatened {
    /// The oids of the tables. They need not be published, because a group may need one at any
    /// moment.
    pub tables: BTreeSet<i64>,
    /// True if no node may keep a session in the database.
    pub is_database: bool,
}

impl Threatened {
    pub(super) async fn look_up(
        connection: &mut PgConnection,
        role: &str,
        conflicts: &[Conflict],
    ) -> Result<Threatened, SessionError> {
        let query = sqlx::query_as(THREATENED).bind(role).bind(Json(conflicts));
        let (tables, is_database): (Vec<i64>, bool) = query.fetch_one(connection).await.map_err(session_error)?;
        Ok(Threatened { tables: tables.into_iter().collect(), is_database })
    }

    pub fn is_empty(&self) -> bool {
        self.tables.is_empty() && !self.is_database
    }
}
