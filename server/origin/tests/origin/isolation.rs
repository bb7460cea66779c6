//! One load that is slow, wrong or large does not affect the others.

use std::time::Duration;

use forebay_origin::{LoadError, Loaded, Origin, OriginConfig, Value};
use forebay_test_postgres::{PoolMode, TestPgBouncer, TestPostgres, wait_until};
use futures_util::FutureExt;
use futures_util::future::join_all;

use crate::shop::{self, group, load, load_together, text};
use crate::writes::{groups, save, whole};

/// Ends the sessions that sleep.
const WAKE: &str = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";

const NOTES: &str = r#"
[[group]]
name = "note"
key = "note:{line}"
load = "SELECT max(author) FROM notes WHERE line = $1"
as = "string"
write = "around"
save = "INSERT INTO notes VALUES ($2, $1)"
"#;

fn keys(prefix: &str, ids: impl IntoIterator<Item = impl std::fmt::Display>) -> Vec<String> {
    ids.into_iter().map(|id| format!("{prefix}:{id}")).collect()
}

fn string(loaded: &Result<Loaded, LoadError>) -> String {
    match loaded {
        Ok(Loaded { value: Some(Value::String(bytes)), .. }) => String::from_utf8_lossy(bytes).into_owned(),
        other => panic!("{other:?}"),
    }
}

/// Runs `work` while it cancels all queries that sleep.
async fn waking<T>(postgres: &TestPostgres, work: impl Future<Output = T>) -> T {
    let cancelling = async {
        loop {
            postgres.sql("postgres", WAKE).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        result = work => result,
        never = cancelling => never,
    }
}

#[tokio::test]
async fn the_loads_and_writes_of_a_locked_table_leave_connections_for_other_groups() {
    let postgres = shop::postgres().await;
    let config = OriginConfig { batch_max: 1, load_timeout: Duration::from_secs(600), ..shop::config(&postgres) };
    let origin = shop::origin(config, groups(NOTES).into_iter().chain([shop::names()]).collect()).await;
    let migration = postgres.try_sql("postgres", "ALTER TABLE notes ADD x int; SELECT pg_sleep(600)");
    let clients = async {
        postgres.await_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "1").await;
        let locked = keys("note", 100..120);
        let loads = join_all(locked.iter().map(|key| load(&origin, key)));
        let writes = join_all(locked.iter().map(|key| save(&origin, key, whole("eva"))));
        let others = async {
            postgres.await_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock'", "12").await;
            for id in 10..20 {
                assert_eq!(text(&origin, format!("name:{id}")).await, Some(format!("product {id}")));
            }
            assert_eq!(origin.status().targets[0].in_use, 12, "a quarter of 16 connections stays free");
            postgres.sql("postgres", WAKE).await;
        };
        let (loads, writes, ()) = tokio::join!(loads, writes, others);
        assert!(loads.iter().all(Result::is_ok) && writes.iter().all(Result::is_ok), "{loads:?} {writes:?}");
    };
    tokio::join!(migration, clients).0.expect_err("the migration was cancelled");
    origin.close().await;
}

#[tokio::test]
async fn a_slow_group_leaves_connections_for_other_groups() {
    let postgres = shop::postgres().await;
    let slow = group("slow", "slow:{id}", "SELECT pg_sleep(600) WHERE $1::int > 0", "string");
    let config = OriginConfig { batch_max: 1, load_timeout: Duration::from_secs(600), ..shop::config(&postgres) };
    let origin = shop::origin(config, vec![slow, shop::names()]).await;
    let slow = keys("slow", 1..=24);
    let mut loads = Box::pin(load_together(&origin, &slow));
    assert!((&mut loads).now_or_never().is_none());
    postgres.await_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'", "12").await;
    assert_eq!(text(&origin, "name:1").await.as_deref(), Some("product 1"));
    assert_eq!(origin.status().groups[0].waiting, 24);
    waking(&postgres, loads).await;
    origin.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loads_take_the_open_connections_while_a_pooler_has_no_session_for_a_login() {
    let postgres = shop::postgres().await;
    let pooler = TestPgBouncer::start_with(&postgres, PoolMode::Session, &[("default_pool_size", "3")]).await;
    let config = OriginConfig { batch_max: 1, ..shop::long_timeout_at(&pooler.url("postgres")) };
    let origin = shop::origin(config, vec![shop::names()]).await;
    let client = async |first: usize| {
        for id in (first..).step_by(8).take(100) {
            assert_eq!(text(&origin, format!("name:{id}")).await, Some(format!("product {id}")));
        }
    };
    join_all((100..108).map(client)).await;
    assert_eq!(origin.status().targets[0].failures, 0);
    origin.close().await;
}

/// Loads 200 keys as one batch. Each twentieth is `bad`, and must fail with an error that has the
/// second text. `{}` in these texts is the key's number.
async fn assert_only_bad_keys_fail(origin: &Origin, good: &str, bad: &str, quoted: &str) {
    let is_bad = |number: usize| number % 20 == 7;
    let numbered = |text: &str, number: usize| text.replace("{}", &number.to_string());
    let keys: Vec<String> = (0..200).map(|number| numbered(if is_bad(number) { bad } else { good }, number)).collect();
    for (number, loaded) in load_together(origin, &keys).await.iter().enumerate() {
        match loaded {
            Err(error @ LoadError::Query { .. }) if is_bad(number) => {
                assert!(error.to_string().contains(&numbered(quoted, number)), "{}: {error}", keys[number]);
            }
            loaded => assert!(!is_bad(number) && loaded.is_ok(), "{}: {loaded:?}", keys[number]),
        }
    }
}

#[tokio::test]
async fn only_the_keys_that_make_a_query_fail_get_an_error_and_each_gets_its_own() {
    let postgres = TestPostgres::start().await;
    postgres.sql("postgres", "CREATE DATABASE old ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0").await;
    let groups = vec![
        group("inet", "inet:{address}", "SELECT host($1::text::inet)", "string"),
        group("word", "word:{word}", "SELECT upper($1)", "string"),
        // Postgres reports a syntax error, as for a mistake in the group's query.
        group("search", "search:{words}", "SELECT to_tsquery('simple', $1)", "string"),
    ];
    let origin = shop::origin(shop::long_timeout_at(&postgres.url("old")), groups).await;
    assert_only_bad_keys_fail(&origin, "inet:10.0.0.{}", "inet:unknown{}", "\"unknown{}\"").await;
    assert_only_bad_keys_fail(&origin, "word:é{}", "word:🙂{}", "has no equivalent in encoding").await;
    assert_only_bad_keys_fail(&origin, "search:a{}", "search:a{} b", "\"a{} b\"").await;
    origin.close().await;
}

#[tokio::test]
async fn a_query_that_fails_for_every_key_is_not_split() {
    let postgres = shop::postgres().await;
    postgres.sql("postgres", "CREATE ROLE app LOGIN").await;
    let url = postgres.url("postgres").replace("postgres@", "app@");
    let origin = shop::origin(shop::long_timeout_at(&url), vec![shop::names()]).await;
    for loaded in load_together(&origin, &keys("name", 1..=200)).await {
        assert!(loaded.unwrap_err().to_string().contains("permission denied"));
    }
    assert_eq!(origin.status().groups[0].queries, 2, "one with the first plan, and one with a new plan");
    origin.close().await;
}

#[tokio::test]
async fn a_slow_key_holds_up_no_other_key_and_stays_out_of_later_batches() {
    let postgres = shop::postgres().await;
    let query = "SELECT name || pg_sleep(CASE id WHEN 113 THEN 600 ELSE 0 END) FROM products WHERE id = $1";
    let config = OriginConfig { load_timeout: Duration::from_secs(10), ..shop::config(&postgres) };
    let origin = shop::origin(config, vec![group("name", "name:{id}", query, "string")]).await;
    let (keys, status) = (keys("name", 100..150), || origin.status().groups.remove(0));
    for is_known in [false, true] {
        let (before, mut loads) = (status(), Box::pin(load_together(&origin, &keys)));
        assert!((&mut loads).now_or_never().is_none());
        wait_until("only the slow key waits", || status().waiting == 1).await;
        for (id, loaded) in (100..).zip(waking(&postgres, loads).await) {
            match id {
                113 => assert!(matches!(loaded, Err(LoadError::Timeout { .. })), "{loaded:?}"),
                _ => assert_eq!(string(&loaded), format!("product {id}")),
            }
        }
        if is_known {
            assert_eq!((status().queries - before.queries, status().keys - before.keys), (2, 50));
        }
        assert_eq!(status().failing_for, None, "one slow key is no failure of its group");
    }
    origin.close().await;
}

#[tokio::test]
async fn a_batch_that_is_slow_for_all_keys_alike_is_answered_and_stays_one_batch() {
    let postgres = shop::postgres().await;
    // The function runs once for each statement, and for longer than a quarter of the load timeout.
    let query = "SELECT name FROM products, pg_sleep(1.5) WHERE id = $1";
    let config = OriginConfig { load_timeout: Duration::from_secs(5), ..shop::config(&postgres) };
    let origin = shop::origin(config, vec![group("name", "name:{id}", query, "string")]).await;
    for round in 1..=2 {
        assert!(load_together(&origin, &keys("name", 100..104)).await.iter().all(Result::is_ok));
        assert_eq!(origin.status().groups[0].batch_sizes[2], round, "batches of four keys");
    }
    origin.close().await;
}

#[tokio::test]
async fn only_values_above_the_limit_are_refused() {
    let (postgres, sqlite) = (TestPostgres::start().await, crate::sqlite::Database::new());
    drop(forebay_origin::EmbeddedDatabase::create(&sqlite.0).await.unwrap());
    let of_postgres = ("SELECT repeat('x', $1)", "SELECT repeat('x', 1000) FROM generate_series(1, $1::int)");
    let of_sqlite = (
        "SELECT printf('%.*c', $1, 'x')",
        "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < $1) SELECT printf('%.1000c', 'x') FROM n",
    );
    let of_file = OriginConfig { load_timeout: Duration::from_secs(30), ..sqlite.config() };
    for (config, (row, list)) in [(shop::long_timeout(&postgres), of_postgres), (of_file, of_sqlite)] {
        let groups = vec![group("row", "row:{bytes}", row, "string"), group("list", "list:{rows}", list, "list")];
        let origin = shop::origin(config, groups).await;
        origin.set_maxmemory(16 << 20);
        let sizes: Vec<usize> = [1, 900_000, 5_000_000].into_iter().chain(30_000..30_100).chain([2_000_000]).collect();
        for (size, loaded) in sizes.iter().zip(load_together(&origin, &keys("row", &sizes)).await) {
            match loaded {
                Err(LoadError::TooLarge { limit, .. }) => assert!(*size > limit && limit == 1 << 20, "{size}"),
                loaded => assert_eq!(string(&loaded).len(), *size),
            }
        }
        let lists = load_together(&origin, &keys("list", [3, 5_000, 500])).await;
        assert!(matches!(lists[..], [Ok(_), Err(LoadError::TooLarge { .. }), Ok(_)]), "{:?}", lists[1].as_ref().err());
        origin.set_maxmemory(0);
        assert_eq!(string(&load(&origin, "row:5000000").await).len(), 5_000_000);
        assert_eq!(origin.status().targets[0].failures, 0);
        origin.close().await;
    }
}

#[tokio::test]
async fn a_load_that_changes_rows_is_not_repeated_because_of_a_slow_key() {
    let postgres = shop::postgres().await;
    let query =
        "UPDATE products SET price = price + 1 WHERE id = $1 RETURNING price || pg_sleep((id = 4)::int * 2)::text";
    let config = OriginConfig { load_timeout: Duration::from_secs(6), ..shop::config(&postgres) };
    let origin = shop::origin(config, vec![group("price", "price:{id}", query, "string")]).await;
    let prices: Vec<String> = load_together(&origin, &keys("price", [2, 4, 6])).await.iter().map(string).collect();
    assert_eq!((prices.join(" ").as_str(), origin.status().groups[0].queries), ("4.00 7.00 10.00", 3));
    origin.close().await;
}
