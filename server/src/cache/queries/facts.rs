//! The facts about the database that the Postgres ports ask for. All ports of a node share one
//! query.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_cluster::levels;
use forebay_origin::DatabaseFacts;
use forebay_port::{ClusterFacts, PortSwitches};

use crate::base::guards::Guard;
use crate::cache::Cache;

/// The time for which a node hands out the same facts.
const LIFETIME: Duration = Duration::from_millis(900);

/// The last facts, and the start and the end of their query.
pub(super) type LastFacts = tokio::sync::Mutex<Option<([Instant; 2], DatabaseFacts)>>;

impl Cache {
    /// The facts for a port that has the hazards of the version `known`. With `is_urgent`, they are
    /// from a query that begins after this call.
    ///
    /// # Errors
    /// The reason why no port can use the cache.
    pub async fn port_facts(&self, known: &[u8], is_urgent: bool) -> Result<ClusterFacts, String> {
        self.check_release_for_ports()?;
        let (origin, asked_at) = (self.origin.as_ref().ok_or(super::OFF)?, Instant::now());
        let mut last = self.queries.facts.lock().await;
        let is_recent = |at: Instant| at >= asked_at || !is_urgent && at.elapsed() < LIFETIME;
        let ([began, ended], mut database) = match last.as_ref() {
            Some(known @ ([began, _], _)) if is_recent(*began) => known.clone(),
            former => {
                let (began, former) = (Instant::now(), former.map(|(_, facts)| facts));
                let facts = origin.database_facts(former).await.map_err(|error| format!("Postgres: {error}"))?;
                last.insert(([began, Instant::now()], facts)).clone()
            }
        };
        database.hazards.take_if(|_| format!("{} {}", database.identity, database.version).as_bytes() == known);
        let lacks = |guard| !self.core.guards.has(guard);
        let switches = PortSwitches {
            learns_at_first_sight: self.queries.is_eager.load(Relaxed),
            skips_commit_waits: lacks(Guard::CommitWaits),
            ignores_signs: lacks(Guard::Signs),
            ignores_positions: lacks(Guard::Positions),
            // The lifetime of a barrier would soon hide the lack of any other guard.
            ignores_lifetime: [Guard::CommitWaits, Guard::Bypass, Guard::Signs, Guard::Positions]
                .into_iter()
                .any(lacks),
        };
        Ok(ClusterFacts { database, age: [ended.elapsed(), began.elapsed()], switches })
    }

    /// A node of an earlier release would neither load a port's queries nor bypass its entries.
    ///
    /// # Errors
    /// If the cluster has such a node.
    pub fn check_release_for_ports(&self) -> Result<(), String> {
        let level = levels::POSTGRES_PORT;
        let state = self.core.member().map(|member| member.state()).filter(|state| state.level() < level);
        let behind = state.and_then(|state| state.describe_members_before(level));
        behind.map_or(Ok(()), |behind| Err(format!("all nodes need version {level}, and {behind}")))
    }
}
