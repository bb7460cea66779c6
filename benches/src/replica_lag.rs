//! Measures how often a replica lacks a value right after the reply to its SET, and the processor
//! time of a replicated SET. Forebay and redis-server each have two replicas.

use std::net::SocketAddr;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::process::{eventually, processor_time};
use forebay_redis_tests::programs::output;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::RedisServer;

/// The reads of each measurement of the lag.
const TRIES: usize = 8000;

/// The loads of redis-benchmark: connections, pipeline, and SETs for each of [`TRIES`].
const LOADS: [(usize, usize, usize); 3] = [(1, 1, 2), (50, 1, 20), (4, 64, 100)];

/// A master with its replicas.
struct Subject {
    name: &'static str,
    master: SocketAddr,
    replicas: Vec<SocketAddr>,
    processes: Vec<u32>,
}

pub(crate) fn run() {
    let cluster = Cluster::start(ClusterOptions::with("--placement together"));
    let owner = cluster.owner_of("k");
    let forebay = Subject {
        name: "Forebay",
        master: cluster.nodes[owner].direct(),
        replicas: cluster.others(owner).into_iter().map(|node| cluster.nodes[node].direct()).collect(),
        processes: cluster.nodes.iter().filter_map(NodeProcess::process_id).collect(),
    };
    forebay.measure();
    drop(cluster);

    let start = |args: &[&str]| RedisServer::start(args).unwrap_or_else(|error| panic!("{error}"));
    let master = start(&["--repl-diskless-sync", "no"]);
    let port = master.address().port().to_string();
    let mut servers =
        [master, start(&["--replicaof", "127.0.0.1", &port]), start(&["--replicaof", "127.0.0.1", &port])];
    let redis = Subject {
        name: "redis-server",
        master: servers[0].address(),
        replicas: servers[1..].iter().map(RedisServer::address).collect(),
        processes: servers.iter_mut().map(|server| server.process().id()).collect(),
    };
    redis.measure();
}

impl Subject {
    fn measure(&self) {
        self.await_replicas();
        LOADS.into_iter().for_each(|load| self.measure_sets(load, "no readers"));
        // Consecutive connections belong to different workers, and only one worker has the feed.
        let mut readers: Vec<Connection> = self.replicas.iter().flat_map(|&at| [at, at]).map(connect).collect();
        // A redis-server without cluster mode refuses READONLY, and does not need it.
        readers.iter_mut().for_each(|reader| drop(reader.command("READONLY")));
        self.await_replicas();
        for (pause, keys) in [(Duration::ZERO, TRIES), (Duration::ZERO, 1), (Duration::from_millis(2), TRIES)] {
            self.measure_lag(&mut readers, pause, keys);
        }
        LOADS.into_iter().for_each(|load| self.measure_sets(load, "with readers"));
    }

    /// Writes `keys` keys in turn, and reads each new value at a replica until it is there. The
    /// servers are idle for `pause` before each SET.
    fn measure_lag(&self, readers: &mut [Connection], pause: Duration, keys: usize) {
        let mut writer = connect(self.master);
        let mut lags = Vec::new();
        for n in 0..TRIES {
            thread::sleep(pause);
            let (key, reader) =
                (format!("lag:{}:{keys}:{}", pause.as_millis(), n % keys), &mut readers[n % readers.len()]);
            let (get, value) = (format!("GET {key}"), Reply::bulk(&n.to_string()));
            assert_eq!(writer.command(&format!("SET {key} {n}")), Reply::ok());
            let written = Instant::now();
            let mut reply = reader.command(&get);
            let was_late = reply != value;
            while reply != value && written.elapsed() < TIMEOUT {
                reply = reader.command(&get);
            }
            lags.extend(was_late.then(|| written.elapsed()));
            assert_eq!(reply, value, "{key} at a replica of {}", self.name);
        }
        let (share, longest) =
            (100.0 * lags.len() as f64 / TRIES as f64, lags.iter().max().copied().unwrap_or_default());
        println!(
            "{}, {keys} keys, pause {pause:?}: {share:.2} % of {TRIES} GETs missed the write, for up to {longest:.1?}",
            self.name
        );
    }

    fn measure_sets(&self, (connections, pipeline, factor): (usize, usize, usize), readers: &str) {
        let idle_share = self.idle_share();
        let sets = factor * TRIES;
        let mut command = Command::new("redis-benchmark");
        command.args(["-h", &self.master.ip().to_string(), "-p", &self.master.port().to_string()]);
        command.args(format!("-q -t set -r 10000 -n {sets} -c {connections} -P {pipeline}").split(' '));
        let (before, began) = (self.used(), Instant::now());
        output(command, "");
        let rate = sets as f64 / began.elapsed().as_secs_f64();
        self.await_replicas();
        let seconds = (self.used() - before).as_secs_f64() - idle_share * began.elapsed().as_secs_f64();
        let micros = seconds * 1e6 / sets as f64;
        println!(
            "{}, {readers}, {connections} connections, pipeline {pipeline}: {micros:.2} µs of all three servers for a SET, \
             {rate:.0} SETs a second",
            self.name
        );
    }

    /// The processor time of all servers so far.
    fn used(&self) -> Duration {
        self.processes.iter().copied().map(processor_time).sum()
    }

    /// The share of a processor that the servers use without requests.
    fn idle_share(&self) -> f64 {
        let (before, began) = (self.used(), Instant::now());
        thread::sleep(Duration::from_millis(500));
        (self.used() - before).as_secs_f64() / began.elapsed().as_secs_f64()
    }

    /// Waits until both replicas have all writes so far.
    fn await_replicas(&self) {
        let mut client = connect(self.master);
        let have_all =
            || client.command("SET mark x") == Reply::ok() && client.command("WAIT 2 1000") == Reply::Integer(2);
        assert!(eventually(TIMEOUT, have_all), "the replicas of {} stay behind", self.name);
    }
}

fn connect(address: SocketAddr) -> Connection {
    Connection::open(address).unwrap_or_else(|error| panic!("{address}: {error}"))
}
