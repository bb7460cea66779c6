//! `forebay demo` serves its example keys, plays its scenes, and removes its files at the end.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStdout, Stdio};
use std::time::{Duration, Instant};

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::process::{eventually, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::forebay_command;
use tempfile::TempDir;

/// The time limit for a line of output, and for the end of the demo.
const TIMEOUT: Duration = Duration::from_secs(60);

const FREE_PORTS: [&str; 10] =
    ["--port", "0", "--direct-port", "0", "--http-port", "0", "--metrics-port", "0", "--peer-port", "0"];

/// A running demo, killed on drop.
struct Demo {
    process: Child,
    output: BufReader<ChildStdout>,
    temporary: TempDir,
}

impl Demo {
    fn start(args: &[&str]) -> Demo {
        let temporary = TempDir::new().expect("a temporary directory");
        let mut process = forebay_command()
            .arg("demo")
            .args(args)
            .env("TMPDIR", temporary.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the binary can be run");
        let output = BufReader::new(process.stdout.take().expect("it is piped"));
        Demo { process, output, temporary }
    }

    fn press(&mut self, key: char) {
        writeln!(self.process.stdin.as_mut().expect("it is piped"), "{key}").expect("the demo reads");
    }

    /// Changes a row, and checks that each of the running `nodes` shows the new population.
    fn assert_change_is_shown(&mut self, nodes: usize) {
        self.press('c');
        self.line_with("A row changes");
        let mut population = || {
            let line = self.line_with("> GET rank:1 ");
            line.rsplit(' ')
                .next()
                .and_then(|last| last.trim_end_matches(['"', '\n']).parse::<u64>().ok())
                .expect(&line)
        };
        let before = population();
        for _ in 0..nodes {
            assert_eq!(population(), before + 1);
        }
    }

    /// Reads the output up to the line that contains `words`.
    fn line_with(&mut self, words: &str) -> String {
        let mut line = String::new();
        let began = Instant::now();
        while self.output.read_line(&mut line).expect("it is text") > 0 {
            assert!(began.elapsed() < TIMEOUT, "the demo does not print {words:?}");
            if line.contains(words) {
                return line;
            }
            line.clear();
        }
        panic!("the demo ended without printing {words:?}: {}", self.complaint());
    }

    /// The standard error. Call it after the end of the process.
    fn complaint(&mut self) -> String {
        let mut text = String::new();
        if let Some(mut errors) = self.process.stderr.take() {
            errors.read_to_string(&mut text).expect("it is text");
        }
        text
    }

    /// Waits until the process ends. True if it succeeded.
    fn ends_well(&mut self) -> bool {
        let process = &mut self.process;
        assert!(eventually(TIMEOUT, || process.try_wait().expect("it is ours").is_some()), "the demo does not end");
        process.wait().expect("it has ended").success()
    }

    fn has_left_nothing(&self) -> bool {
        fs::read_dir(self.temporary.path()).expect("the directory is there").next().is_none()
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        let _ended = self.process.kill();
        let _ended = self.process.wait();
        forebay_redis_tests::panics::assert_none("the demo", &self.complaint());
    }
}

#[test]
fn each_of_three_nodes_serves_every_key() {
    let mut demo = Demo::start(&FREE_PORTS);
    let line = demo.line_with("Ports");
    let ports = line.split_once(": ").expect("a list").1.trim().split(", ");
    let ports: Vec<u16> = ports.map(|port| port.parse().expect("a port")).collect();
    assert_eq!(ports.len(), 3, "{line}");
    let status = demo.line_with("cluster status --node");
    let peer = status.split_whitespace().last().expect("an address").to_owned();
    let mut connections: Vec<_> =
        ports.iter().map(|port| Connection::open(loopback(*port)).expect("it listens")).collect();
    for rank in 1..=100 {
        let replies: Vec<Reply> =
            connections.iter_mut().map(|connection| connection.command(&format!("GET rank:{rank}"))).collect();
        assert!(replies.iter().all(|reply| *reply == replies[0] && reply.text().is_some()), "rank {rank}: {replies:?}");
    }
    let shards = connections[0].command("CLUSTER SHARDS");
    assert_eq!(shards.items().map(<[Reply]>::len), Some(3), "{shards}");
    let printed = forebay_command().args(["cluster", "status", "--node", &peer]).output().expect("it runs");
    assert!(printed.status.success(), "{}", String::from_utf8_lossy(&printed.stderr));
    assert_eq!(String::from_utf8_lossy(&printed.stdout).matches(" up ").count(), 3);
    // SHUTDOWN on one node stops the whole demo.
    connections[2].send(b"SHUTDOWN NOSAVE\r\n").expect("it reads");
    assert!(demo.ends_well(), "{}", demo.complaint());
    assert!(demo.has_left_nothing());
}

#[test]
fn scenes_show_a_change_a_stampede_and_the_death_of_a_node() {
    let mut demo = Demo::start(&[&FREE_PORTS[..], &["--requirepass", "secret"]].concat());
    demo.line_with("Console: ");
    demo.press('t');
    demo.line_with("Traffic is on");
    demo.assert_change_is_shown(3);
    demo.press('k');
    demo.line_with("answered after");
    demo.assert_change_is_shown(2);
    demo.press('k');
    let slots = demo.line_with("the nodes own");
    assert!(slots.matches(" + ").count() == 2 && !slots.contains(" 0 "), "{slots}");
    demo.assert_change_is_shown(3);
    demo.press('s');
    let stampede = demo.line_with("100 replies");
    assert!(stampede.ends_with("Queries to the database: 1\n"), "{stampede}");
    demo.press('q');
    assert!(demo.ends_well(), "{}", demo.complaint());
    assert!(demo.has_left_nothing());
}

#[test]
fn the_demo_avoids_default_ports_in_use_and_ends_after_the_given_seconds() {
    // If this fails, another program has the port, which serves as well.
    let _taken = std::net::TcpListener::bind(loopback(6379));
    let mut demo = Demo::start(&["--seconds", "2", "--load"]);
    demo.line_with("loads from the database in");
    assert!(demo.ends_well(), "{}", demo.complaint());
    assert!(demo.has_left_nothing());
}

#[test]
fn an_error_names_the_port_in_use() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = taken.local_addr().expect("an address").port().to_string();
    let mut demo = Demo::start(&[&FREE_PORTS[2..], &["--port", &port]].concat());
    assert!(!demo.ends_well(), "the demo runs although its port is in use");
    let complaint = demo.complaint();
    assert!(complaint.contains(&port) && complaint.contains("--port"), "{complaint}");
    assert!(demo.has_left_nothing());
}
