//! Forebay's own work evicts no key: changes, exports, scripts and full syncs. The system kills a
//! node that needs much more memory than its limit.

use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::cluster::node::{PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::Cluster;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::forebay_command;
use forebay_redis_tests::sizes::{self, memory_scale};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::support::{EVICTS_ANY_KEY, assert_no_eviction, cap, options};

fn add_sessions(client: &mut Connection, count: usize) {
    let value = "s".repeat(1000);
    client.run_all((0..count * memory_scale()).map(|at| format!("SET session:{at} {value}")));
}

/// Adds a value of each type above the size from which it moves in pieces.
fn add_huge_values(client: &mut Connection, stream_megabytes: usize) {
    let value = "v".repeat(4000);
    client.run_all((0..stream_megabytes * 250 * memory_scale()).map(|_| format!("XADD stream * field {value}")));
    for start in ["HSET hash", "HSET timed", "RPUSH list", "SADD set", "ZADD zset"] {
        client.run_all((0..500).map(|at| format!("{start} {at} {at}{value}")));
    }
    let rest = [
        "SETRANGE string 2000000 end",
        "HEXPIRE timed 9000 FIELDS 1 7",
        "EXPIRE list 9000",
        "XGROUP CREATE stream workers 0",
        "XREADGROUP GROUP workers one COUNT 2 STREAMS stream >",
    ];
    client.run_all(rest.map(str::to_owned));
}

#[test]
fn a_huge_value_in_a_changed_row_evicts_no_session() {
    let database = Database::start("CREATE TABLE items (body text, id int PRIMARY KEY, name text)");
    let groups = "[[group]]\nname = 'item'\nkey = 'item:{id}'\nload = 'SELECT name FROM items WHERE id = $1'\n\
                  as = 'string'\ninvalidated_by = ['items(id)']\n";
    database.sql("INSERT INTO items VALUES ('', 1, 'old'), ('', 2, 'other')");
    let cluster = Cluster::start(options(1, 64, "").in_front_of(&database.url(), groups));
    let mut client = cluster.nodes[0].connect();
    add_sessions(&mut client, 25_000);
    client.await_reply("FOREBAY.SYNC 0", &Reply::ok());
    assert_eq!(client.command("MGET item:1 item:2").to_string(), r#"["old", "other"]"#);
    database.sql(&format!(
        "UPDATE items SET name = 'new', body = repeat('x', {}) WHERE id = 1",
        60_000_000 * memory_scale()
    ));
    client.await_reply("FOREBAY.SYNC 0", &Reply::ok());
    database.reset_statistics();
    assert_eq!(client.command("MGET item:1 item:2").to_string(), r#"["new", "other"]"#);
    assert_eq!(database.loaded_rows("FROM items"), 1, "the other key has stayed");
    assert_no_eviction(&cluster);
}

#[test]
fn changes_loads_and_scripts_evict_no_session() {
    let (database, scale) = (Database::start("CREATE TABLE items (id int PRIMARY KEY)"), memory_scale());
    let groups = "[[group]]\nname = 'item'\nkey = 'item:{id}'\nload = 'SELECT id FROM items WHERE id = $1'\n\
                  as = 'string'\ninvalidated_by = ['items(id)']\n";
    let cluster = Cluster::start(options(1, 64, "").in_front_of(&database.url(), groups));
    let (_cap, mut client) =
        (cap(&cluster.nodes[0]), Connection::open_within(cluster.nodes[0].address(), 5 * TIMEOUT).unwrap());
    add_sessions(&mut client, 1000);
    client.await_reply("FOREBAY.SYNC 0", &Reply::ok());
    for first in (0..350_000 * scale).step_by(5000) {
        database.sql(&format!("INSERT INTO items SELECT generate_series({first}, {first} + 4999)"));
    }
    assert_eq!(client.command("FOREBAY.SYNC 0"), Reply::ok());
    assert!(
        client.run_all((1..=200_000 * scale).map(|number| format!("GET item:-{number}"))).iter().all(Reply::is_nil)
    );
    let script = format!("for i = 1, {} do redis.call('INCR', KEYS[1]) end", 500_000 * scale);
    assert_eq!(client.command(&format!("EVAL \"{script}\" 1 counter")), Reply::NilBulk);
    let found = client.run_all((0..1000 * scale).map(|number| format!("EXISTS session:{number}")));
    assert_eq!(found.iter().filter(|found| **found == Reply::Integer(1)).count(), 1000 * scale);
    assert!(client.figure("forebay", "fence_bytes") <= (4 << 20) * scale as u64);
}

#[test]
fn the_index_tracked_keys_and_pending_writes_together_evict_no_session() {
    let mut database = Database::start("CREATE TABLE items (id int PRIMARY KEY, name text)");
    let groups = "[[group]]\nname = 'page'\nkey = 'page:{id}:{skip}'\nas = 'string'\ninvalidated_by = 'auto'\n\
                  load = 'SELECT count(*) + $2::int FROM items WHERE id = $1'\n\
                  [[group]]\nname = 'name'\nkey = 'name:{id}'\nload = 'SELECT name FROM items WHERE id = $1'\n\
                  as = 'string'\nwrite = 'behind'\nsave = 'UPDATE items SET name = $2 WHERE id = $1'\n";
    let cluster = Cluster::start(options(1, 64, "").in_front_of(&database.url(), groups));
    let (_cap, mut client, scale) = (cap(&cluster.nodes[0]), cluster.nodes[0].connect(), memory_scale());
    add_sessions(&mut client, 1000);
    client.await_reply("FOREBAY.SYNC 0", &Reply::ok());
    client.run_all((0..180_000 * scale).map(|id| format!("GET page:{id}:0")));
    assert!((1..170_000 * scale as u64).contains(&client.figure("forebay", "keys_indexed_by_part")));
    assert_eq!(client.command("CLIENT TRACKING ON"), Reply::ok());
    client.run_all((0..100_000 * scale).map(|id| format!("GET absent:{id}")));
    assert!(eventually(TIMEOUT, || client.figure("stats", "tracking_total_keys") < 33_000 * scale as u64));
    database.stop();
    let value = "v".repeat(50_000);
    assert!((0..1000 * scale).any(|id| client.command(&format!("SET name:{id} {value}")).is_error("ORIGINBEHIND")));
    println!(
        "{} bytes were used, {} keys evicted",
        client.figure("memory", "used_memory_peak"),
        client.figure("stats", "evicted_keys")
    );
    let found = client.run_all((0..1000 * scale).map(|number| format!("EXISTS session:{number}")));
    assert_eq!(found.iter().filter(|found| **found == Reply::Integer(1)).count(), 1000 * scale);
}

#[test]
fn the_index_and_tracked_keys_count_the_bytes_of_long_names() {
    let database = Database::start("CREATE TABLE items (id int PRIMARY KEY, name text)");
    let groups = "[[group]]\nname = 'page'\nkey = 'page:{id}:{text}'\nas = 'string'\ninvalidated_by = 'auto'\n\
                  load = 'SELECT count(*) + length($2::text) FROM items WHERE id = $1'\n";
    let cluster = Cluster::start(options(1, 64, "").in_front_of(&database.url(), groups));
    let (_cap, mut client, scale) = (cap(&cluster.nodes[0]), cluster.nodes[0].connect(), memory_scale());
    add_sessions(&mut client, 1000);
    client.await_reply("FOREBAY.SYNC 0", &Reply::ok());
    let (before, long) = (client.figure("memory", "used_memory"), "x".repeat(1000));
    assert_eq!(client.command("CLIENT TRACKING ON"), Reply::ok());
    client.run_all((0..20_000 * scale).map(|id| format!("GET absent:{id}:{long}")));
    let (tracked, budget) = (client.figure("memory", "used_memory").saturating_sub(before), (4 << 20) * scale as u64);
    assert!(tracked < budget + (1 << 20), "tracked keys take {tracked} bytes");
    client.run_all((0..30_000 * scale).map(|id| format!("GET page:{id}:{long}")));
    assert!((1..16_000 * scale as u64).contains(&client.figure("forebay", "keys_indexed_by_part")));
    let found = client.run_all((0..1000 * scale).map(|number| format!("EXISTS session:{number}")));
    assert_eq!(found.iter().filter(|found| **found == Reply::Integer(1)).count(), 1000 * scale);
}

#[test]
fn an_export_with_huge_values_evicts_nothing_and_is_complete() {
    let mut cluster = Cluster::start(options(1, 256, ""));
    let (_cap, mut client) =
        (cap(&cluster.nodes[0]), Connection::open_within(cluster.nodes[0].address(), TIMEOUT).unwrap());
    add_sessions(&mut client, 60_000);
    add_huge_values(&mut client, 110);
    let mut restored = Cluster::prepare(options(1, 256, ""));
    std::fs::create_dir_all(restored.nodes[0].data()).unwrap();
    let (file, url) =
        (restored.nodes[0].data().join("snapshot.rdb"), format!("redis://{}", cluster.nodes[0].address()));
    cluster.run(&["export", file.to_str().unwrap(), "--from", &url]).unwrap();
    assert_no_eviction(&cluster);
    restored.nodes[0].restart();
    assert_no_eviction(&restored);
    let mut other = Connection::open_within(restored.nodes[0].address(), TIMEOUT).unwrap();
    for line in [
        "DBSIZE",
        "DEBUG DIGEST-VALUE hash timed list set zset string session:0",
        "XLEN stream",
        "XRANGE stream - + COUNT 500",
        "XREVRANGE stream + - COUNT 500",
        "PEXPIRETIME list",
        "HPEXPIRETIME timed FIELDS 1 7",
        "XPENDING stream workers",
    ] {
        assert_eq!(other.command(line), client.command(line), "{line}");
    }
}

#[test]
fn a_full_node_without_writers_is_exported_whole() {
    let mut cluster = Cluster::start(options(1, 64, EVICTS_ANY_KEY));
    let mut client = cluster.nodes[0].connect();
    add_sessions(&mut client, 70_000);
    add_huge_values(&mut client, 10);
    let mut keys = None;
    assert!(eventually(TIMEOUT, || {
        thread::sleep(Duration::from_secs(1));
        keys.replace(client.command("DBSIZE")) == keys
    }));
    let (file, url) = (cluster.nodes[0].data().join("backup.rdb"), format!("redis://{}", cluster.nodes[0].address()));
    cluster.run(&["export", file.to_str().unwrap(), "--from", &url]).unwrap();
}

#[test]
fn an_export_fails_if_keys_are_evicted_meanwhile() {
    let mut cluster = Cluster::start(options(1, 32, EVICTS_ANY_KEY));
    let (mut client, is_done) = (cluster.nodes[0].connect(), AtomicBool::new(false));
    add_sessions(&mut client, 40_000);
    let (file, url) = (cluster.nodes[0].data().join("backup.rdb"), format!("redis://{}", cluster.nodes[0].address()));
    let result = thread::scope(|scope| {
        scope.spawn(|| {
            client.run_all((0..).take_while(|_| !is_done.load(Relaxed)).map(|at| format!("SET {at} {at:09999}")))
        });
        let result = cluster.run(&["export", file.to_str().unwrap(), "--from", &url]);
        is_done.store(true, Relaxed);
        result
    });
    assert!(result.unwrap_err().contains("backup.rdb.incomplete") && !file.exists());
}

#[test]
#[ignore = "takes minutes: make test-long runs it"]
fn pauses_during_joins_refills_drains_and_saves_lose_and_evict_nothing() {
    let mut cluster = Cluster::start(options(3, 256, "--min-acks 2 --save 15s"));
    let (mut client, mut random) = (cluster.nodes[0].connect(), StdRng::seed_from_u64(sizes::seed()));
    add_sessions(&mut client, 83_000);
    add_huge_values(&mut client, 80);
    println!("{} of {} bytes are used", client.figure("memory", "used_memory"), client.figure("memory", "maxmemory"));
    let (until, address, mut pauses) = (Instant::now() + sizes::check_time(120), cluster.nodes[0].address(), 0);
    let writer = thread::spawn(move || write_until(Connection::open_within(address, TIMEOUT).unwrap(), until));
    let fourth = cluster.prepare_node();
    let name = format!("{}:{}", cluster.nodes[fourth].host(), PORTS.peer);
    for step in (0..3).cycle().take_while(|_| Instant::now() < until) {
        let (mut draining, paused) = (None, random.random_range(0..if step == 0 { 3 } else { 4 }));
        // The command fails if the only node that it knows is paused before it answers.
        let asked = format!("{}:{}", cluster.nodes[(paused + 1) % 4].host(), PORTS.peer);
        match step {
            0 => {
                let node = &mut cluster.nodes[random.random_range(1..3)];
                node.kill();
                node.restart();
            }
            1 => cluster.nodes[fourth].restart(),
            _ => {
                draining = Some(
                    forebay_command()
                        .args(["cluster", "drain", &name, "--node", &asked])
                        .stdout(Stdio::null())
                        .spawn()
                        .unwrap(),
                )
            }
        }
        thread::sleep(Duration::from_millis(random.random_range(100..1000)));
        let paused = &cluster.nodes[paused];
        paused.pause();
        thread::sleep(Duration::from_millis(random.random_range(1000..10_000)));
        paused.resume();
        pauses += 1;
        if let Some(mut draining) = draining {
            assert!(draining.wait().unwrap().success());
            assert_no_eviction(&cluster);
            cluster.nodes[fourth].terminate();
            cluster.nodes[fourth].await_end();
            cluster.nodes[fourth].wipe();
            assert!(eventually(TIMEOUT, || cluster.command(0, &["remove", &name]).is_ok()));
        }
        cluster.await_settled();
        assert_no_eviction(&cluster);
    }
    let checks = writer.join().unwrap();
    let is_lost = |reply: &&Reply| reply.is_nil() || reply.items().is_some_and(<[_]>::is_empty);
    println!("{pauses} pauses, {} acknowledged writes", checks.len());
    let sessions = (0..83_000 * memory_scale()).map(|at| format!("GET session:{at}"));
    assert_eq!(client.run_all(checks.into_iter().chain(sessions)).iter().filter(is_lost).count(), 0);
    cluster.await_equal_replicas(&[], TIMEOUT);
}

/// Returns a read for each acknowledged write.
fn write_until(mut client: Connection, until: Instant) -> Vec<String> {
    let mut checks = Vec::new();
    for at in (0..).take_while(|_| Instant::now() < until) {
        let write = [format!("SET {at} 1"), format!("HSET hash new{at} 1"), "XADD stream * new 1".to_owned()];
        let reply = client.command(&write[at % 3]);
        let id = String::from_utf8_lossy(reply.text().unwrap_or_default());
        let read = [format!("GET {at}"), format!("HGET hash new{at}"), format!("XRANGE stream {id} {id}")];
        checks.extend(read.into_iter().nth(at % 3).filter(|_| !reply.is_error("")));
        // The pace keeps the data near its size.
        thread::sleep(Duration::from_millis(5));
    }
    checks
}

mod alone {
    use super::*;

    #[test]
    fn all_buffers_together_give_way_to_sessions() {
        let mut database = Database::start("CREATE TABLE items (id text PRIMARY KEY, name text)");
        let groups = "[[group]]\nname = 'name'\nkey = 'name:{id}'\nload = 'SELECT name FROM items WHERE id = $1'\n\
                  as = 'string'\nwrite = 'behind'\nsave = 'UPDATE items SET name = $2 WHERE id = $1'\n\
                  invalidated_by = ['items(id)']\n";
        let options = options(3, 256, "--placement together --appendonly yes");
        let mut cluster = Cluster::start(options.in_front_of(&database.url(), groups));
        let (owner, frontend) = (cluster.owner_of("key"), cluster.add_frontend(&[0]));
        let (mut client, scale) = (cluster.nodes[owner].connect(), memory_scale());
        let (long, value) = ("x".repeat(1000), "v".repeat(50_000));
        // Half of the memory, in blocks of 56 KiB.
        for at in 0..2340 * scale {
            assert_eq!(client.command(&format!("SET session:{at} {value}")), Reply::ok());
        }
        client.await_reply("FOREBAY.SYNC 0", &Reply::ok());

        database.sql(&format!("INSERT INTO items SELECT n || '{long}' FROM generate_series(1, {}) n", 5000 * scale));
        client.await_reply("FOREBAY.SYNC 0", &Reply::ok());
        let mut tracking = cluster.nodes[owner].connect();
        assert_eq!(tracking.command("CLIENT TRACKING ON"), Reply::ok());
        tracking.run_all((0..15_000 * scale).map(|id| format!("GET absent:{id}:{long}")));
        database.stop();
        assert!((0..1000 * scale).any(|id| client.command(&format!("SET name:{id} {value}")).is_error("ORIGINBEHIND")));

        let _subscriber = cluster.frontends[frontend].connect().subscribed("SUBSCRIBE news");
        let mut near_cache = cluster.frontends[frontend].connect();
        assert_eq!(near_cache.command("CLIENT TRACKING ON BCAST"), Reply::ok());
        cluster.frontends[frontend].pause();
        let replica = cluster.others(owner)[0];
        cluster.nodes[replica].pause();
        for _ in 0..400 * scale {
            // The paused node may have been the leader.
            client.await_reply(&format!("SET {value} 1"), &Reply::ok());
            assert!(!client.command(&format!("PUBLISH news {value}")).is_error(""));
        }
        assert_eq!(client.figure("stats", "evicted_persistent_keys"), 0);
    }
}
