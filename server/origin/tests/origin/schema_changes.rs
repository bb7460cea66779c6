//! The first load or write after a change of a table already follows the new schema.

use forebay_origin::{EmbeddedDatabase, Origin, OriginConfig, Value};
use forebay_test_postgres::{PoolMode, TestPgBouncer, TestPostgres};

use crate::many::{values, with_many};
use crate::shop::{self, group, load, load_together, text};
use crate::writes::{groups, save, whole, write_all};

const ITEMS: &str = r#"
[[group]]
name = "item"
key = "item:{id*}"
load = "SELECT v FROM items WHERE id = $1"
as = "string"
write = "around"
save = "INSERT INTO items VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET v = excluded.v"
"#;

/// A value as one text, such as `id=1 name=Ann` for a hash.
fn shown(value: Option<Value>) -> String {
    let lossy = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match value.expect("the key has a value") {
        Value::String(text) => lossy(&text),
        Value::Hash(fields) => {
            fields.iter().map(|(name, value)| format!("{}={}", lossy(name), lossy(value))).collect::<Vec<_>>().join(" ")
        }
        other => panic!("{other:?}"),
    }
}

/// A table `items` with columns of these types, and an origin that has loaded and written.
async fn items(postgres: &TestPostgres, id: &str, value: &str) -> Origin {
    let table = format!("DROP TABLE IF EXISTS items; CREATE TABLE items (id {id} PRIMARY KEY, v {value})");
    postgres.sql("postgres", &table).await;
    let origin = shop::origin(shop::long_timeout(postgres), groups(ITEMS)).await;
    save(&origin, "item:1", whole("1")).await.unwrap();
    assert_eq!(text(&origin, "item:1").await.as_deref(), Some("1"));
    origin
}

#[tokio::test]
async fn all_shapes_have_the_new_columns_at_once_with_or_without_a_pooler() {
    let postgres = TestPostgres::start().await;
    postgres.sql("postgres", "CREATE TABLE users AS SELECT id, 'Ann' AS name FROM generate_series(1, 2) id").await;
    let (one, many) = ("SELECT * FROM users WHERE id = $1", "SELECT * FROM users WHERE id = ANY($1)");
    let groups = ["hash", "json"].into_iter().flat_map(|shape| {
        let own = group(&format!("many-{shape}"), &format!("many-{shape}:{{id}}"), one, shape);
        [group(shape, &format!("{shape}:{{id}}"), one, shape), with_many(own, many)]
    });
    // A direct connection has prepared statements, and a connection to a pooler has none.
    let pooler = TestPgBouncer::start(&postgres, PoolMode::Transaction).await;
    let pooled = OriginConfig { url: pooler.url("postgres"), ..shop::long_timeout(&postgres) };
    let pooled = shop::origin(pooled, groups.clone().collect()).await;
    let direct = shop::origin(shop::long_timeout(&postgres), groups.collect()).await;
    for (change, hash, json) in [
        ("ALTER id SET NOT NULL", "id=1 name=Ann", r#"{"id":1,"name":"Ann"}"#),
        ("ADD age int DEFAULT 1", "id=1 name=Ann age=1", r#"{"id":1,"name":"Ann","age":1}"#),
        ("RENAME age TO adult", "id=1 name=Ann adult=1", r#"{"id":1,"name":"Ann","adult":1}"#),
        ("ALTER adult DROP DEFAULT, ALTER adult TYPE bool USING true", "id=1 name=Ann adult=true", {
            r#"{"id":1,"name":"Ann","adult":true}"#
        }),
        ("DROP name, ADD tag text DEFAULT 'x'", "id=1 adult=true tag=x", r#"{"id":1,"adult":true,"tag":"x"}"#),
        ("DROP adult", "id=1 tag=x", r#"{"id":1,"tag":"x"}"#),
    ] {
        postgres.sql("postgres", &format!("ALTER TABLE users {change}")).await;
        for (name, expected) in [("hash", hash), ("json", json), ("many-hash", hash), ("many-json", json)] {
            let keys = [1, 2].map(|id| format!("{name}:{id}"));
            for origin in [&direct, &pooled] {
                let together = values(load_together(origin, &[&keys[0], &keys[1]]).await).remove(0);
                let alone = load(origin, &keys[0]).await.unwrap().value;
                assert_eq!([shown(together), shown(alone)], [expected; 2], "{name} after {change}");
            }
        }
    }
    direct.close().await;
    pooled.close().await;
}

#[tokio::test]
async fn loads_from_sqlite_have_the_new_columns_at_once() {
    let database = crate::sqlite::Database::new();
    let mut beside = EmbeddedDatabase::create(&database.0).await.unwrap();
    beside.run("CREATE TABLE people AS SELECT 1 AS id, 'Ann' AS name").await.unwrap();
    let groups = vec![group("hash", "hash:{id}", "SELECT * FROM people WHERE id = $1", "hash")];
    let origin = shop::origin(database.config(), groups).await;
    assert_eq!(shown(load(&origin, "hash:1").await.unwrap().value), "id=1 name=Ann");
    for (change, expected) in [
        ("ALTER TABLE people RENAME name TO nick", "id=1 nick=Ann"),
        ("ALTER TABLE people ADD age int DEFAULT 30", "id=1 nick=Ann age=30"),
        ("ALTER TABLE people DROP nick", "id=1 age=30"),
    ] {
        beside.run(change).await.unwrap();
        assert_eq!(shown(load(&origin, "hash:1").await.unwrap().value), expected);
    }
    origin.close().await;
}

#[tokio::test]
async fn a_direct_connection_prepares_a_load_once_and_survives_its_loss() {
    let postgres = TestPostgres::start().await;
    let forget = "CREATE FUNCTION forget() RETURNS text LANGUAGE plpgsql AS \
                  'BEGIN EXECUTE ''DEALLOCATE ALL''; RETURN ''done''; END'";
    postgres.sql("postgres", forget).await;
    let runs = "SELECT sum(generic_plans + custom_plans) FROM pg_prepared_statements WHERE statement ~ 'custom_plans'";
    let groups = vec![group("runs", "runs", runs, "string"), group("forget", "forget", "SELECT forget()", "string")];
    let origin = shop::origin(OriginConfig { max_connections: 1, ..shop::long_timeout(&postgres) }, groups).await;
    for runs in ["1", "2", "3"] {
        assert_eq!(text(&origin, "runs").await.as_deref(), Some(runs));
    }
    assert_eq!(text(&origin, "forget").await.as_deref(), Some("done"));
    assert_eq!(text(&origin, "runs").await, None, "the session prepares no load any more");
    origin.close().await;
}

#[tokio::test]
async fn a_column_that_becomes_json_is_the_document_at_once() {
    let postgres = shop::postgres().await;
    let groups = vec![group("line", "line:{author}", "SELECT line FROM notes WHERE author = $1", "json")];
    let origin = shop::origin(shop::long_timeout(&postgres), groups).await;
    assert_eq!(text(&origin, "line:bob").await.as_deref(), Some(r#"{"line":1}"#));
    postgres.sql("postgres", "ALTER TABLE notes ALTER line TYPE jsonb USING jsonb_build_array(line)").await;
    assert_eq!(text(&origin, "line:bob").await.as_deref(), Some("[1]"));
    postgres.sql("postgres", "ALTER TABLE notes ALTER line TYPE text").await;
    assert_eq!(text(&origin, "line:bob").await.as_deref(), Some(r#"{"line":"[1]"}"#));
    origin.close().await;
}

#[tokio::test]
async fn a_key_of_a_new_type_finds_its_row_at_once() {
    let postgres = TestPostgres::start().await;
    for (before, after, key) in [
        ("int", "bigint", "3000000000"),
        ("int", "numeric", "1.5"),
        ("int", "text", "abc"),
        ("int", "text", "2"),
        ("float4", "float8", "0.1"),
        ("text", "char(5)", "ab "),
    ] {
        let origin = items(&postgres, before, "text").await;
        assert_eq!(text(&origin, format!("item:{key}")).await, None);
        let change = format!("ALTER TABLE items ALTER id TYPE {after}; INSERT INTO items VALUES ('{key}', 'new')");
        postgres.sql("postgres", &change).await;
        assert_eq!(text(&origin, format!("item:{key}")).await.as_deref(), Some("new"), "{before} to {after}");
        origin.close().await;
    }
}

#[tokio::test]
async fn a_write_has_the_new_types_at_once() {
    let postgres = TestPostgres::start().await;
    for (before, change, key, value) in [
        ("int", "ALTER id TYPE bigint", "3000000000", "1"),
        ("int", "ALTER v TYPE bigint", "1", "3000000000"),
        ("int", "ALTER v TYPE text", "1", "007"),
        ("float4", "ALTER v TYPE float8", "1", "0.123456789012"),
        ("text", "ALTER v TYPE inet USING NULL", "1", "10.0.0.1"),
    ] {
        for writes in [1, 2] {
            let origin = items(&postgres, "int", before).await;
            postgres.sql("postgres", &format!("ALTER TABLE items {change}")).await;
            let written = write_all(&origin, vec![(format!("item:{key}"), Some(value.to_owned())); writes]).await;
            assert!(written.iter().all(Result::is_ok), "{change}: {written:?}");
            assert_eq!(text(&origin, format!("item:{key}")).await.as_deref(), Some(value), "{change}");
            origin.close().await;
        }
    }
}

/// The old type gives no error and no absent key here, only a wrong number.
#[tokio::test]
async fn a_count_follows_the_new_type_of_its_key_with_and_without_a_pooler() {
    let postgres = TestPostgres::start().await;
    let pooler = TestPgBouncer::start(&postgres, PoolMode::Transaction).await;
    for url in [postgres.url("postgres"), pooler.url("postgres")] {
        for keys in [&["n:ab "][..], &["n:ab ", "n:other"]] {
            postgres.sql("postgres", "DROP TABLE IF EXISTS words; CREATE TABLE words AS SELECT 'ab' AS word").await;
            let count = group("n", "n:{word}", "SELECT count(*) FROM words WHERE word = $1", "string");
            let origin = shop::origin(shop::long_timeout_at(&url), vec![count]).await;
            for (change, expected) in
                [("SELECT", "0"), ("ANALYZE words", "0"), ("ALTER TABLE words ALTER word TYPE char(5)", "1")]
            {
                postgres.sql("postgres", change).await;
                assert_eq!(shown(values(load_together(&origin, keys).await).remove(0)), expected, "{change} at {url}");
            }
            assert_eq!(origin.status().groups[0].queries, 4, "only the new type makes a load run twice");
            origin.close().await;
        }
    }
}

#[tokio::test]
async fn a_write_has_a_new_type_with_the_old_name_at_once() {
    let postgres = TestPostgres::start().await;
    postgres.sql("postgres", "CREATE TYPE state AS ENUM ('1')").await;
    let origin = items(&postgres, "int", "state").await;
    for (label, last_step) in [("2", "DROP TYPE old"), ("3", "SELECT")] {
        let migration = format!(
            "ALTER TYPE state RENAME TO old; CREATE TYPE state AS ENUM ('1', '2', '3');
             ALTER TABLE items ALTER v TYPE state USING v::text::state; {last_step}"
        );
        postgres.sql("postgres", &migration).await;
        save(&origin, "item:1", whole(label)).await.unwrap();
        assert_eq!(text(&origin, "item:1").await.as_deref(), Some(label));
    }
    origin.close().await;
}

/// Neither change touches the table that is written.
#[tokio::test]
async fn a_write_has_the_new_types_of_another_table_and_of_a_function_at_once() {
    let postgres = TestPostgres::start().await;
    let function = |of| format!("CREATE FUNCTION shown({of}) RETURNS text LANGUAGE sql AS 'SELECT $1::text'");
    for (value, change) in [
        ("(SELECT coalesce(n, $2) FROM other)", "ALTER TABLE other ALTER n TYPE float8".to_owned()),
        ("shown($2)", format!("DROP FUNCTION shown; {}", function("float8"))),
    ] {
        let tables =
            "DROP SCHEMA public CASCADE; CREATE SCHEMA public; CREATE TABLE items (id int PRIMARY KEY, v text);
                      CREATE TABLE other AS SELECT NULL::float4 AS n";
        postgres.sql("postgres", &format!("{tables}; {}", function("float4"))).await;
        let group = ITEMS.replace("VALUES ($1, $2)", &format!("VALUES ($1, {value})"));
        let origin = shop::origin(shop::long_timeout(&postgres), groups(&group)).await;
        save(&origin, "item:1", whole("1")).await.unwrap();
        postgres.sql("postgres", &change).await;
        save(&origin, "item:1", whole("0.123456789012")).await.unwrap();
        assert_eq!(text(&origin, "item:1").await.as_deref(), Some("0.123456789012"), "{value}");
        origin.close().await;
    }
}

/// Such a statement cannot be a part of the guard's WITH.
#[tokio::test]
async fn a_write_with_a_with_of_its_own_has_the_new_types_at_once() {
    let postgres = TestPostgres::start().await;
    postgres.sql("postgres", "CREATE TABLE items (id int PRIMARY KEY, v int); CREATE TABLE log (id int)").await;
    let logging = ITEMS.replace("INSERT INTO items", "WITH noted AS (INSERT INTO log VALUES ($1)) INSERT INTO items");
    let origin = shop::origin(shop::long_timeout(&postgres), groups(&logging)).await;
    save(&origin, "item:1", whole("1")).await.unwrap();
    postgres.sql("postgres", "ALTER TABLE items ALTER v TYPE text").await;
    save(&origin, "item:1", whole("007")).await.unwrap();
    assert_eq!(text(&origin, "item:1").await.as_deref(), Some("007"));
    origin.close().await;
}
