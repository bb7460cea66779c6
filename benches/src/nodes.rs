//! A small cluster of Forebay nodes on free ports of one address.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use forebay_cluster::{SLOT_COUNT, slot_of};
use forebay_redis_tests::process::{ServerProcess, eventually, free_ports, loopback};

use crate::failure::Failure;
use crate::load::replies::Wire;
use crate::load::workload::{self, Kind};
use crate::processor::ProcessId;
use crate::wire;

/// Time limit for the nodes to form a cluster.
const FORMED: Duration = Duration::from_secs(20);

/// The nodes of one cluster.
pub(crate) struct Nodes {
    pub(crate) members: Vec<Member>,
}

pub(crate) struct Member {
    pub(crate) process: ServerProcess,
    pub(crate) open: SocketAddr,
}

impl Nodes {
    /// The arguments of nodes with one worker thread and no replicas.
    pub(crate) const PLAIN: &[&str] = &["--threads", "1", "--copies", "1"];

    /// Starts `count` nodes, and waits until each of them owns about its share of the slots.
    pub(crate) fn start(binary: &Path, count: usize, args: &[&str]) -> Result<Nodes, Failure> {
        let peers: Vec<u16> = (0..count).map(|_| free_ports::<1>()[0]).collect();
        let members =
            peers.iter().map(|&own| Member::start(binary, own, &peers, args)).collect::<Result<Vec<_>, _>>()?;
        let least = usize::from(SLOT_COUNT) / count * 4 / 5;
        let is_formed = || members.iter().all(|member| member.slots().is_ok_and(|slots| slots.len() > least));
        if eventually(FORMED, is_formed) { Ok(Nodes { members }) } else { Err(Failure::NoCluster) }
    }

    pub(crate) fn processes(&self) -> Vec<ProcessId> {
        self.members.iter().map(|member| member.process.id()).collect()
    }
}

impl Member {
    fn start(binary: &Path, peer: u16, peers: &[u16], args: &[&str]) -> Result<Member, Failure> {
        let command = |directory: &Path| {
            let [open, direct, raft, http] = free_ports();
            let mut command = Command::new(binary);
            command.args(["node", "--bind", "127.0.0.1", "--bootstrap-expect", &peers.len().to_string()]).args(args);
            command.arg("--data-dir").arg(directory.join("data"));
            for other in peers.iter().filter(|other| **other != peer) {
                command.args(["--join", &loopback(*other).to_string()]);
            }
            let ports = [
                ("port", open),
                ("direct-port", direct),
                ("raft-port", raft),
                ("http-port", http),
                ("peer-port", peer),
            ];
            for (flag, port) in ports {
                command.arg(format!("--{flag}")).arg(port.to_string());
            }
            command.args(["--metrics-port", "off"]);
            (command, loopback(open))
        };
        let (process, open) = ServerProcess::start("forebay", command, |&address| wire::answers(address, Wire::Resp))?;
        Ok(Member { process, open })
    }

    /// The slots that the node owns according to its own CLUSTER NODES.
    fn slots(&self) -> Result<Vec<u16>, Failure> {
        let nodes = wire::text(self.open, "CLUSTER NODES").map_err(Failure::Statistics)?;
        let own = nodes.lines().find(|line| line.contains("myself")).unwrap_or_default();
        // The first eight fields describe the node; the others are slot ranges.
        Ok(own.split(' ').skip(8).flat_map(range).collect())
    }

    /// The name of a key that the node owns.
    pub(crate) fn key(&self) -> Result<String, Failure> {
        let number = self.keys(1)?.remove(0);
        Ok(String::from_utf8_lossy(&workload::name(Kind::Strings, number)).into_owned())
    }

    /// Keys that the node owns.
    pub(crate) fn keys(&self, count: usize) -> Result<Vec<usize>, Failure> {
        let slots = self.slots()?;
        let is_own = |number: &usize| slots.binary_search(&slot_of(&workload::name(Kind::Strings, *number))).is_ok();
        Ok((0..).filter(is_own).take(count).collect())
    }
}

/// Parses `first-last` or a single slot.
fn range(text: &str) -> impl Iterator<Item = u16> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse::<u16>(), last.parse::<u16>()) {
        (Ok(first), Ok(last)) => first..=last,
        #[expect(clippy::reversed_empty_ranges, reason = "no slots")]
        _ => 1..=0,
    }
}
