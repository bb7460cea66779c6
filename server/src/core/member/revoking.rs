//! The task that revokes key leases ([`super`]).

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_cluster::NodeNumber;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::core::Core;
use crate::core::member::Cluster;
use crate::replication::copy_lease::LONGEST;
use crate::replication::hot::Hot;
use crate::replication::hot::grants::DueRevocation;
use crate::replication::hot::message::{read_confirmation, revocation_message};

/// The longest time between two checks for leases that have ended.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Sends revocations to the nodes with leases, for ever. If a node does not answer, its leases end
/// by time.
pub(crate) async fn revoke(core: Arc<Core>) -> Infallible {
    let (Some(cluster), Some(member)) = (&core.cluster, core.member()) else { return std::future::pending().await };
    let Hot { grants, copies } = &member.hot;
    let mut answers = FuturesUnordered::new();
    loop {
        let now = Instant::now();
        copies.clear_up(now);
        let next_check = grants.end_expired(now).map_or(now + MAX_PAUSE, |next| next.min(now + MAX_PAUSE));
        tokio::select! {
            () = grants.due() => {
                let mut by_holder = HashMap::<NodeNumber, Vec<DueRevocation>>::new();
                for due in grants.take_due() {
                    by_holder.entry(due.holder).or_default().push(due);
                }
                answers.extend(by_holder.into_values().filter_map(|keys| ask(&core, cluster, keys)));
            }
            Some(returned) = answers.next(), if !answers.is_empty() => {
                for (due, served) in returned {
                    grants.confirm(&due, served);
                }
            }
            () = tokio::time::sleep_until(next_check.into()) => {}
        }
    }
}

/// Asks one node to drop its cached replies for these keys. The future returns each key with the
/// number of requests that its cached replies have answered. It returns no keys if the node does
/// not answer. `None` if the node's address is not known: then its leases end by time.
fn ask(
    core: &Core,
    cluster: &Cluster,
    keys: Vec<DueRevocation>,
) -> Option<impl Future<Output = Vec<(DueRevocation, u32)>> + use<>> {
    let topology = core.topology.load();
    let holder = topology.node(keys.first()?.holder)?;
    let call = cluster.peers.call(&holder.peer_address, topology.epoch(), &revocation_message(keys.iter()), false);
    Some(async move {
        let answer = tokio::time::timeout(LONGEST, call).await.ok().and_then(Result::ok);
        // If a node does not answer, its leases end by time.
        let served = answer.and_then(|answer| read_confirmation(answer, keys.len())).unwrap_or_default();
        keys.into_iter().zip(served).collect()
    })
}
