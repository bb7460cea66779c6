//! A server that refuses connections or writes, although it is up.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use forebay_feed::Seen;
use forebay_origin::{BreakerState, NewValue, Origin, OriginConfig, WriteError, Written, Xid};
use forebay_test_postgres::TestPostgres;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::feed;
use crate::logins::reload;
use crate::shop::{self, load, text};

const SLOW: &str = "SELECT pg_backend_pid() FROM pg_sleep(0.005) WHERE $1::int >= 0";

/// Loads many keys at the same time, and returns the server's processes that have answered.
async fn backends(origin: &Arc<Origin>) -> Vec<String> {
    let mut loads = JoinSet::new();
    for id in 0..60 {
        let origin = Arc::clone(origin);
        loads.spawn(async move { text(&origin, format!("slow:{id}")).await.expect("each key has a row") });
    }
    let mut backends = loads.join_all().await;
    backends.sort();
    backends.dedup();
    backends
}

async fn slow_origin(postgres: &TestPostgres) -> Arc<Origin> {
    let url = postgres.url("postgres").replace("postgres@", "app@");
    let config = OriginConfig { batch_max: 1, ..shop::long_timeout_at(&url) };
    Arc::new(shop::origin(config, vec![shop::group("slow", "slow:{id}", SLOW, "string")]).await)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn loads_wait_for_the_open_connections_when_the_server_has_too_many_clients() {
    let settings = [("max_connections", "6"), ("superuser_reserved_connections", "3")];
    let postgres = TestPostgres::start_with(&settings).await;
    postgres.sql("postgres", "CREATE ROLE app LOGIN").await;
    let origin = slow_origin(&postgres).await;
    assert!(text(&origin, "slow:0").await.is_some());
    let (first, second) = (backends(&origin).await, backends(&origin).await);
    let all: BTreeSet<&String> = first.iter().chain(&second).collect();
    assert!(all.len() <= 3 && second.len() >= 2, "{first:?}, then {second:?}");
    let status = origin.status().targets.remove(0);
    assert_eq!((status.breaker, status.failures), (BreakerState::Closed, 0));
    origin.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_open_connection_is_kept_when_logins_are_refused() {
    let postgres = TestPostgres::start().await;
    postgres.sql("postgres", "CREATE ROLE app LOGIN").await;
    for refusal in ["CONNECTION LIMIT 0", "NOLOGIN"] {
        let origin = slow_origin(&postgres).await;
        let backend = text(&origin, "slow:0").await.unwrap();
        postgres.sql("postgres", &format!("ALTER ROLE app {refusal}")).await;
        assert_eq!(backends(&origin).await, [backend.as_str()], "{refusal}");

        postgres.sql("postgres", &format!("SELECT pg_terminate_backend({backend}, 5000)")).await;
        assert!(load(&origin, "slow:0").await.is_err());
        let error = load(&origin, "slow:0").await.unwrap_err().to_string();
        assert!(error.contains("role \"app\""), "without a connection, a load fails with the reason: {error}");
        postgres.sql("postgres", "ALTER ROLE app LOGIN CONNECTION LIMIT -1").await;
        shop::wait_until_loadable(&origin, "slow:0").await;
        origin.close().await;
    }
}

/// An address that can be pointed at another server, as a name in DNS can. Open connections stay.
struct Endpoint {
    url: String,
    server: watch::Sender<u16>,
    _forwarding: JoinSet<()>,
}

impl Endpoint {
    async fn of(postgres: &TestPostgres) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("postgres://postgres@{}/postgres", listener.local_addr().unwrap());
        let (server, port) = watch::channel(postgres.port());
        let mut forwarding = JoinSet::new();
        forwarding.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((mut client, _)) = listener.accept().await {
                let address = ("127.0.0.1", *port.borrow());
                connections.spawn(async move {
                    tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(address).await?).await
                });
            }
        });
        Endpoint { url, server, _forwarding: forwarding }
    }

    async fn origin(&self) -> Origin {
        let groups = "[[group]]\nname = 'port'\nkey = 'port:{id}'\nas = 'string'\nwrite = 'through'\n\
                      load = \"SELECT current_setting('port') WHERE $1::int > 0\"\n\
                      save = 'UPDATE products SET name = $2 WHERE id = $1'\n\
                      remove = 'DELETE FROM products WHERE id = $1'\n";
        shop::origin(shop::long_timeout_at(&self.url), feed::groups(groups)).await
    }
}

async fn save(origin: &Origin) -> Result<Written, WriteError> {
    crate::writes::save(origin, "port:1", NewValue::Whole("saved".into())).await
}

const SAVED: &str = "SELECT name FROM products WHERE id = 1";

#[tokio::test]
async fn writes_and_loads_leave_a_reader_when_the_name_leads_to_the_primary_again() {
    let primary = shop::postgres().await;
    let standby = primary.standby().await;
    let endpoint = Endpoint::of(&standby).await;
    let (writing, loading) = (endpoint.origin().await, endpoint.origin().await);
    for _ in 0..10 {
        assert!(matches!(save(&writing).await, Err(WriteError::TryAgain { .. })));
    }
    for origin in [&writing, &loading] {
        assert_eq!(text(origin, "port:1").await, Some(standby.port().to_string()), "a reader answers loads");
    }

    let committed = Xid(primary
        .sql("postgres", "SELECT pg_current_xact_id() FROM pg_logical_emit_message(true, 'test', '')")
        .await
        .parse()
        .unwrap());
    primary.catch_up(&standby).await;
    let visibility = forebay_feed::Visibility::of(&loading).unwrap();
    assert_eq!(visibility.wait_briefly(committed).await, Seen::NotYet, "a reader does not answer for the primary");

    endpoint.server.send_replace(primary.port());
    assert_eq!(visibility.wait_briefly(committed).await, Seen::Visible);
    save(&writing).await.unwrap();
    assert_eq!(primary.sql("postgres", SAVED).await, "saved");
    let moved = async {
        while text(&loading, "port:1").await != Some(primary.port().to_string()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), moved).await.expect("loads reach the primary");
    tokio::join!(writing.close(), loading.close());
}

#[tokio::test]
async fn a_write_leaves_a_connection_that_has_become_read_only() {
    let (former, new) = tokio::join!(shop::postgres(), shop::postgres());
    let endpoint = Endpoint::of(&former).await;
    let origin = endpoint.origin().await;
    save(&origin).await.unwrap();
    former.sql("postgres", "ALTER SYSTEM SET default_transaction_read_only = on").await;
    reload(&former).await;
    endpoint.server.send_replace(new.port());
    save(&origin).await.unwrap();
    assert_eq!(new.sql("postgres", SAVED).await, "saved");
    assert_eq!(text(&origin, "port:1").await, Some(new.port().to_string()));
    origin.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_succeeds_after_the_server_has_closed_all_idle_connections() {
    let postgres = TestPostgres::start().await;
    postgres.sql("postgres", "CREATE ROLE app LOGIN").await;
    let origin = slow_origin(&postgres).await;
    while backends(&origin).await.len() < 2 {}
    let have_idled = "SELECT max(state_change) < now() - interval '2s' FROM pg_stat_activity WHERE usename = 'app'";
    postgres.await_sql(have_idled, "t").await;
    postgres.sql("postgres", "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'").await;
    postgres.await_sql("SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'", "0").await;
    assert!(text(&origin, "slow:0").await.is_some());
    origin.close().await;
}
