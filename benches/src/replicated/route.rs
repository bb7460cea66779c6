//! Three servers behind one address, and a round of requests to them.

use std::net::SocketAddr;
use std::thread;
use std::time::Duration;

use clap::ValueEnum;

use super::work::{KEYS, Load, VALUE_BYTES, Work};
use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::load::driver::Driver;
use crate::load::replies::Wire;
use crate::load::tape::Tape;
use crate::nodes::{Nodes, Program};
use crate::processor::{self, CpuTime, ProcessId};
use crate::twemproxy::Twemproxy;
use crate::{bullmq, progress, wire};

/// BullMQ runs this many jobs twice for each second of a round.
const JOBS: f64 = 2000.0;

/// The servers are at rest when they use less than a quarter of this time. Replicas then have
/// applied all writes.
const REST: Duration = Duration::from_millis(10);

/// The time in which a node gets back the read leases that have ended between its turns, and
/// adapts its active workers to the load.
const SETTLING: Duration = Duration::from_millis(400);

/// The time limit for Valkey's full syncs.
const SYNCED: Duration = Duration::from_secs(60);

/// The node that the clients use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Entry {
    /// With the placement `together`, the owner of all slots.
    Owner,
    /// With the placement `together`, another node.
    Other,
    /// With the placement `spread`, any node.
    Spread,
}

pub(super) struct Route {
    pub(super) name: String,
    /// True if the clients send WAIT.
    pub(super) waits: bool,
    address: SocketAddr,
    servers: Servers,
}

enum Servers {
    Valkey(Vec<Contender>, Option<Twemproxy>),
    Forebay(Nodes, Entry),
}

/// The results of a round.
pub(super) struct Round {
    /// The CPU time of all servers for an operation, in µs.
    pub(super) cpu: f64,
    pub(super) wake_ups: f64,
    /// Operations per second.
    pub(super) throughput: f64,
}

impl Entry {
    pub(super) fn name(self) -> &'static str {
        match self {
            Entry::Owner => "owner",
            Entry::Other => "another node",
            Entry::Spread => "spread",
        }
    }
}

impl Route {
    pub(super) fn to_valkey(kind: &Kind, waits: bool) -> Result<Route, Failure> {
        let all = start_valkey(kind)?;
        Ok(Route { name: "Valkey".to_owned(), waits, address: all[0].address(), servers: Servers::Valkey(all, None) })
    }

    pub(super) fn to_twemproxy(kind: &Kind) -> Result<Route, Failure> {
        let all = start_valkey(kind)?;
        let proxy = Twemproxy::before(&all[..1])?;
        Ok(Route {
            name: "twemproxy".to_owned(),
            waits: false,
            address: proxy.address,
            servers: Servers::Valkey(all, Some(proxy)),
        })
    }

    pub(super) fn to_forebay(name: String, program: &Program, entry: Entry, acks: u8) -> Result<Route, Failure> {
        let (mut program, is_spread) = (program.clone(), entry == Entry::Spread);
        let placement = if is_spread { "spread" } else { "together" };
        program.options.args.extend([format!("--placement={placement}"), format!("--min-acks={acks}")]);
        let nodes = if is_spread { Nodes::start(&program, 3)? } else { Nodes::start_together(&program, 3)? };
        let address = nodes.members[usize::from(entry == Entry::Other)].open;
        Ok(Route { name, waits: false, address, servers: Servers::Forebay(nodes, entry) })
    }

    /// twemproxy is the reference for a lone client, and lacks the commands of the other workloads.
    pub(super) fn runs(&self, load: Load) -> bool {
        !matches!(self.servers, Servers::Valkey(_, Some(_)))
            || load.clients == 1 && matches!(load.work, Work::Set | Work::Reads)
    }

    /// Writes the keys that the load reads or replaces.
    pub(super) fn prepare(&self, load: Load) -> Result<(), Failure> {
        if !matches!(load.work, Work::Set | Work::Reads) {
            return ask(self.address, "FLUSHALL").map(drop);
        }
        let keys = Vec::from_iter(0..KEYS);
        let send = |tape| Driver::connect(self.address, Wire::Resp, 4, 64, &tape)?.run_through();
        send(Tape::setting(&keys, VALUE_BYTES))?;
        // Replicas begin to answer a slot after some reads, which takes a lone client many rounds.
        if load.work == Work::Reads {
            send(Tape::getting(&keys, 5 * KEYS))?;
        }
        Ok(())
    }

    pub(super) fn round(&self, load: Load, tape: &Tape, duration: Duration) -> Result<Round, Failure> {
        if load.work == Work::Bullmq {
            let jobs = (JOBS * duration.as_secs_f64()).ceil();
            let queue = if matches!(self.servers, Servers::Forebay(_, Entry::Spread)) { "{bench}" } else { "bench" };
            return self.measure(|| Ok((2.0 * jobs, bullmq::run(self.address, jobs as u64, load.clients, queue)?)));
        }
        if load.work == Work::Eval {
            ask(self.address, "SCRIPT FLUSH")?;
        }
        let mut driver = Driver::connect(self.address, Wire::Resp, load.clients, 1, tape)?;
        driver.warm_up(if load.work == Work::Reads || load.clients > 1 { SETTLING } else { duration / 2 })?;
        driver.drain()?;
        self.measure(|| {
            let sample = driver.run_and_drain(duration)?;
            let operations = load.operations(tape, sample.requests);
            Ok((operations, operations / sample.elapsed.as_secs_f64()))
        })
    }

    /// `run` returns the number of its operations, and their throughput.
    fn measure(&self, run: impl FnOnce() -> Result<(f64, f64), Failure>) -> Result<Round, Failure> {
        let wake_ups = || self.processes().into_iter().map(processor::wake_ups).sum::<u64>();
        let (used, woken) = (self.cpu_time_at_rest()?, wake_ups());
        let (operations, throughput) = run()?;
        let cpu = (self.cpu_time_at_rest()? - used).as_secs_f64() * 1e6 / operations;
        Ok(Round { cpu, wake_ups: wake_ups().saturating_sub(woken) as f64 / operations, throughput })
    }

    fn cpu_time_at_rest(&self) -> Result<Duration, Failure> {
        let used = || self.processes().into_iter().map(|process| CpuTime::of(process).total).sum::<Duration>();
        loop {
            progress::unless_interrupted()?;
            let before = used();
            thread::sleep(REST);
            if used() - before < REST / 4 {
                return Ok(used());
            }
        }
    }

    fn processes(&self) -> Vec<ProcessId> {
        match &self.servers {
            Servers::Valkey(all, proxy) => {
                all.iter().map(Contender::pid).chain(proxy.iter().flat_map(Twemproxy::processes)).collect()
            }
            Servers::Forebay(nodes, _) => nodes.processes(),
        }
    }
}

/// The primary comes first.
pub(crate) fn start_valkey(kind: &Kind) -> Result<Vec<Contender>, Failure> {
    let all = (0..3).map(|_| Contender::start("valkey-server", kind)).collect::<Result<Vec<_>, _>>()?;
    let primary = all[0].address();
    ask(primary, "CONFIG SET repl-diskless-sync-delay 0")?;
    for replica in &all[1..] {
        ask(replica.address(), &format!("REPLICAOF {} {}", primary.ip(), primary.port()))?;
    }
    let has_both = progress::within(SYNCED, || ask(primary, "WAIT 2 100").is_ok_and(|count| count == ":2"))?;
    if has_both { Ok(all) } else { Err(Failure::NoCluster) }
}

fn ask(address: SocketAddr, request: &str) -> Result<String, Failure> {
    wire::ask(address, request).map_err(Failure::Statistics)
}
