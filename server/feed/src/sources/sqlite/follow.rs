//! Polls the change table, and reports its rows. The parent module has the invariant.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Instant;
use std::time::{Duration, SystemTime};

use forebay_origin::internals::SessionError;
use forebay_origin::{Feed, GroupConfig};
use forebay_rows::gathered::Gathered;
use forebay_rows::mapping::{BoundRelation, RowCell, RowChange};

use super::catalog::SqliteCatalog;
use super::changes::{ChangeTable, ChangedRow, Cursor};
use super::database::{LockFile, SqliteDatabase, is_read_only_error};
use super::objects::{Objects, remove_unused};
use super::read_only;
use crate::change::{Checkpoint, FeedChange, FeedEvent, FeedPosition, Gap};
use crate::runtime::attempts::{Source, follow_until_closed};
use crate::runtime::context::{End, FURTHER_TABLES, FeedContext, is_wanted};
use crate::status::{add, count};

/// The pause between two polls, because SQLite cannot notify another process. A poll of an unchanged
/// file reads no page. A barrier polls at once.
const POLL_PAUSE: Duration = Duration::from_millis(10);

/// Changes with each commit of another connection.
const DATA_VERSION: &str = "PRAGMA data_version";

/// Changes with each CREATE, ALTER, DROP and VACUUM, and with a restore through SQLite's backup API.
const SCHEMA_VERSION: &str = "PRAGMA schema_version";

/// The task of the feed.
struct Poller {
    url: String,
    context: FeedContext,
    changes: ChangeTable,
    /// The triggers that the feed has last asked for.
    triggers: BTreeMap<String, String>,
    /// The number of the last change event.
    last_event: u64,
}

/// The state of one connection.
struct Polling {
    database: SqliteDatabase,
    relations: HashMap<i64, BoundRelation>,
    checkpoint: Checkpoint,
    cursor: Cursor,
    /// The version in which the triggers were checked. `None` if changes may have been missed.
    schema_version: Option<i64>,
    /// The version before the last read of the change table.
    data_version: Option<i64>,
}

/// Runs until the feed is closed.
pub(super) async fn run(url: String, context: FeedContext) {
    let changes = ChangeTable::of(&context.config.name);
    follow_until_closed(Poller { url, context, changes, triggers: BTreeMap::new(), last_event: 0 }).await;
}

impl Source for Poller {
    fn context(&mut self) -> &mut FeedContext {
        &mut self.context
    }

    async fn follow(&mut self) -> Result<!, End> {
        if !is_wanted(&self.context.groups.borrow_and_update(), Feed::Notify) {
            remove_unused(&self.url, &self.context.config.name).await?;
        }
        self.context.wait_until_wanted(Feed::Notify).await?;
        let mut polling = Polling::new(SqliteDatabase::open(&self.url).await?);
        let _in_use = LockFile::of(&self.url, &self.context.config.name)?.hold();
        self.attach(&mut polling, "the feed starts").await?;
        self.context.follows();
        let mut next_mark = Instant::now();
        loop {
            let barrier = tokio::time::timeout(POLL_PAUSE, self.context.barriers.next()).await.ok();
            let began = Instant::now();
            self.poll(&mut polling).await?;
            self.context.finish_poll(began, &mut next_mark, barrier, 0).await?;
            let confirmed = *self.context.confirmed.borrow();
            self.context.health.update(|status| status.confirmed = confirmed);
        }
    }

    fn failed(&mut self, error: &SessionError) {
        self.context.note_failure(error, Feed::Notify, "");
    }
}

impl Poller {
    /// Reports all commits so far.
    async fn poll(&mut self, polling: &mut Polling) -> Result<(), End> {
        if polling.database.file.is_replaced() {
            return Err(End::Lost("the SQLite file was replaced".to_owned()));
        }
        if self.context.groups.has_changed().map_err(|_| End::Closed)? {
            self.attach(polling, FURTHER_TABLES).await?;
        }
        match polling.read(&self.changes).await? {
            Ok(rows) => self.report(&rows, &polling.relations).await,
            Err(reason) => {
                polling.schema_version = None;
                self.attach(polling, reason).await
            }
        }
    }

    /// Applies the groups, and reports a gap for each one whose changes may have been missed.
    async fn attach(&mut self, polling: &mut Polling, reason: &str) -> Result<(), End> {
        let groups = Arc::clone(&self.context.groups.borrow_and_update());
        if !is_wanted(&groups, Feed::Notify) {
            return Err(self.context.end_unwanted());
        }
        let mut note_catalog = match self.install(&mut polling.database, &groups).await {
            Err(error) if is_read_only_error(&error) => return Err(self.context.refuse(read_only())),
            installed => installed?,
        };
        let version = Some(polling.database.number(SCHEMA_VERSION).await?);
        if std::mem::replace(&mut polling.schema_version, version) != version {
            polling.cursor = self.changes.last(&mut polling.database).await?.unwrap_or_default();
            polling.checkpoint = Checkpoint::default();
        }
        polling.database.run("COMMIT").await?;
        polling.relations = note_catalog.relations();
        self.context.announce_rules(&mut note_catalog.catalog);
        self.context.note_coverage(&groups, Feed::Notify, &note_catalog.catalog);
        self.context.report_diagnostics(note_catalog.catalog.all_diagnostics());
        let missed = polling.checkpoint.lacks(&note_catalog.catalog.covered);
        polling.checkpoint.covered = note_catalog.catalog.covered;
        self.report_gap(missed, reason).await
    }

    /// Begins a transaction in which the triggers are in place. It takes the write lock only if
    /// there is something to change.
    async fn install(
        &mut self,
        database: &mut SqliteDatabase,
        groups: &[GroupConfig],
    ) -> Result<SqliteCatalog, SessionError> {
        database.run("BEGIN").await?;
        let (mut note_catalog, mut statements) = self.plan(database, groups).await?;
        if !statements.is_empty() {
            database.run("ROLLBACK; BEGIN IMMEDIATE").await?;
            (note_catalog, statements) = self.plan(database, groups).await?;
        }
        for statement in &statements {
            database.run(statement).await?;
        }
        self.triggers = note_catalog.triggers(&self.context.config.name);
        Ok(note_catalog)
    }

    /// Looks up the tables, and returns the statements that their triggers need.
    async fn plan(
        &self,
        database: &mut SqliteDatabase,
        groups: &[GroupConfig],
    ) -> Result<(SqliteCatalog, Vec<String>), SessionError> {
        let note_catalog = SqliteCatalog::make(database, groups).await?;
        let wanted = note_catalog.triggers(&self.context.config.name);
        let objects = Objects::look_up(database, &self.context.config.name).await?;
        let mut statements = objects.missing(&wanted)?;
        // Other triggers go only when this feed's needs change. Otherwise two nodes with different
        // groups would drop each other's triggers for ever. A start alone takes no write lock.
        if wanted != self.triggers && !(self.triggers.is_empty() && statements.is_empty()) {
            statements.extend(objects.surplus(&wanted));
        }
        Ok((note_catalog, statements))
    }

    async fn report_gap(&self, groups: Vec<Arc<str>>, reason: &str) -> Result<(), End> {
        if !groups.is_empty() {
            let gap = Gap {
                groups,
                after: None,
                reason: reason.to_owned(),
                is_expected: true,
                checkpoint: None,
                position: None,
            };
            self.context.count_gap();
            self.context.queue.room_for(gap.weight()).await?.send(FeedEvent::Gap(gap));
        }
        Ok(())
    }

    async fn report(&mut self, rows: &[ChangedRow], relations: &HashMap<i64, BoundRelation>) -> Result<(), End> {
        let Some(oldest) = rows.first() else { return Ok(()) };
        let mut gathered = Gathered::default();
        for row in rows {
            self.gather(row, relations.get(&row.source), &mut gathered);
            if gathered.is_full() {
                self.send(&mut gathered, oldest.written_at).await?;
            }
        }
        self.send(&mut gathered, oldest.written_at).await
    }

    /// Old and new rows are separate changes, so each maps to keys as an inserted row does.
    fn gather(&self, row: &ChangedRow, relation: Option<&BoundRelation>, gathered: &mut Gathered) {
        let counters = &self.context.health.counters;
        count(&counters.rows);
        let Some(relation) = relation else { return count(&counters.unmapped) };
        let mapped = row.values().and_then(|values| {
            let cells =
                values.iter().map(|value| value.as_ref().map_or(RowCell::Null, |text| RowCell::Text(text.as_bytes())));
            relation.change(&RowChange::Insert { new: cells.collect() }, gathered).ok()
        });
        match mapped {
            Some(mapped) => add(&counters.null_keys, mapped.null_keys),
            None => {
                count(&counters.untold_keys);
                relation.truncate(gathered);
            }
        }
    }

    async fn send(&mut self, gathered: &mut Gathered, written_at: SystemTime) -> Result<(), End> {
        if gathered.is_empty() {
            return Ok(());
        }
        self.last_event += 1;
        let (position, committed_at) = (FeedPosition::new(self.last_event), Some(written_at));
        let change = FeedChange {
            xid: None,
            committed_at,
            tables: gathered.take_tables(),
            affected: gathered.take(),
            position: Some(position),
        };
        self.context.health.count(&change.affected);
        count(&self.context.health.counters.transactions);
        self.context.health.update(|status| status.read = position);
        self.context.note_delay(committed_at);
        self.context.queue.room_for(change.weight()).await?.send(FeedEvent::Change(change));
        Ok(())
    }
}

impl Polling {
    fn new(database: SqliteDatabase) -> Polling {
        let (relations, checkpoint, cursor) = Default::default();
        Polling { database, relations, checkpoint, cursor, schema_version: None, data_version: None }
    }

    /// The changes since the last call, or the reason why some may be missing.
    async fn read(&mut self, changes: &ChangeTable) -> Result<Result<Vec<ChangedRow>, &'static str>, SessionError> {
        let version = Some(self.database.number(DATA_VERSION).await?);
        if std::mem::replace(&mut self.data_version, version) == version {
            return Ok(Ok(Vec::new()));
        }
        self.database.run("BEGIN").await?;
        let rows = if Some(self.database.number(SCHEMA_VERSION).await?) == self.schema_version {
            let rows = changes.after(&mut self.database, self.cursor).await?;
            rows.ok_or("more rows have changed than the change table keeps, or that table was edited")
        } else {
            Err("the schema has changed")
        };
        self.database.run("COMMIT").await?;
        self.cursor = rows.iter().flatten().next_back().map_or(self.cursor, |row| row.cursor);
        Ok(rows)
    }
}
