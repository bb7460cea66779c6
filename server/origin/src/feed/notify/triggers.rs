//! The triggers that report changed rows, and their functions.
//!
//! They run within the application's transactions, so they must never make one fail:
//!
//! 1. *No error leaves the function.* Everything that depends on the table runs in a block that
//!    catches errors. After an error, the function reports that any row of the table may have
//!    changed.
//! 2. *The notification is sent after that block.* Within the block, Postgres would keep 8 kB for
//!    each notification until the transaction ends.
//! 3. *Notifications do not fill memory or the queue.* After [`MAX_BYTES_OF_TRANSACTION`], a
//!    transaction reports only "any row", and Postgres stores equal notifications of a transaction
//!    once. If the queue is above [`CROWDED`] before a transaction's first notification, the
//!    transaction sends nothing, because a full queue makes commits fail. The feed watches the
//!    queue, and reports that changes may have been missed.
//! 4. *Schema changes stay possible.* No trigger names columns in its definition. If one did,
//!    Postgres would refuse to drop or alter these columns.

mod install;
mod present;

pub(in crate::feed) use install::drop_all;
pub(super) use install::{Completed, complete};
pub(crate) use present::Present;
pub(super) use present::stamps;

use std::collections::BTreeSet;
use std::fmt::Write;

use crc::{CRC_32_ISCSI, Crc};
use serde_json::json;

use crate::feed::tables::Table;
use crate::group::invalidation::TableName;
use crate::sql::quoting::{Name, literal};
use present::{Function, Trigger};

/// The largest notification in bytes. Postgres refuses 8,000.
const LARGEST_PAYLOAD: usize = 7900;

/// The most bytes of notifications that one transaction sends for single rows. They are enough for
/// about 80,000 rows. For so many keys, the feed invalidates the whole group anyway
/// ([`crate::MAX_KEYS_OF_TRANSACTION`]).
const MAX_BYTES_OF_TRANSACTION: usize = 8 << 20;

/// The share of the notification queue above which a transaction sends nothing. The rest, 4 GB by
/// default, is for transactions that have already begun to send.
pub(super) const CROWDED: f64 = 0.5;

/// The longest name of an object in Postgres, in bytes.
const LONGEST_NAME: usize = 63;

/// The longest name of a function. The names of its triggers are longer.
const LONGEST_FUNCTION: usize = LONGEST_NAME - "_truncate".len();

/// A comment in each function. The feed finds its functions by it.
const MARK: &str = "-- Made by Forebay, which also replaces and drops it.";

/// A text by which the feed finds the functions of release 0.1. They do not have the comment
/// [`MARK`].
const FORMER_MARK: &str = "what jsonb := jsonb_build_object('x', pg_current_xact_id()::text, ";

/// The problem of triggers for which [`Triggers::are_coarser`] is true.
pub(crate) const COARSER: &str = "were made for other rules, so a change can invalidate more keys than necessary";

/// The end of the test by which a function skips an update.
const SKIPS: &str = "THEN RETURN NULL; END IF;";

/// The kinds of triggers: the suffix of the name, and the event.
const KINDS: [(&str, &str); 2] = [
    ("row", "AFTER INSERT OR UPDATE OR DELETE ON {} FOR EACH ROW"),
    ("truncate", "AFTER TRUNCATE ON {} FOR EACH STATEMENT"),
];

/// The triggers of one table, and their function.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Triggers {
    table: TableName,
    /// The function is in the table's schema. Its name is the prefix of the triggers' names.
    function: TableName,
    body: String,
}

impl Triggers {
    /// The triggers that the feed `feed` needs on `table`.
    pub(crate) fn of(feed: &str, table: &TableName, columns: &Table, present: &Present) -> Triggers {
        let function = |name| TableName { schema: table.schema.clone(), name };
        let plain = function(format!("{feed}_{}", table.name));
        let is_free = plain.name.len() <= LONGEST_FUNCTION && !present.taken.contains(&plain);
        let function = if is_free { plain } else { function(hashed_name(feed, &table.name)) };
        Triggers { table: table.clone(), function, body: body(feed, table, columns) }
    }

    /// The statements that create the function and the triggers, or replace an outdated function.
    /// Empty if all of them are present and up to date.
    pub(crate) fn missing(&self, present: &Present) -> Vec<String> {
        let (table, function) = (&self.table, &self.function);
        let found = present.functions.get(function);
        let mut statements = Vec::new();
        if !found.is_some_and(|found| found.is_definer && found.body == self.body) {
            statements.push(self.create_function());
        }
        for (kind, when) in KINDS {
            let name = self.trigger(kind);
            let is_same = |trigger: &&Trigger| trigger.table == *table && trigger.name == name;
            let trigger = found.and_then(|found| found.triggers.iter().find(is_same));
            if trigger.is_some_and(|trigger| trigger.is_always) {
                continue;
            }
            let name = Name(&name);
            if trigger.is_none() {
                let when = when.replace("{}", &table.to_string());
                statements.push(format!("DROP TRIGGER IF EXISTS {name} ON {table}"));
                statements.push(format!("CREATE TRIGGER {name} {when} EXECUTE FUNCTION {function}()"));
            }
            statements.push(format!("ALTER TABLE {table} ENABLE ALWAYS TRIGGER {name}"));
        }
        statements
    }

    /// True if triggers of release 0.1 report every change of the table.
    pub(crate) fn are_former(&self, present: &Present) -> bool {
        let TableName { schema, name } = &self.table;
        let about = format!("'s', {}, 't', {})", literal(schema.as_deref().unwrap_or_default()), literal(name));
        let reports = |function: &&Function| function.body.contains(FORMER_MARK) && function.body.contains(&about);
        let triggers = present.functions.values().filter(reports).flat_map(|function| &function.triggers);
        triggers.filter(|trigger| trigger.table == self.table && trigger.is_always).count() == KINDS.len()
    }

    /// True if the present triggers report every change that counts, but may send other columns.
    pub(crate) fn are_coarser(&self, present: &Present) -> bool {
        let Some(found) = present.functions.get(&self.function).filter(|found| found.body.contains(MARK)) else {
            return false;
        };
        let is_decisive = |line: &&str| line.ends_with(SKIPS) || line.trim_start().starts_with("about :=");
        let triggers = found.triggers.iter().filter(|trigger| trigger.table == self.table && trigger.is_always);
        found.is_definer
            && triggers.count() == KINDS.len()
            && found.body.lines().filter(is_decisive).eq(self.body.lines().filter(is_decisive))
    }

    fn trigger(&self, kind: &str) -> String {
        format!("{}_{kind}", self.function.name)
    }

    /// The function runs with its owner's rights, because the users that write to the table may
    /// lack the right to notify.
    fn create_function(&self) -> String {
        let (function, body) = (&self.function, &self.body);
        let body = if body.contains("$forebay$") { literal(body) } else { format!("$forebay${body}$forebay$") };
        format!(
            "CREATE OR REPLACE FUNCTION {function}() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER \
             SET search_path = pg_catalog, pg_temp SET datestyle = 'ISO' SET bytea_output = 'hex' AS {body}"
        )
    }
}

/// Joins statements to a script.
pub(crate) fn script(statements: &[String]) -> String {
    statements.iter().fold(String::new(), |mut sql, statement| {
        // Writing to a string cannot fail.
        let _written = writeln!(sql, "{statement};");
        sql
    })
}

/// The name of a function whose plain name is too long or taken.
fn hashed_name(feed: &str, table: &str) -> String {
    let hash = Crc::<u32>::new(&CRC_32_ISCSI).checksum(format!("{feed} {table}").as_bytes());
    let mut name = format!("{feed}_{table}");
    // A character of several bytes is removed as a whole.
    while name.len() > LONGEST_FUNCTION - "_00000000".len() {
        name.pop();
    }
    format!("{name}_{hash:08x}")
}

/// The call of `pg_notify` in the functions of the feed `feed`, up to the payload.
fn notify(feed: &str) -> String {
    format!("PERFORM pg_notify({}, ", literal(feed))
}

/// The function's body. It sends values of all types as Postgres prints them.
fn body(feed: &str, table: &TableName, columns: &Table) -> String {
    let Table { columns: captures, relevant, types, .. } = columns;
    let about =
        format!("\", \"s\": {}, \"t\": {}", json!(table.schema.as_deref().unwrap_or_default()), json!(table.name));
    let compared: Vec<&String> = relevant.difference(captures).collect();
    // The body lists the column types, so that it changes when a type changes. An open session
    // remembers the types of its first call until the body changes.
    let types = types.values().map(u32::to_string).collect::<Vec<_>>().join(" ");
    format!(
        "
DECLARE
    {MARK}
    -- The types of its columns: {types}
    -- Until the row is known, any row of the table may have changed.
    payload text := {any_row};
    may_notify boolean := false;
    about text;
    changed_row text;
    sent bigint;
BEGIN
    BEGIN
        may_notify := has_function_privilege('pg_notify(text, text)'::regprocedure, 'EXECUTE');
        about := '{{\"x\": \"' || pg_current_xact_id()::text || {about};
        payload := about || '}}';{skip}
        -- The bytes that the transaction has sent; -1 if the queue was crowded when it began.
        sent := coalesce(nullif(current_setting('forebay.sent', true), ''), '0')::bigint;
        IF sent = 0 AND pg_notification_queue_usage() > {CROWDED} THEN sent := -1; END IF;
        IF sent < 0 THEN
            may_notify := false;
        ELSIF TG_OP <> 'TRUNCATE' AND sent < {MAX_BYTES_OF_TRANSACTION} THEN
            changed_row := about || {names};{differences}
            IF TG_OP <> 'INSERT' THEN changed_row := changed_row || ', \"o\": ' || {old}; END IF;
            IF TG_OP <> 'DELETE' THEN changed_row := changed_row || ', \"n\": ' || {new}; END IF;
            IF octet_length(changed_row) < {LARGEST_PAYLOAD} THEN payload := changed_row || '}}'; END IF;
            sent := sent + octet_length(payload);
        END IF;
        PERFORM set_config('forebay.sent', sent::text, true);
    EXCEPTION WHEN OTHERS THEN
        -- The application's write goes on.
    END;
    IF may_notify THEN {notify}payload); END IF;
    RETURN NULL;
END
",
        any_row = literal(&format!("{{\"x\": \"{about}}}")),
        skip = if columns.every_update_counts { String::new() } else { skip(captures.union(relevant)) },
        names = literal(&format!(", \"c\": {}", json!(captures))),
        differences = if compared.is_empty() { String::new() } else { differences(&compared) },
        old = printed("OLD", captures),
        new = printed("NEW", captures),
        about = literal(&about),
        notify = notify(feed),
    )
}

/// The SQL that ends the function early if an update changes none of these columns. It compares
/// bytes, so the types need no operator.
fn skip<'c>(columns: impl Iterator<Item = &'c String>) -> String {
    let columns: Vec<Name<'_>> = columns.map(|column| Name(column)).collect();
    let row = |of: &str| {
        let cells = columns.iter().map(|column| format!("{of}.{column}")).collect::<Vec<_>>().join(", ");
        format!("ROW({cells})::record")
    };
    format!(
        "
        IF TG_OP = 'UPDATE' THEN
            IF {} *= {} {SKIPS}
        END IF;",
        row("OLD"),
        row("NEW"),
    )
}

/// The SQL that adds two lists to the notification of an update: the names of these columns, and
/// for each column true if the update changes it.
fn differences(columns: &[&String]) -> String {
    let differ = columns.iter().map(|column| {
        let column = Name(column);
        format!("ROW(OLD.{column})::record *<> ROW(NEW.{column})::record")
    });
    format!(
        "
            IF TG_OP = 'UPDATE' THEN
                changed_row := changed_row || {} || to_jsonb(ARRAY[{}])::text;
            END IF;",
        literal(&format!(", \"k\": {}, \"d\": ", json!(columns))),
        differ.collect::<Vec<_>>().join(", "),
    )
}

/// The values of a row as a JSON list.
fn printed(row: &str, columns: &BTreeSet<String>) -> String {
    let values = columns.iter().map(|column| {
        let value = format!("{row}.{}", Name(column));
        format!("CASE WHEN {value} IS NULL THEN NULL ELSE format('%s', {value}) END")
    });
    format!("to_jsonb(ARRAY[{}]::text[])::text", values.collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(name: &str) -> TableName {
        TableName { schema: Some("public".into()), name: name.into() }
    }

    fn triggers(name: &str, columns: &[&str], present: &Present) -> Triggers {
        let columns = columns.iter().map(|column| (*column).to_owned()).collect::<BTreeSet<_>>();
        let columns = Table { columns, every_update_counts: true, ..Table::default() };
        Triggers::of("forebay", &table(name), &columns, present)
    }

    #[test]
    fn names_are_quoted_where_sql_needs_it() {
        let present = Present::default();
        let sql = script(&triggers("Order's", &["Id", "it's"], &present).missing(&present));
        for part in [
            "FUNCTION public.\"forebay_Order's\"()",
            "CREATE TRIGGER \"forebay_Order's_row\" AFTER INSERT OR UPDATE OR DELETE ON public.\"Order's\" FOR EACH ROW",
            "ENABLE ALWAYS TRIGGER \"forebay_Order's_truncate\"",
            "NEW.\"it's\" IS NULL",
            "', \"c\": [\"Id\",\"it''s\"]'",
            "\"t\": \"Order''s\"",
        ] {
            assert!(sql.contains(part), "{part} is missing in {sql}");
        }
        assert_eq!(literal("a\\'b"), "E'a\\\\''b'");
        let sql = script(&triggers("t", &["$forebay$"], &present).missing(&present));
        assert!(!sql.contains("AS $forebay$"), "the body would end too early: {sql}");
    }

    #[test]
    fn function_names_are_unique_and_not_too_long() {
        let mut present = Present::default();
        let name = |table: &str, present: &Present| triggers(table, &["id"], present).function.name;
        let fits = "x".repeat(46);
        assert_eq!(name(&fits, &present), format!("forebay_{fits}"), "as release 0.1 names it");
        let long = [format!("{fits}1"), format!("{fits}2"), "é".repeat(31)].map(|table| name(&table, &present));
        assert!(long.iter().all(|name| name.len() <= LONGEST_FUNCTION), "{long:?}");
        assert!(long[0] != long[1] && long[0].starts_with("forebay_xxx"), "{long:?}");
        present.taken.insert(table("forebay_users"));
        let other = name("users", &present);
        assert!(other.starts_with("forebay_users_") && other.len() == "forebay_users_00000000".len(), "{other}");
    }

    #[test]
    fn only_own_and_unneeded_objects_are_dropped() {
        let trigger =
            |of: &str, name: &str, is_own| Trigger { table: table(of), name: name.into(), is_always: true, is_own };
        let function = |triggers, is_own| Function { body: String::new(), is_definer: true, is_own, triggers };
        let functions = [
            // The table was renamed, and a new one has its old name.
            ("forebay_a", vec![trigger("a", "forebay_a_row", true), trigger("former", "forebay_a_row", true)], true),
            ("forebay_b", vec![trigger("b", "forebay_b_row", true)], true),
            ("forebay_c", vec![trigger("c", "forebay_c_row", true)], false),
            ("forebay_d", vec![trigger("d", "forebay_d_row", false)], true),
            ("forebay_e", vec![], true),
        ];
        let functions = functions.into_iter().map(|(name, triggers, is_own)| (table(name), function(triggers, is_own)));
        let present = Present { functions: functions.collect(), ..Present::default() };
        let wanted = triggers("a", &["id"], &present);
        assert_eq!(
            present.unwanted(&[wanted]),
            [
                vec!["DROP TRIGGER forebay_a_row ON public.former"],
                vec!["DROP TRIGGER forebay_b_row ON public.b", "DROP FUNCTION public.forebay_b()"],
                vec!["DROP FUNCTION public.forebay_e()"],
            ]
        );
    }
}
