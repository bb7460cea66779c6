//! Client tracking in a cluster: no client cache stays stale, whichever node owns the key, serves
//! the client, or dies.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::{Connection, Protocol};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::near_cache::NearCache;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::programs::run_script;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::stop_on_drop::StopOnDrop;

const KEYS: usize = 300;

/// The pause of a client between two rounds. Without it, the clients take the processors that the
/// nodes need for their heartbeats.
const REST: Duration = Duration::from_millis(2);

const GROUPS: &str = r#"
[[group]]
name = "thing"
key = "thing:{id}"
load = "SELECT name FROM things WHERE id = $1"
as = "string"
invalidated_by = ["things(id)"]
"#;

// ---- without faults -----------------------------------------------------------------------------

#[test]
fn a_write_on_one_node_invalidates_client_caches_on_others() {
    let mut cluster = Cluster::start(ClusterOptions::default());
    let frontend = cluster.add_frontend(&[0]);
    let keys = names();
    let mut writer = cluster.nodes[2].connect();
    let addresses = [cluster.nodes[0].address(), cluster.frontends[frontend].address()];
    type Read = fn(&mut NearCache, &[String]);
    let ways: [(&str, Read); 3] = [
        ("one by one", |cache, keys| keys.iter().for_each(|key| drop(cache.get(key)))),
        ("in a pipeline", |cache, keys| keys.chunks(50).for_each(|keys| cache.get_pipelined(keys))),
        ("by MGET", |cache, keys| keys.chunks(50).for_each(|keys| cache.get_many(keys))),
    ];
    for address in addresses {
        let mut cache = NearCache::open(address, "");
        for (how, read) in ways {
            // On a busy machine a slot may move, which invalidates unchanged keys. So the read is
            // repeated until all keys stay cached.
            let are_all_cached = || {
                read(&mut cache, &keys);
                cache.apply_invalidations();
                cache.len() == KEYS
            };
            assert!(eventually(TIMEOUT, are_all_cached), "{how}: only {} keys are cached", cache.len());
            let before = cache.invalidated;
            for key in &keys {
                assert_eq!(writer.command(&format!("INCR {key}")).to_string().as_bytes()[0], b':');
            }
            await_cached(&mut cache, 0);
            assert!(cache.invalidated - before >= KEYS as u64, "{how}");
        }
        // Expired keys are invalidated, too.
        for key in &keys {
            writer.command(&format!("PEXPIRE {key} 300"));
            cache.get(key);
        }
        await_cached(&mut cache, 0);
        for key in &keys {
            assert_eq!(cache.get(key), Reply::Null);
        }
        let before = cache.flushed;
        assert_eq!(writer.command("FLUSHALL"), Reply::ok());
        await_cached(&mut cache, 0);
        assert!(cache.flushed > before);
    }
}

#[test]
fn tracking_options_work_for_keys_of_all_owners() {
    let mut cluster = Cluster::start(ClusterOptions::default());
    let frontend = cluster.add_frontend(&[0]);
    let keys = names();
    let by_owner: Vec<_> = (0..cluster.nodes.len()).map(|node| cluster.owned_of(node, &keys)).collect();
    for address in [cluster.nodes[0].address(), cluster.frontends[frontend].address()] {
        let mut writer = cluster.nodes[1].connect();
        let mut broadcasting = NearCache::open(address, "BCAST PREFIX k: PREFIX other:");
        let mut quiet = NearCache::open(address, "NOLOOP");
        let mut choosing = NearCache::open(address, "OPTIN");
        keys.iter().for_each(|key| drop(choosing.get(key)));
        for key in &keys[..10] {
            assert_eq!(choosing.command("CLIENT CACHING YES"), Reply::ok());
            choosing.command(&format!("GET {key}"));
        }
        // With NOLOOP, a client's own writes invalidate none of its keys. But on a busy machine a
        // slot may move, which invalidates the slot's keys. So the test reads and writes all keys
        // again until none is invalidated.
        let mut invalidated = Vec::new();
        let is_spared = || {
            quiet.get_pipelined(&keys);
            keys.iter().for_each(|key| drop(quiet.command(&format!("SET {key} 1"))));
            // Each owner sends its invalidations in order. So once `broadcasting` has received them
            // all, any invalidations for `quiet` have arrived, too.
            await_invalidated(&mut broadcasting, KEYS);
            quiet.apply_invalidations();
            let is_invalidated = |place: &&usize| quiet.cached(&keys[**place]).is_none();
            invalidated = by_owner.iter().map(|theirs| theirs.iter().filter(is_invalidated).count()).collect();
            invalidated.iter().all(|keys| *keys == 0)
        };
        assert!(eventually(TIMEOUT, is_spared), "NOLOOP: own writes invalidated {invalidated:?} keys of each owner");
        await_invalidated(&mut choosing, 10);
        assert!(choosing.invalidated <= 10, "OPTIN: more than the ten chosen keys were invalidated");
        quiet.get_pipelined(&keys);
        for key in &keys {
            writer.command(&format!("SET {key} 2"));
            writer.command(&format!("SET not:{key} 2"));
        }
        await_cached(&mut quiet, 0);
        await_invalidated(&mut broadcasting, KEYS);
        // All owners know a new prefix before the client gets its reply.
        assert_eq!(broadcasting.command("CLIENT TRACKING ON BCAST PREFIX not:"), Reply::ok());
        for key in &keys {
            writer.command(&format!("SET not:{key} 3"));
        }
        await_invalidated(&mut broadcasting, KEYS);
    }
}

/// After READONLY on the cluster port, a client reads from replicas. It gets an invalidation when
/// the replica changes.
#[test]
fn readonly_clients_are_invalidated_when_the_replica_changes() {
    let cluster = Cluster::start(ClusterOptions::default());
    let keys = names();
    let mut writer = cluster.nodes[1].connect();
    keys.iter().for_each(|key| drop(writer.command(&format!("SET {key} 1"))));
    assert_eq!(writer.command("WAIT 2 20000"), Reply::Integer(2));
    let mut cache = NearCache::open(cluster.nodes[0].direct(), "");
    assert_eq!(cache.command("READONLY"), Reply::ok());
    for key in &keys {
        assert_eq!(cache.get(key), Reply::bulk("1"), "each of the three nodes has every key");
    }
    keys.iter().for_each(|key| drop(writer.command(&format!("SET {key} 2"))));
    await_cached(&mut cache, 0);
}

#[test]
fn a_database_commit_invalidates_client_caches_on_all_nodes() {
    let database = Database::start(&format!(
        "CREATE TABLE things (id int PRIMARY KEY, name text NOT NULL); \
         INSERT INTO things SELECT n, 'thing ' || n FROM generate_series(1, {KEYS}) n;"
    ));
    let mut cluster = Cluster::start(ClusterOptions::default().in_front_of(&database.url(), GROUPS));
    let frontend = cluster.add_frontend(&[0]);
    cluster.await_feed("wal");
    let mut addresses = cluster.addresses();
    addresses.push(cluster.frontends[frontend].address());
    let mut caches: Vec<NearCache> = addresses.iter().map(|address| NearCache::open(*address, "")).collect();
    let keys: Vec<String> = (1..=KEYS).map(|id| format!("thing:{id}")).collect();
    for cache in &mut caches {
        await_all_cached(cache, &keys);
    }
    database.sql("UPDATE things SET name = 'new ' || id");
    for cache in &mut caches {
        await_cached(cache, 0);
        for id in 1..=KEYS {
            assert_eq!(cache.get(&format!("thing:{id}")), Reply::bulk(&format!("new {id}")));
        }
    }
    // redis-py on each node, including the owner, and on the frontend.
    for address in addresses {
        database.sql("UPDATE things SET name = 'begin' WHERE id = 7");
        let is_there =
            || Connection::open(address).expect("a connection").command("GET thing:7") == Reply::bulk("begin");
        assert!(eventually(TIMEOUT, is_there));
        let arguments = [address.ip().to_string(), address.port().to_string(), "thing:7".to_owned()];
        let printed = thread::scope(|scope| {
            let reader = scope.spawn(|| run_script("python/bin/python", "near_cache.py", &arguments));
            let mut any = Connection::open(address).expect("a connection");
            let tracks = || any.command("INFO clients").words().contains("tracking_clients:2");
            assert!(eventually(TIMEOUT, tracks), "the client does not enable tracking");
            database.sql(
                "DO $$ BEGIN FOR n IN 1..200 LOOP \
                 UPDATE things SET name = extract(epoch FROM clock_timestamp())::text WHERE id = 7; COMMIT; \
                 PERFORM pg_sleep(0.01); END LOOP; END $$",
            );
            database.sql("UPDATE things SET name = 'over' WHERE id = 7");
            reader.join().expect("the script succeeds")
        });
        println!(
            "redis-py at {address}, time from an UPDATE (before its commit) until the client reads the new value: {}",
            printed.trim()
        );
    }
}

// ---- dead nodes and moving slots ----------------------------------------------------------------

mod faults {
    use super::*;

    #[test]
    fn keys_of_a_dead_owner_are_invalidated() {
        let mut cluster = Cluster::start(ClusterOptions::default());
        let frontend = cluster.add_frontend(&[0]);
        let keys = names();
        let addresses = [cluster.nodes[0].address(), cluster.frontends[frontend].address()];
        let mut caches = addresses.map(|address| NearCache::open(address, ""));
        let mut broadcasting = addresses.map(|address| NearCache::open(address, "BCAST"));
        for cache in &mut caches {
            await_all_cached(cache, &keys);
        }
        let theirs: Vec<&String> = cluster.owned_of(1, &keys).into_iter().map(|place| &keys[place]).collect();
        assert!(!theirs.is_empty());
        let died = Instant::now();
        cluster.nodes[1].kill();
        for cache in &mut caches {
            let is_invalidated = || {
                cache.apply_invalidations();
                theirs.iter().all(|key| cache.cached(key).is_none())
            };
            assert!(eventually(TIMEOUT, is_invalidated), "keys of the dead owner stay cached");
            println!(
                "{:?} after the death: {} keys invalidated, {} still cached",
                died.elapsed(),
                cache.invalidated,
                cache.len()
            );
        }
        for cache in &mut broadcasting {
            let is_invalidated = || {
                cache.apply_invalidations();
                cache.flushed > 0
            };
            assert!(
                eventually(TIMEOUT, is_invalidated),
                "a BCAST client is not notified that invalidations may be missing"
            );
        }
        // The new owner sends invalidations, too.
        let mut writer = cluster.nodes[2].connect();
        let is_back = || keys.iter().all(|key| writer.command(&format!("SET {key} 1")) == Reply::ok());
        assert!(eventually(TIMEOUT, is_back));
        for cache in &mut caches {
            await_all_cached(cache, &keys);
        }
        keys.iter().for_each(|key| drop(writer.command(&format!("SET {key} 2"))));
        caches.iter_mut().for_each(|cache| await_cached(cache, 0));
    }
}

fn read_until(address: SocketAddr, options: &str, keys: &[String], should_stop: &AtomicBool) -> NearCache {
    let mut cache = NearCache::open_reconnecting(address, options);
    let mut round = 0;
    while !should_stop.load(Relaxed) {
        round += 1;
        let some = &keys[round * 37 % (KEYS - 20)..][..20];
        match round % 3 {
            0 => cache.get_pipelined(some),
            1 => cache.get_many(some),
            _ => some.iter().for_each(|key| drop(cache.get(key))),
        }
        cache.apply_invalidations();
        thread::sleep(REST);
    }
    cache
}

fn write_until(address: SocketAddr, keys: &[String], should_stop: &AtomicBool, written: &AtomicU64) {
    let mut writer = Connection::open(address).expect("a connection");
    let mut round = 0;
    while !should_stop.load(Relaxed) {
        round += 1;
        let key = &keys[round * 7 % KEYS];
        let args: &[&str] = match round % 20 {
            0 => &["DEL", key],
            1 => &["PEXPIRE", key, "5"],
            _ => &["INCR", key],
        };
        match writer.call(args) {
            Ok(reply) if reply.starts_with(b"-") => {}
            Ok(_) => drop(written.fetch_add(1, Relaxed)),
            // The write may or may not have been executed.
            Err(_) => writer = Connection::open(address).expect("a connection"),
        }
        thread::sleep(REST);
    }
}

fn names() -> Vec<String> {
    (0..KEYS).map(|key| format!("k:{key}")).collect()
}

fn await_cached(cache: &mut NearCache, keys: usize) {
    let mut left = 0;
    let is_so = || {
        cache.apply_invalidations();
        left = cache.len();
        left == keys
    };
    assert!(eventually(TIMEOUT, is_so), "{left} keys are cached, expected {keys}");
}

/// Waits until this many more keys have been invalidated.
fn await_invalidated(cache: &mut NearCache, more: usize) {
    let all = cache.invalidated + more as u64;
    let is_invalidated = || {
        cache.apply_invalidations();
        cache.invalidated >= all
    };
    assert!(eventually(TIMEOUT, is_invalidated), "{} keys were invalidated, expected {all}", cache.invalidated);
}

/// Reads all keys until they stay cached. On a busy machine a slot may move, which invalidates
/// unchanged keys.
fn await_all_cached(cache: &mut NearCache, keys: &[String]) {
    let is_so = || {
        cache.get_many(keys);
        cache.apply_invalidations();
        cache.len() == keys.len()
    };
    assert!(eventually(TIMEOUT, is_so), "only {} keys are cached", cache.len());
}

mod checkers {
    use super::*;

    /// Some clients write while others cache what they read. Meanwhile nodes are killed, paused,
    /// restarted, and hand over their slots. After the last write, no cache has a stale value.
    #[test]
    fn no_client_cache_stays_stale_while_owners_fail() {
        let mut cluster = Cluster::start(ClusterOptions::default());
        let frontend = cluster.add_frontend(&[0]);
        let keys = names();
        let addresses = [cluster.nodes[0].address(), cluster.frontends[frontend].address()];
        let (should_stop, written) = (AtomicBool::new(false), AtomicU64::new(0));
        let caches = thread::scope(|scope| {
            let (should_stop, written, keys) = (&should_stop, &written, &keys);
            let readers: Vec<_> = addresses
                .into_iter()
                .flat_map(|address| ["", "BCAST", "NOLOOP"].map(|options| (address, options)))
                .map(|(address, options)| scope.spawn(move || read_until(address, options, keys, should_stop)))
                .collect();
            let writers: Vec<_> = addresses
                .into_iter()
                .map(|address| scope.spawn(move || write_until(address, keys, should_stop, written)))
                .collect();
            let over = StopOnDrop::new(should_stop);
            let more = |count: u64| {
                let goal = written.load(Relaxed) + count;
                assert!(eventually(TIMEOUT, || written.load(Relaxed) >= goal), "writes have stopped");
            };
            more(1_000);
            for round in 0..2 {
                let victim = 1 + round;
                cluster.nodes[victim].kill();
                more(500);
                cluster.nodes[victim].restart();
                cluster.await_settled();
                more(500);
                cluster.nodes[victim].terminate();
                assert!(cluster.nodes[victim].await_end().success());
                more(500);
                cluster.nodes[victim].restart();
                cluster.await_settled();
                cluster.nodes[victim].pause();
                more(200);
                cluster.nodes[victim].resume();
                cluster.await_settled();
                more(500);
            }
            drop(over);
            writers.into_iter().for_each(|writer| writer.join().expect("no panic"));
            readers.into_iter().map(|reader| reader.join().expect("no panic")).collect::<Vec<_>>()
        });
        let mut client = cluster.nodes[2].connect();
        client.speak(Protocol::Resp3);
        for mut cache in caches {
            println!(
                "{} hits, {} keys invalidated, {} invalidations of all keys, {} still cached",
                cache.hits,
                cache.invalidated,
                cache.flushed,
                cache.len()
            );
            assert!(cache.hits > 0 && cache.invalidated > 0);
            for key in &keys {
                let (mut cached, mut now) = (None, Reply::Null);
                let is_fresh = || {
                    now = client.command(&format!("GET {key}"));
                    cache.apply_invalidations();
                    cached = cache.cached(key).cloned();
                    cached.as_ref().is_none_or(|cached| *cached == now)
                };
                assert!(eventually(TIMEOUT, is_fresh), "{key} is {now}, but {cached:?} in the cache");
            }
        }
    }
}
