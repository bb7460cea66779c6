//! The memory that the process allocates stays below `maxmemory`, for writes and for loaded values.

use forebay_redis_tests::connection::{Connection, encode};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

/// `maxmemory` of the servers that [`start`] starts, in bytes. Half of it is the reserve, which must hold the
/// memory of an empty node.
const LIMIT: u64 = 10 * 1024 * 1024;

/// The allowed excess over the limit: the buffers of the current batch, and allocations that a
/// thread has not yet added to the common counter.
const SLACK: u64 = 512 * 1024;

/// The size of each value in bytes.
const VALUE: usize = 512;

/// Writes in a batch, and the number of batches. Together they write three times the limit.
const BATCH: usize = 256;
const BATCHES: usize = 3 * LIMIT as usize / (BATCH * VALUE);

/// The policies that can evict any key, and those that evict only keys with an expiry time.
const ANY_KEY: &[&str] = &["allkeys-lru", "allkeys-lfu", "allkeys-random", "allkeys-fifo", "allkeys-lrfu"];
const WITH_DEADLINE: &[&str] = &["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl", "volatile-lrfu"];

#[test]
fn writes_of_three_times_maxmemory_stay_below_it() {
    for policy in ANY_KEY {
        let server = start(policy, ForebayOptions::default());
        let highest = flood(&mut server.connect(), &[]);
        println!("{policy}: {} writes, at most {highest} bytes allocated, limit {LIMIT}", BATCH * BATCHES);
    }
    for policy in WITH_DEADLINE {
        let server = start(policy, ForebayOptions::default());
        let highest = flood(&mut server.connect(), &["EX", "1000"]);
        println!(
            "{policy}: {} writes with expiry times, at most {highest} bytes allocated, limit {LIMIT}",
            BATCH * BATCHES
        );
    }
}

#[test]
fn without_evictable_keys_writes_fail_with_oom_and_reads_work() {
    for policy in ["noeviction", "volatile-lru"] {
        let server = start(policy, ForebayOptions::default());
        let mut client = server.connect();
        assert_eq!(client.command("SET first words"), Reply::Simple(b"OK".to_vec()));
        let value = "x".repeat(VALUE);
        let refused = (0..BATCH * BATCHES).find_map(|n| {
            let reply = client.command(&format!("SET key:{n} {value}"));
            (reply != Reply::Simple(b"OK".to_vec())).then_some(reply)
        });
        let oom = Reply::Error(b"OOM command not allowed when used memory > 'maxmemory'.".to_vec());
        assert_eq!(refused, Some(oom.clone()), "{policy}");
        assert_eq!(client.command("GET first"), Reply::Bulk(b"words".to_vec()));
        assert_eq!(client.command("APPEND first more"), oom);
        assert!(used(&mut client) <= LIMIT + SLACK);
        assert_eq!(client.command("FLUSHALL"), Reply::Simple(b"OK".to_vec()));
        assert_eq!(client.command("SET first again"), Reply::Simple(b"OK".to_vec()));
    }
}

/// Writes continue while the entries beyond the new limit are evicted, and no others are evicted.
#[test]
fn maxmemory_can_be_lowered_under_writes_without_an_error() {
    const MIB: u64 = 1024 * 1024;
    let server = start("allkeys-lru", ForebayOptions::default());
    let mut client = server.connect();
    client.command("CONFIG SET maxmemory 0");
    (0..400).for_each(|batch| write(&mut client, batch, &[]));
    let bytes_per_key = client.figure("memory", "used_memory_keys") / (400 * BATCH as u64);
    let lowered = 16 * MIB;
    assert!(used(&mut client) > 3 * lowered, "the limit is not lowered by much");

    assert_eq!(client.command(&format!("CONFIG SET maxmemory {lowered}")), Reply::ok());
    (400..800).for_each(|batch| write(&mut client, batch, &[]));
    assert!(used(&mut client) <= lowered + SLACK, "{} bytes are allocated, the limit is {lowered}", used(&mut client));
    let Reply::Integer(keys) = client.command("DBSIZE") else { panic!("no number of keys") };
    let expected = client.figure("memory", "maxmemory_keys") / bytes_per_key;
    println!("{keys} keys of {bytes_per_key} bytes remain, and {expected} fit");
    assert!(keys as u64 >= expected * 9 / 10, "{keys} keys remain, and {expected} fit");
}

#[test]
fn loaded_values_stay_below_maxmemory() {
    // Compression saves only a quarter of these values.
    let database = Database::start(
        "CREATE TABLE blobs (id int PRIMARY KEY, body text NOT NULL);
         INSERT INTO blobs SELECT n / 192 + 1, left(encode(string_agg(sha256(int4send(n)), ''), 'base64'), 8192)
         FROM generate_series(0, 4000 * 192 - 1) n GROUP BY 1;",
    );
    let groups = "[[group]]\nname = \"blob\"\nkey = \"blob:{id}\"\nload = \"SELECT body FROM blobs WHERE id = $1\"\nas = \"string\"\n";
    for policy in ["noeviction", "allkeys-lrfu"] {
        let server = start(policy, ForebayOptions::in_front_of(&database.url(), groups));
        let mut client = server.connect();
        let mut highest = 0;
        for first in (1..=4000).step_by(50) {
            let requests: Vec<_> = (first..first + 50).map(|id| encode(&["GET", &format!("blob:{id}")])).collect();
            client.send(&requests.concat()).expect("sent");
            for _ in first..first + 50 {
                let reply = Reply::parse(&client.read_raw().expect("a reply"));
                assert_eq!(reply.text().map(<[u8]>::len), Some(8192), "{policy}");
            }
            highest = highest.max(used(&mut client));
        }
        println!("{policy}: 32 MB loaded, at most {highest} bytes allocated, limit {LIMIT}");
        assert!(highest <= LIMIT + 4 * SLACK, "{policy}: {highest} bytes");
    }
}

#[test]
fn used_memory_dataset_excludes_startup_and_connection_memory() {
    let server = Forebay::start(ForebayOptions::default()).unwrap_or_else(|error| panic!("{error}"));
    let mut client = server.connect();
    client.command(&format!("SET large {}", "x".repeat(1 << 20)));
    let info = client.command("INFO memory").words();
    let field = |name: &str| {
        let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.unwrap_or_else(|| panic!("no {name}")).trim().trim_end_matches('%').parse::<f64>().expect("a number")
    };
    let (used, overhead, dataset) = (field("used_memory"), field("used_memory_overhead"), field("used_memory_dataset"));
    assert_eq!(dataset, used - overhead);
    assert!(overhead >= field("used_memory_startup") + field("mem_clients_normal"));
    assert!(dataset >= f64::from(1 << 20) && field("used_memory_dataset_perc") < 100.0, "{info}");
}

fn start(policy: &str, mut options: ForebayOptions) -> Forebay {
    let limit = LIMIT.to_string();
    // This node has no cluster, because the Raft library allocates 26 MB of histogram tables, more
    // than the limit.
    options.alone = true;
    options.args.extend(["--maxmemory", &limit, "--maxmemory-policy", policy].map(str::to_owned));
    Forebay::start(options).unwrap_or_else(|error| panic!("{error}"))
}

/// Writes three times the limit in batches. Returns the highest memory use after a batch.
fn flood(client: &mut Connection, options: &[&str]) -> u64 {
    let mut highest = 0;
    for batch in 0..BATCHES {
        write(client, batch, options);
        let used = used(client);
        assert!(used <= LIMIT + SLACK, "{used} bytes after batch {batch}");
        highest = highest.max(used);
    }
    highest
}

/// Writes the keys of a batch, without an error.
fn write(client: &mut Connection, batch: usize, options: &[&str]) {
    let value = "x".repeat(VALUE);
    let keys: Vec<_> = (0..BATCH).map(|n| format!("key:{}", batch * BATCH + n)).collect();
    let requests: Vec<_> = keys.iter().map(|key| encode(&[&["SET", key, value.as_str()], options].concat())).collect();
    client.send(&requests.concat()).expect("sent");
    for _ in 0..BATCH {
        assert_eq!(Reply::parse(&client.read_raw().expect("a reply")), Reply::ok());
    }
}

/// `used_memory` of INFO.
fn used(client: &mut Connection) -> u64 {
    client.figure("memory", "used_memory")
}
