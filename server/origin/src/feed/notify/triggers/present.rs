//! Looks up the triggers and functions that exist in the database.

use std::collections::{BTreeMap, BTreeSet};

use sqlx::postgres::{PgConnection, PgRow};
use sqlx::{AssertSqlSafe, Row};

use super::{FORMER_MARK, KINDS, MARK, Triggers, notify};
use crate::group::invalidation::TableName;
use crate::postgres::session_error;
use crate::session::SessionError;
use crate::sql::quoting::Name;

/// The functions and triggers that exist in the database.
#[derive(Debug, Default)]
pub(crate) struct Present {
    pub(super) functions: BTreeMap<TableName, Function>,
    /// Names that the feed cannot give to its functions. Another function has the name, or another
    /// trigger on the table has the name that one of the function's triggers would get.
    pub(super) taken: BTreeSet<TableName>,
}

/// A function that a feed has created.
#[derive(Debug)]
pub(super) struct Function {
    pub(super) body: String,
    /// True if it runs with its owner's rights.
    pub(super) is_definer: bool,
    /// True if the user that the feed connects as owns the function, and may create functions in
    /// its schema.
    pub(super) is_own: bool,
    pub(super) triggers: Vec<Trigger>,
}

#[derive(Debug)]
pub(super) struct Trigger {
    pub(super) table: TableName,
    pub(super) name: String,
    /// True if it also fires for rows that a subscription replicates into the table, and the same
    /// holds for its copies on all partitions.
    pub(super) is_always: bool,
    /// True if this user has the rights of the table's owner, and so may drop the trigger.
    pub(super) is_own: bool,
}

impl Present {
    /// Looks up the objects of the feed `feed`. For each of `tables`, it also checks if another
    /// function or trigger has a name that the feed would use.
    pub(crate) async fn look_up<'t>(
        connection: &mut PgConnection,
        feed: &str,
        tables: impl IntoIterator<Item = &'t TableName>,
    ) -> Result<Present, SessionError> {
        let mut present = Present::default();
        let sql = format!(
            "SELECT fs.nspname::text AS schema, p.proname::text AS name, p.prosrc AS body, p.prosecdef AS is_definer, \
                 p.proowner = r.oid AND has_schema_privilege(fs.oid, 'CREATE') AS is_own, \
                 ts.nspname::text AS table_schema, c.relname::text AS table_name, t.tgname::text AS trigger, \
                 NOT EXISTS (SELECT FROM pg_catalog.pg_trigger k WHERE k.tgenabled <> 'A' \
                     AND (k.oid = t.oid OR c.relkind = 'p' AND k.tgparentid <> 0 AND k.tgfoid = t.tgfoid AND k.tgname = t.tgname)) AS is_always, \
                 pg_has_role(c.relowner, 'USAGE') AS owns_table \
             FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace fs ON fs.oid = p.pronamespace \
             JOIN pg_catalog.pg_roles r ON r.rolname = current_user \
             LEFT JOIN (pg_catalog.pg_trigger t JOIN pg_catalog.pg_class c ON c.oid = t.tgrelid \
                 JOIN pg_catalog.pg_namespace ts ON ts.oid = c.relnamespace) ON t.tgfoid = p.oid AND t.tgparentid = 0 \
             WHERE {IS_OURS}"
        );
        let asked =
            sqlx::query(AssertSqlSafe(sql)).bind(format!("{feed}_")).bind(notify(feed)).bind(vec![MARK, FORMER_MARK]);
        for row in asked.fetch_all(&mut *connection).await.map_err(session_error)? {
            present.add(&row).map_err(session_error)?;
        }
        let (mut schemas, mut names) = (Vec::new(), Vec::new());
        for table in tables {
            schemas.push(table.schema.as_deref());
            names.push(table.name.as_str());
        }
        let sql = format!(
            "SELECT named.schema, $1::text || named.name FROM unnest($4::text[], $5::text[]) AS named(schema, name) \
             WHERE EXISTS (SELECT FROM pg_catalog.pg_proc p JOIN pg_catalog.pg_namespace s ON s.oid = p.pronamespace \
                 WHERE s.nspname = named.schema AND p.proname = $1 || named.name AND p.pronargs = 0 AND NOT ({IS_OURS})) \
             OR EXISTS (SELECT FROM pg_catalog.pg_trigger t JOIN pg_catalog.pg_proc p ON p.oid = t.tgfoid \
                 JOIN pg_catalog.pg_class c ON c.oid = t.tgrelid JOIN pg_catalog.pg_namespace s ON s.oid = c.relnamespace \
                 WHERE s.nspname = named.schema AND c.relname = named.name AND NOT ({IS_OURS}) \
                 AND t.tgname IN ($1 || named.name || '_row', $1 || named.name || '_truncate'))"
        );
        let asked =
            sqlx::query(AssertSqlSafe(sql)).bind(format!("{feed}_")).bind(notify(feed)).bind(vec![MARK, FORMER_MARK]);
        for row in asked.bind(schemas).bind(names).fetch_all(connection).await.map_err(session_error)? {
            let read = || Ok(TableName { schema: row.try_get(0)?, name: row.try_get(1)? });
            present.taken.insert(read().map_err(session_error)?);
        }
        Ok(present)
    }

    /// The names of the feed's functions.
    pub(crate) fn function_names(&self) -> impl Iterator<Item = &TableName> {
        self.functions.keys()
    }

    /// Adds a function with one of its triggers, if it has any.
    fn add(&mut self, row: &PgRow) -> Result<(), sqlx::Error> {
        let name = TableName { schema: row.try_get("schema")?, name: row.try_get("name")? };
        let function = Function {
            body: row.try_get("body")?,
            is_definer: row.try_get("is_definer")?,
            is_own: row.try_get("is_own")?,
            triggers: Vec::new(),
        };
        let function = self.functions.entry(name).or_insert(function);
        if let Some(trigger) = row.try_get("trigger")? {
            function.triggers.push(Trigger {
                table: TableName { schema: row.try_get("table_schema")?, name: row.try_get("table_name")? },
                name: trigger,
                is_always: row.try_get("is_always")?,
                is_own: row.try_get("owns_table")?,
            });
        }
        Ok(())
    }

    /// The statements that drop all objects outside `wanted`, one list for each function. A
    /// function stays with all its triggers, unless this user owns it and can create it again. A
    /// trigger on another user's table stays, too, with its function.
    pub(super) fn unwanted(&self, wanted: &[Triggers]) -> Vec<Vec<String>> {
        let wanted: BTreeMap<&TableName, &Triggers> = wanted.iter().map(|one| (&one.function, one)).collect();
        let of = |(name, function): (&TableName, &Function)| {
            let wanted = wanted.get(name);
            let is_wanted = |trigger: &&Trigger| {
                wanted.is_some_and(|wanted| {
                    wanted.table == trigger.table && KINDS.iter().any(|(kind, _)| wanted.trigger(kind) == trigger.name)
                })
            };
            let unwanted = function.triggers.iter().filter(|trigger| !is_wanted(trigger) && trigger.is_own);
            let drop = |trigger: &Trigger| format!("DROP TRIGGER {} ON {}", Name(&trigger.name), trigger.table);
            let mut statements: Vec<String> = unwanted.map(drop).collect();
            if wanted.is_none() && statements.len() == function.triggers.len() {
                statements.push(format!("DROP FUNCTION {name}()"));
            }
            statements
        };
        let own = self.functions.iter().filter(|(_, function)| function.is_own);
        own.map(of).filter(|statements| !statements.is_empty()).collect()
    }
}

/// For each table with triggers of the feed `feed`, a text that changes whenever one of them is
/// disabled, enabled or created again, on the table or on a partition.
pub(in crate::feed::notify) async fn stamps(
    connection: &mut PgConnection,
    feed: &str,
) -> Result<BTreeMap<TableName, String>, SessionError> {
    // The trigger that a new partition gets from its table does not count.
    let sql = "SELECT s.nspname::text, c.relname::text, sum(t.xmin::text::int8)::text FROM pg_catalog.pg_trigger root \
               JOIN pg_catalog.pg_trigger t ON t.tgfoid = root.tgfoid AND (t.oid = root.oid OR t.tgparentid <> 0 AND NOT EXISTS ( \
               SELECT FROM pg_catalog.pg_inherits i WHERE i.inhrelid = t.tgrelid AND i.xmin = t.xmin AND t.tgenabled = 'A')) \
               JOIN pg_catalog.pg_proc p ON p.oid = root.tgfoid JOIN pg_catalog.pg_class c ON c.oid = root.tgrelid \
               JOIN pg_catalog.pg_namespace s ON s.oid = c.relnamespace \
               WHERE root.tgparentid = 0 AND starts_with(p.proname::text, $1) AND strpos(p.prosrc, $2) > 0 GROUP BY 1, 2";
    let rows = sqlx::query(sql).bind(format!("{feed}_")).bind(notify(feed)).fetch_all(connection).await;
    let read = |row: &PgRow| Ok((TableName { schema: row.try_get(0)?, name: row.try_get(1)? }, row.try_get(2)?));
    rows.and_then(|rows| rows.iter().map(read).collect()).map_err(session_error)
}

/// The condition for a function `p` of the feed. `$1` is the prefix of its name, `$2` its call of
/// `pg_notify`, and `$3` has the two marks. A function of the application never meets all
/// conditions.
const IS_OURS: &str = "p.prorettype = 'pg_catalog.trigger'::pg_catalog.regtype AND starts_with(p.proname::text, $1) \
                       AND strpos(p.prosrc, $2) > 0 \
                       AND (strpos(p.prosrc, ($3::text[])[1]) > 0 OR strpos(p.prosrc, ($3::text[])[2]) > 0)";
