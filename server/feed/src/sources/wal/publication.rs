//! Looks up and creates the publication. If the user may not create or change it, the result has
//! the SQL for an administrator.

use std::collections::{BTreeMap, BTreeSet};

use forebay_origin::internals::{Name, SessionError, literal, session_error};
use forebay_origin::{Diagnostic, Feed, TableName};
use sqlx::postgres::PgConnection;

use super::published::Published;
use crate::catalog::tables::{CatalogSnapshot, Table};
use crate::objects::aside::AsideTables;
use crate::objects::ddl;
use crate::objects::restores::TAG;
use crate::objects::usage::Usage;
use crate::runtime::context::FeedContext;
use crate::runtime::lasting::is_passing;

/// The comment on publications that a feed has created.
pub(crate) const MARK: &str = "Made by Forebay, which also changes and drops it.";

/// The options that a feed needs.
const OPTIONS: &str = "publish = 'insert, update, delete, truncate', publish_via_partition_root = true";

/// The option without which PostgreSQL 18 refuses updates of a table that has a generated column in
/// its replica identity.
const GENERATED: &str = "publish_generated_columns = stored";

/// The first version that has the option [`GENERATED`].
const FIRST_WITH_GENERATED: i32 = 180_000;

/// A publication, and the statements that it needs to report all changes of the tables.
#[derive(Debug, Default)]
pub(crate) struct Publication {
    /// The statements that complete it.
    pub(crate) missing: Vec<String>,
    /// The same work as the feed does it, with one table in each step.
    steps: Vec<(Option<TableName>, String)>,
    pub(super) name: String,
    /// Descriptions of the problems.
    pub(crate) problems: Vec<String>,
    /// The tables whose changes it does not report, or reports incompletely.
    pub(crate) lacking: BTreeSet<TableName>,
    /// True if the user has the rights of its owner, or if the publication does not exist.
    pub(crate) is_owned: bool,
    /// True if the publication exists.
    pub(crate) existed: bool,
    /// The statement that creates it.
    pub(crate) creation: String,
    /// The tables that this user takes out of it.
    surplus: Vec<Surplus>,
    found: Published,
}

/// The reason why a publication is still incomplete.
pub(super) struct Refusal {
    pub(super) diagnostic: Diagnostic,
    /// True if the next attempt may succeed, for example because a table was locked.
    pub(super) is_passing: bool,
}

/// A published table that no group needs.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Surplus {
    table: TableName,
    /// True if Postgres refuses its updates, because it is published without a replica identity.
    is_blocked: bool,
}

impl Publication {
    /// The names and oids of the feed's publications, the newest first. A restore can add a second one.
    pub(crate) async fn all(connection: &mut PgConnection, feed: &str) -> Result<Vec<(String, i64)>, SessionError> {
        let sql = "SELECT pubname::text, oid::int8 FROM pg_catalog.pg_publication \
                   WHERE pubname = $1 OR pubname ~ $2 AND pg_has_role(pubowner, current_user, 'USAGE') ORDER BY oid DESC";
        sqlx::query_as(sql)
            .bind(feed)
            .bind(format!("^{feed}-{TAG}$"))
            .fetch_all(connection)
            .await
            .map_err(session_error)
    }

    /// As [`Self::look_up`], for the publication that the feed uses.
    pub(crate) async fn of_feed(
        connection: &mut PgConnection,
        feed: &str,
        catalog: &CatalogSnapshot,
    ) -> Result<Publication, SessionError> {
        let all = Publication::all(connection, feed).await?;
        Publication::look_up(connection, all.first().map_or(feed, |(name, _)| name), catalog).await
    }

    /// Looks up the publication `name`, and compares it with the tables of `catalog`.
    pub(crate) async fn look_up(
        connection: &mut PgConnection,
        name: &str,
        catalog: &CatalogSnapshot,
    ) -> Result<Publication, SessionError> {
        let options = options(connection).await?;
        let tables = catalog.tables.keys();
        let creation = format!(
            "CREATE PUBLICATION {} FOR TABLE {} WITH ({options})",
            Name(name),
            only(tables.clone(), &catalog.tables)
        );
        let Some(found) = Published::look_up(connection, name).await? else {
            // An administrator's statement must not find a publication that the feed has begun.
            let owns_all = catalog.tables.values().all(|table| table.is_owned);
            let first =
                if owns_all { format!("CREATE PUBLICATION {} WITH ({options})", Name(name)) } else { creation.clone() };
            let additions = tables.clone().filter(|_| owns_all).map(|table| step(name, "ADD", table));
            return Ok(Publication {
                steps: [(None, format!("{first}; {}", mark(name)))].into_iter().chain(additions).collect(),
                name: name.to_owned(),
                missing: vec![creation.clone()],
                problems: vec![format!("there is no publication {}", Name(name))],
                lacking: tables.cloned().collect(),
                is_owned: true,
                creation,
                ..Publication::default()
            });
        };
        let (surplus, is_owned) = (surplus(&found, catalog), found.is_owned);
        let mut publication = Publication {
            name: name.to_owned(),
            existed: true,
            is_owned,
            creation,
            surplus,
            found,
            ..Publication::default()
        };
        publication.compare_options(name, &catalog.tables);
        publication.steps = publication.missing.iter().map(|statement| (None, statement.clone())).collect();
        publication.compare_tables(name, &catalog.tables);
        Ok(publication)
    }

    /// A text that changes when the publication's options change, and when the table is taken out
    /// of it or added again.
    pub(super) fn stamp(&self, name: &TableName, table: &Table) -> String {
        let entries = lineage(name, table).filter_map(|table| self.found.named.get(table));
        entries.fold(self.found.stamp.clone(), |stamp, entry| format!("{stamp} {}", entry.oid))
    }

    /// Leaves out the steps that would publish a table which is aside. Returns true if any step is
    /// left.
    pub(super) fn spare(&mut self, aside: &AsideTables, catalog: &CatalogSnapshot) -> bool {
        let is_aside = |name: &TableName| catalog.tables.get(name).is_some_and(|table| aside.has(table.oid));
        let is_muted = self.existed && aside.is_muted();
        self.steps.retain(|(table, _)| !is_muted && !table.as_ref().is_some_and(is_aside));
        !self.steps.is_empty()
    }

    /// Runs the missing statements. If the database refuses one, the result has the SQL for an
    /// administrator.
    pub(super) async fn complete(
        &self,
        connection: &mut PgConnection,
        is_impatient: bool,
    ) -> Result<Option<Refusal>, SessionError> {
        let mut steps = ddl::Steps::new("completes its publication", self.steps.len()).impatient_if(is_impatient);
        let mut refusal = None;
        for (table, statement) in &self.steps {
            let Err(error) = steps.run(connection, table.as_ref(), statement).await? else { continue };
            let (problem, hint) = match table.as_ref().filter(|_| is_passing(&error)) {
                Some(table) => {
                    (format!("`{table}` cannot be published yet: {error}"), "the feed tries again".to_owned())
                }
                None if !self.is_owned => (
                    format!(
                        "the publication cannot be completed, because it belongs to the role {}: {error}",
                        self.found.owner
                    ),
                    format!(
                        "give it to the tables' owner with ALTER PUBLICATION … OWNER TO, or {}",
                        by_admin(&self.missing)
                    ),
                ),
                None => (format!("the publication cannot be completed: {error}"), by_admin(&self.missing)),
            };
            let first = Refusal { diagnostic: Diagnostic::unplaced("feed", problem, hint), is_passing: false };
            refusal.get_or_insert(first).is_passing |= is_passing(&error);
            if table.is_none() {
                break;
            }
        }
        Ok(refusal)
    }

    /// Takes tables that no group needs out of the publication. If a published table loses its
    /// primary key, Postgres refuses updates of the table. After the removal, the application can
    /// update it again. Returns false if another attempt is needed.
    pub(super) async fn drop_surplus(
        &self,
        connection: &mut PgConnection,
        context: &mut FeedContext,
    ) -> Result<bool, SessionError> {
        if self.surplus.is_empty() {
            return Ok(true);
        }
        // Blocked tables are always removed. The others stay while another node uses the
        // publication, because that node may need them.
        let mut is_done = context.restores.may_alter(connection).await?;
        let is_ours = is_done && Usage::of(&context.config.name, Feed::Wal).is_unused_by_others(connection).await?;
        let due = Vec::from_iter(self.surplus.iter().filter(|surplus| is_ours || surplus.is_blocked));
        let mut steps = ddl::Steps::new("removes tables from its publication", due.len())
            .impatient_if(!context.config.aside.is_empty());
        for surplus in due {
            let (table, statement) = step(&self.name, "DROP", &surplus.table);
            if let Err(error) = steps.run(connection, table.as_ref(), &statement).await? {
                tracing::warn!(%error, statement, "a table that the feed does not follow stays published");
                is_done &= !is_passing(&error);
            }
        }
        Ok(is_done)
    }

    /// Drops the publication `name` if a feed has created it, and this user can create it again.
    pub(crate) async fn drop_own(connection: &mut PgConnection, name: &str) -> Result<(), SessionError> {
        let found = Published::look_up(connection, name).await?;
        if !found.is_some_and(|published| published.is_replaceable()) {
            return Ok(());
        }
        let statement = format!("DROP PUBLICATION {}", Name(name));
        ddl::execute(connection, &statement).await?;
        tracing::info!(name, "the change feed has dropped its publication");
        Ok(())
    }

    /// Takes all tables out of the publication `name`, without locking any. Returns false if a feed
    /// has not created it, or if the database refuses.
    pub(crate) async fn replace_by_empty(connection: &mut PgConnection, name: &str) -> Result<bool, SessionError> {
        if !Published::look_up(connection, name).await?.is_some_and(|published| published.is_replaceable()) {
            return Ok(false);
        }
        let (quoted, options) = (Name(name), options(connection).await?);
        let sql = format!("DROP PUBLICATION {quoted}; CREATE PUBLICATION {quoted} WITH ({options}); {}", mark(name));
        let mut step = ddl::Steps::new("empties its publication for a migration", 1).impatient_if(true);
        Ok(step.run(connection, None, &sql).await?.is_ok())
    }

    fn compare_options(&mut self, name: &str, tables: &BTreeMap<TableName, Table>) {
        let (found, published) = (&self.found, format!("the publication {}", Name(name)));
        if !found.lacks.is_empty() || (!found.via_root && tables.values().any(|table| table.is_partitioned)) {
            self.problems.push(if found.lacks.is_empty() {
                format!("{published} reports changes of partitions under their own names")
            } else {
                format!("{published} does not publish {}", found.lacks.join(" and "))
            });
            self.missing.push(format!("ALTER PUBLICATION {} SET ({OPTIONS})", Name(name)));
            self.lacking.extend(tables.keys().cloned());
        }
        // A feed's own publication gets the option before a table needs it.
        let needing = || tables.iter().filter(|(_, table)| table.needs_generated).map(|(name, _)| name);
        if found.omits_generated && (found.is_own || needing().next().is_some()) {
            self.problems
                .push(format!("{published} omits generated columns, which makes updates of their tables fail"));
            self.missing.push(format!("ALTER PUBLICATION {} SET ({GENERATED})", Name(name)));
            self.lacking.extend(needing().cloned());
        }
    }

    fn compare_tables(&mut self, name: &str, tables: &BTreeMap<TableName, Table>) {
        let (found, published) = (&self.found, format!("the publication {}", Name(name)));
        let is_filtered = |table: &&TableName| found.named.get(*table).is_some_and(|entry| entry.is_filtered);
        let (mut absent, mut filtered) = (BTreeSet::new(), BTreeSet::new());
        for (name, table) in tables {
            let filtering: Vec<&TableName> = lineage(name, table).filter(is_filtered).collect();
            let is_absent = !lineage(name, table).any(|table| found.has(table));
            if is_absent || !filtering.is_empty() {
                self.lacking.insert(name.clone());
            }
            absent.extend(is_absent.then_some(name));
            filtered.extend(filtering);
        }
        self.steps.extend(filtered.iter().map(|table| step(name, "DROP", table)));
        self.steps.extend(absent.union(&filtered).map(|table| step(name, "ADD", table)));
        if !filtered.is_empty() {
            let names = list(filtered.iter().copied());
            self.problems.push(format!("{published} has only some rows or columns of {names}"));
            let names = only(filtered.iter().copied(), tables);
            self.missing.push(format!("ALTER PUBLICATION {} DROP TABLE {names}", Name(name)));
        }
        if !absent.is_empty() {
            self.problems.push(format!("{published} has no table {}", list(absent.iter().copied())));
        }
        if !absent.is_empty() || !filtered.is_empty() {
            let names = only(absent.union(&filtered).copied(), tables);
            self.missing.push(format!("ALTER PUBLICATION {} ADD TABLE {names}", Name(name)));
        }
    }
}

/// The options of a new publication.
async fn options(connection: &mut PgConnection) -> Result<String, SessionError> {
    let has_generated = super::server::version(connection).await? >= FIRST_WITH_GENERATED;
    Ok(if has_generated { format!("{OPTIONS}, {GENERATED}") } else { OPTIONS.to_owned() })
}

fn step(publication: &str, verb: &str, table: &TableName) -> (Option<TableName>, String) {
    (Some(table.clone()), format!("ALTER PUBLICATION {} {verb} TABLE ONLY {table}", Name(publication)))
}

/// The table and its ancestors. A publication of one of them reports the table's changes.
fn lineage<'t>(name: &'t TableName, table: &'t Table) -> impl Iterator<Item = &'t TableName> {
    std::iter::once(name).chain(&table.ancestors)
}

/// The tables that this user takes out of the publication. If an administrator has created the
/// publication, these are only the tables of groups that the application cannot update any more.
fn surplus(found: &Published, catalog: &CatalogSnapshot) -> Vec<Surplus> {
    let unfollowed = found.named.iter().filter(|(table, entry)| entry.is_owned && !catalog.tables.contains_key(*table));
    let surplus = unfollowed.filter_map(|(table, entry)| {
        let is_unpublishable = found.is_owned && catalog.unpublishable.contains(table);
        let is_blocked = is_unpublishable || entry.lacks_identity;
        (found.is_own || is_unpublishable).then(|| Surplus { table: table.clone(), is_blocked })
    });
    surplus.collect()
}

/// The statement that marks the publication as created by a feed. A feed never drops one without
/// the mark.
fn mark(name: &str) -> String {
    format!("COMMENT ON PUBLICATION {} IS {}", Name(name), literal(MARK))
}

fn list<'t>(tables: impl IntoIterator<Item = &'t TableName>) -> String {
    tables.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// The tables for a statement. Without `ONLY`, it would include the tables that inherit from them.
/// These do not inherit the primary key, so Postgres might refuse to update them.
fn only<'t>(names: impl IntoIterator<Item = &'t TableName>, tables: &BTreeMap<TableName, Table>) -> String {
    let has_children = |name: &TableName| tables.get(name).is_some_and(|table| table.has_children);
    let written = |name| if has_children(name) { format!("ONLY {name}") } else { name.to_string() };
    names.into_iter().map(written).collect::<Vec<_>>().join(", ")
}

/// A hint for an administrator.
pub(crate) fn by_admin(statements: &[String]) -> String {
    format!("let the owner of the tables, or a superuser, run: {};", statements.join("; "))
}
