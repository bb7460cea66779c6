//! The demo's output.

use std::io;
use std::io::{IsTerminal, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::Duration;

use forebay_cluster::topology::address;

use crate::app::start::app::Ports;
use crate::observe::report::figures::Figures;

/// The width of the progress bar in characters.
const BAR: usize = 30;

/// The keys of the scenes.
const KEYS: &str = "[c] change a row  [s] stampede  [k] kill/restart a node  [t] traffic  [q] quit";

/// Erases the terminal from the cursor on. The cursor rests above the figures, so that other output
/// takes their place.
const ERASE: &str = "\x1b[J";

/// Standard output: a terminal, where lines are overwritten, or a pipe, which gets one line after
/// another.
pub(super) struct Screen {
    is_terminal: bool,
    /// True once a pipe has got the head of the table.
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
    pub(super) fn welcome(&self, cities: usize, bind: IpAddr, all: &[Ports], database: &Path) -> io::Result<()> {
        let mut out = io::stdout().lock();
        let (first, host) = (all[0], host_of(bind));
        writeln!(
            out,
            "Forebay demo: {} in front of SQLite with {cities} cities.\n\
             Data: GeoNames (geonames.org), CC BY 4.0.\n",
            if all.len() == 1 { "a node".to_owned() } else { format!("a cluster of {} nodes", all.len()) }
        )?;
        let list = |port: fn(&Ports) -> Option<u16>| {
            all.iter().filter_map(port).map(|port| port.to_string()).collect::<Vec<_>>().join(", ")
        };
        if let Some(port) = first.http {
            writeln!(out, "Console:                          http://{}/", address(&host.to_string(), port))?;
        }
        writeln!(out, "Ports for any Redis client:       {}", list(|ports| Some(ports.open)))?;
        if first.direct.is_some() {
            writeln!(out, "Ports for cluster-aware clients:  {}", list(|ports| ports.direct))?;
        }
        writeln!(out, "\nPress a key here, or type in another terminal:")?;
        for command in suggestions(host, first, database) {
            writeln!(out, "  {command}")?;
        }
        writeln!(out)
    }

    /// Prints the first line of a scene.
    pub(super) fn heading(&self, text: &str) -> io::Result<()> {
        if self.is_terminal { self.line(&format!("\x1b[1m{text}\x1b[0m")) } else { self.line(text) }
    }

    pub(super) fn line(&self, text: &str) -> io::Result<()> {
        if self.is_terminal { writeln!(io::stdout(), "\r{ERASE}{text}") } else { writeln!(io::stdout(), "{text}") }
    }

    /// Prints the figures of the last second. A terminal also gets the totals, in place of the last ones.
    pub(super) fn figures(&mut self, second: Figures, total: Figures) -> io::Result<()> {
        let mut out = io::stdout().lock();
        let (heads, second) = (row("", HEADS), row("last second", cells(second)));
        if self.is_terminal {
            // Lines must not wrap meanwhile (`?7l`), because the cursor goes back up by five.
            write!(
                out,
                "{ERASE}\x1b[?7l\n{heads}\n{second}\n{}\n\n{KEYS}\x1b[?7h\r\x1b[5A",
                row("so far", cells(total))
            )?;
            return out.flush();
        }
        if !std::mem::replace(&mut self.has_table, true) {
            writeln!(out, "{KEYS}\n\n{heads}")?;
        }
        writeln!(out, "{second}")
    }

    /// Prints the summary at the end.
    pub(super) fn farewell(&self, figures: Figures, lasted: Duration) -> io::Result<()> {
        let Figures { commands, hits, loads, coalesced, batches, .. } = figures;
        self.line(&format!(
            "{commands} commands in {lasted:.0?}: {hits} hits; {loads} loads from the database in {batches} batches, {coalesced} requests waited for a load that another request had started."
        ))?;
        self.line(
            "To cache your own application, change the port of its database URL:\n  \
             forebay --origin postgres://localhost/DATABASE --postgres-port 7432\n  \
             psql -h localhost -p 7432 DATABASE",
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

/// Commands to try.
fn suggestions(host: IpAddr, ports: Ports, database: &Path) -> Vec<String> {
    // `redis-cli` and `redis-benchmark` connect to 127.0.0.1 unless there is a `-h`.
    let option = if host == Ipv4Addr::LOCALHOST { String::new() } else { format!("-h {host} ") };
    let at = |port: u16| address(&host.to_string(), port);
    let redis = |arguments: &str| format!("redis-cli {option}-p {} {arguments}", ports.open);
    let mut commands = vec![
        redis("GET city:2643743     # a row as JSON, loaded once"),
        format!("sqlite3 '{}' \\", database.display().to_string().replace('\'', r"'\''")),
        "  \"UPDATE cities SET name = 'Londinium' WHERE id = 2643743\"".to_owned(),
        redis("HGETALL country:GB   # a join as a hash, with the new name"),
        format!("redis-benchmark {option}-p {} -n 200000 -P 16 GET rank:1", ports.open),
    ];
    commands.extend(ports.http.map(|port| format!("curl 'http://{}/api?key=city:2643743'", at(port))));
    commands.extend(ports.peer.map(|port| format!("{} cluster status --node {}", program(), at(port))));
    commands
}

/// The name by which this program was called.
fn program() -> String {
    std::env::args().next().unwrap_or_else(|| "forebay".to_owned())
}

const HEADS: [&str; 6] = ["commands", "hits", "misses", "loads", "coalesced", "batches"];

fn cells(figures: Figures) -> [String; 6] {
    let Figures { commands, hits, misses, loads, coalesced, batches, .. } = figures;
    [commands, hits, misses, loads, coalesced, batches].map(|count| count.to_string())
}

fn row(name: &str, cells: [impl AsRef<str>; 6]) -> String {
    let cells = cells.map(|cell| format!("{:>11}", cell.as_ref()));
    format!("{name:<12}{}", cells.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_commands_name_the_address_on_which_the_nodes_listen() {
        let ports = Ports { open: 1, direct: None, http: Some(2), metrics: None, peer: Some(3), postgres: None };
        let commands = |bind: &str| {
            let host = host_of(bind.parse().unwrap());
            suggestions(host, ports, Path::new("cities.sqlite")).join("\n")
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
        let figures = Figures { commands: 1_000_000, batches: 2, ..Figures::default() };
        let (heads, cells) = (row("", HEADS), row("last second", cells(figures)));
        assert_eq!(heads.len(), cells.len());
        assert!(cells.ends_with(" 2") && cells.len() < 80, "{cells}");
    }
}
