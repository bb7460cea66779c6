//! Checks that all replicas of a slot are equal, by the digests that the nodes keep and by reading
//! keys at every replica.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::node::NodeProcess;
use crate::cluster::nodes::Cluster;
use crate::cluster::view::View;
use crate::connection::Connection;
use crate::process::eventually;
use crate::reply::Reply;

impl Cluster {
    /// Waits until the owner and all replicas agree on the digest of every slot and on the value of
    /// each of `keys`.
    ///
    /// # Panics
    /// When they still differ after `limit`. The message has the number of differences and the
    /// first one.
    pub fn await_equal_replicas(&self, keys: &[String], limit: Duration) {
        let mut differences = Vec::new();
        let are_equal = eventually(limit, || {
            differences = self.differing_digests();
            differences.extend(keys.iter().filter_map(|key| self.difference_at(key)));
            differences.is_empty()
        });
        assert!(are_equal, "replicas differ at {} places, first: {}", differences.len(), differences[0]);
    }

    fn differing_digests(&self) -> Vec<String> {
        let view = self.any_view();
        let digests: BTreeMap<String, BTreeMap<usize, String>> =
            self.running().map(|node| (node.host().to_string(), node.digests())).collect();
        let differs = |first: usize, hosts: &[String]| {
            let reported: Vec<Option<&String>> = hosts.iter().map(|host| digests.get(host)?.get(&first)).collect();
            let is_equal = reported.windows(2).all(|pair| pair[0] == pair[1]);
            (!is_equal).then(|| format!("slot {first} at {hosts:?}: {reported:?}"))
        };
        let slots = view.ranges.iter().flat_map(|range| (range.first..=range.last).map(|slot| (slot, &range.hosts)));
        slots.filter_map(|(slot, hosts)| differs(slot, hosts)).collect()
    }

    fn difference_at(&self, key: &str) -> Option<String> {
        let slot = self.running().next()?.slot_of(key);
        let view = self.any_view();
        let hosts = view.hosts(slot);
        let nodes = self.running().filter(|node| hosts.contains(&node.host().to_string()));
        let values: Vec<(String, Reply)> = nodes.map(|node| (node.host().to_string(), node.own_value(key))).collect();
        let is_equal = values.windows(2).all(|pair| pair[0].1 == pair[1].1);
        (!is_equal).then(|| format!("{key} in slot {slot}: {values:?}"))
    }

    fn any_view(&self) -> View {
        self.running().find_map(NodeProcess::view).expect("a node replies to CLUSTER SLOTS")
    }
}

impl NodeProcess {
    /// Reads a key from the node's own data, as owner or as replica.
    fn own_value(&self, key: &str) -> Reply {
        let mut direct = Connection::open(self.direct()).unwrap_or_else(|error| panic!("{self}: {error}"));
        assert_eq!(direct.command("READONLY"), Reply::Simple(b"OK".to_vec()));
        direct.command(&format!("GET {key}"))
    }

    /// The digests of all non-empty slots that the node stores.
    fn digests(&self) -> BTreeMap<usize, String> {
        let reply = self.connect().command("FOREBAY.DIGEST");
        let reported = reply.items().unwrap_or_else(|| panic!("FOREBAY.DIGEST at {self}: {reply}"));
        reported
            .iter()
            .map(|slot| slot_digest(slot).unwrap_or_else(|| panic!("FOREBAY.DIGEST at {self}: {slot}")))
            .collect()
    }
}

fn slot_digest(reply: &Reply) -> Option<(usize, String)> {
    let [Reply::Integer(slot), digest, ..] = reply.items()? else {
        return None;
    };
    Some((usize::try_from(*slot).ok()?, String::from_utf8_lossy(digest.text()?).into_owned()))
}
