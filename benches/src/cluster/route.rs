//! The servers behind one address, and a round of requests to them.

use std::net::SocketAddr;
use std::time::Duration;
use std::{fmt, thread};

use super::origin::Origin;
use super::{Point, VALUE_BYTES};
use crate::failure::Failure;
use crate::load::driver::Driver;
use crate::load::replies::Wire;
use crate::load::tape::Tape;
use crate::nodes::{Member, Nodes};
use crate::processor::{CpuTime, ProcessId};
use crate::twemproxy::Twemproxy;

/// The pipeline of the client that writes or loads the keys before the first round.
const FILL_PIPELINE: usize = 64;

/// The pause before the CPU time is read, in which replicas apply the last acknowledged writes.
const REST: Duration = Duration::from_millis(5);

pub(super) struct Route {
    pub(super) role: Role,
    servers: Servers,
    /// Dropped after the nodes, so that no change feed delays Postgres' shutdown.
    origin: Option<Origin>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// A single node of the measured binary.
    Single,
    /// The case's cluster of the measured binary.
    Cluster,
    /// The case's cluster of the `--baseline` with this number, from 1.
    Baseline(usize),
    /// twemproxy before servers with this name.
    Twemproxy(&'static str),
}

enum Servers {
    Forebay { nodes: Nodes, frontend: Option<Member> },
    Twemproxy(Twemproxy),
}

/// The load of a round.
pub(super) struct Turn<'t> {
    pub(super) tape: &'t Tape,
    pub(super) point: Point,
    pub(super) warm_up: Duration,
    pub(super) duration: Duration,
}

/// The results of a round.
pub(super) struct Round {
    /// The CPU time of all servers for a request, in µs.
    pub(super) cpu: f64,
    /// The median latency in µs.
    pub(super) p50: f64,
    /// Requests per second.
    pub(super) throughput: f64,
    /// The share of the requests that the clients' node forwarded.
    pub(super) forwarded: f64,
    /// Keys that were loaded from Postgres, per second.
    pub(super) loads: f64,
}

/// Counters of `INFO forebay`. They are 0 for twemproxy.
#[derive(Default)]
struct Counts {
    forwarded: u64,
    loads: u64,
    cut_off: u64,
}

impl Route {
    pub(super) fn to_forebay(role: Role, nodes: Nodes, frontend: Option<Member>, origin: Option<Origin>) -> Route {
        Route { role, servers: Servers::Forebay { nodes, frontend }, origin }
    }

    pub(super) fn to_twemproxy(role: Role, proxy: Twemproxy) -> Route {
        Route { role, servers: Servers::Twemproxy(proxy), origin: None }
    }

    /// Loads all keys from the origin, or writes them if there is none.
    pub(super) fn fill(&self, keys: usize) -> Result<(), Failure> {
        let keys = Vec::from_iter(0..keys);
        let tape = match (&self.origin, &self.servers) {
            (Some(_), Servers::Forebay { nodes, .. }) => {
                Origin::await_feed(nodes)?;
                Tape::getting_each(&keys)
            }
            _ => Tape::setting(&keys, VALUE_BYTES),
        };
        Ok(Driver::connect(self.servers.address(), Wire::Resp, 1, FILL_PIPELINE, &tape)?.run_through()?)
    }

    /// Waits until all replicas are complete, and measures a round. The origin gets commits only
    /// during this call.
    pub(super) fn round(&self, turn: &Turn<'_>) -> Result<Round, Failure> {
        let Servers::Forebay { nodes, .. } = &self.servers else {
            return self.measure(turn);
        };
        nodes.await_settled()?;
        match &self.origin {
            Some(origin) => origin.with_commits(nodes, || self.measure(turn)),
            None => self.measure(turn),
        }
    }

    fn measure(&self, turn: &Turn<'_>) -> Result<Round, Failure> {
        let Turn { tape, point, warm_up, duration } = *turn;
        let mut driver = Driver::connect(self.servers.address(), Wire::Resp, point.clients, point.pipeline, tape)?;
        driver.warm_up(warm_up)?;
        driver.drain()?;
        let counted = self.servers.counts()?;
        let used = self.servers.cpu_time_at_rest();
        let sample = driver.run_and_drain(duration)?;
        let used = self.servers.cpu_time_at_rest().saturating_sub(used);
        let counts = self.servers.counts()?;
        if counts.cut_off > counted.cut_off {
            eprintln!("{}: a replica fell behind and was cut off, so this round's CPU time is too low", self.role);
        }
        let (requests, seconds) = (sample.requests as f64, sample.elapsed.as_secs_f64());
        Ok(Round {
            cpu: used.as_secs_f64() * 1e6 / requests,
            p50: sample.latency.value_at_quantile(0.5) as f64 / 1e3,
            throughput: requests / seconds,
            forwarded: (counts.forwarded - counted.forwarded) as f64 / requests,
            loads: (counts.loads - counted.loads) as f64 / seconds,
        })
    }
}

impl Servers {
    fn address(&self) -> SocketAddr {
        match self {
            Servers::Forebay { nodes, frontend } => frontend.as_ref().unwrap_or(&nodes.members[0]).open,
            Servers::Twemproxy(proxy) => proxy.address,
        }
    }

    fn processes(&self) -> Vec<ProcessId> {
        match self {
            Servers::Forebay { nodes, frontend } => {
                nodes.members.iter().chain(frontend).map(|member| member.process.id()).collect()
            }
            Servers::Twemproxy(proxy) => proxy.processes(),
        }
    }

    /// The CPU time of all servers. No request may be under way.
    fn cpu_time_at_rest(&self) -> Duration {
        thread::sleep(REST);
        self.processes().into_iter().map(|process| CpuTime::of(process).total).sum()
    }

    fn counts(&self) -> Result<Counts, Failure> {
        let Servers::Forebay { nodes, frontend } = self else {
            return Ok(Counts::default());
        };
        let forwarded = frontend.as_ref().unwrap_or(&nodes.members[0]).count("forwarded_requests")?;
        Ok(Counts { forwarded, loads: nodes.count("loads")?, cut_off: nodes.count("feeds_cut_off")? })
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Role::Single => f.write_str("a single node"),
            Role::Cluster => f.write_str("Forebay"),
            Role::Baseline(number) => write!(f, "baseline {number}"),
            Role::Twemproxy(server) => write!(f, "twemproxy with {server}"),
        }
    }
}
