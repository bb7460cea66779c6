//! `forebay feed pause` and `forebay feed resume` print the feed leader's progress until it is done.

use std::io;
use std::io::Write;
use std::time::{Duration, Instant};

use forebay_cluster::membership::admin::Admin;
use forebay_cluster::state::Applied;

use super::AdministerError;
use super::drain::{POLL_INTERVAL, cluster_state};
use crate::cache::groups::feed_facts::{FeedReport, FeedRequest};

/// How long the command waits. The request stays in effect afterwards.
const TIME_LIMIT: Duration = Duration::from_secs(120);

/// The usual steps take less time, and need no line.
const QUIET_TIME: Duration = Duration::from_secs(2);

const PAUSED: &str = "the change feeds are paused, and the cluster has dropped its replication slot and its triggers\n\
                      until `forebay feed resume`, cached rows expire after --feed-down-ttl, and FOREBAY.SYNC fails";
const RESUMED: &str = "the change feeds follow the database again";

pub(super) async fn set_paused(admin: &Admin, pauses: bool) -> Result<(), AdministerError> {
    let state = admin.status().await?.state;
    let mut out = io::stdout();
    let request = FeedRequest::of(&state).next(pauses);
    if let Applied::Refused(refusal) = admin.propose(request.proposal()).await? {
        return Err(AdministerError::Refused(refusal.to_string()));
    }
    for note in await_report(admin, request, &mut out).await? {
        writeln!(out, "{note}")?;
    }
    Ok(writeln!(out, "{}", if pauses { PAUSED } else { RESUMED })?)
}

/// Returns the notes of the last report.
async fn await_report(
    admin: &Admin,
    request: FeedRequest,
    out: &mut impl Write,
) -> Result<Vec<String>, AdministerError> {
    let (began, mut reason) =
        (Instant::now(), "the feed leader has not answered; does it have an --origin?".to_owned());
    while began.elapsed() < TIME_LIMIT {
        match cluster_state(admin).await.ok().and_then(|state| request.report(&state)) {
            Some(FeedReport { obstacle: None, notes, .. }) => return Ok(notes),
            Some(FeedReport { obstacle: Some(obstacle), .. }) if obstacle != reason && began.elapsed() > QUIET_TIME => {
                writeln!(out, "waiting: {obstacle}")?;
                reason = obstacle;
            }
            _ => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
    Err(AdministerError::Refused(format!(
        "not done after {TIME_LIMIT:?}: {reason}\n  hint: the cluster keeps trying; run the command again to see the result"
    )))
}
