//! A small cluster of Forebay nodes on free ports of one address.

mod program;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use forebay_cluster::{SLOT_COUNT, slot_of};
use forebay_redis_tests::process::{ServerProcess, free_ports, loopback};
use forebay_redis_tests::server::{Forebay, ForebayPorts, PORT_OFF};

use crate::failure::Failure;
use crate::load::replies::Wire;
use crate::load::workload::{self, Kind};
use crate::processor::ProcessId;
use crate::{progress, wire};
pub(crate) use program::Program;

/// Time limit for the nodes to form a cluster and complete their replicas, even on one CPU.
const FORMED: Duration = Duration::from_secs(60);

/// The nodes of one cluster.
pub(crate) struct Nodes {
    pub(crate) members: Vec<Member>,
    peers: Vec<ForebayPorts>,
}

/// A node or a frontend.
pub(crate) struct Member {
    pub(crate) process: ServerProcess,
    pub(crate) open: SocketAddr,
    /// The cluster port. A frontend does not listen there.
    direct: SocketAddr,
}

impl Nodes {
    /// The arguments of nodes with one worker thread and no replicas.
    pub(crate) const PLAIN: &[&str] = &["--threads", "1", "--copies", "1"];

    /// Starts `count` nodes, and waits until each owns about its share of the slots, and all
    /// replicas are complete.
    pub(crate) fn start(program: &Program, count: usize) -> Result<Nodes, Failure> {
        let nodes = Nodes::launch(program, count)?;
        let least = usize::from(SLOT_COUNT) / count * 4 / 5;
        nodes.await_all(|node| node.is_settled() && node.slots().is_ok_and(|slots| slots.len() > least))?;
        Ok(nodes)
    }

    /// As [`Self::start`], for the placement `together`. The owner is the first member.
    pub(crate) fn start_together(program: &Program, count: usize) -> Result<Nodes, Failure> {
        let mut nodes = Nodes::launch(program, count)?;
        let knows_all = |node: &Member| {
            wire::text(node.direct, "CLUSTER NODES").is_ok_and(|all| all.trim().lines().count() == count)
        };
        nodes.await_all(|node| knows_all(node) && node.is_settled())?;
        nodes.members.sort_by_cached_key(|node| node.slots().unwrap_or_default().is_empty());
        Ok(nodes)
    }

    fn launch(program: &Program, count: usize) -> Result<Nodes, Failure> {
        let peers: Vec<_> = (0..count).map(|_| ForebayPorts { metrics: PORT_OFF, ..ForebayPorts::free() }).collect();
        let members = peers.iter().map(|&own| Member::node(program, own, &peers)).collect::<Result<Vec<_>, _>>()?;
        Ok(Nodes { members, peers })
    }

    /// Starts a frontend of this cluster. It gets the program's variables, but not its arguments.
    pub(crate) fn start_frontend(&self, program: &Program) -> Result<Member, Failure> {
        let command = |_: &Path| {
            let [open, http] = free_ports();
            let mut command = Command::new(&program.binary);
            command.envs(program.options.env.iter().cloned()).args(["frontend", "--bind", "127.0.0.1"]);
            command.args(["--port", &open.to_string(), "--http-port", &http.to_string(), "--metrics-port", "off"]);
            command.args(self.peers.iter().flat_map(join));
            (command, loopback(open))
        };
        let (process, open) = ServerProcess::start("forebay", command, |&open| wire::answers(open, Wire::Resp))?;
        let frontend = Member { process, open, direct: loopback(PORT_OFF) };
        let serves = progress::within(FORMED, || wire::ask(frontend.open, "EXISTS key").is_ok())?;
        if serves { Ok(frontend) } else { Err(Failure::NoCluster) }
    }

    /// Waits until no node knows of a slot that has to be moved or copied.
    pub(crate) fn await_settled(&self) -> Result<(), Failure> {
        self.await_all(Member::is_settled)
    }

    pub(crate) fn processes(&self) -> Vec<ProcessId> {
        self.members.iter().map(|member| member.process.id()).collect()
    }

    /// A counter of `INFO forebay`, added up over all nodes.
    pub(crate) fn count(&self, name: &str) -> Result<u64, Failure> {
        self.members.iter().map(|member| member.count(name)).sum()
    }

    pub(crate) fn await_all(&self, condition: impl Fn(&Member) -> bool) -> Result<(), Failure> {
        if progress::within(FORMED, || self.members.iter().all(&condition))? { Ok(()) } else { Err(Failure::NoCluster) }
    }
}

impl Member {
    fn node(program: &Program, own: ForebayPorts, peers: &[ForebayPorts]) -> Result<Member, Failure> {
        let mut options = program.options.clone();
        options.args.extend(["--bootstrap-expect".to_owned(), peers.len().to_string()]);
        options.args.extend(peers.iter().filter(|other| other.peer != own.peer).flat_map(join));
        let process = Forebay::launch(|| Command::new(&program.binary), || own, &options)?.into_process();
        Ok(Member { process, open: loopback(own.resp), direct: loopback(own.direct) })
    }

    /// A field of INFO.
    pub(crate) fn field(&self, section: &str, name: &str) -> io::Result<String> {
        wire::info(self.open, section, name)
    }

    /// A counter of `INFO forebay`.
    pub(crate) fn count(&self, name: &str) -> Result<u64, Failure> {
        let count = self.field("forebay", name).and_then(|value| value.parse().map_err(io::Error::other));
        count.map_err(Failure::Statistics)
    }

    /// The epoch of the cluster state that the node has.
    pub(crate) fn epoch(&self) -> Option<u64> {
        let info = wire::text(self.direct, "CLUSTER INFO").ok()?;
        info.lines().find_map(|line| line.strip_prefix("cluster_current_epoch:")?.trim().parse().ok())
    }

    fn is_settled(&self) -> bool {
        self.field("cluster", "cluster_settled").is_ok_and(|value| value == "1")
    }

    /// The slots that the node owns according to its own CLUSTER NODES.
    fn slots(&self) -> Result<Vec<u16>, Failure> {
        let nodes = wire::text(self.direct, "CLUSTER NODES").map_err(Failure::Statistics)?;
        let own = nodes.lines().find(|line| line.contains("myself")).unwrap_or_default();
        // The first eight fields describe the node; the others are slot ranges.
        Ok(own.split(' ').skip(8).flat_map(range).collect())
    }

    /// The name of a key that the node owns.
    pub(crate) fn key(&self) -> Result<String, Failure> {
        let slots = self.slots()?;
        let is_own = |number: &usize| slots.binary_search(&slot_of(&workload::name(Kind::Strings, *number))).is_ok();
        let number = (0..usize::from(SLOT_COUNT)).find(is_own).ok_or(Failure::NoCluster)?;
        Ok(String::from_utf8_lossy(&workload::name(Kind::Strings, number)).into_owned())
    }
}

fn join(node: &ForebayPorts) -> [String; 2] {
    ["--join".to_owned(), loopback(node.peer).to_string()]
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
