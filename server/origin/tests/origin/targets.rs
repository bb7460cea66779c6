//! Loads from read replicas, and from the primary as the fallback.

use std::time::Duration;

use forebay_origin::{BreakerState, OriginConfig, TargetId, TargetRole};

use crate::shop::{self, load, wait_until_loadable};

const PRIMARY: Option<TargetId> = Some(TargetId(0));
const REPLICA: Option<TargetId> = Some(TargetId(1));

#[tokio::test]
async fn the_primary_answers_while_the_replica_is_down() {
    let postgres = shop::postgres().await;
    let mut standby = postgres.standby().await;
    postgres.catch_up(&standby).await;
    let config = OriginConfig { replicas: vec![standby.url("postgres")], ..shop::long_timeout(&postgres) };
    let origin = shop::origin(config, vec![shop::names()]).await;
    for id in 1..=10 {
        assert_eq!(load(&origin, format!("name:{id}")).await.unwrap().target, REPLICA);
    }
    let status = origin.status();
    assert_eq!((status.targets[0].role, status.targets[1].role), (TargetRole::Primary, TargetRole::Replica));
    assert!(status.targets[1].latency.is_some() && status.targets[0].latency.is_none());

    standby.stop().await;
    for id in 1..=20 {
        assert_eq!(load(&origin, format!("name:{id}")).await.unwrap().target, PRIMARY, "the primary answers");
    }
    assert_ne!(origin.status().targets[1].breaker, BreakerState::Closed);

    standby.start_again().await;
    forebay_test_postgres::wait_until("the replica has answered a probe", || {
        matches!(origin.status().targets[1].breaker, BreakerState::Ramping | BreakerState::Closed)
    })
    .await;
    let back = async {
        while load(&origin, "name:1").await.unwrap().target != REPLICA {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), back).await.expect("the replica is used again");
    origin.close().await;
}

#[tokio::test]
async fn the_faster_of_two_replicas_gets_more_queries() {
    let postgres = shop::postgres().await;
    postgres.sql("postgres", "CREATE DATABASE slow TEMPLATE postgres").await;
    postgres.sql("postgres", "ALTER DATABASE slow SET forebay.delay = '0.02'").await;
    let config = OriginConfig {
        replicas: vec![postgres.url("postgres"), postgres.url("slow")],
        ..shop::long_timeout(&postgres)
    };
    let delayed = shop::group(
        "delayed",
        "delayed:{id}",
        "SELECT name, pg_sleep(coalesce(current_setting('forebay.delay', true), '0')::float8) \
         FROM products WHERE id = $1",
        "json",
    );
    let origin = shop::origin(config, vec![delayed]).await;
    for id in 1..=60 {
        load(&origin, format!("delayed:{id}")).await.unwrap();
    }
    let status = origin.status();
    assert!(status.targets[1].queries > 2 * status.targets[2].queries, "{status:?}");
    assert!(status.targets[2].queries > 0, "the slower replica gets some queries");
    origin.close().await;
}

#[tokio::test]
async fn loads_succeed_although_a_replica_does_not_exist() {
    let postgres = shop::postgres().await;
    let config = OriginConfig {
        replicas: vec!["postgres://postgres@127.0.0.1:1/postgres".into()],
        ..shop::long_timeout(&postgres)
    };
    let origin = shop::origin(config, vec![shop::names()]).await;
    wait_until_loadable(&origin, "name:1").await;
    for id in 1..=20 {
        assert_eq!(load(&origin, format!("name:{id}")).await.unwrap().target, PRIMARY);
    }
    let replica = &origin.status().targets[1];
    assert!(replica.openings > 0 && !replica.last_failure.is_empty(), "{replica:?}");
    origin.close().await;
}

#[tokio::test]
async fn a_replica_loads_with_the_settings_of_the_primary() {
    let postgres = shop::postgres().await;
    postgres
        .sql("postgres", "CREATE SCHEMA other; CREATE TABLE other.products AS SELECT 1 AS id, 'other' AS name")
        .await;
    let settings = [
        ("timezone", "Asia/Tokyo"),
        ("datestyle", "German"),
        ("intervalstyle", "iso_8601"),
        ("bytea_output", "escape"),
        ("default_text_search_config", "pg_catalog.german"),
        ("search_path", "other"),
    ];
    let standby = postgres.standby_with(&settings).await;
    postgres.catch_up(&standby).await;
    let sql = "SELECT concat_ws(' ', name, to_timestamp(0), '01/02/2020'::text::date, make_interval(days => id::int), \
               'a'::bytea, to_tsvector('the houses')) FROM products WHERE id = $1";
    let mut values = Vec::new();
    for (replicas, target) in [(Vec::new(), PRIMARY), (vec![standby.url("postgres")], REPLICA)] {
        let config = OriginConfig { replicas, ..shop::long_timeout(&postgres) };
        let origin = shop::origin(config, vec![shop::group("all", "all:{id}", sql, "string")]).await;
        let loaded = load(&origin, "all:1").await.unwrap();
        assert_eq!(loaded.target, target);
        values.push(loaded.value);
        origin.close().await;
    }
    assert_eq!(values[0], values[1]);
}

#[tokio::test]
async fn a_replica_gets_the_settings_of_a_primary_that_was_down_at_the_start() {
    let mut postgres = shop::postgres().await;
    let standby = postgres.standby_with(&[("bytea_output", "escape")]).await;
    postgres.catch_up(&standby).await;
    let config = OriginConfig { replicas: vec![standby.url("postgres")], ..shop::long_timeout(&postgres) };
    postgres.stop().await;
    let sql = "SELECT concat('a'::bytea) FROM products WHERE id = $1";
    let origin = shop::origin(config, vec![shop::group("all", "all:{id}", sql, "string")]).await;
    wait_until_loadable(&origin, "all:1").await;
    let without_primary = load(&origin, "all:1").await.unwrap().value;
    postgres.start_again().await;
    let has_changed = async {
        while !load(&origin, "all:1").await.is_ok_and(|it| it.target == REPLICA && it.value != without_primary) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), has_changed).await.expect("the replica gets the settings");
    origin.close().await;
}
