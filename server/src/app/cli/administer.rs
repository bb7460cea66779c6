//! `forebay cluster` shows a running cluster and changes it. `forebay groups` is in the module
//! `groups`.

mod drain;
mod feeds;
mod groups;
mod placement;
mod progress;
mod queries;
mod recover;
mod verify;
mod warm;

use std::io;
use std::io::Write;
use std::time::{Duration, Instant};

use forebay_cluster::membership::Status;
use forebay_cluster::membership::admin::{Admin, AdminError};
use forebay_cluster::state::{Applied, ClusterState, Member, MemberStatus, Placement, StateChange};
use forebay_cluster::{NodeNumber, PeerTlsError};
use forebay_origin::Diagnostic;

use crate::app::config::{ClusterAction, Config};
use crate::cache::groups::feed_facts::FeedRequest;
use crate::core::member::risks::PAIR;
use crate::core::member::settings;

pub use groups::administer_groups;

/// How long a node may take to reach its cluster again after the leader's death. An election takes
/// half a second.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause between two requests for a node's status.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum AdministerError {
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error(transparent)]
    Tls(#[from] PeerTlsError),
    #[error(transparent)]
    Output(#[from] io::Error),
    /// All errors of a file or a database.
    #[error("{} errors", .0.len())]
    Diagnostics(Vec<Diagnostic>),
    #[error("{0}")]
    Refused(String),
    /// `forebay cluster status` has printed what the node knows, which may be out of date.
    #[error(
        "{node} is cut off from its cluster\n  hint: name another node with --node. If most nodes have lost their disks, do not restart a node that still has its keys, and see `forebay cluster recover`"
    )]
    CutOff { node: String },
}

/// Runs an action of `forebay cluster` and prints the result.
///
/// # Errors
/// When the node does not answer or is cut off from the others, or the cluster refuses the change.
pub async fn administer(action: &ClusterAction, config: &Config) -> Result<(), AdministerError> {
    let admin = connect(config)?;
    match action {
        ClusterAction::Status => print_status(&admin, &config.node).await,
        ClusterAction::Drain { node } => drain::drain(&admin, node).await,
        ClusterAction::Undrain { node } => {
            let number = admin.find(node).await?.number;
            print_result(&admin.propose(StateChange::Undrain { number }).await?)
        }
        ClusterAction::Remove { node } => print_result(&admin.remove(node).await?),
        ClusterAction::Rebalance => print_result(&admin.rebalance().await?),
        ClusterAction::Place(placement) => placement::place(&admin, *placement).await,
        ClusterAction::Recover { is_confirmed } => recover::recover(&admin, config, *is_confirmed).await,
        ClusterAction::PauseFeeds => feeds::set_paused(&admin, true).await,
        ClusterAction::ResumeFeeds => feeds::set_paused(&admin, false).await,
        ClusterAction::ListQueries { shows_all } => queries::list(&admin, *shows_all).await,
        ClusterAction::FinishUpgrade => {
            let release = admin.finish_upgrade().await?;
            Ok(writeln!(
                io::stdout(),
                "the cluster uses all features of version {release}, and refuses earlier versions"
            )?)
        }
    }
}

fn connect(config: &Config) -> Result<Admin, AdministerError> {
    Ok(Admin::new(&config.node, &config.access_of_command()?)?)
}

fn print_result(applied: &Applied) -> Result<(), AdministerError> {
    let result = match applied {
        Applied::Done { epoch } | Applied::Joined { epoch, .. } => format!("done, in epoch {epoch}"),
        Applied::Unchanged => "nothing to do: the cluster is in this state already".to_owned(),
        Applied::Refused(refusal) => refusal.to_string(),
    };
    Ok(writeln!(io::stdout(), "{result}")?)
}

async fn print_status(admin: &Admin, node: &str) -> Result<(), AdministerError> {
    let status = settled_status(admin).await?;
    let mut out = io::stdout().lock();
    let is_cut_off = !status.reaches_cluster();
    if is_cut_off {
        writeln!(out, "this node cannot reach its cluster, so this status may be out of date")?;
    }
    print_summary(&status, &mut out)?;
    print_members(&status, &mut out)?;
    match (is_cut_off, status.number) {
        (false, _) => Ok(()),
        (true, Some(_)) => Err(AdministerError::CutOff { node: node.to_owned() }),
        (true, None) => Err(AdministerError::Refused(format!(
            "{node} is not a member of a cluster yet\n  hint: check its --join and --bootstrap-expect, or name another node with --node"
        ))),
    }
}

/// The status of the cluster as the node knows it. If the node cannot reach its cluster, this
/// function asks the node again for up to [`ELECTION_TIMEOUT`], because after a leader's death no node
/// reaches the cluster until the next leader is elected.
async fn settled_status(admin: &Admin) -> Result<Status, AdminError> {
    let began = Instant::now();
    loop {
        let status = admin.status().await?;
        if status.reaches_cluster() || began.elapsed() >= ELECTION_TIMEOUT {
            return Ok(status);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn print_summary(status: &Status, out: &mut impl Write) -> io::Result<()> {
    let state = &status.state;
    let (syncing, orphaned) = (syncing_replicas(state), state.orphaned().count());
    writeln!(out, "cluster {}, epoch {}, {} copies of each slot", state.cluster(), state.epoch(), state.copies())?;
    writeln!(out, "this node: {}", status.phase)?;
    if state.placement() == Placement::Together {
        writeln!(out, "placement together: one node owns all slots")?;
    }
    let bad_disks = Vec::from_iter(state.members().filter_map(|it| Some((it.number, state.disk_fault(it)?))));
    match (orphaned, syncing) {
        (0, 0) if !bad_disks.is_empty() => writeln!(out, "all slots have an owner")?,
        (0, 0) => writeln!(out, "all slots are in place")?,
        (orphaned, syncing) => {
            writeln!(out, "{syncing} replicas of slots are being filled, {orphaned} slots have no owner")?;
        }
    }
    for (number, fault) in bad_disks {
        let (reason, (owned, _)) = (fault.reason.escape_debug(), held(state, number));
        writeln!(out, "warning: node {number} has a bad disk, and owns {owned} slots: {reason}")?;
    }
    for member in state.members().filter(|member| member.status == MemberStatus::Down) {
        writeln!(out, "warning: node {} is down, so slots may lack a copy until it is back", member.number)?;
    }
    if state.is_a_pair() {
        writeln!(out, "warning: {PAIR}")?;
    }
    for member in state.members().filter(|member| !member.may_store_slots()) {
        if let slots @ 1.. = state.slots_waiting_for(member.number).len() {
            writeln!(out, "warning: {slots} slots wait for node {}, which may have their only copy", member.number)?;
        }
    }
    if FeedRequest::of(state).pauses {
        writeln!(out, "warning: the change feeds are paused until `forebay feed resume`")?;
    }
    for difference in settings::differences(state) {
        writeln!(out, "warning: {difference}")?;
    }
    match unfinished_upgrade(state) {
        Some(step) => writeln!(out, "the upgrade is not finished: {step}"),
        None => Ok(()),
    }
}

/// The next step of an unfinished upgrade. `None` if all members have the same release, and the
/// cluster uses all features of that release.
fn unfinished_upgrade(state: &ClusterState) -> Option<String> {
    let newest = state.members().map(Member::release).max()?;
    let finish = || format!("to use the new features of version {newest}, run `forebay cluster finish-upgrade`");
    state.describe_members_before(newest).or_else(|| (state.level() < newest).then(finish))
}

fn print_members(status: &Status, out: &mut impl Write) -> io::Result<()> {
    let state = &status.state;
    writeln!(out)?;
    writeln!(
        out,
        "{:>4}  {:<40}  {:<22}  {:<9}  {:<8}  {:<10}  {:>6}  {:>8}",
        "node", "id", "address", "standing", "raft", "zone", "owns", "replicas"
    )?;
    for member in state.members() {
        let Member { number, description, .. } = member;
        let raft = match (status.leader == Some(*number), status.voters.contains(number)) {
            (true, _) => "leader",
            (false, true) => "voter",
            (false, false) => "learner",
        };
        let (owned, replicas) = held(state, *number);
        // Any node that joins chooses these texts.
        let address = description.peer_address().escape_debug().to_string();
        let zone = description.zone.as_deref().unwrap_or("-").escape_debug().to_string();
        let (number, id, status) = (number.to_string(), description.id.as_str(), member.status.as_str());
        writeln!(
            out,
            "{number:>4}  {id:<40}  {address:<22}  {status:<9}  {raft:<8}  {zone:<10}  {owned:>6}  {replicas:>8}"
        )?;
    }
    Ok(())
}

/// The number of slots that a member owns, and the number of other slots of which it has a replica.
/// Incomplete replicas count.
fn held(state: &ClusterState, number: NodeNumber) -> (usize, usize) {
    let owned = state.slots().filter(|(_, slot)| slot.owner == Some(number)).count();
    let held = state.slots().filter(|(_, slot)| slot.is_stored_by(number)).count();
    (owned, held - owned)
}

fn syncing_replicas(state: &ClusterState) -> usize {
    state.slots().map(|(_, slot)| slot.syncing.len()).sum()
}
