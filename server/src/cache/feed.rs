//! The feed leader: reads the changes that are committed in the database, and reports them to the
//! owners of the keys.
//!
//! The Raft leader is the feed leader, for its term. The next leader has a higher term, and its
//! connection to the database replaces the connection of this one.

mod choice;
mod events;
mod follower;
pub(crate) mod footprint;
mod pause;
pub mod server;
mod thread;
mod unfollowed;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use forebay_origin::{Feed, GroupConfig};
use forebay_tasks::Tasks;
use tokio::runtime::Handle;
use tracing::info;

use super::freshness::meter;
use super::{CacheDriver, groups};
use crate::cache::queries;
use crate::core::member::LocalMember;
use choice::ConsideredGroups;
use events::EventHandler;
use follower::Follower;

pub use thread::FeedThread;

/// Interval at which the node checks whether it leads, and which feeds the groups need.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Starts the task that does the feed leader's work whenever this node is the feed leader.
///
/// # Errors
/// If the system cannot create a thread.
pub fn start(driver: &CacheDriver, tasks: &mut Tasks) -> io::Result<FeedThread> {
    let (alone_since, thread) = (driver.cache.core.clock.unix_millis() as u64, FeedThread::start()?);
    // The feeds outlive a failure of this task, because no other node would follow them.
    let leader = Arc::new(tokio::sync::Mutex::new(None));
    let state = (driver.clone(), thread.handle.clone(), alone_since, leader);
    tasks.keep("feed-leader", &state, |(driver, thread, alone_since, leader)| async move {
        lead(&driver, &thread, alone_since, &mut *leader.lock().await).await
    });
    Ok(thread)
}

async fn lead(driver: &CacheDriver, thread: &Handle, alone_since: u64, leader: &mut Option<FeedLeader>) -> ! {
    let mut checks = crate::base::beat::every(CHECK_INTERVAL);
    loop {
        let term = term(driver, alone_since);
        // A node serves its keys only while it has a lease of its cluster. If this node is without
        // a lease for a moment, the feeds stay open, and changes wait. If a feed were opened again,
        // it could miss changes.
        if let Some(former) = leader.as_mut().filter(|leader| Some(leader.term) != term) {
            former.end().await;
            *leader = None;
        }
        if leader.is_none() && driver.cache.core.member().is_none_or(LocalMember::is_ready) {
            *leader = term.map(|term| FeedLeader::begin(driver, thread, term));
        }
        if let Some(leader) = leader {
            leader.follow_needed_feeds().await;
        }
        checks.tick().await;
    }
}

/// The term in which this node is the feed leader. `None` if it is not.
fn term(driver: &CacheDriver, alone_since: u64) -> Option<u64> {
    let cache = &driver.cache;
    match cache.core.member() {
        Some(member) => member.membership.leads(),
        None if cache.core.is_frontend() => None,
        // A node without a cluster is always the feed leader. Its start time serves as the term,
        // because it grows with each restart.
        None => Some(alone_since),
    }
}

/// The feed leader's work in one term.
struct FeedLeader {
    handler: Arc<EventHandler>,
    term: u64,
    /// These include the checks of the feeds, so they do not run on the [`FeedThread`].
    tasks: Tasks,
    followers: Tasks,
    followed: BTreeSet<&'static str>,
    considered: ConsideredGroups,
}

impl FeedLeader {
    fn begin(driver: &CacheDriver, thread: &Handle, term: u64) -> FeedLeader {
        let (handler, mut tasks) = (Arc::new(EventHandler::new(driver)), Tasks::on(&Handle::current()));
        let leftovers = (Arc::clone(&driver.cache), handler.checkpoint(Feed::Wal));
        tasks.keep("feed-leftovers", &leftovers, |(cache, checkpoint)| footprint::remove_unwanted(cache, checkpoint));
        let choosing = (Arc::clone(&driver.cache), ConsideredGroups::default());
        tasks.keep("feed-choice", &choosing, |(cache, considered)| choice::choose(cache, considered));
        tasks.keep("feed-pause", &driver.cache, pause::serve);
        tasks.keep("feed-sessions", &handler, pause::close_sessions);
        tasks.keep("query-learner", &driver.cache, queries::learner::learn);
        tasks.keep("table-watch", driver, |driver| async move { groups::tables::watch(&driver).await });
        FeedLeader {
            handler,
            term,
            tasks,
            followers: Tasks::on(thread),
            followed: BTreeSet::new(),
            considered: choosing.1,
        }
    }

    async fn follow_needed_feeds(&mut self) {
        let Some(origin) = &self.handler.driver.cache.origin else { return };
        let (is_chosen, groups) = (self.considered.are_current(origin), origin.groups());
        // The other nodes report their clients' queries to the feed leader before there is any feed.
        if self.handler.driver.cache.learns_queries() {
            self.handler.claim().await;
        }
        let wanted = [Feed::Wal, Feed::Notify, Feed::Kafka].into_iter().filter(|feed| groups.user_of(*feed).is_some());
        for feed in wanted {
            self.handler.claim().await;
            // A feed that has never run would create objects, or log errors, for groups that get
            // another one.
            let may_be_unwanted = || {
                groups.iter().any(GroupConfig::leaves_feed_open)
                    && !is_chosen
                    && self.handler.checkpoint(feed).is_none()
            };
            if self.followed.contains(feed.as_str()) || may_be_unwanted() {
                continue;
            }
            if self.followed.is_empty() {
                self.tasks.keep("freshness-meter", &self.handler.driver.cache, meter::measure);
                self.tasks.keep(
                    "unfollowed",
                    &self.handler,
                    |handler| async move { unfollowed::supervise(&handler).await },
                );
            }
            self.followed.insert(feed.as_str());
            info!(
                feed = feed.as_str(),
                term = self.term,
                "this node is the feed leader, and follows the changes of the database"
            );
            let follower = Follower::new(&self.handler, feed, self.term);
            self.followers.keep_with("feed", &Arc::new(follower), Follower::run, |follower| follower.note_failure());
        }
    }

    async fn end(&mut self) {
        tokio::join!(self.tasks.shutdown(), self.followers.shutdown());
        for feed in [Feed::Wal, Feed::Notify, Feed::Kafka] {
            self.handler.driver.cache.freshness.follows(feed, None);
        }
        self.handler.driver.cache.freshness.set_leftover_bytes(0);
        if !self.followed.is_empty() {
            info!(term = self.term, "this node is no longer the feed leader");
        }
    }
}
