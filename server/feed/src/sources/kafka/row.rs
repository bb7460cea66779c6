//! Maps a message to the keys that it invalidates.
//!
//! A *group* here is not a consumer group of Kafka, but a group of keys in Forebay's configuration,
//! such as `price:{id}`. It names the tables whose changed rows invalidate its keys.
//!
//! Debezium's old rows have only the columns of the replica identity that the table had *when the
//! row was changed*. The message does not name these columns: the others have NULL, 0, or the
//! column's default. Two rules prevent stale keys if the identity changes while Debezium is behind:
//!
//! 1. A blank value in an old row is unknown, unless its transaction ended after the feed had
//!    looked up the present identity. ALTER TABLE waits for the transactions that change the table.
//! 2. The feed reports a gap when a column of a key enters or leaves the identity
//!    ([`describe_old_rows`]). This covers defaults, and messages that were read before the feed
//!    noticed the change.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use forebay_origin::internals::Spelling;
use forebay_origin::{TableName, Xid};
use forebay_rows::gathered::Gathered;
use forebay_rows::kafka::message::{ColumnValue, Columns, Message, Op};
use forebay_rows::mapping::{BoundRelation, Column, Mapped, Mapping, OldRow, Relation, RowCell, RowChange, TableFacts};

use super::publications::Partitions;
use crate::catalog::tables::{CatalogSnapshot, Table};

/// Debezium writes this in place of a large value that an update has not changed.
const UNTOUCHED: &str = "__debezium_unavailable_value";

/// The tables that groups name, with the rules that map their rows to keys.
#[derive(Debug)]
pub(super) struct Tables {
    mapping: Mapping,
    tables: BTreeMap<TableName, Bound>,
}

#[derive(Debug)]
struct Bound {
    /// The columns that groups name, each with the spelling of its values in keys. The spelling is
    /// `None` for a column that is in no key. The feed only compares its old and new value, to skip
    /// updates that change no named column.
    columns: Vec<(String, Option<Spelling>)>,
    /// True if Debezium's old rows have the values of all columns.
    has_complete_rows: bool,
    /// The columns that Debezium's old rows include.
    identity: BTreeSet<String>,
    /// Transactions from this id on ended after the feed had looked up `identity`.
    identity_since: Xid,
    /// The schemas of the partitions, by their names. Their changes count as changes of the table.
    partitions: BTreeMap<String, BTreeSet<String>>,
    relation: BoundRelation,
}

/// The result for one message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct MappedMessage {
    pub(super) mapped: Mapped,
    /// True if the table is in no group's `invalidated_by`.
    pub(super) is_unmapped: bool,
}

impl Tables {
    /// No transaction from `next_xid` on had ended when `catalog` was made.
    pub(super) fn of(catalog: &CatalogSnapshot, partitions: &Partitions, next_xid: Xid) -> Tables {
        let mapping = catalog.mapping.clone();
        let bound = |(name, table): (&TableName, &Table)| {
            let mut bound = Bound::of(name, table, &mapping, &catalog.facts, next_xid);
            for (schema, partition) in partitions.get(name).into_iter().flatten() {
                bound.partitions.entry(partition.clone()).or_default().insert(schema.clone());
            }
            (name.clone(), bound)
        };
        let tables = catalog.tables.iter().map(bound).collect();
        Tables { mapping, tables }
    }

    /// Replaces the tables by a newer description. An unchanged identity keeps its age.
    pub(super) fn refresh(&mut self, mut newer: Tables) {
        for (name, bound) in &mut newer.tables {
            if let Some(older) = self.tables.get(name).filter(|older| older.identity == bound.identity) {
                bound.identity_since = older.identity_since;
            }
        }
        *self = newer;
    }

    /// Adds the keys that a message of the transaction `xid` invalidates.
    pub(super) fn take(&self, message: &Message, xid: Option<Xid>, into: &mut Gathered) -> MappedMessage {
        let mut taken = MappedMessage { is_unmapped: true, ..MappedMessage::default() };
        let is_named = |(name, bound): &(&TableName, &Bound)| {
            readings(message).any(|(schema, table)| bound.is(name, schema, table))
        };
        for (_, bound) in self.tables.iter().filter(is_named) {
            taken.is_unmapped = false;
            let mapped = bound.take(message, xid, into);
            taken.mapped.null_keys += mapped.null_keys;
            taken.mapped.untold_keys += mapped.untold_keys;
        }
        taken
    }

    /// Adds all keys of all groups with this feed, for a message that names no table.
    pub(super) fn take_any_row(&self, into: &mut Gathered) {
        self.mapping.groups().for_each(|group| into.add_all(group));
    }
}

/// Adds to the description of each group which columns of its keys the old rows lack. So the feed
/// reports a gap when this changes.
pub(super) fn describe_old_rows(catalog: &mut CatalogSnapshot) {
    for (name, table) in &catalog.tables {
        for column in table.columns.difference(&table.identity) {
            for (_, description) in catalog.covered.iter_mut().filter(|(group, _)| table.groups.contains(*group)) {
                description.push(format!("old rows of {name} lack {column}"));
            }
        }
    }
}

/// The schema and the table that a message names. A name with a dot can be read in two ways.
fn readings(message: &Message) -> impl Iterator<Item = (Option<&str>, &str)> {
    let qualified = message.table.split_once('.');
    let qualified = qualified.map(|(schema, table)| (Some(schema.trim_matches('"')), table.trim_matches('"')));
    [(message.schema.as_deref(), message.table.as_str())].into_iter().chain(qualified)
}

impl Bound {
    fn of(name: &TableName, table: &Table, mapping: &Mapping, facts: &TableFacts, next_xid: Xid) -> Bound {
        let schema = name.schema.clone().unwrap_or_default();
        let column = |column: &String| Column {
            type_oid: facts.type_of(&schema, &name.name, column),
            in_identity: table.identity.contains(column),
            name: column.clone(),
        };
        let compared = table.relevant.difference(&table.columns);
        let columns = table.columns.iter().chain(compared.clone()).map(column).collect();
        let spelling = |column: &String| (column.clone(), Some(facts.spelling_of(&schema, &name.name, column)));
        let compared = compared.map(|column| (column.clone(), None));
        let spellings = table.columns.iter().map(spelling).chain(compared).collect();
        let relation = Relation { schema: schema.clone(), name: name.name.clone(), columns };
        let relation = mapping.bind(&relation, facts);
        Bound {
            columns: spellings,
            has_complete_rows: table.has_complete_rows,
            identity: table.identity.clone(),
            identity_since: next_xid,
            partitions: BTreeMap::new(),
            relation,
        }
    }

    /// True if `schema` and `table` can mean this table, whose name is `own`, or a partition of it.
    fn is(&self, own: &TableName, schema: Option<&str>, table: &str) -> bool {
        let is_table = own.name == table && schema.is_none_or(|schema| own.schema.as_deref() == Some(schema));
        let schemas = self.partitions.get(table);
        is_table || schemas.is_some_and(|schemas| schema.is_none_or(|schema| schemas.contains(schema)))
    }

    fn take(&self, message: &Message, xid: Option<Xid>, into: &mut Gathered) -> Mapped {
        if message.is_debezium && message.op == Op::Update && message.before.is_none() && self.has_complete_rows {
            // The update is older than REPLICA IDENTITY FULL, so any column may have changed.
            return self.every_key(1, into);
        }
        let trusts_blanks = !message.is_debezium || xid.is_some_and(|xid| xid >= self.identity_since);
        let before = message.before.as_ref().map(|row| self.printed(row, trusts_blanks));
        let after = message.after.as_ref().map(|row| self.printed(row, true));
        // In old rows, Debezium writes NULL for columns outside the replica identity.
        let is_complete = !message.is_debezium || self.has_complete_rows;
        let old = before.as_deref().map(|row| OldRow { is_complete, cells: cells(row) });
        let change = match (message.op, old, after.as_deref().map(cells)) {
            (Op::Insert, None, Some(new)) => RowChange::Insert { new },
            (Op::Insert | Op::Update, old, Some(new)) => RowChange::Update { old, new },
            (Op::Delete, Some(old), _) => RowChange::Delete { old },
            (Op::Truncate, ..) => return self.every_key(0, into),
            // A delete without its old row, or another change without its new row.
            _ => return self.every_key(1, into),
        };
        match self.relation.change(&change, into) {
            Ok(mapped) => mapped,
            Err(_) => self.every_key(1, into),
        }
    }

    fn every_key(&self, untold_keys: u64, into: &mut Gathered) -> Mapped {
        self.relation.truncate(into);
        Mapped { untold_keys, ..Mapped::default() }
    }

    fn printed<'m>(&self, row: &'m Columns, trusts_blanks: bool) -> Vec<Printed<'m>> {
        let printed = |(name, spelling): &(String, Option<Spelling>)| {
            let value = row.get(name).filter(|value| trusts_blanks || !value.is_blank());
            match spelling {
                Some(spelling) => Printed::of(value, *spelling),
                None => Printed::as_written(value),
            }
        };
        self.columns.iter().map(printed).collect()
    }
}

/// A value as Postgres prints it. A value that is only compared stays as the message has it.
#[derive(Debug, PartialEq, Eq)]
enum Printed<'m> {
    Null,
    /// The value was not changed.
    Untouched,
    Unknown,
    Text(Cow<'m, str>),
}

impl<'m> Printed<'m> {
    /// The value as the message has it, to compare it with another value of the same column.
    fn as_written(value: Option<&'m ColumnValue>) -> Self {
        match value {
            Some(ColumnValue::Null) => Printed::Null,
            Some(ColumnValue::Text(text)) if text == UNTOUCHED => Printed::Untouched,
            Some(ColumnValue::Text(text)) => Printed::Text(text.into()),
            Some(ColumnValue::Integer(number)) => Printed::Text(number.to_string().into()),
            Some(ColumnValue::Bool(value)) => Printed::Text(value.to_string().into()),
            Some(ColumnValue::Other) | None => Printed::Unknown,
        }
    }

    /// The value as Postgres prints it, for a column with this spelling. `Unknown` in case of
    /// doubt.
    fn of(value: Option<&'m ColumnValue>, spelling: Spelling) -> Self {
        let text = match (value, spelling) {
            (Some(ColumnValue::Null), _) => return Printed::Null,
            (Some(ColumnValue::Text(text)), _) if text == UNTOUCHED => return Printed::Untouched,
            (Some(ColumnValue::Integer(number)), Spelling::Integer) => Some(number.to_string().into()),
            (Some(ColumnValue::Text(text)), Spelling::Integer) => {
                text.parse::<i64>().ok().map(|number| number.to_string().into())
            }
            (Some(ColumnValue::Text(text)), Spelling::Uuid) => canonical_uuid(text),
            (Some(ColumnValue::Text(text)), Spelling::Date) => is_date(text).then_some(Cow::Borrowed(text.as_str())),
            (Some(ColumnValue::Text(text)), Spelling::Printed) => Some(Cow::Borrowed(text.as_str())),
            (Some(ColumnValue::Bool(value)), Spelling::Bool) => Some(if *value { "t" } else { "f" }.into()),
            (Some(ColumnValue::Text(text)), Spelling::Bool) => match text.as_str() {
                "t" | "true" => Some("t".into()),
                "f" | "false" => Some("f".into()),
                _ => None,
            },
            (Some(ColumnValue::Text(text)), Spelling::Bytes) if text.starts_with("\\x") => {
                Some(Cow::Borrowed(text.as_str()))
            }
            _ => None,
        };
        text.map_or(Printed::Unknown, Printed::Text)
    }
}

fn cells<'m>(row: &'m [Printed<'m>]) -> Vec<RowCell<'m>> {
    let cell = |printed: &'m Printed<'m>| match printed {
        Printed::Null => RowCell::Null,
        Printed::Untouched => RowCell::Unchanged,
        Printed::Unknown => RowCell::Binary,
        Printed::Text(text) => RowCell::Text(text.as_bytes()),
    };
    row.iter().map(cell).collect()
}

fn canonical_uuid(text: &str) -> Option<Cow<'static, str>> {
    let fits = |(place, byte): (usize, u8)| match place {
        8 | 13 | 18 | 23 => byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    };
    (text.len() == 36 && text.bytes().enumerate().all(fits)).then(|| text.to_ascii_lowercase().into())
}

/// Accepts only years of four digits, because other years can be printed in more than one way.
fn is_date(text: &str) -> bool {
    let fits = |(place, byte): (usize, u8)| match place {
        4 | 7 => byte == b'-',
        _ => byte.is_ascii_digit(),
    };
    text.len() == 10 && text.bytes().enumerate().all(fits)
}

#[cfg(test)]
mod tests;
