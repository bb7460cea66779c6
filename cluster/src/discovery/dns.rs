//! Finds nodes by a DNS name: SRV records with hosts and ports, or addresses of nodes that all have
//! the same peer port.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{
    ConnectionConfig, LookupIpStrategy, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts,
};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::RData;
use hickory_resolver::proto::rr::rdata::SRV;

use super::{Discovery, HINT, InvalidDiscovery};

/// How long a DNS server may take to answer before it is asked again.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// A DNS name that stands for the nodes of a cluster.
pub(super) struct DnsName {
    name: String,
    /// The peer port of all nodes, if the name has only addresses. SRV records have ports of their
    /// own.
    port: u16,
    resolver: TokioResolver,
}

/// Why a DNS name cannot be used to find nodes.
#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    #[error(
        "the system's DNS servers are unknown: {0}\n  hint: see /etc/resolv.conf, or give --dns-server ADDRESS:PORT"
    )]
    NoServers(NetError),
    #[error(
        "dns:{0} does not give the peer port of the nodes, and the default, --peer-port, is 0\n  hint: write dns:{0}:PORT"
    )]
    NoPort(String),
}

/// Parses `NAME` or `NAME:PORT`.
pub(super) fn parse(text: &str) -> Result<Discovery, InvalidDiscovery> {
    let invalid = |problem: String| InvalidDiscovery { problem, hint: HINT.to_owned() };
    let (name, port) = match text.rsplit_once(':') {
        None => (text, None),
        Some((name, digits)) => {
            let port = digits.parse().ok().filter(|port| *port > 0);
            (name, Some(port.ok_or_else(|| invalid(format!("`{digits}` is not a port")))?))
        }
    };
    let is_plain = |letter: char| letter.is_alphanumeric() || matches!(letter, '.' | '-' | '_');
    if !name.is_empty() && name.chars().all(is_plain) {
        Ok(Discovery::Dns { name: name.to_owned(), port })
    } else {
        Err(invalid(format!("`{name}` is not a DNS name")))
    }
}

impl DnsName {
    /// Look-ups will query `server`, or else the system's DNS servers.
    pub(super) fn new(name: &str, port: u16, server: Option<SocketAddr>) -> Result<DnsName, DnsError> {
        let has_ports = is_service(name);
        if port == 0 && !has_ports {
            return Err(DnsError::NoPort(name.to_owned()));
        }
        Ok(DnsName { name: name.to_owned(), port, resolver: resolver(server).map_err(DnsError::NoServers)? })
    }

    /// The peer ports, as `host:port`.
    pub(super) async fn look_up(&self) -> Result<Vec<String>, String> {
        let found =
            if is_service(&self.name) { self.services().await } else { self.hosts(&self.name, self.port).await };
        let addresses = found.map_err(|error| in_words(&error))?;
        Ok(addresses.iter().map(ToString::to_string).collect())
    }

    async fn services(&self) -> Result<Vec<SocketAddr>, NetError> {
        let lookup = self.resolver.srv_lookup(self.name.as_str()).await?;
        let services: Vec<SRV> = lookup.answers().iter().filter_map(|record| service(&record.data)).collect();
        // The names of the hosts are resolved by the same DNS servers, because the system's own
        // servers may not know them.
        let hosts = join_all(services.iter().map(|service| self.hosts_of(service))).await;
        let (found, failed): (Vec<_>, Vec<_>) = hosts.into_iter().partition(Result::is_ok);
        match (found.is_empty(), failed.into_iter().next()) {
            (true, Some(error)) => error,
            _ => Ok(found.into_iter().flatten().flatten().collect()),
        }
    }

    async fn hosts_of(&self, service: &SRV) -> Result<Vec<SocketAddr>, NetError> {
        self.hosts(&service.target.to_utf8(), service.port).await
    }

    async fn hosts(&self, name: &str, port: u16) -> Result<Vec<SocketAddr>, NetError> {
        let lookup = self.resolver.lookup_ip(name).await?;
        Ok(lookup.iter().map(|ip: IpAddr| SocketAddr::new(ip, port)).collect())
    }
}

/// True if the name has SRV records (RFC 2782).
fn is_service(name: &str) -> bool {
    name.starts_with('_')
}

fn service(data: &RData) -> Option<SRV> {
    match data {
        RData::SRV(service) => Some(service.clone()),
        _ => None,
    }
}

fn resolver(server: Option<SocketAddr>) -> Result<TokioResolver, NetError> {
    let mut builder = match server {
        None => TokioResolver::builder_tokio()?,
        Some(server) => {
            let mut builder = TokioResolver::builder_with_config(only(server), TokioRuntimeProvider::default());
            // A configured server is the only authority: the hosts file is ignored.
            builder.options_mut().use_hosts_file = ResolveHosts::Never;
            builder
        }
    };
    let options: &mut ResolverOpts = builder.options_mut();
    // `Source` keeps the last answer itself. A second cache would keep a "no such name" for as long
    // as its zone allows. Meanwhile a forming cluster would not find the nodes that it waits for.
    options.cache_size = 0;
    options.timeout = QUERY_TIMEOUT;
    options.attempts = 1;
    // A node listens on one address only, so the IPv6 addresses of a name are looked up only if the
    // name has no IPv4 address.
    options.ip_strategy = LookupIpStrategy::Ipv4thenIpv6;
    builder.build()
}

fn only(server: SocketAddr) -> ResolverConfig {
    let connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()];
    let connections = connections.map(|connection| {
        let mut connection = connection;
        connection.port = server.port();
        connection
    });
    let server = NameServerConfig::new(server.ip(), true, connections.to_vec());
    ResolverConfig::from_parts(None, Vec::new(), vec![server])
}

fn in_words(error: &NetError) -> String {
    match error {
        error if error.is_nx_domain() => "there is no such name".to_owned(),
        error if error.is_no_records_found() => {
            "the name has no A or AAAA records (or SRV records, if it begins with `_`)".to_owned()
        }
        NetError::Timeout | NetError::NoConnections => "the DNS server does not answer".to_owned(),
        error => error.to_string(),
    }
}
