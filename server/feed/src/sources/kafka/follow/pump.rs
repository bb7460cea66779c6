//! Reads the topics, reports the changes, and checks the server and the tables at intervals.

use std::pin::pin;
use std::time::{Duration, Instant, SystemTime};

use forebay_origin::internals::SessionError;
use forebay_origin::{Snapshot, Xid};
use forebay_rows::gathered::Gathered;
use forebay_rows::kafka::message::{Message, NamedXid, Op};
use forebay_rows::kafka::records::{Content, KafkaRecord, RecordBatch, batches};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use sqlx::postgres::PgConnection;
use tokio::time::MissedTickBehavior;

use super::Follower;
use crate::catalog::pace::CheckSchedule;
use crate::catalog::tables::Scope;
use crate::catalog::watch::CatalogWatch;
use crate::change::{FeedChange, FeedEvent, Gap};
use crate::runtime::context::End;
use crate::runtime::open_transactions::OpenTransactions;
use crate::sources::kafka::attach::{PartitionReader, Responses};
use crate::sources::kafka::offsets::TopicPartition;
use crate::sources::kafka::requests::{Fetched, OFFSET_OUT_OF_RANGE, in_words};
use crate::sources::kafka::row::Tables;
use crate::status::{add, count};

/// The shortest interval between two checkpoints. The feed leader is the node that reads the feed
/// for the cluster. A new one repeats the changes since the last checkpoint.
const REMEMBER_EVERY: Duration = Duration::from_secs(5);

/// The hint for a batch that cannot be read.
const DAMAGED: &str = "see the producer's log and the broker's";

/// The state while the same partitions are read from the same brokers.
pub(super) struct Following {
    pub(super) control: PgConnection,
    pub(super) tables: Tables,
    pub(super) collected: Collected,
    /// The last snapshot of the database.
    pub(super) now: Snapshot,
    /// False if a message of the broker's last response has already caused a new snapshot. One
    /// snapshot is enough for a response, because all transactions in the response began before
    /// that snapshot was taken.
    pub(super) may_ask: bool,
    /// True if some partitions cannot be read.
    pub(super) has_stalled: bool,
    pub(super) catalog: CatalogWatch,
    pub(super) pace: CheckSchedule,
    pub(super) remembered_at: Instant,
}

/// The collected changes of one transaction, or of messages without a transaction id.
#[derive(Default)]
pub(super) struct Collected {
    of: Option<Transaction>,
    committed_at: Option<SystemTime>,
    gathered: Gathered,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Transaction {
    xid: Xid,
    /// True if the id may belong to another database.
    may_be_foreign: bool,
}

impl Follower {
    /// Reads the partitions until `change` is ready.
    pub(super) async fn pump(
        &mut self,
        readers: Vec<PartitionReader>,
        change: impl Future<Output = ()>,
        following: &mut Following,
    ) -> Result<(), End> {
        let mut change = pin!(change);
        let mut watching = tokio::time::interval(self.context.config.check_interval);
        watching.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut fetching = FuturesUnordered::new();
        for reader in readers {
            let next = reader.next(&self.offsets.next);
            fetching.push(reader.fetch(next));
        }
        loop {
            tokio::select! {
                biased;
                changed = self.context.confirmed.changed() => {
                    changed.map_err(|_| End::Closed)?;
                    self.note_confirmed();
                }
                _ = watching.tick() => {
                    self.watch(following).await?;
                    // A check that takes longer than the interval must leave time for messages.
                    watching.reset();
                }
                changed = self.context.groups.changed() => {
                    changed.map_err(|_| End::Closed)?;
                    let scope = self.context.ask(following.catalog.scope(&mut following.control)).await?;
                    self.refresh_groups(following, scope).await?;
                }
                () = &mut change => return Ok(()),
                Some((reader, fetched)) = fetching.next() => {
                    let fetched = fetched.map_err(|diagnostic| SessionError::Unreachable(diagnostic.problem))?;
                    self.take(fetched, following).await?;
                    let next = reader.next(&self.offsets.next);
                    fetching.push(reader.fetch(next));
                }
            }
        }
    }

    fn note_confirmed(&mut self) {
        let confirmed = *self.context.confirmed.borrow_and_update();
        self.offsets.confirm(confirmed.at());
        self.context.health.update(|status| status.confirmed = confirmed);
    }

    async fn take(&mut self, responses: Responses, following: &mut Following) -> Result<(), End> {
        following.may_ask = true;
        for (place, fetched) in responses {
            match (fetched.error, self.offsets.next.get(&place)) {
                (0, Some(next)) => self.read(&place, *next, &fetched, following).await?,
                (OFFSET_OUT_OF_RANGE, Some(next)) => {
                    return Err(self.restart_at_end(format!("{place} does not hold message {next} any more")));
                }
                (_, None) => {}
                (error, _) => return Err(SessionError::Unreachable(format!("{place}: {}", in_words(error))).into()),
            }
        }
        Ok(())
    }

    /// Notes that messages may be missing. The next attempt then starts at the end of the topics.
    fn restart_at_end(&mut self, reason: String) -> End {
        self.missed = Some(reason.clone());
        End::Lost(reason)
    }

    /// Reports the messages of one partition. After an error, all of them are read again.
    async fn read(
        &mut self,
        place: &TopicPartition,
        from: i64,
        fetched: &Fetched,
        following: &mut Following,
    ) -> Result<(), End> {
        let mut next = from;
        for batch in batches(&fetched.records) {
            if batch.last < next {
                continue;
            }
            if batch.first > next || batch.is_compacted() {
                let reason = format!("messages of {place} were removed before they were read, from offset {next} on");
                return Err(self.restart_at_end(reason));
            }
            self.gather(place, next, &batch, following).await?;
            next = batch.last + 1;
            // A long batch would delay other tasks of this thread.
            tokio::task::yield_now().await;
        }
        self.send(&mut following.collected).await?;
        self.lag.lock().read(place, next, fetched.end, Instant::now());
        if next > from {
            self.offsets.read(place, next, self.last_event);
        }
        Ok(())
    }

    async fn gather(
        &mut self,
        place: &TopicPartition,
        next: i64,
        batch: &RecordBatch,
        following: &mut Following,
    ) -> Result<(), End> {
        if let Content::Unreadable(problem) = batch.content {
            self.take_unreadable(place, batch.first, &problem, DAMAGED, following).await?;
        }
        for record in batch.records() {
            match record {
                Err(malformed) => self.take_unreadable(place, batch.first, &malformed, DAMAGED, following).await?,
                Ok(record) if record.offset < next => {}
                Ok(record) => self.take_record(place, &record, following).await?,
            }
        }
        Ok(())
    }

    async fn take_record(
        &mut self,
        place: &TopicPartition,
        record: &KafkaRecord<'_>,
        following: &mut Following,
    ) -> Result<(), End> {
        match record.value.map(Message::read) {
            None if self.deletes.explain(place, record.key) => Ok(()),
            None => self.take_lone_tombstone(place, following).await,
            // The message does not concern a row.
            Some(Ok(None)) => Ok(()),
            Some(Ok(Some(message))) => {
                if message.op == Op::Delete {
                    self.deletes.note(place, record.key);
                }
                self.take_message(&message, following).await
            }
            Some(Err(problem)) => self.take_unreadable(place, record.offset, &problem, problem.hint(), following).await,
        }
    }

    async fn take_lone_tombstone(&mut self, place: &TopicPartition, following: &mut Following) -> Result<(), End> {
        count(&self.context.health.counters.untold_keys);
        if self.logged.is_new("tombstone", &place.topic) {
            tracing::warn!(
                topic = %place.topic,
                hint = "write a message with the deleted row before its tombstone",
                "a message without a value follows no delete, so all keys of the groups with this feed are invalidated"
            );
        }
        self.take_any_row(following).await
    }

    async fn take_any_row(&mut self, following: &mut Following) -> Result<(), End> {
        self.switch_to(None, &mut following.collected).await?;
        following.tables.take_any_row(&mut following.collected.gathered);
        Ok(())
    }

    async fn take_message(&mut self, message: &Message, following: &mut Following) -> Result<(), End> {
        count(&self.context.health.counters.rows);
        let of = self.transaction(message.xid, following).await?;
        self.switch_to(of, &mut following.collected).await?;
        let collected = &mut following.collected;
        collected.committed_at = collected.committed_at.or(message.committed_at);
        let taken = following.tables.take(message, of.map(|of| of.xid), &mut collected.gathered);
        let counters = &self.context.health.counters;
        add(&counters.null_keys, taken.mapped.null_keys);
        add(&counters.untold_keys, taken.mapped.untold_keys);
        let table = message.schema.iter().chain([&message.table]).cloned().collect::<Vec<_>>().join(".");
        if taken.is_unmapped {
            count(&counters.unmapped);
            if self.logged.is_new("unmapped", &table) {
                tracing::info!(table, "a topic reports changes of a table that is in no group's invalidated_by");
            }
        }
        if taken.mapped.untold_keys > 0 && self.logged.is_new("untold", &table) {
            tracing::warn!(
                table,
                hint = "`forebay check` names the columns that need REPLICA IDENTITY FULL",
                "a message does not show its row's cache key, so all keys of the table's groups are invalidated"
            );
        }
        if taken.mapped.null_keys > 0 && self.logged.is_new("null", &table) {
            tracing::info!(table, "a changed row belongs to no key, because a column is NULL");
        }
        Ok(())
    }

    async fn take_unreadable(
        &mut self,
        place: &TopicPartition,
        offset: i64,
        problem: &impl std::fmt::Display,
        hint: &str,
        following: &mut Following,
    ) -> Result<(), End> {
        count(&self.context.health.counters.unreadable);
        if self.logged.is_new("unreadable", problem) {
            let TopicPartition { topic, partition } = place;
            tracing::error!(%topic, partition, offset, %problem, hint, "a message cannot be read, so all keys of the groups with this feed are invalidated");
        }
        self.take_any_row(following).await
    }

    /// The transaction that a message names. `None` if it names none, or if the database has not
    /// assigned the id yet.
    async fn transaction(
        &mut self,
        named: Option<NamedXid>,
        following: &mut Following,
    ) -> Result<Option<Transaction>, End> {
        let Some(named) = named else { return Ok(None) };
        let transaction_of = |now: &Snapshot| match named {
            NamedXid::Full(number) => Transaction { xid: Xid(number), may_be_foreign: false },
            NamedXid::Low(low) => Transaction { xid: Xid::extend(low, now.xmax()), may_be_foreign: true },
        };
        if transaction_of(&following.now).xid >= following.now.xmax() && std::mem::take(&mut following.may_ask) {
            following.now = self.ask(&mut following.control).await?.snapshot;
        }
        let transaction = transaction_of(&following.now);
        if transaction.xid < following.now.xmax() {
            return Ok(Some(transaction));
        }
        // If the change were reported with this id, no load of its keys could be stored until the
        // database has assigned the id.
        if self.logged.is_new("xid", &"ahead") {
            tracing::warn!(xid = %transaction.xid, "a message names a transaction id that the database has not assigned yet: does the topic belong to this database?");
        }
        Ok(None)
    }

    /// Prepares to collect changes of the transaction `of`. Keys that were collected before are
    /// sent first if they belong to another transaction, or fill an event.
    async fn switch_to(&mut self, of: Option<Transaction>, collected: &mut Collected) -> Result<(), End> {
        if of != collected.of || collected.gathered.is_full() {
            self.send(collected).await?;
        }
        if of != collected.of || of.is_none() {
            collected.of = of;
            collected.gathered.begin();
        }
        Ok(())
    }

    async fn send(&mut self, collected: &mut Collected) -> Result<(), End> {
        let committed_at = collected.committed_at.take();
        if collected.gathered.is_empty() {
            return Ok(());
        }
        let (tables, affected) = (collected.gathered.take_tables(), collected.gathered.take());
        self.context.health.count(&affected);
        count(&self.context.health.counters.transactions);
        self.context.note_delay(committed_at);
        let xid = collected.of.map(|of| of.xid);
        if collected.of.is_some_and(|of| of.may_be_foreign) {
            // The id may belong to another database. The first event has no id, so it removes the
            // entries of these keys in any case. If the id belongs to this database, the second
            // event ensures that a load is not stored if it does not see the transaction.
            let (tables, affected) = (tables.clone(), affected.clone());
            self.send_change(FeedChange { xid: None, committed_at, tables, affected, position: None }).await?;
        }
        let position = self.next_position();
        self.context.health.update(|status| status.read = position);
        self.send_change(FeedChange { xid, committed_at, tables, affected, position: Some(position) }).await
    }

    async fn send_change(&self, change: FeedChange) -> Result<(), End> {
        self.send_event(change.weight(), FeedEvent::Change(change)).await
    }

    /// Reads the server's open transactions, and stores a checkpoint if one is due. It also checks
    /// the tables if they may have been altered.
    async fn watch(&mut self, following: &mut Following) -> Result<(), End> {
        if !following.pace.is_due() {
            return self.remember(following).await;
        }
        following.now = self.ask(&mut following.control).await?.snapshot;
        if let Some(gap) = OpenTransactions::advance(&mut self.open_transactions, following.now.clone()) {
            self.report_gap(Gap { checkpoint: self.open_transactions.is_none().then(|| self.memory_of(false)), ..gap })
                .await?;
        }
        self.remember(following).await?;
        if following.has_stalled {
            self.estimate_unreported(&mut following.control).await?;
        }
        following.pace.note(&following.now);
        let asking = following.catalog.is_due(&mut following.control, &following.now);
        let is_altered = self.context.ask(asking).await?;
        if is_altered { self.refresh_groups(following, Scope::AllGroups).await } else { Ok(()) }
    }

    async fn remember(&mut self, following: &mut Following) -> Result<(), End> {
        let is_settled = self.open_transactions.is_none() && self.offsets.is_confirmed(self.last_gap);
        if !is_settled || following.remembered_at.elapsed() < REMEMBER_EVERY {
            return Ok(());
        }
        let checkpoint = self.memory_of(false);
        if checkpoint.topics == self.remembered {
            return Ok(());
        }
        following.remembered_at = Instant::now();
        self.remembered = checkpoint.topics.clone();
        self.send_event(0, FeedEvent::StoreCheckpoint(checkpoint)).await
    }

    /// Applies new groups, and checks the tables, which may have been altered.
    async fn refresh_groups(&mut self, following: &mut Following, scope: Scope) -> Result<(), End> {
        let (catalog, tables) = self.prepare(&mut following.control, scope).await?;
        following.catalog.carry_over(&mut following.control, &catalog, &mut self.checkpoint).await;
        following.catalog.note_catalog(&catalog);
        following.tables.refresh(tables);
        self.checkpoint.uncover(|group| !catalog.covered.contains_key(group));
        let server = self.ask(&mut following.control).await?;
        self.report_missed(&catalog, None, server).await
    }
}
