//! The cases of `cases.txt`, over RESP.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use forebay_redis_tests::connection::encode;

use super::{Finding, Interface, Options, data};
use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::forebay_binary;
use crate::large::client::Client;
use crate::nodes::{Nodes, Program};
use crate::processor::{CpuTime, ProcessId};
use crate::replicated::route::start_valkey;

const CASES: &str = include_str!("cases.txt");

/// A case runs this often in one pipeline, if the collections have at most [`SMALL`] elements.
const PIPELINE: usize = 16;
const SMALL: usize = 1_000;

/// The beginning of a case without a pipeline.
const LONE: &str = "lone: ";

/// A round repeats its requests for this long.
const ROUND: Duration = Duration::from_millis(15);

/// The servers are at rest when they use less than a quarter of this time. A round waits for that, up
/// to the limit.
const REST: Duration = Duration::from_millis(2);
const REST_LIMIT: Duration = Duration::from_secs(2);

/// A script cannot call these commands, or would only repeat another script's case.
const NOT_IN_SCRIPTS: [&str; 9] = ["ACL", "CLIENT", "COMMAND", "CONFIG", "EVAL", "MOVE", "MULTI", "WATCH", "BLPOP"];

/// Lua's `unpack` takes at most 8,000 values.
const CALL: &str = "return redis.call(unpack(ARGV))";

/// The processes of a server, and a connection to one of them.
pub(super) struct Timed {
    pub(super) client: Client,
    processes: Vec<ProcessId>,
}

pub(super) fn measure(
    options: &Options,
    valkey: &Path,
    interface: Interface,
    size: usize,
) -> Result<Vec<Finding>, Failure> {
    let (binary, peer) = (forebay_binary()?, Kind::valkey(valkey, 1));
    let (nodes, node, peers);
    let mut own = if interface == Interface::OtherNode {
        nodes = Nodes::start_together(&Program::new(&binary, &["--placement", "together"]), 3)?;
        peers = start_valkey(&peer)?;
        Timed::new(nodes.members[1].open, nodes.processes(), size)?
    } else {
        node = Contender::start("Forebay", &Kind::Member { binary, threads: None })?;
        peers = vec![Contender::start("valkey-server", &peer)?];
        Timed::new(node.address(), vec![node.pid()], size)?
    };
    let mut other = Timed::new(peers[0].address(), peers.iter().map(Contender::pid).collect(), size)?;
    let is_in_script = interface == Interface::Script;
    let is_wanted = |case: &&str| {
        case.contains(&options.containing) && !(is_in_script && case.split(' ').any(|it| NOT_IN_SCRIPTS.contains(&it)))
    };
    let mut findings = Vec::new();
    for case in cases().filter(is_wanted) {
        let runs = if size <= SMALL { PIPELINE } else { 1 };
        let lone = case.strip_prefix(LONE);
        let requests = (0..runs).flat_map(|n| requests(lone.unwrap_or(case), n, size));
        let script = if is_in_script { &["EVAL", CALL, "0"].map(str::to_owned)[..] } else { &[] };
        let requests = Vec::from_iter(requests.map(|words| encode(&[script, &words].concat())));
        let pipeline = requests.concat();
        let ask = |client: &mut Client| match lone {
            Some(_) => requests.iter().try_for_each(|request| client.ask(request)),
            None => client.ask_all(&pipeline, requests.len()),
        };
        let time = |server: &mut Timed| Ok(server.time(ask)? / runs as u32);
        findings.push(Finding::measure(
            (interface, case, size),
            options.rounds,
            || time(&mut own),
            || time(&mut other),
        )?);
    }
    Ok(findings)
}

impl Timed {
    /// Also fills the server.
    pub(super) fn new(address: SocketAddr, processes: Vec<ProcessId>, size: usize) -> Result<Timed, Failure> {
        data::fill(address, size)?;
        Ok(Timed { client: Client::connect(address).map_err(Failure::Client)?, processes })
    }

    /// The CPU time that the processes need for one call of `work`, including that of the replicas.
    pub(super) fn time(
        &mut self,
        mut work: impl FnMut(&mut Client) -> std::io::Result<()>,
    ) -> Result<Duration, Failure> {
        let used = || self.processes.iter().map(|process| CpuTime::of(*process).total).sum::<Duration>();
        let (before, began, mut calls) = (used(), Instant::now(), 0);
        while began.elapsed() < ROUND {
            work(&mut self.client).map_err(Failure::Client)?;
            calls += 1;
        }
        if let [_, replicas @ ..] = &self.processes[..]
            && !replicas.is_empty()
        {
            self.client.ask(format!("WAIT {} 0\r\n", replicas.len()).as_bytes()).map_err(Failure::Client)?;
        }
        // Background work, such as freeing or compacting, belongs to the case that has caused it.
        let (ended, mut last) = (Instant::now(), used());
        loop {
            std::thread::sleep(REST);
            let earlier = std::mem::replace(&mut last, used());
            if last - earlier < REST / 4 || ended.elapsed() > REST_LIMIT {
                return Ok((last - before) / calls);
            }
        }
    }
}

fn cases() -> impl Iterator<Item = &'static str> {
    CASES.lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// The arguments of each request of the case's run `n`.
fn requests(case: &str, n: usize, size: usize) -> impl Iterator<Item = Vec<String>> {
    let many = size.div_ceil(10);
    let expand = move |word: &str| match word {
        "{members}" => Vec::from_iter((0..many).map(|at| format!("member:{at}"))),
        "{keys}" => Vec::from_iter((0..many).map(|at| format!("key:{at}"))),
        "{value}" => vec![data::value(size)],
        _ => {
            let numbers = [("{n}", n), ("{middle}", size / 2), ("{many}", many)];
            vec![numbers.iter().fold(word.to_owned(), |word, (name, number)| word.replace(name, &number.to_string()))]
        }
    };
    case.split(" ; ").map(move |request| {
        let words = |(at, part): (usize, &str)| match at % 2 {
            0 => part.split_whitespace().flat_map(expand).collect(),
            _ => vec![part.to_owned()],
        };
        request.split('\'').enumerate().flat_map(words).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_case_becomes_its_requests() {
        let requests = Vec::from_iter(requests("SADD set:{n} {members} ; EVAL 'return {n}' 0 -{many}", 3, 20));
        assert_eq!(requests, [["SADD", "set:3", "member:0", "member:1"], ["EVAL", "return {n}", "0", "-2"]]);
    }
}
