//! What a client must do in a cluster without faults. The nodes' counters prove that the library
//! really uses the feature.

use std::time::Duration;

use forebay_redis_tests::cluster::node::NodeProcess;
use forebay_redis_tests::cluster::nodes::Cluster;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;

use super::YES;
use super::driver::{Checked, Client, Fault, Kind};

pub(super) const SCHEMA: &str = "CREATE TABLE products (id bigint PRIMARY KEY, name text)";

/// Enough keys to reach each of three nodes several times.
const KEYS: usize = 60;

/// Time limit for a change to reach a replica or a client's cache.
const SPREADING: Duration = Duration::from_secs(15);

/// Reads of one key that a client's cache must answer by itself.
const CACHED_READS: usize = 10;

/// The nodes that must answer a client that prefers replicas.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Readers {
    Replicas,
    /// With `spread`, every node is a master. Some libraries never take a master as a replica.
    Any,
}

/// Runs a check with each kind of client that the library has for it. The cell lists these kinds.
pub(super) fn both_kinds(check: impl Fn(Kind) -> Checked) -> Checked {
    let mut working = Vec::new();
    for kind in [Kind::Plain, Kind::Cluster] {
        match check(kind) {
            Ok(_) => working.push(kind.to_string()),
            Err(Fault::NotOffered) => {}
            Err(Fault::Failed(why)) => return Err(Fault::Failed(format!("{kind}: {why}"))),
        }
    }
    if working.is_empty() { Err(Fault::NotOffered) } else { Ok(working.join(", ")) }
}

/// Writes and reads keys of all nodes.
pub(super) fn serves(client: &Client<'_>) -> Checked {
    for key in keys(client) {
        expect(client.get(&key), "nil")?;
        client.set(&key, &key)?;
        expect(client.get(&key), &key)?;
    }
    Ok(YES.to_owned())
}

/// Reads a row of the database through the cache.
pub(super) fn loads(client: &Client<'_>, database: &Database) -> Checked {
    expect(client.get(&new_product(client, database)), "lamp")
}

pub(super) fn parses_info(client: &Client<'_>) -> Checked {
    let version = client.ask("info", &[])?;
    ensure(version.starts_with("7."), || format!("INFO has the version {version:?}"))
}

/// Runs transactions in slots of all nodes.
pub(super) fn transacts(client: &Client<'_>, cluster: &Cluster) -> Checked {
    let before = calls(cluster, "exec");
    for tag in keys(client) {
        let [first, second] = ["a", "b"].map(|name| format!("{{{tag}}}:{name}"));
        client.set(&second, "10")?;
        expect(client.ask("transaction", &[&first, &second]), "1 11")?;
    }
    let executed = calls(cluster, "exec") - before;
    ensure(executed >= KEYS as u64, || format!("{KEYS} transactions have sent {executed} EXEC"))
}

/// The library answers repeated reads by itself, and drops a value after another client's SET and
/// after a commit in the database.
pub(super) fn caches(client: &Client<'_>, cluster: &Cluster, database: &Database) -> Checked {
    let mut writer = cluster.nodes[0].connect();
    let keys = keys(client);
    for node in 0..cluster.nodes.len() {
        let key = &keys[cluster.owned_of(node, &keys)[0]];
        for value in ["old", "new"] {
            writer.command(&format!("SET {key} {value}"));
            await_cached(client, cluster, key, value)?;
        }
    }
    let product = new_product(client, database);
    await_cached(client, cluster, &product, "lamp")?;
    database.sql(&format!("UPDATE products SET name = 'desk' WHERE id = {}", client.number));
    await_cached(client, cluster, &product, "desk")
}

/// Reads keys of all nodes without an error. The cell says which nodes have answered.
pub(super) fn reads_replicas(client: &Client<'_>, cluster: &Cluster, expected: Readers) -> Checked {
    let keys = keys(client);
    for key in &keys {
        client.set(key, key)?;
        await_value(client, key, key)?;
    }
    let owner = cluster.owner_of(&keys[0]);
    let hits = |node: &NodeProcess| number(node.info("stats", "keyspace_hits").as_deref());
    let of_replicas = || cluster.others(owner).into_iter().map(|node| hits(&cluster.nodes[node])).sum::<u64>();
    let (owned, before) = (cluster.owned_of(owner, &keys), of_replicas());
    for key in owned.into_iter().map(|place| &keys[place]) {
        await_value(client, key, key)?;
    }
    let has_read_replicas = of_replicas() > before;
    ensure(has_read_replicas || expected == Readers::Any, || "no read has reached a replica".to_owned())?;
    Ok(if has_read_replicas { "replicas" } else { "owners" }.to_owned())
}

fn keys(client: &Client<'_>) -> Vec<String> {
    (0..KEYS).map(|n| format!("k:{}:{n}", client.number)).collect()
}

/// Inserts a row with the name `lamp`, and returns its key.
fn new_product(client: &Client<'_>, database: &Database) -> String {
    database.sql(&format!("INSERT INTO products VALUES ({}, 'lamp')", client.number));
    format!("product:{}", client.number)
}

/// Waits until the client returns the value without a request to a node.
fn await_cached(client: &Client<'_>, cluster: &Cluster, key: &str, value: &str) -> Checked {
    await_value(client, key, value)?;
    let is_cached = eventually(SPREADING, || {
        let before = calls(cluster, "get");
        (0..CACHED_READS).all(|_| client.get(key).is_ok_and(|read| read == value)) && calls(cluster, "get") == before
    });
    ensure(is_cached, || format!("the library does not cache {key}"))
}

/// Reads until the value appears. An error ends the wait.
fn await_value(client: &Client<'_>, key: &str, value: &str) -> Checked {
    let mut last = Ok(String::new());
    eventually(SPREADING, || {
        last = client.get(key);
        !last.as_ref().is_ok_and(|read| read != value)
    });
    expect(last, value)
}

/// How often all nodes together have run a command.
fn calls(cluster: &Cluster, command: &str) -> u64 {
    let of_node = |node: &NodeProcess| {
        let line = node.info("commandstats", &format!("cmdstat_{command}"));
        number(line.as_deref().and_then(|line| line.split(['=', ',']).nth(1)))
    };
    cluster.nodes.iter().map(of_node).sum()
}

fn number(field: Option<&str>) -> u64 {
    field.map_or(0, |text| text.parse().expect("a number in INFO"))
}

fn expect(reply: Checked, expected: &str) -> Checked {
    let reply = reply?;
    ensure(reply == expected, || format!("the reply is {reply:?}, expected {expected:?}"))
}

fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Checked {
    if holds { Ok(YES.to_owned()) } else { Err(Fault::Failed(otherwise())) }
}
