//! A cluster at its memory limit evicts as one node does: cold keys go, and each owner keeps its
//! share.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::cluster::failover_client::{CallResult, FailoverClient};
use forebay_redis_tests::cluster::node::NodeProcess;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;
use forebay_redis_tests::stop_on_drop::StopOnDrop;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const HOT_KEYS: usize = 600;

/// Requests in one pipeline.
const BATCH: usize = 100;

/// Reads the keys, and sets the missing ones. Returns the number of hits.
fn read_aside(client: &mut Connection, keys: &[String], value: &str) -> usize {
    let reads: Vec<_> = keys.iter().map(|key| vec!["STRLEN".to_owned(), key.clone()]).collect();
    let replies = client.pipeline(&reads).expect("the node replies");
    let missing = keys.iter().zip(replies).filter(|(_, reply)| *reply == Reply::Integer(0));
    let writes: Vec<_> = missing.map(|(key, _)| vec!["SET".to_owned(), key.clone(), value.to_owned()]).collect();
    let replies = client.pipeline(&writes).expect("the node replies");
    assert!(replies.iter().all(|reply| *reply == Reply::ok()), "{:?}", replies.iter().find(|reply| reply.is_error("")));
    keys.len() - writes.len()
}

/// Starts a node for each pair of a memory limit and a weight.
fn start(nodes: &[(&str, u32)]) -> Cluster {
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: nodes.len(), ..ClusterOptions::default() });
    for (node, (limit, weight)) in cluster.nodes.iter_mut().zip(nodes) {
        node.add_args(&["--maxmemory", limit, "--maxmemory-policy", "allkeys-lrfu", "--weight", &weight.to_string()]);
        node.start();
    }
    cluster.await_settled();
    cluster
}

fn owned_keys(node: &NodeProcess) -> f64 {
    match Connection::open(node.direct()).expect("the cluster port").command("DBSIZE") {
        Reply::Integer(keys) => keys as f64,
        other => panic!("{other}"),
    }
}

#[test]
fn hot_keys_stay_and_each_owner_keeps_its_share() {
    for nodes in [[("64mb", 1); 3], [("48mb", 1), ("64mb", 1), ("256mb", 2)]] {
        let cluster = start(&nodes);
        let (mut client, value) = (cluster.nodes[0].connect(), "x".repeat(4_000));
        let hot: Vec<_> = (0..HOT_KEYS).map(|number| format!("hot:{number}")).collect();
        read_aside(&mut client, &hot, "1");
        let mut evicted = 0;
        for round in 0..400 {
            let cold: Vec<_> = (0..BATCH).map(|number| format!("cold:{round}:{number}")).collect();
            read_aside(&mut client, &cold, &value);
            if round % 10 == 0 {
                evicted += HOT_KEYS - read_aside(&mut client, &hot, "1");
            }
        }
        let shares: Vec<_> =
            cluster.running().zip(nodes).map(|(node, (_, weight))| owned_keys(node) / f64::from(weight)).collect();
        println!("{nodes:?}: hot keys were evicted {evicted} times; keys per weight: {shares:?}");
        assert!(evicted <= HOT_KEYS / 10, "{evicted}");
        let most = shares.iter().copied().fold(0.0, f64::max);
        assert!(most > 1_000.0 && shares.iter().all(|share| *share > most * 0.7), "{shares:?}");
    }
}

/// A key of a skewed distribution, in which each decade of ranks is equally likely.
fn skewed(random: &mut StdRng, keys: u32) -> u32 {
    f64::from(keys).powf(random.random()) as u32
}

#[test]
#[ignore = "takes minutes: make show-eviction"]
fn three_nodes_have_the_hit_ratio_of_one() {
    const ROUNDS: usize = 10_000;
    let hit_ratio = |nodes| {
        let cluster = start(&vec![("128mb", 1); nodes]);
        let (mut client, value, mut random) = (cluster.nodes[0].connect(), "x".repeat(4_000), StdRng::seed_from_u64(1));
        let mut round = |_| {
            let keys: Vec<_> = (0..BATCH).map(|_| format!("key:{}", skewed(&mut random, 1_000_000))).collect();
            read_aside(&mut client, &keys, &value)
        };
        (0..ROUNDS / 2).map(&mut round).for_each(drop);
        (0..ROUNDS).map(round).sum::<usize>() as f64 * 100.0 / (ROUNDS * BATCH) as f64
    };
    let (one, three) = (hit_ratio(1), hit_ratio(3));
    println!("hit ratio: {one:.2} % on one node, {three:.2} % on three");
    assert!(three >= one - 1.0);
}

/// 200 MB of rows that cannot be compressed.
const ROWS: u32 = 100_000;

const GROUPS: &str = r#"
[[group]]
name = "row"
key = "row:{id}"
load = "SELECT string_agg(sha256(int8send($1::int8 * 64 + n)), '') FROM generate_series(1, 64) n"
as = "string"
"#;

const QUEUES: u64 = 8;

/// The results of one client of the application.
#[derive(Debug, Default)]
struct Tally {
    /// The numbers of the requests that have succeeded.
    done: Vec<u64>,
    /// Errors by their first word. Requests without a reply count as `UNSURE`.
    errors: BTreeMap<String, u64>,
}

/// Sends the request for each number, with a pause after each, until `stop` is set.
fn repeat(
    mut client: FailoverClient,
    stop: &AtomicBool,
    pause: Duration,
    mut request: impl FnMut(u64) -> String,
) -> Tally {
    let mut tally = Tally::default();
    for number in (0..).take_while(|_| !stop.load(Relaxed)) {
        match client.call(&request(number).split(' ').collect::<Vec<_>>()) {
            CallResult::Reply(error) if error.is_error("") => {
                *tally.errors.entry(error.words().split(' ').next().unwrap_or_default().to_owned()).or_default() += 1;
            }
            CallResult::Reply(_) => tally.done.push(number),
            CallResult::Lost(_) | CallResult::NotSent(_) => *tally.errors.entry("UNSURE".to_owned()).or_default() += 1,
        }
        thread::sleep(pause);
    }
    tally
}

/// Kills and restarts one node after the other. Returns the number of kills.
fn kill_in_turn(cluster: &mut Cluster, time: Duration) -> usize {
    let (began, mut kills) = (Instant::now(), 0);
    while began.elapsed() < time {
        thread::sleep(Duration::from_secs(20));
        cluster.nodes[kills % 3].kill();
        thread::sleep(Duration::from_secs(3));
        cluster.nodes[kills % 3].restart();
        cluster.await_settled();
        kills += 1;
    }
    kills
}

fn run_mixed_application(policy: &str) {
    let database = Database::start("");
    let options = ClusterOptions::with(&format!("--maxmemory 96mb --maxmemory-policy {policy} --min-acks 2"));
    let mut cluster = Cluster::start(options.in_front_of(&database.url(), GROUPS));
    let (stop, addresses, session) = (&AtomicBool::new(false), cluster.addresses(), "s".repeat(1_000));
    let client = |at| FailoverClient::new(addresses.clone(), at, Duration::from_secs(20));
    let (kills, [rows, sessions, jobs]) = thread::scope(|scope| {
        let stopping = StopOnDrop::new(stop);
        let mut random = StdRng::seed_from_u64(1);
        let row = move |_| format!("STRLEN row:{}", skewed(&mut random, ROWS));
        let session = |number| format!("SET session:{} {session} EX 300", number % 10_000);
        let job = |number| format!("RPUSH jobs:{} {number}", number % QUEUES);
        let threads = [
            scope.spawn(move || repeat(client(0), stop, Duration::ZERO, row)),
            scope.spawn(move || repeat(client(1), stop, Duration::from_millis(2), session)),
            scope.spawn(move || repeat(client(2), stop, Duration::from_millis(5), job)),
        ];
        let is_full = || cluster.running().any(|node| node.connect().figure("stats", "evicted_keys") > 0);
        assert!(
            forebay_redis_tests::process::eventually(Duration::from_secs(600), is_full),
            "the nodes do not fill up"
        );
        let kills = kill_in_turn(&mut cluster, sizes::check_time(60));
        drop(stopping);
        (kills, threads.map(|thread| thread.join().expect("a client does not panic")))
    });
    let mut client = cluster.nodes[0].connect();
    let queues = (0..QUEUES).map(|queue| client.command(&format!("LRANGE jobs:{queue} 0 -1")));
    let queued: HashSet<String> =
        queues.flat_map(|jobs| jobs.items().expect("a list").iter().map(Reply::words).collect::<Vec<_>>()).collect();
    let lost = jobs.done.iter().filter(|job| !queued.contains(&job.to_string())).count();
    let hit_ratio = 100.0 - database.loaded_rows("sha256") as f64 * 100.0 / rows.done.len() as f64;
    let evicted: u64 = cluster.running().map(|node| node.connect().figure("stats", "evicted_keys")).sum();
    println!(
        "{policy}: {kills} kills; {lost} of {} jobs lost, errors {:?}; {} sessions written, errors {:?}; {} reads of rows, \
         {hit_ratio:.1} % hits, errors {:?}; {evicted} evictions by the last processes",
        jobs.done.len(),
        jobs.errors,
        sessions.done.len(),
        sessions.errors,
        rows.done.len(),
        rows.errors
    );
    assert!(evicted > 0, "the nodes did not reach their limit");
    assert_eq!(lost, 0);
    assert!(jobs.errors.keys().chain(sessions.errors.keys()).all(|word| word == "UNSURE"), "a write was refused");
}

#[test]
#[ignore = "takes minutes: make show-eviction"]
fn a_mixed_application_loses_no_job_under_the_default_policy() {
    run_mixed_application("volatile-lrfu");
}

#[test]
#[ignore = "takes minutes: make show-eviction"]
fn a_mixed_application_loses_no_job_under_noeviction() {
    run_mixed_application("noeviction");
}
