//! Finds the first nodes to contact: from a fixed list, and from a source such as the DNS. The
//! source is queried repeatedly, because the nodes behind it come and go.

#[cfg(feature = "cloudmap")]
mod cloud_map;
mod dns;
mod source;

use std::collections::HashSet;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

#[cfg(feature = "cloudmap")]
use self::cloud_map::CloudMap;
pub use self::dns::DnsError as DiscoveryError;
use self::dns::DnsName;
use self::source::{Lookup, Source};

/// A source of node addresses: the value of `--discover`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// A DNS name. If it begins with `_`, it has SRV records (RFC 2782). Otherwise it has the
    /// addresses of the nodes. Their peer port is `port`, or by default that of the querying node.
    Dns { name: String, port: Option<u16> },
    /// An AWS Cloud Map service. Instances without a port have the same peer port as the querying
    /// node.
    #[cfg(feature = "cloudmap")]
    CloudMap { namespace: String, service: String },
}

const HINT: &str = "write dns:NAME or dns:NAME:PEER_PORT, such as dns:forebay.internal or dns:_peer._tcp.forebay.internal, or \
                    cloudmap:NAMESPACE/SERVICE";

/// Why a text is not a valid source.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub struct InvalidDiscovery {
    pub problem: String,
    pub hint: String,
}

impl FromStr for Discovery {
    type Err = InvalidDiscovery;

    fn from_str(text: &str) -> Result<Discovery, InvalidDiscovery> {
        match text.split_once(':') {
            Some(("dns", name)) => dns::parse(name),
            Some(("cloudmap", path)) => cloud_map(path),
            _ => Err(InvalidDiscovery { problem: format!("`{text}` is not a source of nodes"), hint: HINT.to_owned() }),
        }
    }
}

impl fmt::Display for Discovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Discovery::Dns { name, port: None } => write!(f, "dns:{name}"),
            Discovery::Dns { name, port: Some(port) } => write!(f, "dns:{name}:{port}"),
            #[cfg(feature = "cloudmap")]
            Discovery::CloudMap { namespace, service } => write!(f, "cloudmap:{namespace}/{service}"),
        }
    }
}

#[cfg(feature = "cloudmap")]
fn cloud_map(path: &str) -> Result<Discovery, InvalidDiscovery> {
    match path.split('/').collect::<Vec<_>>()[..] {
        [namespace, service] if !namespace.is_empty() && !service.is_empty() => {
            Ok(Discovery::CloudMap { namespace: namespace.to_owned(), service: service.to_owned() })
        }
        _ => Err(InvalidDiscovery {
            problem: format!("`{path}` is not a service of AWS Cloud Map"),
            hint: "write cloudmap:NAMESPACE/SERVICE".to_owned(),
        }),
    }
}

#[cfg(not(feature = "cloudmap"))]
fn cloud_map(_path: &str) -> Result<Discovery, InvalidDiscovery> {
    Err(InvalidDiscovery {
        problem: "this build does not support AWS Cloud Map".to_owned(),
        hint: "build with `cargo build --release --features cloudmap`, or use the container image, which includes it"
            .to_owned(),
    })
}

/// The first nodes to contact: the nodes of a fixed list, and the nodes that a source returns.
#[derive(Debug)]
pub struct Seeds {
    /// Peer ports, as `host:port`.
    fixed: Vec<String>,
    source: Option<Source>,
}

impl Seeds {
    /// `fixed` lists peer ports, as `host:port`; `discovery` is the source of further ones.
    /// `peer_port` is this node's own, and the default for nodes that the source returns without a
    /// port. `dns_server` is queried instead of the system's DNS servers.
    ///
    /// # Errors
    /// When no DNS server is known, or when neither `discovery` nor `peer_port` gives the port of
    /// the nodes behind a DNS name.
    pub fn new(
        fixed: Vec<String>,
        discovery: Option<&Discovery>,
        peer_port: u16,
        dns_server: Option<SocketAddr>,
    ) -> Result<Seeds, DiscoveryError> {
        let lookup = match discovery {
            None => return Ok(Seeds::from(fixed)),
            Some(Discovery::Dns { name, port }) => {
                Lookup::Dns(Box::new(DnsName::new(name, port.unwrap_or(peer_port), dns_server)?))
            }
            #[cfg(feature = "cloudmap")]
            Some(Discovery::CloudMap { namespace, service }) => {
                Lookup::CloudMap(CloudMap::new(namespace, service, peer_port))
            }
        };
        let source = discovery.map(|discovery| Source::new(discovery.to_string(), lookup));
        Ok(Seeds { fixed, source })
    }

    /// True if there are no seeds and never will be.
    pub fn is_none(&self) -> bool {
        self.fixed.is_empty() && self.source.is_none()
    }

    /// True if `--join` names the address.
    pub fn is_fixed(&self, address: &str) -> bool {
        self.fixed.iter().any(|fixed| fixed == address)
    }

    /// The present peer ports, as `host:port`. If the source does not answer, its last answer is
    /// used.
    pub async fn addresses(&self) -> Vec<String> {
        let mut addresses = self.fixed.clone();
        if let Some(source) = &self.source {
            addresses.extend(source.addresses().await);
            addresses.sort();
            addresses.dedup();
        }
        addresses
    }

    /// Why the last query of the source failed, if it did.
    pub fn problem(&self) -> Option<String> {
        self.source.as_ref()?.problem()
    }
}

impl From<Vec<String>> for Seeds {
    /// Removes duplicates.
    fn from(mut fixed: Vec<String>) -> Seeds {
        let mut known = HashSet::new();
        fixed.retain(|seed| known.insert(seed.clone()));
        Seeds { fixed, source: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_formatted_as_it_is_written() {
        for text in ["dns:forebay.internal", "dns:forebay.internal:9001", "dns:_peer._tcp.forebay.internal"] {
            assert_eq!(text.parse::<Discovery>().map(|discovery| discovery.to_string()), Ok(text.to_owned()));
        }
        let dns = |name: &str, port| Discovery::Dns { name: name.to_owned(), port };
        assert_eq!("dns:forebay.internal:9001".parse(), Ok(dns("forebay.internal", Some(9001))));
        assert_eq!("dns:forebay".parse(), Ok(dns("forebay", None)));
    }

    /// A node counts how many of its seeds are other nodes, so each must be listed once.
    #[tokio::test]
    async fn duplicate_seeds_are_removed() {
        let listed = ["b:1", "a:1", "b:1"].map(str::to_owned).to_vec();
        assert_eq!(Seeds::from(listed).addresses().await, ["b:1", "a:1"]);
    }

    #[cfg(feature = "cloudmap")]
    #[test]
    fn a_service_of_cloud_map_has_a_namespace() {
        let shop = Discovery::CloudMap { namespace: "shop".to_owned(), service: "forebay".to_owned() };
        assert_eq!("cloudmap:shop/forebay".parse(), Ok(shop.clone()));
        assert_eq!(shop.to_string(), "cloudmap:shop/forebay");
        for wrong in ["cloudmap:", "cloudmap:shop", "cloudmap:shop/", "cloudmap:/forebay", "cloudmap:a/b/c"] {
            assert!(wrong.parse::<Discovery>().is_err(), "{wrong}");
        }
    }

    #[cfg(not(feature = "cloudmap"))]
    #[test]
    fn without_the_feature_the_error_names_it() {
        let invalid = "cloudmap:shop/forebay".parse::<Discovery>().expect_err("the feature is off");
        assert!(invalid.hint.contains("--features cloudmap"), "{invalid:?}");
    }

    #[test]
    fn an_invalid_source_is_refused_with_a_hint() {
        let wrong =
            ["", "forebay", "dns", "dns:", "dns::8001", "dns:a:x", "dns:a:0", "dns:two words", "dns:a/b", "etcd:a"];
        for text in wrong {
            let invalid = text.parse::<Discovery>().expect_err(text);
            assert!(invalid.hint.contains("dns:NAME"), "{text}: {invalid:?}");
        }
    }
}
