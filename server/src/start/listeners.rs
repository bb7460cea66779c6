//! The listening sockets of a node. `App::start` binds them first, so that a port in use is
//! reported before the node joins a cluster.

use std::io;
use std::net::{IpAddr, SocketAddr};

use forebay_cluster::Listener;
use forebay_origin::Fault;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket};
use tracing::warn;

use crate::config::{Bind, ClusterConfig, ListenerConfig};

/// The most connections that the system keeps for each listener until the node accepts them. The
/// system may allow fewer (`net.core.somaxconn`).
const BACKLOG: u32 = 4096;

/// The listening sockets of a node.
pub struct Listeners {
    /// RESP for any client. Requests for keys of other nodes are forwarded.
    pub open: Listener,
    /// RESP for cluster-aware clients. Requests for keys of other nodes get a `MOVED` error.
    pub direct: Option<Listener>,
    pub http: Option<Listener>,
    pub metrics: Option<Listener>,
    /// For other nodes: requests, replication and Raft.
    pub cluster: Option<ClusterListeners>,
}

/// The listening sockets for other nodes.
pub struct ClusterListeners {
    pub peer: Listener,
    pub raft: Listener,
}

impl Listeners {
    /// Binds all sockets. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Returns one fault for each port that cannot be opened.
    pub fn bind(config: &ListenerConfig, cluster: Option<&ClusterConfig>) -> Result<Listeners, Vec<Fault>> {
        let mut faults = Vec::new();
        let mut listener =
            |flag: &str, port: Option<u16>| listen(flag, &config.bind, port?).map_err(|fault| faults.push(fault)).ok();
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

/// Opens a port on all addresses. With port 0, the system chooses it for the main address.
fn listen(flag: &str, addresses: &Bind, port: u16) -> Result<Listener, Fault> {
    // Alone, `::` also stands for all IPv4 addresses. Beside one of them, it must leave them free.
    let is_v6_only = addresses.addresses().iter().any(|address| address.ip.is_ipv4());
    let main = SocketAddr::new(addresses.main(), port);
    let mut listener = Listener::from(bind(main, is_v6_only).map_err(|error| fault(flag, main, &error))?);
    for other in &addresses.addresses()[1..] {
        let address = SocketAddr::new(other.ip, listener.port());
        match bind(address, is_v6_only) {
            Ok(socket) => listener.add(socket),
            Err(error) if !other.is_optional => return Err(fault(flag, address, &error)),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                warn!(
                    "{flag}: another program has {address}, so clients of localhost may reach it instead of this node"
                );
            }
            // The machine has no IPv6.
            Err(_) => {}
        }
    }
    Ok(listener)
}

fn bind(address: SocketAddr, is_v6_only: bool) -> io::Result<TcpListener> {
    let socket = match address.ip() {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(_) => TcpSocket::new_v6()?,
    };
    if is_v6_only && address.is_ipv6() {
        SockRef::from(&socket).set_only_v6(true)?;
    }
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
        let port = in_use.local_addr().expect("it is bound").port();
        let bind = IpAddr::from([127, 0, 0, 1]).into();
        let config = ListenerConfig { bind, port, direct_port: None, http_port: Some(port), metrics_port: Some(0) };
        let faults = Listeners::bind(&config, None).err().expect("faults");
        let places: Vec<_> = faults.iter().map(|fault| fault.place.as_str()).collect();
        assert_eq!(places, ["--port", "--http-port"]);
        assert!(faults[0].to_string().contains(&port.to_string()));
    }
}
