//! Values are the texts that psql prints, and keys may be any text that Postgres prints.

use forebay_origin::{OriginConfig, Value};
use forebay_test_postgres::{PoolMode, TestPgBouncer};

use crate::many::{values, with_many};
use crate::shop::{self, fields, group, load, load_together, text};
use crate::writes::{groups, save, whole, write_all};

/// A value of each common type, except `boolean` and `bytea`.
const SAMPLES: [(&str, &str); 44] = [
    ("inet", "10.0.0.1"),
    ("inet", "::1/64"),
    ("cidr", "10.0.0.0/8"),
    ("macaddr", "08-00-2B-01-02-03"),
    ("char(5)", "ab"),
    ("\"char\"", "x"),
    ("varchar(5)", "ab "),
    ("name", "pg"),
    ("text", "é\\\"'"),
    ("xml", "<?xml version=\"1.0\"?><a>1</a>"),
    ("xml", "<a>1</a>"),
    ("int2", "-3"),
    ("oid", "7"),
    ("numeric(10,2)", "7.5"),
    ("numeric", "NaN"),
    ("float4", "0.1"),
    ("float8", "1e-300"),
    ("money", "12.5"),
    ("date", "0044-03-15 BC"),
    ("time", "12:00"),
    ("timetz", "12:00+02"),
    ("timestamp", "infinity"),
    ("timestamptz", "2024-01-01 00:00+02"),
    ("interval", "1 year 90 minutes"),
    ("uuid", "123E4567E89B12D3A456426614174000"),
    ("json", " {\"b\":1,  \"a\":null} "),
    ("jsonb", "{\"b\":1,  \"a\":null}"),
    ("jsonpath", "$.a[*]"),
    ("bit(3)", "101"),
    ("varbit", "1"),
    ("point", "1,2"),
    ("tsvector", "b a"),
    ("tsquery", "a&b"),
    ("pg_lsn", "0/10"),
    ("regclass", "products"),
    ("int[]", "{1,NULL}"),
    ("boolean[]", "{true}"),
    ("char(3)[]", "{a}"),
    ("int4range", "[1,3]"),
    ("int4multirange", "{[1,3],[7,9)}"),
    ("tstzmultirange[]", "{\"{}\"}"),
    ("mood", "so so"),
    ("notes", "(ann,1)"),
    ("address", "10.0.0.2"),
];

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

#[tokio::test]
async fn columns_of_all_common_types_have_the_text_that_psql_prints() {
    let postgres = shop::postgres().await;
    let columns = SAMPLES.iter().zip(0..).map(|((of, text), at)| format!("{}::{of} AS c{at}", literal(text)));
    let columns = columns.collect::<Vec<_>>().join(", ");
    let table = "SELECT id, {} FROM generate_series(1, 2) id".replace("{}", &columns);
    postgres.sql("postgres", &format!("CREATE DOMAIN address AS inet; CREATE TABLE samples AS {table}")).await;
    let all = "SELECT * FROM samples WHERE id = $1";
    let mut groups = vec![group("hash", "hash:{id}", all, "hash"), group("json", "json:{id}", all, "json")];
    for at in 0..SAMPLES.len() {
        let load = format!("SELECT c{at} FROM samples WHERE id = $1");
        let shape = ["string", "list"][at % 2];
        groups.push(group(&format!("c{at}"), &format!("c{at}:{{id}}"), &load, shape));
    }
    assert_eq!(forebay_advisor::check(shop::long_timeout(&postgres), groups.clone()).await, []);
    let origin = shop::origin(shop::long_timeout(&postgres), groups).await;
    let printed = postgres.sql("postgres", &all.replace("$1", "1")).await;
    let hash: Vec<String> = fields(&origin, "hash:1").await.into_iter().map(|(_, value)| value).collect();
    assert_eq!(hash, printed.split('|').collect::<Vec<_>>());
    for (at, printed) in printed.split('|').skip(1).enumerate() {
        let printed = printed.to_owned().into();
        let expected = if at % 2 == 0 { Value::String(printed) } else { Value::List(vec![printed]) };
        assert_eq!(load(&origin, format!("c{at}:1")).await.unwrap().value, Some(expected), "{:?}", SAMPLES[at]);
    }
    let object = postgres.sql("postgres", "SELECT row_to_json(samples) FROM samples WHERE id = 1").await;
    assert_eq!(text(&origin, "json:1").await, Some(object));
    for key in ["hash:1", "json:1"] {
        let together = values(load_together(&origin, &[key, &key.replace('1', "2")]).await);
        assert_eq!(together[0], load(&origin, key).await.unwrap().value);
    }
    origin.close().await;
}

#[tokio::test]
async fn a_json_null_is_a_document_and_an_sql_null_is_absent() {
    let postgres = shop::postgres().await;
    postgres.sql("postgres", "UPDATE products SET doc = 'null' WHERE id = 2").await;
    let groups = vec![group("doc", "doc:{id}", "SELECT doc FROM products WHERE id = $1", "json")];
    let origin = shop::origin(shop::long_timeout(&postgres), groups).await;
    let expected = [None, Some(Value::String("null".into()))];
    assert_eq!(values(load_together(&origin, &["doc:1", "doc:2"]).await), expected);
    assert_eq!(values(vec![load(&origin, "doc:1").await, load(&origin, "doc:2").await]), expected);
    origin.close().await;
}

#[tokio::test]
async fn keys_with_special_numbers_and_times_find_their_rows() {
    let postgres = shop::postgres().await;
    let numbers = ["NaN", "Infinity", "-Infinity"];
    let cases: [(&str, &[&str]); 7] = [
        ("float4", &numbers),
        ("float8", &numbers),
        ("float8", &["5e-324", "-0"]),
        ("numeric", &numbers),
        ("date", &["infinity", "-infinity", "0005-02-29 BC", "4713-01-01 BC", "5874897-12-31"]),
        ("timestamp", &["infinity", "0044-03-15 12:00:00 BC", "294276-12-31 23:59:59.999999"]),
        ("timestamptz", &["-infinity", "1880-01-01 00:53:28+00:53:28", "0044-03-15 12:00:00+00 BC"]),
    ];
    let mut groups = Vec::new();
    for (at, (of, keys)) in cases.iter().enumerate() {
        let rows = format!("SELECT k::{of} AS id, k FROM unnest('{{{}}}'::text[]) k", keys.join(","));
        postgres.sql("postgres", &format!("CREATE TABLE t{at} AS {rows}")).await;
        let load = format!("SELECT k FROM t{at} WHERE id = $1");
        groups.push(group(&format!("t{at}"), &format!("t{at}:{{id*}}"), &load, "string"));
    }
    let origin = shop::origin(shop::long_timeout(&postgres), groups).await;
    for (at, (_, keys)) in cases.iter().enumerate() {
        for key in *keys {
            assert_eq!(text(&origin, format!("t{at}:{key}")).await.as_deref(), Some(*key));
        }
    }
    origin.close().await;
}

#[tokio::test]
async fn load_many_finds_a_row_for_each_spelling_that_load_accepts() {
    let postgres = shop::postgres().await;
    let table = "CREATE EXTENSION citext; CREATE TABLE people (mail citext PRIMARY KEY, name text); \
                 INSERT INTO people VALUES ('Ann@x.org', 'Ann'), ('bob@x.org', 'Bob')";
    postgres.sql("postgres", table).await;
    let conditions = [
        ("citext", "mail = $1::text::citext", "mail = ANY($1::text[]::citext[])"),
        ("lower", "lower(mail::text) = lower($1)", "lower(mail::text) IN (SELECT lower(unnest($1::text[])))"),
    ];
    let groups = conditions.map(|(name, one, many)| {
        let one = group(name, &format!("{name}:{{mail}}"), &format!("SELECT name FROM people WHERE {one}"), "string");
        with_many(one, &format!("SELECT mail, name FROM people WHERE {many}"))
    });
    let origin = shop::origin(shop::long_timeout(&postgres), groups.into()).await;
    for (name, ..) in conditions {
        let keys = ["ann@x.org", "bob@x.org", "BOB@x.org", "eva@x.org"].map(|mail| format!("{name}:{mail}"));
        let loaded = values(load_together(&origin, &keys.each_ref().map(String::as_str)).await);
        let expected = [Some("Ann"), Some("Bob"), Some("Bob"), None];
        assert_eq!(loaded, expected.map(|name| name.map(|name| Value::String(name.into()))), "{name}");
    }
    origin.close().await;
}

#[tokio::test]
async fn quotes_and_backslashes_are_only_data_with_any_settings_and_through_a_pooler() {
    let postgres = shop::postgres().await;
    let file = r#"
        [[group]]
        name = "pair"
        key = "pair:{k*}"
        load = "SELECT v FROM pairs WHERE k = $1"
        as = "string"
        write = "around"
        save = "INSERT INTO pairs VALUES ($1, $2) ON CONFLICT (k) DO UPDATE SET v = excluded.v"
    "#;
    let texts = ["'", "\\", "\\'; DROP TABLE pairs; --", "\",\"", "NULL", "{}", " a ", "$1", "$$", "\\x41", "é\n"];
    let keys = texts.map(|text| format!("pair:{text}"));
    postgres.sql("postgres", "CREATE TABLE pairs (k text PRIMARY KEY, v bytea)").await;
    let pooler = TestPgBouncer::start(&postgres, PoolMode::Statement).await;
    let (direct, pooled) = (postgres.url("postgres"), pooler.url("postgres"));
    for (strings, bytea, url) in [("on", "hex", &direct), ("off", "escape", &direct), ("off", "escape", &pooled)] {
        let set = "ALTER DATABASE postgres SET";
        let settings = format!("{set} standard_conforming_strings = {strings}; {set} bytea_output = {bytea}");
        postgres.sql("postgres", &format!("TRUNCATE pairs; {settings}")).await;
        let origin =
            shop::origin(OriginConfig { url: url.clone(), ..shop::long_timeout(&postgres) }, groups(file)).await;
        let batch =
            write_all(&origin, keys.iter().zip(texts).map(|(key, text)| (key.clone(), Some(text.into())))).await;
        assert!(batch.iter().all(Result::is_ok), "{batch:?}");
        let together = values(load_together(&origin, &keys.each_ref().map(String::as_str)).await);
        assert_eq!(together, texts.map(|text| Some(Value::String(text.into()))));
        for key in &keys {
            save(&origin, key, whole(key.clone())).await.unwrap();
            assert_eq!(text(&origin, key).await.as_ref(), Some(key));
        }
        assert_eq!(postgres.sql("postgres", "SELECT count(*) FROM pairs").await, texts.len().to_string());
        origin.close().await;
    }
}
