//! The feed leader: reads the changes that are committed in the database, and reports them to the
//! owners of the keys.
//!
//! The Raft leader is the feed leader, for its term. The next leader has a higher term, and its
//! connection to the database replaces the connection of this one.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytes::{Buf, Bytes};
use forebay_cluster::membership::Membership;
use forebay_cluster::state::{Applied, Change as Agreed};
use forebay_origin::{
    Affected, AffectedKeys, Change, ChangeFeed, Feed, FeedEvent, FeedMemory, Gap, Origin, Position, Visibility,
};
use forebay_resp::{Args, Reply};
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tracing::{error, info, warn};

use super::{Guard, footprint, meter};
use crate::client::clients::Client;
use crate::client::session::{EntryPort, Session};
use crate::cluster::Member;
use crate::database::groups;
use crate::engine::Engine;

/// Interval at which the node checks whether it leads, and which feeds the groups need.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Pause before another attempt to follow a feed whose configuration does not work.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// The most events that are being applied, or wait to be confirmed. They are confirmed in order, so
/// one slow event delays all later ones. An example is a transaction that is committed, but not
/// visible yet. At this limit the feed waits, and the database keeps the later changes.
const MAX_EVENTS_AT_ONCE: usize = 64;

/// The most keys in one `FOREBAY.CHANGED` request.
const KEYS_OF_REQUEST: usize = 256;

/// Pause after the first failure to report a change. It doubles with each further failure.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// Does the feed leader's work whenever this node is the feed leader. Never returns.
pub async fn run_feed_leader(engine: Arc<Engine>) -> Infallible {
    let alone_since = engine.node().clock.unix_millis() as u64;
    loop {
        let may_begin = |_: &u64| engine.node().member().is_none_or(Member::is_ready);
        let Some(term) = term(&engine, alone_since).filter(may_begin) else {
            tokio::time::sleep(CHECK_INTERVAL).await;
            continue;
        };
        let mut feed_leader = FeedLeader {
            tasks: JoinSet::new(),
            followed: BTreeSet::new(),
            handler: Arc::new(EventHandler::new(&engine)),
            term,
        };
        feed_leader.tasks.spawn(footprint::remove_unwanted(Arc::clone(engine.node())));
        // A node serves its keys only while it has a lease of its cluster. If this node is without
        // a lease for a moment, the feeds stay open, and changes wait. If a feed were opened again,
        // it could miss changes.
        while self::term(&engine, alone_since) == Some(term) {
            feed_leader.follow_needed_feeds().await;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        feed_leader.end().await;
    }
}

/// The term in which this node is the feed leader. `None` if it is not.
fn term(engine: &Engine, alone_since: u64) -> Option<u64> {
    let node = engine.node();
    match node.member() {
        Some(member) => member.membership.leads(),
        None if node.is_frontend() => None,
        // A node without a cluster is always the feed leader. Its start time serves as the term,
        // because it grows with each restart.
        None => Some(alone_since),
    }
}

/// The feed leader's work in one term.
struct FeedLeader {
    handler: Arc<EventHandler>,
    term: u64,
    tasks: JoinSet<()>,
    followed: BTreeSet<&'static str>,
}

impl FeedLeader {
    async fn follow_needed_feeds(&mut self) {
        let Some(origin) = &self.handler.engine.node().origin else { return };
        let wanted: Vec<Feed> =
            [Feed::Wal, Feed::Notify, Feed::Kafka].into_iter().filter(|feed| needs(origin, *feed)).collect();
        for feed in wanted {
            if self.followed.is_empty() {
                let node = Arc::clone(self.handler.engine.node());
                self.tasks.spawn(async move { match meter::measure(node).await {} });
            }
            if self.followed.insert(feed.as_str()) {
                let (handler, term) = (Arc::clone(&self.handler), self.term);
                self.handler.claim().await;
                info!(
                    feed = feed.as_str(),
                    term, "this node is the feed leader, and follows the changes of the database"
                );
                self.tasks.spawn(async move { follow(&handler, feed, term).await });
            }
        }
    }

    async fn end(mut self) {
        self.tasks.shutdown().await;
        for feed in [Feed::Wal, Feed::Notify, Feed::Kafka] {
            self.handler.engine.node().freshness.follows(feed, None);
        }
        if !self.followed.is_empty() {
            info!(term = self.term, "this node is no longer the feed leader");
        }
    }
}

fn needs(origin: &Origin, feed: Feed) -> bool {
    origin.groups().iter().any(|group| !group.invalidated_by.is_empty() && group.feed.unwrap_or(Feed::Wal) == feed)
}

async fn follow(handler: &Arc<EventHandler>, feed: Feed, term: u64) {
    let Some(origin) = handler.engine.node().origin.clone() else { return };
    let mut reported = None;
    loop {
        match origin.follow(feed, origin.feed_config(term, handler.memory(feed))) {
            Ok(followed) => {
                handler.engine.node().freshness.follows(feed, Some(followed.view()));
                handle_all(handler, feed, followed).await;
            }
            Err(fault) => {
                let fault = groups::one_line(&fault);
                if reported.as_ref() != Some(&fault) {
                    error!(feed = feed.as_str(), "the change feed cannot be followed: {fault}");
                }
                reported = Some(fault);
            }
        }
        tokio::time::sleep(REFUSED_PAUSE).await;
    }
}

/// Applies the events of a feed, several at a time, and confirms them in order.
async fn handle_all(handler: &Arc<EventHandler>, feed: Feed, mut events: ChangeFeed) {
    let mut handling = FuturesOrdered::new();
    loop {
        tokio::select! {
            Some(position) = handling.next(), if !handling.is_empty() => {
                if let Some(position) = position {
                    events.confirm(position);
                }
            }
            event = events.next(), if handling.len() < MAX_EVENTS_AT_ONCE => match event {
                Some(event) => handling.push_back(handler.handle(feed, event)),
                None => return,
            },
        }
    }
}

/// Reports changes to the owners of keys, and invalidations of groups to the cluster.
struct EventHandler {
    engine: Arc<Engine>,
    client: Arc<Client>,
    /// Checks whether transactions are visible on the primary. `None` unless the origin is
    /// Postgres.
    visibility: Option<Visibility>,
    invalidating: tokio::sync::Mutex<()>,
    to_invalidate: Mutex<ToInvalidate>,
    /// The feeds' checkpoints, for a node without a cluster. They are lost with the process, and so
    /// are its loaded values.
    memories: Mutex<Vec<(Feed, FeedMemory)>>,
}

/// Groups to be invalidated together. While the cluster agrees on one batch, the next one gathers.
#[derive(Default)]
struct ToInvalidate {
    groups: BTreeSet<String>,
    memories: Vec<(Feed, FeedMemory)>,
    /// The number of batches so far.
    batch: u64,
}

impl EventHandler {
    fn new(engine: &Arc<Engine>) -> EventHandler {
        EventHandler {
            client: Arc::new(Client::of_peers(engine.node().clock.unix_millis())),
            engine: Arc::clone(engine),
            visibility: engine.node().origin.as_ref().and_then(|origin| origin.visibility()),
            invalidating: Default::default(),
            to_invalidate: Default::default(),
            memories: Default::default(),
        }
    }

    /// Announces to the other nodes which node is the feed leader. This is only for information.
    async fn claim(&self) {
        if let Some(member) = self.engine.node().member() {
            let number = *member.membership.number().borrow();
            if let Err(error) = member.membership.propose(Agreed::SetKeeper { number }).await {
                warn!("the feed leader cannot be announced to the other nodes: {error}");
            }
        }
    }

    /// The last checkpoint of a feed.
    fn memory(&self, feed: Feed) -> Option<FeedMemory> {
        match self.engine.node().member() {
            Some(member) => {
                let state = Arc::clone(&member.membership.state().borrow());
                state.invalidations().checkpoint(feed.as_str()).and_then(FeedMemory::from_text)
            }
            None => self.memories.lock().iter().find(|(known, _)| *known == feed).map(|(_, memory)| memory.clone()),
        }
    }

    /// Applies an event on all nodes that it concerns. Returns the position to confirm after that.
    fn handle(self: &Arc<Self>, feed: Feed, event: FeedEvent) -> impl Future<Output = Option<Position>> + use<> {
        let handler = Arc::clone(self);
        async move {
            match event {
                FeedEvent::Change(change) => {
                    handler.engine.node().freshness.meter.offer(&change, Instant::now());
                    handler.report_until_visible(&change).await;
                    change.position
                }
                FeedEvent::Remember(memory) => {
                    handler.invalidate([], Some((feed, memory))).await;
                    None
                }
                FeedEvent::Gap(Gap { groups, reason, memory, position, is_expected, .. }) => {
                    let feed_name = feed.as_str();
                    match is_expected {
                        true => info!(
                            feed = feed_name,
                            ?groups,
                            "entries that these groups have loaded so far are invalidated: {reason}"
                        ),
                        false => warn!(
                            feed = feed_name,
                            ?groups,
                            "changes may have been missed, so all entries of these groups are invalidated: {reason}"
                        ),
                    }
                    if !handler.engine.node().freshness.guards.has(Guard::Gaps) {
                        return position;
                    }
                    handler
                        .invalidate(groups.iter().map(|group| group.to_string()), memory.map(|memory| (feed, memory)))
                        .await;
                    position
                }
            }
        }
    }

    /// Reports a change when new snapshots see its transaction. If it were reported earlier, the
    /// next load would still read the old row, and would have to be repeated. The transaction can
    /// stay invisible for long, for example while a synchronous replica of the database is stalled.
    /// So after two seconds, the change is reported, and once more when it is visible. The first
    /// report removes the outdated entry. Until the transaction is visible, a load can read the old
    /// row once more. The second report removes that value if the owner has stored it.
    async fn report_until_visible(&self, change: &Change) {
        if let (Some(visibility), Some(xid)) = (&self.visibility, change.xid) {
            if !visibility.is_seen_soon(xid).await {
                warn!(
                    "transaction {xid} is committed, but not visible yet; its keys are invalidated now, and once more when it is visible; until then, the database keeps its write-ahead log from this transaction on"
                );
                self.report(change).await;
                visibility.wait_for(xid).await;
            }
        }
        self.report(change).await;
    }

    async fn report(&self, change: &Change) {
        let xid = change.xid.map_or_else(|| "-".to_owned(), |xid| xid.to_string());
        let at = change.committed_at.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let at = at.map_or_else(|| "-".to_owned(), |at| at.as_micros().to_string());
        let mut whole_groups = Vec::new();
        for Affected { group, keys } in &change.affected {
            match keys {
                AffectedKeys::All => whole_groups.push(group.to_string()),
                AffectedKeys::These(keys) => {
                    for some in keys.chunks(KEYS_OF_REQUEST) {
                        let head = [&b"FOREBAY.CHANGED"[..], xid.as_bytes(), at.as_bytes()];
                        let args: Vec<&[u8]> = head.into_iter().chain(some.iter().map(Bytes::as_ref)).collect();
                        self.run_until_done(&args).await;
                    }
                }
            }
        }
        if !whole_groups.is_empty() {
            self.invalidate(whole_groups, None).await;
        }
    }

    /// Invalidates all loaded entries of these groups. Returns when no node serves them any more.
    async fn invalidate(&self, groups: impl IntoIterator<Item = String>, memory: Option<(Feed, FeedMemory)>) {
        let batch = {
            let mut waiting = self.to_invalidate.lock();
            waiting.groups.extend(groups);
            waiting.memories.extend(memory);
            waiting.batch
        };
        let _turn = self.invalidating.lock().await;
        let next = {
            let mut waiting = self.to_invalidate.lock();
            if waiting.batch != batch {
                // The batch of another caller included these groups.
                return;
            }
            let next = waiting.batch + 1;
            std::mem::replace(&mut *waiting, ToInvalidate { batch: next, ..ToInvalidate::default() })
        };
        match self.engine.node().member() {
            Some(member) => self.agree(&member.membership, next).await,
            None => {
                if !next.groups.is_empty() {
                    groups::invalidate_alone(self.engine.node(), &next.groups).await;
                }
                let mut memories = self.memories.lock();
                for (feed, memory) in next.memories {
                    memories.retain(|(known, _)| *known != feed);
                    memories.push((feed, memory));
                }
            }
        }
    }

    async fn agree(&self, membership: &Membership, batch: ToInvalidate) {
        let groups: Vec<String> = batch.groups.into_iter().collect();
        let memories =
            batch.memories.iter().map(|(feed, memory)| (feed.as_str().to_owned(), memory.to_text())).collect();
        let concerns_entries = !groups.is_empty();
        let change = Agreed::CallIn { groups, memories };
        let epoch = until_done(|| async {
            match membership.propose(change.clone()).await {
                Ok(Applied::Done { epoch } | Applied::Joined { epoch, .. }) => Ok(epoch),
                Ok(Applied::Unchanged) => Ok(membership.state().borrow().epoch()),
                Ok(Applied::Refused(refusal)) => Err(refusal.to_string()),
                Err(error) => Err(error.to_string()),
            }
        });
        let epoch = epoch.await.to_string();
        if concerns_entries {
            self.run_until_done(&[b"FOREBAY.REACHED", epoch.as_bytes()]).await;
        }
    }

    async fn run_until_done(&self, args: &[&[u8]]) {
        match self.engine.node().freshness.guards.has(Guard::Redelivery) {
            true => until_done(|| self.run(args)).await,
            false => drop(self.run(args).await),
        }
    }

    /// Runs an internal command on the nodes that it concerns.
    async fn run(&self, args: &[&[u8]]) -> Result<(), String> {
        let node = self.engine.node();
        let mut session = Session::new(Arc::clone(&self.client), node.http_worker(), true, EntryPort::Open);
        session.is_internal = true;
        session.now = node.clock.unix_millis();
        let mut reply = Reply::new();
        let _step = self.engine.execute(&mut session, Args::from(args), &mut reply).await;
        while let Some(unacknowledged) = session.take_unacknowledged() {
            if !self.engine.acknowledged(&unacknowledged).await {
                return Err("the replicas do not respond".to_owned());
            }
        }
        match (self.engine.still_owns(&mut session), reply.chunk().split_first()) {
            (true, Some((b'-', line))) => Err(String::from_utf8_lossy(line).trim_end().to_owned()),
            (true, Some(_)) => Ok(()),
            (true, None) => Err("there is no reply".to_owned()),
            (false, _) => Err("this node has lost its lease".to_owned()),
        }
    }
}

/// Repeats an attempt until it succeeds. Dropping the future ends it.
async fn until_done<T, F: Future<Output = Result<T, String>>>(mut attempt: impl FnMut() -> F) -> T {
    let mut pause = FIRST_PAUSE;
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(reason) if pause == LONGEST_PAUSE => {
                warn!("a change of the database cannot be applied on all nodes yet: {reason}")
            }
            Err(_) => {}
        }
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(LONGEST_PAUSE);
    }
}
