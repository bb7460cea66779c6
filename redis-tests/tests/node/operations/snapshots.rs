//! Snapshots of a single node.

use std::fs;
use std::path::{Path, PathBuf};

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::disk_node::{DiskNode, DiskNodeOptions};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use tempfile::TempDir;

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('answer', function() return 42 end)";

fn start(data: &Path, args: &str) -> DiskNode {
    let args = format!("--enable-debug-command yes {args}").split_whitespace().map(str::to_owned).collect();
    DiskNode::start(data, &DiskNodeOptions { args, ..DiskNodeOptions::default() })
}

fn file(data: &TempDir) -> PathBuf {
    data.path().join("snapshot.rdb")
}

pub(super) fn shut_down(mut node: DiskNode, command: &[&str]) {
    assert!(node.connect().call(command).is_err(), "SHUTDOWN has no reply");
    assert!(eventually(TIMEOUT, || node.has_ended()), "{}", node.output());
}

pub(super) fn await_persistence(node: &DiskNode, field: &str, expected: u64) {
    let mut client = node.connect();
    assert!(eventually(TIMEOUT, || client.figure("persistence", field) == expected), "{field}");
}

/// Writes each type in a small and a large size, with deadlines, a second database and a function.
pub(super) fn fill(client: &mut Connection) {
    let mut lines = vec!["SETRANGE long 300000 end".to_owned(), "SET number 12345 PX 9000000".to_owned()];
    for (key, count) in [("small", 3), ("large", 3_000)] {
        for at in 0..count {
            let value = format!("{at:0width$}", width = count / 30 + 1);
            lines.extend(["HSET hash", "ZADD zset"].map(|start| format!("{start}:{key} {at} {value}")));
            lines.extend(["RPUSH list", "SADD set"].map(|start| format!("{start}:{key} {value}")));
            lines.push(format!("XADD stream:{key} {}-1 field {value}", at + 1));
        }
        lines.push(format!("XGROUP CREATE stream:{key} workers 0"));
        lines.push(format!("XREADGROUP GROUP workers one COUNT 2 STREAMS stream:{key} >"));
        lines.push(format!("HPEXPIREAT hash:{key} 4000000000000 FIELDS 1 1"));
    }
    lines.extend(["SELECT 3", "SET other database", "SELECT 0"].map(str::to_owned));
    let mut requests: Vec<Vec<String>> =
        lines.iter().map(|line| line.split(' ').map(str::to_owned).collect()).collect();
    requests.push(["FUNCTION", "LOAD", LIBRARY].map(str::to_owned).into());
    let replies = client.pipeline(&requests).unwrap();
    assert_eq!(replies.iter().find(|reply| reply.is_error("")), None);
}

pub(super) fn contents(client: &mut Connection) -> Vec<Reply> {
    let lines = [
        "DEBUG DIGEST",
        "DBSIZE",
        "PEXPIRETIME number",
        "HPEXPIRETIME hash:small FIELDS 2 0 1",
        "HPEXPIRETIME hash:large FIELDS 2 0 1",
        "XPENDING stream:large workers",
        "FCALL answer 0",
    ];
    lines.map(|line| client.command(line)).into()
}

#[test]
fn all_data_survives_a_shutdown_and_a_move_of_the_file() {
    let data = TempDir::new().unwrap();
    let node = start(data.path(), "--save 1h");
    fill(&mut node.connect());
    let expected = contents(&mut node.connect());
    assert_eq!(expected.last(), Some(&Reply::Integer(42)));
    shut_down(node, &["SHUTDOWN"]);
    assert!(fs::read(file(&data)).unwrap().starts_with(b"REDIS0011"));

    let node = start(data.path(), "--save 1h");
    assert_eq!(contents(&mut node.connect()), expected, "{}", node.output());
    assert_eq!(node.connect().figure("persistence", "rdb_last_load_keys_loaded"), 13);
    assert_eq!(node.connect().command("CONFIG GET save").items().unwrap()[1], Reply::bulk("3600 1"));

    let elsewhere = TempDir::new().unwrap();
    fs::copy(file(&data), file(&elsewhere)).unwrap();
    let copy = start(elsewhere.path(), "");
    copy.connect().await_reply("FCALL answer 0", &Reply::Integer(42));
    assert_eq!(contents(&mut copy.connect()), expected, "{}", copy.output());
}

#[test]
fn a_restart_has_the_keys_of_the_last_save() {
    let data = TempDir::new().unwrap();
    let value_after_restart = || start(data.path(), "").connect().command("GET key");
    let node_with = |value: &str, args| {
        let node = start(data.path(), args);
        assert_eq!(node.connect().command(&format!("SET key {value}")), Reply::ok());
        node
    };
    shut_down(node_with("off", "--save off"), &["SHUTDOWN"]);
    assert!(!file(&data).exists());
    shut_down(node_with("by-default", ""), &["SHUTDOWN"]);
    assert_eq!(value_after_restart(), Reply::bulk("by-default"));

    let node = node_with("saved", "--save off");
    assert_eq!(node.connect().command("SAVE"), Reply::ok());
    assert_eq!(node.connect().figure("persistence", "rdb_changes_since_last_save"), 0);
    node.connect().command("SET key later");
    drop(node);
    assert_eq!(value_after_restart(), Reply::bulk("saved"));

    let node = node_with("in-the-background", "");
    assert_eq!(node.connect().command("BGSAVE").words(), "Background saving started");
    await_persistence(&node, "rdb_saves", 1);
    assert_eq!(
        node.connect().command("LASTSAVE"),
        Reply::Integer(node.connect().figure("all", "rdb_last_save_time") as i64)
    );
    drop(node);
    shut_down(node_with("not-saved", "--save 1h"), &["SHUTDOWN", "NOSAVE"]);
    assert_eq!(value_after_restart(), Reply::bulk("in-the-background"));

    let node = node_with("before", "");
    let transaction = ["MULTI", "SET key half", "BGSAVE", "SET key whole", "EXEC"];
    let mut client = node.connect();
    assert!(transaction.iter().all(|line| !client.command(line).is_error("")));
    await_persistence(&node, "rdb_saves", 1);
    drop(node);
    assert_eq!(value_after_restart(), Reply::bulk("whole"));

    shut_down(node_with("at-the-end", "--save off"), &["SHUTDOWN", "SAVE"]);
    assert_eq!(value_after_restart(), Reply::bulk("at-the-end"));

    let node = node_with("at-the-interval", "--save 20ms");
    await_persistence(&node, "rdb_changes_since_last_save", 0);
    drop(node);
    assert_eq!(value_after_restart(), Reply::bulk("at-the-interval"));
}

#[test]
fn the_keys_of_a_snapshot_do_not_return_after_a_run_that_saves_nothing() {
    let data = TempDir::new().unwrap();
    let node = start(data.path(), "");
    assert_eq!(node.connect().command("SET key old"), Reply::ok());
    shut_down(node, &["SHUTDOWN"]);
    let node = start(data.path(), "--save off");
    assert_eq!(node.connect().command("GETDEL key"), Reply::bulk("old"));
    assert!(eventually(TIMEOUT, || !file(&data).exists()), "{}", node.output());
    shut_down(node, &["SHUTDOWN"]);
    assert_eq!(start(data.path(), "").connect().command("DBSIZE"), Reply::Integer(0));
}

#[test]
fn config_set_save_turns_snapshots_on_and_off() {
    let data = TempDir::new().unwrap();
    let node = start(data.path(), "--save off");
    let mut client = node.connect();
    for line in ["SET key saved", "CONFIG SET save \"3600 5 1 1\""] {
        assert_eq!(client.command(line), Reply::ok());
    }
    await_persistence(&node, "rdb_saves", 1);
    drop(node);
    let node = start(data.path(), "");
    let mut client = node.connect();
    assert_eq!(client.command("GET key"), Reply::bulk("saved"));
    assert_eq!(client.command("CONFIG SET save \"\""), Reply::ok());
    assert!(eventually(TIMEOUT, || !file(&data).exists()));
    assert!(client.command("CONFIG SET shutdown-on-sigterm save").is_error("ERR"));
    assert_eq!(client.command("CONFIG SET save \"3600 1\""), Reply::ok());
    await_persistence(&node, "rdb_saves", 1);
    for line in ["CONFIG SET save \"\"", "SET key unsaved"] {
        assert_eq!(client.command(line), Reply::ok());
    }
    shut_down(node, &["SHUTDOWN"]);
    assert_eq!(start(data.path(), "").connect().command("GET key"), Reply::bulk("saved"));
}

pub(super) fn assert_refused(data: &TempDir, args: &str, problem: &str) {
    let mut node = start(data.path(), args);
    let (has_ended, log) = (node.has_ended(), node.output());
    assert!(has_ended && log.contains(problem) && log.contains("snapshot.rdb.required"), "{log}");
}

pub(super) fn give_up_the_keys(data: &TempDir) {
    fs::remove_file(data.path().join("snapshot.rdb.required")).unwrap();
}

#[test]
fn a_single_node_starts_without_its_keys_only_on_request() {
    let data = TempDir::new().unwrap();
    let node = start(data.path(), "--save 1h");
    fill(&mut node.connect());
    shut_down(node, &["SHUTDOWN"]);
    let good = fs::read(file(&data)).unwrap();
    let changed = |at: usize, bytes: &[u8]| [&good[..at], bytes, &good[at + bytes.len()..]].concat();
    let format = good.windows(14).position(|name| name == b"forebay-format").unwrap() + 15;
    let zeros = good.windows(1_000).position(|bytes| bytes == [0; 1_000]).unwrap();
    let cases = [
        (good[..good.len() - 100].to_vec(), "", "it is truncated"),
        (changed(zeros + 500, b"x"), "", "its checksum is wrong"),
        (Vec::new(), "", "it is"),
        (changed(format, b"9.9"), "", "it is too new: it needs version 9.9"),
        (good.clone(), "--databases 2", "it has keys in database 3, but --databases is 2"),
    ];
    for (count, (bytes, args, problem)) in (1..).zip(cases) {
        fs::write(file(&data), &bytes).unwrap();
        assert_refused(&data, args, problem);
        assert!(fs::read(file(&data)).unwrap() == bytes);
        give_up_the_keys(&data);
        let node = start(data.path(), args);
        let (mut client, log) = (node.connect(), node.output());
        assert_eq!(client.command("DBSIZE"), Reply::Integer(0), "{log}");
        assert_eq!(client.figure("all", "damaged_files"), count, "{log}");
        let line = log
            .lines()
            .find(|line| line.contains("ERROR") && line.contains(problem))
            .unwrap_or_else(|| panic!("{log}"));
        let aside = line.split("kept as ").nth(1).and_then(|rest| rest.split(". ").next()).unwrap();
        assert!(fs::read(aside).unwrap() == bytes);
        shut_down(node, &["SHUTDOWN"]);
    }
    fs::remove_file(file(&data)).unwrap();
    assert_refused(&data, "", "snapshot.rdb is missing");
    fs::write(file(&data), &good).unwrap();
    assert_eq!(start(data.path(), "").connect().command("GET number"), Reply::bulk("12345"));
}

#[test]
fn a_failed_save_is_reported_and_leaves_the_former_snapshot() {
    let data = TempDir::new().unwrap();
    let node = start(data.path(), "--save 1h");
    let mut client = node.connect();
    client.command("SET key former");
    assert_eq!(client.command("SAVE"), Reply::ok());
    client.command("SET key later");
    // The new file cannot be created.
    fs::create_dir(data.path().join("snapshot.rdb.new")).unwrap();
    assert!(client.command("SAVE").is_error("ERR no snapshot was saved: the file cannot be written"));
    assert_eq!(client.info("persistence", "rdb_last_bgsave_status").as_deref(), Some("err"));
    drop(node);
    assert_eq!(start(data.path(), "").connect().command("GET key"), Reply::bulk("former"));
}

#[test]
fn a_restart_loads_the_used_keys_of_groups_again_and_serves_no_old_value() {
    let database = Database::start(
        "CREATE TABLE users AS SELECT id, 'old' AS name FROM generate_series(1, 9) id; ALTER TABLE users ADD PRIMARY KEY (id)",
    );
    let (data, args) = (
        TempDir::new().unwrap(),
        format!("--save 1h --tables all --tables-read-only=false --origin {}", database.url()),
    );
    let node = start(data.path(), &args);
    let mut client = node.connect();
    client.await_reply("FOREBAY.SYNC", &Reply::ok());
    for line in ["GET users:1", "GET users:2", "SET users:3 left-by-cache-aside", "SET session plain"] {
        assert!(!client.command(line).is_error(""));
    }
    shut_down(node, &["SHUTDOWN"]);
    let saved = fs::read(file(&data)).unwrap();
    assert!(!saved.windows(5).any(|bytes| bytes == b"\"old\"" || bytes == b"left-"));
    database.sql("UPDATE users SET name = 'new'");

    let node = start(data.path(), &args);
    let mut client = node.connect();
    client.await_reply("DBSIZE", &Reply::Integer(4));
    for id in 1..=3 {
        assert_eq!(client.command(&format!("GET users:{id}")), Reply::bulk(&format!(r#"{{"id":{id},"name":"new"}}"#)));
    }
    assert_eq!(client.command("GET session"), Reply::bulk("plain"));
}

#[test]
fn a_panic_in_a_save_keeps_the_former_file_and_later_saves_work() {
    let data = TempDir::new().unwrap();
    let node = start(data.path(), "--save 1h");
    let mut client = node.connect();
    assert_eq!([client.command("SET k first"), client.command("SAVE")], [Reply::ok(), Reply::ok()]);
    let former = fs::read(file(&data)).unwrap();

    assert_eq!(client.command("SET k second"), Reply::ok());
    client.inject_panics("save", 1);
    let failure = client.command("SAVE");
    assert!(failure.is_error("ERR") && failure.words().contains("internal error"), "{failure}");
    assert_eq!(client.info("persistence", "rdb_last_bgsave_status").as_deref(), Some("err"));
    assert_eq!(fs::read(file(&data)).unwrap(), former);

    client.inject_panics("save-schedule", 1);
    client.await_figure("panics", 2);
    assert_eq!(client.command("SAVE"), Reply::ok());
    assert!(node.output().contains("no snapshot was saved, so the former one stays"));
    println!("{}", node.output());
    drop(node);

    let node = start(data.path(), "--save 1h");
    assert_eq!(node.connect().command("SET k third GET"), Reply::bulk("second"));
    node.connect().inject_panics("save", 1);
    shut_down(node, &["SHUTDOWN", "FORCE"]);
    assert_eq!(start(data.path(), "--save 1h").connect().command("GET k"), Reply::bulk("third"));
}

#[test]
fn a_snapshot_that_exceeds_a_smaller_memory_limit_is_kept() {
    let data = TempDir::new().unwrap();
    let node = start(data.path(), "--save 1h");
    assert_eq!(node.connect().command("DEBUG POPULATE 500 key 100000"), Reply::ok());
    shut_down(node, &["SHUTDOWN"]);
    let node = start(data.path(), "--maxmemory 32mb --maxmemory-policy allkeys-lrfu");
    let mut client = node.connect();
    assert!(eventually(TIMEOUT, || client.figure("stats", "evicted_keys") > 0));
    assert!(node.output().contains("the snapshot has more data than --maxmemory allows"), "{}", node.output());
    shut_down(node, &["SHUTDOWN"]);
    fs::rename(data.path().join("snapshot.rdb.unused"), file(&data)).unwrap();
    assert_eq!(start(data.path(), "").connect().command("DBSIZE"), Reply::Integer(500));
}

#[test]
fn a_node_that_cannot_save_refuses_to_shut_down_and_stops_writes_only_on_request() {
    let data = TempDir::new().unwrap();
    let node = start(data.path(), "--save 1h");
    let mut client = node.connect();
    assert_eq!(client.command("SET k first"), Reply::ok());
    // No file can take the place of a directory.
    fs::create_dir(file(&data)).unwrap();
    for line in ["SHUTDOWN SAVE", "SHUTDOWN"] {
        assert!(client.command(line).is_error("ERR Errors trying to SHUTDOWN"), "{line}");
    }
    assert!(client.command("CONFIG GET stop-writes-on-bgsave-error").to_string().contains("\"no\""));
    assert_eq!(client.command("SET k second"), Reply::ok());

    assert_eq!(client.command("CONFIG SET stop-writes-on-bgsave-error yes"), Reply::ok());
    for line in ["SET k lost", "RPUSH list lost", "EVAL \"return redis.call('set', KEYS[1], 'lost')\" 1 k"] {
        assert!(client.command(line).is_error("MISCONF"), "{line}");
    }
    assert_eq!([client.command("GET k"), client.command("DEL other")], [Reply::bulk("second"), Reply::Integer(0)]);

    fs::remove_dir(file(&data)).unwrap();
    assert_eq!([client.command("SAVE"), client.command("SET k third")], [Reply::ok(), Reply::ok()]);
    shut_down(node, &["SHUTDOWN", "SAVE"]);
    assert_eq!(start(data.path(), "").connect().command("GET k"), Reply::bulk("third"));
}
