//! The objects that feeds create in the database never harm the application, and are removed when
//! no group needs them.

use std::time::Duration;

use forebay_feed::{ChangeFeed, FeedConfig, FeedEvent};
use forebay_origin::{Feed, Origin, OriginConfig};
use forebay_test_postgres::TestPostgres;

use crate::feed::{GROUPS, MORE_TABLES, Shop, change, config, gap, groups, keys, next, wait_until};
use crate::shop;

/// Counts replication slots, publications, functions, and the triggers for inserts and for TRUNCATE.
const FOOTPRINT: &str = "
    SELECT (SELECT count(*) FROM pg_replication_slots), (SELECT count(*) FROM pg_publication),
        (SELECT count(*) FROM pg_proc WHERE proname LIKE 'forebay%'), (SELECT count(*) FROM pg_trigger WHERE tgname ~ '^forebay.*_(row|insert|truncate)$')";

/// The triggers of a table and their function, as release 0.1 creates them.
fn former_triggers(table: &str, name: &str) -> String {
    format!(
        "CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql \
         SET search_path = pg_catalog SET datestyle = 'ISO' SET bytea_output = 'hex' AS $forebay$
DECLARE
    what jsonb := jsonb_build_object('x', pg_current_xact_id()::text, 's', 'public', 't', '{table}');
    rows jsonb := '{{}}';
BEGIN
    IF TG_OP IN ('UPDATE', 'DELETE') THEN rows := rows || jsonb_build_object('o', json_build_array(CASE WHEN OLD.id IS NULL THEN NULL ELSE format('%s', OLD.id) END)); END IF;
    IF TG_OP IN ('UPDATE', 'INSERT') THEN rows := rows || jsonb_build_object('n', json_build_array(CASE WHEN NEW.id IS NULL THEN NULL ELSE format('%s', NEW.id) END)); END IF;
    rows := what || jsonb_build_object('c', jsonb_build_array('id')) || rows;
    -- A notification without values means that any row may have changed.
    PERFORM pg_notify('forebay', CASE WHEN octet_length(rows::text) <= 7900 THEN rows ELSE what END::text);
    RETURN NULL;
END
$forebay$;
         CREATE TRIGGER {name}_row AFTER INSERT OR UPDATE OR DELETE ON {table} FOR EACH ROW EXECUTE FUNCTION {name}();
         ALTER TABLE {table} ENABLE ALWAYS TRIGGER {name}_row;
         CREATE TRIGGER {name}_truncate AFTER TRUNCATE ON {table} FOR EACH STATEMENT EXECUTE FUNCTION {name}();
         ALTER TABLE {table} ENABLE ALWAYS TRIGGER {name}_truncate;"
    )
}

fn group(name: &str, table: &str, feed: &str) -> String {
    format!(
        "[[group]]\nname = '{name}'\nkey = '{name}:{{id}}'\nload = 'SELECT $1'\nas = 'string'\n\
         invalidated_by = ['{table}']\nfeed = '{feed}'\n"
    )
}

/// A database, and a `notify` feed for these groups.
async fn listening(schema: &str, text: &str) -> (TestPostgres, Origin, ChangeFeed) {
    listening_with(schema, text, config(1, None)).await
}

async fn listening_with(schema: &str, text: &str, config: FeedConfig) -> (TestPostgres, Origin, ChangeFeed) {
    let postgres = TestPostgres::start_with(&[("max_prepared_transactions", "5")]).await;
    postgres.sql("postgres", schema).await;
    let origin = shop::origin(shop::long_timeout(&postgres), groups(text)).await;
    let mut feed = forebay_feed::follow(&origin, Feed::Notify, config).unwrap();
    gap(&mut feed).await;
    (postgres, origin, feed)
}

/// The triggers of `users`, as format 0.9 creates them.
const NOTIFYING: &str = include_str!("notifying.sql");

#[tokio::test]
async fn former_triggers_of_an_administrator_work_with_a_warning_until_the_script_replaces_them() {
    let (postgres, text) = (TestPostgres::start().await, group("user", "users(id)", "notify"));
    postgres
        .sql("postgres", &format!("CREATE TABLE users (id int PRIMARY KEY); CREATE ROLE weak LOGIN; {NOTIFYING}"))
        .await;
    let weak =
        OriginConfig { url: postgres.url("postgres").replace("postgres@", "weak@"), ..shop::long_timeout(&postgres) };
    let origin = shop::origin(weak.clone(), groups(&text)).await;
    let mut feed = forebay_feed::follow(&origin, Feed::Notify, config(2, None)).unwrap();
    for (id, warnings) in [(1, 1), (2, 0)] {
        gap(&mut feed).await;
        postgres.sql("postgres", &format!("INSERT INTO users VALUES ({id})")).await;
        assert_eq!(keys(&change(&mut feed).await), [format!("user:{id}")]);
        assert_eq!(postgres.sql("postgres", FOOTPRINT).await, "0|0|1|2");
        assert_eq!(
            feed.status().diagnostics.iter().filter(|diagnostic| diagnostic.problem.contains("by NOTIFY")).count(),
            warnings
        );
        postgres.sql("postgres", &forebay_feed::examine(&weak, &groups(&text)).await.unwrap().sql).await;
    }
    feed.close().await;
}

#[tokio::test]
async fn former_triggers_that_the_feed_may_not_drop_are_reported() {
    let schema =
        "CREATE ROLE app LOGIN; GRANT CREATE ON SCHEMA public TO app; SET ROLE app; CREATE TABLE users (id int)";
    let text = group("user", "users(id)", "notify");
    let postgres = TestPostgres::start().await;
    postgres.sql("postgres", &format!("{schema}; RESET ROLE; {NOTIFYING}")).await;
    let app =
        OriginConfig { url: postgres.url("postgres").replace("postgres@", "app@"), ..shop::long_timeout(&postgres) };
    let origin = shop::origin(app, groups(&text)).await;
    let mut feed = forebay_feed::follow(&origin, Feed::Notify, config(2, None)).unwrap();
    gap(&mut feed).await;
    assert!(feed.status().diagnostics[0].hint.ends_with("DROP FUNCTION public.forebay_users() CASCADE;"));
    assert_eq!(
        postgres.sql("postgres", "INSERT INTO users VALUES (1); SELECT count(*) FROM forebay_changes").await,
        "1"
    );
    feed.close().await;
}

#[tokio::test]
async fn writes_succeed_after_any_alteration_of_the_table() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY, name text); INSERT INTO users VALUES (1, 'ann'), (2, 'bob')";
    for (alteration, table, expected) in [
        ("ALTER TABLE users RENAME COLUMN id TO user_id", "users", "user *"),
        ("ALTER TABLE users DROP COLUMN id", "users", "user *"),
        ("ALTER TABLE users ALTER COLUMN id TYPE text", "users", "user:2"),
        ("ALTER TABLE users RENAME TO people", "people", "user:2"),
        ("CREATE SCHEMA other; ALTER TABLE users SET SCHEMA other", "other.users", "user:2"),
        ("ALTER FUNCTION pg_notify(text, text) RENAME TO notify", "users", ""),
        ("ALTER FUNCTION pg_current_xact_id() RENAME TO xid", "users", "user:2"),
    ] {
        // This feed does not check its tables during the test, so it keeps its triggers.
        let unaware = FeedConfig { check_interval: Duration::from_secs(3600), ..config(1, None) };
        let (postgres, origin, mut feed) = listening_with(schema, &group("user", "users(id)", "notify"), unaware).await;
        // The first update makes the session cache the trigger function before the alteration. It
        // commits by itself, because the feed may merge the rows of one transaction into one event.
        let sql = format!(
            "BEGIN; UPDATE users SET name = 'x' WHERE name = 'ann'; COMMIT; \
             BEGIN; {alteration}; UPDATE {table} SET name = 'y' WHERE name = 'bob'; COMMIT"
        );
        postgres.sql("postgres", &sql).await;
        assert_eq!(postgres.sql("postgres", &format!("SELECT count(*) FROM {table} WHERE name = 'y'")).await, "1");
        assert_eq!(keys(&change(&mut feed).await), ["user:1"], "{alteration}");
        if !expected.is_empty() {
            // A row trigger keeps the former type until its function is replaced.
            let keys = keys(&change(&mut feed).await);
            assert!(keys == [expected] || alteration.contains("TYPE") && keys == ["user *"], "{alteration}: {keys:?}");
        }
        // The triggers also work without a feed.
        feed.close().await;
        postgres
            .sql("postgres", &format!("UPDATE {table} SET name = 'z'; DELETE FROM {table}; TRUNCATE {table}"))
            .await;
        origin.close().await;
    }
}

#[tokio::test]
async fn users_without_the_right_to_notify_can_write() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY, name text); INSERT INTO users VALUES (1, 'ann'); \
                  CREATE ROLE weak LOGIN; GRANT SELECT, UPDATE ON users TO weak; \
                  REVOKE EXECUTE ON FUNCTION pg_notify(text, text), pg_current_xact_id() FROM PUBLIC";
    let (postgres, origin, mut feed) = listening(schema, &group("user", "users(id)", "notify")).await;
    postgres.sql("postgres", "SET ROLE weak; UPDATE users SET name = 'x' WHERE id = 1").await;
    assert_eq!(keys(&change(&mut feed).await), ["user:1"]);
    feed.close().await;
    origin.close().await;
}

/// If the queue of notifications is full, commits fail. So former triggers send nothing when half
/// of it is used, and the feed reports a gap, because it misses changes.
#[tokio::test]
async fn a_crowded_notification_queue_is_a_gap_and_fails_no_commit() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY, name text); INSERT INTO users VALUES (1, 'ann'); \
                  CREATE TABLE queue AS SELECT 0.0::float8 AS usage; \
                  ALTER FUNCTION pg_catalog.pg_notification_queue_usage() RENAME TO true_usage; \
                  CREATE FUNCTION pg_catalog.pg_notification_queue_usage() RETURNS float8 LANGUAGE sql \
                      AS 'SELECT usage FROM public.queue'";
    let postgres = TestPostgres::start().await;
    postgres
        .sql("postgres", &format!("{schema}; CREATE ROLE weak LOGIN; GRANT SELECT ON queue TO weak; {NOTIFYING}"))
        .await;
    let weak =
        OriginConfig { url: postgres.url("postgres").replace("postgres@", "weak@"), ..shop::long_timeout(&postgres) };
    let origin = shop::origin(weak, groups(&group("user", "users(id)", "notify"))).await;
    let mut feed = forebay_feed::follow(&origin, Feed::Notify, config(1, None)).unwrap();
    gap(&mut feed).await;
    postgres.sql("postgres", "UPDATE queue SET usage = 0.9").await;
    postgres.sql("postgres", "UPDATE users SET name = 'x'").await;
    let received = gap(&mut feed).await;
    assert!(received.reason.contains("queue of notifications") && !received.is_expected, "{}", received.reason);
    postgres.sql("postgres", "UPDATE queue SET usage = 0.0").await;
    let rows = feed.status().counts.rows;
    assert_eq!(rows, 0, "the triggers must send nothing");
    let gaps = feed.status().counts.gaps;
    wait_until("the gap is repeated", &feed, |status| status.counts.gaps > gaps).await;
    postgres.sql("postgres", "UPDATE users SET name = 'y'").await;
    let reported = loop {
        if let FeedEvent::Change(change) = next(&mut feed).await {
            break change;
        }
    };
    assert_eq!(keys(&reported), ["user:1"]);
    feed.close().await;
    origin.close().await;
}

#[tokio::test]
async fn tables_with_similar_long_names_have_separate_functions() {
    let [one, other] =
        ["one", "two"].map(|end| format!("{}_{end}", "customer_orders_of_all_regions_by_month_and_year"));
    let schema =
        format!("CREATE TABLE {one} (id int PRIMARY KEY); CREATE TABLE {other} (id int PRIMARY KEY, code int)");
    let text = [group("a", &format!("{one}(id)"), "notify"), group("b", &format!("{other}(code)"), "notify")].concat();
    let (postgres, origin, mut feed) = listening(&schema, &text).await;
    for (sql, expected) in
        [(format!("INSERT INTO {one} VALUES (1)"), "a:1"), (format!("INSERT INTO {other} VALUES (1, 7)"), "b:7")]
    {
        postgres.sql("postgres", &sql).await;
        assert_eq!(keys(&change(&mut feed).await), [expected]);
    }
    assert_eq!(postgres.sql("postgres", FOOTPRINT).await, "0|0|2|4");
    feed.close().await;
    origin.close().await;
}

#[tokio::test]
async fn triggers_of_release_0_1_are_replaced() {
    let long = "customer_orders_of_all_regions_by_month_and_year_one";
    // Release 0.1 cuts the names of functions to 54 bytes.
    let cut = &format!("forebay_{long}")[..54];
    let schema = format!(
        "CREATE TABLE users (id int PRIMARY KEY); CREATE TABLE {long} (id int PRIMARY KEY); {} {}",
        former_triggers("users", "forebay_users"),
        former_triggers(long, cut)
    );
    let text = [group("user", "users(id)", "notify"), group("order", &format!("{long}(id)"), "notify")].concat();
    let (postgres, origin, mut feed) = listening(&schema, &text).await;
    postgres.sql("postgres", &format!("INSERT INTO users VALUES (1); INSERT INTO {long} VALUES (2)")).await;
    // The notifications of one transaction may arrive as two changes.
    let mut reported = Vec::new();
    while reported.len() < 2 {
        reported.extend(keys(&change(&mut feed).await));
    }
    reported.sort();
    assert_eq!(reported, ["order:2", "user:1"], "each row is reported once");
    assert_eq!(feed.status().counts.rows, 2);
    assert_eq!(postgres.sql("postgres", FOOTPRINT).await, "0|0|2|4");
    let former = format!("SELECT count(*) FROM pg_proc WHERE proname = '{cut}' OR prosrc LIKE '%rows jsonb%'");
    assert_eq!(postgres.sql("postgres", &former).await, "0");
    feed.close().await;
    origin.close().await;
}

#[tokio::test]
async fn triggers_of_release_0_1_that_an_administrator_created_are_used() {
    let postgres = TestPostgres::start().await;
    let schema = format!("CREATE TABLE users (id int PRIMARY KEY); {}", former_triggers("users", "forebay_users"));
    postgres.sql("postgres", &format!("{schema} CREATE ROLE weak LOGIN")).await;
    let url = postgres.url("postgres").replace("postgres@", "weak@");
    let config_of_weak = OriginConfig { url, ..shop::long_timeout(&postgres) };
    let origin = shop::origin(config_of_weak.clone(), groups(&group("user", "users(id)", "notify"))).await;
    let mut feed = forebay_feed::follow(&origin, Feed::Notify, config(1, None)).unwrap();
    gap(&mut feed).await;
    postgres.sql("postgres", "INSERT INTO users VALUES (1)").await;
    assert_eq!(keys(&change(&mut feed).await), ["user:1"]);
    let diagnostics = feed.status().diagnostics;
    assert!(diagnostics.iter().any(|diagnostic| diagnostic.problem.contains("of release 0.1")), "{diagnostics:#?}");
    feed.close().await;
    origin.close().await;
}

#[tokio::test]
async fn functions_and_triggers_of_the_application_are_kept() {
    let schema = "CREATE TABLE users (id int PRIMARY KEY); CREATE TABLE log (id int); \
                  CREATE FUNCTION forebay_users() RETURNS trigger LANGUAGE plpgsql \
                      AS $$ BEGIN INSERT INTO log VALUES (NEW.id); PERFORM pg_notify('forebay', 'mine'); RETURN NULL; END $$; \
                  CREATE TRIGGER forebay_users_row AFTER INSERT ON users FOR EACH ROW EXECUTE FUNCTION forebay_users()";
    let (postgres, origin, mut feed) = listening(schema, &group("user", "users(id)", "notify")).await;
    postgres.sql("postgres", "INSERT INTO users VALUES (1)").await;
    assert_eq!(keys(&change(&mut feed).await), ["user:1"]);
    feed.close().await;
    forebay_feed::remove_feeds(&origin).await.unwrap();
    postgres.sql("postgres", "INSERT INTO users VALUES (2)").await;
    assert_eq!(postgres.sql("postgres", "SELECT count(*) FROM log").await, "2");
    assert_eq!(postgres.sql("postgres", FOOTPRINT).await, "0|0|1|1");
    origin.close().await;
}

#[tokio::test]
async fn triggers_are_dropped_with_their_groups() {
    let schema = "CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE b (id int PRIMARY KEY)";
    let both = [group("a", "a(id)", "notify"), group("b", "b(id)", "notify")].concat();
    let (postgres, origin, mut feed) = listening(schema, &both).await;
    assert_eq!(postgres.sql("postgres", FOOTPRINT).await, "0|0|2|4");
    origin.replace(groups(&group("a", "a(id)", "notify")), 2).await.unwrap();
    postgres.await_sql(FOOTPRINT, "0|0|1|2").await;
    // The trigger of a renamed table is dropped, and the new table gets one.
    postgres.sql("postgres", "ALTER TABLE a RENAME TO former; CREATE TABLE a (id int PRIMARY KEY)").await;
    postgres.await_sql("SELECT tgrelid::regclass FROM pg_trigger WHERE tgname ~ '^forebay_a_.*_truncate$'", "a").await;
    gap(&mut feed).await;
    origin.replace(vec![shop::names()], 3).await.unwrap();
    postgres.await_sql(FOOTPRINT, "0|0|0|0").await;
    feed.close().await;
    origin.close().await;
}

/// Postgres refuses updates of a published table without a primary key.
#[tokio::test]
async fn a_table_without_a_primary_key_is_removed_from_the_publication() {
    let shop = Shop::open_with(&group("product", "products(id)", "wal")).await;
    let (feed, _) = shop.start_feed().await;
    shop.wait_until_followed(&feed).await;
    shop.sql("ALTER TABLE products DROP CONSTRAINT products_pkey").await;
    let update = "UPDATE products SET name = 'x' WHERE id = 1";
    while let Err(words) = shop.postgres.try_sql("postgres", update).await {
        assert!(words.contains("does not have a replica identity"), "{words}");
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
    shop.postgres.await_sql("SELECT count(*) FROM pg_publication_rel", "0").await;
    feed.close().await;
}

#[tokio::test]
async fn the_publication_has_only_tables_that_groups_name() {
    let shop = Shop::open().await;
    let (feed, _) = shop.start_feed().await;
    let tables = "SELECT string_agg(tablename, ' ' ORDER BY tablename) FROM pg_publication_tables";
    assert_eq!(shop.sql(tables).await, "notes prices products scores");
    shop.origin.replace(groups(&group("product", "products(id)", "wal")), 2).await.unwrap();
    shop.postgres.await_sql(tables, "products").await;
    shop.origin.replace(vec![shop::names()], 3).await.unwrap();
    shop.postgres.await_sql(FOOTPRINT, "0|0|0|0").await;
    feed.close().await;
}

#[tokio::test]
async fn only_objects_that_feeds_have_created_are_removed() {
    let postgres = TestPostgres::start().await;
    postgres.sql("postgres", shop::TABLES).await;
    postgres.sql("postgres", MORE_TABLES).await;
    let text = GROUPS.replacen("as = \"string\"", "as = \"string\"\nfeed = \"notify\"", 1);
    let origin = shop::origin(shop::long_timeout(&postgres), groups(&text)).await;
    let mut feeds = [Feed::Wal, Feed::Notify].map(|feed| forebay_feed::follow(&origin, feed, config(1, None)).unwrap());
    for feed in &mut feeds {
        gap(feed).await;
    }
    assert_eq!(postgres.sql("postgres", FOOTPRINT).await, "1|1|2|4");
    feeds.into_iter().for_each(drop);
    forebay_feed::remove_feeds(&origin).await.unwrap();
    assert_eq!(postgres.sql("postgres", FOOTPRINT).await, "0|0|0|0");

    for publication in [
        "CREATE PUBLICATION forebay FOR ALL TABLES",
        "CREATE PUBLICATION forebay FOR TABLE products",
        "CREATE ROLE admin; CREATE PUBLICATION forebay FOR TABLE products; ALTER PUBLICATION forebay OWNER TO admin",
    ] {
        postgres
            .sql("postgres", "DROP PUBLICATION IF EXISTS forebay; GRANT CREATE ON DATABASE postgres TO PUBLIC")
            .await;
        postgres.sql("postgres", publication).await;
        forebay_feed::remove_feeds(&origin).await.unwrap();
        assert_eq!(postgres.sql("postgres", "SELECT count(*) FROM pg_publication").await, "1", "{publication}");
    }
    origin.close().await;
}

#[tokio::test]
async fn unneeded_objects_are_removed_unless_another_node_uses_them() {
    let shop = Shop::open().await;
    let (feed, _) = shop.start_feed().await;
    shop.wait_until_followed(&feed).await;
    let other = shop::origin(shop::long_timeout(&shop.postgres), vec![shop::names()]).await;
    assert!(!forebay_feed::remove_unwanted_feeds(&other, None).await.unwrap().is_empty);
    assert_eq!(shop.sql(FOOTPRINT).await, "1|1|0|0", "the feed uses them");
    feed.close().await;
    while !forebay_feed::remove_unwanted_feeds(&other, None).await.unwrap().is_empty {}
    assert_eq!(shop.sql(FOOTPRINT).await, "0|0|0|0");
    other.close().await;
}

#[tokio::test]
async fn a_gap_is_expected_for_new_rules_but_not_for_a_dropped_publication() {
    let shop = Shop::open().await;
    let mut feed = shop.follow(config(1, None));
    assert!(gap(&mut feed).await.is_expected, "the feed covered no group before");
    shop.wait_until_followed(&feed).await;
    let text = GROUPS.replace("notes(author, line)\"]", "notes(author, line)\", \"unrelated\"]");
    let further = group("further", "unrelated(id)", "wal");
    shop.origin.replace(groups(&format!("{GROUPS}{further}")), 2).await.unwrap();
    let received = gap(&mut feed).await;
    assert!(received.is_expected && received.groups == ["further".into()], "{received:?}");
    shop.origin.replace(groups(&format!("{text}{further}")), 3).await.unwrap();
    let received = gap(&mut feed).await;
    assert!(received.is_expected && received.groups == ["line".into()], "{received:?}");
    shop.sql("DROP PUBLICATION forebay; UPDATE products SET name = 'x' WHERE id = 1").await;
    assert!(!gap(&mut feed).await.is_expected);
    feed.close().await;
}
