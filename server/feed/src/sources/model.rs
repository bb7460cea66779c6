//! The feed `wal` of the simulator's [model](forebay_origin::model): polls its commit log.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_origin::internals::SessionError;
use forebay_origin::model::{ModelCommit, ModelRequest, ModelSession, key_of_query};
use forebay_origin::{Feed, GroupConfig, GroupsWatch, Snapshot, Xid};
use forebay_rows::gathered::{Affected, AffectedKeys};

use crate::change::{Checkpoint, FeedChange, FeedEvent, FeedPosition, Gap};
use crate::config::FeedConfig;
use crate::handle::ChangeFeed;
use crate::runtime::attempts::{Source, follow_until_closed};
use crate::runtime::context::{End, FeedContext};
use crate::runtime::open_transactions::OpenTransactions;
use crate::runtime::verifier::{Followed, SwitchoverSigns};

/// The pause between two polls. A barrier polls at once.
const POLL_PAUSE: Duration = Duration::from_millis(20);

struct Poller {
    address: String,
    context: FeedContext,
    checkpoint: Checkpoint,
    open_transactions: Option<OpenTransactions>,
}

pub(crate) fn follow(address: &str, config: FeedConfig, groups: GroupsWatch) -> ChangeFeed {
    let (address, checkpoint) = (address.to_owned(), config.checkpoint.clone().unwrap_or_default());
    FeedContext::open(config, groups, |context| {
        follow_until_closed(Poller { address, context, checkpoint, open_transactions: None })
    })
}

impl Source for Poller {
    fn context(&mut self) -> &mut FeedContext {
        &mut self.context
    }

    async fn follow(&mut self) -> Result<!, End> {
        let (mut session, mut next_mark) = (self.connect().await?, Instant::now());
        self.poll(&mut session).await?;
        self.context.follows();
        loop {
            let barrier = tokio::time::timeout(POLL_PAUSE, self.context.barriers.next()).await.ok();
            let began = Instant::now();
            let position = self.poll(&mut session).await?;
            self.context.finish_poll(began, &mut next_mark, barrier, position).await?;
        }
    }

    fn failed(&mut self, error: &SessionError) {
        self.context.note_failure(error, Feed::Wal, "");
    }
}

impl Poller {
    async fn connect(&self) -> Result<ModelSession, SessionError> {
        let (began, session) = (Instant::now(), self.context.ask(ModelSession::connect(&self.address)).await?);
        if let Some((endpoints, reached)) = self.context.config.endpoints.as_ref().zip(session.reached.as_ref()) {
            let generation = endpoints.of_feeds.admit(Some(reached), began)?;
            self.context.verifier.follow(Followed { server: reached.server.clone(), generation });
        }
        Ok(session)
    }

    /// Returns the position of its snapshot.
    async fn poll(&mut self, session: &mut ModelSession) -> Result<u64, End> {
        let (term, confirmed) = (self.context.config.term, self.context.confirmed.borrow().at());
        let request = ModelRequest::Poll { term, slot: self.checkpoint.slot.clone(), confirmed };
        let (reply, snapshot) = self.context.ask(session.ask(request)).await?;
        self.context.verifier.note_signs(
            SwitchoverSigns { is_read_only: reply.is_read_only, ..SwitchoverSigns::default() },
            snapshot.xmax(),
        );
        let (all, position) = (Arc::clone(&self.context.groups.borrow()), snapshot.position());
        let groups = Vec::from_iter(all.iter().filter(|group| group.change_feed().is_some()));
        let repeated = OpenTransactions::advance(&mut self.open_transactions, snapshot.clone());
        let new = self.gap(reply.slot, &groups, snapshot);
        let running = Vec::from_iter(reply.running.into_iter().map(Xid));
        let writers = new.as_ref().and_then(|gap| OpenTransactions::of(&running, &gap.groups));
        self.open_transactions = OpenTransactions::joined(self.open_transactions.take(), writers);
        let gap = repeated.into_iter().chain(new).reduce(|earlier, later| Gap::joined(Some(earlier), later));
        let checkpoint = self.open_transactions.is_none().then(|| self.checkpoint.clone());
        let mut events = Vec::from_iter(gap.map(|gap| FeedEvent::Gap(Gap { checkpoint, ..gap })));
        events.extend(reply.commits.iter().map(|commit| FeedEvent::Change(change(commit, &groups))));
        for event in events {
            self.context.queue.room_for(0).await?.send(event);
        }
        let queries = groups.iter().filter(|group| group.kind.needs_coverage());
        self.context.cover_queries(queries.map(|group| (group.name.clone(), Arc::default())).collect());
        Ok(position)
    }

    fn gap(&mut self, slot: String, groups: &[&GroupConfig], snapshot: Snapshot) -> Option<Gap> {
        let covered = groups.iter().map(|group| (group.name.clone(), vec![slot.clone()])).collect();
        let groups = self.checkpoint.lacks(&covered);
        let is_expected = self.checkpoint.is_new_to(&groups);
        (self.checkpoint.slot, self.checkpoint.covered) = (slot, covered);
        (!groups.is_empty()).then(|| {
            let reason = "the slot or the group is new".to_owned();
            Gap { groups, after: Some(snapshot), reason, is_expected, checkpoint: None, position: None }
        })
    }
}

fn change(commit: &ModelCommit, groups: &[&GroupConfig]) -> FeedChange {
    let affected = groups.iter().filter_map(|group| {
        let key = |row: &String| if group.kind.is_declared() { row.clone().into() } else { key_of_query(group, row) };
        let own = commit.keys.iter().flatten().map(key).filter(|key: &Bytes| group.key.matches(key).is_some());
        let keys = match Vec::from_iter(own) {
            _ if commit.keys.is_none() => AffectedKeys::All,
            own if own.is_empty() => return None,
            own => AffectedKeys::These(own),
        };
        Some(Affected { group: group.name.as_str().into(), keys, table: None })
    });
    let (xid, position) = (Some(Xid(commit.xid)), Some(FeedPosition::new(commit.position)));
    FeedChange { xid, committed_at: None, tables: Vec::new(), affected: affected.collect(), position }
}
