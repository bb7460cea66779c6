//! The listening sockets of a node. `App::start` binds them first, so that a port in use is
//! reported before the node joins a cluster.

use std::io;
use std::net::{IpAddr, SocketAddr};

use forebay_origin::Fault;
use tokio::net::{TcpListener, TcpSocket};

use crate::config::{ClusterConfig, ListenerConfig};

/// The most connections that the system keeps for each listener until the node accepts them. The
/// system may allow fewer (`net.core.somaxconn`).
const BACKLOG: u32 = 4096;

/// The listening sockets of a node.
pub struct Listeners {
    /// RESP for any client. Requests for keys of other nodes are forwarded.
    pub open: TcpListener,
    /// RESP for cluster-aware clients. Requests for keys of other nodes get a `MOVED` error.
    pub direct: Option<TcpListener>,
    pub http: Option<TcpListener>,
    pub metrics: Option<TcpListener>,
    /// For other nodes: requests, replication and Raft.
    pub cluster: Option<ClusterListeners>,
}

/// The listening sockets for other nodes.
pub struct ClusterListeners {
    pub peer: TcpListener,
    pub raft: TcpListener,
}

impl Listeners {
    /// Binds all sockets. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Returns one fault for each port that cannot be opened.
    pub fn bind(config: &ListenerConfig, cluster: Option<&ClusterConfig>) -> Result<Listeners, Vec<Fault>> {
        let mut faults = Vec::new();
        let mut listener = |flag: &str, port: Option<u16>| {
            let address = SocketAddr::new(config.bind, port?);
            bind(address).map_err(|error| faults.push(fault(flag, address, &error))).ok()
        };
        let open = listener("--port", Some(config.port));
        let direct = listener("--direct-port", config.direct_port);
        let http = listener("--http-port", config.http_port);
        let metrics = listener("--metrics-port", config.metrics_port);
        let peer = listener("--peer-port", cluster.map(|cluster| cluster.peer_port));
        let raft = listener("--raft-port", cluster.map(|cluster| cluster.raft_port));
        let cluster = peer.zip(raft).map(|(peer, raft)| ClusterListeners { peer, raft });
        match (open, faults.is_empty()) {
            (Some(open), true) => Ok(Listeners { open, direct, http, metrics, cluster }),
            _ => Err(faults),
        }
    }
}

/// The port of a listener. 0 if the system does not report it.
pub fn port_of(listener: &TcpListener) -> u16 {
    listener.local_addr().map_or(0, |address| address.port())
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address.ip() {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // Without this option, a restarted node could not bind its port while the system still keeps
    // closed connections of the former process (`TIME_WAIT`).
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn fault(flag: &str, address: SocketAddr, error: &io::Error) -> Fault {
    let hint = match error.kind() {
        io::ErrorKind::AddrInUse => {
            format!("the port is in use: set {flag} to another port, or to 0 for a free one")
        }
        io::ErrorKind::AddrNotAvailable => "no interface of this machine has that address: see --bind".to_owned(),
        io::ErrorKind::PermissionDenied => {
            "the system allows only privileged users to open ports below 1024".to_owned()
        }
        _ => String::new(),
    };
    Fault::unplaced(flag, format!("{address} cannot be opened: {error}"), hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_port_in_use_is_reported_with_its_flag() {
        let in_use = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = port_of(&in_use);
        let bind = "127.0.0.1".parse().expect("an address");
        let config = ListenerConfig { bind, port, direct_port: None, http_port: Some(port), metrics_port: Some(0) };
        let faults = Listeners::bind(&config, None).err().expect("faults");
        let places: Vec<_> = faults.iter().map(|fault| fault.place.as_str()).collect();
        assert_eq!(places, ["--port", "--http-port"]);
        assert!(faults[0].to_string().contains(&port.to_string()));
    }
}
