//! `--preset single-server`.

use forebay_redis_tests::cluster::node::{NodeProcess, PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::http;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

#[test]
fn each_monitor_sees_all_clients_and_their_scripts() {
    let cluster = start();
    let (mut clients, mut expected) = (named_clients(&cluster), Vec::new());
    let mut monitors: Vec<_> = cluster.nodes.iter().chain(&cluster.frontends).map(NodeProcess::connect).collect();
    assert!(monitors.iter_mut().all(|monitor| monitor.command("MONITOR") == Reply::ok()));
    for (at, client) in clients.iter_mut().enumerate() {
        client.command(&format!("SET shown:{at} 1"));
        client.command(&format!("EVAL \"return redis.call('get', KEYS[1])\" 1 shown:{at}"));
        expected.extend([
            format!(r#"] "SET" "shown:{at}" "1""#),
            format!(r#"" "1" "shown:{at}""#),
            format!(r#"lua] "get" "shown:{at}""#),
        ]);
    }
    for monitor in &mut monitors {
        let shown = std::iter::repeat_with(|| next(monitor).words()).filter(|line| line.contains("shown:"));
        let mut lines: Vec<_> = shown.take(expected.len()).collect();
        // On a busy machine, a script can end several rounds after its commands.
        lines.sort_by_key(|line| line.split(' ').next().map(str::to_owned));
        assert!(lines.iter().zip(&expected).all(|(line, end)| line.ends_with(end)), "{lines:#?}");
    }
}

mod faults {
    use super::*;

    #[test]
    fn nodes_with_the_preset_and_a_frontend_without_it_act_as_one_server() {
        let cluster = start();
        let (owner, mut client) = (&cluster.nodes[cluster.owner_of("0")], cluster.frontends[0].connect());
        client.run_all((0..500).map(|key| format!("SET {key} 1")));
        for process in cluster.nodes.iter().chain(&cluster.frontends) {
            let mut client = process.connect();
            client.run_all(["RENAME 0 other", "RENAME other 0", "REPLICAOF NO ONE"].map(str::to_owned));
            assert_eq!(client.figure("cluster", "cluster_enabled"), 0);
            let step = client.command("SCAN 0 COUNT 1000");
            assert_eq!(
                step.items().map(|step| (step[0].words(), step[1].items().map(<[_]>::len))),
                Some(("0".into(), Some(500)))
            );
            for unpack in ["unpack", "table.unpack"] {
                let refusal = client.command(&format!("EVAL \"return {unpack}({{}}, 1, 8000)\" 1 0"));
                assert!(refusal.words().contains("too many results"), "{refusal}");
            }
            let status = if process.host() == owner.host() { 200 } else { 503 };
            assert_eq!(http::status((process.host(), PORTS.metrics).into(), "/owner"), Some(status));
        }
        assert_eq!(owner.connect().command("CONFIG SET maxmemory 1"), Reply::ok());
        let refusal = client.command("SET more 1");
        assert!(refusal.is_error("OOM") && refusal.words().contains("volatile-lrfu"), "{refusal}");
        owner.pause();
        client.begin("INCR 0");
        assert!(client.is_closed() && !client.ended_between_replies());
    }

    #[test]
    fn the_preset_warns_in_a_cluster_that_spreads_its_keys() {
        let mut cluster = Cluster::start(ClusterOptions { nodes: 1, ..ClusterOptions::default() });
        cluster.nodes[0].kill();
        cluster.nodes[0].add_args(&["--preset", "single-server"]);
        cluster.nodes[0].restart();
        cluster.nodes[0].await_words(&["despite --preset single-server", "forebay cluster placement together"]);
    }

    #[test]
    fn a_transaction_waits_until_a_frontend_knows_the_placement() {
        let mut cluster = start();
        cluster.frontends[0].kill();
        cluster.nodes.iter().for_each(NodeProcess::pause);
        cluster.frontends[0].start();
        assert!(eventually(TIMEOUT, || cluster.frontends[0].connectable()));
        let mut client = cluster.frontends[0].connect();
        for (command, reply) in [("MULTI", "OK"), ("EXISTS a", "QUEUED"), ("EXISTS b", "QUEUED")] {
            assert_eq!(client.command(command).words(), reply);
        }
        client.begin("EXEC");
        cluster.nodes.iter().for_each(NodeProcess::resume);
        assert_eq!(next(&mut client).items(), Some(&[Reply::Integer(0), Reply::Integer(0)][..]));
    }

    #[test]
    fn commands_about_clients_reach_all_processes() {
        let mut cluster = start();
        cluster.add_frontend(&[0, 1, 2]);
        let (mut clients, processes) = (named_clients(&cluster), || cluster.nodes.iter().chain(&cluster.frontends));
        for (admin, target) in (0..clients.len()).flat_map(|admin| processes().map(move |target| (admin, target))) {
            let (admin, [mut first, mut second]) = (&mut clients[admin], [target.connect(), target.connect()]);
            let Reply::Integer(id) = first.command("CLIENT ID") else { panic!("no id") };
            assert_eq!(admin.command(&format!("CLIENT LIST ID {id}")).words().lines().count(), 1);
            first.begin("BLPOP empty 0");
            assert!(eventually(TIMEOUT, || admin.command(&format!("CLIENT UNBLOCK {id}")) == Reply::Integer(1)));
            assert!(next(&mut first).is_nil());
            assert_eq!(admin.command(&format!("CLIENT KILL ID {id}")), Reply::Integer(1));
            let info = second.command("CLIENT INFO").words();
            let kill = format!("CLIENT KILL {}", info.split([' ', '=']).nth(3).expect("an address"));
            assert_eq!(admin.command(&kill), Reply::ok());
            assert!(first.is_closed() && second.is_closed());
        }
        assert!(clients[0].command("CLIENT KILL 127.0.0.1:1").is_error("ERR No such client"));
        assert_eq!(count_named(&mut Connection::open(cluster.nodes[0].direct()).expect("a connection")), 1);

        cluster.frontends[1].pause();
        assert!(clients[0].command("CLIENT LIST").is_error("TRYAGAIN a frontend does not answer"));
        cluster.frontends[1].resume();
        assert!(eventually(TIMEOUT, || count_named(&mut clients[0]) == 5));
        cluster.frontends[1].kill();
        cluster.nodes[0].kill();
        assert!(eventually(TIMEOUT, || clients[1..4].iter_mut().all(|client| count_named(client) == 3)));
    }
}

/// Three nodes with the preset, and a frontend without it.
fn start() -> Cluster {
    let mut cluster = Cluster::prepare(ClusterOptions::with_defaults());
    for node in &mut cluster.nodes {
        node.add_args(&["--preset", "single-server"]);
        node.start();
    }
    cluster.nodes.iter().for_each(NodeProcess::await_ready);
    cluster.await_settled();
    cluster.add_frontend(&[0, 1, 2]);
    cluster
}

/// A client of each process. Returns when each of them sees all others.
fn named_clients(cluster: &Cluster) -> Vec<Connection> {
    let mut clients: Vec<_> = cluster.nodes.iter().chain(&cluster.frontends).map(NodeProcess::connect).collect();
    assert!(clients.iter_mut().all(|client| client.command("CLIENT SETNAME worker") == Reply::ok()));
    let all = clients.len();
    assert!(eventually(TIMEOUT, || clients.iter_mut().all(|client| count_named(client) == all)));
    clients
}

fn count_named(client: &mut Connection) -> usize {
    client.command("CLIENT LIST").words().matches(" name=worker ").count()
}

fn next(client: &mut Connection) -> Reply {
    Reply::parse(&client.read_raw().expect("a reply"))
}
