//! A table as the database describes it, and the reasons why a feed cannot follow it well.

use std::collections::BTreeSet;
use std::sync::Arc;

use forebay_origin::internals::{Spelling, create_index, quoted};
use forebay_origin::{Feed, GroupConfig, Invalidation, TableName};
use sqlx::Row;
use sqlx::postgres::PgRow;

use crate::objects::identity::{IdentityPlan, Member};

/// A table as the database describes it.
#[derive(Debug)]
pub(super) struct Found {
    pub(super) oid: i64,
    pub(super) owner: String,
    pub(super) schema: String,
    pub(super) name: String,
    /// `pg_class.relkind`, such as `r` for a table, `p` for a partitioned one and `v` for a view.
    pub(super) kind: String,
    /// The table or one of its partitions, if it is unlogged.
    unlogged: Option<String>,
    pub(super) has_parent: bool,
    /// True if the table, or each of its partitions, has a replica identity.
    pub(super) has_identity: bool,
    /// True if a primary key is deferrable.
    is_deferrable: bool,
    /// True if all partitions have the same kind of replica identity as the table. Always false for
    /// a partitioned table with `REPLICA IDENTITY USING INDEX`.
    pub(super) is_uniform: bool,
    /// True if the table and all its partitions have `REPLICA IDENTITY FULL`.
    pub(super) is_full: bool,
    pub(super) is_owned: bool,
    pub(super) may_create: bool,
    /// The tables that inherit from this one, except partitions. A query of this table also returns
    /// their rows, but the feed reports these rows under the names of their own tables.
    pub(super) children: Vec<TableName>,
    pub(super) ancestors: Vec<TableName>,
    pub(super) columns: Vec<FoundColumn>,
    /// Set if a rule needs `REPLICA IDENTITY FULL`.
    plan: Option<Arc<IdentityPlan>>,
}

/// A column as the database describes it.
#[derive(Debug, Clone)]
pub(super) struct FoundColumn {
    pub(super) name: String,
    /// True if an index begins with the column.
    is_indexed: bool,
    pub(super) type_oid: u32,
    type_name: String,
    is_enum: bool,
    /// False if the column has a nondeterministic collation, with which different texts can be
    /// equal.
    is_exact: bool,
    is_generated: bool,
    /// True if the server can publish stored generated columns: from PostgreSQL 18 on.
    may_publish_generated: bool,
    /// True for a generated column that is computed when it is read. Triggers get NULL instead of
    /// its value.
    pub(super) is_virtual: bool,
    /// True if old rows of all partitions include the column.
    in_identity: bool,
    /// True if old rows of at least one partition include the column.
    in_any_identity: bool,
    /// True if the column is in an index that could be the replica identity of a partition.
    pub(super) may_identify: bool,
}

/// A problem of a table, with a hint and the statements that solve it, if any do.
pub(super) struct Flaw {
    pub(super) problem: String,
    pub(super) hint: String,
    pub(super) fix: Vec<String>,
}

impl Found {
    pub(super) fn read(row: &PgRow) -> Result<Self, sqlx::Error> {
        let tables = |schemas: &str, names: &str| {
            let (schemas, names): (Vec<String>, Vec<String>) = (row.try_get(schemas)?, row.try_get(names)?);
            let tables = schemas.into_iter().zip(names).map(|(schema, name)| TableName { schema: Some(schema), name });
            Ok::<_, sqlx::Error>(tables.collect())
        };
        Ok(Found {
            oid: row.try_get("oid")?,
            owner: row.try_get("owner")?,
            schema: row.try_get("schema")?,
            name: row.try_get("name")?,
            kind: row.try_get("kind")?,
            unlogged: row.try_get("unlogged")?,
            has_parent: row.try_get("has_parent")?,
            has_identity: row.try_get("has_identity")?,
            is_uniform: row.try_get("is_uniform")?,
            is_full: row.try_get("is_full")?,
            is_deferrable: row.try_get("is_deferrable")?,
            children: tables("child_schemas", "child_names")?,
            ancestors: tables("ancestor_schemas", "ancestor_names")?,
            is_owned: row.try_get("is_owned")?,
            may_create: row.try_get("may_create")?,
            columns: Vec::new(),
            plan: None,
        })
    }

    pub(super) fn full_name(&self) -> TableName {
        TableName { schema: Some(self.schema.clone()), name: self.name.clone() }
    }

    pub(super) fn column(&self, name: &str) -> Option<&FoundColumn> {
        self.columns.iter().find(|column| column.name == name)
    }

    pub(super) fn identity(&self) -> BTreeSet<String> {
        let columns = self.columns.iter().filter(|column| column.in_identity && self.is_uniform);
        columns.map(|column| column.name.clone()).collect()
    }

    /// True if the feed `wal` needs `REPLICA IDENTITY FULL` for this rule. A derived rule for a single
    /// key does not need it to skip updates, because a load costs less than the larger log.
    pub(super) fn needs_old_rows(&self, group: &GroupConfig, rule: &Invalidation) -> bool {
        if self.is_full || self.unfit(Feed::Wal).is_some() {
            return false;
        }
        if !self.has_identity {
            // `--tables` chooses triggers for such a table.
            return !group.kind.is_of_table();
        }
        let columns = || rule.columns.iter().filter_map(|name| self.column(name));
        let names_keys = columns().all(|it| !it.is_unknown_to(Feed::Wal) && self.spelling_of_type(it).fits(rule));
        let lacks_keys = names_keys && columns().any(|column| !column.in_identity || !self.is_uniform);
        let is_cheap = group.is_auto && !rule.columns.is_empty() && rule.lookup.is_none();
        let skips_updates = !rule.relevant.is_empty() || !rule.refinement.filters.is_empty();
        !rule.is_void() && (lacks_keys || skips_updates && !is_cheap)
    }

    /// With `is_assumed`, the table counts as altered if the feed will alter it.
    pub(super) fn set_plan(&mut self, plan: &Arc<IdentityPlan>, is_assumed: bool) {
        self.plan = Some(Arc::clone(plan));
        if is_assumed && plan.will_alter {
            (self.has_identity, self.is_uniform, self.is_full) = (true, true, true);
            for column in &mut self.columns {
                (column.in_identity, column.in_any_identity) = (true, true);
            }
        }
    }

    /// The statement for an index, unless one begins with one of the columns.
    pub(super) fn missing_index(&self, columns: &[String]) -> Option<String> {
        let is_indexed = columns.iter().any(|name| self.column(name).is_none_or(|column| column.is_indexed));
        (!is_indexed).then(|| create_index(&self.full_name(), columns, self.kind == "p"))
    }

    /// The reason why `feed` cannot follow the table, with a hint.
    pub(super) fn unfit(&self, feed: Feed) -> Option<(String, String)> {
        let table = self.full_name();
        let kind = match self.kind.as_str() {
            "r" | "p" => None,
            "v" => Some("a view"),
            "m" => Some("a materialized view"),
            "f" => Some("a foreign table"),
            _ => Some("no table"),
        };
        if let Some(kind) = kind {
            let hint = "name the tables in this database that it reads; or write invalidated_by = [] and set a ttl";
            return Some((format!("`{table}` is {kind}, and feeds report changes of tables only"), hint.to_owned()));
        }
        if let Some(table) = self.unlogged.as_ref().filter(|_| feed == Feed::Wal) {
            let hint = format!("ALTER TABLE {table} SET LOGGED; or write feed = \"notify\"");
            return Some((format!("`{table}` is not logged, so the write-ahead log lacks its changes"), hint));
        }
        None
    }

    /// The reason why Postgres would refuse updates of the table if it were published, with a hint.
    pub(super) fn unpublishable(&self) -> Option<Flaw> {
        let table = self.full_name();
        let full = self.identity_hint();
        let in_identity = self.columns.iter().find(|column| column.is_virtual && column.in_any_identity);
        let (cause, hint) = match in_identity {
            Some(column) => (
                format!("has the virtual column `{}` in its replica identity", column.name),
                "make the column STORED, use the primary key as the replica identity, or write feed = \"notify\""
                    .to_owned(),
            ),
            None if self.has_identity => return None,
            None if self.is_deferrable => {
                ("has a deferrable primary key".to_owned(), format!("make the key NOT DEFERRABLE, or {full}"))
            }
            None => ("has no key".to_owned(), format!("give it a primary key, or {full}")),
        };
        let problem =
            format!("`{table}` {cause}: once it is published, the database refuses to update it and to delete from it");
        Some(Flaw { problem, hint, fix: if in_identity.is_some() { Vec::new() } else { self.identity_fix() } })
    }

    /// A warning if the publication would stop the table's updates after an upgrade, with a hint.
    pub(super) fn advice_on_upgrades(&self) -> Option<(String, String)> {
        let column =
            self.columns.iter().find(|it| it.is_generated && it.in_any_identity && !it.may_publish_generated)?;
        let problem = format!(
            "`{}` has the generated column `{}` in its replica identity, so PostgreSQL 18 refuses its updates while \
             it is in this publication",
            self.full_name(),
            column.name
        );
        Some((problem, "run `forebay feed pause` before an upgrade or a dump, or write feed = \"notify\"".to_owned()))
    }

    /// The reason why a change of the table may invalidate all keys, with a hint.
    pub(super) fn advice(&self, column: &FoundColumn, named: &Invalidation, feed: Feed) -> Option<Flaw> {
        let table = self.full_name();
        if column.is_unknown_to(feed) {
            let problem = format!(
                "the column `{}` is computed from others, and the feed does not get its values, so any change of \
                 `{table}` invalidates every key of the group",
                column.name
            );
            return Some(Flaw { problem, hint: computed_hint(column).to_owned(), fix: Vec::new() });
        }
        if !self.spelling_of_type(column).fits(named) {
            let problem = format!(
                "a value of the column `{}` ({}) can be written in more than one way, so any change of `{table}` invalidates every key of \
                 the group",
                column.name, column.type_name
            );
            let hint = format!(
                "use a column of whole numbers, text or uuid; or write {} without columns, if every change should \
                 invalidate every key",
                quoted(&named.table)
            );
            return Some(Flaw { problem, hint, fix: Vec::new() });
        }
        if feed == Feed::Wal && !self.is_uniform {
            let problem = format!(
                "the partitions of `{table}` do not have the replica identity of the table itself, so any change \
                 invalidates every key of the group"
            );
            return Some(self.flaw_of_identity(problem));
        }
        if feed == Feed::Wal && !column.in_identity {
            let problem = format!(
                "old rows of `{table}` come without the column `{}`, so an update or a delete invalidates every key of the group",
                column.name
            );
            return Some(self.flaw_of_identity(problem));
        }
        None
    }

    /// The reason why every update invalidates keys, even if it does not change this column, with a
    /// hint.
    pub(super) fn advice_on_relevant(&self, column: &FoundColumn, feed: Feed) -> Option<Flaw> {
        column.is_unknown_to(feed).then(|| {
            let problem = format!(
                "the column `{}` is computed from others, and the feed does not get its values, so every update of \
                 `{}` invalidates keys",
                column.name,
                self.full_name()
            );
            Flaw { problem, hint: computed_hint(column).to_owned(), fix: Vec::new() }
        })
    }

    /// The reason why every update invalidates keys, even if it changes none of the columns that
    /// `invalidated_by` names, with a hint.
    pub(super) fn advice_on_rows(&self) -> Flaw {
        let table = self.full_name();
        let problem = format!(
            "the write-ahead log does not have the old values of all columns of `{table}`, so every update invalidates \
             keys, even if it changes none of the named columns"
        );
        self.flaw_of_identity(problem)
    }

    /// A problem that `REPLICA IDENTITY FULL` solves.
    fn flaw_of_identity(&self, problem: String) -> Flaw {
        Flaw { problem, hint: self.identity_hint(), fix: self.identity_fix() }
    }

    fn identity_fix(&self) -> Vec<String> {
        let plan = self.plan.iter().filter(|plan| !plan.is_harmful);
        plan.flat_map(|plan| plan.lacking.iter().map(Member::statement)).collect()
    }

    fn identity_hint(&self) -> String {
        let partitions = if self.kind == "p" { " and the same for each of its partitions" } else { "" };
        let alter = format!("ALTER TABLE {} REPLICA IDENTITY FULL;{partitions}", self.full_name());
        match self.plan.as_ref().and_then(|plan| Some((plan.reason.as_ref()?, plan.is_harmful))) {
            Some((reason, true)) => {
                format!("write feed = \"notify\". REPLICA IDENTITY FULL is not an option, because {reason}")
            }
            Some((reason, false)) => {
                format!(
                    "alter the table yourself (Forebay has not, because {reason}): SET lock_timeout = '1s'; {alter}"
                )
            }
            None => format!("run: {alter}"),
        }
    }

    fn spelling_of_type(&self, column: &FoundColumn) -> Spelling {
        Spelling::of(&column.type_name, column.is_enum).collated(column.is_exact)
    }
}

impl FoundColumn {
    pub(super) fn read(row: &PgRow) -> Result<Self, sqlx::Error> {
        Ok(FoundColumn {
            name: row.try_get("name")?,
            type_oid: row.try_get::<i64, _>("type_oid")? as u32,
            type_name: row.try_get("type_name")?,
            is_enum: row.try_get("is_enum")?,
            is_exact: row.try_get("is_exact")?,
            is_generated: row.try_get("is_generated")?,
            is_indexed: row.try_get("is_indexed")?,
            is_virtual: row.try_get("is_virtual")?,
            may_publish_generated: row.try_get("may_publish_generated")?,
            in_identity: row.try_get("in_identity")?,
            in_any_identity: row.try_get("in_any_identity")?,
            may_identify: row.try_get("may_identify")?,
        })
    }

    /// True if every value is short.
    pub(super) fn is_short(&self) -> bool {
        self.is_enum
            || ["bool", "int2", "int4", "int8", "uuid", "date", "timestamp", "timestamptz"].contains(&&*self.type_name)
    }

    /// True if the feed never gets the column's values.
    fn is_unknown_to(&self, feed: Feed) -> bool {
        self.is_virtual || (self.is_generated && !self.may_publish_generated && feed == Feed::Wal)
    }

    /// True if Postgres refuses updates while a publication omits this column.
    pub(super) fn must_be_published(&self) -> bool {
        self.is_generated && self.may_publish_generated && self.in_any_identity
    }

    /// How keys spell the column's values. If partitions have another replica identity than the
    /// table, the columns of old rows are unknown. No feed gets the values of a virtual column.
    pub(super) fn spelling(&self, table: &Found) -> Spelling {
        if table.is_uniform && !self.is_virtual { table.spelling_of_type(self) } else { Spelling::Unreported }
    }
}

fn computed_hint(column: &FoundColumn) -> &'static str {
    if column.is_virtual {
        "name the columns that it is computed from, or make it a STORED one and write feed = \"notify\""
    } else {
        "name columns that are not generated, or write feed = \"notify\""
    }
}
