//! The function that appends changed rows to the change table.
//!
//! Its INSERT comes after the block that catches errors. Within the block, each statement would take a
//! transaction id, and more than 64 of these slow down every snapshot of the server. The block locks the
//! table instead, which shows that the table exists and may be written.
//!
//! A logical subscription also changes rows in a read-only transaction, where the INSERT would fail
//! and stop the replication. The function then sends [`UNRECORDED`] instead.

use forebay_origin::TableName;
use forebay_origin::internals::literal;
use serde_json::json;

use super::snippets::{
    CROWDED, HAS_NO_LOOK_ALIKE, LARGEST_ROW, MARK, UNRECORDED, differ, is_same, notify, skip, types_of, values,
};
use crate::catalog::tables::Table;
use crate::objects::usage::bell;
use crate::sources::notify::change_table::ChangeTable;

/// With more rows, a statement reports that any row may have changed. Row triggers count the rows of
/// their transaction.
const MAX_ROWS: usize = 100_000;

/// The same limit for the bytes of a statement's rows.
const MAX_BYTES: usize = 4 << 20;

/// The oids of `bool`, the integers, `text`, `varchar` and `uuid`. No setting changes their texts.
const PLAIN_TYPES: [u32; 7] = [16, 20, 21, 23, 25, 1043, 2950];

/// Each setting costs time in each call. The plan of a large update would be compiled for each later one.
pub(super) fn settings(table: &Table) -> String {
    let is_plain = table.columns.iter().all(|name| table.types.get(name).is_some_and(|oid| PLAIN_TYPES.contains(oid)));
    let printing = if is_plain { "" } else { " SET datestyle = 'ISO' SET bytea_output = 'hex'" };
    format!("{printing}{}", if table.relevant.is_empty() { "" } else { " SET jit = off" })
}

/// `hash` tells the function from all others. Postgres refuses to prepare a transaction that has sent a
/// notification, and a full queue of notifications fails a commit.
pub(super) fn body(feed: &str, hash: u32, name: &TableName, table: &Table, changes: &ChangeTable) -> String {
    let compared: Vec<&String> = table.relevant.difference(&table.columns).collect();
    let row = |old, new| row(old, new, table, &compared);
    let [inserted, deleted] = [(row(None, Some("n")), "forebay_new n"), (row(Some("o"), None), "forebay_old o")]
        .map(|(row, from)| format!("(SELECT {row} FROM {from} LIMIT {})", MAX_ROWS + 1));
    let updated = if table.relevant.is_empty() {
        gather(&format!("({inserted} UNION ALL {deleted})"))
    } else {
        gather(&pairs(&row(Some("o"), Some("n")), table))
    };
    let may_notify = format!(
        "current_setting('max_prepared_transactions') = '0'
            AND has_function_privilege('pg_notify(text, text)'::regprocedure, 'EXECUTE')
            AND pg_notification_queue_usage() < {CROWDED}"
    );
    format!(
        "
DECLARE
    {MARK}
    -- The types of its columns: {types}
    may_append boolean := false;
    may_notify boolean := false;
    about text;
    changed text;
    counted bigint;
BEGIN
    about := {about};
    BEGIN
        IF current_setting('transaction_read_only') = 'on' THEN
            IF {may_notify} THEN {notify}'{UNRECORDED}'); END IF;
            RETURN NULL;
        END IF;
        LOCK TABLE ONLY {changes} IN ROW EXCLUSIVE MODE NOWAIT;
        may_append := {room} > 0
            AND has_function_privilege('pg_current_xact_id()'::regprocedure, 'EXECUTE');
        IF TG_LEVEL = 'ROW' AND may_append THEN{skip}
            counted := coalesce(nullif(current_setting('forebay.rows_{hash:08x}', true), ''), '0')::bigint;
            IF counted > {MAX_ROWS} THEN RETURN NULL; END IF;
            counted := set_config('forebay.rows_{hash:08x}', (counted + 1)::text, true)::bigint;
            IF TG_OP = 'INSERT' THEN changed := {new_row};
            ELSIF TG_OP = 'DELETE' THEN changed := {old_row};
            ELSE changed := {both_rows};
            END IF;
            IF octet_length(changed) > {LARGEST_ROW} THEN changed := NULL; END IF;
        ELSIF NOT (may_append AND {HAS_NO_LOOK_ALIKE}) THEN
            NULL;
        ELSIF TG_OP = 'UPDATE' THEN
            {updated};
        ELSIF TG_OP = 'INSERT' THEN
            {inserted};
        ELSIF TG_OP = 'DELETE' THEN
            {deleted};
        END IF;
        IF counted = 0 THEN RETURN NULL; END IF;
        may_notify := pg_try_advisory_xact_lock({bell}) AND {may_notify};
    EXCEPTION WHEN OTHERS THEN
        -- The application's write goes on. Without its rows, a change stands for any row.
    END;
    IF may_append THEN
        INSERT INTO {changes} VALUES (pg_current_xact_id(), clock_timestamp(), about || CASE
            WHEN counted <= {MAX_ROWS} AND octet_length(changed) <= {MAX_BYTES}
            THEN CASE TG_OP WHEN 'UPDATE' THEN {with_compared} ELSE {columns} END || changed || ']}}' ELSE '}}' END);
        IF may_notify THEN {notify}''); END IF;
        RETURN NULL;
    END IF;
    BEGIN
        -- nextval would change the application's lastval().
        counted := setval({missed}, (date_part('epoch', clock_timestamp()) * 1e6)::bigint);
    EXCEPTION WHEN OTHERS THEN
        -- The change table is gone, which the feed notices itself.
    END;
    RETURN NULL;
END
",
        types = types_of(table),
        about = literal(&format!(
            "{{\"s\":{},\"t\":{}",
            json!(name.schema.as_deref().unwrap_or_default()),
            json!(name.name)
        )),
        room = changes.room(),
        missed = literal(&changes.missed()),
        changes = changes.name,
        skip = skip(table),
        new_row = row(None, Some("NEW")),
        old_row = row(Some("OLD"), None),
        both_rows = row(Some("OLD"), Some("NEW")),
        inserted = gather(&inserted),
        deleted = gather(&deleted),
        columns = literal(&format!(",\"c\":{},\"r\":[", json!(table.columns))),
        with_compared = literal(&format!(",\"c\":{},\"k\":{},\"r\":[", json!(table.columns), json!(compared))),
        bell = bell(feed),
        notify = notify(feed),
    )
}

/// One changed row as JSON.
fn row(old: Option<&str>, new: Option<&str>, table: &Table, compared: &[&String]) -> String {
    let differences = old.zip(new).map_or_else(|| "'{}'".to_owned(), |(old, new)| differ(old, new, compared));
    let [old, new] = [old, new].map(|row| row.map_or_else(|| "NULL".to_owned(), |row| values(row, &table.columns)));
    format!("json_build_array({old}, {new}, {differences}::bool[])::text")
}

/// The updated rows that count. Both transition tables have the same order, but any pairing would be safe.
/// A session keeps the plan of its first update, and a full join is never a nested loop.
fn pairs(row: &str, table: &Table) -> String {
    let [old, new] =
        ["old", "new"].map(|rows| format!("(SELECT *, row_number() OVER () AS forebay_place FROM forebay_{rows})"));
    let condition = is_same("o", "n", table).map(|same| format!(" WHERE NOT {same}")).unwrap_or_default();
    format!("(SELECT {row} FROM {old} o FULL JOIN {new} n USING (forebay_place){condition} LIMIT {})", MAX_ROWS + 1)
}

fn gather(rows: &str) -> String {
    format!(
        "SELECT count(*), string_agg(CASE WHEN octet_length(r) > {LARGEST_ROW} THEN '[null,null,[]]' ELSE r END, ',')
            INTO counted, changed FROM {rows} changes(r)"
    )
}
