//! The `notify` feed, whose triggers append changes to a table. If the feed may have missed
//! changes, it reports a *gap*.

use forebay_advisor::check;
use forebay_feed::{ChangeFeed, FeedConfig, FeedState};
use forebay_origin::{Feed, Origin, OriginConfig, Snapshot};
use forebay_test_postgres::TestPostgres;

use crate::feed::{GROUPS, MORE_TABLES, change, config, gap, groups, keys, wait_until};
use crate::shop;

fn notifying() -> String {
    GROUPS.replace("as = \"string\"", "as = \"string\"\nfeed = \"notify\"")
}

/// A server whose write-ahead log cannot be decoded, so that only triggers can report changes.
async fn postgres() -> TestPostgres {
    let postgres = TestPostgres::start_with(&[("wal_level", "replica")]).await;
    postgres.sql("postgres", shop::TABLES).await;
    postgres.sql("postgres", MORE_TABLES).await;
    postgres
}

async fn start_feed(postgres: &TestPostgres) -> (Origin, ChangeFeed) {
    let origin = shop::origin(shop::long_timeout(postgres), groups(&notifying())).await;
    let mut feed = forebay_feed::follow(&origin, Feed::Notify, config(1, None)).unwrap();
    assert_eq!(gap(&mut feed).await.groups.len(), 3, "a new feed reports a gap for all groups");
    (origin, feed)
}

#[tokio::test]
async fn each_kind_of_change_is_reported_with_its_transaction() {
    let postgres = postgres().await;
    postgres.sql("postgres", "ALTER TABLE prices REPLICA IDENTITY DEFAULT").await;
    let (origin, mut feed) = start_feed(&postgres).await;
    for (sql, expected) in [
        ("INSERT INTO products (id, name) VALUES (5001, 'new')", vec!["product:5001"]),
        ("UPDATE products SET id = 6000 WHERE id = 2", vec!["product:6000", "product:2"]),
        ("DELETE FROM products WHERE id = 3", vec!["product:3"]),
        ("INSERT INTO prices VALUES (1, 7, 1.5)", vec!["product:7"]),
        ("UPDATE prices SET product_id = 8 WHERE id = 1", vec!["product:8", "product:7"]),
        ("INSERT INTO notes VALUES (repeat('x', 9000), 1)", vec!["line *"]),
        ("INSERT INTO scores VALUES ('ann', 1)", vec!["board *"]),
        ("TRUNCATE prices", vec!["product *"]),
    ] {
        postgres.sql("postgres", sql).await;
        let change = change(&mut feed).await;
        assert_eq!(keys(&change), expected, "{sql}");
        let xid = change.xid.expect("triggers report the transaction id");
        let now: Snapshot = postgres.sql("postgres", "SELECT pg_current_snapshot()").await.parse().unwrap();
        assert!(now.sees(xid) && now.xmax().0 - xid.0 < 10, "{sql}: {xid} {now}");
    }
    feed.close().await;
    origin.close().await;
}

#[tokio::test]
async fn a_gap_is_reported_after_a_lost_connection() {
    let postgres = postgres().await;
    let (origin, mut feed) = start_feed(&postgres).await;
    wait_until("the feed is following", &feed, |status| status.state == FeedState::Following).await;
    let end =
        "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE application_name LIKE 'forebay feed%'";
    postgres.sql("postgres", end).await;
    assert_eq!(gap(&mut feed).await.groups.len(), 3);
    postgres.sql("postgres", "UPDATE products SET name = 'x' WHERE id = 1").await;
    assert_eq!(keys(&change(&mut feed).await), ["product:1"]);
    feed.close().await;
    origin.close().await;
}

#[tokio::test]
async fn a_user_who_may_not_create_triggers_gets_the_sql_for_them() {
    let postgres = postgres().await;
    postgres.sql("postgres", "CREATE ROLE weak LOGIN").await;
    let url = postgres.url("postgres").replace("postgres@", "weak@");
    let weak = OriginConfig { url, ..shop::long_timeout(&postgres) };
    let groups = groups(&notifying());
    let origin = shop::origin(weak.clone(), groups.clone()).await;
    let mut feed = forebay_feed::follow(&origin, Feed::Notify, FeedConfig { ..config(1, None) }).unwrap();
    wait_until("the fault is reported", &feed, |status| {
        status
            .diagnostics
            .iter()
            .any(|diagnostic| diagnostic.hint.contains("the SQL that `forebay check --sql` prints"))
    })
    .await;
    let sql = forebay_feed::examine(&weak, &groups).await.unwrap().sql;
    postgres.sql("postgres", &sql).await;
    gap(&mut feed).await;
    postgres.sql("postgres", "UPDATE products SET name = 'x' WHERE id = 1").await;
    assert_eq!(keys(&change(&mut feed).await), ["product:1"]);
    feed.close().await;
    origin.close().await;
}

#[tokio::test]
async fn check_reports_problems_of_feeds() {
    let postgres = postgres().await;
    let diagnostics = check(shop::long_timeout(&postgres), groups(GROUPS)).await;
    let of_feed: Vec<_> = diagnostics.iter().filter(|diagnostic| diagnostic.place == "feed").collect();
    assert_eq!(of_feed.len(), 1, "{diagnostics:#?}");
    assert!(of_feed[0].problem.contains("wal_level is replica"), "{}", of_feed[0]);
    let text = notifying().replace("products(id)", "prducts(id)");
    let diagnostics = check(shop::long_timeout(&postgres), groups(&text)).await;
    assert!(
        diagnostics.iter().any(|diagnostic| diagnostic.problem == "there is no table `prducts`" && diagnostic.line > 0),
        "{diagnostics:#?}"
    );
}
