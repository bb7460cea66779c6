//! `--preset single-server`.

use forebay_redis_tests::cluster::node::{NodeProcess, PORTS};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::http;
use forebay_redis_tests::reply::Reply;

#[test]
fn nodes_with_the_preset_and_a_frontend_without_it_act_as_one_server() {
    let mut cluster = Cluster::prepare(ClusterOptions::default());
    for node in &mut cluster.nodes {
        node.add_args(&["--preset", "single-server"]);
        node.start();
    }
    cluster.nodes.iter().for_each(NodeProcess::await_ready);
    cluster.await_settled();
    cluster.add_frontend(&[0, 1, 2]);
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
        assert!(client.command("EVAL \"return unpack({}, 1, 8000)\" 1 0").words().contains("too many results"));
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
