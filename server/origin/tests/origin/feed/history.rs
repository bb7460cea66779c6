//! A feed reports a gap without a snapshot if the database may have gone back in time, and no gap
//! if the database has certainly kept all commits.

use forebay_origin::{ChangeFeed, Feed, FeedEvent, FeedState};
use forebay_test_postgres::TestPostgres;

use crate::feed::{GROUPS, Shop, change_of, config, gap, gap_behind_changes, next, wait_for, wait_until};

const SLOT: &str = "SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical'";

/// Changes a product, and waits for the feed's event.
async fn change_product(shop: &Shop, feed: &mut ChangeFeed, id: u32) {
    shop.sql(&format!("UPDATE products SET name = 'x' WHERE id = {id}")).await;
    change_of(feed, &format!("product:{id}")).await;
}

async fn assert_begins_anew(feed: &mut ChangeFeed, cause: &str) {
    let received = gap_behind_changes(feed).await;
    assert!(received.reason.contains(cause) && received.after.is_none() && received.groups.len() == 3, "{received:?}");
}

/// A shop whose standby copies the feed's slot. `None` before PostgreSQL 17.
async fn with_synchronized_slot() -> Option<(Shop, ChangeFeed, TestPostgres)> {
    let shop = Shop::open().await;
    if shop.postgres.version().await < 17 {
        return None;
    }
    shop.sql("SELECT pg_create_physical_replication_slot('standby', true)").await;
    let settings = [("primary_slot_name", "standby"), ("hot_standby_feedback", "on")];
    let standby = shop.postgres.standby_with(&settings).await;
    wait_for(&shop.postgres, "SELECT xmin IS NOT NULL FROM pg_replication_slots", "t").await;
    let (feed, _) = shop.start_feed().await;
    shop.postgres.catch_up(&standby).await;
    let copied =
        "SELECT pg_sync_replication_slots(); SELECT count(*) FROM pg_replication_slots WHERE synced AND NOT temporary";
    while !standby.try_sql("postgres", copied).await.is_ok_and(|count| count.ends_with('1')) {
        shop.sql("SELECT pg_log_standby_snapshot()").await;
    }
    Some((shop, feed, standby))
}

#[tokio::test]
async fn a_crash_is_a_gap_for_each_feed() {
    for kind in [Feed::Wal, Feed::Notify] {
        let text = GROUPS.replace("as = ", &format!("feed = \"{}\"\nas = ", kind.as_str()));
        let mut shop = Shop::open_with(&text).await;
        let mut feed = shop.origin.follow(kind, config(1, None)).unwrap();
        gap(&mut feed).await;
        let slot = shop.sql(SLOT).await;
        shop.postgres.crash_backend().await;
        assert_begins_anew(&mut feed, "recovered from a crash").await;
        change_product(&shop, &mut feed, 1).await;
        shop.postgres.stop().await;
        shop.postgres.start_again().await;
        assert_begins_anew(&mut feed, "has restarted").await;
        change_product(&shop, &mut feed, 2).await;
        assert_eq!(shop.sql(SLOT).await, slot);
        feed.close().await;
    }
}

#[tokio::test]
async fn a_clean_restart_is_no_gap_for_this_feed_leader_and_the_next() {
    let mut shop = Shop::open().await;
    let (mut feed, _) = shop.start_feed().await;
    change_product(&shop, &mut feed, 1).await;
    shop.postgres.shut_down().await;
    shop.postgres.start_again().await;
    let memory = loop {
        match next(&mut feed).await {
            FeedEvent::Barrier(barrier) => panic!("no barrier was requested: {barrier:?}"),
            FeedEvent::Remember(memory) => break memory,
            FeedEvent::Change(_) => {}
            FeedEvent::Gap(gap) => panic!("{gap:?}"),
        }
    };
    change_product(&shop, &mut feed, 2).await;
    feed.close().await;
    let mut feed = shop.follow(config(2, Some(memory)));
    change_product(&shop, &mut feed, 3).await;
    feed.close().await;
}

/// The copy was made of a server that was shut down, so its start looks like a clean restart.
#[tokio::test]
async fn a_restored_cold_backup_is_a_gap() {
    let mut shop = Shop::open().await;
    let (mut feed, _) = shop.start_feed().await;
    shop.postgres.shut_down().await;
    let backup = shop.postgres.disk_snapshot().await;
    shop.postgres.start_again().await;
    change_product(&shop, &mut feed, 1).await;
    shop.postgres.shut_down().await;
    shop.postgres.replace_by(backup).await;
    assert_begins_anew(&mut feed, "has restarted").await;
    change_product(&shop, &mut feed, 2).await;
    feed.close().await;
}

#[tokio::test]
async fn a_switchover_keeps_the_slot_and_is_no_gap() {
    let Some((mut shop, mut feed, standby)) = with_synchronized_slot().await else { return };
    let slot = shop.sql(SLOT).await;
    change_product(&shop, &mut feed, 1).await;
    shop.postgres.shut_down().await;
    standby.sql("postgres", "SELECT pg_promote()").await;
    standby.sql("postgres", "UPDATE products SET name = 'x' WHERE id = 2").await;
    shop.postgres.replace_by(standby).await;
    change_of(&mut feed, "product:2").await;
    assert_eq!((shop.sql(SLOT).await, feed.status().counts.gaps), (slot, 1));
    feed.close().await;
}

#[tokio::test]
async fn a_failover_that_loses_commits_keeps_the_slot_and_is_a_gap() {
    let Some((mut shop, mut feed, standby)) = with_synchronized_slot().await else { return };
    let slot = shop.sql(SLOT).await;
    standby.sql("postgres", "SELECT pg_promote()").await;
    change_product(&shop, &mut feed, 1).await;
    shop.postgres.shut_down().await;
    shop.postgres.replace_by(standby).await;
    assert_begins_anew(&mut feed, "another database server has taken over").await;
    change_product(&shop, &mut feed, 2).await;
    assert_eq!(shop.sql(SLOT).await, slot);
    feed.close().await;
}

#[tokio::test]
async fn a_feed_whose_changes_wait_for_a_stopped_standby_counts_as_failed() {
    let Some((shop, mut feed, mut standby)) = with_synchronized_slot().await else { return };
    shop.sql("ALTER SYSTEM SET synchronized_standby_slots = 'standby'").await;
    shop.sql("SELECT pg_reload_conf()").await;
    shop.sql("ALTER TABLE scores ADD COLUMN more int").await;
    gap(&mut feed).await;
    standby.stop().await;
    shop.sql("UPDATE products SET name = 'x' WHERE id = 1").await;
    wait_until("the feed notices", &feed, |status| status.last_error.contains("synchronized_standby_slots")).await;
    standby.start_again().await;
    change_of(&mut feed, "product:1").await;
    wait_until("the feed follows", &feed, |status| status.state == FeedState::Following).await;
    feed.close().await;
}
