//! Gives nodes their addresses, and cuts the links between them.
//!
//! Every address of 127.0.0.0/8 can be bound on the loopback interface. So each node has its own
//! address, and all nodes use the same port numbers. These numbers are below the range from which
//! the kernel takes ports for outgoing connections, so no such connection occupies a port while its
//! node restarts.
//!
//! For partitions, each node gets a network namespace with an address on a bridge. An nftables set
//! in each namespace lists the senders whose packets this node does not receive. The clients are
//! outside the namespaces and always reach all nodes. Only root can create namespaces.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};

use super::node::PORTS;
use crate::server::without_settings;

/// The most nodes in a network.
const MAX_NODES: u8 = 99;

/// The last byte of an address that no node has. On the loopback interface, the test binds a port
/// of this address, so that no other test takes the same network. With namespaces, the bridge has
/// this address.
const RESERVED_HOST: u8 = 254;

/// The kind of network of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NetworkKind {
    /// The loopback interface: fast and without special rights, but only a
    /// [`LinkProxy`](super::link_proxy::LinkProxy) can cut its links.
    #[default]
    Loopback,
    /// A namespace for each node. Needs root.
    Namespaces,
}

/// The private network of one cluster.
pub enum Network {
    Loopback { prefix: [u8; 3], _held: TcpListener },
    Namespaces(Namespaces),
}

impl Network {
    /// Reserves a free network.
    ///
    /// # Panics
    /// When no network is free. With [`NetworkKind::Namespaces`], also when the test does not run
    /// as root, or when iproute2 is missing.
    pub fn take(kind: NetworkKind) -> Self {
        match kind {
            NetworkKind::Loopback => Self::loopback(),
            NetworkKind::Namespaces => Self::Namespaces(Namespaces::make()),
        }
    }

    fn loopback() -> Self {
        assert_eq!(std::env::consts::OS, "linux", "a test cluster needs Linux, for all addresses of 127.0.0.0/8");
        let free = candidates().map(|[b, c]| [127, b | 1, c]).find_map(|prefix| {
            let [a, b, c] = prefix;
            let held = TcpListener::bind((Ipv4Addr::new(a, b, c, RESERVED_HOST), PORTS.resp)).ok()?;
            Some(Self::Loopback { prefix, _held: held })
        });
        free.unwrap_or_else(|| panic!("no loopback network is free: is port {} bound to all addresses?", PORTS.resp))
    }

    /// The address of a node. Nodes are counted from 0.
    pub fn address(&self, node: usize) -> Ipv4Addr {
        let host = u8::try_from(node + 1).ok().filter(|host| *host <= MAX_NODES).expect("few nodes");
        let [a, b, c] = match self {
            Self::Loopback { prefix, .. } => *prefix,
            Self::Namespaces(namespaces) => namespaces.prefix,
        };
        Ipv4Addr::new(a, b, c, host)
    }

    /// True if the addresses are on the loopback interface, where a node starts without
    /// `--insecure`.
    pub fn is_loopback(&self) -> bool {
        matches!(self, Self::Loopback { .. })
    }

    /// Creates the command that runs `program` in the node's network.
    pub fn command(&mut self, node: usize, program: &std::path::Path) -> Command {
        match self {
            Self::Loopback { .. } => without_settings(program),
            Self::Namespaces(namespaces) => {
                namespaces.add(node);
                // `ip netns exec` is replaced by the program, so the child's pid is that of the
                // program.
                let mut command = without_settings("ip");
                command.args(["netns", "exec", &namespaces.name(node)]).arg(program);
                command
            }
        }
    }

    /// Drops all packets between the nodes in `these` and the nodes in `those`, in both directions.
    ///
    /// # Panics
    /// On the loopback interface.
    pub fn cut(&self, these: &[usize], those: &[usize]) {
        self.cut_one_way(these, those);
        self.cut_one_way(those, these);
    }

    /// Drops all packets from the nodes in `from` to the nodes in `to`.
    ///
    /// # Panics
    /// On the loopback interface.
    pub fn cut_one_way(&self, from: &[usize], to: &[usize]) {
        let Self::Namespaces(namespaces) = self else {
            panic!("links of the loopback interface cannot be cut");
        };
        let senders: Vec<String> = from.iter().map(|node| self.address(*node).to_string()).collect();
        for node in to {
            namespaces.nft(*node, &format!("add element ip cut senders {{ {} }}", senders.join(", ")));
        }
    }

    /// Restores all links.
    pub fn heal(&self) {
        if let Self::Namespaces(namespaces) = self {
            namespaces.made.iter().for_each(|node| namespaces.nft(*node, "flush set ip cut senders"));
        }
    }
}

/// Values to try for the second and third byte of the network's addresses. Tests that run at the
/// same time begin with different values.
fn candidates() -> impl Iterator<Item = [u8; 2]> {
    static TAKEN: AtomicU8 = AtomicU8::new(0);
    let process = std::process::id();
    let first = process.wrapping_mul(31).wrapping_add(u32::from(TAKEN.fetch_add(1, Ordering::Relaxed)) * 7);
    (0..u32::from(u16::MAX)).map(move |n| {
        let [.., b, c] = first.wrapping_add(n).to_be_bytes();
        [b, c]
    })
}

/// One bridge, and a namespace for each node. They are removed on drop.
pub struct Namespaces {
    /// The beginning of the names of all interfaces and namespaces. It is short, because names of
    /// interfaces have at most 15 characters.
    name: String,
    prefix: [u8; 3],
    made: Vec<usize>,
}

impl Namespaces {
    fn make() -> Self {
        let namespaces = candidates().find_map(|[b, c]| {
            // 198.18.0.0/15 is reserved for benchmarks (RFC 2544), so no real host uses it.
            let prefix = [198, 18 | (b & 1), c];
            let name = format!("fb{:02x}{:02x}", prefix[1], prefix[2]);
            ip_quietly(&["link", "add", &name, "type", "bridge"]).ok()?;
            Some(Self { name, prefix, made: Vec::new() })
        });
        let namespaces = namespaces.unwrap_or_else(|| {
            let refusal = ip_quietly(&["link", "add", "fbprobe", "type", "bridge"]);
            panic!(
                "no bridge can be made; the test needs root, and iproute2 from redis-tests/scripts/setup cluster: {refusal:?}"
            )
        });
        let [a, b, c] = namespaces.prefix;
        ip(&["addr", "add", &format!("{a}.{b}.{c}.{RESERVED_HOST}/24"), "dev", &namespaces.name]);
        ip(&["link", "set", &namespaces.name, "up"]);
        namespaces
    }

    fn name(&self, node: usize) -> String {
        format!("{}n{}", self.name, node + 1)
    }

    fn add(&mut self, node: usize) {
        if self.made.contains(&node) {
            return;
        }
        self.made.push(node);
        let (name, inside) = (self.name(node), format!("{}i{}", self.name, node + 1));
        let [a, b, c] = self.prefix;
        ip(&["netns", "add", &name]);
        ip(&["link", "add", &name, "type", "veth", "peer", "name", &inside, "netns", &name]);
        ip(&["link", "set", &name, "master", &self.name, "up"]);
        ip(&["-n", &name, "addr", "add", &format!("{a}.{b}.{c}.{}/24", node + 1), "dev", &inside]);
        ip(&["-n", &name, "link", "set", &inside, "up"]);
        ip(&["-n", &name, "link", "set", "lo", "up"]);
        self.nft(node, "add table ip cut");
        self.nft(node, "add set ip cut senders { type ipv4_addr; }");
        self.nft(node, "add chain ip cut input { type filter hook input priority 0; }");
        self.nft(node, "add rule ip cut input ip saddr @senders drop");
    }

    fn nft(&self, node: usize, rule: &str) {
        ip(&["netns", "exec", &self.name(node), "nft", rule]);
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for node in &self.made {
            // Deleting the namespace also deletes the interface in it.
            let _ = ip_quietly(&["netns", "delete", &self.name(*node)]);
            let _ = ip_quietly(&["link", "delete", &self.name(*node)]);
        }
        let _ = ip_quietly(&["link", "delete", &self.name]);
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Network({})", self.address(0))
    }
}

/// Runs `ip`.
///
/// # Panics
/// When it fails.
fn ip(args: &[&str]) {
    ip_quietly(args).unwrap_or_else(|words| panic!("ip {}: {words}", args.join(" ")));
}

fn ip_quietly(args: &[&str]) -> Result<(), String> {
    let output = Command::new("ip").args(args).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("{error}; run redis-tests/scripts/setup cluster"))?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()) }
}

/// The socket address of a port.
pub fn socket(address: Ipv4Addr, port: u16) -> SocketAddr {
    SocketAddr::from((address, port))
}
