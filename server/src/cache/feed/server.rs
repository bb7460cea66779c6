//! Keeps the loads of all nodes at the database server that the feeds follow.
//!
//! **Invariant.** *After the gap of a switchover, no node stores a value of the former primary for
//! longer than `--feed-down-ttl`.*
//!
//! 1. The feed leader records its server in the cluster's state, at the latest together with the gap.
//! 2. A node takes the server of a state before its invalidations. It closes the connections to the
//!    server before it, and refuses new ones for a while.
//! 3. While its logins reach any other primary, its entries get the short lifetime.

use std::sync::Arc;

use forebay_cluster::state::StateChange;
use futures_util::future::select_all;
use tracing::info;

use crate::cache::groups::feed_facts::ServerChange;
use crate::cache::{Cache, groups};

/// The server that the feed leader has announced last, and its present one, if these differ.
pub(super) fn change(cache: &Cache) -> Option<ServerChange> {
    let origin = cache.origin.as_ref()?;
    let announced = match cache.core.member() {
        Some(member) => groups::feed_facts::recorded_server(&member.membership.state().borrow()),
        None => origin.followed_server(),
    };
    let present = origin.endpoint_of_feeds().server().filter(|present| Some(present) != announced.as_ref())?;
    Some(ServerChange { former: announced, present })
}

/// Invalidates all groups whenever this node's sessions get other settings, such as a new time zone.
/// Each node does so after it has closed its own connections.
pub async fn watch_settings(cache: Arc<Cache>) -> ! {
    let Some(origin) = &cache.origin else { std::future::pending().await };
    let mut changes = origin.watch_settings();
    while select_all(changes.iter_mut().map(|it| Box::pin(it.changed()))).await.0.is_ok() {
        let followed = origin.groups();
        let names =
            followed.with_learned().filter(|group| group.change_feed().is_some()).map(|group| group.name.clone());
        match cache.core.member() {
            Some(member) => drop(member.membership.see_through(StateChange::invalidate(names.collect())).await),
            None => groups::invalidate_alone(&cache, &names.collect()).await,
        }
        info!("the database's server or its settings for this role have changed, so all rows are loaded again");
    }
    std::future::pending().await
}
