//! The listening sockets of a node. `App::start` binds them first, so that a port in use is
//! reported before the node joins a cluster.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use forebay_cluster::Listener;
use forebay_origin::Diagnostic;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket};
use tracing::warn;

use crate::app::config::{Bind, Config};

/// The most connections that the system keeps for each listener until the node accepts them. The
/// system may allow fewer (`net.core.somaxconn`).
const BACKLOG: u32 = 4096;

/// The distance between the values of `--port-offset` that an error suggests, and the number of
/// values that are tried. A step of 1 would move the open port onto another node's cluster port.
const OFFSET_STEP: u16 = 10;
const OFFSETS_TRIED: u16 = 20;

const PEER_FLAG: &str = "--peer-port";
const POSTGRES_FLAG: &str = "--postgres-port";

/// The listening sockets of a node.
pub struct Listeners {
    /// RESP for any client. Requests for keys of other nodes are forwarded.
    pub open: Listener,
    /// RESP for cluster-aware clients. Requests for keys of other nodes get a `MOVED` error.
    pub direct: Option<Listener>,
    pub http: Option<Listener>,
    pub metrics: Option<Listener>,
    pub postgres: Option<Listener>,
    /// For other nodes: requests, replication and Raft.
    pub cluster: Option<ClusterListeners>,
}

/// The listening sockets of a sidecar.
pub(super) struct SidecarListeners {
    pub(super) postgres: Listener,
    pub(super) http: Option<Listener>,
    pub(super) metrics: Option<Listener>,
}

/// The listening sockets for other nodes.
pub struct ClusterListeners {
    pub peer: Listener,
    pub raft: Listener,
}

/// A port that cannot be opened.
struct Failure {
    flag: &'static str,
    address: SocketAddr,
    error: io::Error,
}

impl Listeners {
    /// Binds all sockets. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Returns one error for all ports in use, and one for each other port that cannot be opened.
    pub fn bind(config: &Config) -> Result<Listeners, Vec<Diagnostic>> {
        let [open, direct, http, metrics, postgres, peer, raft] = listen_on_all(config)?;
        let cluster = peer.zip(raft).map(|(peer, raft)| ClusterListeners { peer, raft });
        Ok(Listeners { open: open.ok_or_else(Vec::new)?, direct, http, metrics, postgres, cluster })
    }
}

impl SidecarListeners {
    /// As [`Listeners::bind`].
    pub(super) fn bind(config: &Config) -> Result<SidecarListeners, Vec<Diagnostic>> {
        let [_, _, http, metrics, postgres, ..] = listen_on_all(config)?;
        Ok(SidecarListeners { postgres: postgres.ok_or_else(Vec::new)?, http, metrics })
    }
}

fn listen_on_all(config: &Config) -> Result<[Option<Listener>; 7], Vec<Diagnostic>> {
    let mut failures = Vec::new();
    let listeners = ports(config).map(|(flag, port)| {
        let of_postgres = config.postgres.as_ref().filter(|_| flag == POSTGRES_FLAG).map(|postgres| &postgres.bind);
        listen(flag, of_postgres.unwrap_or(&config.listeners.bind), port?)
            .map_err(|failure| failures.push(failure))
            .ok()
    });
    if failures.is_empty() {
        return Ok(listeners);
    }
    let (in_use, others): (Vec<_>, Vec<_>) =
        failures.into_iter().partition(|failure| failure.error.kind() == io::ErrorKind::AddrInUse);
    Err(diagnostic_of_ports_in_use(&in_use, config).into_iter().chain(others.iter().map(diagnostic)).collect())
}

fn ports(config: &Config) -> [(&'static str, Option<u16>); 7] {
    let is_sidecar = config.postgres.as_ref().is_some_and(|postgres| !postgres.cache.is_empty());
    let (listeners, cluster) = (&config.listeners, config.role.member().filter(|_| !is_sidecar));
    [
        ("--port", (!is_sidecar).then_some(listeners.port)),
        ("--direct-port", listeners.direct_port.filter(|_| !is_sidecar)),
        ("--http-port", listeners.http_port),
        ("--metrics-port", listeners.metrics_port),
        (POSTGRES_FLAG, config.postgres.as_ref().map(|postgres| postgres.port)),
        (PEER_FLAG, cluster.map(|cluster| cluster.peer_port)),
        ("--raft-port", cluster.map(|cluster| cluster.raft_port)),
    ]
}

/// Opens a port on all addresses. With port 0, the system chooses it for the main address.
fn listen(flag: &'static str, addresses: &Bind, port: u16) -> Result<Listener, Failure> {
    if let Some(listener) = Listener::simulated(port) {
        return Ok(listener);
    }
    // Alone, `::` also stands for all IPv4 addresses. Beside one of them, it must leave them free.
    let is_v6_only = addresses.addresses().iter().any(|address| address.ip.is_ipv4());
    let main = SocketAddr::new(addresses.main(), port);
    let mut listener =
        Listener::from(bind(main, is_v6_only).map_err(|error| Failure { flag, address: main, error })?);
    for other in &addresses.addresses()[1..] {
        let address = SocketAddr::new(other.ip, listener.port());
        match bind(address, is_v6_only) {
            Ok(socket) => listener.add(socket),
            Err(error) if !other.is_optional => return Err(Failure { flag, address, error }),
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
    // With `SO_REUSEADDR`, macOS lets 127.0.0.1 and 0.0.0.0 have the same port. The node would take
    // the local clients of a running Redis, or lose its own, without an error.
    if cfg!(target_os = "macos")
        && let Err(error) = bound_socket(overlapping(address), is_v6_only)
        && error.kind() == io::ErrorKind::AddrInUse
    {
        return Err(error);
    }
    bound_socket(address, is_v6_only)?.listen(BACKLOG)
}

/// The wildcard address for a specific one, and the loopback address for the wildcard.
fn overlapping(address: SocketAddr) -> SocketAddr {
    let ip: IpAddr = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    SocketAddr::new(ip, address.port())
}

fn bound_socket(address: SocketAddr, is_v6_only: bool) -> io::Result<TcpSocket> {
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
    Ok(socket)
}

fn diagnostic_of_ports_in_use(in_use: &[Failure], config: &Config) -> Option<Diagnostic> {
    let first = in_use.first()?;
    let offset = free_offset(config).map_or_else(|| "NUMBER".to_owned(), |offset| offset.to_string());
    let mut hint = format!("move all ports with --port-offset {offset}");
    if in_use.len() == 1 {
        hint = format!("set {} to another port, or {hint}", first.flag);
        return Some(Diagnostic::unplaced(first.flag, format!("{} is in use", first.address), hint));
    }
    if let Some(Failure { address, .. }) = in_use.iter().find(|failure| failure.flag == PEER_FLAG) {
        let node =
            if address.ip().is_unspecified() { format!("localhost:{}", address.port()) } else { address.to_string() };
        hint += &format!("; to join a node that runs here, use its flags and add --join {node}");
    }
    let ports: Vec<String> = in_use.iter().map(|it| format!("{} {}", it.flag, it.address.port())).collect();
    Some(Diagnostic::unplaced(first.address.ip().to_string(), format!("ports are in use: {}", ports.join(", ")), hint))
}

/// A value of `--port-offset` with which all ports are free now.
fn free_offset(config: &Config) -> Option<u16> {
    let is_free = |port| bind(SocketAddr::new(config.listeners.bind.main(), port), false).is_ok();
    let fixed: Vec<u16> = ports(config).into_iter().filter_map(|(_, port)| port).filter(|port| *port > 0).collect();
    let fits = |step: &u16| fixed.iter().all(|port| port.checked_add(*step).is_some_and(is_free));
    (1..=OFFSETS_TRIED).map(|tried| tried * OFFSET_STEP).find(fits)?.checked_add(config.port_offset)
}

fn diagnostic(Failure { flag, address, error }: &Failure) -> Diagnostic {
    let hint = match error.kind() {
        io::ErrorKind::AddrNotAvailable => "no interface of this machine has that address: see --bind".to_owned(),
        io::ErrorKind::PermissionDenied => {
            "the system allows only privileged users to open ports below 1024".to_owned()
        }
        _ => String::new(),
    };
    Diagnostic::unplaced(*flag, format!("{address} cannot be opened: {error}"), hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_is_in_use_if_an_overlapping_address_has_it() {
        for ip in [Ipv4Addr::LOCALHOST, Ipv4Addr::UNSPECIFIED] {
            let first = bind(SocketAddr::from((ip, 0)), false).unwrap();
            let second = bind(overlapping(first.local_addr().unwrap()), false);
            assert_eq!(second.unwrap_err().kind(), io::ErrorKind::AddrInUse, "beside {ip}");
        }
    }
}
