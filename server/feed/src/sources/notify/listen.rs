//! Prepares the triggers, reports gaps, and reconnects after errors. The module `pump` reads the changes.

use std::sync::Arc;

use forebay_origin::internals::SessionError;
use forebay_origin::{Feed, GroupConfig};
use sqlx::postgres::PgConnection;

use super::collector::Collector;
use super::pump::Listening;
use super::triggers::{self, Completed, Sources};
use crate::catalog::learned;
use crate::catalog::tables::{CatalogSnapshot, Scope};
use crate::change::{Checkpoint, FeedEvent, Gap};
use crate::objects::usage::Usage;
use crate::runtime::address::Address;
use crate::runtime::attempts::{Source, follow_until_closed};
use crate::runtime::context::{End, FURTHER_TABLES, FeedContext, is_wanted};
use crate::runtime::history::Run;
use crate::runtime::open_transactions::OpenTransactions;
use crate::runtime::server_state::ask;
use crate::status::FeedState;

/// The task of the feed.
pub(super) struct Listener {
    address: Address,
    pub(super) context: FeedContext,
    pub(super) collector: Collector,
    checkpoint: Checkpoint,
    /// The reason why the database may have gone back in time, until a gap has reported it.
    other_history: Option<&'static str>,
}

/// Runs until the feed is closed.
pub(super) async fn run(address: Address, context: FeedContext) {
    let checkpoint = context.config.checkpoint.clone().unwrap_or_default();
    let listener = Listener { address, context, collector: Collector::default(), checkpoint, other_history: None };
    follow_until_closed(listener).await;
}

impl Source for Listener {
    const PAUSES_AS: Option<Feed> = Some(Feed::Notify);

    fn context(&mut self) -> &mut FeedContext {
        &mut self.context
    }

    async fn follow(&mut self) -> Result<!, End> {
        let name = self.context.config.name.clone();
        if self.context.is_paused(Feed::Notify) {
            self.checkpoint = Checkpoint::default();
        } else if !is_wanted(&self.context.groups.borrow_and_update(), Feed::Notify) {
            self.drop_triggers().await?;
        }
        self.context.wait_until_wanted(Feed::Notify).await?;
        // Changes may have been missed since the last connection ended.
        self.checkpoint.uncover(|_| true);
        self.collector.clear();
        let mut control = self.context.connect(&self.address).await?;
        Usage::of(&name, Feed::Notify).begin(&mut control).await?;
        self.other_history = self.checkpoint.begin_run(Run::ask(&mut control).await?).or(self.other_history);
        let groups = Arc::clone(&self.context.groups.borrow_and_update());
        let (catalog, sources) = self.prepare(&mut control, &groups, Scope::AllGroups).await?;
        let listener = self.context.ask(self.address.listen(&self.context.connection_name(), &name)).await?;
        let mut listening = Listening::new(control, &catalog, sources, &self.context);
        self.poll_and_tidy(&mut listening).await?;
        // From here on, the feed receives all commits.
        self.report_missed(&mut listening, &catalog, Some("the feed starts to listen")).await?;
        self.context.follows();
        Box::pin(self.pump(listener, listening)).await
    }

    fn failed(&mut self, error: &SessionError) {
        self.context.note_failure(error, Feed::Notify, &self.address.user);
    }
}

impl Listener {
    /// Drops the triggers while no group needs them, because they cost the application time.
    async fn drop_triggers(&mut self) -> Result<(), End> {
        self.checkpoint = Checkpoint::default();
        let mut control = self.context.connect(&self.address).await?;
        if triggers::complete(&mut control, &mut self.context, &Default::default()).await?.has_leftovers {
            return Err(SessionError::Unreachable("triggers that no group needs are still in use".to_owned()).into());
        }
        Ok(())
    }

    /// Looks up the tables and creates missing triggers. The feed does not cover a group if one of
    /// the group's tables still lacks its triggers.
    async fn prepare(
        &mut self,
        control: &mut PgConnection,
        groups: &Arc<Vec<GroupConfig>>,
        scope: Scope,
    ) -> Result<(CatalogSnapshot, Sources), End> {
        let mut catalog = self.context.read_catalog(control, groups, Feed::Notify, scope).await?;
        let completed = triggers::complete(control, &mut self.context, &catalog.tables).await?;
        let Completed { made, lacking, diagnostics, is_unfinished, stamps, sources, .. } = completed;
        let (missed, silent) = (catalog.groups_of(&made), catalog.groups_of(&lacking));
        self.checkpoint.uncover(|group| missed.contains(group) || silent.contains(group));
        catalog.covered.retain(|group, _| !silent.contains(group));
        catalog.is_unfinished |= is_unfinished;
        if let Some(diagnostic) = diagnostics.first().filter(|_| !is_unfinished) {
            learned::refuse(&mut catalog, groups, &lacking, &diagnostic.problem);
        }
        catalog.add_stamps(|table, _| stamps.get(table).map(i64::to_string).unwrap_or_default());
        self.context.note_coverage(groups, Feed::Notify, &catalog);
        self.context.report_diagnostics(catalog.all_diagnostics().into_iter().chain(diagnostics.clone()).collect());
        self.collector.map(&catalog);
        if lacking.len() < catalog.tables.len() {
            return Ok((catalog, sources));
        }
        Err(match diagnostics.into_iter().next() {
            Some(diagnostic) => self.context.refuse(diagnostic),
            None => self.context.refuse_without_tables(&catalog),
        })
    }

    /// Applies new groups, and checks the tables, which may have been altered.
    pub(super) async fn refresh_groups(&mut self, listening: &mut Listening, scope: Scope) -> Result<(), End> {
        let groups = Arc::clone(&self.context.groups.borrow_and_update());
        if !is_wanted(&groups, Feed::Notify) {
            self.context.health.update(|status| status.state = FeedState::Starting);
            return Err(self.context.end_unwanted());
        }
        let (catalog, sources) = self.prepare(&mut listening.control, &groups, scope).await?;
        listening.take_sources(sources)?;
        listening.catalog.carry_over(&mut listening.control, &catalog, &mut self.checkpoint).await;
        listening.catalog.note_catalog(&catalog);
        self.checkpoint.uncover(|group| !catalog.covered.contains_key(group));
        if !self.checkpoint.lacks(&catalog.covered).is_empty() {
            self.report_missed(listening, &catalog, None).await?;
        }
        Ok(())
    }

    /// Reports a gap for all groups that the feed has not covered until now. Without an
    /// `interruption`, the cause is [`FURTHER_TABLES`].
    async fn report_missed(
        &mut self,
        listening: &mut Listening,
        catalog: &CatalogSnapshot,
        interruption: Option<&str>,
    ) -> Result<(), End> {
        let groups = self.checkpoint.lacks(&catalog.covered);
        let is_expected =
            self.other_history.is_none() && (self.checkpoint.is_new_to(&groups) || interruption.is_none());
        self.checkpoint.covered = catalog.covered.clone();
        self.begin_gap(listening, groups, interruption.unwrap_or(FURTHER_TABLES), is_expected).await
    }

    /// Reports a gap for all groups.
    pub(super) async fn report_loss(&mut self, listening: &mut Listening, reason: &str) -> Result<(), End> {
        let groups = self.checkpoint.covered.keys().map(|group| group.as_str().into()).collect();
        self.begin_gap(listening, groups, reason, false).await
    }

    async fn begin_gap(
        &mut self,
        listening: &mut Listening,
        groups: Vec<Arc<str>>,
        reason: &str,
        is_expected: bool,
    ) -> Result<(), End> {
        let writers = OpenTransactions::begin(&mut listening.control, listening.catalog.definitions(), &groups);
        listening.open_transactions =
            OpenTransactions::joined(listening.open_transactions.take(), self.context.ask(writers).await?);
        let server = self.context.ask(ask(&mut listening.control)).await?;
        let (reason, after) = match self.other_history.take() {
            Some(reason) => (reason, None),
            None => (reason, Some(server.snapshot)),
        };
        let gap = Gap { groups, after, reason: reason.to_owned(), is_expected, checkpoint: None, position: None };
        self.report_gap(gap, listening.open_transactions.is_none()).await
    }

    /// The last event of a gap has the checkpoint.
    pub(super) async fn report_gap(&self, gap: Gap, is_last: bool) -> Result<(), End> {
        self.context.count_gap();
        let checkpoint = is_last.then(|| self.checkpoint.clone());
        self.context.room_in_time(gap.weight()).await?.send(FeedEvent::Gap(Gap { checkpoint, ..gap }));
        Ok(())
    }
}
