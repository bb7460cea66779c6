//! Checks feeds for `forebay check`: finds problems, and prints the SQL that feeds need.

use std::fmt::Write;
use std::time::Duration;

use forebay_origin::internals::{Name, SessionError, session_error};
use forebay_origin::{DerivedGroups, Diagnostic, Feed, GroupConfig, OriginConfig, TableName};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use sqlx::Row;
use sqlx::postgres::PgConnection;

use super::identity::Identities;
use crate::catalog::derived::{Deriver, is_analysed};
use crate::catalog::tables::CatalogSnapshot;
use crate::runtime::address::{Address, USE_FEED_ORIGIN, is_pooled};
use crate::runtime::context::is_wanted;
use crate::sources::kafka::{check_tables, check_topics};
use crate::sources::notify::triggers::{Present, TriggerPlan, script};
use crate::sources::wal::publication::{Publication, by_admin};
use crate::sources::wal::server::{is_log_unlimited, server_diagnostic};
use crate::sources::wal::slot::ListedSlot;
use crate::sources::wal::trial::start_briefly;

/// The time limit for all requests to the database together, and for each request to a Kafka
/// broker.
const TIME_LIMIT: Duration = Duration::from_secs(10);

/// The additional time for each group.
const TIME_PER_GROUP: Duration = Duration::from_millis(10);

/// The additional time for each group whose rules are derived. That takes four round trips.
const TIME_PER_DERIVATION: Duration = Duration::from_millis(500);

/// The result for all feeds that the groups use.
#[derive(Debug, Default)]
pub struct Examined {
    /// The name of the feeds, which is a part of the names of their objects in the database.
    name: String,
    /// Problems that stop a feed, or exclude groups from it.
    pub diagnostics: Vec<Diagnostic>,
    /// Problems that neither stop a feed nor exclude groups from it, such as a reason why it
    /// invalidates more keys than necessary.
    pub advice: Vec<Diagnostic>,
    /// The SQL that the feeds need. Statements that are already done are comments.
    pub sql: String,
    pub derived: DerivedGroups,
    /// True if an error has a passing cause, such as a lock.
    pub is_unfinished: bool,
}

/// Starts the feed `wal` for a moment if a group needs it, and undoes this. Call it if a check has
/// found no other error.
pub fn try_feeds<'a>(config: &'a OriginConfig, groups: &'a [GroupConfig]) -> BoxFuture<'a, Option<Diagnostic>> {
    let trying = async move {
        if !is_wanted(groups, Feed::Wal) {
            return Ok(None);
        }
        let address = Address::parse(config.feed_url(), "forebay check");
        let address = address.map_err(|problem| SessionError::unfit(problem, ""))?;
        let mut control = address.connect(&[]).await?;
        let catalog = read_catalog(&mut control, config, groups, Feed::Wal).await?;
        start_briefly(&mut control, &address, &config.feed_name, &catalog).await
    };
    async move {
        within_limit(groups, trying)
            .await
            .unwrap_or_else(|error| Some(Diagnostic::unplaced("feed", error.to_string(), "")))
    }
    .boxed()
}

/// Checks the primary, the tables of all groups with feeds, and the Kafka topics if a group needs
/// them.
pub fn examine<'a>(
    config: &'a OriginConfig,
    groups: &'a [GroupConfig],
) -> BoxFuture<'a, Result<Examined, SessionError>> {
    Box::pin(async move {
        if config.is_sqlite() {
            return crate::sources::sqlite::examine(config, groups).await;
        }
        let url = config.feed_url();
        let mut examined = Examined { name: config.feed_name.clone(), ..Examined::default() };
        let feeds = [Feed::Wal, Feed::Notify, Feed::Kafka].map(|feed| (feed, is_wanted(groups, feed)));
        if feeds.iter().all(|(_, wanted)| !wanted) || forebay_origin::model::address(url).is_some() {
            return Ok(examined);
        }
        let asking = async {
            let address = Address::parse(url, "forebay check").map_err(|problem| SessionError::unfit(problem, ""))?;
            let mut connection = address.connect(&[]).await?;
            if is_wanted(groups, Feed::Wal) {
                address.refuse_pooled_replication().await?;
            }
            for (feed, _) in feeds.into_iter().filter(|(_, wanted)| *wanted) {
                let catalog = read_catalog(&mut connection, config, groups, feed).await?;
                examined.check_feed(&mut connection, catalog, feed).await?;
            }
            Ok(())
        };
        match within_limit(groups, asking).await {
            Err(error) if is_pooled(&error) => {
                examined.diagnostics.push(Diagnostic::unplaced("feed", error.to_string(), USE_FEED_ORIGIN))
            }
            asked => asked?,
        }
        if is_wanted(groups, Feed::Kafka) {
            let (diagnostics, advice) = check_topics(&config.kafka, TIME_LIMIT).await;
            examined.diagnostics.extend(diagnostics);
            examined.advice.extend(advice);
        }
        Ok(examined)
    })
}

async fn read_catalog(
    connection: &mut PgConnection,
    config: &OriginConfig,
    groups: &[GroupConfig],
    feed: Feed,
) -> Result<CatalogSnapshot, SessionError> {
    let identities = Identities::new(&config.feed_name, config.replica_identity).for_check();
    CatalogSnapshot::make(connection, groups.iter().collect(), feed, &mut Deriver::new(&config.url), &identities).await
}

async fn within_limit<T>(
    groups: &[GroupConfig],
    asking: impl Future<Output = Result<T, SessionError>>,
) -> Result<T, SessionError> {
    let limit = TIME_LIMIT
        + TIME_PER_DERIVATION * groups.iter().filter(|group| is_analysed(group)).count() as u32
        + TIME_PER_GROUP * groups.len() as u32;
    let late = |_| Err(SessionError::Unreachable(format!("the origin did not answer within {limit:?}")));
    tokio::time::timeout(limit, asking).await.unwrap_or_else(late)
}

impl Examined {
    async fn check_feed(
        &mut self,
        connection: &mut PgConnection,
        mut catalog: CatalogSnapshot,
        feed: Feed,
    ) -> Result<(), SessionError> {
        self.is_unfinished |= catalog.is_unfinished;
        self.derived.append(&mut catalog.derived);
        self.diagnostics.extend(catalog.diagnostics.iter().cloned());
        self.advice.extend(catalog.advice.iter().cloned());
        let rights = Rights::ask(connection, &self.name).await?;
        match feed {
            Feed::Wal => self.check_wal(connection, &catalog, &rights).await,
            Feed::Notify => self.check_triggers(connection, &catalog, &rights).await,
            Feed::Kafka => check_tables(connection, &catalog).await.map(|advice| self.advice.extend(advice)),
        }
    }

    async fn check_wal(
        &mut self,
        connection: &mut PgConnection,
        catalog: &CatalogSnapshot,
        rights: &Rights,
    ) -> Result<(), SessionError> {
        self.diagnostics.extend(server_diagnostic(connection).await?);
        if is_log_unlimited(connection).await? {
            self.comment("max_slot_wal_keep_size is unlimited, so the feed \"wal\" uses a temporary slot");
            self.comment("with a limit, the entries also outlast a lost connection or a crash of the feed leader");
        }
        let name = self.name.clone();
        let slots = ListedSlot::all(connection).await?;
        self.advice.extend(slots.iter().filter(|slot| !slot.is_active && !slot.is_of(&name)).map(unread_slot));
        if !catalog.to_alter.is_empty() {
            self.comment("the feed \"wal\" needs the old rows of these tables, and alters them itself");
            self.comment("while a table is too busy for that, its updates can invalidate every key of its groups");
        }
        for member in catalog.to_alter.iter().flatten() {
            self.statement(&member.statement());
        }
        if !catalog.tables.is_empty() {
            let publication = Publication::of_feed(connection, &name, catalog).await?;
            self.comment("the feed \"wal\" reads this publication, and creates it if its user owns the tables");
            if publication.missing.is_empty() {
                self.done(&publication.creation);
            }
            for statement in &publication.missing {
                self.statement(statement);
            }
            let owns = |table: &TableName| catalog.tables.get(table).is_none_or(|table| table.is_owned);
            let stranger = publication.lacking.iter().find(|table| !owns(table));
            let obstacle = match (stranger, publication.existed) {
                (Some(table), _) => Some(format!("does not own {table}")),
                (None, false) if !rights.may_create => Some("may create nothing in this database".to_owned()),
                (None, true) if !publication.is_owned => Some("does not own the publication".to_owned()),
                _ => None,
            };
            if let (Some(obstacle), false) = (obstacle, publication.missing.is_empty()) {
                let problem = format!("{}, and \"{}\" {obstacle}", publication.problems.join(", "), rights.user);
                self.diagnostics.push(Diagnostic::unplaced("feed", problem, by_admin(&publication.missing)));
            }
        }
        let user = Name(&rights.user);
        let replication = format!("ALTER ROLE {user} REPLICATION");
        self.comment("the user must have the right to replicate, because the feed reads a replication slot");
        if rights.may_replicate {
            self.done(&replication);
        } else {
            self.comment(&format!("on Amazon RDS: GRANT rds_replication TO {user};"));
            self.statement(&replication);
            let problem = format!(
                "\"{}\" may not replicate, so it can neither create a replication slot nor read from one",
                rights.user
            );
            let hint = format!("let a superuser run: {replication}; (Amazon RDS: GRANT rds_replication TO {user};)");
            self.diagnostics.push(Diagnostic::unplaced("feed", problem, hint));
        }
        if rights.slots >= rights.max_slots && rights.own_slots == 0 {
            let problem =
                format!("all replication slots of the server are taken: {} of {}", rights.slots, rights.max_slots);
            let hint = format!(
                "run: ALTER SYSTEM SET max_replication_slots = {}; then restart the server; or drop unused slots",
                rights.max_slots.max(rights.slots) + 10
            );
            self.diagnostics.push(Diagnostic::unplaced("feed", problem, hint));
        }
        Ok(())
    }

    async fn check_triggers(
        &mut self,
        connection: &mut PgConnection,
        catalog: &CatalogSnapshot,
        rights: &Rights,
    ) -> Result<(), SessionError> {
        let present = Present::look_up(connection, &self.name, &catalog.tables).await?;
        let plan = TriggerPlan::new(&self.name, &catalog.tables, &present, false);
        self.advice.extend(plan.superseded(&present).into_iter().chain(present.exposure(&catalog.tables)));
        let mut shared = script(&plan.shared);
        if !shared.is_empty() {
            self.comment("the triggers of the feed \"notify\" append their changes to this table");
            self.sql.push_str(&shared);
        }
        for planned in &plan.tables {
            let (table, sql) = (planned.table(), planned.script());
            self.comment(&format!("the triggers of {table}, which the feed creates itself if its user owns the table"));
            if planned.missing.is_empty() {
                self.done(&format!("the triggers of {table}"));
                continue;
            }
            self.sql.push_str(&sql);
            let Some(obstacle) = planned.obstacle else { continue };
            let hint =
                format!("let the owner of the table, or a superuser, run:\n{}{sql}", std::mem::take(&mut shared));
            let diagnostic =
                |what| Diagnostic::unplaced("feed", format!("{what}, and \"{}\" {obstacle}", rights.user), hint);
            match &planned.fallback {
                Some(fallback) => {
                    self.advice.push(diagnostic(format!("the triggers of {table} {}", fallback.drawback)))
                }
                None => self.diagnostics.push(diagnostic(format!("{table} has no triggers that report its changes"))),
            }
        }
        Ok(())
    }

    /// Adds a comment. Line breaks in a name are replaced, because they would end the comment.
    pub(crate) fn comment(&mut self, text: &str) {
        self.line(format_args!("-- {}", text.replace(['\n', '\r'], " ")));
    }

    pub(crate) fn done(&mut self, what: &str) {
        self.comment(&format!("done: {what}"));
    }

    pub(crate) fn statement(&mut self, statement: &str) {
        self.line(format_args!("{statement};"));
    }

    fn line(&mut self, text: std::fmt::Arguments<'_>) {
        // Writing to a string cannot fail.
        let _written = writeln!(self.sql, "{text}");
    }
}

/// Advice on the slot of another feed or database. Only an administrator knows if it is needed.
fn unread_slot(slot: &ListedSlot) -> Diagnostic {
    let ListedSlot { name, database, retained, .. } = slot;
    let problem = format!(
        "no node reads the replication slot {name} of the database {database}, and it keeps {retained} bytes of the \
         write-ahead log"
    );
    Diagnostic::unplaced(
        "feed",
        problem,
        format!("if no cluster needs it, run: SELECT pg_drop_replication_slot('{name}');"),
    )
}

/// The rights of the feed's user, and the number of replication slots.
#[derive(Debug)]
struct Rights {
    user: String,
    may_replicate: bool,
    /// True if the user may create publications.
    may_create: bool,
    /// The number of replication slots of the server.
    slots: i64,
    /// The number of slots that feeds of this name have created.
    own_slots: i64,
    max_slots: i64,
}

impl Rights {
    async fn ask(connection: &mut PgConnection, feed: &str) -> Result<Rights, SessionError> {
        let sql = "SELECT r.rolname::text AS name, r.rolsuper OR r.rolreplication OR EXISTS ( \
                   SELECT FROM pg_catalog.pg_roles g WHERE g.rolname = 'rds_replication' AND pg_has_role(g.oid, 'MEMBER')) AS may_replicate, \
                   has_database_privilege(current_database(), 'CREATE') AS may_create, \
                   (SELECT count(*) FROM pg_catalog.pg_replication_slots) AS slots, \
                   (SELECT count(*) FROM pg_catalog.pg_replication_slots WHERE slot_name ~ ('^' || $1 || '_[0-9a-f]{8}$')) AS own_slots, \
                   current_setting('max_replication_slots')::int8 AS max_slots \
                   FROM pg_catalog.pg_roles r WHERE r.rolname = current_user";
        let asked = sqlx::query(sql).bind(feed).fetch_one(connection).await;
        let row = asked.map_err(session_error)?;
        let read = || {
            Ok(Rights {
                user: row.try_get("name")?,
                may_replicate: row.try_get("may_replicate")?,
                may_create: row.try_get("may_create")?,
                slots: row.try_get("slots")?,
                own_slots: row.try_get("own_slots")?,
                max_slots: row.try_get("max_slots")?,
            })
        };
        read().map_err(session_error)
    }
}
