//! Collects the changes of each transaction from the stream's messages.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use forebay_origin::Xid;
use forebay_rows::gathered::Gathered;
use forebay_rows::mapping::{BoundRelation, Mapping, Relation, RowChange, TableFacts, WrongWidth};

use super::pgoutput::{Message, MessageError, RELATION};
use crate::change::{FeedChange, FeedPosition};
use crate::runtime::log_once::LogOnce;
use crate::status::{Health, add, count};

/// 2000-01-01, the origin of Postgres' timestamps.
const POSTGRES_EPOCH: Duration = Duration::from_secs(946_684_800);

/// The largest number of tables that are remembered. A publication may have any number of tables,
/// and the stream does not report dropped ones. When the stream has described more tables, it is
/// restarted.
const MAX_TABLES: usize = 20_000;

/// Reads the messages of one stream from its start.
///
/// **Invariant.** *An unreadable message invalidates all keys of the groups with this feed.* So no
/// outdated value stays in the cache. The price is that valid values are loaded again, too.
pub(crate) struct Transactions {
    health: Arc<Health>,
    mapping: Mapping,
    facts: TableFacts,
    tables: HashMap<u32, Table>,
    /// The id of a recent transaction. The log has only the lower 32 bits of each id, and the upper
    /// bits are derived from this one.
    recent_xid: Xid,
    open: Option<Open>,
    gathered: Gathered,
    logged: LogOnce,
    /// True if the stream has described a known table in another way.
    has_altered_table: bool,
    /// The tables whose rows were updated or deleted since [`Self::take_updated`].
    updated: BTreeSet<u32>,
}

struct Table {
    relation: Relation,
    bound: BoundRelation,
}

/// The transaction whose changes are arriving.
#[derive(Default)]
struct Open {
    xid: Option<Xid>,
    committed_at: Option<SystemTime>,
    /// True if a part of it was sent.
    is_begun: bool,
}

/// The result of a message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Output {
    /// Nothing to send yet.
    Nothing,
    /// An event to send.
    Change(FeedChange),
    /// The end of a transaction that changed no key.
    Passed(FeedPosition),
}

/// The reason why a message cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Unreadable {
    #[error(transparent)]
    Message(#[from] MessageError),
    #[error(transparent)]
    Width(#[from] WrongWidth),
    #[error("its table was not described")]
    Undescribed,
}

impl Transactions {
    pub(crate) fn new(health: Arc<Health>, recent_xid: Xid) -> Self {
        Transactions {
            health,
            mapping: Mapping::default(),
            facts: TableFacts::default(),
            tables: HashMap::new(),
            recent_xid,
            open: None,
            gathered: Gathered::default(),
            logged: LogOnce::default(),
            has_altered_table: false,
            updated: BTreeSet::new(),
        }
    }

    /// Replaces the groups, and what is known about their tables.
    pub(crate) fn map(&mut self, mapping: Mapping, facts: TableFacts) {
        (self.mapping, self.facts) = (mapping, facts);
        for table in self.tables.values_mut() {
            table.bound = self.mapping.bind(&table.relation, &self.facts);
        }
    }

    /// Sets the id of a recent transaction.
    pub(crate) fn set_recent_xid(&mut self, recent_xid: Xid) {
        self.recent_xid = recent_xid;
    }

    /// True once for each transaction that has shown an altered table, after its end.
    pub(crate) fn take_alteration(&mut self) -> bool {
        !self.is_open() && std::mem::take(&mut self.has_altered_table)
    }

    /// After a transaction's end, the tables whose rows it has updated or deleted.
    pub(crate) fn take_updated(&mut self) -> BTreeSet<u32> {
        if self.is_open() { BTreeSet::new() } else { std::mem::take(&mut self.updated) }
    }

    /// True if the stream must be restarted because of the number of tables.
    pub(crate) fn has_too_many_tables(&self) -> bool {
        self.tables.len() > MAX_TABLES
    }

    /// True between the start and the end of a transaction, and from an unreadable message until
    /// the next commit.
    pub(crate) fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Reads the next message.
    pub(crate) fn take(&mut self, bytes: &[u8]) -> Output {
        match Message::read(bytes).map_err(Unreadable::from).and_then(|message| self.understand(message)) {
            Ok(taken) => taken,
            Err(problem) => {
                self.take_unreadable(&problem, bytes);
                Output::Nothing
            }
        }
    }

    fn understand(&mut self, message: Message<'_>) -> Result<Output, Unreadable> {
        match message {
            Message::Begin { committed_micros, xid } => self.begin(committed_micros, xid),
            Message::Commit { end } => return Ok(self.commit(FeedPosition::new(end))),
            Message::Relation { oid, relation } => {
                let bound = self.mapping.bind(&relation, &self.facts);
                self.has_altered_table |= self.tables.get(&oid).is_some_and(|known| known.relation != relation);
                self.tables.insert(oid, Table { relation, bound });
            }
            Message::Row { relation, change } => {
                self.row(relation, &change)?;
                if self.gathered.is_full() {
                    return Ok(Output::Change(self.part(None)));
                }
            }
            Message::Truncate { relations } => {
                for oid in relations {
                    let table = self.tables.get(&oid).ok_or(Unreadable::Undescribed)?;
                    table.bound.truncate(&mut self.gathered);
                    self.note_unmapped(oid);
                }
            }
            Message::Other => {}
        }
        Ok(Output::Nothing)
    }

    fn begin(&mut self, committed_micros: i64, xid: u32) {
        self.gathered.begin();
        let micros = Duration::from_micros(committed_micros.unsigned_abs());
        let epoch = SystemTime::UNIX_EPOCH + POSTGRES_EPOCH;
        self.open = Some(Open {
            // Keys that are left belong to an earlier transaction, whose end could not be read.
            // They are sent with the keys of this one, so the change has no id.
            xid: self.gathered.is_empty().then(|| Xid::extend(xid, self.recent_xid)),
            committed_at: if committed_micros < 0 { epoch.checked_sub(micros) } else { epoch.checked_add(micros) },
            is_begun: false,
        });
    }

    fn row(&mut self, oid: u32, change: &RowChange<'_>) -> Result<(), Unreadable> {
        count(&self.health.counters.rows);
        let table = self.tables.get(&oid).ok_or(Unreadable::Undescribed)?;
        let mapped = table.bound.change(change, &mut self.gathered)?;
        self.updated.extend((!matches!(change, RowChange::Insert { .. })).then_some(oid));
        add(&self.health.counters.null_keys, mapped.null_keys);
        add(&self.health.counters.untold_keys, mapped.untold_keys);
        // The table of a learned query gets its old rows only after such changes.
        if mapped.untold_keys > 0 && table.bound.has_declared_group() && self.logged.is_new("untold", &table.relation) {
            tracing::warn!(
                table = %table.relation,
                "the write-ahead log lacks the old key of a changed row, so all keys of the group are invalidated: see `forebay check`"
            );
        }
        if mapped.null_keys > 0 && self.logged.is_new("null", &table.relation) {
            tracing::info!(table = %table.relation, "a changed row belongs to no key, because a column is NULL");
        }
        self.note_unmapped(oid);
        Ok(())
    }

    /// Counts a change of a table that is in no group's `invalidated_by`, and logs it once.
    fn note_unmapped(&mut self, oid: u32) {
        let Some(table) = self.tables.get(&oid).filter(|table| table.bound.is_unmapped()) else { return };
        count(&self.health.counters.unmapped);
        if self.logged.is_new("unmapped", &table.relation) {
            tracing::info!(table = %table.relation, "the publication has a table that is in no group's invalidated_by");
        }
    }

    fn take_unreadable(&mut self, problem: &Unreadable, bytes: &[u8]) {
        count(&self.health.counters.unreadable);
        // A large transaction is sent in parts, and `add_all` skips a group if an earlier part has
        // invalidated all its keys. But the earlier parts may belong to another transaction than
        // this message, so no group may be skipped now. `begin` starts a new transaction.
        self.gathered.begin();
        self.mapping.groups().for_each(|group| self.gathered.add_all(group));
        // These keys are sent at the next commit. Until then a transaction must be open, because a
        // keepalive would otherwise make the feed confirm a later position.
        self.open.get_or_insert_default();
        if bytes.first() == Some(&RELATION) {
            // The message has described a table, but it is unknown which one, so all descriptions
            // are dropped. A row of a table without a description invalidates all keys, too.
            self.tables.clear();
        }
        if self.logged.is_new("unreadable", problem) {
            let begins: Vec<u8> = bytes.iter().take(32).copied().collect();
            tracing::error!(
                %problem,
                ?begins,
                "a message of the database cannot be read, so all keys of the groups with this feed are invalidated"
            );
        }
    }

    fn commit(&mut self, end: FeedPosition) -> Output {
        let is_begun = self.open.as_ref().is_some_and(|open| open.is_begun);
        let taken = if is_begun || !self.gathered.is_empty() {
            Output::Change(self.part(Some(end)))
        } else {
            Output::Passed(end)
        };
        self.open = None;
        self.gathered.begin();
        taken
    }

    fn part(&mut self, position: Option<FeedPosition>) -> FeedChange {
        let affected = self.gathered.take();
        let open = self.open.get_or_insert_default();
        open.is_begun = true;
        self.health.count(&affected);
        if position.is_some() {
            count(&self.health.counters.transactions);
        }
        FeedChange {
            xid: open.xid,
            committed_at: open.committed_at,
            tables: self.gathered.take_tables(),
            affected,
            position,
        }
    }
}

#[cfg(test)]
mod tests;
