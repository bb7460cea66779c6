//! Eviction on a node that has both rows of the database and keys that exist nowhere else.

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, ForebayPorts, forebay_binary, without_settings};

const JOBS: i64 = 2_000;
const COUNTERS: i64 = 200;

/// A random megabyte.
const NOISE: &str =
    "CREATE TABLE noise AS SELECT string_agg(sha256(int4send(n)), '') AS bytes FROM generate_series(1, 33000) n";

/// Rows have no ttl, and 50 KB each. Compression saves a quarter of that.
const GROUPS: &str = r#"
[[group]]
name = "row"
key = "row:{id}"
load = "SELECT left(encode(substr(bytes, 1 + $1::int * 7919 % 1000000, 37500), 'base64'), 50000) FROM noise"
as = "string"
"#;

const WARNING: &str = "have no ttl and cannot be loaded again";
const NO_ROOM: &str = "leave no room for rows";

fn add_jobs_and_counters(client: &mut Connection) {
    let jobs: Vec<String> = (0..JOBS).map(|job| format!("job-{job}")).collect();
    assert_eq!(client.command(&format!("RPUSH jobs {}", jobs.join(" "))), Reply::Integer(JOBS));
    for counter in 0..COUNTERS {
        assert_eq!(client.command(&format!("INCR counter:{counter}")), Reply::Integer(1));
    }
}

/// Reads rows that take 96 MB when they are compressed.
fn read_rows(client: &mut Connection) {
    for id in 1..=2_560 {
        assert_eq!(client.command(&format!("STRLEN row:{id}")), Reply::Integer(50_000));
    }
}

#[test]
fn rows_displace_no_job_and_stay_cached() {
    let database = Database::start(NOISE);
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
fn by_default_rows_displace_no_session_and_a_node_says_when_they_have_no_room() {
    const SESSIONS: usize = 2_000;
    let database = Database::start(NOISE);
    let mut server = Forebay::with_database(&database, GROUPS, &["--maxmemory", "64mb"]);
    let (mut client, value) = (server.connect(), "x".repeat(3_000));
    let sessions = Vec::from_iter((0..SESSIONS).map(|number| format!("session:{number}")));
    for session in &sessions {
        assert_eq!(client.command(&format!("SET {session} {value} EX 3600")), Reply::ok());
    }
    read_rows(&mut client);
    read_rows(&mut client);
    assert!(client.figure("stats", "evicted_keys") > 0);
    assert_eq!(client.command(&format!("EXISTS {}", sessions.join(" "))), Reply::Integer(SESSIONS as i64));
    assert!(!server.process().output().contains(NO_ROOM));

    // Keys with a ttl make room for each other, but only until jobs have taken their place.
    let value = "x".repeat(100_000);
    for number in 0..1_000 {
        assert_eq!(client.command(&format!("SET page:{number} {value} EX 3600")), Reply::ok());
    }
    let jobs = (0..1_000).take_while(|job| client.command(&format!("SET job:{job} {value}")) == Reply::ok()).count();
    assert!((300..1_000).contains(&jobs), "{jobs}");
    // Even a full share of keys leaves a few megabytes for rows, until the limit is lowered.
    assert_eq!(client.command("CONFIG SET maxmemory 54mb"), Reply::ok());
    let is_reported = |row: usize| {
        assert_eq!(client.command(&format!("STRLEN row:{row}")), Reply::Integer(50_000));
        server.process().output().contains(NO_ROOM)
    };
    assert!((5_000..5_100).any(is_reported));
    assert_eq!(client.command("KEYS job:*").items().map(<[_]>::len), Some(jobs));
}

/// The node runs in a mount namespace, whose control group seems to have 160 MB.
#[cfg(target_os = "linux")]
#[test]
fn without_maxmemory_the_container_sets_the_limit_and_only_rows_are_evicted() {
    let (database, cgroup) = (Database::start(NOISE), tempfile::TempDir::new().unwrap());
    std::fs::create_dir(cgroup.path().join("memory")).unwrap();
    for file in ["memory.max", "memory/memory.limit_in_bytes"] {
        std::fs::write(cgroup.path().join(file), format!("{}\n", 160 << 20)).unwrap();
    }
    let in_container = || {
        let mut command = without_settings("unshare");
        command.args(["-rm", "sh", "-c", "mount --bind \"$0\" /sys/fs/cgroup && exec \"$@\""]).arg(cgroup.path());
        command.arg(forebay_binary());
        command
    };
    if !in_container().arg("--version").output().is_ok_and(|output| output.status.success()) {
        return println!("skipped: this user may not create a mount namespace");
    }
    let options = ForebayOptions::in_front_of(&database.url(), GROUPS);
    let server = Forebay::launch(in_container, ForebayPorts::free, &options).expect("the node starts");
    let mut client = server.connect();
    assert_eq!(client.figure("memory", "maxmemory"), 96 << 20);
    read_rows(&mut client);
    assert!(client.figure("stats", "evicted_keys") > 0);

    let value = "x".repeat(100_000);
    let mut replies = (0..2_000).map(|number| (number, client.command(&format!("SET lock:{number} {value} EX 3600"))));
    let (stored, refusal) = replies.find(|(_, reply)| *reply != Reply::ok()).expect("the memory is limited");
    assert!(refusal.is_error("OOM") && refusal.words().contains("Without --maxmemory"), "{refusal}");
    assert_eq!(client.command("KEYS lock:*").items().map(<[_]>::len), Some(stored));
}

#[test]
fn the_eviction_of_persistent_keys_is_counted_and_logged_once() {
    let args = ["--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lrfu"].map(str::to_owned).into();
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
        ("maxmemory 1gb", "volatile-lrfu"),
        ("maxmemory 0", "noeviction"),
        ("maxmemory-policy allkeys-lrfu", "allkeys-lrfu"),
    ] {
        assert_eq!(client.command(&format!("CONFIG SET {change}")), Reply::ok());
        assert_eq!(client.info("memory", "maxmemory_policy").as_deref(), Some(expected), "{change}");
        let reply = client.command("CONFIG GET maxmemory-policy");
        assert_eq!(reply.items().map(|pair| pair[1].words()).as_deref(), Some(expected), "{change}");
    }
}
