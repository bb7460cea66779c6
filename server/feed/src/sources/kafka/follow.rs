//! Finds the offsets to continue at, reports gaps, and reconnects after errors. The module `pump`
//! reads the topics.

mod backlog;
mod pump;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use forebay_origin::internals::SessionError;
use forebay_origin::{Diagnostic, Feed};
use parking_lot::Mutex;
use sqlx::postgres::PgConnection;

use super::attach::{Attached, KafkaCluster};
use super::lag::Lag;
use super::offsets::{Logs, Offsets, Ranges, TopicCheckpoint, ends_of, from_memory, resume_offsets, to_memory};
use super::publications::partitions;
use super::row::{Tables, describe_old_rows};
use super::tombstones::Deletes;
use crate::catalog::pace::CheckSchedule;
use crate::catalog::tables::{CatalogSnapshot, Scope};
use crate::catalog::watch::CatalogWatch;
use crate::change::{Checkpoint, FeedEvent, FeedPosition, Gap};
use crate::runtime::address::Address;
use crate::runtime::attempts::{Source, follow_until_closed};
use crate::runtime::context::{End, FURTHER_TABLES, FeedContext, is_wanted};
use crate::runtime::history::Run;
use crate::runtime::log_once::LogOnce;
use crate::runtime::open_transactions::OpenTransactions;
use crate::runtime::server_state::{ServerState, ask};
use crate::status::FeedState;
use pump::{Collected, Following};

/// The task of the feed.
struct Follower {
    address: Address,
    context: FeedContext,
    checkpoint: Checkpoint,
    cluster: KafkaCluster,
    logs: Logs,
    offsets: Offsets,
    /// The numbers of the last event and of the last gap. A gap is an event, too: it reports that
    /// changes may have been missed.
    last_event: u64,
    last_gap: u64,
    /// The reason why the database may have gone back in time, until a gap has reported it.
    other_history: Option<&'static str>,
    /// The reason why reading has to start again at the end of the topics.
    missed: Option<String>,
    remembered: BTreeMap<String, TopicCheckpoint>,
    /// The transactions that the last gaps wait for.
    open_transactions: Option<OpenTransactions>,
    deletes: Deletes,
    /// The reasons why topics or partitions cannot be read.
    obstacles: Vec<Diagnostic>,
    lag: Arc<Mutex<Lag>>,
    /// The schemas and names of the followed tables and of their partitions.
    counted_tables: Vec<(String, String)>,
    /// While partitions cannot be read: the lowest difference between changed rows and read rows.
    least_unread: Option<i64>,
    logged: LogOnce,
}

/// Runs until the feed is closed.
pub(super) async fn run(address: Address, context: FeedContext) {
    let checkpoint = context.config.checkpoint.clone().unwrap_or_default();
    let (next, logs) = from_memory(&checkpoint.topics);
    let mut offsets = Offsets::default();
    offsets.resume(next);
    let remembered = checkpoint.topics.clone();
    let lag = Arc::default();
    let showing = backlog::show_lag(Arc::clone(&lag), Arc::clone(&context.health), context.confirmed.clone());
    let follower = Follower {
        cluster: KafkaCluster::new(&context.config.kafka, context.config.timeout),
        address,
        context,
        checkpoint,
        logs,
        offsets,
        last_event: 0,
        last_gap: 0,
        other_history: None,
        missed: None,
        remembered,
        open_transactions: None,
        deletes: Deletes::default(),
        obstacles: Vec::new(),
        lag,
        counted_tables: Vec::new(),
        least_unread: None,
        logged: LogOnce::default(),
    };
    tokio::select! {
        () = follow_until_closed(follower) => {}
        never = showing => match never {},
    }
}

impl Source for Follower {
    fn context(&mut self) -> &mut FeedContext {
        &mut self.context
    }

    async fn follow(&mut self) -> Result<!, End> {
        if !is_wanted(&self.context.groups.borrow(), Feed::Kafka) {
            *self.lag.lock() = Lag::default();
        }
        self.context.wait_until_wanted(Feed::Kafka).await?;
        if let Some(diagnostic) = self.context.config.kafka.diagnostic() {
            return Err(self.context.refuse(diagnostic));
        }
        let mut control = self.context.connect(&self.address).await?;
        if let Some(reason) = self.checkpoint.begin_run(Run::ask(&mut control).await?) {
            // The transaction ids of the former run mean nothing any more.
            (self.other_history, self.open_transactions) = (Some(reason), None);
        }
        loop {
            control = self.follow_layout(control).await?;
        }
    }

    fn failed(&mut self, error: &SessionError) {
        self.lag.lock().failed(Instant::now());
        self.context.note_failure(error, Feed::Kafka, &self.address.user);
    }
}

impl Follower {
    /// Reads the partitions that can be read, until they or their leaders change.
    async fn follow_layout(&mut self, mut control: PgConnection) -> Result<PgConnection, End> {
        let (catalog, tables) = self.prepare(&mut control, Scope::AllGroups).await?;
        let Attached { readers, ranges, logs, watcher } = self.attach(&mut control).await?;
        // The snapshot is taken after the ends of the topics were read. So the snapshot sees every
        // transaction whose messages are before these ends, unless the transaction is still open.
        // If `resume` reports a gap, the feed reports it again when the open transactions have
        // ended.
        let server = self.ask(&mut control).await?;
        let now = server.snapshot.clone();
        self.resume(&ranges, logs, &catalog, server).await?;
        match watcher.diagnostics.first().filter(|_| watcher.has_stalled() || readers.is_empty()) {
            Some(diagnostic) => {
                let error = SessionError::Unreachable(diagnostic.problem.clone());
                self.context.note_failure(&error, Feed::Kafka, &self.address.user);
            }
            None => self.context.follows(),
        }
        let mut following = Following {
            control,
            tables,
            collected: Collected::default(),
            now,
            may_ask: true,
            has_stalled: watcher.has_stalled(),
            catalog: CatalogWatch::new(&catalog, &self.context),
            pace: CheckSchedule::default(),
            remembered_at: Instant::now(),
        };
        let change = watcher.until_change(self.cluster.clone(), self.offsets.next.clone(), self.logs.clone());
        self.pump(readers, change, &mut following).await?;
        Ok(following.control)
    }

    async fn attach(&mut self, control: &mut PgConnection) -> Result<Attached, End> {
        let attached = match self.cluster.attach(&self.offsets.next, &self.logs).await {
            Ok(attached) => attached,
            Err(diagnostic) => {
                self.report_obstacles(vec![diagnostic.clone()]);
                self.estimate_unreported(control).await?;
                return Err(SessionError::Unreachable(diagnostic.problem).into());
            }
        };
        self.report_obstacles(attached.watcher.diagnostics.clone());
        let mut lag = self.lag.lock();
        lag.attached(attached.existing_partitions(), Instant::now());
        if !attached.watcher.has_stalled() {
            (lag.unreported, self.least_unread) = (0, None);
        }
        Ok(attached)
    }

    async fn ask(&self, control: &mut PgConnection) -> Result<ServerState, SessionError> {
        self.context.ask(ask(control)).await
    }

    /// Looks up the tables of the present groups.
    async fn prepare(&mut self, control: &mut PgConnection, scope: Scope) -> Result<(CatalogSnapshot, Tables), End> {
        let groups = Arc::clone(&self.context.groups.borrow_and_update());
        if !is_wanted(&groups, Feed::Kafka) {
            self.context.health.update(|status| status.state = FeedState::Starting);
            self.checkpoint.covered.clear();
            return Err(End::Lost("no group needs the feed".to_owned()));
        }
        let mut catalog = self.context.read_catalog(control, &groups, Feed::Kafka, scope).await?;
        describe_old_rows(&mut catalog);
        self.context.note_coverage(&groups, Feed::Kafka, &catalog);
        self.context.report_diagnostics(catalog.all_diagnostics());
        if catalog.tables.is_empty() {
            let diagnostic = Diagnostic::unplaced(
                "feed",
                "there is no table that the feed can follow",
                "see the errors of the groups",
            );
            return Err(self.context.refuse(diagnostic));
        }
        self.show_obstacles(&[]);
        let partitions = partitions(control, &catalog).await?;
        let named = catalog.tables.keys().map(|table| (table.schema.clone().unwrap_or_default(), table.name.clone()));
        self.counted_tables = named.chain(partitions.values().flatten().cloned()).collect();
        let next_xid = self.ask(control).await?.snapshot.xmax();
        let tables = Tables::of(&catalog, &partitions, next_xid);
        Ok((catalog, tables))
    }

    /// Continues at the last offsets if no message was missed. Otherwise it starts at the end of
    /// the topics, and reports a gap.
    async fn resume(
        &mut self,
        ranges: &Ranges,
        logs: Logs,
        catalog: &CatalogSnapshot,
        server: ServerState,
    ) -> Result<(), End> {
        let from = match self.missed.take().or_else(|| self.logs.replaced_topic(&logs)) {
            Some(reason) => Err(reason),
            None => resume_offsets(&self.offsets.next, ranges),
        };
        self.logs.update(logs, ranges);
        match from {
            Ok(next) => {
                self.offsets.resume(next);
                self.report_missed(catalog, None, server).await
            }
            Err(reason) => {
                // If the gap cannot be sent, the next attempt repeats it.
                self.missed = Some(reason.clone());
                self.checkpoint.uncover(|_| true);
                self.offsets.begin(ends_of(ranges), self.last_event + 1);
                self.report_missed(catalog, Some(&reason), server).await?;
                self.missed = None;
                Ok(())
            }
        }
    }

    /// Reports a gap for the groups whose earlier changes the feed may have missed. Without an
    /// `interruption`, the cause is [`FURTHER_TABLES`].
    async fn report_missed(
        &mut self,
        catalog: &CatalogSnapshot,
        interruption: Option<&str>,
        server: ServerState,
    ) -> Result<(), End> {
        let groups = self.checkpoint.lacks(&catalog.covered);
        let is_expected =
            self.other_history.is_none() && (self.checkpoint.is_new_to(&groups) || interruption.is_none());
        self.checkpoint.covered = catalog.covered.clone();
        if groups.is_empty() {
            return Ok(());
        }
        self.open_transactions = OpenTransactions::joined(
            self.open_transactions.take(),
            OpenTransactions::of(server.snapshot.in_progress(), &groups),
        );
        let (reason, after) = match self.other_history.take() {
            Some(reason) => (reason, None),
            None => (interruption.unwrap_or(FURTHER_TABLES), Some(server.snapshot)),
        };
        let checkpoint = self.open_transactions.is_none().then(|| self.memory_of(self.missed.is_some()));
        self.report_gap(Gap { groups, after, reason: reason.to_owned(), is_expected, checkpoint, position: None }).await
    }

    /// Returns the checkpoint. If reading restarts at the end of the topics, it has the offsets at
    /// which reading starts. Otherwise it has the offsets up to which all changes are applied.
    fn memory_of(&self, is_restart: bool) -> Checkpoint {
        let offsets = if is_restart { &self.offsets.next } else { self.offsets.applied() };
        Checkpoint { topics: to_memory(offsets, &self.logs), ..self.checkpoint.clone() }
    }

    async fn report_gap(&mut self, gap: Gap) -> Result<(), End> {
        self.context.count_gap();
        let gap = Gap { position: Some(self.next_position()), ..gap };
        self.last_gap = self.last_event;
        self.send_event(gap.weight(), FeedEvent::Gap(gap)).await
    }

    /// Numbers the next event.
    fn next_position(&mut self) -> FeedPosition {
        self.last_event += 1;
        self.lag.lock().sent(self.last_event, Instant::now());
        FeedPosition::new(self.last_event)
    }

    /// Sends an event when there is room in the queue, without a time limit. Until then, the feed
    /// reads nothing, and the brokers keep the messages.
    async fn send_event(&self, weight: usize, event: FeedEvent) -> Result<(), End> {
        self.context.queue.room_for(weight).await?.send(event);
        Ok(())
    }
}
