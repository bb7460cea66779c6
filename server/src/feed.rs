//! The feed leader: reads the changes that are committed in the database, and reports them to the
//! owners of the keys.
//!
//! The Raft leader is the feed leader, for its term. The next leader has a higher term, and its
//! connection to the database replaces the connection of this one.

pub(crate) mod events;
pub(crate) mod footprint;
pub mod unfollowed;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use forebay_origin::{ChangeFeed, Feed};
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt};
use tokio::task::JoinSet;
use tracing::{error, info};

use crate::engine::Engine;
use crate::freshness::meter;
use crate::groups;
use crate::member::LocalMember;
use crate::node::groups::one_line;
use events::{EventHandler, Handled};

/// Interval at which the node checks whether it leads, and which feeds the groups need.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Pause before another attempt to follow a feed whose configuration does not work.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// The most events that are being applied, or wait to be confirmed. They are confirmed in order, so
/// one slow event delays all later ones. An example is a transaction that is committed, but not
/// visible yet. At this limit the feed waits, and the database keeps the later changes.
const MAX_EVENTS_AT_ONCE: usize = 64;

/// Does the feed leader's work whenever this node is the feed leader. Never returns.
pub async fn run_feed_leader(engine: Arc<Engine>) -> Infallible {
    let alone_since = engine.node().clock.unix_millis() as u64;
    let mut checks = crate::system::beat::every(CHECK_INTERVAL);
    loop {
        let may_begin = |_: &u64| engine.node().member().is_none_or(LocalMember::is_ready);
        let Some(term) = term(&engine, alone_since).filter(may_begin) else {
            checks.tick().await;
            continue;
        };
        let mut feed_leader = FeedLeader {
            tasks: JoinSet::new(),
            followed: BTreeSet::new(),
            handler: Arc::new(EventHandler::new(&engine)),
            term,
        };
        feed_leader
            .tasks
            .spawn(footprint::remove_unwanted(Arc::clone(engine.node()), feed_leader.handler.memory(Feed::Wal)));
        let node = Arc::clone(engine.node());
        feed_leader.tasks.spawn(async move { match groups::tables::watch(&node).await {} });
        // A node serves its keys only while it has a lease of its cluster. If this node is without
        // a lease for a moment, the feeds stay open, and changes wait. If a feed were opened again,
        // it could miss changes.
        while self::term(&engine, alone_since) == Some(term) {
            feed_leader.follow_needed_feeds().await;
            checks.tick().await;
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
        let groups = origin.groups();
        let wanted = [Feed::Wal, Feed::Notify, Feed::Kafka].into_iter().filter(|feed| groups.user_of(*feed).is_some());
        for feed in wanted {
            if self.followed.is_empty() {
                let node = Arc::clone(self.handler.engine.node());
                self.tasks.spawn(async move { match meter::measure(node).await {} });
                let handler = Arc::clone(&self.handler);
                self.tasks.spawn(async move { match unfollowed::supervise(&handler).await {} });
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
        self.handler.engine.node().freshness.set_leftover_bytes(0);
        if !self.followed.is_empty() {
            info!(term = self.term, "this node is no longer the feed leader");
        }
    }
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
                let fault = one_line(&fault);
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
    let (mut handling, mut rules) = (FuturesOrdered::new(), events.derived());
    loop {
        tokio::select! {
            Some(handled) = handling.next(), if !handling.is_empty() => match handled {
                Handled::UpTo(Some(position)) => events.confirm(position),
                Handled::UpTo(None) => {}
                Handled::Barrier(barrier) => events.pass(barrier),
            },
            Ok(()) = rules.changed() => handling.push_back(handler.agree_on_rules(feed, rules.clone()).left_future()),
            event = events.next(), if handling.len() < MAX_EVENTS_AT_ONCE => match event {
                Some(event) => {
                    // New rules come before the events that follow them, so that a barrier waits for them.
                    if rules.has_changed().unwrap_or_default() {
                        rules.mark_unchanged();
                        handling.push_back(handler.agree_on_rules(feed, rules.clone()).left_future());
                    }
                    handling.push_back(handler.handle(feed, event).right_future());
                }
                None => return,
            },
        }
    }
}
