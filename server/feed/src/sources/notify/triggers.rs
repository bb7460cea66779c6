//! The triggers that report changed rows, and their functions.
//!
//! They run within the application's transactions, so they must never make one fail:
//!
//! 1. *No error leaves the function.* Everything that depends on the table runs in a block that
//!    catches errors. After an error, the function reports that any row of the table may have
//!    changed.
//! 2. *Schema changes stay possible.* No trigger names columns in its definition. If one did,
//!    Postgres would refuse to drop or alter these columns.

mod appending;
mod install;
mod notifying;
mod plan;
mod present;
mod privileges;
mod removal;
mod snippets;

pub(super) use install::{Completed, Sources, complete};
pub(crate) use plan::TriggerPlan;
pub(crate) use present::Present;
pub(crate) use removal::drop_all;
pub(super) use snippets::{CROWDED, UNRECORDED};

use crc::{CRC_32_ISCSI, Crc};
use forebay_origin::TableName;
use forebay_origin::internals::{Name, literal};

use super::change_table::ChangeTable;
use crate::catalog::tables::Table;
use crate::objects::restores::tag;
use present::{Function, Trigger};
use snippets::{FORMER_MARK, MARK, SKIPS};

/// The longest name of an object in Postgres, in bytes.
const LONGEST_NAME: usize = 63;

/// The longest name of a function. The names of its triggers are longer.
const LONGEST_FUNCTION: usize = LONGEST_NAME - "_truncate".len();

const EACH_ROW: &str = "AFTER INSERT OR UPDATE OR DELETE ON {} FOR EACH ROW";
const TRUNCATE: Kind = Kind::new("truncate", "AFTER TRUNCATE ON {} FOR EACH STATEMENT", 'A');

/// Only row triggers see the writes that name a table's partition or parent.
const BY_ROWS: &[Kind] = &[Kind::new("row", EACH_ROW, 'A'), TRUNCATE];

/// A logical subscription fires no statement trigger, so sessions with the role `replica` use a row trigger.
const BY_STATEMENTS: &[Kind] = &[
    Kind::new("insert", "AFTER INSERT ON {} REFERENCING NEW TABLE forebay_new FOR EACH STATEMENT", 'O'),
    Kind::new(
        "update",
        "AFTER UPDATE ON {} REFERENCING OLD TABLE forebay_old NEW TABLE forebay_new FOR EACH STATEMENT",
        'O',
    ),
    Kind::new("delete", "AFTER DELETE ON {} REFERENCING OLD TABLE forebay_old FOR EACH STATEMENT", 'O'),
    Kind::new("replica", EACH_ROW, 'R'),
    TRUNCATE,
];

/// Before these minor versions of Postgres, transition tables keep a table from becoming a partition, or lack
/// the rows of a MERGE beside another write (bug 19380).
const FIXED_VERSIONS: [i32; 6] = [130_022, 140_019, 150_016, 160_012, 170_008, 180_002];

/// The triggers of one table, and their function.
#[derive(Debug)]
struct Triggers {
    table: TableName,
    owner_of_table: String,
    function: TableName,
    body: String,
    settings: String,
    kinds: &'static [Kind],
    /// True if they send their rows by NOTIFY.
    are_notifying: bool,
}

#[derive(Debug)]
struct Kind {
    /// The last word of the trigger's name.
    suffix: &'static str,
    event: &'static str,
    /// `pg_trigger.tgenabled`.
    enabled: char,
}

impl Triggers {
    /// The function is in the schema of the change table.
    fn appending(feed: &str, name: &TableName, table: &Table, changes: &ChangeTable, present: &Present) -> Triggers {
        let hash = hash(&format!("{} {name}", changes.name));
        let function = with_suffix(&format!("{feed}_{}", name.name), &format!("{hash:08x}"));
        let by_rows = Triggers {
            table: name.clone(),
            owner_of_table: table.owner.clone(),
            function: TableName { schema: changes.name.schema.clone(), name: function },
            body: appending::body(feed, hash, name, table, changes),
            settings: appending::settings(table),
            kinds: BY_ROWS,
            are_notifying: false,
        };
        let is_faulty = FIXED_VERSIONS.iter().any(|fixed| (fixed - fixed % 10_000..*fixed).contains(&present.version));
        let is_of_administrator =
            present.functions.get(&by_rows.function).is_some_and(|it| !it.is_own && by_rows.are_enabled(it));
        let needs_rows =
            table.is_partitioned || table.has_children || table.has_parent || is_faulty || is_of_administrator;
        if needs_rows { by_rows } else { Triggers { kinds: BY_STATEMENTS, ..by_rows } }
    }

    /// Triggers of an earlier format, to compare with present ones. The function is in the table's
    /// schema.
    fn notifying(feed: &str, name: &TableName, table: &Table, present: &Present) -> Triggers {
        let mut function = TableName { schema: name.schema.clone(), name: format!("{feed}_{}", name.name) };
        if function.name.len() > LONGEST_FUNCTION || present.taken.contains(&function) {
            function.name = with_suffix(&function.name, &format!("{:08x}", hash(&format!("{feed} {}", name.name))));
        }
        let (body, settings) = (notifying::decisive_lines(name, table), String::new());
        Triggers {
            table: name.clone(),
            owner_of_table: table.owner.clone(),
            function,
            body,
            settings,
            kinds: BY_ROWS,
            are_notifying: true,
        }
    }

    /// The statements that create the function and the triggers, or replace an outdated function.
    /// Empty if all of them are present and up to date.
    fn missing(&self, present: &Present) -> Vec<String> {
        let (table, function, found) = (&self.table, &self.function, present.functions.get(&self.function));
        let is_current = found.is_some_and(|found| found.is_definer && found.body == self.body);
        let mut statements = Vec::from_iter((!is_current).then(|| self.create_function()));
        statements.extend(privileges::at_creation(function, &self.owner_of_table).into_iter().filter(|_| !is_current));
        // A restore brings a function before its triggers, and still needs their names.
        let may_collide = found.is_some();
        let prefix = if may_collide { with_suffix(&function.name, &tag()) } else { function.name.clone() };
        for kind in self.kinds {
            let trigger = found.and_then(|found| self.trigger(found, kind));
            let name = trigger.map_or_else(|| format!("{prefix}_{}", kind.suffix), |trigger| trigger.name.clone());
            let name = Name(&name);
            if trigger.is_none() {
                let event = kind.event.replace("{}", &table.to_string());
                statements.push(format!("CREATE TRIGGER {name} {event} EXECUTE FUNCTION {function}()"));
            }
            if trigger.map_or('O', |trigger| trigger.enabled) != kind.enabled {
                statements.push(format!("ALTER TABLE {table} {} TRIGGER {name}", kind.enabling()));
            }
        }
        statements
    }

    /// The newest trigger of this kind. A restore can add a second one, and the next restore expects it.
    fn trigger<'p>(&self, function: &'p Function, kind: &Kind) -> Option<&'p Trigger> {
        function.triggers.iter().find(|it| it.table == self.table && it.name.rsplit('_').next() == Some(kind.suffix))
    }

    fn are_enabled(&self, function: &Function) -> bool {
        self.kinds.iter().all(|kind| self.trigger(function, kind).is_some_and(|it| it.enabled == kind.enabled))
    }

    /// The function of release 0.1 that reports every change of the table, if there is one.
    fn of_first_release<'p>(&self, present: &'p Present) -> Option<&'p TableName> {
        let TableName { schema, name } = &self.table;
        let about = format!("'s', {}, 't', {})", literal(schema.as_deref().unwrap_or_default()), literal(name));
        let own = |function: &Function| {
            function.triggers.iter().filter(|it| it.table == self.table && it.enabled == 'A').count()
        };
        let reports =
            |it: &Function| own(it) == BY_ROWS.len() && it.body.contains(FORMER_MARK) && it.body.contains(&about);
        present.functions.iter().find(|(_, function)| reports(function)).map(|(name, _)| name)
    }

    /// True if the present triggers report every change that counts, but may send other columns.
    fn are_sufficient(&self, present: &Present) -> bool {
        let is_decisive = |line: &&str| line.ends_with(SKIPS) || line.trim_start().starts_with("about :=");
        present.functions.get(&self.function).is_some_and(|found| {
            found.is_definer
                && found.body.contains(MARK)
                && self.are_enabled(found)
                && found.body.lines().filter(is_decisive).eq(self.body.lines().filter(is_decisive))
        })
    }

    /// The function runs with its owner's rights, so that the roles that write to the table need none.
    fn create_function(&self) -> String {
        let Triggers { function, body, settings, .. } = self;
        let body = if body.contains("$forebay$") { literal(body) } else { format!("$forebay${body}$forebay$") };
        format!(
            "CREATE OR REPLACE FUNCTION {function}() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER \
             SET search_path = pg_catalog, pg_temp{settings} AS {body}"
        )
    }
}

impl Kind {
    const fn new(suffix: &'static str, event: &'static str, enabled: char) -> Kind {
        Kind { suffix, event, enabled }
    }

    fn enabling(&self) -> &'static str {
        match self.enabled {
            'A' => "ENABLE ALWAYS",
            'R' => "ENABLE REPLICA",
            _ => "ENABLE",
        }
    }
}

/// Joins statements to a script.
pub(crate) fn script(statements: &[String]) -> String {
    statements.iter().flat_map(|statement| [statement, ";\n"]).collect()
}

fn hash(text: &str) -> u32 {
    Crc::<u32>::new(&CRC_32_ISCSI).checksum(text.as_bytes())
}

/// Shortens the name as far as necessary.
fn with_suffix(name: &str, suffix: &str) -> String {
    format!("{}_{suffix}", &name[..name.floor_char_boundary(LONGEST_FUNCTION - 1 - suffix.len())])
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn table(name: &str) -> TableName {
        TableName { schema: Some("public".into()), name: name.into() }
    }

    fn triggers(name: &str, columns: &[&str], present: &Present) -> Triggers {
        let columns = columns.iter().map(|column| (*column).to_owned()).collect::<BTreeSet<_>>();
        let columns = Table { columns, every_update_counts: true, ..Table::default() };
        Triggers::notifying("forebay", &table(name), &columns, present)
    }

    fn statements(name: &str, columns: &[&str]) -> String {
        let columns = columns.iter().map(|column| (*column).to_owned()).collect::<BTreeSet<_>>();
        let columns = Table { columns, every_update_counts: true, is_partitioned: true, ..Table::default() };
        let (changes, present) = (ChangeTable::new(table("forebay_changes"), true), Present::default());
        script(&Triggers::appending("forebay", &table(name), &columns, &changes, &present).missing(&present))
    }

    #[test]
    fn names_are_quoted_where_sql_needs_it() {
        let sql = statements("Order's", &["Id", "it's"]);
        for part in [
            "FUNCTION public.\"forebay_Order's_",
            "_row\" AFTER INSERT OR UPDATE OR DELETE ON public.\"Order's\" FOR EACH ROW",
            "ENABLE ALWAYS TRIGGER \"forebay_Order's_",
            "NEW.\"it's\" IS NULL",
            "[\"Id\",\"it''s\"]",
            "\"Order''s\"",
        ] {
            assert!(sql.contains(part), "{part} is missing in {sql}");
        }
        assert_eq!(literal("a\\'b"), "E'a\\\\''b'");
        let sql = statements("t", &["$forebay$"]);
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
        let trigger = |of: &str, name: &str, is_own| Trigger {
            table: table(of),
            name: name.into(),
            enabled: 'A',
            is_own,
            stamp: 0,
            owner_of_table: String::new(),
        };
        let function = |triggers, is_own| Function { is_own, triggers, ..Function::default() };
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
            present.unwanted([&wanted], &BTreeSet::new(), false),
            [
                vec!["DROP TRIGGER forebay_a_row ON public.former"],
                vec!["DROP TRIGGER forebay_b_row ON public.b", "DROP FUNCTION public.forebay_b()"],
                vec!["DROP FUNCTION public.forebay_e()"],
            ]
        );
    }
}
