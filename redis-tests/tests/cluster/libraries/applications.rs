//! Programs with the default settings of popular client libraries see one Redis server: they use
//! any keys together, without hash tags. At the end, each program of `clients/applications`
//! compares its own counts with the data on the server.
//!
//! The programs run against redis-server and against one node while their connections are closed,
//! and against a cluster while its nodes are killed.

use std::ffi::OsStr;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::cluster::balancer::Balancer;
use forebay_redis_tests::cluster::haproxy::Haproxy;
use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::faulty_disk::FaultyDisk;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::programs::{StopFile, installed, output, script_path};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, Server, Target};
use tempfile::TempDir;

/// Time limit for a cluster to fill its replicas. An unoptimized build needs minutes.
const SETTLING: Duration = Duration::from_secs(300);

/// How often the connections to a single server are closed.
const CLOSES: usize = 3;

const POWER_FAILURES: usize = 50;

macro_rules! applications {
    ($($name:ident: $application:expr),* $(,)?) => {
        mod redis_server {
            $(#[test] #[ignore = "run it by make test-applications"]
            fn $name() { super::run_while_connections_close(&super::Target::Redis.start(), $application); })*
        }
        mod one_node {
            $(#[test] #[ignore = "run it by make test-applications"]
            fn $name() { super::run_while_connections_close(&super::one_node(), $application); })*
        }
        mod cluster {
            $(#[test] #[ignore = "run it by make test-applications"]
            fn $name() { super::run_with_preset(super::Way::AnyNode, $application); })*
        }
        mod frontend {
            $(#[test] #[ignore = "run it by make test-applications"]
            fn $name() { super::run_with_preset(super::Way::Frontend, $application); })*
        }
        mod haproxy {
            $(#[test] #[ignore = "run it by make test-applications"]
            fn $name() { super::run_with_preset(super::Way::Haproxy, $application); })*
        }
    };
}

applications!(
    django: super::python("django_cache.py"),
    redis_py: super::python("transactions.py"),
    job_queue: super::python("job_queue.py"),
    arq: super::arq(),
    go_redis: super::go("go-redis"),
    rueidis: super::go("rueidis"),
    valkey_go: super::go("valkey-go"),
    jedis: super::java("jedis"),
    lettuce: super::java("lettuce").with_lasting_connections(),
    bullmq: super::node(10, "bullmq.mjs"),
    socket_io: super::node(100, "socket_io.mjs"),
    rate_limiter_flexible: super::node(100, "rate_limiter.mjs"),
    redis_py_lock: super::python("locks.py"),
    rq: super::python_queue("applications", "rq_jobs.py"),
    celery: super::python_queue("celery", "celery_tasks.py"),
    redisson: super::java_program(50, "RedissonObjects"),
    spring_session: super::java_program(8, "SpringSessions"),
    asynq: super::go("asynq").with_rounds(3),
    redsync: super::go("redsync").with_rounds(100),
    sidekiq: super::sidekiq(),
);

const PRESET: &str = "--preset single-server";

/// How a program reaches a cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Way {
    AnyNode,
    Frontend,
    Haproxy,
}

/// The Go libraries behave as cluster clients if a node says that it is one of a cluster.
fn one_node() -> Server {
    let args = ["--preset", "single-server"].map(str::to_owned).to_vec();
    Server::Forebay(Forebay::start(ForebayOptions { args, ..ForebayOptions::default() }).expect("the node starts"))
}

// ---- leaderboards, which only Forebay loads from Postgres ---------------------------------------

const LEADERBOARDS: &str = r#"
    [[group]]
    name = "board"
    key = "board:{region}"
    load = "SELECT player, points FROM scores WHERE region = $1"
    as = "zset"
    invalidated_by = ["scores(region)"]
"#;

#[test]
#[ignore = "run it by make test-applications"]
fn one_node_loads_leaderboards() {
    let database = scores();
    let node = Server::Forebay(Forebay::with_database(&database, LEADERBOARDS, &[]));
    run_while_connections_close(&node, python("leaderboard.py").with(&database.url()));
}

#[test]
#[ignore = "run it by make test-applications"]
fn a_cluster_loads_leaderboards() {
    let database = scores();
    let options = ClusterOptions::with(PRESET).in_front_of(&database.url(), LEADERBOARDS);
    run_while_nodes_are_killed(options, Way::AnyNode, python("leaderboard.py").with(&database.url()));
}

fn scores() -> Database {
    Database::start("CREATE TABLE scores (region text, player text, points int, PRIMARY KEY (region, player))")
}

// ---- a backlog of jobs --------------------------------------------------------------------------

#[test]
#[ignore = "run it by make test-applications"]
fn a_backlog_of_bullmq_survives_the_end_of_all_nodes() {
    let mut cluster = Cluster::start(ClusterOptions::with(&format!("{PRESET} --save 1h")));
    let address = cluster.nodes[0].address();
    let backlog = |arguments: &str| {
        let mut command = node(0, "bullmq_backlog.mjs").command;
        command.args([address.ip().to_string(), address.port().to_string()]).args(arguments.split(' '));
        assert_eq!(output(command, "").trim(), "ok");
    };
    let start = |cluster: &mut Cluster| {
        cluster.nodes.iter_mut().for_each(NodeProcess::start);
        await_settled(cluster);
    };
    backlog("add 0 10000");
    cluster.nodes.iter().for_each(NodeProcess::terminate);
    assert!(cluster.nodes.iter_mut().all(|node| node.await_end().success()));
    start(&mut cluster);

    backlog("add 10000 11000");
    assert_eq!(cluster.nodes[1].connect().command("SAVE"), Reply::ok());
    backlog("add 11000 11500");
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    start(&mut cluster);
    backlog("work 11000");
}

// ---- power failures -----------------------------------------------------------------------------

#[test]
#[ignore = "run it by make test-applications"]
fn bullmq_loses_no_job_in_power_failures() {
    run_during_power_failures(node(3, "bullmq.mjs"));
}

#[test]
#[ignore = "run it by make test-applications"]
fn rq_loses_no_job_in_power_failures() {
    run_during_power_failures(python_queue("applications", "rq_jobs.py").with_rounds(1));
}

/// All nodes are killed, and their logs lose what was not synced.
fn run_during_power_failures(mut application: Application) {
    application.command.env("POWER_FAILURES", POWER_FAILURES.to_string());
    let options = ClusterOptions::with(&format!("{PRESET} --appendonly yes --appendfsync always"));
    let (mut cluster, disk, mut unsynced) = (Cluster::prepare(options), FaultyDisk::build(), 0);
    for node in &mut cluster.nodes {
        node.use_disk(&disk);
        node.start();
    }
    await_settled(&cluster);
    let balancer = Balancer::before(cluster.addresses());
    application.run(balancer.address(), |await_rounds| {
        for _ in 0..POWER_FAILURES {
            cluster.nodes.iter().for_each(NodeProcess::pause);
            cluster.nodes.iter_mut().for_each(NodeProcess::kill);
            unsynced += cluster.nodes.iter().map(|node| disk.cut_unsynced(&node.data())).sum::<u64>();
            cluster.nodes.iter_mut().for_each(NodeProcess::start);
            await_settled(&cluster);
            await_rounds();
        }
    });
    println!("{POWER_FAILURES} power failures have cut off {unsynced} bytes");
}

// ---- haproxy ------------------------------------------------------------------------------------

#[test]
#[ignore = "run it by make test-applications"]
fn haproxy_prefers_the_owner_and_refuses_no_client_during_a_failover() {
    let mut cluster = Cluster::start(ClusterOptions::with(PRESET));
    let haproxy = Haproxy::before(&cluster);
    let connect = || Connection::open_within(haproxy.address, TIMEOUT).expect("a connection");
    let process = |mut client: Connection| client.figure("server", "process_id");
    for _ in 0..3 {
        let owner = owner_of_all_slots(&cluster);
        let (expected, other) = (process(cluster.nodes[owner].connect()), cluster.others(owner)[0]);
        assert!(eventually(TIMEOUT, || (0..9).all(|_| process(connect()) == expected)));
        assert_eq!(connect().command("SET key 1"), Reply::ok());
        cluster.nodes[owner].kill();
        let (killed, direct) = (Instant::now(), cluster.nodes[other].connect());
        let time = |mut client: Connection| {
            assert_eq!(client.command("GET key"), Reply::bulk("1"));
            killed.elapsed()
        };
        thread::scope(|scope| {
            scope.spawn(|| println!("a node answers after {:.2?}", time(direct)));
            println!("haproxy answers after {:.2?}", time(connect()));
        });
        cluster.nodes[owner].restart();
        await_settled(&cluster);
    }
}

// ---- faults -------------------------------------------------------------------------------------

fn run_while_connections_close(server: &Server, application: Application) {
    let needs_lasting_connections = application.needs_lasting_connections;
    application.run(server.address(), |await_rounds| {
        for _ in 0..CLOSES {
            if !needs_lasting_connections {
                let closed = server.connect().command("CLIENT KILL TYPE normal SKIPME yes");
                assert!(matches!(closed, Reply::Integer(1..)), "{closed}");
            }
            await_rounds();
        }
    });
}

fn run_with_preset(way: Way, application: Application) {
    if way == Way::Haproxy && application.needs_lasting_connections {
        return println!("skipped: the owner's death closes the connections, which this library does not survive");
    }
    run_while_nodes_are_killed(ClusterOptions::with(PRESET), way, application);
}

/// The owner of all slots is killed and restarted, and then another node.
fn run_while_nodes_are_killed(options: ClusterOptions, way: Way, application: Application) {
    let mut cluster = Cluster::prepare(options);
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    await_settled(&cluster);
    let owner = owner_of_all_slots(&cluster);
    let [second, spared] = cluster.others(owner)[..] else { panic!("three nodes") };
    let balancer = Balancer::before(cluster.addresses());
    let haproxy = (way == Way::Haproxy).then(|| Haproxy::before(&cluster));
    let frontend = (way == Way::Frontend).then(|| cluster.add_frontend(&[0, 1, 2]));
    let address = match (&haproxy, frontend) {
        (Some(haproxy), _) => haproxy.address,
        (_, Some(frontend)) => cluster.frontends[frontend].address(),
        _ if application.needs_lasting_connections => cluster.nodes[spared].address(),
        _ => balancer.address(),
    };
    application.run(address, |await_rounds| {
        for victim in [owner, second] {
            cluster.nodes[victim].kill();
            await_rounds();
            cluster.nodes[victim].restart();
            await_settled(&cluster);
            await_rounds();
        }
    });
}

fn owner_of_all_slots(cluster: &Cluster) -> usize {
    let view = cluster.nodes[0].view().expect("a view");
    let owners: Vec<String> = view.shares().into_keys().collect();
    let is_owner = |node: &NodeProcess| owners == [node.host().to_string()];
    cluster.nodes.iter().position(is_owner).unwrap_or_else(|| panic!("the slots have several owners: {owners:?}"))
}

fn await_settled(cluster: &Cluster) {
    cluster.nodes.iter().for_each(NodeProcess::await_ready);
    cluster.await_settled_within(cluster.nodes.len(), SETTLING);
}

// ---- programs -----------------------------------------------------------------------------------

/// A program that gets a host, a port and a directory as arguments. In this directory, the length
/// of the file `rounds` is the number of finished rounds, and the file `stop` ends the program.
struct Application {
    command: Command,
    /// The rounds that the program must finish before and after each fault.
    rounds: u64,
    /// Arguments after the three of every program.
    further: Vec<String>,
    needs_lasting_connections: bool,
}

fn python(script: &str) -> Application {
    Application::new(100, &installed("applications/bin/python"), [program(script)])
}

fn arq() -> Application {
    Application::new(10, &installed("arq/bin/python"), [program("arq_jobs.py")])
}

fn python_queue(environment: &str, script: &str) -> Application {
    Application::new(5, &installed(environment).join("bin/python"), [program(script)])
}

fn program(script: &str) -> String {
    script_path("applications/python").join(script).display().to_string()
}

fn go(library: &str) -> Application {
    Application::new(1000, &installed("go-applications"), [library])
}

fn java(library: &str) -> Application {
    let mut application = java_program(1000, "Transactions");
    application.command.arg(library);
    application
}

fn java_program(rounds: u64, class: &str) -> Application {
    let classes = format!("{}:{}/*", installed("java/classes").display(), installed("java/libraries").display());
    Application::new(rounds, Path::new("java"), ["-cp".to_owned(), classes, format!("applications.{class}")])
}

fn node(rounds: u64, script: &str) -> Application {
    let mut application = Application::new(rounds, Path::new("node"), [script_path("applications/node").join(script)]);
    application.command.env("NODE_CLIENTS", installed("applications-node"));
    application
}

fn sidekiq() -> Application {
    Application::new(50, Path::new("ruby"), [script_path("applications/ruby/sidekiq_jobs.rb")])
}

impl Application {
    fn new(rounds: u64, program: &Path, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        let mut command = Command::new(program);
        command.args(arguments);
        Self { command, rounds, further: Vec::new(), needs_lasting_connections: false }
    }

    fn with(mut self, argument: &str) -> Self {
        self.further.push(argument.to_owned());
        self
    }

    fn with_rounds(mut self, rounds: u64) -> Self {
        self.rounds = rounds;
        self
    }

    /// For Lettuce. If a connection closes within a transaction, Lettuce sends the other commands
    /// of the transaction over a new connection, without MULTI. So the transaction is carried out
    /// in part, also by redis-server.
    fn with_lasting_connections(mut self) -> Self {
        self.needs_lasting_connections = true;
        self
    }

    /// Runs the program during `faults`, which gets a function that waits for further rounds.
    fn run(mut self, address: SocketAddr, faults: impl FnOnce(&dyn Fn())) {
        let directory = TempDir::new().expect("a temporary directory");
        let [rounds, stop] = ["rounds", "stop"].map(|name| directory.path().join(name));
        self.command.args([address.ip().to_string(), address.port().to_string()]);
        self.command.arg(directory.path()).args(&self.further);
        thread::scope(|scope| {
            let program = scope.spawn(|| output(self.command, ""));
            let over = StopFile::at(stop);
            let finished = || fs::metadata(&rounds).map_or(0, |file| file.len());
            let await_rounds = || {
                let enough = finished() + self.rounds;
                eventually(TIMEOUT, || finished() >= enough || program.is_finished());
                assert!(finished() >= enough, "the program has finished only {} rounds", finished());
            };
            await_rounds();
            faults(&await_rounds);
            drop(over);
            print!("{}", program.join().expect("the program has found no fault"));
        });
    }
}
