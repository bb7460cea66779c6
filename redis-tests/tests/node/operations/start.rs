//! The log of a start, and several processes on one machine.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::{ServerProcess, eventually, free_ports};
use forebay_redis_tests::server::{Forebay, ForebayOptions, forebay_command};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The longest line of an ordinary start, with its time and level.
const LONGEST_LINE: usize = 260;

#[test]
fn a_start_ends_with_a_summary_and_short_advice() {
    let schema = r#"CREATE TABLE "$(a)" (id int PRIMARY KEY); CREATE TABLE log (line text);
        CREATE TABLE users (id int PRIMARY KEY); INSERT INTO users VALUES (1)"#;
    let database = Database::start_with(schema, &[("wal_level", "replica")]);
    let mut node = Forebay::with_database(&database, "", &["--tables", "all"]);
    let console = format!("console: http://127.0.0.1:{}/", node.ports().http);
    let log = await_log(node.process(), "has no primary key");
    let places =
        ["is ready, as a single node", &console, "users:{id} from", "come from triggers", "try: ", "no primary"]
            .map(|words| log.find(words).unwrap_or_else(|| panic!("the log lacks {words}")));
    assert!(places.is_sorted(), "{log}");
    assert!(log.lines().all(|line| line.len() <= LONGEST_LINE), "{log}");
    assert_eq!(try_command(node.process()), r#"{"id":1}"#);
}

#[test]
fn ports_in_use_give_one_error_with_the_flags_for_a_second_node() {
    let first = Forebay::start(ForebayOptions::default()).expect("it starts");
    let directory = tempfile::tempdir().expect("a directory");
    let mut second = forebay_command();
    let output = second.args(first.ports().arguments()).current_dir(&directory).output().expect("forebay runs");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.matches("error:").count() == 1, "{error}");
    let join = format!("--join 127.0.0.1:{}", first.ports().peer);
    assert!(error.contains("--port-offset ") && error.contains(&join), "{error}");
}

#[test]
fn a_node_and_a_frontend_with_offsets_join_the_first_node() {
    let first = Forebay::start(ForebayOptions::default()).expect("it starts");
    let start = |task: &str, flags: [&str; 3]| {
        let command = |_: &Path| {
            let (mut command, ports) = (forebay_command(), free_ports::<3>());
            command.args([task, "--port-offset=10", &format!("--join=127.0.0.1:{}", first.ports().peer)]);
            command.envs(["DIRECT", "HTTP", "METRICS"].map(|name| (format!("FOREBAY_{name}_PORT"), "off")));
            command.args(flags.iter().zip(ports).map(|(flag, port)| format!("{flag}={}", port - 10)));
            (command, ports[0])
        };
        let (process, port) = ServerProcess::start("forebay", command, |_| true).expect("it starts");
        await_log(&process, &format!("is ready, as a {task} of a cluster of 2"));
        await_log(&process, &format!("redis://127.0.0.1:{port}"));
        assert_eq!(try_command(&process), "PONG");
        process
    };
    let second = start("node", ["--port", "--peer-port", "--raft-port"]);
    assert!(second.directory().join("forebay-data-10").is_dir());
    start("frontend", ["--port", "--http-port", "--metrics-port"]);
}

fn await_log(process: &ServerProcess, words: &str) -> String {
    assert!(eventually(TIMEOUT, || process.output().contains(words)), "the log lacks {words}");
    process.output()
}

/// Runs the command that the log suggests, and returns its output.
fn try_command(process: &ServerProcess) -> String {
    let log = await_log(process, "try: ");
    let (_, command) = log.lines().find_map(|line| line.split_once("try: ")).expect("a command");
    let output = Command::new("sh").args(["-c", command]).output().expect("sh runs");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}
