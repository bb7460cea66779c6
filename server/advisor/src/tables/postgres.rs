//! The tables of a Postgres database.

use std::collections::HashMap;
use std::time::Duration;

use forebay_origin::internals::{Catalog, SessionError, TABLE_ID, literal, session_error};
use forebay_origin::schemas_of_loads;
use sqlx::Row;
use sqlx::postgres::PgRow;

use super::Listing;
use super::relation::{Column, FeedAccess, Kind, Relation};
use super::watch::VERSION;

/// All tables, views and foreign tables outside the system schemas. `$1` is the name of the feed.
/// Its publication has the same name, and its triggers have names that begin with it. `$2` is the
/// query for the catalog's version, and `$3` is [`TABLE_ID`].
/// A table belongs to an extension also by its schema, or by its heirs, as a
/// hypertable of TimescaleDB does.
const RELATIONS: &str = concat!("
    SELECT ($2) AS version, c.oid::int8 AS oid, s.nspname::text AS schema, c.relname::text AS name,
        concat(quote_ident(s.nspname), '.', quote_ident(c.relname)) AS sql_name,
        c.relkind::text AS kind, c.relispartition AS is_partition,
        array_position(", schemas_of_loads!(), ", s.nspname) AS path_place,
        family.is_of_extension, family.heirs::text, family.has_strange_heirs,
        array_remove(ARRAY[
            CASE WHEN NOT has_schema_privilege(s.oid, 'USAGE') THEN concat('USAGE ON SCHEMA ', quote_ident(s.nspname)) END,
            CASE WHEN NOT has_any_column_privilege(c.oid, 'SELECT') OR EXISTS (SELECT FROM pg_catalog.pg_index i, unnest(i.indkey) k
                    WHERE i.indrelid = c.oid AND i.indisprimary AND NOT has_column_privilege(c.oid, k, 'SELECT'))
                THEN concat('SELECT ON ', quote_ident(s.nspname), '.', quote_ident(c.relname)) END
        ], NULL) AS missing_rights,
        c.relrowsecurity AND row_security_active(c.oid) AS is_secured, c.relrowsecurity AS has_row_security,
        c.relrowsecurity AND row_security_active(c.oid) AND NOT EXISTS (SELECT FROM pg_catalog.pg_policy p, unnest(p.polroles) named
            WHERE p.polrelid = c.oid AND p.polpermissive AND p.polcmd IN ('r', '*') AND p.polqual IS NOT NULL
                AND CASE named WHEN 0 THEN true ELSE pg_has_role(named, 'USAGE') END) AS hides_all_rows,
        $3 AS id, ARRAY(SELECT inhparent::int8 FROM pg_catalog.pg_inherits WHERE inhrelid = c.oid) AS parents,
        to_json(ARRAY(SELECT DISTINCT jsonb_build_array(other.is_unique, ARRAY(SELECT a.attname FROM unnest(other.numbers) WITH ORDINALITY k(number, place)
                JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = k.number ORDER BY place))
            FROM (SELECT true, (i.indkey::int2[])[0:i.indnkeyatts - 1] FROM pg_catalog.pg_index i
                    WHERE i.indrelid = c.oid AND i.indisunique AND NOT i.indisprimary AND i.indexprs IS NULL AND i.indpred IS NULL
                UNION SELECT false, conkey FROM pg_catalog.pg_constraint WHERE conrelid = c.oid AND contype = 'f'
            ) AS other(is_unique, numbers) ORDER BY 1 DESC))::text AS other_keys,
        s.nspname::text IN (SELECT word FROM pg_get_keywords() WHERE catcode IN ('R', 'T')) AS has_keyword_schema,
        c.relpersistence = 'p' AND (family.is_owned OR (s.nspname, c.relname) IN (
            SELECT p.schemaname, p.tablename FROM pg_catalog.pg_publication_tables p WHERE p.pubname = $1
        )) AS can_be_published,
        family.is_owned AND (has_schema_privilege(s.oid, 'CREATE') OR has_database_privilege(current_database(), 'CREATE')) AND NOT pg_is_in_recovery()
            AS may_create_triggers,
        EXISTS (SELECT FROM pg_catalog.pg_trigger t
            WHERE t.tgrelid = c.oid AND starts_with(t.tgname::text, $1 || '_') AND t.tgenabled = 'A') AS has_triggers
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace s ON s.oid = c.relnamespace
    CROSS JOIN LATERAL (
        WITH RECURSIVE tree(member) AS (
            SELECT c.oid UNION SELECT inhrelid FROM tree JOIN pg_catalog.pg_inherits ON inhparent = member WHERE c.relkind = 'r' AND c.relhassubclass
        )
        SELECT coalesce(json_agg(json_build_array(h.nspname, h.relname) ORDER BY member) FILTER (WHERE member <> c.oid), '[]') AS heirs,
            bool_or(member <> c.oid AND (h.relkind <> 'r' OR h.relpersistence = 't')) AS has_strange_heirs,
            bool_and(pg_has_role(h.relowner, 'USAGE')) AS is_owned,
            bool_or(h.nspname ~ '^_timescaledb_' OR EXISTS (SELECT FROM pg_catalog.pg_depend d WHERE d.deptype = 'e'
                AND (d.classid = 1259 AND d.objid = member OR d.classid = 2615 AND d.objid = h.relnamespace))) AS is_of_extension
        FROM tree, LATERAL (SELECT relname, relkind, relpersistence, relowner, relnamespace,
            (SELECT nspname FROM pg_catalog.pg_namespace WHERE oid = relnamespace) FROM pg_catalog.pg_class WHERE oid = member OFFSET 0) h
    ) family
    WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f') AND s.nspname !~ '^pg_' AND s.nspname <> 'information_schema'
        AND NOT (s.nspname ~ '_feed$' AND c.relname = 'replica_identities')
        AND NOT EXISTS (SELECT FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attname = 'forebay_rows' OFFSET 0)
    ORDER BY s.nspname, c.relname");

/// The columns of the tables whose oids are in `$1`. If a column's type is a domain, the query
/// returns the domain's base type. It prints the types' names with the search path of the loads.
const COLUMNS: &str = "
    WITH RECURSIVE base AS (
        SELECT t.oid AS domain, t.oid AS type FROM pg_catalog.pg_type t
        UNION ALL
        SELECT b.domain, t.typbasetype FROM base b JOIN pg_catalog.pg_type t ON t.oid = b.type WHERE t.typtype = 'd'
    )
    SELECT a.attrelid::int8 AS table_oid, a.attnum AS number, a.attname::text AS name, quote_ident(a.attname) AS sql_name,
        array_position((i.indkey::int2[])[0:i.indnkeyatts - 1], a.attnum) AS key_place,
        t.typname::text AS type_name, format_type(t.oid, NULL) AS sql_type, t.typtype = 'e' AS is_enum,
        NOT has_column_privilege(a.attrelid, a.attnum, 'SELECT') AS is_left_out,
        CASE WHEN t.typtype = 'b' AND t.typcategory <> 'A' THEN t.typnamespace::regnamespace::text ELSE 'pg_catalog' END AS operator_schema
    FROM pg_catalog.pg_attribute a
    JOIN base ON base.domain = a.atttypid
    JOIN pg_catalog.pg_type t ON t.oid = base.type AND t.typtype <> 'd'
    LEFT JOIN pg_catalog.pg_index i ON i.indrelid = a.attrelid AND i.indisprimary
    WHERE a.attrelid = ANY ($1::int8[]::oid[]) AND a.attnum > 0 AND NOT a.attisdropped
        AND (SELECT set_config('search_path', current_setting('forebay.search_path'), true)) IS NOT NULL
    ORDER BY a.attrelid, a.attnum";

/// All tables, views and foreign tables. `feed` is the name of the change feed.
pub(super) async fn relations(url: &str, timeout: Duration, feed: &str) -> Result<Listing, SessionError> {
    let mut session = Catalog::connect(url, timeout).await?.with("SET LOCAL jit = off; ");
    let read = read(&mut session, feed).await;
    session.close().await;
    read
}

/// The parameters are sent as literals, so that the queries work through any pooler.
async fn read(session: &mut Catalog, feed: &str) -> Result<Listing, SessionError> {
    let rows =
        session.rows(&RELATIONS.replace("$3", TABLE_ID).replace("$2", VERSION).replace("$1", &literal(feed))).await?;
    let version = rows.first().map(|row| row.try_get("version")).transpose().map_err(session_error)?;
    let oids = rows.iter().map(|row| row.try_get("oid")).collect::<Result<Vec<i64>, _>>().map_err(session_error)?;
    let listed: Vec<String> = oids.iter().map(i64::to_string).collect();
    let mut columns: HashMap<i64, Vec<Column>> = HashMap::new();
    for row in session.rows(&COLUMNS.replace("$1", &format!("'{{{}}}'", listed.join(",")))).await? {
        let table = row.try_get("table_oid").map_err(session_error)?;
        columns.entry(table).or_default().push(column(&row).map_err(session_error)?);
    }
    let relations = rows.iter().zip(oids).map(|(row, oid)| relation(row, columns.remove(&oid).unwrap_or_default()));
    Ok(Listing { relations: relations.collect::<Result<_, _>>().map_err(session_error)?, version })
}

fn relation(row: &PgRow, columns: Vec<Column>) -> Result<Relation, sqlx::Error> {
    let is_partition: bool = row.try_get("is_partition")?;
    let kind = match row.try_get::<String, _>("kind")?.as_str() {
        "r" | "p" if is_partition => Kind::Partition,
        "r" | "p" => Kind::Table,
        "f" => Kind::ForeignTable,
        _ => Kind::View,
    };
    Ok(Relation {
        oid: row.try_get("oid")?,
        id: row.try_get::<Option<i64>, _>("id")?.map(i64::unsigned_abs),
        parents: row.try_get("parents")?,
        exclusion: None,
        hides_all_rows: row.try_get("hides_all_rows")?,
        has_row_security: row.try_get("has_row_security")?,
        may_hide_columns: false,
        schema: row.try_get("schema")?,
        name: row.try_get("name")?,
        sql_name: row.try_get("sql_name")?,
        ignores_case: false,
        kind,
        path_place: row.try_get("path_place")?,
        columns,
        is_of_extension: row.try_get("is_of_extension")?,
        heirs: serde_json::from_str(row.try_get("heirs")?).map_err(|error| sqlx::Error::Decode(error.into()))?,
        has_strange_heirs: row.try_get("has_strange_heirs")?,
        missing_rights: row.try_get("missing_rights")?,
        is_secured: row.try_get("is_secured")?,
        other_keys: serde_json::from_str(row.try_get("other_keys")?)
            .map_err(|error| sqlx::Error::Decode(error.into()))?,
        has_keyword_schema: row.try_get("has_keyword_schema")?,
        access: FeedAccess {
            can_be_published: row.try_get("can_be_published")?,
            may_create_triggers: row.try_get("may_create_triggers")?,
            has_triggers: row.try_get("has_triggers")?,
        },
    })
}

fn column(row: &PgRow) -> Result<Column, sqlx::Error> {
    Ok(Column {
        number: row.try_get("number")?,
        name: row.try_get("name")?,
        sql_name: row.try_get("sql_name")?,
        key_place: row.try_get("key_place")?,
        type_name: row.try_get("type_name")?,
        sql_type: row.try_get("sql_type")?,
        is_enum: row.try_get("is_enum")?,
        is_left_out: row.try_get("is_left_out")?,
        is_secret: false,
        operator_schema: row.try_get("operator_schema")?,
    })
}
