//! Transactions that are forwarded together with the rest of their pipeline.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;

use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::stop_on_drop::StopOnDrop;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// Each `#` stands for a hash tag.
const STEPS: [&str; 16] = [
    "MULTI|INCR #a|PEXPIRE #a 1000000|EXEC",
    "MULTI|INCR #a|INCR #b|EXEC",
    "MULTI|GET #a|MGET #a #b|EXEC",
    "MULTI|INCR #a|LPUSH #a 1|EXEC",
    "MULTI|EVAL return(redis.call('incr',KEYS[1])) 1 #a|EXEC",
    "GET #a",
    "INCR #a",
    "DEL #b",
    "MULTI|INCR #a|DISCARD",
    "MULTI|INCR #a|INCR|EXEC",
    "MULTI|INCR #a|MULTI|PING|EXEC",
    "MULTI|RPUSH #list 1|BLPOP #list 0|EXEC",
    "MULTI|EXEC|EXEC",
    "WATCH #a|INCR #a|MULTI|INCR #b|EXEC",
    "WATCH #a|GET #a|MULTI|INCR #a|EXEC",
    "SELECT 1|MULTI|INCR #a|EXEC|SELECT 0",
];

#[test]
fn random_pipelines_have_the_same_replies_as_on_a_single_node() {
    let single = Cluster::start(ClusterOptions { nodes: 1, ..ClusterOptions::default() });
    let (mut cluster, mut random) = (Cluster::start(ClusterOptions::default()), StdRng::seed_from_u64(1));
    cluster.add_frontend(&[0, 1, 2]);
    for process in cluster.nodes.iter().chain(&cluster.frontends) {
        // The first half of the steps can be sent ahead, so that bundles get long.
        for steps in [&STEPS[..8], &STEPS] {
            let step = |_| {
                steps.choose(&mut random).expect("a step").replace('#', &format!("{{{}}}", random.random_range(0..6)))
            };
            let lines = (0..300).map(step).collect::<Vec<_>>().join("|");
            assert_eq!(send(&mut process.connect(), &lines), send(&mut single.nodes[0].connect(), &lines));
        }
    }
}

#[test]
fn transactions_share_calls_and_run_once_and_in_order_while_slots_move() {
    const COUNT: usize = 240;
    let mut cluster = Cluster::start(ClusterOptions::with("--placement together --min-acks 2"));
    cluster.add_frontend(&[0, 1, 2]);
    let lines = (0..COUNT).map(|at| format!("MULTI|INCR key:{}|EXEC", at % 6)).collect::<Vec<_>>().join("|");
    let (mut client, mut sent, should_stop) = (cluster.frontends[0].connect(), 0, AtomicBool::new(false));
    let mut round = || {
        for replies in send(&mut client, &lines).chunks(3) {
            assert_eq!(replies[2], Reply::Array(vec![Reply::Integer(sent / 6 + 1)]));
            sent += 1;
        }
    };
    let calls = || -> usize {
        let page = cluster.frontends[0].page("/metrics");
        let samples = page.lines().filter(|line| line.starts_with("forebay_peer_calls_total"));
        samples.filter_map(|line| line.rsplit(' ').next()?.parse::<usize>().ok()).sum()
    };
    let before = calls();
    round();
    assert!((1..COUNT / 2).contains(&(calls() - before)), "{} calls", calls() - before);
    thread::scope(|scope| {
        let _stop = StopOnDrop::new(&should_stop);
        scope.spawn(|| {
            while !should_stop.load(Relaxed) {
                round();
            }
        });
        cluster.command(0, &["placement", "spread"]).expect("the placement changes");
        cluster.await_settled();
    });
}

fn send(client: &mut Connection, lines: &str) -> Vec<Reply> {
    let requests: Vec<_> = lines.split('|').map(|line| line.split(' ').map(str::to_owned).collect()).collect();
    client.pipeline(&requests).expect("replies")
}
