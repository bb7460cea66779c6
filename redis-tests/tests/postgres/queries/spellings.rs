//! Whatever Postgres accepts for a parameter finds the row, and is never old.

use forebay_redis_tests::reply::Reply;

use super::{Store, get, group};

const SCHEMA: &str = "
    CREATE TYPE mood AS ENUM ('sad', 'glad');
    CREATE TABLE t (id int PRIMARY KEY, b bool, d date, ts timestamp, tz timestamptz, n numeric, f float8, u uuid, m mood, v int);
    INSERT INTO t VALUES (1000, true, '2025-01-02', '2025-01-02', '2025-01-02', 1000, 0.5, '123e4567-e89b-12d3-a456-426614174abc', 'glad', 0);
";

/// Conditions, each with texts that Postgres may accept.
const CASES: [(&str, &str); 8] = [
    ("id = $1", "1000|+1000|\t1000|1_000|0x3E8|1e3|1__0"),
    ("b = $1", "true|True|t|1|YES| on |o|2"),
    ("d = $1", "2025-01-02|20250102|2025-1-2|Jan 2, 2025|2025-01-02T10:00:00.000Z|2025-02-30|2025-1-99|latest"),
    ("ts = $1", "2025-01-02|2025-01-02T00:00:00.000Z|2025-01-02T00:00|2025-01-01 24:00:00|2025-01-02 25:00:00"),
    ("tz >= $1", "2025-01-02|2025-01-01T00:00:00.123456789+0100|2025-01-01 00:00 Europe/Paris|epoch|-Infinity"),
    ("n = $1", "1E+3|1000.|+1000.00|1e99999999999|1e"),
    ("f <= $1", ".5|5E-1|inf|1e999"),
    ("u = $1", "123e-4567-e89b-12d3-a456-4266-1417-4abc|1-23e4567e89b12d3a456426614174abc"),
];

fn both(name: &str, condition: &str, shape: &str) -> String {
    let sql = format!("SELECT v FROM t WHERE {condition}");
    group(&format!("{name}:{{x*}}"), &sql, shape) + &group(&format!("a{name}:{{[x]}}"), &sql, shape)
}

#[test]
fn a_key_finds_its_row_if_postgres_does() {
    let groups =
        CASES.iter().enumerate().map(|(number, (condition, _))| both(&format!("g{number}"), condition, "string"));
    let mut store = Store::on(SCHEMA, &String::from_iter(groups), &[]);
    let mut keys = Vec::new();
    for (number, (condition, texts)) in CASES.into_iter().enumerate() {
        for text in texts.split('|') {
            let sql = format!("SELECT v FROM t WHERE {}", condition.replace("$1", &format!("'{text}'")));
            let (plain, array) = (format!("g{number}:{text}"), format!("ag{number}:[{text:?}]"));
            if store.database.try_sql(&sql).is_ok() {
                keys.extend([plain, array]);
            } else {
                assert_eq!(get(&mut store, &plain), Reply::NilBulk, "{plain}");
                assert!(get(&mut store, &array).is_error("ORIGINERR"), "{array}");
            }
        }
    }
    for value in ["0", "1"] {
        store.commit(&format!("UPDATE t SET v = {value}"));
        for key in &keys {
            assert_eq!(get(&mut store, key), Reply::bulk(value), "{key}");
        }
    }
}

#[test]
fn a_relative_time_is_never_cached_and_can_still_be_a_key_of_the_application() {
    let groups = [
        ("g", "tz < $1"),
        ("cast", "d < $1::text::date"),
        ("call", "d < date(trim($1))"),
        ("text", "$1 <> d::date::text"),
    ]
    .map(|(name, it)| both(name, it, "string"))
    .concat();
    let mut store = Store::on(SCHEMA, &groups, &[]);
    for key in ["g:now", "g:Today 10:00", r#"ag:["now"]"#, "cast:today", "call:today", r#"acast:["tomorrow"]"#] {
        assert_eq!(get(&mut store, key), Reply::bulk("0"), "{key}");
    }
    assert_eq!(store.client.command("DBSIZE"), Reply::Integer(0));
    assert_eq!((store.get("text:buy-now"), store.client.command("DBSIZE")), (Reply::bulk("0"), Reply::Integer(1)));
    store.commit("UPDATE t SET v = 100");
    assert_eq!(store.client.command("INCRBY g:today 5"), Reply::Integer(5));
    store.commit("TRUNCATE t");
    assert_eq!(store.get("g:today"), Reply::bulk("5"));
    store.database.stop();
    assert!(store.get("g:now").is_error("ORIGINDOWN"), "a row may exist");
    assert_eq!(store.get("g:latest"), Reply::NilBulk);
}

#[test]
fn a_misspelt_label_switches_no_filter_off() {
    let groups = ["string", "json_array"].map(|shape| both(shape, "$1::mood IS NULL OR m = $1", shape)).concat();
    let mut store = Store::on(SCHEMA, &groups, &[]);
    for (shape, value) in [("string", "0"), ("json_array", r#"[{"v":0}]"#)] {
        assert_eq!(store.get(&format!("{shape}:gald")), Reply::NilBulk);
        let batch = store.client.command(&format!("MGET {shape}:mad {shape}:glad {shape}:bad"));
        assert_eq!(batch.items(), Some(&[Reply::NilBulk, Reply::bulk(value), Reply::NilBulk][..]));
    }
    store.commit("ALTER TYPE mood ADD VALUE 'mad'");
    store.commit("UPDATE t SET m = 'mad'");
    assert_eq!(store.get("string:mad"), Reply::bulk("0"));
}
