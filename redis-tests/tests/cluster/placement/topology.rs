//! How the cluster describes itself to clients: at each port, at frontends, and with each
//! placement.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::cluster::origin::{GROUPS, OriginDatabase};
use forebay_redis_tests::cluster::view::View;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::load::{LoadOptions, value_of};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

/// The password of a frontend. The nodes have none.
const PASSWORD: &str = "only-at-the-frontend";

#[test]
fn together_is_one_master_with_its_replicas() {
    let origin = OriginDatabase::start(&LoadOptions::default());
    let cluster =
        Cluster::start(ClusterOptions::with("--placement together").in_front_of(&origin.database.url(), GROUPS));
    let master = &cluster.nodes[cluster.owner_of("k")];
    let replicas: Vec<&NodeProcess> = cluster.nodes.iter().filter(|node| node.number() != master.number()).collect();
    for node in &cluster.nodes {
        assert_lists_replicas(&mut connect(node.direct()), master, &replicas);
        // The open port takes writes at every node.
        assert_eq!(node.connect().command("ROLE").to_string(), r#"["master", :0, []]"#);
        assert_eq!(node.info("replication", "role").as_deref(), Some("master"));
    }
    assert_is_master(master, &replicas);
    let mut writer = connect(master.direct());
    assert_eq!(writer.command("SET k v"), Reply::ok());
    assert_eq!(writer.command("WAIT 2 30000"), Reply::Integer(2));
    for (n, replica) in replicas.iter().enumerate() {
        assert_is_replica(replica, master);
        assert_serves_all_reads(replica, &format!("product:{}", n + 1));
    }
}

/// CLUSTER SLOTS, NODES, SHARDS and REPLICAS agree.
fn assert_lists_replicas(client: &mut Connection, master: &NodeProcess, replicas: &[&NodeProcess]) {
    let view = View::ask(client).expect("a view");
    let [all] = &view.ranges[..] else { panic!("several ranges: {view:?}") };
    assert_eq!((all.first, all.last, all.hosts.len(), &all.hosts[0]), (0, 16383, 3, &master.host().to_string()));
    let (master_id, nodes) = (id(master), client.command("CLUSTER NODES").words().replace("myself,", ""));
    assert!(nodes.contains(&format!("{master_id} {}@8001 master - ", master.direct())), "{nodes}");
    assert_eq!(nodes.matches("connected 0-16383\n").count(), 1, "{nodes}");
    let listed = client.command(&format!("CLUSTER REPLICAS {master_id}"));
    assert_eq!(listed.items().map(<[Reply]>::len), Some(replicas.len()));
    for replica in replicas {
        let line = format!("{} {}@8001 slave {master_id} ", id(replica), replica.direct());
        assert!(nodes.contains(&line), "{nodes}");
        assert!(listed.to_string().replace("myself,", "").contains(&line), "{listed}");
        let refused = client.command(&format!("CLUSTER REPLICAS {}", id(replica)));
        assert!(refused.is_error("ERR The specified node is not a master"), "{refused}");
    }
    let shards = client.command("CLUSTER SHARDS");
    assert_eq!(shards.items().map(<[Reply]>::len), Some(1), "{shards}");
    let counts = [r#""master""#, r#""replica""#, r#""online""#].map(|word| shards.to_string().matches(word).count());
    assert_eq!(counts, [1, 2, 3], "{shards}");
    assert!(client.command("CLUSTER INFO").words().contains("cluster_known_nodes:3\r\ncluster_size:1\r\n"));
    assert_eq!(client.command("CLUSTER MYSHARDID").words(), master_id);
}

fn assert_is_master(master: &NodeProcess, replicas: &[&NodeProcess]) {
    let mut client = connect(master.direct());
    let (role, info) = (client.command("ROLE").to_string(), client.command("INFO replication").words());
    assert!(
        role.starts_with(r#"["master", "#) && info.contains("role:master\r\nconnected_slaves:2\r\n"),
        "{role} {info}"
    );
    for replica in replicas {
        assert!(role.contains(&format!(r#"["{}", "6380", "#, replica.host())), "{role}");
        assert!(info.contains(&format!(":ip={},port=6380,state=online,", replica.host())), "{info}");
    }
    assert!(client.command("HELLO 2").to_string().contains(r#""role", "master""#));
}

fn assert_is_replica(replica: &NodeProcess, master: &NodeProcess) {
    let (mut client, host) = (connect(replica.direct()), master.host());
    let (role, info) = (client.command("ROLE").to_string(), client.command("INFO replication").words());
    assert!(role.starts_with(&format!(r#"["slave", "{host}", :6380, "connected", "#)), "{role}");
    let expected = format!("role:slave\r\nmaster_host:{host}\r\nmaster_port:6380\r\nmaster_link_status:up\r\n");
    assert!(info.contains(&expected), "{info}");
    assert!(!info.contains("master_repl_offset:0\r\n"), "Lettuce does not read from a replica at offset 0");
    assert!(client.command("HELLO 2").to_string().contains(r#""role", "replica""#));
}

/// After READONLY, a replica redirects no read, as in Redis. `missing` must be loaded first.
fn assert_serves_all_reads(replica: &NodeProcess, missing: &str) {
    let mut client = connect(replica.direct());
    // For a second after a slot has moved, its former owner forwards.
    let moved =
        |client: &mut Connection, command: &str| eventually(TIMEOUT, || client.command(command).is_error("MOVED"));
    assert!(moved(&mut client, "GET k"));
    assert_eq!(client.command("READONLY"), Reply::ok());
    assert_eq!(client.command("GET k"), Reply::bulk("v"));
    assert_eq!(client.command(&format!("GET {missing}")), Reply::bulk(&value_of(missing)));
    let replies = ["MULTI", "GET k", "PTTL k", "EXEC"].map(|command| client.command(command).to_string());
    assert_eq!(replies, ["+OK", "+QUEUED", "+QUEUED", r#"["v", :-1]"#]);
    assert_eq!(client.command("KEYS k").to_string(), r#"["k"]"#);
    assert!(matches!(client.command("DBSIZE"), Reply::Integer(2..)));
    assert_eq!(client.command("SCAN 0 MATCH k COUNT 100000").to_string(), r#"["0", ["k"]]"#);
    assert!(client.command("SET k w").is_error("MOVED"));
}

/// The first node has the default settings, the second one announces replicas, and the third one
/// announces itself alone.
#[test]
fn each_port_names_addresses_that_its_clients_can_use() {
    let mut cluster = Cluster::prepare(ClusterOptions::default());
    cluster.nodes[1].add_args(&["--announce-replicas"]);
    cluster.nodes[2].add_args(&["--announce-alone"]);
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    let frontend = cluster.prepare_frontend(&[0]);
    cluster.frontends[frontend].add_args(&["--requirepass", PASSWORD]);
    cluster.frontends[frontend].restart();
    let (nodes, frontend) = (&cluster.nodes, &cluster.frontends[frontend]);

    let open: BTreeSet<String> = nodes.iter().map(|node| node.address().to_string()).collect();
    let direct: BTreeSet<String> = nodes.iter().map(|node| node.direct().to_string()).collect();
    nodes.iter().for_each(|node| assert_eq!(named(&mut connect(node.direct())), direct, "at {node}"));
    nodes[..2].iter().for_each(|node| assert_eq!(named(&mut node.connect()), open, "at {node}"));
    assert_is_alone(&mut nodes[2].connect(), &nodes[2].address().to_string());
    assert_is_alone(&mut log_in(frontend.address(), Some(PASSWORD)), &frontend.address().to_string());

    for port in [NodeProcess::address, NodeProcess::direct] {
        let mut client = connect(port(&nodes[0]));
        assert!(View::ask(&mut client).expect("a view").ranges.iter().all(|range| range.hosts.len() == 1));
        assert!(!client.command("CLUSTER SHARDS").to_string().contains(r#""replica""#));
        let mut client = connect(port(&nodes[1]));
        assert_eq!(View::ask(&mut client).expect("a view").settled(3, 3), Ok(()));
        assert_eq!(client.command("CLUSTER SHARDS").to_string().matches(r#""replica""#).count(), 6);
    }

    let entries = [(&nodes[0], None, 3), (&nodes[2], None, 1), (frontend, Some(PASSWORD), 1)];
    for (entry, password, count) in entries {
        for replay in [stack_exchange_redis, redis_insight] {
            let addresses = replay(entry.address(), password);
            assert_eq!(addresses.len(), count, "{addresses:?} at {entry}");
            for address in addresses {
                let address = address.parse().expect("an address");
                replay(address, password);
                assert_takes_any_key(&mut log_in(address, password));
            }
        }
    }
}

#[test]
fn a_client_that_is_sent_to_the_cluster_ports_counts_each_key_once() {
    const KEYS: usize = 100;
    let cluster = Cluster::start(ClusterOptions::with("--announce-cluster-ports"));
    let mut client = cluster.nodes[0].connect();
    (0..KEYS).for_each(|n| assert_eq!(client.command(&format!("SET k{n} v")), Reply::ok()));
    let masters = named(&mut client);
    assert_eq!(masters, cluster.nodes.iter().map(|node| node.direct().to_string()).collect());
    let keys = |master: &String| connect(master.parse().expect("an address")).command("KEYS *");
    assert_eq!(masters.iter().map(|master| keys(master).items().map_or(0, <[Reply]>::len)).sum::<usize>(), KEYS);
}

#[test]
fn a_node_that_appears_alone_names_the_address_that_its_client_can_reach() {
    let start = |args: &[&str]| {
        let options = ForebayOptions { args: args.iter().map(ToString::to_string).collect(), ..Default::default() };
        Forebay::start(options).unwrap_or_else(|error| panic!("{error}"))
    };
    let (alone, mapped) = (start(&["--announce-alone"]), start(&["--announce-address", "cache.example.com:16379"]));
    for (library, host) in [("ioredis", "127.0.0.1"), ("rueidis", ""), ("valkey", ""), ("redis-py(django_v5)", "")] {
        let [mut alone_client, mut mapped_client] = [alone.connect(), mapped.connect()];
        for client in [&mut alone_client, &mut mapped_client] {
            assert_eq!(client.command(&format!("CLIENT SETINFO LIB-NAME {library}")), Reply::ok());
        }
        let expected = BTreeSet::from([format!("{host}:{}", alone.address().port())]);
        assert_eq!((in_slots(&mut alone_client), in_shards(&mut alone_client)), (expected.clone(), expected));
        assert_is_alone(&mut mapped_client, "cache.example.com:16379");
    }
}

// ---- replays ------------------------------------------------------------------------------------

/// The commands with which StackExchange.Redis connects (`HandshakeAsync` and `AutoConfigureAsync`
/// in its `ServerEndPoint.cs`). Returns the addresses that it connects to next.
fn stack_exchange_redis(address: SocketAddr, password: Option<&str>) -> BTreeSet<String> {
    let introduce = || {
        let mut client = log_in(address, password);
        assert!(client.command("HELLO 2").to_string().contains(r#""role", "master""#));
        for command in ["CLIENT SETNAME web1", "CLIENT SETINFO lib-name SE.Redis", "CLIENT SETINFO lib-ver 2.8.0"] {
            assert_eq!(client.command(command), Reply::ok(), "{command}");
        }
        assert!(matches!(client.command("CLIENT ID"), Reply::Integer(_)));
        client
    };
    let mut client = introduce();
    for parameter in ["timeout", "slave-read-only", "replica-read-only", "databases"] {
        let reply = client.command(&format!("CONFIG GET {parameter}"));
        assert_eq!(reply.items().map(<[Reply]>::len), Some(2), "{parameter}: {reply}");
    }
    assert!(client.command("SENTINEL MASTERS").is_error("ERR unknown command"));
    assert_eq!(client.info("replication", "role").as_deref(), Some("master"));
    assert!(client.info("server", "redis_version").is_some());
    let addresses = in_nodes(&mut client);
    assert!(client.command("GET __Booksleeve_TieBreak").is_nil());
    assert_eq!(client.command("ECHO tracer"), Reply::bulk("tracer"));
    let subscribed = introduce().command("SUBSCRIBE __Booksleeve_MasterChanged");
    assert_eq!(subscribed.to_string(), r#"["subscribe", "__Booksleeve_MasterChanged", :1]"#);
    addresses
}

/// The commands with which RedisInsight finds out whether a server is a cluster (`isCluster` and
/// `discoverClusterNodes`). Its versions read the addresses from CLUSTER NODES or CLUSTER SLOTS.
fn redis_insight(address: SocketAddr, password: Option<&str>) -> BTreeSet<String> {
    let mut client = log_in(address, password);
    assert!(client.command("info").words().contains("\r\nloading:0\r\n"));
    assert!(client.command("sentinel masters").is_error("ERR unknown command"));
    assert!(client.command("cluster info").words().starts_with("cluster_state:ok\r\n"));
    named(&mut client)
}

// ---- helpers ------------------------------------------------------------------------------------

fn assert_takes_any_key(client: &mut Connection) {
    for n in 0..12 {
        assert_eq!(client.command(&format!("SET any:{n} {n}")), Reply::ok());
        assert_eq!(client.command(&format!("GET any:{n}")), Reply::bulk(&n.to_string()));
    }
}

/// All replies describe one master with all slots, at `address`.
fn assert_is_alone(client: &mut Connection, address: &str) {
    assert_eq!(named(client), BTreeSet::from([address.to_owned()]));
    let (id, nodes) = (client.command("CLUSTER MYID").words(), client.command("CLUSTER NODES").words());
    assert_eq!(nodes, format!("{id} {address}@0 myself,master - 0 0 1 connected 0-16383\n"));
    assert_eq!(View::ask(client).expect("a view").settled(1, 1), Ok(()));
    assert!(client.command("CLUSTER INFO").words().contains("cluster_known_nodes:1\r\ncluster_size:1\r\n"));
    assert_eq!(client.command(&format!("CLUSTER REPLICAS {id}")), Reply::Array(Vec::new()));
}

/// The addresses in CLUSTER SLOTS, SHARDS and NODES, which must be the same.
fn named(client: &mut Connection) -> BTreeSet<String> {
    let addresses = in_slots(client);
    assert_eq!((&in_shards(client), &in_nodes(client)), (&addresses, &addresses));
    addresses
}

fn in_slots(client: &mut Connection) -> BTreeSet<String> {
    let reply = client.command("CLUSTER SLOTS");
    let nodes = items(&reply).iter().flat_map(|range| &items(range)[2..]);
    nodes.map(|node| address(&items(node)[0], &items(node)[1])).collect()
}

fn in_shards(client: &mut Connection) -> BTreeSet<String> {
    let reply = client.command("CLUSTER SHARDS");
    let nodes = items(&reply).iter().flat_map(|shard| items(field(shard, "nodes")));
    nodes.map(|node| address(field(node, "endpoint"), field(node, "port"))).collect()
}

fn in_nodes(client: &mut Connection) -> BTreeSet<String> {
    let nodes = client.command("CLUSTER NODES").words();
    nodes.lines().map(|line| line.split([' ', '@']).nth(1).expect("an address").to_owned()).collect()
}

fn items(reply: &Reply) -> &[Reply] {
    reply.items().unwrap_or_else(|| panic!("{reply} is not an array"))
}

fn field<'r>(map: &'r Reply, name: &str) -> &'r Reply {
    let pair = items(map).chunks(2).find(|pair| pair[0] == Reply::bulk(name));
    &pair.unwrap_or_else(|| panic!("no {name} in {map}"))[1]
}

fn address(host: &Reply, port: &Reply) -> String {
    let Reply::Integer(port) = port else { panic!("{port} is not a port") };
    format!("{}:{port}", host.words())
}

fn id(node: &NodeProcess) -> String {
    connect(node.direct()).command("CLUSTER MYID").words()
}

fn log_in(address: SocketAddr, password: Option<&str>) -> Connection {
    let mut client = connect(address);
    if let Some(password) = password {
        assert_eq!(client.command(&format!("AUTH {password}")), Reply::ok(), "at {address}");
    }
    client
}

fn connect(address: SocketAddr) -> Connection {
    Connection::open(address).unwrap_or_else(|error| panic!("{address}: {error}"))
}
