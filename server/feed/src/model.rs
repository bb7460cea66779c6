//! The feed `wal` of the simulator's [model](forebay_origin::model): polls its commit log.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_origin::internals::SessionError;
use forebay_origin::model::{ModelCommit, ModelRequest, ModelSession};
use forebay_origin::{Feed, GroupConfig, GroupsWatch, Snapshot, Xid};
use forebay_rows::gathered::{Affected, AffectedKeys};

use super::attempts::{Source, follow_until_closed};
use super::change::{FeedChange, FeedEvent, FeedMemory, FeedPosition, Gap};
use super::config::FeedConfig;
use super::handle::ChangeFeed;
use super::outlet::{End, Outlet};
use super::witness::{Followed, Signs};

/// The pause between two polls. A barrier polls at once.
const POLL_PAUSE: Duration = Duration::from_millis(20);

struct Poller {
    address: String,
    outlet: Outlet,
    memory: FeedMemory,
}

pub(super) fn follow(address: &str, config: FeedConfig, groups: GroupsWatch) -> ChangeFeed {
    let (address, memory) = (address.to_owned(), config.memory.clone().unwrap_or_default());
    Outlet::open(config, groups, |outlet| follow_until_closed(Poller { address, outlet, memory }))
}

impl Source for Poller {
    fn outlet(&mut self) -> &mut Outlet {
        &mut self.outlet
    }

    async fn follow(&mut self) -> Result<Infallible, End> {
        let (mut session, mut next_mark) = (self.connect().await?, Instant::now());
        self.poll(&mut session).await?;
        self.outlet.follows();
        loop {
            let barrier = tokio::time::timeout(POLL_PAUSE, self.outlet.barriers.next()).await.ok();
            let began = Instant::now();
            self.poll(&mut session).await?;
            if began >= next_mark {
                self.outlet.send_mark(self.outlet.queue.room_for(0).await?, began);
                next_mark = began + self.outlet.config.watch_every;
            }
            if let Some(number) = barrier {
                let room = self.outlet.queue.room_for(0).await?;
                room.send(FeedEvent::Barrier(self.outlet.barriers.answer(number, None)));
            }
        }
    }

    fn failed(&mut self, error: &SessionError) {
        self.outlet.note_failure(error, Feed::Wal, "");
    }
}

impl Poller {
    async fn connect(&self) -> Result<ModelSession, SessionError> {
        let (began, session) = (Instant::now(), self.outlet.ask(ModelSession::connect(&self.address)).await?);
        if let Some((endpoints, reached)) = self.outlet.config.endpoints.as_ref().zip(session.reached.as_ref()) {
            let generation = endpoints.of_feeds.admit(Some(reached), began)?;
            self.outlet.witness.follow(Followed { server: reached.server.clone(), generation });
        }
        Ok(session)
    }

    async fn poll(&mut self, session: &mut ModelSession) -> Result<(), End> {
        let (term, confirmed) = (self.outlet.config.term, self.outlet.confirmed.borrow().at());
        let request = ModelRequest::Poll { term, slot: self.memory.slot.clone(), confirmed };
        let (reply, snapshot) = self.outlet.ask(session.ask(request)).await?;
        self.outlet.witness.note_signs(Signs { is_read_only: reply.is_read_only, ..Signs::default() }, snapshot.xmax());
        let all = Arc::clone(&self.outlet.groups.borrow());
        let groups = Vec::from_iter(all.iter().filter(|group| group.change_feed().is_some()));
        let mut events = Vec::from_iter(self.gap(reply.slot, &groups, snapshot).map(FeedEvent::Gap));
        events.extend(reply.commits.iter().map(|commit| FeedEvent::Change(change(commit, &groups))));
        for event in events {
            self.outlet.queue.room_for(0).await?.send(event);
        }
        Ok(())
    }

    fn gap(&mut self, slot: String, groups: &[&GroupConfig], snapshot: Snapshot) -> Option<Gap> {
        let covered = groups.iter().map(|group| (group.name.clone(), vec![slot.clone()])).collect();
        let groups = self.memory.lacks(&covered);
        let is_expected = self.memory.is_new_to(&groups);
        (self.memory.slot, self.memory.covered) = (slot, covered);
        (!groups.is_empty()).then(|| {
            let (reason, memory) = ("the slot or the group is new".to_owned(), Some(self.memory.clone()));
            Gap { groups, after: Some(snapshot), reason, is_expected, memory, position: None }
        })
    }
}

fn change(commit: &ModelCommit, groups: &[&GroupConfig]) -> FeedChange {
    let affected = groups.iter().filter_map(|group| {
        let own = commit.keys.iter().flatten().filter(|key| group.key.matches(key.as_bytes()).is_some());
        let keys = match Vec::from_iter(own.cloned().map(Bytes::from)) {
            _ if commit.keys.is_none() => AffectedKeys::All,
            own if own.is_empty() => return None,
            own => AffectedKeys::These(own),
        };
        Some(Affected { group: group.name.as_str().into(), keys, table: None })
    });
    let (xid, position) = (Some(Xid(commit.xid)), Some(FeedPosition::new(commit.position)));
    FeedChange { xid, committed_at: None, tables: Vec::new(), affected: affected.collect(), position }
}
