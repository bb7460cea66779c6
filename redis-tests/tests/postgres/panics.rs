//! A panic in a change feed leaves no old value, and a panic in write-behind loses no write.

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::disk_node::{DiskNode, DiskNodeOptions};
use forebay_redis_tests::panics::ALWAYS;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::products;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

use super::feeds::sync::SYNC;

pub(crate) const VALUES: &str = "SELECT 'product:' || id, name FROM products";

const BEHIND: &str = "write = 'behind'\nsave = 'UPDATE products SET name = $2 WHERE id = $1'";

#[test]
fn a_panic_in_the_feed_leaves_no_old_value() {
    for (feed, alone) in [("wal", false), ("wal", true), ("notify", false)] {
        let database = Database::start(&products::table(20));
        let mut options =
            ForebayOptions::in_front_of(&database.url(), &products::invalidated_group(&format!("feed = '{feed}'")));
        // No entry expires during the test.
        options.args.extend(["--feed-down-ttl", "1h"].map(str::to_owned));
        let mut server = Forebay::start(ForebayOptions { alone, ..options }).expect("the node starts");
        let mut client = server.connect();
        assert_eq!(client.command(SYNC), Reply::ok());
        for (times, failures) in [(1, 1), (ALWAYS, 2)] {
            database.await_same_values(&mut client, VALUES);
            client.inject_panics("feed-event", times);
            database.sql(&format!("UPDATE products SET name = 'after {failures}'"));
            database.await_same_values(&mut client, VALUES);
            client.await_reply(SYNC, &Reply::ok());
            client.await_figure("unfollowed_groups", 0);
            assert_eq!(client.failures_of("feed"), failures, "{feed}");
        }
        let log = server.process().output();
        println!("{log}");
        for words in ["a task has failed", "task=\"feed\"", "its task has failed", "changes may have been missed"] {
            assert!(log.contains(words), "{feed}: the log lacks {words:?}");
        }
    }
}

#[test]
fn after_a_panic_the_journal_has_exactly_the_acknowledged_writes() {
    let (database, data) = (Database::start(&products::table(3)), tempfile::tempdir().expect("a directory"));
    let groups = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&groups, products::group(BEHIND)).expect("the file is written");
    let args = format!("--enable-debug-command yes --origin {} --groups {}", database.url(), groups.path().display());
    let options = DiskNodeOptions { args: args.split(' ').map(str::to_owned).collect(), ..DiskNodeOptions::default() };
    let node = DiskNode::start(data.path(), &options);
    let mut client = node.connect();
    client.inject_panics("write-batch", ALWAYS);
    assert_eq!(client.command("SET product:1 before"), Reply::ok());
    // A write of the node's own could take a single panic.
    client.inject_panics("journal", ALWAYS);
    let refusal = client.command("SET product:2 refused");
    client.inject_panics("journal", 0);
    assert!(refusal.is_error("") && refusal.words().contains("internal error"), "{refusal}");
    let journal = std::fs::read(data.path().join("pending-writes")).expect("the journal exists");
    assert!(!String::from_utf8_lossy(&journal).contains("refused"), "a crash would bring the refused write back");
    assert_eq!(client.command("SET product:3 after"), Reply::ok());
    drop(node);

    let node = DiskNode::start(data.path(), &options);
    database.await_sql("SELECT name FROM products WHERE id <> 2 ORDER BY id", "before\nafter");
    node.connect().await_figure("behind_pending_keys", 0);
    assert_eq!(database.sql("SELECT name FROM products WHERE id = 2"), "product 2");
}

fn start(database: &Database, more: &str, args: &[&str]) -> Forebay {
    let server = Forebay::with_database(database, &products::invalidated_group(more), args);
    assert_eq!(server.connect().command(SYNC), Reply::ok());
    server
}

mod waiting {
    use super::*;

    #[test]
    fn a_feed_that_keeps_panicking_leaves_its_groups_unfollowed() {
        for task in ["feed", "feed-reader"] {
            let database = Database::start(&products::table(20));
            let server = start(&database, "", &["--feed-down-ttl", "1s"]);
            let mut client = server.connect();
            database.await_same_values(&mut client, VALUES);
            client.inject_panics(task, ALWAYS);
            client.await_figure("unfollowed_groups", 1);
            assert!(eventually(TIMEOUT, || client.info("forebay", "feed_wal").as_deref() == Some("retrying")));
            assert!(client.command("FOREBAY.SYNC 100").is_error(""), "{task}");
            database.await_same_values(&mut client, VALUES);
            database.sql("UPDATE products SET name = 'new'");
            database.await_same_values(&mut client, VALUES);
            client.inject_panics(task, 0);
            client.await_figure("unfollowed_groups", 0);
        }
    }

    /// The panics come before a batch's statement, after it, and while it waits in the database.
    #[test]
    fn a_panic_in_write_behind_loses_no_write() {
        let database = Database::start(&products::table(20));
        let slow = BEHIND.replace("= $1", "= $1 AND pg_sleep(0.02) IS NOT NULL");
        let mut server = start(&database, &slow, &[]);
        let mut client = server.connect();
        for (panics, place) in (1..).zip(["write-batch", "write-result", "write-behind"]) {
            client.inject_panics(place, u32::from(place != "write-behind"));
            let writes: Vec<_> = (1..=20).map(|id| vec!["SET".into(), format!("product:{id}"), place.into()]).collect();
            assert_eq!(client.pipeline(&writes).expect("the node replies"), vec![Reply::ok(); 20]);
            if place == "write-behind" {
                let is_writing = "SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
                let has_begun =
                    || database.sql(is_writing) == "t" || client.figure("forebay", "behind_pending_keys") == 0;
                assert!(eventually(TIMEOUT, has_begun));
                client.inject_panics(place, 1);
            }
            client.await_figure("panics", panics);
            assert_eq!(client.command("SET product:1 later"), Reply::ok());
            assert_eq!(client.command("GET product:2"), Reply::bulk(place));
            client.await_figure("behind_pending_keys", 0);
            let names = database.sql("SELECT name, count(*) FROM products GROUP BY 1 ORDER BY 1");
            assert_eq!(names, format!("later|1\n{place}|19"));
        }
        assert_eq!([client.failures_of("write-batch"), client.failures_of("write-behind")], [2, 1]);
        println!("{}", server.process().output());
    }
}
