//! Loads, writes and checks through PgBouncer, in each of its modes.

use std::time::Duration;

use forebay_advisor::{check, serve_tables};
use forebay_origin::{GroupConfig, LoadError, Origin, OriginConfig, WriteError};
use forebay_test_postgres::{PoolMode, TestPgBouncer, TestPostgres};
use futures_util::future::join_all;

use crate::shop::{self, load, text};
use crate::writes::{groups, save, whole, write_all};

const MODES: [PoolMode; 3] = [PoolMode::Session, PoolMode::Transaction, PoolMode::Statement];

/// The role `app` has neither the privilege TEMP nor its own tables.
const TABLES: &str = "
    CREATE TYPE mood AS ENUM ('calm', 'wild');
    CREATE TABLE cats (id int PRIMARY KEY, name text CHECK (name <> 'forbidden'), mood mood);
    CREATE TABLE dogs (LIKE cats INCLUDING ALL);
    INSERT INTO cats SELECT n, 'cat ' || n, 'calm' FROM generate_series(1, 500) n;
    INSERT INTO dogs SELECT n, 'dog ' || n, 'wild' FROM generate_series(1, 500) n;
    CREATE PROCEDURE rename_dog(dog int, new_name text) LANGUAGE sql AS
        'UPDATE dogs SET name = new_name WHERE id = dog';
    REVOKE TEMPORARY ON DATABASE postgres FROM PUBLIC;
    CREATE ROLE app LOGIN;
    GRANT ALL ON cats, dogs TO app;
";

const GROUPS: &str = r#"
[[group]]
name = "cat"
key = "cat:{id}"
load = "SELECT name FROM cats WHERE id = $1"
as = "string"
write = "through"
save = "INSERT INTO cats VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET name = excluded.name"
remove = "DELETE FROM cats WHERE id = $1"

[[group]]
name = "dog"
key = "dog:{id}"
load = "SELECT name FROM dogs WHERE id = $1"
load_many = "SELECT id, name FROM dogs WHERE id = ANY($1)"
as = "string"

[[group]]
name = "named"
key = "named:{mood}:{name}"
load = "SELECT * FROM dogs WHERE mood = $1 AND name = $2"
as = "json"

[[group]]
name = "slow"
key = "slow:{id}"
load = "SELECT pg_sleep(600) FROM cats WHERE id = $1"
as = "string"
write = "around"
save = "UPDATE cats SET name = $2 FROM pg_sleep(600) WHERE id = $1"
"#;

const CALLING: &str = r#"
[[group]]
name = "dog"
key = "dog:{id}"
load = "SELECT name FROM dogs WHERE id = $1"
as = "string"
write = "around"
save = "CALL rename_dog($1, $2)"

[[group]]
name = "tamed"
key = "tamed:{id}"
load = "UPDATE dogs SET mood = 'calm' WHERE id = $1 RETURNING name, mood"
as = "json"
"#;

const RUNNING: &str = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app' AND state = 'active'";

async fn postgres() -> TestPostgres {
    let postgres = TestPostgres::start().await;
    postgres.sql("postgres", TABLES).await;
    postgres
}

fn config(pooler: &TestPgBouncer) -> OriginConfig {
    let url = pooler.url("postgres").replace("postgres@", "app@");
    OriginConfig { load_timeout: Duration::from_secs(30), ..OriginConfig::new(url) }
}

/// psql's output for a query through the pooler.
async fn psql(pooler: &TestPgBouncer, sql: &str) -> String {
    let mut psql = std::process::Command::new(forebay_test_postgres::program("psql"));
    psql.args(["--no-psqlrc", "--tuples-only", "--no-align", "--dbname", &config(pooler).url, "--command", sql]);
    let output = forebay_platform::spawn_blocking(move || psql.output()).await.unwrap().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
}

/// Loads each eighth cat and dog, from `first` on.
async fn read_pets(origin: &Origin, first: usize) {
    for id in (first..=500).step_by(8) {
        for pet in ["cat", "dog"] {
            assert_eq!(text(origin, format!("{pet}:{id}")).await, Some(format!("{pet} {id}")));
        }
    }
}

#[tokio::test]
async fn each_key_gets_its_own_row_through_a_pooler_in_any_mode() {
    let postgres = postgres().await;
    for mode in MODES {
        // In session mode, each connection needs a session of its own.
        let size = if mode == PoolMode::Session { "20" } else { "3" };
        let pooler = TestPgBouncer::start_with(&postgres, mode, &[("default_pool_size", size)]).await;
        let config = OriginConfig { max_connections: 8, batch_max: 2, ..config(&pooler) };
        let origin = shop::origin(config, groups(GROUPS)).await;
        join_all((1..=8).map(|first| read_pets(&origin, first))).await;
        let dog = r#"{"id":7,"name":"dog 7","mood":"wild"}"#;
        assert_eq!(text(&origin, "named:wild:dog 7").await.as_deref(), Some(dog), "{mode:?}");
        origin.close().await;
    }
}

#[tokio::test]
async fn writes_and_checks_work_through_a_pooler_in_any_mode_without_the_privilege_temp() {
    let postgres = postgres().await;
    for mode in MODES {
        let pooler = TestPgBouncer::start_with(&postgres, mode, &[("server_round_robin", "1")]).await;
        assert_eq!(check(config(&pooler), groups(GROUPS)).await, [], "{mode:?}");
        let served = serve_tables(&config(&pooler), &"cats".parse().unwrap(), &[]).await.unwrap();
        assert_eq!(served.groups[0].load, "SELECT * FROM public.cats WHERE id = $1");
        let origin = shop::origin(config(&pooler), groups(GROUPS)).await;
        let name = format!("{mode:?}");
        let keys: Vec<String> = (1..=8).map(|id| format!("cat:{id}")).collect();
        let alone = join_all(keys.iter().map(|key| save(&origin, key, whole(name.clone())))).await;
        assert!(alone.iter().all(|written| written.as_ref().is_ok_and(|written| written.rows == 1)), "{alone:?}");
        let batch = [("cat:9", Some(name.as_str())), ("cat:10", Some("forbidden")), ("cat:1", None)];
        let batch = write_all(&origin, batch.map(|(key, name)| (key.to_owned(), name.map(str::to_owned)))).await;
        assert!(matches!(batch[..], [Ok(_), Err(WriteError::Refused { .. }), Ok(_)]), "{mode:?}: {batch:?}");
        let renamed = format!("SELECT array_agg(id ORDER BY id) FROM cats WHERE name = '{name}'");
        assert_eq!(postgres.sql("postgres", &renamed).await, "{2,3,4,5,6,7,8,9}");
        origin.close().await;
    }
}

#[tokio::test]
async fn the_database_ends_slow_loads_and_writes_behind_a_pooler_in_any_mode() {
    let postgres = postgres().await;
    for mode in MODES {
        let pooler = TestPgBouncer::start(&postgres, mode).await;
        let config = OriginConfig { load_timeout: Duration::from_millis(500), ..config(&pooler) };
        let origin = shop::origin(config, groups(GROUPS)).await;
        shop::wait_until_loadable(&origin, "cat:1").await;
        let (loaded, saved) = tokio::join!(load(&origin, "slow:1"), save(&origin, "slow:1", whole("late")));
        assert!(loaded.as_ref().is_err_and(LoadError::is_unanswered) && saved.is_err(), "{loaded:?} {saved:?}");
        postgres.await_sql(RUNNING, "0").await;
        origin.close().await;
    }
    assert_eq!(postgres.sql("postgres", "SELECT name FROM cats WHERE id = 1").await, "cat 1");
}

#[tokio::test]
async fn a_write_that_arrives_after_its_time_limit_is_never_committed() {
    let postgres = postgres().await;
    let url = postgres.url("postgres").replace("postgres@", "app@");
    let config = OriginConfig { load_timeout: Duration::from_millis(700), ..OriginConfig::new(url) };
    let origin = shop::origin(config, groups(GROUPS)).await;
    // On a busy machine, the write can fail before it is sent.
    let mut was_sent = false;
    while !was_sent {
        while save(&origin, "cat:1", whole("in time")).await.is_err() {}
        // The message waits in the socket of the stopped server, as it may in a pooler's queue.
        postgres.freeze(true).await;
        was_sent = matches!(save(&origin, "cat:1", whole("late")).await, Err(WriteError::Unknown { .. }));
        postgres.freeze(false).await;
    }
    origin.close().await;
    postgres.await_sql("SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'", "0").await;
    assert_eq!(postgres.sql("postgres", "SELECT name FROM cats WHERE id = 1").await, "in time");
}

#[tokio::test]
async fn other_clients_of_a_pooler_find_nothing_left_in_the_session() {
    let postgres = postgres().await;
    postgres.sql("postgres", "CREATE SCHEMA zoo; GRANT USAGE ON SCHEMA zoo TO app").await;
    postgres.sql("postgres", "ALTER TABLE cats SET SCHEMA zoo").await;
    let pooler = TestPgBouncer::start_with(&postgres, PoolMode::Transaction, &[("default_pool_size", "1")]).await;
    let url = format!("{}?schema=zoo&statement-cache-capacity=0", config(&pooler).url);
    let all: Vec<GroupConfig> = groups(GROUPS).into_iter().take(1).chain(groups(CALLING)).collect();
    let config = OriginConfig { url, ..config(&pooler) };
    assert_eq!(check(config.clone(), all.clone()).await, []);
    assert_eq!(postgres.sql("postgres", "SELECT count(*) FROM dogs WHERE mood = 'calm'").await, "0");
    let origin = shop::origin(config, all).await;
    assert_eq!(text(&origin, "cat:1").await.as_deref(), Some("cat 1"));
    save(&origin, "cat:1", whole("forbidden")).await.unwrap_err();
    save(&origin, "dog:1", whole("Rex")).await.unwrap();
    let batch = write_all(&origin, [("dog:2".into(), Some("Lassie".into())), ("dog:3".into(), Some("Odie".into()))]);
    assert!(batch.await.iter().all(Result::is_ok));
    assert_eq!(text(&origin, "tamed:3").await.as_deref(), Some(r#"{"name":"Odie","mood":"calm"}"#));
    let left = "SELECT current_setting('statement_timeout'), current_setting('search_path'), \
                (SELECT count(*) FROM pg_prepared_statements), current_setting('forebay.s2') = ''";
    assert_eq!(psql(&pooler, left).await, "0|\"$user\", public|0|t");
    origin.close().await;
}

#[tokio::test]
async fn a_call_and_a_load_that_changes_rows_work_in_statement_mode() {
    let postgres = postgres().await;
    let pooler = TestPgBouncer::start(&postgres, PoolMode::Statement).await;
    assert_eq!(check(config(&pooler), groups(CALLING)).await, []);
    let origin = shop::origin(config(&pooler), groups(CALLING)).await;
    save(&origin, "dog:1", whole("Rex")).await.unwrap();
    assert_eq!(text(&origin, "tamed:1").await.as_deref(), Some(r#"{"name":"Rex","mood":"calm"}"#));
    origin.close().await;
}
