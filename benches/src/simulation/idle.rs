//! Measures what the simulation lacks, in a real cluster without clients: the CPU time of the
//! leader's calls, with gRPC, Raft and the kernel, and the open connections.

use std::collections::HashSet;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fmt, fs};

use forebay_cluster::membership::Timing;

use crate::failure::Failure;
use crate::nodes::{Member, Nodes, Program};
use crate::processor::ProcessId;
use crate::{progress, wire};

/// The time of one measurement, and how often it is tried while slots still move.
const WINDOW: Duration = Duration::from_secs(3);
const ATTEMPTS: usize = 10;

/// The state `ESTABLISHED` in /proc/net/tcp.
const ESTABLISHED: &str = "01";

pub(super) struct Idle {
    pub(super) nodes: usize,
    /// The CPU time of the leader's thread `raft` in one second.
    pub(super) leader: Duration,
    /// The connections of the leader, and the most of another node.
    pub(super) connections: (usize, usize),
}

impl Idle {
    pub(super) fn measure(binary: &Path, count: usize) -> Result<Idle, Failure> {
        let nodes = Nodes::start(&Program::new(binary, &["--threads", "1"]), count)?;
        for _ in 0..ATTEMPTS {
            let leads = |member: &&Member| field(member, "INFO", "raft_role").as_deref() == Some("leader");
            let Some(leader) = nodes.members.iter().find(leads) else {
                progress::pause(WINDOW)?;
                continue;
            };
            let (process, epoch) = (leader.process.id(), || field(leader, "CLUSTER INFO", "cluster_current_epoch"));
            let (first_epoch, began, used) = (epoch(), Instant::now(), raft_time(process));
            progress::pause(WINDOW)?;
            let each_second = raft_time(process).saturating_sub(used).div_f64(began.elapsed().as_secs_f64());
            if epoch() == first_epoch && leads(&leader) {
                let others = nodes.processes().into_iter().filter(|other| *other != process).map(connections);
                let connections = (connections(process), others.max().unwrap_or_default());
                return Ok(Idle { nodes: count, leader: each_second, connections });
            }
        }
        Err(Failure::NoCluster)
    }

    /// The CPU time of the leader's thread in one second, if each call costs the same as here.
    pub(super) fn leader_with(&self, members: usize) -> Duration {
        self.leader.mul_f64(calls(members) / calls(self.nodes))
    }
}

impl fmt::Display for Idle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (micros, (leader, other)) = (self.leader.as_secs_f64() * 1e6 / calls(self.nodes), self.connections);
        write!(
            f,
            "{} real nodes: a call takes the leader {micros:.0} µs. It has {leader} connections, and other nodes up to {other}.",
            self.nodes
        )
    }
}

/// The heartbeats that the leader sends and the renewals that it answers in one second.
pub(super) fn calls(members: usize) -> f64 {
    let Timing { heartbeat, renewal, .. } = Timing::default();
    (members - 1) as f64 * (heartbeat.as_secs_f64().recip() + renewal.as_secs_f64().recip())
}

/// The CPU time of the calling thread.
pub(super) fn thread_time() -> Duration {
    // The kernel brings the account up to date when it schedules.
    std::thread::yield_now();
    running_time(Path::new("/proc/thread-self"))
}

fn raft_time(process: ProcessId) -> Duration {
    let tasks = fs::read_dir(format!("/proc/{process}/task")).into_iter().flatten().flatten().map(|task| task.path());
    let raft = tasks.filter(|task| fs::read_to_string(task.join("comm")).is_ok_and(|name| name.trim() == "raft"));
    raft.map(|task| running_time(&task)).sum()
}

/// # Panics
/// When the thread does not exist.
fn running_time(task: &Path) -> Duration {
    let account = fs::read_to_string(task.join("schedstat")).expect("the thread runs");
    Duration::from_nanos(account.split(' ').next().and_then(|nanos| nanos.parse().ok()).expect("a running time"))
}

/// The established TCP connections of a process.
fn connections(process: ProcessId) -> usize {
    let files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    let open: HashSet<_> = files.filter_map(|file| fs::read_link(file.path()).ok()).collect();
    let is_own = |line: &&str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [_, _, _, ESTABLISHED, _, _, _, _, _, inode, ..] => open.contains(Path::new(&format!("socket:[{inode}]"))),
        _ => false,
    };
    fs::read_to_string(format!("/proc/{process}/net/tcp")).unwrap_or_default().lines().filter(is_own).count()
}

fn field(member: &Member, command: &str, name: &str) -> Option<String> {
    let text = wire::text(member.open, command).ok()?;
    text.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.to_owned()))
}
