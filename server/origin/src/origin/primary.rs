//! The state of the primary, and the agreement of loads and feeds on its server.

use std::sync::Arc;
use std::time::Instant;

use tokio::sync::watch;

use super::Origin;
use crate::config::OriginConfig;
use crate::connect::{Database, without_password};
use crate::endpoint::{Endpoint, ProbeOutcome, ServerId};
use crate::session::Connector;

impl Origin {
    /// True if rows may be changing. A server or a pooler that refuses the login counts as running,
    /// unless Postgres says that it starts or shuts down.
    pub async fn primary_answers(&self) -> bool {
        !matches!(self.targets.primary().probe(Instant::now()).await.outcome, ProbeOutcome::Down(_))
    }

    pub fn endpoint_of_loads(&self) -> &Arc<Endpoint> {
        self.targets.primary()
    }

    pub fn endpoint_of_feeds(&self) -> &Arc<Endpoint> {
        &self.feed_endpoint
    }

    /// Notes the server that the feed leader reaches. `None` if it does not tell. The node leaves
    /// the server before it at once, without waiting for a login of its own.
    pub fn set_followed_server(&self, server: Option<ServerId>) {
        self.feed_endpoint.set_followed(server.clone());
        for endpoint in self.endpoints_of_loads() {
            endpoint.set_followed(server.clone());
        }
    }

    pub fn followed_server(&self) -> Option<ServerId> {
        self.feed_endpoint.followed()
    }

    /// True if this node's loads reach another server than the feeds.
    pub fn loads_are_unfollowed(&self) -> bool {
        self.endpoints_of_loads().any(|endpoint| endpoint.is_unfollowed())
    }

    /// Signals that loads can have other results, because their sessions have new settings.
    pub fn watch_settings(&self) -> Vec<watch::Receiver<()>> {
        self.endpoints_of_loads().map(|endpoint| endpoint.watch_settings()).collect()
    }

    pub(super) fn endpoints_of_loads(&self) -> impl Iterator<Item = &Arc<Endpoint>> {
        [self.endpoint_of_loads()].into_iter().chain(self.endpoint_of_queries())
    }
}

impl OriginConfig {
    /// True if logins compare the [timelines](crate::Timelines) of several hosts.
    pub fn compares_timelines(&self) -> bool {
        self.with_several_hosts().next().is_some()
    }

    /// Learns the timelines of all hosts that answer. Call it before the first load.
    pub async fn find_latest_timeline(&self) {
        if let Some(database) = self.with_several_hosts().next() {
            Box::pin(database.find_latest_timeline(self.load_timeout / 2)).await;
        }
    }

    fn with_several_hosts(&self) -> impl Iterator<Item = Database> {
        let urls = [&self.url, self.feed_url(), self.queries_url()];
        urls.into_iter().flat_map(Database::parse).filter(Database::has_several_hosts)
    }
}

/// The endpoint of `--feed-origin`, if that is set.
pub(super) fn of_feeds(config: &OriginConfig) -> Option<Arc<Endpoint>> {
    let url = config.feed_origin.as_deref()?;
    let connector = Connector::parse(url, config.load_timeout, 0).ok()?;
    Some(Arc::new(Endpoint::new(connector, without_password(url), config.load_timeout / 2)))
}
