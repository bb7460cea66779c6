//! haproxy with `deploy/haproxy.cfg`, in front of three nodes.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use super::node::PORTS;
use super::nodes::Cluster;
use crate::process::{ServerProcess, free_ports, loopback};

const CONFIG: &str = include_str!("../../../deploy/haproxy.cfg");

/// The process ends when this is dropped.
pub struct Haproxy {
    pub address: SocketAddr,
    _process: ServerProcess,
}

impl Haproxy {
    /// # Panics
    /// When haproxy does not start.
    pub fn before(cluster: &Cluster) -> Haproxy {
        let command = |directory: &Path| {
            let ([port], file) = (free_ports(), directory.join("haproxy.cfg"));
            let mut config = CONFIG.replace("2112", &PORTS.metrics.to_string());
            for (number, node) in (1..).zip(&cluster.nodes) {
                config = config.replace(&format!("cache-{number}:6379"), &node.address().to_string());
                config = config.replace(&format!("cache-{number}"), &node.host().to_string());
            }
            fs::write(&file, config.replace("bind :6379", &format!("bind {}", loopback(port)))).expect("a file");
            let mut command = Command::new("/usr/sbin/haproxy");
            command.args(["-db", "-n", "1000", "-f"]).arg(file);
            (command, loopback(port))
        };
        let started = ServerProcess::start("haproxy", command, |address| TcpStream::connect(address).is_ok());
        started.map(|(process, address)| Haproxy { address, _process: process }).expect("haproxy starts")
    }
}
