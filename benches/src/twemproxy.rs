//! twemproxy, which spreads the keys of plain clients over several servers.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::process::{ServerProcess, free_ports, loopback};

use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::processor::ProcessId;

/// Debian installs twemproxy outside the `PATH` of ordinary users.
const DEBIAN_BINARY: &str = "/usr/sbin/nutcracker";

/// The size of twemproxy's buffers in bytes. After each request of a pipeline, it copies the rest
/// of the buffer to a new one. With the default of 16 KiB, long pipelines take far more CPU time.
const BUFFER_BYTES: &str = "1024";

pub(crate) struct Twemproxy {
    pub(crate) address: SocketAddr,
    proxy: ServerProcess,
    servers: Vec<Contender>,
}

impl Twemproxy {
    /// Starts `count` servers without replicas, and twemproxy before them.
    pub(crate) fn start(name: &'static str, kind: &Kind, count: usize) -> Result<Twemproxy, Failure> {
        let servers = (0..count).map(|_| Contender::start(name, kind)).collect::<Result<Vec<_>, _>>()?;
        Twemproxy::before(&servers).map(|proxy| Twemproxy { servers, ..proxy })
    }

    /// Starts twemproxy before servers that it does not own.
    pub(crate) fn before(servers: &[Contender]) -> Result<Twemproxy, Failure> {
        // twemproxy does not accept inline commands.
        let answers = |&address: &SocketAddr| Connection::open(address).is_ok_and(|mut it| it.call(&["PING"]).is_ok());
        let (proxy, address) = ServerProcess::start("twemproxy", |directory| command(servers, directory), answers)?;
        Ok(Twemproxy { address, proxy, servers: Vec::new() })
    }

    pub(crate) fn processes(&self) -> Vec<ProcessId> {
        self.servers.iter().map(Contender::pid).chain([self.proxy.id()]).collect()
    }
}

fn command(servers: &[Contender], directory: &Path) -> (Command, SocketAddr) {
    let [port, statistics] = free_ports();
    fs::write(directory.join("pool.yml"), configuration(port, servers)).expect("the directory is ours");
    let mut command = Command::new(if Path::new(DEBIAN_BINARY).exists() { DEBIAN_BINARY } else { "nutcracker" });
    command.args(["--conf-file", "pool.yml", "--pid-file", "pid", "--output", "/dev/stderr", "--verbose", "4"]);
    command.args(["--stats-addr", "127.0.0.1", "--stats-port", &statistics.to_string(), "--mbuf-size", BUFFER_BYTES]);
    (command, loopback(port))
}

/// With one connection to each server, the requests of all clients share their writes. `modula` is
/// the cheapest distribution, and without a `timeout`, twemproxy keeps no timer for each request.
fn configuration(port: u16, servers: &[Contender]) -> String {
    let servers: Vec<String> = servers.iter().map(|server| format!("    - {}:1\n", server.address())).collect();
    format!(
        "pool:\n  listen: 127.0.0.1:{port}\n  redis: true\n  hash: murmur\n  distribution: modula\n  \
         server_connections: 1\n  preconnect: true\n  servers:\n{}",
        servers.concat()
    )
}
