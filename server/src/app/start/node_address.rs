//! The node's identity and address, from the configuration, the data directory, the machine and
//! ECS.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use forebay_cluster::NodeId;
use tracing::{info, warn};

use super::data_dir;
use super::data_dir::DataDirError;
use crate::app::config::{Config, IdentityConfig};
use crate::base::ecs;

/// A node's identity, address and zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    pub id: NodeId,
    /// The host name or address that clients and other nodes use.
    pub host: String,
    pub zone: Option<String>,
}

impl NodeAddress {
    /// Finds the identity and address. Configured values have priority. If a node has a data
    /// directory, it stores its identity there on its first start. Later it uses that identity
    /// again, because the Raft log in the directory belongs to that identity. A new identity comes
    /// from the ECS task, so that it stays the same if the task's container restarts with an empty
    /// disk. Without ECS, a new identity is random.
    ///
    /// # Errors
    /// When the data directory cannot be used, or belongs to another node.
    pub async fn find(config: &Config) -> Result<NodeAddress, DataDirError> {
        let task = task(config).await;
        let IdentityConfig { data_dir, node_id, advertise, zone } = &config.identity;
        let new = || task.as_ref().map_or_else(|| NodeId::from_bytes(rand::random()), |task| task.node_id.clone());
        let id = match (node_id, data_dir) {
            (Some(id), None) => id.clone(),
            (given, Some(directory)) => data_dir::node_id(directory, given.as_ref(), new)?,
            (None, None) => new(),
        };
        let address = task.as_ref().and_then(|task| task.address);
        let host = advertise.clone().unwrap_or_else(|| host(config.listeners.bind.main(), address));
        let zone = zone.clone().or_else(|| task.and_then(|task| task.zone));
        Ok(NodeAddress { id, host, zone })
    }
}

/// The ECS task that this process runs in, if ECS answers.
async fn task(config: &Config) -> Option<ecs::EcsTask> {
    let endpoint = config.ecs_metadata.as_ref()?;
    match ecs::EcsTask::ask(endpoint).await {
        Ok(task) => {
            info!(zone = task.zone, address = task.address.map(|address| address.to_string()), "this is an ECS task");
            Some(task)
        }
        Err(error) => {
            warn!("cannot read this task's metadata from ECS, going on without it: {endpoint}: {error}");
            None
        }
    }
}

/// The address that other nodes use. Usually this is the address that the node listens on. If it
/// listens on all addresses, this is the address of its ECS task (`task`). Without ECS, it is the
/// address from which the machine connects to others.
fn host(bind: IpAddr, task: Option<Ipv4Addr>) -> String {
    let address = match (bind.is_unspecified(), task) {
        (false, _) => Ok(bind),
        (true, Some(address)) => Ok(IpAddr::V4(address)),
        (true, None) => outgoing(bind),
    };
    let address = address.unwrap_or_else(|error| {
        warn!("cannot find this machine's address ({error}), so other nodes cannot connect to it: set --advertise");
        bind
    });
    address.to_string()
}

/// The address from which this machine connects to others. No packet is sent: the system only
/// chooses the source address.
fn outgoing(bind: IpAddr) -> io::Result<IpAddr> {
    /// Reserved addresses (RFC 5737, RFC 3849). Like most others, they are behind the default
    /// route.
    const REMOTE: (Ipv4Addr, Ipv6Addr) = (Ipv4Addr::new(192, 0, 2, 1), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));
    let remote = match bind {
        IpAddr::V4(_) => IpAddr::V4(REMOTE.0),
        IpAddr::V6(_) => IpAddr::V6(REMOTE.1),
    };
    let socket = UdpSocket::bind(SocketAddr::new(bind, 0))?;
    socket.connect(SocketAddr::new(remote, 9))?;
    Ok(socket.local_addr()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advertised_address_is_that_of_the_listeners_unless_they_use_all_addresses() {
        let address = |text: &str| text.parse::<IpAddr>().expect("an address");
        let task = Some(Ipv4Addr::new(10, 0, 0, 108));
        assert_eq!(host(address("127.0.0.3"), task), "127.0.0.3");
        assert_eq!(host(address("0.0.0.0"), task), "10.0.0.108");
        assert_eq!(host(address("::"), task), "10.0.0.108");
        // A machine without a network has no address to find.
        if let Ok(own) = outgoing(address("0.0.0.0")) {
            assert!(!own.is_unspecified());
            assert_eq!(host(address("0.0.0.0"), None), own.to_string());
        }
    }
}
