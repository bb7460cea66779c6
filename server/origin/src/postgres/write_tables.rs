//! Finds the tables of a `save` or `remove`, by the locks that Postgres takes when it analyses it.

use super::argument::SentAs;
use super::exchange::Step;
use super::session::PostgresSession;
use crate::group::invalidation::TableName;
use crate::session::SessionError;
use crate::sql::placeholder::Query;
use crate::sql::search_path::USE_OWN_PATH;
use crate::write::saved_fields::identifier;

/// The relations that this session has locked. The last column says whether a function outside
/// `pg_catalog` has one of the names `$1`. Oids below 16384 are Postgres' own. A row trigger that runs
/// before the change could send the row elsewhere, so the counts of such a table prove nothing.
const LOCKED_TABLES: &str = "
    SELECT c.oid, n.nspname, c.relname, bool_or(l.mode = 'RowExclusiveLock'),
        c.relkind = 'r' AND NOT c.relhassubclass AND current_setting('track_counts')::bool
            AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgtype & 3 = 3),
        EXISTS (SELECT FROM pg_proc WHERE proname = ANY ($1::text[]::name[]) AND pronamespace <> 'pg_catalog'::regnamespace)
    FROM pg_locks l JOIN pg_class c ON c.oid = l.relation JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE l.pid = pg_backend_pid() AND l.relation >= 16384 AND c.relkind IN ('r', 'p', 'v', 'm', 'f')
    GROUP BY c.oid, n.nspname, c.relname, c.relkind, c.relhassubclass ORDER BY c.oid";

/// The commands that report the number of changed rows of their table.
const COUNTING_COMMANDS: [&str; 4] = ["insert", "update", "delete", "merge"];

/// The tables of one statement.
#[derive(Debug, Default)]
pub(super) struct WriteTables {
    /// The tables whose columns decide the types of the parameters. Empty if they are unknown, or
    /// if a user's function may decide them, too.
    pub(super) typing: Vec<TableName>,
    /// Set if the statement reports its changed rows of this table, and Postgres counts them, too.
    pub(super) counted: Option<CountedTable>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CountedTable {
    pub(super) oid: String,
    pub(super) name: TableName,
}

impl PostgresSession {
    /// `sql` is `query` as Postgres can analyse it.
    pub(super) async fn write_tables(&mut self, query: &Query, sql: &str) -> Result<WriteTables, SessionError> {
        let tokens = query.tokens();
        let calls = tokens.windows(2).filter(|pair| pair[1] == "(").filter_map(|pair| identifier(pair[0]));
        let calls: Vec<String> = calls.collect();
        let calls = [SentAs::Text.array(calls.iter().map(|name| Some(name.as_bytes())))?];
        let steps = [Step::Describe(sql), Step::RunOnce(USE_OWN_PATH, &[]), Step::RunOnce(LOCKED_TABLES, &calls)];
        let rows = match self.exchange(&steps).await.map_err(SessionError::from) {
            Ok(mut answers) => answers.pop().unwrap_or_default().rows,
            // For example, the role may not read `pg_locks`.
            Err(SessionError::Statement { .. }) => Vec::new(),
            Err(error) => return Err(error),
        };
        let (mut typing, mut changed) = (Vec::new(), Vec::new());
        for row in rows {
            let Ok([oid, schema, name, is_changed, is_counted, has_function]) = <[String; 6]>::try_from(row) else {
                return Ok(WriteTables::default());
            };
            let name = TableName { schema: Some(schema), name };
            if has_function == "f" {
                typing.push(name.clone());
            }
            if is_changed == "t" {
                changed.push((is_counted == "t").then_some(CountedTable { oid, name }));
            }
        }
        let reports_rows = changed.len() == 1 && COUNTING_COMMANDS.iter().any(|command| query.begins_with(command));
        Ok(WriteTables { typing, counted: changed.pop().flatten().filter(|_| reports_rows) })
    }
}
