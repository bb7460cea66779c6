//! The change feed `wal`, which reads the write-ahead log, against a real server. If the feed may
//! have missed changes, it reports a *gap*.
//!
//! In a cluster, one node reads the feed: the *feed leader*. Each new feed leader has a higher
//! *term*, and takes over the replication slot from the one before.
//!
//! The modules test further topics of the feeds `wal` and `notify`, with the helpers of this file.

mod altered;
mod columns;
mod definitions;
mod history;
mod notify;
mod origin;
mod profiles;
mod publication;
mod rows;
mod safety;
mod server;

use std::time::{Duration, Instant};

use forebay_feed::{AffectedKeys, ChangeFeed, Checkpoint, FeedChange, FeedConfig, FeedEvent, FeedState, Gap};
use forebay_origin::{Feed, GroupConfig, Origin, OriginConfig, ReplicaIdentity, Snapshot, Xid, parse_groups};
use forebay_test_postgres::{TestPostgres, program};

use crate::connection_gate::ConnectionGate;
use crate::shop;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Closes the connection that reads from a replication slot, and waits until it is closed.
const END_READER: &str = "pg_terminate_backend(active_pid, 5000)";

/// Groups of the shop, and of further tables.
pub(crate) const GROUPS: &str = r#"
[[group]]
name = "product"
key = "product:{id}"
load = "SELECT name FROM products WHERE id = $1"
as = "string"
invalidated_by = ["products(id)", "prices(product_id)"]

[[group]]
name = "line"
key = "line:{author}:{line}"
load = "SELECT 1 FROM notes WHERE author = $1 AND line = $2"
as = "string"
invalidated_by = ["notes(author, line)"]

[[group]]
name = "board"
key = "board:{n}"
load = "SELECT $1"
as = "string"
invalidated_by = ["scores"]
"#;

pub(crate) const MORE_TABLES: &str = "
    CREATE TABLE prices (id bigint PRIMARY KEY, product_id bigint, price numeric);
    ALTER TABLE prices REPLICA IDENTITY FULL;
    ALTER TABLE notes REPLICA IDENTITY FULL;
    CREATE TABLE scores (player text PRIMARY KEY, points int);
    CREATE TABLE unrelated (id int PRIMARY KEY);
";

/// A shop's database, and an origin that can follow its changes.
pub(crate) struct Shop {
    pub(crate) postgres: TestPostgres,
    pub(crate) origin: Origin,
}

pub(crate) fn groups(text: &str) -> Vec<GroupConfig> {
    parse_groups(text, "groups.toml").unwrap_or_else(|diagnostics| panic!("{diagnostics:#?}"))
}

impl Shop {
    pub(crate) async fn open() -> Shop {
        Shop::open_with(GROUPS).await
    }

    pub(crate) async fn open_with(text: &str) -> Shop {
        Shop::open_on(TestPostgres::start_with(&[("max_prepared_transactions", "10")]).await, text).await
    }

    pub(crate) async fn open_on(postgres: TestPostgres, text: &str) -> Shop {
        postgres.sql("postgres", shop::TABLES).await;
        postgres.sql("postgres", MORE_TABLES).await;
        let origin = shop::origin(shop::long_timeout(&postgres), groups(text)).await;
        Shop { postgres, origin }
    }

    pub(crate) async fn sql(&self, text: &str) -> String {
        self.postgres.sql("postgres", text).await
    }

    /// Repeats a statement that fails while the slot is in use.
    async fn until_done(&self, sql: &str) {
        let deadline = Instant::now() + TIMEOUT;
        while let Err(words) = self.postgres.try_sql("postgres", sql).await {
            assert!(Instant::now() < deadline, "{words}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub(crate) fn follow(&self, config: FeedConfig) -> ChangeFeed {
        forebay_feed::follow(&self.origin, Feed::Wal, config).expect("Postgres has a log")
    }

    /// A feed that has just started, and its checkpoint.
    pub(crate) async fn start_feed(&self) -> (ChangeFeed, Checkpoint) {
        let mut feed = self.follow(config(1, None));
        let checkpoint = gap(&mut feed).await.checkpoint.expect("no transaction was open at the start");
        (feed, checkpoint)
    }

    /// Waits until the feed reads from its slot.
    pub(crate) async fn wait_until_followed(&self, feed: &ChangeFeed) {
        wait_until("the feed is following", feed, |status| status.state == FeedState::Following).await;
    }
}

pub(crate) fn config(term: u64, checkpoint: Option<Checkpoint>) -> FeedConfig {
    FeedConfig { check_interval: Duration::from_millis(50), ..FeedConfig::new(term, checkpoint) }
}

/// The settings for checking a feed of [`config`], which alters no table.
pub(crate) fn keeping_identities(postgres: &TestPostgres) -> OriginConfig {
    OriginConfig { replica_identity: ReplicaIdentity::Keep, ..shop::long_timeout(postgres) }
}

pub(crate) async fn next(feed: &mut ChangeFeed) -> FeedEvent {
    match tokio::time::timeout(TIMEOUT, feed.next()).await {
        Ok(Some(event)) => event,
        Ok(None) => panic!("the feed has ended"),
        Err(_) => panic!("no event arrived: {:#?}", feed.status()),
    }
}

pub(crate) async fn gap(feed: &mut ChangeFeed) -> Gap {
    match next(feed).await {
        FeedEvent::Gap(gap) => gap,
        other => panic!("expected a gap, got {other:?}"),
    }
}

pub(crate) async fn change(feed: &mut ChangeFeed) -> FeedChange {
    match next(feed).await {
        FeedEvent::Change(change) => change,
        other => panic!("expected a change, got {other:?}"),
    }
}

/// The next gap. Changes before it are skipped.
pub(crate) async fn gap_behind_changes(feed: &mut ChangeFeed) -> Gap {
    loop {
        if let FeedEvent::Gap(gap) = next(feed).await {
            return gap;
        }
    }
}

/// Skips changes until one has this key, and confirms all of them. Fails at a gap.
pub(crate) async fn change_of(feed: &mut ChangeFeed, key: &str) -> FeedChange {
    loop {
        let received = match next(feed).await {
            event @ (FeedEvent::Barrier(_) | FeedEvent::Mark(_)) => panic!("{event:?} was not requested"),
            FeedEvent::Change(change) => change,
            FeedEvent::StoreCheckpoint(_) => continue,
            FeedEvent::Gap(gap) => panic!("expected a change of {key}, got {gap:?}"),
        };
        received.position.into_iter().for_each(|position| feed.confirm(position));
        if keys(&received).iter().any(|changed| changed == key) {
            return received;
        }
    }
}

/// The keys of a change, or the group's name and `*` for all keys.
pub(crate) fn keys(change: &FeedChange) -> Vec<String> {
    let of = |affected: &forebay_feed::Affected| match &affected.keys {
        AffectedKeys::All => vec![format!("{} *", affected.group)],
        AffectedKeys::These(keys) => keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect(),
        other => panic!("the groups have neither parts nor joins: {other:?}"),
    };
    change.affected.iter().flat_map(of).collect()
}

pub(crate) async fn wait_until(what: &str, feed: &ChangeFeed, holds: impl Fn(&forebay_feed::FeedStatus) -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds(&feed.status()) {
        assert!(Instant::now() < deadline, "timed out waiting until {what}: {:#?}", feed.status());
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn each_kind_of_change_is_reported_with_its_transaction() {
    let shop = Shop::open().await;
    let (mut feed, _) = shop.start_feed().await;
    for (sql, expected) in [
        ("INSERT INTO products (id, name) VALUES (5001, 'new')", vec!["product:5001"]),
        ("UPDATE products SET name = 'x' WHERE id = 1", vec!["product:1"]),
        ("UPDATE products SET id = 6000 WHERE id = 2", vec!["product:6000", "product:2"]),
        ("DELETE FROM products WHERE id = 3", vec!["product:3"]),
        ("UPDATE products SET sold = true WHERE id IN (10, 11, 12)", vec!["product:10", "product:11", "product:12"]),
        ("INSERT INTO prices VALUES (1, 7, 1.5), (2, NULL, 1)", vec!["product:7"]),
        ("UPDATE prices SET product_id = 8 WHERE id = 1", vec!["product:8", "product:7"]),
        ("DELETE FROM prices WHERE id = 1", vec!["product:8"]),
        ("INSERT INTO notes VALUES ('cem', 4)", vec!["line:cem:4"]),
        ("DELETE FROM notes WHERE author = 'ann'", vec!["line:ann:1", "line:ann:2"]),
        ("INSERT INTO scores VALUES ('ann', 1)", vec!["board *"]),
        ("TRUNCATE prices, scores", vec!["board *", "product *"]),
        (
            "BEGIN; UPDATE products SET name = 'y' WHERE id = 20; SAVEPOINT s; UPDATE products SET name = 'y' WHERE id = 21; \
          ROLLBACK TO s; UPDATE products SET name = 'y' WHERE id = 22; COMMIT",
            vec!["product:20", "product:22"],
        ),
    ] {
        shop.sql(sql).await;
        let received = change(&mut feed).await;
        assert_eq!(keys(&received), expected, "{sql}");
        feed.confirm(received.position.expect("the last event of a transaction has a position"));
        let xid = received.xid.expect("the log has the transaction id");
        let now: Snapshot = shop.sql("SELECT pg_current_snapshot()").await.parse().unwrap();
        assert!(now.sees(xid) && now.xmax().0 - xid.0 < 10, "{sql}: {xid} {now}");
    }
    assert_eq!(feed.status().counts.null_keys, 1);
    feed.close().await;
}

#[tokio::test]
async fn rolled_back_changes_are_not_reported_and_prepared_changes_are_reported_at_their_commit() {
    let shop = Shop::open().await;
    let (mut feed, _) = shop.start_feed().await;
    shop.sql("BEGIN; UPDATE products SET name = 'x' WHERE id = 1; ROLLBACK").await;
    let prepare = |name: &str, id: u32| {
        format!(
            "BEGIN; UPDATE products SET name = 'x' WHERE id = {id}; SELECT pg_current_xact_id(); PREPARE TRANSACTION '{name}'"
        )
    };
    let kept: u64 = shop.sql(&prepare("kept", 2)).await.parse().unwrap();
    shop.sql(&prepare("given_up", 3)).await;
    shop.sql("UPDATE products SET name = 'x' WHERE id = 4").await;
    assert_eq!(keys(&change(&mut feed).await), ["product:4"]);
    shop.sql("ROLLBACK PREPARED 'given_up'").await;
    shop.sql("COMMIT PREPARED 'kept'").await;
    let received = change(&mut feed).await;
    assert_eq!((keys(&received), received.xid), (vec!["product:2".to_owned()], Some(Xid(kept))));
    feed.close().await;
}

#[tokio::test]
async fn a_snapshot_shows_whether_a_load_has_seen_a_change() {
    let shop = Shop::open().await;
    let (mut feed, _) = shop.start_feed().await;
    let before = shop::load(&shop.origin, "product:1").await.unwrap();
    shop.sql("UPDATE products SET name = 'x' WHERE id = 1").await;
    let xid = change(&mut feed).await.xid.unwrap();
    let after = shop::load(&shop.origin, "product:1").await.unwrap();
    assert!(!before.snapshot.unwrap().sees(xid) && after.snapshot.unwrap().sees(xid));
    feed.close().await;
}

#[tokio::test]
async fn changes_of_partitions_are_reported_as_changes_of_their_table() {
    let text = "[[group]]\nname = 'event'\nkey = 'event:{id}'\nload = 'SELECT 1 FROM events WHERE id = $1'\nas = 'string'\n\
                invalidated_by = ['events(id)']\n";
    let shop = Shop::open_with(text).await;
    shop.sql(
        "CREATE TABLE events (id int PRIMARY KEY, v text) PARTITION BY RANGE (id); \
         CREATE TABLE events_low PARTITION OF events FOR VALUES FROM (0) TO (100); \
         CREATE TABLE events_high (v text, id int PRIMARY KEY)",
    )
    .await;
    // This partition has its columns in another order.
    shop.sql("ALTER TABLE events ATTACH PARTITION events_high FOR VALUES FROM (100) TO (200)").await;
    // The catalog check reports a truncated partition as a gap, which could arrive before the
    // change.
    let mut feed = shop.follow(FeedConfig { check_interval: TIMEOUT * 10, ..config(1, None) });
    gap(&mut feed).await;
    for (sql, expected) in [
        ("INSERT INTO events VALUES (1, 'a'), (101, 'b')", vec!["event:1", "event:101"]),
        ("UPDATE events SET v = 'c' WHERE id = 101", vec!["event:101"]),
        ("DELETE FROM events_low WHERE id = 1", vec!["event:1"]),
        // Postgres reports a move between partitions as a delete and an insert.
        ("UPDATE events SET id = 2 WHERE id = 101", vec!["event:101", "event:2"]),
        ("TRUNCATE events", vec!["event *"]),
    ] {
        shop.sql(sql).await;
        assert_eq!(keys(&change(&mut feed).await), expected, "{sql}");
    }
    feed.close().await;
}

#[tokio::test]
async fn the_next_feed_leader_continues_at_the_last_confirmation() {
    let shop = Shop::open().await;
    let (mut feed, checkpoint) = shop.start_feed().await;
    for id in 1..=3 {
        shop.sql(&format!("UPDATE products SET name = 'x' WHERE id = {id}")).await;
    }
    let first = change(&mut feed).await;
    change(&mut feed).await;
    feed.confirm(first.position.unwrap());
    wait_until("the position is confirmed", &feed, |status| Some(status.confirmed) == first.position).await;
    feed.close().await;

    shop.sql("UPDATE products SET name = 'x' WHERE id = 4").await;
    let mut feed = shop.follow(config(2, Checkpoint::from_text(&checkpoint.to_text())));
    let mut received = Vec::new();
    for _ in 2..=4 {
        received.extend(keys(&change(&mut feed).await));
    }
    assert_eq!(received, ["product:2", "product:3", "product:4"], "unconfirmed changes must be repeated");
    feed.close().await;
}

#[tokio::test]
async fn the_feed_leader_of_the_latest_term_takes_over_the_slot() {
    let shop = Shop::open().await;
    let (mut old, checkpoint) = shop.start_feed().await;
    let mut new = shop.follow(config(2, Some(checkpoint)));
    shop.wait_until_followed(&new).await;
    shop.sql("UPDATE products SET name = 'x' WHERE id = 1").await;
    assert_eq!(keys(&change(&mut new).await), ["product:1"]);
    wait_until("the former feed leader notices", &old, |status| status.last_error.contains("a feed leader of term 2"))
        .await;
    shop.sql("UPDATE products SET name = 'x' WHERE id = 2").await;
    assert_eq!(keys(&change(&mut new).await), ["product:2"]);
    assert!(
        tokio::time::timeout(Duration::ZERO, old.next()).await.is_err(),
        "the former feed leader must receive no events"
    );
    old.close().await;
    new.close().await;
}

#[tokio::test]
async fn a_feed_reconnects_and_misses_nothing() {
    let shop = Shop::open().await;
    let (mut feed, _) = shop.start_feed().await;
    shop.wait_until_followed(&feed).await;
    for id in 1..=5 {
        let end = "SELECT count(pg_terminate_backend(active_pid)) FROM pg_replication_slots WHERE active";
        let ended = shop.sql(end).await;
        shop.sql(&format!("UPDATE products SET name = 'x' WHERE id = {id}")).await;
        // The previous change is repeated if the server has not received its confirmation.
        let expected = format!("product:{id}");
        let received = loop {
            let received = change(&mut feed).await;
            match keys(&received) {
                keys if keys == [expected.clone()] => break received,
                keys => assert_eq!(keys, [format!("product:{}", id - 1)], "{ended} connections were ended"),
            }
        };
        feed.confirm(received.position.unwrap());
    }
    assert!(feed.status().counts.interruptions > 0);
    assert_eq!(feed.status().counts.gaps, 1, "there must be no gap after the start");
    feed.close().await;
}

#[tokio::test]
async fn a_dropped_slot_is_a_gap() {
    let shop = Shop::open().await;
    let (mut feed, checkpoint) = shop.start_feed().await;
    shop.wait_until_followed(&feed).await;
    let slot = shop.sql("SELECT slot_name FROM pg_replication_slots").await;
    shop.until_done(&format!("SELECT {END_READER}, pg_drop_replication_slot(slot_name) FROM pg_replication_slots"))
        .await;
    let received = gap(&mut feed).await;
    // The reason depends on the step that notices the loss: the next connection, the start of its
    // stream, or the periodic check of the slot.
    let reasons = ["the slot was dropped", &format!("slot \"{slot}\" does not exist"), "has dropped the slot"];
    assert!(reasons.iter().any(|reason| received.reason.contains(reason)), "{received:?}");
    assert_eq!(received.groups.len(), 3, "{received:?}");
    assert_ne!(received.checkpoint.as_ref(), Some(&checkpoint), "the feed must create another slot");
    assert_eq!(
        shop.sql(&format!("SELECT count(*), count(*) FILTER (WHERE slot_name = '{slot}') FROM pg_replication_slots"))
            .await,
        "1|0"
    );
    feed.close().await;
    // With a checkpoint of the former slot, the next feed leader also reports a gap.
    let mut feed = shop.follow(config(2, Some(checkpoint)));
    assert_eq!(gap(&mut feed).await.reason, "the slot was dropped");
    feed.close().await;
}

#[tokio::test]
async fn a_slot_with_another_reader_is_a_gap() {
    let shop = Shop::open().await;
    let (mut feed, checkpoint) = shop.start_feed().await;
    shop.wait_until_followed(&feed).await;
    shop.sql("UPDATE products SET name = 'x' WHERE id = 2").await;
    let position = change(&mut feed).await.position.unwrap();
    feed.confirm(position);
    wait_until("the position is confirmed", &feed, |status| status.confirmed >= position).await;
    // A commit is skipped if the slot is advanced while nothing reads from it.
    let steal = format!(
        "DO $$ BEGIN PERFORM {END_READER} FROM pg_replication_slots; UPDATE products SET name = 'y' WHERE id = 3; COMMIT; \
         PERFORM pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) FROM pg_replication_slots; END $$"
    );
    shop.until_done(&steal).await;
    // If the feed reconnects before the slot is advanced, it reports the change, and `until_done`
    // runs the statement again. So several changes can precede the gap.
    let received = loop {
        match next(&mut feed).await {
            event @ (FeedEvent::Barrier(_) | FeedEvent::Mark(_)) => panic!("{event:?} was not requested"),
            FeedEvent::Gap(gap) => break gap,
            FeedEvent::Change(change) => assert_eq!(keys(&change), ["product:3"]),
            FeedEvent::StoreCheckpoint(checkpoint) => panic!("a `wal` feed has no such event: {checkpoint:?}"),
        }
    };
    assert_eq!(received.reason, "another reader has used the slot");
    assert_ne!(received.checkpoint, Some(checkpoint));
    assert_eq!(shop.sql("SELECT count(*) FROM pg_replication_slots").await, "1", "the former slot must be dropped");
    feed.close().await;
}

#[tokio::test]
async fn a_slot_that_is_advanced_while_the_feed_connects_is_a_gap() {
    let Shop { postgres, .. } = Shop::open().await;
    let gate = ConnectionGate::before(&postgres).await;
    let config = OriginConfig { url: gate.url(), ..shop::long_timeout(&postgres) };
    let shop = Shop { origin: shop::origin(config, groups(GROUPS)).await, postgres };
    let (mut feed, _) = shop.start_feed().await;
    shop.wait_until_followed(&feed).await;
    gate.close();
    shop.sql(&format!("SELECT {END_READER} FROM pg_replication_slots")).await;
    // The gate delays the replication connection. The feed opens it after it has checked the slot.
    gate.wait_for_connection().await;
    shop.sql("UPDATE products SET name = 'x' WHERE id = 1").await;
    shop.sql("SELECT pg_replication_slot_advance(slot_name, pg_current_wal_lsn()) FROM pg_replication_slots").await;
    gate.open();
    assert_eq!(gap(&mut feed).await.reason, "another reader has used the slot");
    feed.close().await;
}

#[tokio::test]
async fn a_dropped_publication_is_a_gap() {
    let shop = Shop::open().await;
    let (mut feed, _) = shop.start_feed().await;
    shop.wait_until_followed(&feed).await;
    shop.sql("DROP PUBLICATION forebay").await;
    shop.sql("UPDATE products SET name = 'x' WHERE id = 1").await;
    let received = gap(&mut feed).await;
    assert!(received.reason.contains("publication") && received.groups.len() == 3, "{received:?}");
    shop.sql("UPDATE products SET name = 'x' WHERE id = 2").await;
    assert_eq!(keys(&change(&mut feed).await), ["product:2"]);
    feed.close().await;
}

#[tokio::test]
async fn a_feed_drops_its_slot_if_the_server_keeps_too_much_log() {
    let shop = Shop::open().await;
    let mut feed = shop.follow(FeedConfig { max_retained: 20 << 20, ..config(1, None) });
    gap(&mut feed).await;
    shop.wait_until_followed(&feed).await;
    shop.sql("UPDATE products SET name = 'x' WHERE id = 1").await;
    assert_eq!(keys(&change(&mut feed).await), ["product:1"]);
    // The change stays unconfirmed, so the server keeps all later log.
    shop.sql("INSERT INTO unrelated SELECT generate_series(1, 400000)").await;
    let received = gap(&mut feed).await;
    assert!(received.reason.contains("more than 20971520 bytes"), "{}", received.reason);
    wait_until("the server drops the log", &feed, |status| status.retained_bytes < 20 << 20).await;
    feed.close().await;
}

#[tokio::test]
async fn transactions_that_affect_no_group_need_no_confirmation() {
    let shop = Shop::open().await;
    let (feed, _) = shop.start_feed().await;
    shop.wait_until_followed(&feed).await;
    shop.sql("INSERT INTO unrelated SELECT generate_series(1, 10000)").await;
    let end: forebay_feed::FeedPosition = shop.sql("SELECT pg_current_wal_lsn()").await.parse().unwrap();
    wait_until("the position is confirmed", &feed, |status| status.confirmed >= end).await;
    feed.close().await;
}

#[tokio::test]
async fn new_groups_start_with_a_gap_and_removing_all_groups_drops_the_slot() {
    let shop = Shop::open().await;
    let (mut feed, _) = shop.start_feed().await;
    let text = GROUPS.replace("notes(author, line)\"]", "notes(author, line)\", \"unrelated\"]");
    shop.origin.replace(groups(&text), 2).await.unwrap();
    let received = gap(&mut feed).await;
    assert_eq!(received.groups, ["line".into()], "the other groups have missed nothing");
    shop.sql("INSERT INTO unrelated VALUES (1)").await;
    assert_eq!(keys(&change(&mut feed).await), ["line *"]);
    shop.origin.replace(vec![shop::names()], 3).await.unwrap();
    wait_until("the slot is dropped", &feed, |status| status.state == FeedState::Starting).await;
    assert_eq!(shop.sql("SELECT count(*) FROM pg_replication_slots").await, "0");
    shop.origin.replace(groups(GROUPS), 4).await.unwrap();
    assert_eq!(gap(&mut feed).await.groups.len(), 3);
    feed.close().await;
}

#[tokio::test]
async fn a_gap_is_repeated_when_the_transactions_that_were_open_at_its_start_have_ended() {
    let shop = Shop::open().await;
    let (mut feed, _) = shop.start_feed().await;
    let open = shop
        .sql("BEGIN; INSERT INTO unrelated VALUES (1); SELECT pg_current_xact_id(); PREPARE TRANSACTION 'open'")
        .await;
    let open = Xid(open.parse().unwrap());
    let text = GROUPS.replace("notes(author, line)\"]", "notes(author, line)\", \"unrelated\"]");
    shop.origin.replace(groups(&text), 2).await.unwrap();
    let first = gap(&mut feed).await;
    assert!(first.checkpoint.is_none() && !first.after.unwrap().sees(open));
    shop.sql("COMMIT PREPARED 'open'").await;
    let mut events = Vec::new();
    let second = loop {
        match next(&mut feed).await {
            FeedEvent::Gap(gap) => break gap,
            other => events.push(other),
        }
    };
    assert!(second.checkpoint.is_some() && second.after.unwrap().sees(open), "{events:?}");
    assert_eq!(second.groups, ["line".into()]);
    feed.close().await;
}

#[tokio::test]
async fn a_slow_reader_delays_the_feed_and_loses_nothing() {
    let shop = Shop::open().await;
    let mut feed = shop.follow(FeedConfig { max_events: 2, ..config(1, None) });
    gap(&mut feed).await;
    shop.wait_until_followed(&feed).await;
    for id in 1..=50 {
        shop.sql(&format!("UPDATE products SET name = 'x' WHERE id = {id}")).await;
    }
    let counted = feed.status().counts.transactions;
    assert!(counted <= 4, "the feed read {counted} transactions before the test took the first one");
    for id in 1..=50 {
        let received = change(&mut feed).await;
        assert_eq!(keys(&received), [format!("product:{id}")]);
        feed.confirm(received.position.unwrap());
    }
    feed.close().await;
}

#[tokio::test]
async fn a_thousand_commits_are_reported() {
    let shop = Shop::open().await;
    let (mut feed, _) = shop.start_feed().await;
    let mut delays = Vec::new();
    // One `psql` process commits all changes, because starting a process for each commit would
    // disturb the measured delays.
    let url = shop.postgres.url("postgres");
    let writer = forebay_platform::spawn_blocking(move || {
        let sql = "DO $$ BEGIN FOR i IN 1..1000 LOOP UPDATE products SET sold = NOT sold WHERE id = i; COMMIT; \
                   PERFORM pg_sleep(0.001); END LOOP; END $$";
        std::process::Command::new(program("psql"))
            .args(["--no-psqlrc", "--quiet", "--dbname", &url, "--command", sql])
            .status()
    });
    while delays.len() < 1000 {
        let received = change(&mut feed).await;
        delays.push(
            received
                .committed_at
                .and_then(|at| std::time::SystemTime::now().duration_since(at).ok())
                .unwrap_or_default(),
        );
        feed.confirm(received.position.unwrap());
    }
    assert!(writer.await.unwrap().unwrap().success());
    delays.sort();
    let at = |share: f64| delays[(share * (delays.len() - 1) as f64) as usize];
    println!("from commit to event: p50 {:?}, p90 {:?}, p99 {:?}, longest {:?}", at(0.5), at(0.9), at(0.99), at(1.0));
    feed.close().await;
}

#[tokio::test]
async fn problems_are_reported_with_a_solution() {
    let shop = Shop::open().await;
    shop.sql(
        "CREATE ROLE weak LOGIN; CREATE TABLE keyless (id int); CREATE VIEW seen AS SELECT 1 AS id; \
         CREATE MATERIALIZED VIEW kept AS SELECT 1 AS id; \
         CREATE UNLOGGED TABLE loose (id int PRIMARY KEY); CREATE TABLE decimal (id numeric PRIMARY KEY); \
         CREATE TABLE owned (id int PRIMARY KEY, other int)",
    )
    .await;
    let text = |table: &str| {
        format!(
            "[[group]]\nname = 'g'\nkey = 'g:{{id}}'\nload = 'SELECT $1'\nas = 'string'\ninvalidated_by = ['{table}']\n"
        )
    };
    for (table, problem, hint) in [
        ("nowhere(id)", "there is no table `nowhere`", "search path"),
        ("products(idd)", "`products` has no column `idd`", "did you mean `id`?"),
        ("keyless(id)", "`public.keyless` has no key", "ALTER TABLE public.keyless REPLICA IDENTITY FULL"),
        ("seen(id)", "`public.seen` is a view", "name the tables"),
        ("kept(id)", "`public.kept` is a materialized view", "name the tables"),
        ("loose(id)", "`public.loose` is not logged", "SET LOGGED"),
        ("decimal(id)", "`id` (numeric) can be written in more than one way", "whole numbers"),
        ("owned(other)", "without the column `other`", "ALTER TABLE public.owned REPLICA IDENTITY FULL"),
    ] {
        let origin = shop::origin(shop::long_timeout(&shop.postgres), groups(&text(table))).await;
        let feed = forebay_feed::follow(&origin, Feed::Wal, config(1, None)).unwrap();
        wait_until("the fault is reported", &feed, |status| {
            status
                .diagnostics
                .iter()
                .any(|diagnostic| diagnostic.problem.contains(problem) && diagnostic.hint.contains(hint))
        })
        .await;
        feed.close().await;
        origin.close().await;
    }
    // The feeds of `decimal` and `owned` have created the publication, because their problems are
    // only advice, which does not stop a feed.
    shop.sql("DROP PUBLICATION IF EXISTS forebay").await;
    let as_weak = shop.postgres.url("postgres").replace("postgres@", "weak@");
    for (grants, problem, hint) in [
        (
            "SELECT 1",
            "the publication cannot be completed",
            "CREATE PUBLICATION forebay FOR TABLE public.owned WITH (publish = ",
        ),
        (
            "CREATE PUBLICATION forebay FOR TABLE products",
            "the publication cannot be completed",
            "ALTER PUBLICATION forebay ADD TABLE public.owned",
        ),
        (
            "ALTER PUBLICATION forebay ADD TABLE owned; ALTER PUBLICATION forebay SET (publish_via_partition_root)",
            "permission denied|replication role",
            "ALTER ROLE weak REPLICATION",
        ),
    ] {
        shop.sql(grants).await;
        let config = OriginConfig { url: as_weak.clone(), ..shop::long_timeout(&shop.postgres) };
        let origin = shop::origin(config, groups(&text("owned(id)"))).await;
        let feed = forebay_feed::follow(&origin, Feed::Wal, self::config(1, None)).unwrap();
        wait_until("the fault is reported", &feed, |status| {
            status.diagnostics.iter().any(|diagnostic| {
                problem.split('|').any(|problem| diagnostic.problem.contains(problem)) && diagnostic.hint.contains(hint)
            })
        })
        .await;
        feed.close().await;
        origin.close().await;
    }
}

#[tokio::test]
async fn a_wal_level_below_logical_is_reported_with_a_solution() {
    let postgres = TestPostgres::start_with(&[("wal_level", "replica")]).await;
    postgres.sql("postgres", shop::TABLES).await;
    postgres.sql("postgres", MORE_TABLES).await;
    let origin = shop::origin(shop::long_timeout(&postgres), groups(GROUPS)).await;
    let feed = forebay_feed::follow(&origin, Feed::Wal, config(1, None)).unwrap();
    wait_until("the fault is reported", &feed, |status| {
        status.diagnostics.iter().any(|diagnostic| {
            diagnostic.problem.contains("wal_level is replica")
                && diagnostic.hint.contains("ALTER SYSTEM SET wal_level")
        })
    })
    .await;
    assert_eq!(feed.status().state, FeedState::Retrying);
    feed.close().await;
    origin.close().await;
}
