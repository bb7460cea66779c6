//! `forebay cluster placement` changes how the slots are placed, and prints the progress until all
//! slots are in place.

use std::io;
use std::io::Write;
use std::time::{Duration, Instant};

use forebay_cluster::SLOT_COUNT;
use forebay_cluster::membership::admin::Admin;
use forebay_cluster::state::{Applied, ClusterState, Placement};

use super::AdministerError;
use super::drain::{POLL_INTERVAL, STATUS_TIMEOUT, cluster_state};

/// Changes the placement, and returns when no slot has to move any more.
pub(super) async fn place(admin: &Admin, placement: Placement) -> Result<(), AdministerError> {
    let since = match admin.place(placement).await? {
        Applied::Done { epoch } | Applied::Joined { epoch, .. } => epoch,
        Applied::Unchanged => 0,
        Applied::Refused(refusal) => return Err(AdministerError::Refused(refusal.to_string())),
    };
    let (mut out, mut printed, mut seen_at) = (io::stdout(), None, Instant::now());
    loop {
        match cluster_state(admin).await {
            // The asked node may still have an older state.
            Ok(state) if state.epoch() < since => {}
            Ok(state) if state.placement() != placement => {
                return Err(AdministerError::Refused(format!(
                    "the placement was changed to {} meanwhile",
                    state.placement().as_str()
                )));
            }
            Ok(state) => {
                seen_at = Instant::now();
                let moved = slots_in_place(&state);
                if printed.replace(moved) != Some(moved) {
                    writeln!(out, "{moved} of {SLOT_COUNT} slots are in place")?;
                }
                if state.is_settled() {
                    return Ok(writeln!(out, "{}", result(&state))?);
                }
            }
            Err(reason) => give_up_after(seen_at.elapsed(), &reason)?,
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The number of slots that have their planned owner.
fn slots_in_place(state: &ClusterState) -> usize {
    state.slots().filter(|(number, slot)| slot.owner.is_some() && slot.owner == state.target().owner(*number)).count()
}

fn result(state: &ClusterState) -> String {
    match (state.placement(), state.slot(0).owner) {
        (Placement::Together, Some(owner)) => format!("node {owner} owns all slots"),
        _ => "each node owns its share of the slots".to_owned(),
    }
}

fn give_up_after(silence: Duration, reason: &str) -> Result<(), AdministerError> {
    if silence < STATUS_TIMEOUT {
        Ok(())
    } else {
        Err(AdministerError::Refused(format!(
            "the progress has been unknown for {STATUS_TIMEOUT:?}: {reason}\n  hint: the slots go on moving by themselves; see \
             `forebay cluster status`"
        )))
    }
}
