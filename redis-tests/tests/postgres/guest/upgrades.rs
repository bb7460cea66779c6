//! The steps of docs/hosted-postgres.md#upgrading-and-moving-postgres, while an application writes and reads.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::cluster::balancer::Balancer;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::loopback;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::forebay_command;
use forebay_redis_tests::stop_on_drop::StopOnDrop;

use super::{Guest, USERS, begin, group, names};

/// Tables for which the feed would like old rows.
const MORE_TABLES: &str = "
    CREATE TABLE posts (id int PRIMARY KEY, author int, title text); INSERT INTO posts VALUES (1, 1, 'old');
    CREATE TABLE totals (LIKE posts INCLUDING ALL, twice int GENERATED ALWAYS AS (2 * id) STORED); INSERT INTO totals TABLE posts;
    CREATE TABLE coded (id int NOT NULL UNIQUE, author int, title text); INSERT INTO coded TABLE posts;
    ALTER TABLE coded REPLICA IDENTITY USING INDEX coded_id_key;";

const TABLES: [&str; 3] = ["posts", "totals", "coded"];

const OBJECTS: &str = "SELECT (SELECT count(*) FROM pg_replication_slots WHERE slot_name ~ '^forebay') \
    + (SELECT count(*) FROM pg_publication WHERE pubname ~ '^forebay') + (SELECT count(*) FROM pg_trigger WHERE tgname ~ '^forebay') \
    + (SELECT count(*) FROM pg_class WHERE relreplident = 'f') + (SELECT count(*) FROM pg_namespace WHERE nspname ~ '^forebay')";

/// The application's session. It is `None` while the database is down.
type Application = Mutex<Option<Psql>>;

fn groups() -> String {
    let titles =
        |table| group(table, &format!("SELECT max(title) FROM {table} WHERE author = $1"), "invalidated_by = 'auto'");
    names("users", "notify") + &TABLES.map(titles).concat()
}

/// Runs `steps` while the application updates each table and reads it through the node. Afterwards, the
/// node must follow its database.
fn under_load(mut guest: Guest, steps: impl FnOnce(&mut Guest, &Application)) {
    let (application, is_over) = (Mutex::new(Some(Psql::open(&guest.database.url()))), AtomicBool::new(false));
    let mut client = guest.node.connect();
    let work = || {
        for table in ["users"].iter().chain(&TABLES).cycle().take_while(|_| !is_over.load(Relaxed)) {
            if let Some(psql) = &mut *application.lock().unwrap() {
                let change = if *table == "users" { "name = random()" } else { "title = random()" };
                let updated = psql.run(&format!("UPDATE {table} SET {change} WHERE id = 1 RETURNING id"));
                assert_eq!(updated, Some(vec!["1".to_owned()]), "an update of {table} has failed");
            }
            assert!(!client.command(&format!("GET {table}:1")).is_nil());
            thread::sleep(Duration::from_millis(10));
        }
    };
    thread::scope(|scope| {
        let _stop = StopOnDrop::new(&is_over);
        scope.spawn(work);
        steps(&mut guest, &application);
    });
    assert_eq!(guest.figure("unfollowed_groups"), 0);
    guest.assert_change("users:1", "UPDATE users SET name = 'Eva'", "Eva");
    for table in TABLES {
        guest.assert_change(&format!("{table}:1"), &format!("UPDATE {table} SET title = 'last'"), "last");
    }
}

fn pause(guest: &mut Guest) {
    guest.node.administer(&["feed", "pause"]).unwrap();
    assert_eq!((guest.database.sql(OBJECTS), guest.figure("unfollowed_groups")), ("0".to_owned(), 4));
}

fn resume(guest: &Guest) {
    let output = guest.node.administer(&["feed", "resume"]).unwrap();
    assert!(output.contains("from triggers") && output.contains("follow the database again"), "{output}");
}

#[test]
fn paused_feeds_leave_the_database_and_limit_lifetimes() {
    let groups = groups().replacen("feed = ", "reads = 'current'\nfeed = ", 1);
    let guest = Guest::start(&format!("{USERS} {MORE_TABLES}"), &groups, &[]);
    under_load(guest, |guest, _| {
        pause(guest);
        assert!(guest.client.command("FOREBAY.SYNC").words().contains("forebay feed resume"));
        assert!(guest.node.administer(&["cluster", "status"]).unwrap().contains("feeds are paused"));
        assert_eq!(guest.get("users:2"), Reply::bulk("Bob"));
        guest.database.sql("UPDATE users SET name = 'Bo' WHERE id = 2");
        assert_eq!(guest.get("users:2"), Reply::bulk("Bo"));
        let lifetime = guest.client.command("PTTL posts:1");
        assert!(matches!(lifetime, Reply::Integer(0..=10_000)), "{lifetime:?}");
        pause(guest);
        resume(guest);
        let log = guest.node.process().output();
        let wrong = [
            " ERROR ",
            "feed starts again",
            "still in use",
            "a restore may be",
            "no transaction in progress",
            "may not have taken effect",
        ];
        assert!(log.contains("feeds are paused") && !wrong.iter().any(|words| log.contains(words)), "{log}");
    });
}

/// With the shortest limit on staleness, that limit comes at about the end of this pause.
#[test]
fn the_time_of_a_pause_raises_no_alarm_after_it() {
    let guest = Guest::start(&format!("{USERS} {MORE_TABLES}"), &groups(), &["--feed-down-ttl", "1s"]);
    under_load(guest, |guest, _| {
        pause(guest);
        pause(guest);
        resume(guest);
        let log = guest.node.process().output();
        let (_, since) = log.split_once("feeds are paused").expect("the log names the pause");
        assert!(!since.contains(" ERROR ") && !since.contains("may not have taken effect"), "{log}");
    });
}

#[test]
fn a_node_follows_a_switchover_to_a_logical_subscriber() {
    let database = Database::start(&format!("{USERS} {MORE_TABLES}"));
    let name = Balancer::before(vec![loopback(database.port())]);
    let url = format!("postgres://postgres@{}/postgres", name.address());
    under_load(Guest::at(database, &url, &groups(), &[]), |guest, application| {
        pause(guest);
        // The pause has left the schema as the application created it.
        let green = Database::start(&format!("{USERS} {MORE_TABLES} TRUNCATE users, {}", TABLES.join(", ")));
        guest.database.sql("CREATE PUBLICATION everything FOR ALL TABLES");
        green.sql(&format!("CREATE SUBSCRIPTION blue CONNECTION '{}' PUBLICATION everything", guest.database.url()));
        green.await_sql("SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel", "t");

        let mut application = application.lock().unwrap();
        guest.database.make_read_only();
        let rows =
            "SELECT (SELECT name FROM users WHERE id = 1), p.title, t.title, c.title FROM posts p, totals t, coded c";
        green.await_sql(rows, &guest.database.sql(rows));
        green.sql("DROP SUBSCRIPTION blue");
        name.lead_to(loopback(green.port()));
        *application = Some(Psql::open(&green.url()));
        drop(application);
        let _blue = std::mem::replace(&mut guest.database, green);
        resume(guest);
    });
}

#[test]
#[ignore = "needs two releases of PostgreSQL: run it by make test-databases"]
fn a_node_follows_pg_upgrade() {
    let newer = PathBuf::from(std::env::var_os("NEWER_POSTGRES_BIN").expect("NEWER_POSTGRES_BIN is set"));
    under_load(Guest::start(&format!("{USERS} {MORE_TABLES}"), &groups(), &[]), |guest, application| {
        pause(guest);
        let before = guest.database.version();
        *application.lock().unwrap() = None;
        guest.database.upgrade(&newer);
        assert!(guest.database.version() / 10_000 > before / 10_000);
        // The application comes back before the feeds do.
        guest.database.sql(&TABLES.map(|table| format!("UPDATE {table} SET title = 'upgraded';")).concat());
        *application.lock().unwrap() = Some(Psql::open(&guest.database.url()));
        resume(guest);
    });
}

mod waiting {
    use super::*;

    #[test]
    fn a_pause_waits_for_a_table_that_is_in_use() {
        // The first table has triggers, and the second one `REPLICA IDENTITY FULL`.
        for (table, reason) in
            [("users", "public.users is in use by pid"), ("posts", "public.posts cannot be undone yet")]
        {
            let mut guest = Guest::start(&format!("{USERS} {MORE_TABLES}"), &groups(), &[]);
            guest.database.await_sql("SELECT relreplident FROM pg_class WHERE relname = 'posts'", "f");
            let reader = begin(&guest.database, &format!("SELECT FROM {table}"));
            let node = loopback(guest.node.ports().peer).to_string();
            let pausing = forebay_command().args(["feed", "pause", "--node", &node]).stdout(Stdio::piped()).spawn();
            let mut pausing = pausing.unwrap();
            let mut lines = BufReader::new(pausing.stdout.take().unwrap()).lines().map(Result::unwrap);
            assert!(lines.any(|line| line.starts_with("waiting: ") && line.contains(reason)), "{table}");
            drop(reader);
            assert!(lines.all(|line| !line.starts_with("kept")) && pausing.wait().unwrap().success(), "{table}");
            assert_eq!(guest.database.sql(OBJECTS), "0");
            resume(&guest);
            assert!(!guest.node.process().output().contains("a restore may be"));
        }
    }
}
