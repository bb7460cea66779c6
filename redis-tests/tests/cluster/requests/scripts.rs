//! Scripts and functions in a cluster: keys of other nodes, failovers, and scripts that do not end.

use forebay_redis_tests::cluster::network::socket;
use forebay_redis_tests::cluster::node::{NodeProcess, PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::http;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

const TOGETHER: &str = "--placement together --min-acks 2";

/// As in BullMQ, the names of most keys are known only while the script runs.
const ADD_JOB: &str = "local id = redis.call('incr', ARGV[1] .. 'id') redis.call('hset', ARGV[1] .. id, 'id', id) \
                       redis.call('rpush', ARGV[1] .. 'wait', id) redis.call('publish', 'jobs', id) return id";

const LIBRARY: &str =
    "#!lua name=jobs\\nredis.register_function('waiting', function() return redis.call('llen', 'q:wait') end)";

fn connect_to_all(cluster: &Cluster) -> Vec<Connection> {
    cluster.running().chain(&cluster.frontends).map(NodeProcess::connect).collect()
}

#[test]
fn spread_cluster_allows_the_slot_of_the_declared_keys() {
    let mut cluster = Cluster::start(ClusterOptions::default());
    cluster.add_frontend(&[0]);
    for (id, mut client) in (1..).zip(connect_to_all(&cluster)) {
        assert_eq!(client.command(&format!("EVAL \"{ADD_JOB}\" 1 {{q}} {{q}}:")), Reply::Integer(id));
        assert_eq!(client.command("EVAL 'return 7' 0"), Reply::Integer(7));
        for keys in ["1 {q}", "0"] {
            let refused = client.command(&format!("EVAL \"{ADD_JOB}\" {keys} other:"));
            assert!(refused.is_error("CROSSSLOT"), "{refused}");
            assert!(
                ["other:id", "{hash tag}", "placement together"].iter().all(|words| refused.words().contains(words))
            );
        }
        assert!(client.command("EVAL 'return 7' 2 a b").is_error("CROSSSLOT"));
        assert!(client.command("EVAL \"return redis.call('keys', '*')\" 1 a").words().contains("placement together"));
    }
}

#[test]
fn concurrent_loads_of_libraries_all_take_effect() {
    let cluster = Cluster::start(ClusterOptions::default());
    let mut clients: Vec<_> = (0..4).flat_map(|_| connect_to_all(&cluster)).collect();
    for (number, client) in clients.iter_mut().enumerate() {
        client.begin(&format!(
            "FUNCTION LOAD \"#!lua name=l{number}\\nredis.register_function('f{number}', function() return 1 end)\""
        ));
    }
    for (number, client) in clients.iter_mut().enumerate() {
        assert_eq!(client.next_reply(), Reply::bulk(&format!("l{number}")));
    }
    for mut client in connect_to_all(&cluster) {
        assert_eq!(client.command("FUNCTION LIST").items().map(<[Reply]>::len), Some(12));
    }
}

/// The list is larger than the commands that change it, so replicas repeat them. They get the counter's value.
#[test]
fn a_script_needs_no_memory_for_each_change_of_a_key() {
    const SCRIPT: &str = "for n = 1, 500000 do redis.call('incr', KEYS[1]) \
                          if n % 10000 == 0 then redis.call('rpush', KEYS[2], n) end end return redis.call('llen', KEYS[2])";
    let cluster = Cluster::start(ClusterOptions::with(&format!("{TOGETHER} --maxmemory 64mb")));
    let mut client = cluster.nodes[cluster.owner_of("counter")].connect();
    assert_eq!(client.command(&format!("RPUSH list {}", "x".repeat(100_000))), Reply::Integer(1));
    assert_eq!(client.command(&format!("EVAL \"{SCRIPT}\" 2 counter list")), Reply::Integer(51));
    assert_eq!(client.command("GET counter"), Reply::bulk("500000"));
    cluster.await_equal_replicas(&[], TIMEOUT);
}

mod faults {
    use super::*;

    #[test]
    fn scripts_functions_and_undeclared_keys_survive_a_failover_and_restarts() {
        let mut cluster = Cluster::start(ClusterOptions::with(TOGETHER));
        cluster.add_frontend(&[0]);
        let (mut clients, owner) = (connect_to_all(&cluster), cluster.owner_of("q:id"));
        let mut subscriber = cluster.frontends[0].connect().subscribed("SUBSCRIBE jobs");
        let name = clients[3].command(&format!("SCRIPT LOAD \"{ADD_JOB}\"")).words();
        assert_eq!(clients[3].command(&format!("FUNCTION LOAD \"{LIBRARY}\"")), Reply::bulk("jobs"));
        for id in 1..=400 {
            assert_eq!(clients[id % 4].command(&format!("EVALSHA {name} 0 q:")), Reply::Integer(id as i64));
            assert_eq!(clients[(id + 1) % 4].command("FCALL waiting 0"), Reply::Integer(id as i64));
            assert_eq!(subscriber.next_message(), format!("jobs {id}"));
        }

        cluster.nodes[owner].kill();
        let mut client = clients.pop().expect("the frontend's client");
        client.await_reply("DBSIZE", &Reply::Integer(402));
        assert_eq!(client.command(&format!("EVALSHA {name} 0 q:")), Reply::Integer(401));

        // The restarted node fetches the script.
        cluster.nodes[owner].restart();
        cluster.await_settled();
        assert_eq!(cluster.nodes[owner].connect().command(&format!("SCRIPT EXISTS {name}")).to_string(), "[:1]");
        assert_eq!(client.command("SCRIPT FLUSH"), Reply::ok());
        assert!(client.command(&format!("EVALSHA {name} 0 q:")).is_error("NOSCRIPT"));

        cluster.nodes.iter_mut().for_each(NodeProcess::kill);
        cluster.nodes.iter_mut().for_each(NodeProcess::start);
        cluster.nodes.iter().for_each(NodeProcess::await_ready);
        cluster.await_settled();
        assert_eq!(cluster.nodes[0].connect().command("FCALL waiting 0"), Reply::Integer(0));
    }
}

fn await_busy(client: &mut Connection) {
    assert!(eventually(TIMEOUT, || client.command("PING").is_error("BUSY")));
}

mod alone {
    use super::*;

    /// The script outlasts the leases and the timeouts between nodes.
    #[test]
    fn endless_script_keeps_its_node_in_the_cluster_and_is_killed_from_any_process() {
        let mut cluster = Cluster::start(ClusterOptions::with(TOGETHER));
        cluster.add_frontend(&[0]);
        let owner = cluster.owner_of("k");
        let (busy, other) = (&cluster.nodes[owner], &cluster.nodes[cluster.others(owner)[0]]);
        let status = |path| http::status(socket(busy.host(), PORTS.http), path);
        let topology = other.connect().command("FOREBAY.TOPOLOGY");
        for (threshold, caller, killer) in [(7000, other, &cluster.frontends[0]), (10, busy, other), (10, other, busy)]
        {
            busy.connect().command(&format!("CONFIG SET busy-reply-threshold {threshold}"));
            let (mut script, mut waiting) = (caller.connect(), busy.connect());
            script.begin("EVAL 'while true do end' 0");
            // A scrape and a read wait for the script's locks, unless they come first.
            waiting.begin("GET k");
            std::thread::scope(|scope| {
                scope.spawn(|| http::status(socket(busy.host(), PORTS.metrics), "/metrics"));
                await_busy(&mut busy.connect());
                let mut client = cluster.frontends[0].connect();
                let replies =
                    ["GET k", "WATCH k", "SCAN 0", "MULTI", "INCR k", "EXEC"].map(|line| client.command(line));
                assert_eq!(
                    replies.each_ref().map(|reply| reply.is_error("BUSY")),
                    [true, true, true, false, false, true]
                );
                assert_eq!([status("/health"), status("/ready")], [Some(200); 2]);
                assert_eq!(killer.connect().command("SCRIPT KILL"), Reply::ok());
            });
            assert!(script.next_reply().words().contains("killed by user"));
            assert!(matches!(waiting.next_reply(), reply if reply.is_nil() || reply.is_error("BUSY")));
        }
        assert_eq!(other.connect().command("FOREBAY.TOPOLOGY"), topology, "the cluster has changed");
    }

    #[test]
    fn write_that_a_busy_owner_refuses_in_part_is_unsure() {
        let cluster = Cluster::start(ClusterOptions::default());
        let busy = cluster.owner_of("k");
        let other = (0..).map(|number| format!("k{number}")).find(|key| cluster.owner_of(key) != busy).expect("a key");
        let mut client = cluster.nodes[cluster.owner_of(&other)].connect();
        let (mut operator, mut script) = (cluster.nodes[busy].connect(), cluster.nodes[busy].connect());
        operator.command("CONFIG SET busy-reply-threshold 10");
        script.begin("EVAL 'while true do end' 1 k");
        await_busy(&mut operator);
        assert!(client.command(&format!("MGET k {other}")).is_error("BUSY"));
        assert!(client.command(&format!("MSET k 1 {other} 1")).is_error("UNSURE"));
        assert!(client.command("FLUSHALL").is_error("UNSURE"));
        assert_eq!(operator.command("SCRIPT KILL"), Reply::ok());
    }

    #[test]
    fn replicas_have_nothing_of_a_script_that_has_not_ended() {
        let mut cluster = Cluster::start(ClusterOptions::with(TOGETHER));
        let owner = cluster.owner_of("k");
        let mut client = cluster.nodes[cluster.others(owner)[0]].connect();
        client.command("SET k before");
        let mut operator = cluster.nodes[owner].connect();
        operator.command("CONFIG SET busy-reply-threshold 10");
        let mut script = cluster.nodes[owner].connect();
        script.begin("EVAL \"redis.call('mset', 'k', 'half', 'new', 1) while true do end\" 0");
        await_busy(&mut operator);
        assert!(client.command("SCRIPT KILL").is_error("UNKILLABLE"));
        operator.begin("SHUTDOWN NOSAVE");
        assert!(cluster.nodes[owner].await_end().success());
        client.await_reply("GET k", &Reply::bulk("before"));
        assert!(client.command("GET new").is_nil());
    }

    /// ioredis sends a script's text once on each connection, and its name from then on.
    #[test]
    fn script_of_a_failed_eval_is_cached() {
        let mut cluster = Cluster::start(ClusterOptions::with(TOGETHER));
        let owner = cluster.owner_of("key");
        let [other, left] = cluster.others(owner)[..] else { panic!("three nodes") };
        let [mut plain, mut queueing] = [(); 2].map(|()| cluster.nodes[left].connect());
        cluster.nodes[owner].kill();
        cluster.nodes[other].kill();
        plain.begin("EVAL 'return 1' 1 key");
        assert_eq!(queueing.command("MULTI"), Reply::ok());
        assert_eq!(queueing.command("EVAL 'return 2' 1 key").words(), "QUEUED");
        for reply in [queueing.command("EXEC"), plain.next_reply()] {
            assert!(reply.is_error("CLUSTERDOWN") || reply.is_error("UNSURE"), "{reply}");
        }

        cluster.nodes[owner].restart();
        cluster.nodes[other].restart();
        cluster.await_settled();
        let names = ["e0e1f9fabfc9d4800c877a703b823ac0578ff8db", "7f923f79fe76194c868d7e1d0820de36700eb649"];
        for (number, name) in (1..).zip(names) {
            assert_eq!(plain.command(&format!("EVALSHA {name} 1 key")), Reply::Integer(number));
        }
    }
}
