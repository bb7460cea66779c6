//! Sessions that read keys and record the versions of each key in order.
//!
//! Half of them connect to any node. The others are cluster clients that connect to the owners, so
//! they keep reading from an owner that is cut off from the other nodes.

use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};

use super::truth::{Truth, Version};
use crate::connection::{Connection, ReplyError, encode};
use crate::reply::Reply;

/// Time limit for a reply. A later reply is not recorded.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The pause after a failed read.
pub(super) const REST: Duration = Duration::from_millis(5);

/// One in this many reads uses the hot key, which has the id 1. As many use one of the first
/// [`WARM`] keys, and the rest use any key.
const HOT: u32 = 3;

/// The number of keys that are read often. Most sessions have read them before an owner dies, so
/// they notice if the next owner returns an older version.
pub const WARM: u32 = 20;

/// The name of each group, and the index of its table in [`TABLES`](super::truth::TABLES).
pub const GROUPS: [(&str, usize); 5] = [("item", 0), ("row", 0), ("note", 1), ("item_now", 0), ("note_now", 1)];

/// The number of groups at the start of [`GROUPS`] that these sessions read. The others have
/// `reads = "current"`.
pub const CACHED: usize = 3;

/// One of this many sessions is a cluster client.
const CLUSTER_CLIENTS: u64 = 2;

/// The most requests for one read. After a `MOVED` error, a session asks the named owner.
const REDIRECTS: usize = 4;

/// The addresses of a node.
#[derive(Clone, Copy, Debug)]
pub struct NodeAddresses {
    pub open: SocketAddr,
    pub direct: SocketAddr,
    /// The host that other nodes name in `MOVED`.
    pub advertised: Ipv4Addr,
}

/// The state that all sessions share.
pub struct Reading {
    pub keys: u32,
    pub nodes: Vec<NodeAddresses>,
    pub ends: AtomicBool,
    /// True when no row may change any more.
    pub is_quiet: AtomicBool,
    /// True until a [committer](super::committers) begins to replace all rows of a table.
    pub wants_replacement: AtomicBool,
    pub reads: AtomicU64,
    /// Reads with an error or without a reply.
    pub failed: AtomicU64,
    /// True after a session has read an older version of a key than it had read before.
    pub has_gone_back: AtomicBool,
}

/// The versions of several keys; `None` for a missing row.
pub type Versions = Vec<Option<Version>>;

/// The result of a read.
#[derive(Debug)]
pub enum ReadResult {
    Versions(Versions),
    /// The node is not the owner and named this host.
    MovedTo(Ipv4Addr),
    Error,
}

/// The versions that a session has read of each group and id, in order. Consecutive equal versions
/// are recorded once.
pub type Seen = HashMap<(usize, u32), Vec<Option<Version>>>;

/// Sessions that read all the time.
pub struct Readers {
    pub shared: Arc<Reading>,
    threads: Vec<JoinHandle<Seen>>,
}

impl Readers {
    pub fn start(sessions: u64, keys: u32, nodes: Vec<NodeAddresses>, seed: u64) -> Self {
        let (ends, is_quiet, wants_replacement, reads, failed, has_gone_back) = Default::default();
        let shared = Arc::new(Reading { keys, nodes, ends, is_quiet, wants_replacement, reads, failed, has_gone_back });
        let session = |number| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || {
                let kind = if number % CLUSTER_CLIENTS == 1 { Kind::Owners(HashMap::new()) } else { Kind::AnyNode };
                Session::new(&shared, kind, seed + number).read()
            })
        };
        Self { threads: (0..sessions).map(session).collect(), shared }
    }

    /// Stops the sessions and returns the versions that each has read.
    pub fn end(self) -> Vec<Seen> {
        self.shared.ends.store(true, Relaxed);
        self.threads.into_iter().map(|thread| thread.join().expect("a session does not panic")).collect()
    }
}

/// Checks the versions that all sessions have read, and describes the wrong ones.
pub fn faults(truth: &Truth, sessions: &[Seen]) -> Vec<String> {
    let mut faults = Vec::new();
    for (number, seen) in sessions.iter().enumerate() {
        for ((group, id), versions) in seen {
            let (name, table) = GROUPS[*group];
            if let Some(fault) = truth.fault(table, *id, versions) {
                faults.push(format!("session {number}: {name}:{id}: {fault}"));
            }
        }
    }
    faults
}

pub(super) enum Kind {
    AnyNode,
    /// The known owner of each group and id.
    Owners(HashMap<(usize, u32), usize>),
}

pub(super) struct Session<'s> {
    shared: &'s Reading,
    kind: Kind,
    random: StdRng,
    connections: Vec<Option<Connection>>,
    pub(super) seen: Seen,
}

impl<'s> Session<'s> {
    pub(super) fn new(shared: &'s Reading, kind: Kind, seed: u64) -> Self {
        let connections = shared.nodes.iter().map(|_| None).collect();
        Self { shared, kind, random: StdRng::seed_from_u64(seed), connections, seen: Seen::new() }
    }

    fn read(mut self) -> Seen {
        while !self.shared.ends.load(Relaxed) {
            let group = self.random.random_range(0..CACHED);
            let ids: Vec<u32> = match self.random.random_range(0..10) {
                0 if matches!(self.kind, Kind::AnyNode) => (0..5).map(|_| self.any_key()).collect(),
                _ => vec![self.any_key()],
            };
            match self.ask(group, &ids) {
                Some(versions) => {
                    self.shared.reads.fetch_add(ids.len() as u64, Relaxed);
                    ids.iter().zip(versions).for_each(|(id, version)| self.note(group, *id, version));
                }
                None => {
                    self.shared.failed.fetch_add(1, Relaxed);
                    thread::sleep(REST);
                }
            }
        }
        self.seen
    }

    pub(super) fn any_key(&mut self) -> u32 {
        match self.random.random_range(0..HOT) {
            0 => 1,
            1 => self.random.random_range(1..=WARM),
            _ => self.random.random_range(1..=self.shared.keys),
        }
    }

    /// Reads keys from a node. If the node redirects, asks the owner that it names.
    pub(super) fn ask(&mut self, group: usize, ids: &[u32]) -> Option<Versions> {
        for _ in 0..REDIRECTS {
            let node = self.node_for(group, ids)?;
            match self.ask_at(node, group, ids) {
                Some(ReadResult::Versions(versions)) => return Some(versions),
                Some(ReadResult::MovedTo(address)) => {
                    let owner = self.shared.nodes.iter().position(|addresses| addresses.advertised == address)?;
                    self.note_owner(group, ids, Some(owner));
                }
                Some(ReadResult::Error) => return None,
                None => {
                    self.note_owner(group, ids, None);
                    return None;
                }
            }
        }
        None
    }

    /// Calls `FOREBAY.SYNC` at any node. True if it has succeeded.
    pub(super) fn sync(&mut self) -> bool {
        let node = self.random.random_range(0..self.connections.len());
        let reply = self.connection(node).map(|connection| connection.call(&["FOREBAY.SYNC", "1000"]));
        if let Some(Err(_)) = reply {
            self.connections[node] = None;
        }
        matches!(reply, Some(Ok(raw)) if Reply::parse(&raw) == Reply::ok())
    }

    fn ask_at(&mut self, node: usize, group: usize, ids: &[u32]) -> Option<ReadResult> {
        let answer = read(self.connection(node)?, group, ids);
        if answer.is_err() {
            self.connections[node] = None;
        }
        answer.ok()
    }

    /// The known owner of the key, or any node that accepts connections.
    fn node_for(&mut self, group: usize, ids: &[u32]) -> Option<usize> {
        let known = match &self.kind {
            Kind::Owners(owners) => owners.get(&(group, ids[0])).copied(),
            Kind::AnyNode => None,
        };
        let nodes = self.shared.nodes.len();
        let first = self.random.random_range(0..nodes);
        known.or_else(|| (first..first + nodes).map(|node| node % nodes).find(|node| self.connection(*node).is_some()))
    }

    fn note_owner(&mut self, group: usize, ids: &[u32], owner: Option<usize>) {
        if let Kind::Owners(owners) = &mut self.kind {
            match owner {
                Some(owner) => owners.insert((group, ids[0]), owner),
                None => owners.remove(&(group, ids[0])),
            };
        }
    }

    /// The connection to a node, or `None` if the node does not accept one.
    fn connection(&mut self, node: usize) -> Option<&mut Connection> {
        let addresses = self.shared.nodes[node];
        let address = if matches!(self.kind, Kind::AnyNode) { addresses.open } else { addresses.direct };
        let connection = &mut self.connections[node];
        if connection.is_none() {
            *connection = Connection::open_within(address, TIMEOUT).ok();
        }
        connection.as_mut()
    }

    pub(super) fn note(&mut self, group: usize, id: u32, version: Option<Version>) {
        if note(&mut self.seen, group, id, version) {
            self.shared.has_gone_back.store(true, Relaxed);
        }
    }
}

/// Records a version that a session has read. Returns true if this version is older than the last
/// one that the session had read before.
pub fn note(seen: &mut Seen, group: usize, id: u32, version: Option<Version>) -> bool {
    let seen = seen.entry((group, id)).or_default();
    if seen.last() == Some(&version) {
        return false;
    }
    let newest = seen.iter().rev().flatten().next();
    let has_gone_back = newest.zip(version.as_ref()).is_some_and(|(before, now)| now.number < before.number);
    seen.push(version);
    has_gone_back
}

/// Reads keys of a group.
///
/// # Errors
/// When the connection is broken, or no valid reply arrives in time.
pub fn read(connection: &mut Connection, group: usize, ids: &[u32]) -> Result<ReadResult, ReplyError> {
    let keys = ids.iter().map(|id| format!("{}:{id}", GROUPS[group].0));
    if GROUPS[group].0 == "row" {
        // One HMGET for each key, in a pipeline.
        let requests: Vec<u8> = keys.flat_map(|key| encode(&["HMGET", &key, "version", "xid"])).collect();
        connection.send(&requests)?;
        let replies = ids.iter().map(|_| Ok(Reply::parse(&connection.read_raw()?)));
        let replies = replies.collect::<Result<Vec<_>, ReplyError>>()?;
        let versions = replies.iter().map(version_of_hash).collect::<Option<Versions>>();
        return Ok(versions.map_or_else(|| refusal(&replies), ReadResult::Versions));
    }
    let args: Vec<String> = std::iter::once("MGET".to_owned()).chain(keys).collect();
    let reply = Reply::parse(&connection.call(&args)?);
    let versions = match &reply {
        Reply::Array(values) => values.iter().map(version_of_string).collect::<Option<Versions>>(),
        _ => None,
    };
    Ok(versions.map_or_else(|| refusal(&[reply]), ReadResult::Versions))
}

/// The owner that a `MOVED` error names, if there is one among the replies.
fn refusal(replies: &[Reply]) -> ReadResult {
    let moved = replies.iter().find_map(|reply| match reply {
        Reply::Error(words) => {
            let (host, _port) =
                std::str::from_utf8(words).ok()?.strip_prefix("MOVED ")?.split_once(' ')?.1.rsplit_once(':')?;
            host.parse().ok()
        }
        _ => None,
    });
    moved.map_or(ReadResult::Error, ReadResult::MovedTo)
}

/// The outer `None` stands for an error reply.
fn version_of_string(value: &Reply) -> Option<Option<Version>> {
    match value {
        Reply::NilBulk => Some(None),
        Reply::Bulk(text) => {
            let text = std::str::from_utf8(text).expect("digits");
            Some(Some(version_of(text)))
        }
        _ => None,
    }
}

fn version_of_hash(fields: &Reply) -> Option<Option<Version>> {
    let Reply::Array(fields) = fields else { return None };
    match &fields[..] {
        [Reply::NilBulk, Reply::NilBulk] => Some(None),
        [Reply::Bulk(number), Reply::Bulk(transaction)] => {
            let [number, transaction] = [number, transaction].map(|text| std::str::from_utf8(text).expect("digits"));
            Some(Some(version(number, transaction)))
        }
        other => panic!("a row with a missing field: {other:?}"),
    }
}

/// Parses `number.transaction`.
///
/// # Panics
/// When the text has another form.
pub fn version_of(text: &str) -> Version {
    let (number, transaction) = text.split_once('.').expect("two numbers");
    version(number, transaction)
}

fn version(number: &str, transaction: &str) -> Version {
    let [number, transaction] = [number, transaction].map(|text| text.parse().expect("a number"));
    Version { number, transaction }
}
