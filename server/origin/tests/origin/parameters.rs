//! Keys and values reach Postgres as bound parameters, in one exchange.

use std::time::Duration;

use forebay_origin::{OriginConfig, WriteError};
use forebay_test_postgres::{PoolMode, TestPgBouncer, TestPostgres};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use crate::shop::{self, load, load_together, text};
use crate::writes::{groups, save, whole, write_all};

const TABLE: &str = "CREATE TABLE secrets (id text PRIMARY KEY, v text CHECK (v <> 'refused'))";

const GROUP: &str = r#"
[[group]]
name = "secret"
key = "secret:{id}"
load = "SELECT v::inet FROM secrets WHERE id = $1"
as = "string"
write = "around"
save = "INSERT INTO secrets VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET v = excluded.v"
"#;

async fn postgres() -> TestPostgres {
    let postgres = TestPostgres::start().await;
    postgres.sql("postgres", TABLE).await;
    postgres
}

#[tokio::test]
async fn an_error_puts_no_other_key_or_value_into_the_log_of_postgres_with_or_without_a_pooler() {
    let postgres = postgres().await;
    let pooler = TestPgBouncer::start(&postgres, PoolMode::Transaction).await;
    for url in [postgres.url("postgres"), pooler.url("postgres")] {
        let origin = shop::origin(shop::long_timeout_at(&url), groups(GROUP)).await;
        let writes = [("secret:hidden", "10.9.8.7"), ("secret:a", "refused"), ("secret:b", "no address")];
        let written = write_all(&origin, writes.map(|(key, value)| (key.to_owned(), Some(value.to_owned())))).await;
        assert!(matches!(written[..], [Ok(_), Err(WriteError::Refused { .. }), Ok(_)]), "{written:?}");
        assert!(matches!(load_together(&origin, &["secret:hidden", "secret:b"]).await[..], [Ok(_), Err(_)]));
        origin.close().await;
    }
    let log = std::fs::read_to_string(postgres.data_directory().with_file_name("log")).unwrap();
    assert!(log.contains("refused") && log.contains("no address"), "{log}");
    assert!(!log.contains("hidden") && !log.contains("10.9.8.7"), "{log}");
}

#[tokio::test]
async fn a_load_is_one_statement_and_two_behind_a_pooler() {
    let postgres = postgres().await;
    let pooler = TestPgBouncer::start(&postgres, PoolMode::Statement).await;
    for (url, statements) in [(postgres.url("postgres"), 10), (pooler.url("postgres"), 20)] {
        let origin = shop::origin(shop::long_timeout_at(&url), groups(GROUP)).await;
        load(&origin, "secret:first").await.unwrap();
        postgres.sql("postgres", "SELECT pg_stat_statements_reset()").await;
        for id in 0..10 {
            assert_eq!(text(&origin, format!("secret:{id}")).await, None);
        }
        assert_eq!(shop::calls(&postgres, "").await, statements, "{url}");
        origin.close().await;
    }
}

/// Forwards one connection. The bytes from `mark` on wait for `go`.
async fn stalling_proxy(
    listener: TcpListener,
    port: u16,
    mark: &[u8],
    go: oneshot::Receiver<()>,
) -> std::io::Result<()> {
    let (mut client, mut server) = (listener.accept().await?.0, TcpStream::connect(("127.0.0.1", port)).await?);
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
    let requests = async {
        let mut bytes = Vec::new();
        let at = loop {
            from_client.read_buf(&mut bytes).await?;
            match bytes.windows(mark.len()).position(|part| part == mark) {
                Some(at) => break at,
                None => to_server.write_all(&std::mem::take(&mut bytes)).await?,
            }
        };
        to_server.write_all(&bytes[..at]).await?;
        go.await.expect("the test ends the stall");
        to_server.write_all(&bytes[at..]).await?;
        to_server.shutdown().await
    };
    let replies = async {
        // The client may be gone by now. The server's end counts.
        let _gone = tokio::io::copy(&mut from_server, &mut to_client).await;
        tokio::io::copy(&mut from_server, &mut tokio::io::sink()).await
    };
    tokio::try_join!(requests, replies).map(drop)
}

#[tokio::test]
async fn a_write_that_stalls_between_its_statements_is_not_committed_after_its_time_limit() {
    let postgres = postgres().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("postgres://postgres@{}/postgres?sslmode=disable", listener.local_addr().unwrap());
    let (go, stalled) = oneshot::channel();
    let proxy = tokio::spawn(stalling_proxy(listener, postgres.port(), b"stalled value", stalled));
    let config = OriginConfig { load_timeout: Duration::from_secs(3), ..OriginConfig::new(url) };
    let origin = shop::origin(config, groups(GROUP)).await;
    save(&origin, "secret:1", whole("in time")).await.unwrap();
    let late = save(&origin, "secret:1", whole("stalled value")).await;
    assert!(matches!(late, Err(WriteError::Unknown { .. })), "{late:?}");
    go.send(()).unwrap();
    proxy.await.unwrap().unwrap();
    assert_eq!(postgres.sql("postgres", "SELECT v FROM secrets").await, "in time");
    origin.close().await;
}

#[tokio::test]
async fn the_literal_now_in_a_save_is_the_time_of_each_write() {
    let postgres = postgres().await;
    let timed = GROUP.replace("VALUES ($1, $2)", "VALUES ($1, $2 || 'now'::timestamptz)");
    let origin = shop::origin(shop::long_timeout(&postgres), groups(&timed)).await;
    for key in ["secret:1", "secret:2", "secret:3"] {
        save(&origin, key, whole("at ")).await.unwrap();
    }
    assert_eq!(postgres.sql("postgres", "SELECT count(DISTINCT v) FROM secrets").await, "3");
    origin.close().await;
}

#[tokio::test]
async fn a_procedure_cannot_commit_a_write_by_itself() {
    let postgres = postgres().await;
    let procedure = "CREATE PROCEDURE keep(id text, v text) LANGUAGE plpgsql AS \
                     'BEGIN INSERT INTO secrets VALUES (id, v); COMMIT; END'";
    postgres.sql("postgres", procedure).await;
    let calling = format!("{}save = 'CALL keep($1, $2)'", GROUP.split("save =").next().unwrap());
    let origin = shop::origin(shop::long_timeout(&postgres), groups(&calling)).await;
    save(&origin, "secret:1", whole("v")).await.unwrap_err();
    assert_eq!(postgres.sql("postgres", "SELECT count(*) FROM secrets").await, "0");
    origin.close().await;
}
