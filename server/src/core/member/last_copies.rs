//! Ends the wait for members that stay down with the last copy of slots, and reports losses.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_cluster::state::{ClusterState, Member, StateChange};
use tracing::{debug, error, info, warn};

use super::LocalMember;
use crate::core::Core;

/// The pause between two looks at members that are away.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A member that is down, and may still have its memory.
struct Away {
    since: Instant,
    is_logged: bool,
}

/// Checks each new state. Every member measures the wait, so that it goes on under a new leader.
pub async fn watch(core: Arc<Core>) -> ! {
    let Some(here) = core.member() else { std::future::pending().await };
    let (mut changes, mut away, mut reported) = (core.changes.subscribe(), HashMap::new(), None);
    loop {
        let state = here.state();
        report_losses(here, &state, &mut reported);
        let keepers = state.kept_copies().filter_map(|copy| state.member(copy.member));
        let keepers: Vec<&Member> = keepers.filter(|member| !member.may_store_slots()).collect();
        let has_ended =
            |known: &_, _: &mut Away| keepers.iter().all(|member| (member.number, member.incarnation) != *known);
        for ((number, _), _) in away.extract_if(has_ended).filter(|(_, away)| away.is_logged) {
            info!("the wait for the memory of node {number} has ended");
        }
        for member in &keepers {
            let known = (member.number, member.incarnation);
            let away = away.entry(known).or_insert_with(|| Away { since: Instant::now(), is_logged: false });
            if core.is_taking_part() {
                away.check(here, &state, member).await;
            } else {
                // Without a majority, the member could not join.
                away.since = (away.since + CHECK_INTERVAL).min(Instant::now());
            }
        }
        tokio::select! {
            _ = changes.changed() => {}
            () = tokio::time::sleep(CHECK_INTERVAL), if !keepers.is_empty() => {}
        }
    }
}

impl Away {
    async fn check(&mut self, here: &LocalMember, state: &ClusterState, member: &Member) {
        let (Member { number, incarnation, .. }, limit) = (member, here.settings.last_copy_wait);
        if self.since.elapsed() >= limit {
            let change = StateChange::GiveUp { number: *number, incarnation: *incarnation };
            if here.membership.leads().is_some()
                && let Err(error) = here.membership.propose(change).await
            {
                debug!(%error, "slots still wait for node {number}");
            }
        } else if !self.is_logged
            && let slots @ 1.. = state.slots_waiting_for(*number).len()
        {
            self.is_logged = true;
            warn!(
                "{slots} slots wait for node {number} ({}), which has their only copy. The wait for its memory ends \
                 when it returns or restarts, after {limit:?} (--last-copy-wait), or with `forebay cluster drain {number}`",
                member.description.peer_address()
            );
        }
    }
}

/// Logs the losses since this process has joined. `reported` is the cluster's count so far.
fn report_losses(here: &LocalMember, state: &ClusterState, reported: &mut Option<u64>) {
    let is_own = |member: &&Member| member.incarnation == here.membership.incarnation();
    let (Some(own), losses) = (state.members().find(is_own), state.losses()) else { return };
    let before_join = losses.total - if losses.epoch >= own.since_epoch { losses.last } else { 0 };
    let slots = losses.total.saturating_sub(reported.replace(losses.total).unwrap_or(before_join));
    if slots > 0 {
        here.health.note_loss(slots);
        error!(
            "{slots} slots have lost their last up-to-date copy, so keys that clients wrote there are gone or older. \
             Rows are loaded again. If all nodes have stopped at once, only --appendonly and persistent disks keep \
             recent writes; if only some have stopped, more --copies help"
        );
    }
}
