//! Each load returns the Postgres snapshot of its query.

use forebay_origin::{OriginConfig, Snapshot, TargetId, Xid};
use forebay_test_postgres::TestPostgres;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::shop::{self, load, text};

/// A running Postgres that has the shop's tables and allows prepared transactions.
pub(crate) async fn postgres() -> TestPostgres {
    let postgres = TestPostgres::start_with(&[("max_prepared_transactions", "10")]).await;
    postgres.sql("postgres", shop::TABLES).await;
    postgres
}

/// Prepares a transaction without committing it, and returns its id.
pub(crate) async fn begin(postgres: &TestPostgres, name: &str, change: &str) -> Xid {
    let sql = format!("BEGIN; {change}; SELECT pg_current_xact_id(); PREPARE TRANSACTION '{name}'");
    Xid(postgres.sql("postgres", &sql).await.parse().expect("an id is a number"))
}

#[tokio::test]
async fn every_load_returns_its_snapshot_even_without_a_row() {
    let postgres = postgres().await;
    let groups = vec![
        shop::names(),
        shop::group("doc", "doc:{id}", "SELECT id, doc FROM products WHERE id = $1", "json"),
        shop::group("picture", "picture:{id}", "SELECT picture, name FROM products WHERE id = $1", "hash"),
        // An UPDATE cannot be part of a join, so each key has its own statement.
        shop::group("sold", "sold:{id}", "UPDATE products SET sold = true WHERE id = $1 RETURNING name", "string"),
    ];
    let origin = shop::origin(shop::long_timeout(&postgres), groups).await;
    let open = begin(&postgres, "open", "UPDATE products SET price = 0 WHERE id = 9").await;
    let done = begin(&postgres, "done", "UPDATE products SET price = 1 WHERE id = 8").await;
    postgres.sql("postgres", "COMMIT PREPARED 'done'").await;
    let prefixes = ["name", "doc", "picture", "sold"];
    let keys = prefixes.iter().flat_map(|prefix| [format!("{prefix}:1"), format!("{prefix}:999999")]);
    for key in keys {
        let loaded = load(&origin, key.clone()).await.unwrap();
        assert_eq!(loaded.value.is_none(), key.ends_with("999999"), "{key}");
        let snapshot = loaded.snapshot.expect("Postgres has snapshots");
        assert!(snapshot.sees(done) && !snapshot.sees(open), "{key}: {snapshot}");
    }
    postgres.sql("postgres", "COMMIT PREPARED 'open'").await;
    for prefix in prefixes {
        let snapshot = load(&origin, format!("{prefix}:2")).await.unwrap().snapshot.unwrap();
        assert!(snapshot.sees(open), "{prefix}: {snapshot}");
    }
    let unasked = load(&origin, "name:abc").await.unwrap();
    assert_eq!((unasked.value, unasked.snapshot), (None, None), "no query was needed");
    origin.close().await;
}

#[tokio::test]
async fn a_batch_has_one_snapshot() {
    let postgres = postgres().await;
    let config = OriginConfig { batch_window: std::time::Duration::from_millis(200), ..shop::long_timeout(&postgres) };
    let origin = shop::origin(config, vec![shop::names()]).await;
    let keys: Vec<String> = (1990..2010).map(|id| format!("name:{id}")).collect();
    let loads = shop::load_together(&origin, &keys).await;
    let snapshots: Vec<_> = loads.into_iter().map(|loaded| loaded.unwrap().snapshot.unwrap()).collect();
    assert_eq!(snapshots.len(), 20);
    assert!(snapshots.iter().all(|snapshot| std::sync::Arc::ptr_eq(snapshot, &snapshots[0])));
    origin.close().await;
}

#[tokio::test]
async fn running_transactions_count_as_unseen_on_a_standby() {
    let postgres = postgres().await;
    let standby = postgres.standby().await;
    let open = begin(&postgres, "open", "UPDATE products SET name = 'new' WHERE id = 1").await;
    let done = begin(&postgres, "done", "UPDATE products SET name = 'new' WHERE id = 2").await;
    postgres.sql("postgres", "COMMIT PREPARED 'done'").await;
    postgres.catch_up(&standby).await;
    let claimed = standby.sql("postgres", "SELECT pg_current_snapshot()").await.parse::<Snapshot>().unwrap();
    assert!(claimed.sees(open), "a standby's snapshot lists no running transactions: {claimed}");

    let config = OriginConfig { replicas: vec![standby.url("postgres")], ..shop::long_timeout(&postgres) };
    let origin = shop::origin(config, vec![shop::names()]).await;
    assert_eq!(text(&origin, "name:1").await.as_deref(), Some("product 1"));
    let loaded = load(&origin, "name:1").await.unwrap();
    assert_eq!(loaded.target, Some(TargetId(1)));
    assert!(!loaded.snapshot.as_ref().unwrap().sees(open), "{loaded:?}");
    postgres.sql("postgres", "COMMIT PREPARED 'open'").await;
    postgres.catch_up(&standby).await;
    let loaded = load(&origin, "name:1").await.unwrap();
    assert!(loaded.snapshot.as_ref().unwrap().sees(open) && loaded.snapshot.unwrap().sees(done));
    assert_eq!(text(&origin, "name:1").await.as_deref(), Some("new"));
    origin.close().await;
}

#[tokio::test]
async fn a_snapshot_sees_the_same_transactions_as_in_postgres() {
    let postgres = TestPostgres::start().await;
    let ids = 1_u64..40;
    let mut random = StdRng::seed_from_u64(1);
    let snapshots: Vec<String> = (0..300)
        .map(|_| {
            let xmin = random.random_range(1..20_u64);
            let xmax = xmin + random.random_range(0..15_u64);
            let running: Vec<String> =
                (xmin..xmax).filter(|_| random.random_bool(0.3)).map(|xid| xid.to_string()).collect();
            format!("{xmin}:{xmax}:{}", running.join(","))
        })
        .collect();
    let sql = format!(
        "SELECT string_agg(pg_visible_in_snapshot(xid::text::xid8, s::pg_snapshot)::int::text, '' ORDER BY xid) \
         FROM unnest(ARRAY['{}']) WITH ORDINALITY AS a(s, n), generate_series({}, {}) xid GROUP BY n ORDER BY n",
        snapshots.join("','"),
        ids.start,
        ids.end - 1,
    );
    let visible = postgres.sql("postgres", &sql).await;
    assert_eq!(visible.lines().count(), snapshots.len());
    for (text, visible) in snapshots.iter().zip(visible.lines()) {
        let snapshot: Snapshot = text.parse().unwrap();
        let seen: String = ids.clone().map(|xid| if snapshot.sees(Xid(xid)) { '1' } else { '0' }).collect();
        assert_eq!(seen, visible, "{text}");
    }
}
