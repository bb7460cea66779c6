//! Keys with a JSON array of parameters, and `as = "rows"`.

use forebay_redis_tests::reply::Reply;

use super::{Store, get, group};
use crate::postgres::check::check;

const SCHEMA: &str = r#"
    CREATE EXTENSION citext;
    CREATE TYPE mood AS ENUM ('sad', 'glad');
    CREATE TABLE t (id bigint PRIMARY KEY, s varchar(9), c citext, b bool, d date, u uuid, x bytea, m mood, j jsonb, v int);
    INSERT INTO t VALUES
        (1, 'a:é<"', 'Ann', true, '2025-01-02', '123e4567-e89b-12d3-a456-426614174abc', '\x3007', 'glad', '{"k": [1]}', 0),
        (2, '', 'Bob', false, '2025-01-03', NULL, '\x', 'sad', '{}', 0), (3, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 0);
    CREATE TABLE links (id int PRIMARY KEY, t_id bigint REFERENCES t, owner int UNIQUE);
    INSERT INTO links VALUES (1, 1, 11), (2, 2, 12);
"#;

/// A condition, the row that changes, the arrays whose values change, and those that must stay
/// cached.
const CASES: [(&str, u8, &str, &str); 22] = [
    ("id = $1", 1, r#"[1]|[ 1 ]|["1"]|["001"]"#, "[2]|[null]|[9007199254740993]"),
    ("s = $1", 1, r#"["a:é<\""]|["a:\u00e9<\""]|["a:é\u003c\""]"#, r#"[""]|[null]"#),
    ("s = $1", 2, r#"[""]"#, r#"["null"]|[null]"#),
    ("b = $1", 1, r#"[true]|["True"]|["t"]|[1]"#, "[false]|[0]"),
    ("d = $1", 1, r#"["2025-01-02"]|["2025-01-02T00:00:00.000Z"]|["2025-01-02 23:00:00-08:00"]"#, r#"["2025-01-03"]"#),
    ("u = $1", 1, r#"["123E4567-E89B-12D3-A456-426614174ABC"]|["123e4567e89b12d3a456426614174abc"]"#, "[null]"),
    ("x = $1", 1, r#"["\\x3007"]"#, r#"["\\x"]"#),
    ("c = $1", 1, r#"["ann"]|["\u0041NN"]"#, r#"["bob"]|[null]"#),
    ("upper(s) = upper($1)", 1, r#"["a:é<\""]|["A:é<\""]"#, r#"["b"]"#),
    ("$1::mood IS NULL OR m = $1", 1, r#"["glad"]|[null]"#, r#"["sad"]"#),
    ("$1::bigint IS NULL OR id = $1", 1, "[1]|[null]", "[2]"),
    ("nullif($1, 0) IS NULL OR id = $1", 1, "[1]|[0]|[null]", "[2]"),
    ("CASE WHEN $1 > 0 THEN id = $1 ELSE true END", 1, "[1]|[-5]|[null]", "[2]"),
    ("CASE WHEN $1 THEN id = 2 ELSE id = $2 END", 1, "[false,1]|[null, 1]", "[false,2]|[true,1]"),
    ("s IS NOT DISTINCT FROM $1", 3, "[null]", r#"[""]"#),
    ("id = ANY($1)", 1, r#"[[1,2]]|[[3, "01", null]]|["{1}"]"#, "[[2,3]]|[[]]|[null]"),
    ("s = ANY($1)", 1, r#"[["x,\\", "a:é<\""]]"#, r#"[["", "NULL"]]"#),
    ("m = ANY($1)", 1, r#"[["glad"]]"#, r#"[["sad"]]"#),
    ("$1::bigint[] IS NULL OR id = ANY($1)", 1, "[[1]]|[null]", "[[2]]"),
    ("j @> $1 AND id = $2", 1, r#"[{"k": [1]}, 1]|["{}",1]"#, "[{},2]"),
    ("b = $1 AND id IN (SELECT t_id FROM links WHERE owner = $2)", 1, "[true,11]", "[true,12]"),
    ("id IN ($1,$2,$3,$4,$5,$6,$7,$8,$9,$10)", 1, "[0,0,0,0,0,0,0,0,0,1]", "[2,2,2,2,2,2,2,2,2,3]"),
];

fn selecting(name: &str, sql: &str) -> String {
    let names = Vec::from_iter((1..=10).filter(|n| sql.contains(&format!("${n}"))).map(|n| format!("p{n}")));
    group(&format!("{name}:{{[{}]}}", names.join(", ")), sql, "rows")
}

#[test]
fn each_spelling_is_cached_until_its_own_rows_change() {
    for feed in ["wal", "notify"] {
        let groups = CASES.iter().enumerate().map(|(number, (condition, ..))| {
            selecting(&format!("g{number}"), &format!("SELECT sum(v) FROM t WHERE {condition}"))
                + &format!("feed = '{feed}'\n")
        });
        let mut store = Store::on(SCHEMA, &String::from_iter(groups), &[]);
        for (number, (condition, row, changing, staying)) in CASES.into_iter().enumerate() {
            let keys =
                Vec::from_iter(changing.split('|').chain(staying.split('|')).map(|it| format!("g{number}:{it}")));
            let (changed, update) = (changing.split('|').count(), format!("UPDATE t SET v = v + 1 WHERE id = {row}"));
            assert_eq!(store.effect(&keys, &update), (changed, changed as u64), "{feed}: {condition}");
            let (loads, batched) = (store.figure("loads"), Vec::from_iter(keys.iter().map(|key| get(&mut store, key))));
            assert_eq!(store.figure("loads"), loads, "{feed}: {condition}");
            // With a space, these are new keys, and each is loaded alone.
            assert_eq!(
                Vec::from_iter(keys.iter().map(|key| get(&mut store, &format!("{key} ")))),
                batched,
                "{condition}"
            );
        }
    }
}

#[test]
fn rows_have_the_texts_of_postgres_and_a_wrong_array_is_an_error() {
    let sql = "SELECT t.id, l.id, s, s, b, x, NULL, $3::numeric FROM t JOIN links l ON t_id = t.id WHERE t.id = $1 AND m = $2";
    let mut store =
        Store::on(SCHEMA, &(selecting("r", sql) + &selecting("x", "SELECT j -> $2 FROM t WHERE x = $1")), &[]);
    let row = r#"[["1","1","a:é<\"","a:é<\"","t","\\x3007",null,"123456789012345678.90"]]"#;
    assert_eq!(get(&mut store, r#"r:[1,"glad",123456789012345678.90]"#), Reply::bulk(row));
    assert_eq!(get(&mut store, r#"r:[9,"glad",1]"#), Reply::bulk("[]"));
    for (key, words) in [
        ("r:[1]", "has the length 1, but `r:{[p1, p2, p3]}` needs 3"),
        ("r:[1,'glad',1]", "not valid JSON"),
        (r#"r:["one","glad",1]"#, "`p1`, is no value of the type bigint"),
        (r#"r:[[1],"glad",1]"#, "`p1`, is no value"),
        (r#"r:[1,"\u0000",1]"#, "`p2`, is no value"),
        (r#"r:[1,"gald",1]"#, "invalid input value for enum"),
        (r#"x:["MAc=","k"]"#, "hexadecimal"),
        ("x:[null,0]", "cast $2 to its type"),
    ] {
        let reply = get(&mut store, key);
        assert!(reply.is_error("ORIGINERR") && reply.words().contains(words), "{key}: {reply}");
    }
    for (groups, words) in [
        (selecting("r", sql).replace("'rows'", "'json'"), "called \"id\", \"s\"\n  hint: write as = \"rows\""),
        (selecting("r", sql).replace("'auto'", "['t(id, m, *)']"), "columns cannot name a key with an array"),
        (selecting("r", sql) + "preload = 'SELECT 1'", "does not work with a key that has an array"),
        (group("r:{a}:{[b]}", sql, "rows"), "an array must be the last part of the pattern, and its only capture"),
    ] {
        let checked = check(&store.database.url(), &groups);
        assert!(!checked.is_right && checked.complaints.contains(words), "{}", checked.complaints);
    }
}
