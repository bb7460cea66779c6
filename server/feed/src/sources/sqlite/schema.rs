//! A table as SQLite describes it.

use std::collections::BTreeSet;

use forebay_origin::internals::{SessionError, quoted_name};

use super::database::SqliteDatabase;

const TABLE: &str = r"
    SELECT t.name, t.wr, s.sql LIKE '%collate%' FROM pragma_table_list(?1) t JOIN sqlite_schema s USING (name, type)
    WHERE t.schema = 'main' AND t.type = 'table' AND t.name NOT LIKE 'sqlite\_%' ESCAPE '\'";

const COLUMNS: &str =
    r#"SELECT name, upper(type), pk > 0, hidden > 0, "notnull" AND dflt_value NOTNULL FROM pragma_table_xinfo(?1)"#;

const UNIQUE_INDEXES: &str =
    r#"SELECT name, partial, origin = 'pk' FROM pragma_index_list(?1) WHERE "unique" ORDER BY 1"#;

const INDEX_COLUMNS: &str = "SELECT name, upper(coll) FROM pragma_index_xinfo(?1) WHERE key ORDER BY seqno";

/// AFTER triggers that may skip later triggers without undoing the change.
const SKIPPING_TRIGGERS: &str = "
    SELECT name FROM sqlite_schema WHERE type = 'trigger' AND tbl_name = ?1 COLLATE NOCASE
    AND (replace(sql, ' ', '') LIKE '%after%raise(ignore%' OR replace(sql, ' ', '') LIKE '%after%raise(fail%')";

/// The collation by which only identical texts are equal.
pub(super) const BINARY: &str = "BINARY";

/// The collations that every connection has.
const COLLATIONS: [&str; 3] = [BINARY, "NOCASE", "RTRIM"];

/// The names of the rowid. A column can hide each of them.
const ROWID_NAMES: [&str; 3] = ["_rowid_", "rowid", "oid"];

/// The built-in functions that can return another result for the same arguments.
const VOLATILE: [&str; 12] = [
    "random",
    "randomblob",
    "date",
    "time",
    "datetime",
    "julianday",
    "unixepoch",
    "strftime",
    "timediff",
    "current_date",
    "current_time",
    "current_timestamp",
];

/// A row of EXPLAIN: address, opcode, and the operands P1 to P4.
type Instruction = (i64, String, i64, i64, i64, Option<String>);

/// An ordinary table.
pub(super) struct SqliteTable {
    pub(super) name: String,
    pub(super) columns: Vec<SqliteColumn>,
    /// The keys by which a REPLACE can delete another row, including the rowid.
    pub(super) unique_keys: Vec<Vec<KeyColumn>>,
    /// The reason why triggers cannot name all rows that an insert or an update changes.
    pub(super) blind_spot: Option<String>,
}

pub(super) struct SqliteColumn {
    pub(super) name: String,
    pub(super) comparison: Comparison,
    is_primary: bool,
    is_generated: bool,
    /// True if a REPLACE turns NULL into the default, which happens after the BEFORE triggers.
    pub(super) replaces_null: bool,
}

/// How SQLite compares a column with a capture.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Comparison {
    /// Only the value's own spelling finds it.
    Exact,
    /// Captures that look like numbers are converted, so `042` finds 42.
    Numeric,
    /// The values are real numbers, or a collation makes different texts equal.
    Loose,
}

/// A column of a unique key.
pub(super) struct KeyColumn {
    pub(super) name: String,
    pub(super) collation: String,
}

/// The inputs of a query, according to its bytecode.
#[derive(Default)]
pub(super) struct QueryInputs {
    pub(super) tables: BTreeSet<String>,
    /// An input whose changes no trigger reports.
    pub(super) blind_spot: Option<String>,
    /// True if it calls a function that may read the clock. Any of its arguments can be `'now'`.
    pub(super) reads_clock: bool,
}

impl SqliteTable {
    /// `None` also for a view or a virtual table.
    pub(super) async fn look_up(database: &mut SqliteDatabase, name: &str) -> Result<Option<Self>, SessionError> {
        let found = database.rows::<(String, bool, bool)>(TABLE, &[name]).await?.pop();
        let Some((name, lacks_rowid, has_collations)) = found else { return Ok(None) };
        let skipping = database.rows::<(String,)>(SKIPPING_TRIGGERS, &[&name]).await?.pop();
        let blind_spot = skipping.map(|(trigger,)| format!("the trigger `{trigger}` can skip other triggers"));
        let mut table = SqliteTable { name, columns: Vec::new(), unique_keys: Vec::new(), blind_spot };
        table.add_columns(database, has_collations).await?;
        let indexes: Vec<(String, bool, bool)> = database.rows(UNIQUE_INDEXES, &[&table.name]).await?;
        if !lacks_rowid {
            table.add_rowid(indexes.iter().any(|(_, _, is_primary)| *is_primary));
        }
        for (index, is_partial, _) in indexes {
            match table.key_of(database.rows(INDEX_COLUMNS, &[&index]).await?).filter(|_| !is_partial) {
                Some(key) => table.unique_keys.push(key),
                None => table.blind_spot = Some(format!("a trigger cannot search the unique index `{index}`")),
            }
        }
        Ok(Some(table))
    }

    pub(super) fn column(&self, name: &str) -> Option<&SqliteColumn> {
        self.columns.iter().find(|column| column.name.eq_ignore_ascii_case(name))
    }

    async fn add_columns(&mut self, database: &mut SqliteDatabase, has_collations: bool) -> Result<(), SessionError> {
        let columns: Vec<(String, String, bool, bool, bool)> = database.rows(COLUMNS, &[&self.name]).await?;
        for (name, type_name, is_primary, is_generated, replaces_null) in columns {
            let is_loose = has_collations && has_collation(database, &self.name, &name).await;
            let comparison = if is_loose { Comparison::Loose } else { Comparison::of(&type_name) };
            self.columns.push(SqliteColumn { name, comparison, is_primary, is_generated, replaces_null });
        }
        Ok(())
    }

    /// A primary key without an index is the rowid.
    fn add_rowid(&mut self, has_primary_index: bool) {
        let alias = self.columns.iter().find(|column| column.is_primary && !has_primary_index);
        let own_name = ROWID_NAMES.into_iter().find(|name| self.column(name).is_none());
        if let Some(name) = alias.map(|column| column.name.as_str()).or(own_name) {
            self.unique_keys.push(vec![KeyColumn { name: name.to_owned(), collation: BINARY.to_owned() }]);
        }
    }

    /// `None` if the index has an expression, a generated column, or a collation of the application.
    fn key_of(&self, columns: Vec<(Option<String>, String)>) -> Option<Vec<KeyColumn>> {
        let key = columns.into_iter().map(|(name, collation)| {
            let column = self.column(&name?).filter(|column| !column.is_generated)?;
            COLLATIONS.contains(&collation.as_str()).then(|| KeyColumn { name: column.name.clone(), collation })
        });
        key.collect()
    }
}

impl Comparison {
    /// Follows SQLite's rules for the affinity of a declared type.
    fn of(type_name: &str) -> Comparison {
        let has = |parts: &[&str]| parts.iter().any(|part| type_name.contains(part));
        if has(&["INT"]) {
            Comparison::Numeric
        } else if type_name.is_empty() || has(&["CHAR", "CLOB", "TEXT", "BLOB"]) {
            Comparison::Exact
        } else if has(&["REAL", "FLOA", "DOUB"]) {
            Comparison::Loose
        } else {
            Comparison::Numeric
        }
    }
}

impl QueryInputs {
    /// `query` may use the parameter `?1`.
    pub(super) async fn of(database: &mut SqliteDatabase, query: &str) -> Result<QueryInputs, SessionError> {
        let program: Vec<Instruction> = database.rows(&format!("EXPLAIN {query}"), &[""]).await?;
        let mut inputs = QueryInputs::default();
        for (_, opcode, _, root_page, _, operand) in program {
            let function = operand.as_deref().and_then(|call| call.split('(').next()).unwrap_or_default();
            match opcode.as_str() {
                "OpenRead" | "ReopenIdx" => {
                    let sql = "SELECT tbl_name FROM sqlite_schema WHERE rootpage = ?1";
                    let tables: Vec<(String,)> = database.rows(sql, &[&root_page.to_string()]).await?;
                    inputs.tables.extend(tables.into_iter().map(|(name,)| name));
                }
                "VOpen" => inputs.blind_spot = Some("a virtual table".to_owned()),
                "Function" if VOLATILE.contains(&function) => {
                    inputs.reads_clock |= !function.starts_with("random");
                    inputs.blind_spot = Some(format!("{function}()"));
                }
                _ => {}
            }
        }
        Ok(inputs)
    }
}

/// True unless the column certainly has the collation BINARY. No pragma shows that, but the
/// bytecode of `max` does.
async fn has_collation(database: &mut SqliteDatabase, table: &str, column: &str) -> bool {
    let sql = format!("EXPLAIN SELECT max({}, '') FROM {}", quoted_name(column), quoted_name(table));
    let program: Vec<Instruction> = database.rows(&sql, &[]).await.unwrap_or_default();
    let last = program.into_iter().rfind(|instruction| instruction.1 == "CollSeq");
    last.and_then(|instruction| instruction.5).is_none_or(|collation| collation != "BINARY-8")
}
