//! Reads the state of the cluster from a node, by FOREBAY.SLOTS, CLUSTER SLOTS and INFO.

use std::collections::{BTreeMap, BTreeSet};

use super::node::NodeProcess;
use super::nodes::Cluster;
use crate::connection::Connection;
use crate::reply::Reply;

/// The number of slots.
pub const SLOTS: usize = 16384;

/// The reply to CLUSTER SLOTS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    pub ranges: Vec<Range>,
}

/// Consecutive slots with the same owner and replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    pub first: usize,
    pub last: usize,
    /// The host of the owner, and then the hosts of the replicas.
    pub hosts: Vec<String>,
}

impl View {
    /// Sends CLUSTER SLOTS. Returns `None` without a valid reply.
    pub fn ask(connection: &mut Connection) -> Option<Self> {
        Self::from_command(connection, &["CLUSTER", "SLOTS"])
    }

    fn from_command(connection: &mut Connection, command: &[&str]) -> Option<Self> {
        let raw = connection.call(command).ok()?;
        let reply = Reply::parse(&raw);
        let ranges: Option<Vec<Range>> = reply.items()?.iter().map(Range::read).collect();
        let mut ranges = ranges?;
        ranges.sort_by_key(|range| range.first);
        Some(Self { ranges })
    }

    /// Checks that `members` nodes own slots, and that every slot is on `copies` different nodes.
    /// The error describes the first difference.
    pub fn settled(&self, members: usize, copies: usize) -> Result<(), String> {
        let (mut next, mut lone) = (0, BTreeSet::new());
        for Range { first, last, hosts } in &self.ranges {
            if *first != next {
                return Err(format!("slot {next} has no owner"));
            }
            let different: BTreeSet<&String> = hosts.iter().collect();
            // One slot of each owner may be listed without its replicas. CLUSTER SLOTS begins with
            // these slots, because redis-py takes a node's role from the first range that names the
            // node. So redis-py sees every node as an owner.
            let is_lone = first == last && hosts.len() == 1 && lone.insert(&hosts[0]);
            if !is_lone && (different.len(), hosts.len()) != (copies, copies) {
                return Err(format!("slots {first} to {last} are on {hosts:?}, expected {copies} nodes"));
            }
            next = last + 1;
        }
        if next != SLOTS {
            return Err(format!("slot {next} has no owner"));
        }
        match self.shares().len() {
            owners if owners == members => Ok(()),
            owners => Err(format!("{owners} nodes own slots, expected {members}")),
        }
    }

    /// The number of slots that each host owns.
    pub fn shares(&self) -> BTreeMap<String, usize> {
        let mut shares = BTreeMap::new();
        for range in &self.ranges {
            if let Some(owner) = range.hosts.first() {
                *shares.entry(owner.clone()).or_default() += range.last + 1 - range.first;
            }
        }
        shares
    }

    /// The hosts of a slot's owner and replicas.
    pub fn hosts(&self, slot: usize) -> &[String] {
        let range = self.ranges.iter().find(|range| (range.first..=range.last).contains(&slot));
        range.map_or(&[], |range| &range.hosts)
    }
}

impl Range {
    fn read(reply: &Reply) -> Option<Self> {
        let [Reply::Integer(first), Reply::Integer(last), nodes @ ..] = reply.items()? else {
            return None;
        };
        let host = |node: &Reply| Some(String::from_utf8_lossy(node.items()?.first()?.text()?).into_owned());
        let hosts: Option<Vec<String>> = nodes.iter().map(host).collect();
        Some(Self { first: usize::try_from(*first).ok()?, last: usize::try_from(*last).ok()?, hosts: hosts? })
    }
}

impl NodeProcess {
    /// The node's view of the cluster with all replicas, or `None` without a valid reply. Earlier
    /// releases lack FOREBAY.SLOTS, and have the same list in CLUSTER SLOTS. With `placement
    /// together`, only their cluster port replies.
    pub fn view(&self) -> Option<View> {
        let ask = |address, command: &[&str]| View::from_command(&mut Connection::open(address).ok()?, command);
        ask(self.address(), &["FOREBAY.SLOTS"])
            .or_else(|| ask(self.address(), &["CLUSTER", "SLOTS"]))
            .or_else(|| ask(self.direct(), &["CLUSTER", "SLOTS"]))
    }

    /// The reason why the cluster is not settled: [`View::settled`] returns an error, or slots
    /// still move. `None` if the cluster is settled.
    pub(super) fn unsettled(&self, members: usize, copies: usize) -> Option<String> {
        let is_together = || self.info("cluster", "cluster_enabled").as_deref() == Some("0");
        let settled = self
            .view()
            .ok_or_else(|| "no valid reply to CLUSTER SLOTS".to_owned())
            .and_then(|view| view.settled(if is_together() { 1 } else { members }, copies));
        let settled =
            settled.and_then(|()| if self.has_no_moves() { Ok(()) } else { Err("slots still move".to_owned()) });
        settled.err().map(|why| format!("{self}: {why}"))
    }

    /// False also if the node does not reply.
    pub(super) fn has_no_moves(&self) -> bool {
        let info = Connection::open(self.address()).ok().and_then(|mut client| client.call(&["INFO", "cluster"]).ok());
        info.is_some_and(|info| String::from_utf8_lossy(&info).contains("cluster_settled:1"))
    }

    /// Returns a field of INFO.
    ///
    /// # Panics
    /// When the node does not reply.
    pub fn info(&self, section: &str, field: &str) -> Option<String> {
        self.connect().info(section, field)
    }

    /// Returns a number from `INFO forebay`.
    ///
    /// # Panics
    /// When the node does not reply, or `INFO forebay` has no such number.
    pub fn counter(&self, field: &str) -> u64 {
        let value = self.info("forebay", field).unwrap_or_else(|| panic!("{self} has no {field} in INFO forebay"));
        value.parse().unwrap_or_else(|_| panic!("{field} is {value}"))
    }

    /// The slot of a key.
    ///
    /// # Panics
    /// When the node does not reply.
    pub fn slot_of(&self, key: &str) -> usize {
        // With `placement together`, only the cluster port replies.
        let mut client = Connection::open(self.direct()).expect("the cluster port accepts connections");
        match client.command(&format!("CLUSTER KEYSLOT {key}")) {
            Reply::Integer(slot) => usize::try_from(slot).expect("a slot is a small number"),
            other => panic!("CLUSTER KEYSLOT {key}: {other}"),
        }
    }
}

impl Cluster {
    /// The indices in `names` of the keys that the node owns.
    ///
    /// # Panics
    /// When the node does not reply.
    pub fn owned_of(&self, owner: usize, names: &[String]) -> Vec<usize> {
        let node = &self.nodes[owner];
        let view = node.view().expect("a view");
        let host = node.host().to_string();
        let is_owned = |name: &String| view.hosts(node.slot_of(name)).first() == Some(&host);
        names.iter().enumerate().filter(|(_, name)| is_owned(name)).map(|(place, _)| place).collect()
    }

    /// The index of the node that owns a key.
    ///
    /// # Panics
    /// When no node owns the key, or a node does not reply.
    pub fn owner_of(&self, name: &str) -> usize {
        let owns = |node: &usize| !self.owned_of(*node, &[name.to_owned()]).is_empty();
        (0..self.nodes.len()).find(owns).unwrap_or_else(|| panic!("{name} has no owner"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: usize, last: usize, hosts: &[&str]) -> Range {
        Range { first, last, hosts: hosts.iter().map(|host| (*host).to_owned()).collect() }
    }

    #[test]
    fn a_view_is_settled_when_every_slot_has_its_replicas() {
        let two = |ranges: Vec<Range>| View { ranges }.settled(2, 2);
        assert_eq!(two(vec![range(0, 8000, &["a", "b"]), range(8001, 16383, &["b", "a"])]), Ok(()));
        assert!(two(vec![range(0, 8000, &["a", "b"]), range(8002, 16383, &["b", "a"])]).is_err(), "a gap");
        assert!(two(vec![range(0, 8000, &["a", "b"]), range(8001, 16382, &["b", "a"])]).is_err(), "the end is missing");
        assert!(two(vec![range(0, 8000, &["a", "b"]), range(8001, 16383, &["b"])]).is_err(), "a replica is missing");
        assert!(two(vec![range(0, 8000, &["a", "b"]), range(8001, 16383, &["b", "b"])]).is_err(), "one node twice");
        assert!(two(vec![range(0, 16383, &["a", "b"])]).is_err(), "one node owns nothing");
        let b = || range(2, 16383, &["b", "a"]);
        assert_eq!(two(vec![range(0, 0, &["a"]), range(1, 1, &["a", "b"]), b()]), Ok(()), "one slot without replicas");
        assert!(two(vec![range(0, 0, &["a"]), range(1, 1, &["a"]), b()]).is_err(), "two slots without replicas");
    }

    #[test]
    fn a_reply_to_cluster_slots_is_parsed() {
        let raw = b"*1\r\n*4\r\n:0\r\n:16383\r\n*4\r\n$1\r\na\r\n:6380\r\n$2\r\nid\r\n*0\r\n*3\r\n$1\r\nb\r\n:6380\r\n$2\r\nid\r\n";
        let Reply::Array(items) = Reply::parse(raw) else { panic!("an array") };
        assert_eq!(Range::read(&items[0]), Some(range(0, 16383, &["a", "b"])));
        assert_eq!(Range::read(&Reply::Integer(1)), None);
    }
}
