//! Compares the databases that two nodes reach. A node with another one would serve its rows for a
//! share of the keys, and send it their writes.

use std::fmt;
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::node::LocalNode;
use super::{service, wire};

/// The time limit of a comparison. A database that does not answer proves nothing.
const TIME_LIMIT: Duration = Duration::from_secs(5);

/// The pause of a node that may not join, before it compares again.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// A node's database.
pub trait OriginCheck: fmt::Debug + Send + Sync + 'static {
    /// A text that differs between any two live databases, even clones. It may change when the
    /// database restarts. `None` if it is unknown.
    fn identity(&self) -> BoxFuture<'_, Option<String>>;

    /// True if the node may join members that reach another database.
    fn may_differ(&self) -> bool;
}

/// The result of a comparison.
#[derive(Debug, PartialEq, Eq)]
pub enum OriginComparison {
    Same,
    /// The text names both databases.
    Different(String),
}

impl LocalNode {
    /// Returns false, after a pause, if the member at `address` reaches another database.
    pub(super) async fn may_join_through(&self, address: &str) -> bool {
        if self.origin.as_ref().is_none_or(|origin| origin.may_differ()) {
            return true;
        }
        let Some(OriginComparison::Different(difference)) = self.compare_origin(address).await else { return true };
        let why = format!(
            "not joining, because {difference}; hint: correct --origin, or pass --allow-other-origin if the cluster moves to this database"
        );
        if self.phase.send_replace(why.clone()) != why {
            tracing::error!("cluster: {why}");
        }
        tokio::time::sleep(REFUSED_PAUSE).await;
        false
    }

    /// `None` if either node cannot identify its database.
    pub(super) async fn compare_origin(&self, address: &str) -> Option<OriginComparison> {
        let origin = self.origin.as_ref()?;
        let comparing = async {
            let ours = origin.identity().await?;
            let mut client = service::client(self.channels.to(address).ok()?);
            let reply = client.identify_origin(service::request(None, &())).await.ok()?;
            let theirs = wire::decode::<Option<String>>(&reply.into_inner().content).ok()??;
            if ours == theirs {
                return Some(OriginComparison::Same);
            }
            // The database may have restarted between the two answers.
            let difference = format!("this node reaches {ours}, but the node at {address} reaches {theirs}");
            (origin.identity().await? == ours).then_some(OriginComparison::Different(difference))
        };
        tokio::time::timeout(TIME_LIMIT, comparing).await.ok()?
    }
}
