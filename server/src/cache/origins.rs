//! Reports members that reach different databases. A new node with another database does not join,
//! but a member keeps its slots, because the cluster cannot tell which database is the right one.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use forebay_cluster::MemberStatus;
use forebay_cluster::membership::{OriginCheck, OriginComparison};
use forebay_cluster::state::StateChange;
use forebay_tasks::Backoff;
use futures_util::future::BoxFuture;
use tracing::{error, info};

use super::Cache;
use crate::core::member::LocalMember;

/// The pause after a difference, or after a comparison without a result. The latter doubles.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(3600);

struct OwnOrigin {
    url: String,
    may_differ: bool,
}

pub fn check(url: &str, may_differ: bool) -> Arc<dyn OriginCheck> {
    Arc::new(OwnOrigin { url: url.to_owned(), may_differ })
}

impl OriginCheck for OwnOrigin {
    fn identity(&self) -> BoxFuture<'_, Option<String>> {
        forebay_advisor::identify(&self.url)
    }

    fn may_differ(&self) -> bool {
        self.may_differ
    }
}

/// Leaves out the URL, which can contain a password.
impl fmt::Debug for OwnOrigin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("OwnOrigin").finish_non_exhaustive()
    }
}

/// Compares this node's database with that of the next member, until they are the same. The members
/// form a ring, so some node sees any difference.
pub async fn compare(cache: Arc<Cache>) -> ! {
    let Some(here) = cache.core.member().filter(|_| cache.origin.is_some()) else { std::future::pending().await };
    let (mut changes, mut same_as) = (cache.core.changes.subscribe(), None);
    let mut backoff = Backoff::new(RETRY_INTERVAL, LONGEST_PAUSE);
    loop {
        let next = next_member(here);
        let Some((address, _)) = next.as_ref().filter(|_| next != same_as) else {
            if here.health.other_origin.lock().take().is_some() {
                remove_wrong_rows(&cache, here).await;
            }
            let _never_closed = changes.changed().await;
            continue;
        };
        match here.membership.compare_origin(address).await {
            Some(OriginComparison::Same) => {
                same_as = next;
                backoff.reset();
            }
            Some(OriginComparison::Different(difference)) => {
                note(here, &difference);
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            None => {
                let _either = tokio::time::timeout(backoff.advance(), changes.wait_for(|_| next_member(here) != next))
                    .await
                    .is_ok();
            }
        }
    }
}

/// The address of the next running member with an origin, and the epoch at which it has joined.
fn next_member(here: &LocalMember) -> Option<(String, u64)> {
    let own = (*here.membership.number().borrow())?;
    let state = here.state();
    // A member with another database loads rows until it has left.
    let differs = here.health.other_origin.lock().is_some();
    let others = state
        .members()
        .filter(|it| it.number != own && (it.status == MemberStatus::Up || differs && it.may_store_slots()));
    let able = others.filter(|it| state.announced(it.number).has_origin != Some(false));
    let next = able.min_by_key(|member| (member.number < own, member.number))?;
    Some((next.description.peer_address(), next.since_epoch))
}

fn note(here: &LocalMember, difference: &str) {
    if here.health.other_origin.lock().replace(difference.to_owned()).as_deref() != Some(difference) {
        error!("members use different databases: {difference}. Give all nodes the same --origin");
    }
}

/// Invalidates all groups, because replicas keep the rows of the other database.
async fn remove_wrong_rows(cache: &Cache, here: &LocalMember) {
    let Some(origin) = &cache.origin else { return };
    let groups = origin.groups().with_learned().map(|group| group.name.clone()).collect();
    here.membership.see_through(StateChange::invalidate(groups)).await;
    info!("this node no longer finds a member with another database, so all rows are loaded again");
}
