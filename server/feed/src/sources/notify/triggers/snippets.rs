//! The pieces of SQL from which the triggers' functions are made.

use std::collections::BTreeSet;

use forebay_origin::internals::{Label, literal, quoted_name};

use crate::catalog::tables::Table;

/// The most bytes that describe one row. Postgres refuses a notification of 8,000.
pub(super) const LARGEST_ROW: usize = 7900;

/// The share of the notification queue above which a transaction sends nothing. The rest, 4 GB by
/// default, is for transactions that have already begun to send.
pub(in crate::sources::notify) const CROWDED: f64 = 0.5;

/// The payload of the notification about a change that no row of the change table describes.
pub(in crate::sources::notify) const UNRECORDED: &str = "unrecorded";

/// A comment in each function. The feed finds its functions by it.
pub(super) const MARK: &str = "-- Made by Forebay, which also replaces and drops it.";

/// A text by which the feed finds the functions of release 0.1. They do not have the comment
/// [`MARK`].
pub(super) const FORMER_MARK: &str = "what jsonb := jsonb_build_object('x', pg_current_xact_id()::text, ";

/// A function has its owner's rights, and finds its caller's temporary view if the trigger has no
/// transition table of that name. So it reads these tables only under this condition.
pub(super) const HAS_NO_LOOK_ALIKE: &str = "(pg_my_temp_schema() = 0 OR to_regclass('pg_temp.forebay_old') IS NULL AND to_regclass('pg_temp.forebay_new') IS NULL)";

/// The end of the test by which a function skips an update.
pub(super) const SKIPS: &str = "THEN RETURN NULL; END IF;";

/// The call of `pg_notify` in the functions of the feed `feed`, up to the payload.
pub(super) fn notify(feed: &str) -> String {
    format!("PERFORM pg_notify({}, ", literal(feed))
}

/// A body lists the column types, so that it changes when a type changes. An open session remembers the
/// types of its first call until the body changes.
pub(super) fn types_of(table: &Table) -> String {
    table.types.values().map(u32::to_string).collect::<Vec<_>>().join(" ")
}

/// Ends a row trigger early if an update changes no column that counts.
pub(super) fn skip(table: &Table) -> String {
    let Some(same) = is_same("OLD", "NEW", table) else { return String::new() };
    format!(
        "
        IF TG_OP = 'UPDATE' THEN
            IF {same} {SKIPS}
        END IF;"
    )
}

/// The condition that an update does not count. It compares bytes, so the types need no operator.
pub(super) fn is_same(old: &str, new: &str, table: &Table) -> Option<String> {
    let row = |of: &str| {
        let cells = table.columns.union(&table.relevant).map(|column| format!("{of}.{}", field(column)));
        format!("ROW({})::record", cells.collect::<Vec<_>>().join(", "))
    };
    (!table.every_update_counts).then(|| format!("{} *= {}", row(old), row(new)))
}

/// An array with true for each of these columns that an update changes.
pub(super) fn differ(old: &str, new: &str, columns: &[&String]) -> String {
    let differs = |column| format!("ROW({old}.{column})::record *<> ROW({new}.{column})::record");
    format!("ARRAY[{}]", columns.iter().map(|column| differs(field(column))).collect::<Vec<_>>().join(", "))
}

/// An array with the values of a row, as Postgres prints them.
pub(super) fn values(row: &str, columns: &BTreeSet<String>) -> String {
    let values = columns.iter().map(|column| {
        let value = format!("{row}.{}", field(column));
        format!("CASE WHEN {value} IS NULL THEN NULL ELSE format('%s', {value}) END")
    });
    format!("ARRAY[{}]::text[]", values.collect::<Vec<_>>().join(", "))
}

/// A column's name after a dot. PL/pgSQL would take even `n.into` for the `INTO` of its statement.
fn field(column: &str) -> String {
    if column == "into" { quoted_name(column) } else { Label(column).to_string() }
}
