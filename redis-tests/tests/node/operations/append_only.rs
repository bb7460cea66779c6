//! The append-only log of a single node. Dropping a node kills it.

use std::fs;
use std::path::Path;

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::disk_node::{DiskNode, DiskNodeOptions};
use forebay_redis_tests::faulty_disk::{FaultyDisk, segments};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::forebay_command;
use tempfile::TempDir;

use super::snapshots::{assert_refused, await_persistence, contents, fill, give_up_the_keys, shut_down};

const ALWAYS: &str = "--appendonly yes --appendfsync always";

fn start(data: &Path, args: &str) -> DiskNode {
    DiskNode::start(data, &options(args))
}

fn start_on(disk: &FaultyDisk, data: &Path, args: &str) -> DiskNode {
    DiskNode::start(data, &DiskNodeOptions { env: disk.environment(), ..options(args) })
}

fn options(args: &str) -> DiskNodeOptions {
    let args = format!("--enable-debug-command yes {args}").split_whitespace().map(str::to_owned).collect();
    DiskNodeOptions { args, ..DiskNodeOptions::default() }
}

/// Semicolons separate the commands.
fn run(client: &mut Connection, commands: &str) -> Vec<Reply> {
    client.run_all(commands.split("; ").map(str::to_owned))
}

fn counts(local: i64, replicas: i64) -> Reply {
    Reply::Array(vec![Reply::Integer(local), Reply::Integer(replicas)])
}

#[test]
fn all_data_survives_kills_before_and_after_a_compaction() {
    let data = TempDir::new().unwrap();
    let mut node = start(data.path(), ALWAYS);
    fill(&mut node.connect());
    for (compacts, changes) in [
        (
            false,
            "LPOP list:large; MSET a 1 b 2; MULTI; SPOP set:large; INCR a; RENAME b c; EXEC; SETRANGE big 2000000 x",
        ),
        (true, "RPUSH list:large x; EVAL redis.call('del','a');redis.call('zpopmin','zset:large') 0; MOVE c 2"),
        (false, "SELECT 3; FLUSHDB; SET only 1; SELECT 0; XADD stream:large * new entry; HINCRBY hash:large new 5"),
        (false, "SWAPDB 2 3; APPEND long more"),
        (false, "COPY big second; APPEND big x; COPY list:large list:second; LPOP list:large"),
        (
            false,
            "COPY big big DB 4; SELECT 4; EVAL redis.call('copy','big','kept','db',5);redis.call('flushdb') 0; SELECT 0",
        ),
    ] {
        let mut client = node.connect();
        if compacts {
            let rewrites = client.figure("persistence", "aof_rewrites");
            assert_eq!(client.command("BGREWRITEAOF").words(), "Background append only file rewriting started");
            await_persistence(&node, "aof_rewrites", rewrites + 1);
        }
        run(&mut client, changes);
        let expected = contents(&mut client);
        drop(node);
        node = start(data.path(), ALWAYS);
        assert_eq!(contents(&mut node.connect()), expected, "{changes}");
        assert!(!node.output().contains("ERROR"), "{}", node.output());
    }
}

#[test]
fn a_key_that_was_saved_with_a_short_ttl_keeps_its_later_changes() {
    let data = TempDir::new().unwrap();
    let node = start(data.path(), ALWAYS);
    let mut client = node.connect();
    // Only the commands on so long a list are logged, and not its value.
    let elements = "element ".repeat(99);
    run(&mut client, &format!("RPUSH kept {elements}x; RPUSH gone {elements}x; EXPIRE kept 3; EXPIRE gone 3; SAVE"));
    let is_kept = client.command("PERSIST kept") == Reply::Integer(1);
    client.await_reply("EXISTS gone", &Reply::Integer(0));
    drop(node);
    let node = start(data.path(), ALWAYS);
    assert_eq!(node.connect().command("LLEN kept"), Reply::Integer(if is_kept { 100 } else { 0 }));
    node.connect().await_reply("DBSIZE", &Reply::Integer(is_kept.into()));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn a_power_failure_takes_back_only_writes_that_were_not_promised() {
    let (data, disk) = (TempDir::new().unwrap(), FaultyDisk::build());
    for (fsync, promise, survivors) in
        [("always", "PING", 2), ("no", "WAITAOF 1 0 0", 1), ("everysec", "DEBUG SLEEP 3", 1)]
    {
        let args = format!("--appendonly yes --appendfsync {fsync}");
        let node = start_on(&disk, data.path(), &args);
        let mut client = node.connect();
        run(&mut client, &format!("FLUSHALL; SET promised {fsync}"));
        run(&mut client, promise);
        let size = client.figure("persistence", "aof_current_size");
        run(&mut client, "SET later 1");
        assert!(eventually(TIMEOUT, || client.figure("persistence", "aof_current_size") > size));
        drop(node);
        let lost = disk.cut_unsynced(data.path());
        let node = start_on(&disk, data.path(), &args);
        assert_eq!(node.connect().command("GET promised"), Reply::bulk(fsync));
        // A busy machine may kill the node only after its next sync.
        let survivors = if fsync == "everysec" && lost == 0 { 2 } else { survivors };
        assert_eq!(node.connect().command("DBSIZE"), Reply::Integer(survivors), "{fsync}");
    }
}

#[test]
fn a_torn_end_is_cut_off_and_damage_is_reported_and_kept() {
    let data = TempDir::new().unwrap();
    let node = start(data.path(), ALWAYS);
    assert_eq!(node.connect().command("SAVE"), Reply::ok());
    for key in ["first", "second", "third"] {
        assert_eq!(node.connect().command(&format!("SET {key} value")), Reply::ok());
    }
    drop(node);
    let segment = segments(data.path()).pop().unwrap();
    let mut content = fs::read(&segment).unwrap();
    fs::write(&segment, [&content[..], b"half of a frame that was never synced"].concat()).unwrap();
    let node = start(data.path(), ALWAYS);
    assert_eq!(node.connect().command("DBSIZE"), Reply::Integer(3));
    assert!(node.output().contains("37 bytes after byte") && !node.output().contains("ERROR"), "{}", node.output());
    drop(node);

    let at = content.windows(6).position(|window| window == b"second").unwrap();
    content[at] ^= 1;
    fs::write(&segment, &content).unwrap();
    assert_refused(&data, ALWAYS, "the append-only log is damaged");
    give_up_the_keys(&data);
    let node = start(data.path(), ALWAYS);
    assert_eq!(["DBSIZE", "EXISTS first"].map(|it| node.connect().command(it)), [Reply::Integer(1), Reply::Integer(1)]);
    assert!(node.output().contains("the append-only log is damaged"), "{}", node.output());
    let mut files = fs::read_dir(data.path()).unwrap().map(|entry| fs::read(entry.unwrap().path()).unwrap());
    assert!(files.any(|file| file == content), "the damaged file is kept");
}

/// Copies the files whose names contain `suffix`, and cuts the names off there.
fn copy_without(suffix: &str, from: &Path, to: &Path) {
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        if let Some((name, _)) = entry.file_name().to_str().unwrap().split_once(suffix) {
            fs::copy(entry.path(), to.join(name)).unwrap();
        }
    }
}

#[test]
fn a_log_that_exceeds_a_smaller_memory_limit_is_kept() {
    let (data, rescue, value) = (TempDir::new().unwrap(), TempDir::new().unwrap(), "v".repeat(100_000));
    let node = start(data.path(), &format!("{ALWAYS} --auto-aof-rewrite-percentage 0"));
    node.connect().run_all((0..500).map(|key| format!("SET {key} {value}")));
    drop(node);
    let node = start(data.path(), &format!("{ALWAYS} --maxmemory 32mb --maxmemory-policy allkeys-lrfu"));
    let mut client = node.connect();
    assert!(eventually(TIMEOUT, || client.figure("stats", "evicted_keys") > 0));
    assert_eq!(client.command("SAVE"), Reply::ok());
    assert!(node.output().contains("and appendonly.log.*.unused"), "{}", node.output());

    let mut import = forebay_command();
    import.arg("import").arg(data.path().join("snapshot.rdb.unused"));
    let target = format!("redis://127.0.0.1:{}", client.figure("server", "tcp_port"));
    let refusal = import.args(["--to", &target]).output().unwrap();
    assert!(!refusal.status.success() && String::from_utf8_lossy(&refusal.stderr).contains("lacks the writes"));
    copy_without(".unused", data.path(), rescue.path());
    assert_eq!(start(rescue.path(), "").connect().command("DBSIZE"), Reply::Integer(500));
}

#[test]
fn files_that_are_set_aside_replace_no_earlier_ones() {
    let (data, rescue, value) = (TempDir::new().unwrap(), TempDir::new().unwrap(), "v".repeat(100_000));
    let node = start(data.path(), &format!("{ALWAYS} --auto-aof-rewrite-percentage 0"));
    node.connect().run_all((0..500).map(|key| format!("SET {key} {value}")));
    node.connect().run_all((500..600).map(|key| format!("SET {key} {value} EX 1000")));
    drop(node);
    for _ in 0..2 {
        let node = start(data.path(), &format!("{ALWAYS} --maxmemory 32mb"));
        let mut client = node.connect();
        client.await_reply("DBSIZE", &Reply::Integer(500));
        assert_eq!(client.command("SAVE"), Reply::ok());
    }
    copy_without(".unused-", data.path(), rescue.path());
    assert_eq!(start(rescue.path(), "").connect().command("DBSIZE"), Reply::Integer(600));
}

#[test]
fn a_snapshot_and_log_that_were_set_aside_are_loaded_under_their_old_names() {
    let data = TempDir::new().unwrap();
    let node = start(data.path(), ALWAYS);
    run(&mut node.connect(), "SET saved 1; SAVE; SET logged 2; SELECT 9; SET far 3");
    drop(node);
    let with_fewer_databases = format!("{ALWAYS} --databases 4");
    assert_refused(&data, &with_fewer_databases, "--databases is 4");
    give_up_the_keys(&data);
    let node = start(data.path(), &with_fewer_databases);
    assert_eq!(run(&mut node.connect(), "DBSIZE; SET meanwhile 4"), [Reply::Integer(0), Reply::ok()]);
    assert!(node.output().contains("and its log as appendonly.log.*.unused"), "{}", node.output());
    shut_down(node, &["SHUTDOWN", "NOSAVE"]);
    copy_without(".damaged", data.path(), data.path());
    copy_without(".unused", data.path(), data.path());
    let node = start(data.path(), ALWAYS);
    assert_eq!(node.connect().command("MGET saved logged").to_string(), r#"["1", "2"]"#);
}

#[test]
fn a_restart_of_a_nearly_full_node_evicts_nothing() {
    let (data, args) = (TempDir::new().unwrap(), format!("{ALWAYS} --maxmemory 64mb"));
    let (node, value) = (start(data.path(), &args), "v".repeat(2000));
    let (mut client, mut keys) = (node.connect(), 0);
    let nearly_full = client.figure("memory", "maxmemory_keys") / 100 * 99;
    while client.figure("memory", "used_memory_keys") < nearly_full {
        keys += client.run_all((keys..keys + 100).map(|key| format!("SET {key} {value}"))).len();
    }
    drop(node);
    let node = start(data.path(), &args);
    assert_eq!(run(&mut node.connect(), "SET last 1; DBSIZE")[1], Reply::Integer(keys as i64 + 1));
}

#[test]
fn a_node_warns_of_settings_that_keep_no_writes() {
    let data = TempDir::new().unwrap();
    run(&mut start(data.path(), ALWAYS).connect(), "SET key old");
    let node = start(data.path(), "--appendfsync always");
    assert_eq!(node.connect().command("GET key"), Reply::bulk("old"));
    assert!(node.output().contains("no write is synced"), "{}", node.output());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn a_full_disk_refuses_writes_until_it_has_room_and_loses_none() {
    let (data, disk) = (TempDir::new().unwrap(), FaultyDisk::build());
    let node = start_on(&disk, data.path(), "--appendonly yes");
    let mut client = node.connect();
    assert_eq!(run(&mut client, "SET before 1; WAITAOF 1 0 0")[1], counts(1, 0));
    disk.fill(&data.path().join("appendonly.log"));
    let mut acknowledged = 0;
    assert!(eventually(TIMEOUT, || match client.command("INCR counter") {
        Reply::Integer(count) => std::mem::replace(&mut acknowledged, count) < 0,
        refusal => refusal.is_error("MISCONF"),
    }));
    assert_eq!(client.command("GET before"), Reply::bulk("1"));
    assert!(node.output().contains("the append-only log cannot be written"), "{}", node.output());
    disk.repair();
    client.await_reply("SET after 1", &Reply::ok());
    client.await_reply("WAITAOF 1 0 1000", &counts(1, 0));
    let expected = client.command("MGET before counter after");
    assert!(acknowledged > 0);
    drop(node);
    disk.cut_unsynced(data.path());
    assert_eq!(start(data.path(), ALWAYS).connect().command("MGET before counter after"), expected);
}

/// Commands that remove a job, or would lose one. None of them adds data.
const TAKING: [&str; 10] = [
    "BRPOP jobs 1",
    "BLMPOP 1 1 jobs LEFT",
    "RPOP jobs",
    "BZPOPMIN ranked 1",
    "XREADGROUP GROUP workers me BLOCK 1000 STREAMS stream >",
    "GETDEL job",
    "DEL job",
    "EVAL return(redis.call('rpop',KEYS[1])) 1 jobs",
    "FLUSHALL",
    "SWAPDB 0 1",
];

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn a_command_that_gets_an_error_for_a_bad_disk_has_changed_nothing() {
    let refuses_with = |fault: fn(&FaultyDisk, &Path)| {
        let (data, disk) = (TempDir::new().unwrap(), FaultyDisk::build());
        let node = start_on(&disk, data.path(), "--appendonly yes --on-unsure error");
        let mut client = node.connect();
        run(&mut client, "RPUSH jobs a b c d; ZADD ranked 1 a; XADD stream 1-1 a b; XGROUP CREATE stream workers 0");
        run(&mut client, "SET job 1; WAITAOF 1 0 0");
        fault(&disk, &data.path().join(""));
        // The disk shows its fault only after this write, so the job is delivered.
        assert_eq!(client.command("BRPOP jobs 1").to_string(), r#"["jobs", "d"]"#);
        let has_noticed = || {
            client.info("persistence", "aof_last_write_status").as_deref() == Some("err")
                || client.figure("persistence", "aof_delayed_fsync") > 0
        };
        assert!(eventually(TIMEOUT, has_noticed));
        let before = contents(&mut client);
        for command in TAKING {
            let reply = client.command(command);
            assert!(reply.is_error("MISCONF"), "{command}: {reply}");
        }
        assert_eq!(client.command("MULTI"), Reply::ok());
        assert_eq!(client.command("RPOP jobs").words(), "QUEUED");
        assert!(client.command("EXEC").is_error("MISCONF"));
        assert_eq!(client.command("EVAL return(redis.call('llen',KEYS[1])) 1 jobs"), Reply::Integer(3));
        assert_eq!(contents(&mut client), before);
        disk.repair();
        client.await_reply("RPOP jobs", &Reply::bulk("c"));
    };
    std::thread::scope(|scope| {
        for fault in [FaultyDisk::fill, FaultyDisk::damage, FaultyDisk::hang] {
            scope.spawn(move || refuses_with(fault));
        }
    });
}

#[test]
fn compactions_bound_the_files_and_evicted_keys_stay_away() {
    let (data, args) = (TempDir::new().unwrap(), "--appendonly yes --auto-aof-rewrite-min-size 1mb");
    let node = start(data.path(), args);
    let (mut client, value) = (node.connect(), "v".repeat(10_000));
    client.run_all((0..1000).map(|at| format!("SET key:{} {at}{value}", at % 10)));
    let size = || segments(data.path()).iter().filter_map(|path| Some(path.metadata().ok()?.len())).sum::<u64>();
    assert!(eventually(TIMEOUT, || client.figure("persistence", "aof_rewrites") > 1 && size() <= 1 << 20));
    run(&mut client, "CONFIG SET maxmemory-policy allkeys-lru maxmemory 1");
    client.await_reply("DBSIZE", &Reply::Integer(0));
    shut_down(node, &["SHUTDOWN", "NOSAVE"]);
    assert_eq!(start(data.path(), args).connect().command("DBSIZE"), Reply::Integer(0));
}

#[test]
fn the_log_can_be_switched_on_and_off_without_a_loss() {
    let data = TempDir::new().unwrap();
    for (count, args) in (1..).zip(["--save 1h", "--appendonly yes", "--appendonly yes", "--save 1h", ""]) {
        let node = start(data.path(), args);
        assert_eq!(node.connect().command("INCR starts"), Reply::Integer(count), "{args}");
        // The first write may be in the snapshot that begins the log. Its reply waits for that snapshot.
        assert_eq!(node.connect().command("INCR logged"), Reply::Integer(count), "{args}");
        shut_down(node, &["SHUTDOWN"]);
        assert_eq!(segments(data.path()).is_empty(), !args.contains("appendonly"), "{args}");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn a_full_disk_stops_no_invalidation() {
    let database = Database::start("CREATE TABLE items AS SELECT generate_series(1, 2) AS id, 'row' AS name");
    let (data, disk) = (TempDir::new().unwrap(), FaultyDisk::build());
    let node = start_on(&disk, data.path(), &format!("--appendonly yes --origin {}", database.url()));
    let group = "[[group]]\nname = 'item'\nkey = 'item:{id}'\nas = 'string'\nttl = '1h'\n";
    assert!(node.apply_groups(&format!("{group}load = 'SELECT name FROM items WHERE id = $1'")));
    let mut client = node.connect();
    run(&mut client, "MGET item:1 item:2; SET own 1; WAITAOF 1 0 0");
    disk.fill(&data.path().join(""));
    assert!(eventually(TIMEOUT, || client.command("INCR own").is_error("MISCONF")));
    assert_eq!(run(&mut client, "DEL item:1; FOREBAY.INVALIDATE item:2"), [Reply::Integer(1), Reply::Integer(1)]);
}

#[test]
fn loaded_values_are_not_logged_and_changes_of_them_are_whole() {
    let database = Database::start("CREATE TABLE items AS SELECT 1 AS id, repeat('secret', 500) AS name");
    let group = |name: &str, rest: &str| {
        format!(
            "[[group]]\nname = '{name}'\nkey = '{name}:{{id}}'\nas = 'string'\nread_only = false\nload = 'SELECT name FROM items WHERE id = $1'\n{rest}\n"
        )
    };
    let (data, groups) =
        (TempDir::new().unwrap(), group("followed", "invalidated_by = ['items(id)']") + &group("plain", "ttl = '1h'"));
    let args = format!("{ALWAYS} --origin {}", database.url());
    let node = start(data.path(), &args);
    assert!(node.apply_groups(&groups));
    let mut client = node.connect();
    run(&mut client, "GET followed:1; GET plain:1; SET followed:2 secret; SET own 1");
    let has_secret = |path: &std::path::PathBuf| fs::read(path).unwrap().windows(6).any(|window| window == b"secret");
    assert!(!segments(data.path()).iter().any(has_secret));
    assert_eq!(client.command("APPEND plain:1 !"), Reply::Integer(3001));
    drop(node);
    let node = start(data.path(), &args);
    assert_eq!(node.connect().command("STRLEN plain:1"), Reply::Integer(3001));
}

mod waiting {
    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
    fn a_disk_that_hangs_holds_up_writes_but_no_reads() {
        for fsync in ["always", "everysec"] {
            let (data, disk) = (TempDir::new().unwrap(), FaultyDisk::build());
            let node =
                start_on(&disk, data.path(), &format!("--appendonly yes --appendfsync {fsync} --on-unsure error"));
            let (mut writer, mut reader) = (node.connect(), node.connect());
            run(&mut writer, "SET key old; WAITAOF 1 0 0");
            disk.slow_down(&data.path().join("appendonly.log"), 10 * TIMEOUT);
            writer.send(&encode(&["SET", "key", "new"])).unwrap();
            reader.await_reply("GET key", &Reply::bulk("new"));
            let reply = Reply::parse(&writer.read_raw().unwrap());
            if fsync == "everysec" {
                assert_eq!(reply, Reply::ok());
                await_persistence(&node, "aof_delayed_fsync", 1);
                assert!(eventually(TIMEOUT, || node.output().contains("the disk is too slow")));
            } else {
                assert!(reply.is_error("UNSURE"), "{reply}");
            }
            assert!(writer.command("SET key refused").is_error("MISCONF"), "{fsync}");
            assert_eq!(reader.command("GET key"), Reply::bulk("new"));
            assert_eq!(reader.command("WAITAOF 1 0 10"), counts(0, 0));
        }
    }
}
