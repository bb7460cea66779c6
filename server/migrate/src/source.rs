//! The shards of a running source.

use std::collections::BTreeMap;

use forebay_cluster::slot_of;

use super::address::ServerAddress;
use super::connection::Response;
use super::instance::Instance;
use super::{Outcome, refused};

/// A single server, or the primaries of a cluster.
pub(super) struct Shards {
    pub(super) addresses: Vec<ServerAddress>,
    pub(super) is_cluster: bool,
    /// By the first slot of each range: the index of its primary.
    ranges: BTreeMap<u16, usize>,
}

impl Shards {
    /// Asks any node for its cluster. The open port of Forebay counts as a single server.
    pub(super) fn discover(seed: &ServerAddress) -> Outcome<Shards> {
        let mut instance = Instance::open(seed)?;
        if instance.info.is_forebay() || instance.info.get("cluster_enabled") != Some("1") {
            return Ok(Shards { addresses: vec![seed.clone()], is_cluster: false, ranges: BTreeMap::new() });
        }
        let slots = instance.connection.call(&["CLUSTER", "SLOTS"])?;
        let primaries: Option<BTreeMap<_, _>> = slots.elements().iter().map(|range| primary(seed, range)).collect();
        let primaries = primaries.filter(|primaries| !primaries.is_empty());
        let mut shards = Shards { addresses: Vec::new(), is_cluster: true, ranges: BTreeMap::new() };
        for (first, address) in primaries.ok_or_else(|| instance.connection.unexpected("CLUSTER SLOTS", &slots))? {
            let known = shards.addresses.iter().position(|other| other.to_string() == address.to_string());
            shards.ranges.insert(first, known.unwrap_or(shards.addresses.len()));
            shards.addresses.extend(known.is_none().then_some(address));
        }
        Ok(shards)
    }

    pub(super) fn open(&self) -> Outcome<Vec<Instance>> {
        self.addresses.iter().map(Instance::open).collect()
    }

    /// The index of the shard that owns a key.
    pub(super) fn owner_of(&self, key: &[u8]) -> usize {
        self.ranges.range(..=slot_of(key)).next_back().map_or(0, |(_, shard)| *shard)
    }

    /// A key that moves to a shard whose scan has passed is not copied. So a change is an error.
    pub(super) fn check_unchanged(&self, seed: &ServerAddress) -> Outcome {
        let layout = |shards: &Shards| -> Vec<_> {
            shards.ranges.iter().map(|(first, shard)| (*first, shards.addresses[*shard].to_string())).collect()
        };
        if !self.is_cluster || layout(self) == layout(&Shards::discover(seed)?) {
            return Ok(());
        }
        let problem = "slots of the source have moved to another node, so keys may be missing";
        Err(refused(problem, "run the import again, with --prune"))
    }
}

/// The first slot and the primary of an element of CLUSTER SLOTS.
fn primary(seed: &ServerAddress, range: &Response) -> Option<(u16, ServerAddress)> {
    let [first, _last, node, ..] = range.elements() else { return None };
    let [host, port, ..] = node.elements() else { return None };
    Some((first.text().parse().ok()?, seed.of_node(&host.text(), port.text().parse().ok()?)))
}
