//! Sends every write command of a server during `--follow`, with random arguments from its own
//! `COMMAND DOCS`. Each request has keys of its own, so that no later event makes up for a missing
//! one.

use std::collections::BTreeSet;

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::RedisServer;
use forebay_redis_tests::sizes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::data::{assert_same, contents, run_all};
use super::live::{EVENTS, TIMEOUT, cut_over, following};
use super::{forebay, redis, succeeds, url};

/// The requests for each command, and the most attempts to find as many that the server accepts.
const REQUESTS: usize = 16;
const ATTEMPTS: usize = 2000;

/// `live` and `gaps` test flushes and functions. The others debug, or need a second server or a
/// cluster.
const LEFT_OUT: [&str; 9] =
    ["flushall", "flushdb", "swapdb", "function", "pfdebug", "migrate", "cluster", "sflush", "trimslots"];

/// The groups of commands whose values Forebay does not have.
const FOREIGN: [&str; 2] = ["array", "module"];

/// One request, and those that create its keys. Each field, member, group and consumer is named
/// `1`.
#[derive(Default)]
struct Write {
    setup: Vec<String>,
    args: Vec<Vec<u8>>,
}

struct Generator {
    random: StdRng,
    keys: usize,
    /// For RESTORE.
    payload: Vec<u8>,
}

#[test]
fn every_write_command_is_followed() {
    follow_every_write(&redis(&EVENTS));
}

pub(super) fn follow_every_write(source: &RedisServer) {
    let (mut old, node) = (source.connect(), forebay());
    let (mut writes, mut groups) = (Vec::new(), BTreeSet::new());
    old.command("SET text 1");
    let payload = old.command("DUMP text").text().expect("a payload").to_vec();
    let mut generator = Generator { random: StdRng::seed_from_u64(sizes::seed()), keys: 0, payload };
    let names = BTreeSet::from_iter(old.command("ACL CAT write").items().expect("names").iter().map(Reply::words));
    for name in names.iter().filter(|name| !LEFT_OUT.iter().any(|other| name.starts_with(other))) {
        let docs = old.command(&format!("COMMAND DOCS {name}")).items().expect("docs")[1].clone();
        groups.insert(word(&docs, "group"));
        if !FOREIGN.contains(&&*word(&docs, "group")) {
            let (before, attempts) = (writes.len(), (0..ATTEMPTS).map(|_| generator.write(name, &docs)));
            writes.extend(attempts.filter(|write| write.rehearse(&mut old)).take(REQUESTS));
            assert!(writes.len() > before, "the server accepts no request of {name}: {docs}");
        }
    }
    println!("{} requests; the server has {} write commands", writes.len(), names.len());
    let (bitfields, others): (Vec<_>, Vec<_>) = writes.into_iter().partition(|write| write.args[0] == b"bitfield");
    let follow = |writes: &[Write], old: &mut Connection| {
        old.command("FLUSHALL");
        node.connect().command("FLUSHALL");
        for write in writes {
            run_all(old, &write.setup.join("|"));
        }
        let import = following(source, node.address());
        assert!(writes.iter().all(|write| write.send(old)));
        import
    };
    // BITFIELD can pad a string without an event. The import must fail exactly then.
    let import = follow(&bitfields, &mut old);
    // The second marker is copied in a later round than all of the requests.
    for marker in ["first", "second"] {
        old.command(&format!("SET {marker} 1"));
        assert!(eventually(TIMEOUT, || node.connect().command(&format!("EXISTS {marker}")) == Reply::Integer(1)));
    }
    let differs = contents(&mut old, "*") != contents(&mut node.connect(), "*");
    cut_over(import, differs.into(), if differs { "has run BITFIELD" } else { "changes applied" });
    let import = follow(&others, &mut old);
    assert!(!cut_over(import, 0, "changes applied").contains("verif"));
    assert_same(&contents(&mut old, "*"), &contents(&mut node.connect(), "*"));
    succeeds(&["import", &url(source.address()), "--to", &url(node.address()), "--verify-only"], &["no difference"]);
    for (group, command) in FOREIGN.into_iter().zip(["ARSET foreign 0 a", "VADD foreign VALUES 1 1 a"]) {
        if groups.contains(group) {
            old.command("FLUSHALL");
            let import = following(source, node.address());
            old.command(command);
            cut_over(import, 1, "not copied");
        }
    }
}

impl Write {
    fn rehearse(&self, client: &mut Connection) -> bool {
        run_all(client, &self.setup.join("|"));
        self.send(client)
    }

    /// In a transaction, no command blocks.
    fn send(&self, client: &mut Connection) -> bool {
        client.command("MULTI");
        client.call(&self.args).expect("a reply");
        client.command("EXEC").items().is_some_and(|replies| !replies[0].is_error(""))
    }
}

impl Generator {
    fn write(&mut self, name: &str, docs: &Reply) -> Write {
        let mut write = Write { args: name.split('|').map(Into::into).collect(), ..Write::default() };
        let group = if name == "sort" { "list".to_owned() } else { word(docs, "group") };
        for argument in list(docs, "arguments") {
            self.add(&mut write, argument, &group);
        }
        write
    }

    fn add(&mut self, write: &mut Write, argument: &Reply, group: &str) {
        if list(argument, "flags").iter().any(|flag| flag.words() == "optional") && self.random.random() {
            return;
        }
        write.args.extend(field(argument, "token").map(|token| token.words().into()));
        let (parts, name) = (list(argument, "arguments"), word(argument, "name"));
        match &*word(argument, "type") {
            "pure-token" => {}
            "block" => {
                for part in parts {
                    self.add(write, part, group);
                }
            }
            "oneof" => {
                let part = parts.choose(&mut self.random).expect("a choice");
                self.add(write, part, group);
            }
            "key" => self.add_key(write, group),
            _ if name == "serialized-value" => write.args.push(self.payload.clone()),
            kind => write.args.push((*values(&name, kind).choose(&mut self.random).expect("a value")).into()),
        }
    }

    fn add_key(&mut self, write: &mut Write, group: &str) {
        self.keys += 1;
        let key = format!("{}:{}", write.args[0].escape_ascii(), self.keys);
        let creation = match group {
            _ if self.random.random_ratio(1, 8) => "EXISTS KEY",
            "list" => "RPUSH KEY 1 2",
            "set" => "SADD KEY 1 2",
            "hash" => "HSET KEY 1 5 2 6",
            "sorted-set" => "ZADD KEY 1 1 2 2",
            "geo" => "GEOADD KEY 1 1 1",
            "hyperloglog" => "PFADD KEY KEY",
            "stream" => {
                "XADD KEY 1 a b|XADD KEY 2 a b|XGROUP CREATE KEY 1 0|XREADGROUP GROUP 1 1 COUNT 1 STREAMS KEY >"
            }
            _ => "SET KEY 2",
        };
        write.setup.extend(creation.split('|').map(|line| line.replace("KEY", &key)));
        write.setup.extend(self.random.random_ratio(1, 3).then(|| format!("EXPIRE {key} 100000000")));
        // Forebay gives a released entry to this consumer, and would otherwise list one more than
        // the source.
        let releases = write.args[0] == b"xnack" && creation.contains("XGROUP");
        write.setup.extend(releases.then(|| format!("XGROUP CREATECONSUMER {key} 1 \"\"")));
        write.args.push(key.into());
    }
}

/// Each TTL is either over at once, or outlasts the test.
fn values(name: &str, kind: &str) -> &'static [&'static str] {
    match (name, kind) {
        (_, "unix-time") => &["1", "4102444800", "4102444800000"],
        ("seconds" | "milliseconds" | "ttl", _) => &["0", "-1", "1000000000"],
        ("db" | "destination-db", _) => &["3"],
        ("encoding", _) => &["u8"],
        ("operation", _) => &["NOT", "XOR"],
        ("min" | "max", _) => &["-", "+", "0", "1"],
        ("id" | "ID", _) => &["1", "3", ">"],
        _ if name.ends_with("digest") => &["0123456789abcdef"],
        _ if name.starts_with("num") => &["1"],
        (_, "string") => &["1", "1", "2", "3"],
        _ => &["1", "1", "0", "-1", "9"],
    }
}

fn field<'r>(map: &'r Reply, name: &str) -> Option<&'r Reply> {
    map.items()?.chunks(2).find(|pair| pair[0].words() == name)?.last()
}

fn word(map: &Reply, name: &str) -> String {
    field(map, name).map(Reply::words).unwrap_or_default()
}

fn list<'r>(map: &'r Reply, name: &str) -> &'r [Reply] {
    field(map, name).and_then(Reply::items).unwrap_or_default()
}
