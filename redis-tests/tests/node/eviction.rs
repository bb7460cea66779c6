//! Eviction on a node that has both rows of the database and keys that exist nowhere else.

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

const JOBS: i64 = 2_000;
const COUNTERS: i64 = 200;

/// Rows have no ttl, and 50 KB each.
const GROUPS: &str = r#"
[[group]]
name = "row"
key = "row:{id}"
load = "SELECT repeat(repeat('x', 1000), 50) WHERE $1 > 0"
as = "string"
"#;

const WARNING: &str = "have no ttl and cannot be loaded again";

fn add_jobs_and_counters(client: &mut Connection) {
    let jobs: Vec<String> = (0..JOBS).map(|job| format!("job-{job}")).collect();
    assert_eq!(client.command(&format!("RPUSH jobs {}", jobs.join(" "))), Reply::Integer(JOBS));
    for counter in 0..COUNTERS {
        assert_eq!(client.command(&format!("INCR counter:{counter}")), Reply::Integer(1));
    }
}

/// Reads 96 MB of rows.
fn read_rows(client: &mut Connection) {
    for id in 1..=1_920 {
        assert_eq!(client.command(&format!("STRLEN row:{id}")), Reply::Integer(50_000));
    }
}

#[test]
fn rows_displace_no_job_and_stay_cached() {
    let database = Database::start("");
    let counters: Vec<String> = (0..COUNTERS).map(|counter| format!("counter:{counter}")).collect();
    for policy in ["allkeys-lrfu", "volatile-lru", "noeviction"] {
        let mut server =
            Forebay::with_database(&database, GROUPS, &["--maxmemory", "64mb", "--maxmemory-policy", policy]);
        let mut client = server.connect();
        add_jobs_and_counters(&mut client);
        read_rows(&mut client);
        assert!(client.figure("stats", "evicted_keys") > 0, "{policy}");
        assert_eq!(client.command("RPUSH jobs one-more"), Reply::Integer(JOBS + 1), "{policy}");
        assert_eq!(client.command(&format!("EXISTS {}", counters.join(" "))), Reply::Integer(COUNTERS), "{policy}");
        let before = client.figure("forebay", "loads");
        for _ in 0..20 {
            assert_eq!(client.command("STRLEN row:5000"), Reply::Integer(50_000));
        }
        assert!(client.figure("forebay", "loads") - before <= 2, "{policy}");
        assert_eq!(client.figure("stats", "evicted_persistent_keys"), 0, "{policy}");
        assert!(!server.process().output().contains(WARNING), "{policy}");
    }
}

#[test]
fn the_eviction_of_persistent_keys_is_counted_and_logged_once() {
    let args = ["--maxmemory", "32mb"].map(str::to_owned).into();
    let mut server = Forebay::start(ForebayOptions { args, ..ForebayOptions::default() }).expect("the node starts");
    let (mut client, value) = (server.connect(), "x".repeat(100_000));
    for key in 0..500 {
        assert_eq!(client.command(&format!("SET key:{key} {value}")), Reply::ok());
    }
    let evicted = client.figure("stats", "evicted_persistent_keys");
    assert!(evicted > 100 && evicted <= client.figure("stats", "evicted_keys"), "{evicted}");
    assert_eq!(server.process().output().matches(WARNING).count(), 1);
}

#[test]
fn without_a_limit_and_a_chosen_policy_the_policy_is_noeviction() {
    let server = Forebay::start(ForebayOptions::default()).expect("the node starts");
    let mut client = server.connect();
    for (change, expected) in [
        ("maxmemory 0", "noeviction"),
        ("maxmemory 1gb", "allkeys-lrfu"),
        ("maxmemory 0", "noeviction"),
        ("maxmemory-policy allkeys-lrfu", "allkeys-lrfu"),
    ] {
        assert_eq!(client.command(&format!("CONFIG SET {change}")), Reply::ok());
        assert_eq!(client.info("memory", "maxmemory_policy").as_deref(), Some(expected), "{change}");
        let reply = client.command("CONFIG GET maxmemory-policy");
        assert_eq!(reply.items().map(|pair| pair[1].words()).as_deref(), Some(expected), "{change}");
    }
}
