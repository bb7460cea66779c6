//! From PostgreSQL 17 on, a standby can copy the feed's slot, so that the slot survives a failover.

use forebay_feed::{ChangeFeed, FeedState};
use forebay_test_postgres::TestPostgres;

use super::{SLOT, assert_begins_anew, change_product};
use crate::feed::{Shop, change_of, gap, wait_until};

/// A shop whose standby copies the feed's slot.
async fn with_synchronized_slot() -> (Shop, ChangeFeed, TestPostgres) {
    let shop = Shop::open().await;
    let version = shop.postgres.version().await;
    assert!(version >= 17, "failover slots need PostgreSQL 17 or later, but this is {version}: set POSTGRES_BIN");
    shop.sql("SELECT pg_create_physical_replication_slot('standby', true)").await;
    let settings = [("primary_slot_name", "standby"), ("hot_standby_feedback", "on")];
    let standby = shop.postgres.standby_with(&settings).await;
    shop.postgres.await_sql("SELECT xmin IS NOT NULL FROM pg_replication_slots", "t").await;
    let (feed, _) = shop.start_feed().await;
    shop.postgres.catch_up(&standby).await;
    let copied =
        "SELECT pg_sync_replication_slots(); SELECT count(*) FROM pg_replication_slots WHERE synced AND NOT temporary";
    while !standby.try_sql("postgres", copied).await.is_ok_and(|count| count.ends_with('1')) {
        shop.sql("SELECT pg_log_standby_snapshot()").await;
    }
    (shop, feed, standby)
}

#[tokio::test]
#[ignore = "needs PostgreSQL 17 or later: make test-databases"]
async fn a_switchover_keeps_the_slot_and_is_no_gap() {
    let (mut shop, mut feed, standby) = with_synchronized_slot().await;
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
#[ignore = "needs PostgreSQL 17 or later: make test-databases"]
async fn a_failover_that_loses_commits_keeps_the_slot_and_is_a_gap() {
    let (mut shop, mut feed, standby) = with_synchronized_slot().await;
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
#[ignore = "needs PostgreSQL 17 or later: make test-databases"]
async fn a_feed_whose_changes_wait_for_a_stopped_standby_counts_as_failed() {
    let (shop, mut feed, mut standby) = with_synchronized_slot().await;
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
