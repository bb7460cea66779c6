//! Client tracking on one node. `cases/tracking.cases` has the tests that need few connections.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use forebay_redis_tests::connection::{Connection, Protocol};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::near_cache::NearCache;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::products;
use forebay_redis_tests::programs::run_script;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, Target};
use forebay_redis_tests::stop_on_drop::StopOnDrop;

/// Time limit for each wait.
const TIMEOUT: Duration = Duration::from_secs(30);

const CHANNEL: &str = "__redis__:invalidate";

const OTHER_GROUPS: &str = r#"
[[group]]
name = "uncached"
key = "uncached:{id}"
load = "SELECT name FROM products WHERE id = $1"
as = "string"
absent_ttl = "0s"
invalidated_by = ["products(id)"]
"#;

fn groups() -> String {
    products::invalidated_group("") + OTHER_GROUPS
}

// ---- redirection --------------------------------------------------------------------------------

#[test]
fn a_broken_redirect_is_reported_to_the_client() {
    for target in [Target::Redis, Target::Forebay] {
        let server = target.start();
        let (mut reader, mut writer, mut listener) = (server.connect(), server.connect(), server.connect());
        reader.speak(Protocol::Resp3);
        let id = id(&mut listener);
        assert_eq!(reader.command(&format!("CLIENT TRACKING ON REDIRECT {id}")), Reply::ok());
        assert_eq!(reader.command("GET k"), Reply::Null);
        assert_eq!(writer.command(&format!("CLIENT KILL ID {id}")), Reply::Integer(1));
        assert_eq!(writer.command("SET k 1"), Reply::ok());
        let broken = Reply::Push(vec![Reply::bulk("tracking-redir-broken"), Reply::Integer(id)]);
        assert_eq!(received(&mut reader), broken, "{target:?}");
        let info = reader.command("CLIENT TRACKINGINFO").to_string();
        assert!(info.contains("broken_redirect"), "{info}");
        let client = reader.command("CLIENT INFO").words();
        assert!(client.contains("flags=tR") && client.contains(&format!("redir={id} ")), "{client}");
    }
}

// ---- statistics and limits ----------------------------------------------------------------------

#[test]
fn info_counts_tracked_clients_keys_and_prefixes() {
    for target in [Target::Redis, Target::Forebay] {
        let server = target.start();
        let [mut one, mut other] = [0, 1].map(|_| NearCache::on(server.connect(), ""));
        let _broadcasting = NearCache::on(server.connect(), "BCAST PREFIX a PREFIX b");
        one.get_many(&["a".to_owned(), "b".to_owned()]);
        other.get("a");
        let figures = ["tracking_clients", "tracking_total_keys", "tracking_total_items", "tracking_total_prefixes"];
        let figures = figures.map(|name| server.connect().figure("all", name));
        assert_eq!(figures, [3, 2, 3, 2], "{target:?}");
    }
}

#[test]
fn a_broadcast_has_all_keys_that_a_command_has_changed() {
    for target in [Target::Redis, Target::Forebay] {
        let server = target.start();
        let mut listener = server.connect();
        listener.speak(Protocol::Resp3);
        assert_eq!(listener.command("CLIENT TRACKING ON BCAST"), Reply::ok());
        assert_eq!(server.connect().command("MSET a 1 b 2 c 3"), Reply::ok());
        let message = Reply::parse(&listener.read_raw().expect("an invalidation"));
        assert_eq!(message.items().and_then(|parts| parts.get(1)?.items()).map(<[Reply]>::len), Some(3), "{target:?}");
    }
}

#[test]
fn a_full_tracking_table_invalidates_the_keys_that_it_drops() {
    let server = Target::Forebay.start();
    let mut admin = server.connect();
    assert_eq!(admin.command("CONFIG SET tracking-table-max-keys 10"), Reply::ok());
    let mut cache = NearCache::on(server.connect(), "");
    (0..100).for_each(|key| drop(cache.get(&format!("k:{key}"))));
    cache.apply_invalidations();
    assert_eq!((cache.invalidated, cache.len()), (90, 10));
    assert_eq!(server.connect().figure("all", "tracking_total_keys"), 10);
    // The keys that stayed in the table are still invalidated.
    (0..100).for_each(|key| drop(admin.command(&format!("SET k:{key} 1"))));
    assert!(eventually(TIMEOUT, || {
        cache.apply_invalidations();
        cache.is_empty()
    }));
}

#[test]
fn expired_and_evicted_keys_are_invalidated() {
    let server = Target::Forebay.start();
    let mut admin = server.connect();
    let mut cache = NearCache::on(server.connect(), "");
    for key in 0..100 {
        admin.command(&format!("SET expires:{key} 1 PX {}", 200 + key));
        cache.get(&format!("expires:{key}"));
    }
    await_empty_cache(&mut cache);
    admin.command("CONFIG SET maxmemory-policy allkeys-random");
    for key in 0..100 {
        admin.command(&format!("SET evicted:{key} 1"));
        cache.get(&format!("evicted:{key}"));
    }
    admin.command("CONFIG SET maxmemory 1");
    await_empty_cache(&mut cache);
    assert_eq!(admin.command("CONFIG SET maxmemory 0"), Reply::ok());
}

// ---- concurrent writes --------------------------------------------------------------------------

/// Some clients write while others cache what they read. After the last write, no cache has a stale
/// value.
#[test]
fn no_client_cache_stays_stale() {
    const KEYS: usize = 20;
    const READERS: usize = 4;
    let server = Target::Forebay.start();
    let keys: Vec<String> = (0..KEYS).map(|key| format!("k:{key}")).collect();
    let (should_stop, keys) = (&AtomicBool::new(false), &keys);
    thread::scope(|scope| {
        let over = StopOnDrop::new(should_stop);
        let readers: Vec<_> = (0..READERS)
            .map(|reader| {
                let mut cache = NearCache::on(server.connect(), if reader == 0 { "BCAST" } else { "" });
                scope.spawn(move || {
                    while !should_stop.load(Relaxed) {
                        match reader {
                            1 => cache.get_pipelined(keys),
                            2 => cache.get_many(keys),
                            _ => cache.apply_invalidations(),
                        }
                        keys.iter().for_each(|key| drop(cache.get(key)));
                    }
                    cache
                })
            })
            .collect();
        let writers: Vec<_> = (0..2)
            .map(|_| {
                let mut writer = server.connect();
                scope.spawn(move || {
                    for round in 0..3_000 {
                        let key = &keys[round * 7 % KEYS];
                        let line = match round % 10 {
                            0 => format!("DEL {key}"),
                            1 => format!("PEXPIRE {key} 2"),
                            _ => format!("INCR {key}"),
                        };
                        writer.command(&line);
                    }
                })
            })
            .collect();
        writers.into_iter().for_each(|writer| writer.join().expect("no panic"));
        drop(over);
        for reader in readers {
            let mut cache = reader.join().expect("no panic");
            println!("{} hits, {} keys invalidated", cache.hits, cache.invalidated);
            assert!(cache.hits > 0 && cache.invalidated > 0);
            await_fresh(&mut cache, &mut server.connect(), keys);
        }
    });
}

// ---- the database -------------------------------------------------------------------------------

#[test]
fn a_database_commit_invalidates_client_caches() {
    let database = Database::start(&products::table(500));
    let server = in_front_of(&database);
    let mut cache = NearCache::on(server.connect(), "");
    for id in 1..=100 {
        assert_eq!(cache.get(&format!("product:{id}")), Reply::bulk(&format!("product {id}")));
    }
    assert_eq!(cache.get("product:1000"), Reply::Null);
    cache.apply_invalidations();
    assert_eq!((cache.invalidated, cache.len()), (0, 101), "a load must not invalidate its own key");
    database.sql("UPDATE products SET name = 'new ' || id WHERE id <= 50");
    await_cached(&mut cache, 51);
    assert!((51..=100).all(|id| cache.cached(&format!("product:{id}")).is_some()));
    for id in 1..=50 {
        assert_eq!(cache.get(&format!("product:{id}")), Reply::bulk(&format!("new {id}")));
    }
    database.sql("INSERT INTO products VALUES (1000, 'late')");
    await_cached(&mut cache, 100);
    assert_eq!(cache.get("product:1000"), Reply::bulk("late"));
    database.sql("TRUNCATE products");
    await_empty_cache(&mut cache);
    assert_eq!(cache.get("product:7"), Reply::Null);
}

/// If the server does not store what it has loaded, it will not notice a change in the database. So
/// it invalidates the client's copy at once.
#[test]
fn a_value_that_the_server_does_not_store_is_invalidated_at_once() {
    let database = Database::start(&products::table(500));
    let server = in_front_of(&database);
    let mut cache = NearCache::on(server.connect(), "");
    assert_eq!(cache.get("uncached:1000"), Reply::Null);
    await_empty_cache(&mut cache);
    assert_eq!(cache.get("uncached:7"), Reply::bulk("product 7"));
    cache.apply_invalidations();
    assert_eq!(cache.len(), 1, "an existing row is cached");
}

#[test]
fn the_client_cache_of_redis_py_follows_the_database() {
    const CHANGES: usize = 300;
    let database = Database::start(&products::table(500));
    let server = in_front_of(&database);
    let address = server.address();
    database.sql("UPDATE products SET name = 'begin' WHERE id = 7");
    server.connect().await_reply("GET product:7", &Reply::bulk("begin"));
    let before = calls_of_get(&mut server.connect());
    let arguments = [address.ip().to_string(), address.port().to_string(), "product:7".to_owned()];
    let printed = thread::scope(|scope| {
        let reader = scope.spawn(|| run_script("python/bin/python", "near_cache.py", &arguments));
        let mut watcher = server.connect();
        assert!(eventually(TIMEOUT, || calls_of_get(&mut watcher) > before), "the client sends no GET");
        database.sql(&format!(
            "DO $$ BEGIN FOR n IN 1..{CHANGES} LOOP \
             UPDATE products SET name = extract(epoch FROM clock_timestamp())::text WHERE id = 7; COMMIT; \
             PERFORM pg_sleep(0.01); END LOOP; END $$"
        ));
        database.sql("UPDATE products SET name = 'over' WHERE id = 7");
        reader.join().expect("the script succeeds")
    });
    let asked = calls_of_get(&mut server.connect()) - before;
    println!(
        "delay from the start of an UPDATE until redis-py reads its value: {} ({CHANGES} commits, {asked} GETs)",
        printed.trim()
    );
    let reads: u64 = printed.split_whitespace().nth(3).and_then(|reads| reads.parse().ok()).expect("reads");
    assert!(asked < reads / 2, "{reads} reads caused {asked} requests: the client cached nothing");
}

// ---- helpers ------------------------------------------------------------------------------------

fn in_front_of(database: &Database) -> Forebay {
    let server = Forebay::with_database(database, &groups(), &[]);
    server.await_feed("wal");
    // The start of the feed invalidates all groups. That is over when a later change is confirmed.
    database.sql("UPDATE products SET name = 'last' WHERE id = 500");
    database.await_confirmation();
    server
}

fn id(client: &mut Connection) -> i64 {
    match client.command("CLIENT ID") {
        Reply::Integer(id) => id,
        other => panic!("CLIENT ID -> {other}"),
    }
}

fn received(client: &mut Connection) -> Reply {
    Reply::parse(&client.read_raw().expect("a push message"))
}

fn array(items: &[Reply]) -> Reply {
    Reply::Array(items.to_vec())
}

fn message(what: &Reply) -> Reply {
    array(&[Reply::bulk("message"), Reply::bulk(CHANNEL), what.clone()])
}

fn invalidate(keys: &[&str]) -> Reply {
    let keys = keys.iter().map(|key| Reply::bulk(key)).collect();
    Reply::Push(vec![Reply::bulk("invalidate"), Reply::Array(keys)])
}

fn calls_of_get(client: &mut Connection) -> u64 {
    let info = client.command("INFO commandstats").words();
    let calls = |line: &str| line.strip_prefix("cmdstat_get:calls=")?.split(',').next()?.parse().ok();
    info.lines().find_map(calls).unwrap_or_default()
}

fn await_empty_cache(cache: &mut NearCache) {
    await_cached(cache, 0);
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

/// Waits until all cached values are equal to the server's.
fn await_fresh(cache: &mut NearCache, client: &mut Connection, keys: &[String]) {
    client.speak(Protocol::Resp3);
    for key in keys {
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

mod ecosystem {
    use super::*;

    #[test]
    fn redirected_invalidations_match_redis_server() {
        for target in [Target::Redis, Target::Forebay] {
            let server = target.start();
            let (mut reader, mut writer) = (server.connect(), server.connect());
            let mut listener = server.connect();
            let id = id(&mut listener);
            let subscribe = format!("SUBSCRIBE {CHANNEL}");
            let subscribed = array(&[Reply::bulk("subscribe"), Reply::bulk(CHANNEL), Reply::Integer(1)]);
            assert_eq!(listener.command(&subscribe), subscribed);
            assert_eq!(reader.command(&format!("CLIENT TRACKING ON REDIRECT {id}")), Reply::ok());
            assert_eq!(reader.command("CLIENT GETREDIR"), Reply::Integer(id));
            assert_eq!(reader.command("GET k"), Reply::NilBulk);
            assert_eq!(writer.command("SET k 1"), Reply::ok());
            assert_eq!(received(&mut listener), message(&array(&[Reply::bulk("k")])), "{target:?}");
            assert_eq!(writer.command("FLUSHALL"), Reply::ok());
            assert_eq!(received(&mut listener), message(&Reply::NilBulk), "{target:?}");
            assert_eq!(
                reader.command("PING"),
                Reply::Simple(b"PONG".to_vec()),
                "the reader gets no invalidation itself"
            );
            // A RESP3 connection needs no subscription.
            let mut modern = server.connect();
            modern.speak(Protocol::Resp3);
            let modern_id = self::id(&mut modern);
            assert_eq!(reader.command(&format!("CLIENT TRACKING ON REDIRECT {modern_id}")), Reply::ok());
            assert_eq!(reader.command("GET k"), Reply::NilBulk);
            assert_eq!(writer.command("SET k 1"), Reply::ok());
            assert_eq!(received(&mut modern), invalidate(&["k"]), "{target:?}");
        }
    }
}
