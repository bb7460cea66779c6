//! Lets the feed step aside for a client's migration, so that no DDL fails because of Forebay.
//!
//! 1. The Postgres port holds a statement with [conflicts](forebay_origin::Conflict) back, and asks
//!    any node.
//! 2. The feed leader finds the tables that the statement threatens, and takes them out of the
//!    publication. If it threatens the whole database, all nodes pause their feeds and close their
//!    sessions instead.
//! 3. The port repeats its request until the client's transaction has ended. Each renews a
//!    [lease](leases), and tells a new feed leader.
//!
//! **Invariant.** *No node serves an entry that depends on a table which is aside.* The feed
//! withdraws the rules of such a learned query, and such a declared group is suspended.

mod leases;

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_feed::{AsideSession, AsideTables, FootprintError, Threatened};
use forebay_origin::{AsideRequest, Origin};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Notify, Semaphore};
use tokio::time::timeout;
use tracing::{info, warn};

use super::Cache;
use super::freshness::sync::{self, Scope, call_leader};
use crate::base::peer_topic::PeerTopic;
use leases::Leases;

/// The longest time for one request. The port waits a little longer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// The longest wait for the other nodes. One that does not answer must not fail the migration.
const NODES_TIMEOUT: Duration = Duration::from_secs(1);

/// The most sessions that requests have open in the database at a time.
const MAX_SESSIONS: usize = 2;

/// The migrations for which this node has stepped aside.
pub struct Migrations {
    pub(super) tables: Arc<AsideTables>,
    leases: Mutex<Leases>,
    lease_added: Notify,
    sessions: Semaphore,
}

/// A message between nodes, as JSON.
#[derive(Serialize, Deserialize)]
enum Question {
    ToLeader(AsideRequest),
    /// The feed leader tells a member to leave the database, or that the request has ended.
    ToMember(AsideRequest),
}

impl Default for Migrations {
    fn default() -> Migrations {
        let (tables, leases, lease_added) = Default::default();
        Migrations { tables, leases, lease_added, sessions: Semaphore::new(MAX_SESSIONS) }
    }
}

/// Begins, renews or ends a lease. Returns false if the conflicts threaten nothing, and `None` if
/// the cluster cannot tell.
pub async fn step_aside(cache: &Cache, request: AsideRequest) -> Option<bool> {
    cache.check_release_for_ports().ok()?;
    if leads(cache) {
        return serve_as_leader(cache, request).await;
    }
    let call = call_leader(cache, &message(&Question::ToLeader(request)))?;
    serde_json::from_slice(&timeout(REQUEST_TIMEOUT, call).await.ok()?.ok()?).ok()?
}

/// Answers another process.
pub async fn answer(cache: &Cache, request: &[u8], is_member: bool, is_trusted: bool) -> Vec<u8> {
    let outcome = match serde_json::from_slice(request.get(1..).unwrap_or_default()) {
        Ok(Question::ToLeader(request)) if (is_member || is_trusted) && leads(cache) => {
            serve_as_leader(cache, request).await
        }
        Ok(Question::ToMember(request)) if is_member => {
            let threatened = Threatened { is_database: !request.conflicts.is_empty(), ..Threatened::default() };
            Some(hold(cache, &request, threatened).await)
        }
        _ => None,
    };
    serde_json::to_vec(&outcome).unwrap_or_default()
}

/// Ends the leases that no port renews.
pub(super) async fn expire(cache: Arc<Cache>) -> ! {
    loop {
        let next = update(&cache, |leases| leases.expire(Instant::now())).await;
        match next {
            Some(next) => tokio::time::sleep_until(next.into()).await,
            None => cache.migrations.lease_added.notified().await,
        }
    }
}

fn leads(cache: &Cache) -> bool {
    !cache.core.is_frontend() && cache.core.member().is_none_or(|member| member.membership.leads().is_some())
}

async fn serve_as_leader(cache: &Cache, request: AsideRequest) -> Option<bool> {
    let origin = cache.origin.as_ref().filter(|origin| !origin.config().is_sqlite())?;
    // A renewal asks Postgres nothing, because a login waits while the database is being dropped.
    if let Some(is_database) = update(cache, |leases| leases.renew(&request, Instant::now())).await {
        if is_database {
            tell_members(cache, &request).await;
        }
        return Some(!request.conflicts.is_empty());
    }
    let reason = match timeout(REQUEST_TIMEOUT, begin(cache, origin, &request)).await {
        Ok(Ok(is_aside)) => return Some(is_aside),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("that takes longer than {REQUEST_TIMEOUT:?}"),
    };
    warn!("a migration may fail, because the change feed cannot step aside: {reason}");
    None
}

async fn begin(cache: &Cache, origin: &Origin, request: &AsideRequest) -> Result<bool, FootprintError> {
    let place = cache.migrations.sessions.acquire().await;
    let Some(mut session) = AsideSession::open(origin.config()).await? else { return Ok(false) };
    let threatened = session.threatened(&request.role, &request.conflicts).await?;
    if threatened.is_empty() || !hold(cache, request, threatened.clone()).await {
        return Ok(false);
    }
    if threatened.is_database {
        info!(role = request.role, "the nodes leave the database for a statement that tolerates no session there");
        tell_members(cache, request).await;
        session.await_closed_feeds().await?;
    } else {
        session.unpublish(&cache.migrations.tables, &threatened.tables).await?;
    }
    update(cache, |leases| leases.confirm(request)).await;
    drop((session, place));
    // If this fails, the feed's next check has the same effect.
    let _late = sync::sync(cache, Scope::AllFeeds, NODES_TIMEOUT).await;
    Ok(true)
}

/// Returns false if there is no lease afterwards.
async fn hold(cache: &Cache, request: &AsideRequest, threatened: Threatened) -> bool {
    let is_held = update(cache, |leases| leases.set(request.lease, threatened, Instant::now())).await;
    cache.migrations.lease_added.notify_one();
    is_held
}

/// Changes the leases, and passes their objects on to the feed and the origin.
async fn update<T>(cache: &Cache, change: impl FnOnce(&mut Leases) -> T) -> T {
    let mut leases = cache.migrations.leases.lock().await;
    let (result, all) = (change(&mut leases), leases.threatened());
    cache.migrations.tables.set(all.tables);
    if let Some(origin) = &cache.origin {
        origin.set_database_left(all.is_database).await;
    }
    result
}

async fn tell_members(cache: &Cache, request: &AsideRequest) {
    let (Some(cluster), topology) = (&cache.core.cluster, cache.core.topology.load_full()) else { return };
    let message = message(&Question::ToMember(request.clone()));
    let others = topology.nodes().iter().filter(|node| Some(node.number) != topology.number_here());
    let calls = Vec::from_iter(others.map(|it| cluster.peers.call(&it.peer_address, topology.epoch(), &message, true)));
    let _repeated_with_the_renewal = timeout(NODES_TIMEOUT, join_all(calls)).await;
}

fn message(question: &Question) -> Vec<u8> {
    [vec![PeerTopic::Migrations as u8], serde_json::to_vec(question).unwrap_or_default()].concat()
}
