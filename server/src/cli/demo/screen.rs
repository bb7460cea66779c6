//! The demo's output.

use std::io::{self, IsTerminal, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use forebay_cluster::topology::address;

use crate::report::figures::Figures;
use crate::start::app::Ports;

/// The width of the progress bar in characters.
const BAR: usize = 30;

/// Standard output: a terminal, where lines are overwritten, or a pipe, which gets one line after
/// another.
pub(super) struct Screen {
    is_terminal: bool,
    /// True once the table was printed, so that its lines can be overwritten.
    has_table: bool,
}

impl Screen {
    pub(super) fn new() -> Screen {
        Screen { is_terminal: io::stdout().is_terminal(), has_table: false }
    }

    /// Moves the progress bar.
    pub(super) fn progress(&self, done: usize, total: usize) -> io::Result<()> {
        if !self.is_terminal {
            return Ok(());
        }
        let filled = BAR * done / total.max(1);
        let end = if done == total { "\r\x1b[K" } else { "" };
        let mut out = io::stdout().lock();
        write!(
            out,
            "\rbuilding the database [{:#<filled$}{:.<rest$}] {done} of {total}{end}",
            "",
            "",
            rest = BAR - filled
        )?;
        out.flush()
    }

    /// Prints the ports of all nodes, and commands to try. `bind` is the address on which the nodes
    /// listen.
    pub(super) fn welcome(&self, cities: usize, bind: IpAddr, all: &[Ports], has_load: bool) -> io::Result<()> {
        let mut out = io::stdout().lock();
        let (first, host) = (all[0], host_of(bind));
        writeln!(
            out,
            "Forebay demo: {} in this process, in front of an SQLite database with {cities} cities.\n\
             Data: GeoNames (geonames.org), CC BY 4.0.\n",
            if all.len() == 1 { "a node".to_owned() } else { format!("a cluster of {} nodes", all.len()) }
        )?;
        if all.len() > 1 {
            let list = |port: fn(&Ports) -> Option<u16>| {
                all.iter().filter_map(port).map(|port| port.to_string()).collect::<Vec<_>>().join(", ")
            };
            writeln!(out, "Ports for any Redis client:         {}", list(|ports| Some(ports.open)))?;
            if first.direct.is_some() {
                writeln!(out, "Ports for cluster-aware clients:    {}", list(|ports| ports.direct))?;
            }
            writeln!(out)?;
        }
        writeln!(out, "Type in another terminal:\n")?;
        for (command, remark) in suggestions(host, all) {
            writeln!(out, "  # {remark}\n  {command}")?;
        }
        if !has_load {
            writeln!(
                out,
                "\nOr run `forebay demo --load`, which adds 100 clients that read the same keys at the same moment."
            )?;
        }
        let console = first.http.map(|port| format!("Figures: http://{}/   ", address(&host.to_string(), port)));
        writeln!(out, "\n{}Stop: Ctrl-C\n", console.unwrap_or_default())?;
        out.flush()
    }

    /// Prints the figures of the last second. On a terminal, this also prints the totals, and
    /// overwrites the rows that were printed before.
    pub(super) fn figures(&mut self, second: Figures, total: Figures) -> io::Result<()> {
        let mut out = io::stdout().lock();
        if !self.has_table {
            writeln!(out, "{}", row("", HEADS))?;
        }
        if self.is_terminal && self.has_table {
            write!(out, "\x1b[2A")?;
        }
        self.has_table = true;
        writeln!(out, "{}", row("last second", cells(second)))?;
        if self.is_terminal {
            writeln!(out, "{}", row("so far", cells(total)))?;
        }
        out.flush()
    }

    /// Prints the summary at the end.
    pub(super) fn farewell(&self, figures: Figures, lasted: Duration) -> io::Result<()> {
        let Figures { commands, hits, loads, coalesced, batches, .. } = figures;
        writeln!(
            io::stdout().lock(),
            "\n{commands} commands in {lasted:.0?}: {hits} hits; {loads} loads from the database in {batches} batches, {coalesced} requests waited for a load that another request had started."
        )
    }
}

/// The address at which clients on this machine reach nodes that listen on `bind`.
fn host_of(bind: IpAddr) -> IpAddr {
    match bind {
        IpAddr::V4(all) if all.is_unspecified() => IpAddr::V4(Ipv4Addr::LOCALHOST),
        IpAddr::V6(all) if all.is_unspecified() => IpAddr::V6(Ipv6Addr::LOCALHOST),
        own => own,
    }
}

/// Commands to try, each with an explanation.
fn suggestions(host: IpAddr, all: &[Ports]) -> Vec<(String, &'static str)> {
    let first = all[0];
    // `redis-cli` and `redis-benchmark` connect to 127.0.0.1 unless there is a `-h`.
    let option = if host == Ipv4Addr::LOCALHOST { String::new() } else { format!("-h {host} ") };
    let at = |port: u16| address(&host.to_string(), port);
    let redis = |arguments: &str| format!("redis-cli {option}-p {} {arguments}", first.open);
    let mut suggestions = vec![(redis("GET city:2643743"), "a row as JSON: loaded once, then from memory")];
    if let Some(ports) = all.get(1) {
        let command = format!("redis-cli {option}-p {} GET city:2643743", ports.open);
        suggestions.push((
            command,
            "the same through another node: the owner of the key answers, and nothing is loaded again",
        ));
    }
    suggestions.extend([
        (redis("MGET rank:1 rank:2 rank:3 rank:4 rank:5"), "five misses: each owner loads its keys together"),
        (redis("HGETALL country:JP"), "a row as a hash"),
        (redis("GET city:7"), "no such row: queried once, then remembered as absent"),
    ]);
    if let Some(port) = first.http {
        suggestions.push((format!("curl 'http://{}/api?key=city:2643743'", at(port)), "the same over HTTP"));
    }
    if let Some(port) = first.peer.filter(|_| all.len() > 1) {
        suggestions.extend([
            (redis("CLUSTER SHARDS"), "the owner of each slot, as cluster-aware clients read it"),
            (format!("{} cluster status --node {}", program(), at(port)), "the nodes, and the slots of each"),
            (
                format!("{} groups list --node {}", program(), at(port)),
                "the groups: which keys are loaded by which query. `groups apply FILE` replaces them",
            ),
        ]);
    }
    let benchmark = format!("redis-benchmark {option}-p {} -n 200000 -P 16 -r 34006 GET rank:__rand_int__", first.open);
    suggestions.push((benchmark, "a benchmark: watch the numbers below"));
    suggestions
}

/// The name by which this program was called.
fn program() -> String {
    std::env::args().next().unwrap_or_else(|| "forebay".to_owned())
}

const HEADS: [&str; 7] = ["commands", "hits", "misses", "loads", "coalesced", "batches", "keys/batch"];

fn cells(figures: Figures) -> [String; 7] {
    let Figures { commands, hits, misses, loads, coalesced, batches, .. } = figures;
    let [commands, hits, misses, loads, coalesced, batches] =
        [commands, hits, misses, loads, coalesced, batches].map(|count| count.to_string());
    [commands, hits, misses, loads, coalesced, batches, format!("{:.1}", figures.keys_per_batch())]
}

fn row(name: &str, cells: [impl AsRef<str>; 7]) -> String {
    let cells = cells.map(|cell| format!("{:>11}", cell.as_ref()));
    format!("{name:<12}{}", cells.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_commands_name_the_address_on_which_the_nodes_listen() {
        let ports = Ports { open: 1, direct: None, http: Some(2), metrics: None, peer: Some(3) };
        let commands = |bind: &str| {
            let host = host_of(bind.parse().unwrap());
            let commands: Vec<_> = suggestions(host, &[ports; 3]).into_iter().map(|(command, _)| command).collect();
            commands.join("\n")
        };
        assert!(commands("127.0.0.1").starts_with("redis-cli -p 1 GET"));
        assert_eq!(commands("0.0.0.0"), commands("127.0.0.1"));
        for (bind, host, in_url) in [("127.0.0.2", "127.0.0.2", "127.0.0.2"), ("::", "::1", "[::1]")] {
            let commands = commands(bind);
            assert!(!commands.contains("127.0.0.1") && !commands.contains("redis-cli -p"), "{commands}");
            for part in [
                format!("redis-cli -h {host} -p 1 "),
                format!("redis-benchmark -h {host} -p 1 "),
                format!("http://{in_url}:2/"),
                format!("--node {in_url}:3"),
            ] {
                assert!(commands.contains(&part), "{part} is missing in {commands}");
            }
        }
    }

    #[test]
    fn headings_and_figures_are_aligned() {
        let figures = Figures { commands: 1_000_000, batches: 2, batch_keys: 5, ..Figures::default() };
        let (heads, cells) = (row("", HEADS), row("last second", cells(figures)));
        assert_eq!(heads.len(), cells.len());
        assert!(cells.ends_with("2.5"), "{cells}");
    }
}
