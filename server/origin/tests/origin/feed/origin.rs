//! Change feeds behind a pooler, and with the rights that hosted databases give.

use forebay_advisor::{examine, serve_tables};
use forebay_feed::{FeedState, FeedStatus};
use forebay_origin::{Feed, GroupConfig, OriginConfig, Xid};
use forebay_test_postgres::{PoolMode, TestPgBouncer, TestPostgres, program};

use crate::feed::{self, Shop};
use crate::logins::assert_follows;
use crate::shop;

fn groups(kind: Feed) -> Vec<GroupConfig> {
    let mut products = feed::groups(feed::GROUPS).remove(0);
    products.feed = Some(kind);
    vec![products]
}

/// Asserts that `check` and the feed name the pooler and the remedy.
async fn assert_refused(pooler: &TestPgBouncer, kind: Feed) {
    let config = shop::long_timeout_at(&pooler.url("postgres"));
    let names_remedy = |diagnostic: &forebay_origin::Diagnostic| {
        diagnostic.problem.contains("PgBouncer") && diagnostic.hint.contains("--feed-origin")
    };
    let diagnostics = examine(config.clone(), groups(kind)).await.into_diagnostics();
    assert!(diagnostics.iter().any(names_remedy), "{kind:?}: {diagnostics:#?}");
    let origin = shop::origin(config, groups(kind)).await;
    let changes = forebay_feed::follow(&origin, kind, feed::config(1, None)).unwrap();
    let is_refused = |status: &FeedStatus| {
        assert_ne!(status.state, FeedState::Following);
        status.diagnostics.iter().any(names_remedy)
    };
    feed::wait_until("the pooler is named", &changes, is_refused).await;
    changes.close().await;
    origin.close().await;
}

async fn assert_followed(postgres: &TestPostgres, config: OriginConfig, kind: Feed) {
    assert_eq!(examine(config.clone(), groups(kind)).await.into_diagnostics(), []);
    let origin = shop::origin(config, groups(kind)).await;
    let mut changes = forebay_feed::follow(&origin, kind, feed::config(1, None)).unwrap();
    assert_follows(postgres, &mut changes).await;
    changes.close().await;
    forebay_feed::remove_feeds(&origin).await.unwrap();
    origin.close().await;
}

#[tokio::test]
async fn feeds_refuse_a_pooler_that_shares_sessions() {
    let shop = Shop::open().await;
    for (mode, in_turn) in [(PoolMode::Transaction, "0"), (PoolMode::Transaction, "1"), (PoolMode::Statement, "0")] {
        let pooler = TestPgBouncer::start_with(&shop.postgres, mode, &[("server_round_robin", in_turn)]).await;
        assert_refused(&pooler, Feed::Wal).await;
        assert_refused(&pooler, Feed::Notify).await;
        let origin = shop::origin(shop::long_timeout_at(&pooler.url("postgres")), Vec::new()).await;
        assert!(
            forebay_feed::remove_unwanted_feeds(&origin, None).await.unwrap().is_empty,
            "a node without feeds does not try again and again"
        );
        origin.close().await;
    }
    let created = "SELECT (SELECT count(*) FROM pg_trigger WHERE NOT tgisinternal), count(*) FROM pg_publication";
    assert_eq!(shop.sql(created).await, "0|0");
}

#[tokio::test]
async fn the_feed_notify_works_through_a_pooler_in_session_mode() {
    let shop = Shop::open().await;
    let pooler = TestPgBouncer::start(&shop.postgres, PoolMode::Session).await;
    assert_followed(&shop.postgres, shop::long_timeout_at(&pooler.url("postgres")), Feed::Notify).await;
}

/// Only newer versions of PgBouncer pass replication connections on.
#[tokio::test]
async fn the_feed_wal_names_a_pooler_that_refuses_replication() {
    let shop = Shop::open().await;
    let pooler = TestPgBouncer::start(&shop.postgres, PoolMode::Session).await;
    let url = pooler.url("postgres");
    let mut psql = std::process::Command::new(program("psql"));
    let psql = psql.args(["-X", "-d", &format!("{url}?replication=database"), "-c", "IDENTIFY_SYSTEM"]).output();
    if psql.unwrap().status.success() {
        assert_followed(&shop.postgres, shop::long_timeout_at(&url), Feed::Wal).await
    } else {
        assert_refused(&pooler, Feed::Wal).await
    }
}

#[tokio::test]
async fn feeds_use_the_feed_origin_beside_a_pooler() {
    let shop = Shop::open().await;
    let pooler = TestPgBouncer::start(&shop.postgres, PoolMode::Transaction).await;
    let feed_origin = Some(shop.postgres.url("postgres"));
    let config = OriginConfig { feed_origin, ..shop::long_timeout_at(&pooler.url("postgres")) };
    for kind in [Feed::Wal, Feed::Notify] {
        assert_followed(&shop.postgres, config.clone(), kind).await;
    }
    let origin = shop::origin(config, Vec::new()).await;
    let committed = Xid(shop.sql("SELECT pg_current_xact_id()").await.parse().unwrap());
    assert_eq!(
        forebay_feed::Visibility::of(&origin).unwrap().wait_briefly(committed).await,
        forebay_feed::Seen::Visible
    );
    origin.close().await;
}

#[tokio::test]
async fn check_warns_of_a_feed_origin_that_leads_to_other_tables_than_the_pooler() {
    let (postgres, other) = tokio::join!(TestPostgres::start(), TestPostgres::start());
    postgres.sql("postgres", "CREATE SCHEMA shop").await;
    let pooler = TestPgBouncer::start(&postgres, PoolMode::Transaction).await;
    let config = shop::long_timeout_at(&format!("{}?schema=shop", pooler.url("postgres")));
    for (url, expected) in [
        (format!("{}?schema=shop", postgres.url("postgres")), None),
        (postgres.url("postgres"), Some("its search path is {public}, but that of the origin is {shop,public}")),
        (postgres.url("template1"), Some("its database is template1, but that of the origin is postgres")),
        (other.url("postgres"), Some("it leads to another server than the origin")),
    ] {
        let advice = examine(OriginConfig { feed_origin: Some(url), ..config.clone() }, Vec::new()).await.advice;
        assert_eq!(advice.first().map(|advice| advice.problem.as_str()), expected);
    }
}

#[tokio::test]
async fn tables_behind_a_pooler_get_a_feed_only_with_a_feed_origin() {
    let shop = Shop::open().await;
    let pooler = TestPgBouncer::start(&shop.postgres, PoolMode::Transaction).await;
    let (pooled, scores) = (shop::long_timeout_at(&pooler.url("postgres")), "scores".parse().unwrap());
    let served = serve_tables(&pooled, &scores, &[]).await.unwrap();
    assert_eq!(served.following[0].feed, None);
    assert!(served.sentences().concat().contains("--feed-origin"), "{:?}", served.sentences());
    let direct = OriginConfig { feed_origin: Some(shop.postgres.url("postgres")), ..pooled };
    assert_eq!(serve_tables(&direct, &scores, &[]).await.unwrap().following[0].feed, Some(Feed::Wal));
}

#[tokio::test]
async fn a_role_that_is_read_only_by_default_and_no_superuser_starts_both_feeds() {
    let shop = Shop::open().await;
    let owned = ["products", "prices"].map(|table| format!("ALTER TABLE {table} OWNER TO app"));
    shop.sql(&format!(
        "CREATE ROLE app LOGIN REPLICATION; ALTER ROLE app SET default_transaction_read_only = on; \
         GRANT CREATE ON DATABASE postgres TO app; GRANT CREATE ON SCHEMA public TO app; {}",
        owned.join("; ")
    ))
    .await;
    let config = shop::long_timeout_at(&shop.postgres.url("postgres").replace("postgres@", "app@"));
    for kind in [Feed::Wal, Feed::Notify] {
        assert_followed(&shop.postgres, config.clone(), kind).await;
    }
}

#[tokio::test]
async fn feeds_follow_the_tables_of_the_schema_in_the_url() {
    let shop = Shop::open().await;
    shop.sql("CREATE SCHEMA shop; ALTER TABLE products SET SCHEMA shop; CREATE VIEW products AS TABLE shop.products")
        .await;
    let config = shop::long_timeout_at(&format!("{}?schema=shop", shop.postgres.url("postgres")));
    for kind in [Feed::Wal, Feed::Notify] {
        assert_followed(&shop.postgres, config.clone(), kind).await;
    }
}
