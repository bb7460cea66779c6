//! Finds the groups of `forebay groups apply`, which a node uses instead of those of its configuration.

use std::time::Duration;

use forebay_cluster::discovery::Seeds;
use forebay_cluster::membership::admin::Admin;
use forebay_cluster::membership::groups_of_log;
use forebay_cluster::state::{ClusterState, GroupsText};
use forebay_origin::Diagnostic;
use futures_util::FutureExt;
use futures_util::future::select_ok;

use crate::app::config::Config;

/// The time to find the other nodes, and to get an answer from one of them.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of the running cluster, by the nodes of `--join` and `--discover`. `None` without
/// these settings.
///
/// # Errors
/// The reason why no member tells it.
pub(super) async fn running_state(config: &Config) -> Result<Option<ClusterState>, String> {
    let Some(cluster) = config.role.member() else { return Ok(None) };
    let seeds = Seeds::new(cluster.join.clone(), cluster.discover.as_ref(), cluster.peer_port, cluster.dns_server);
    let Some(seeds) = seeds.ok().filter(|seeds| !seeds.is_none()) else { return Ok(None) };
    let late = Err(format!("no answer within {ANSWER_TIMEOUT:?}"));
    tokio::time::timeout(ANSWER_TIMEOUT, ask_members(&seeds, config)).await.unwrap_or(late).map(Some)
}

/// Takes the groups from the [`running_state`], or else from the data directory.
///
/// # Errors
/// A warning, if the configuration names other nodes, and neither source is available.
pub(super) fn find(
    config: &Config,
    running: &Result<Option<ClusterState>, String>,
) -> Result<Option<GroupsText>, Diagnostic> {
    let stored = || config.role.member().and(config.identity.data_dir.as_deref()).and_then(groups_of_log);
    let groups =
        |state: &Option<ClusterState>| state.as_ref().map_or_else(|| stored().flatten(), |it| it.groups().cloned());
    running.as_ref().map(groups).or_else(|reason| {
        let problem =
            format!("groups of `forebay groups apply` are not checked, because no member tells them ({reason})");
        let hint = "for a running cluster, use its secret, and a machine that reaches its peer ports";
        stored().ok_or_else(|| Diagnostic::unplaced("--join, --discover", problem, hint))
    })
}

/// The state by the first member that answers, or the last node's error.
async fn ask_members(seeds: &Seeds, config: &Config) -> Result<ClusterState, String> {
    let (access, addresses) = (&config.access_of_command().map_err(first_line)?, seeds.addresses().await);
    let ask = |address: String| async move {
        let status = Admin::new(&address, access).map_err(first_line)?.status().await.map_err(first_line)?;
        if status.state.epoch() > 0 { Ok(status.state) } else { Err(first_line(status.phase)) }
    };
    if addresses.is_empty() {
        return Err("no node was found".to_owned());
    }
    select_ok(addresses.into_iter().map(|address| ask(address).boxed())).await.map(|(state, _)| state)
}

/// A message without its hint.
fn first_line(message: impl ToString) -> String {
    message.to_string().lines().next().unwrap_or_default().to_owned()
}
