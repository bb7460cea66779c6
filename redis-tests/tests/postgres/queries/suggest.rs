//! `forebay groups suggest --workload` and `--sql`.

use std::collections::BTreeSet;

use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::forebay_command;

use super::{Store, get};
use crate::postgres::check::check;

const SCHEMA: &str = "
    CREATE TABLE items (id bigint PRIMARY KEY, name text, day date, \"it's\n[[group]]\" int);
    INSERT INTO items VALUES (1, 'one', '2025-01-02', 7);
    CREATE TABLE secrets (id int PRIMARY KEY); ALTER TABLE secrets ENABLE ROW LEVEL SECURITY;
    CREATE TABLE orders (id int PRIMARY KEY); CREATE SCHEMA tenant; CREATE TABLE tenant.orders (LIKE orders);
    CREATE TABLE visits (id int PRIMARY KEY, expires timestamptz);
    CREATE SEQUENCE calls; CREATE ROLE other LOGIN;
";

/// The objects and the counter that `suggest` must leave as they are.
const STATE: &str = "SELECT last_value, (SELECT string_agg(concat(oid, relreplident, relhastriggers), '' ORDER BY oid) FROM pg_class), \
    (SELECT count(*) FROM pg_publication), (SELECT count(*) FROM pg_replication_slots) FROM calls";

/// The printed file, or else all output.
fn suggest(url: &str, args: &[&str]) -> Result<String, String> {
    let done = forebay_command().args(["groups", "suggest", "--origin", url]).args(args).output().expect("it runs");
    let [file, errors] = [done.stdout, done.stderr].map(|bytes| String::from_utf8(bytes).expect("text"));
    if done.status.success() { Ok(file) } else { Err(file + &errors) }
}

#[test]
fn the_workload_becomes_groups_and_each_other_statement_gets_a_reason() {
    let database = Database::start(SCHEMA);
    let url = database.url();
    let reads = [
        "SELECT name FROM items WHERE id IN (1, 2, 3) LIMIT 21",
        "SELECT count(1), sum(CASE WHEN name = 'a' THEN 1 ELSE 0 END), sum(CASE WHEN id > 1 THEN 2 END) FROM items",
        "SELECT json_build_object('name', name) FROM items WHERE day + interval '1 day' > date '2025-01-01' AND day + 1 > day",
    ];
    let others = [
        ("SELECT day FROM items FOR UPDATE", "it locks rows"),
        ("UPDATE items SET name = name", "it writes"),
        ("ALTER ROLE other PASSWORD 'hunter2'", "it writes"),
        ("WITH gone AS (DELETE FROM items WHERE false RETURNING id) SELECT * FROM gone", "it writes"),
        ("SELECT nextval('calls') FROM items", "nextval()"),
        ("SELECT now(), id FROM items", "now()"),
        ("SELECT current_user FROM items", "the current role"),
        ("SELECT current_setting('app.tenant', true) FROM items", "current_setting()"),
        ("SELECT * FROM secrets", "row-level security"),
        ("SELECT * FROM orders", "search_path"),
        ("SELECT id FROM visits WHERE expires >= '2025-01-01'", "if it is the clock"),
    ];
    database.reset_statistics();
    database
        .sql(&String::from_iter(reads.into_iter().chain(others.map(|it| it.0)).map(|sql| format!("{sql}; {sql};"))));
    let (before, file) = (database.sql(STATE), suggest(&url, &["--workload"]).expect("a file"));
    assert_eq!(database.sql(STATE), before);
    let together = |file: &str| file.lines().find(|line| line.ends_with("together")).map(str::to_owned);
    assert_eq!(together(&suggest(&url, &["--workload"]).expect("a file")), together(&file), "a run changes no share");
    for (sql, reason) in others {
        let start = sql.split(['\'', '=']).next().expect("a start").split(' ').take(3).collect::<Vec<_>>().join(" ");
        assert!(file.split("# Left out").skip(1).any(|it| it.contains(reason) && it.contains(&start)), "{sql}: {file}");
    }
    for words in ["these may be constants", "% of the database's time, 2 calls", "(estimate): public.items"] {
        assert!(file.contains(words), "{words}: {file}");
    }
    let file = file.replace("#? ", "");
    assert!(!file.contains("hunter2") && check(&url, &file).is_right, "{file}");

    let mut store = Store::at(database, &url, &file, &[]);
    let examples =
        Vec::from_iter(file.lines().filter_map(|line| line.strip_prefix("# Example: GET '")?.strip_suffix('\'')));
    assert_eq!(examples.len(), reads.len(), "{file}");
    for key in examples.repeat(2) {
        assert!(get(&mut store, key).words().starts_with('['), "{key}");
        store.commit("UPDATE items SET name = name || 's', day = day + 1");
    }
    let names = |file: &str| {
        BTreeSet::from_iter(file.replace("#? ", "").lines().filter(|it| it.starts_with("name =")).map(str::to_owned))
    };
    assert_eq!(names(&suggest(&url, &["--workload"]).expect("a file")), names(&file), "Forebay's own are skipped");
    assert_eq!(names(&suggest(&url, &["--workload", "--top", "1"]).expect("a file")).len(), 1);

    let refusal = |url: &str| suggest(url, &["--workload"]).expect_err("no groups");
    assert!(refusal(&url.replace("postgres@", "other@")).contains("pg_read_all_stats"));
    store.database.sql("DROP EXTENSION pg_stat_statements");
    assert!(refusal(&url).contains("CREATE EXTENSION pg_stat_statements"));
}

#[test]
fn a_group_with_a_possible_constant_is_off_until_its_user_decides() {
    let database = Database::start(
        "CREATE TABLE kinds (kind int PRIMARY KEY); INSERT INTO kinds VALUES (0), (1);
         CREATE TABLE posts (id int PRIMARY KEY, status text, kind int REFERENCES kinds, body text);
         INSERT INTO posts SELECT n, CASE n WHEN 1 THEN 'draft' ELSE 'published' END, n % 2, 'post ' || n
             FROM generate_series(1, 200) n; ANALYZE",
    );
    let reads = [
        "SELECT body FROM posts WHERE status = 'published' AND id = 2",
        "SELECT count(*) FROM posts WHERE kind = 0",
        "SELECT left(body, 3) FROM posts WHERE id = 2",
        "SELECT max(body) FROM posts WHERE id <> 1",
        "SELECT kind FROM posts WHERE id = 2 LIMIT 21",
    ];
    database.reset_statistics();
    database.sql(&String::from_iter(reads.map(|sql| format!("{sql}; {sql};"))));
    let (url, file) = (database.url(), suggest(&database.url(), &["--workload"]).expect("a file"));
    let names = |prefix: &str| Vec::from_iter(file.lines().filter_map(|it| it.strip_prefix(prefix)?.strip_suffix('"')));
    let (on, off) = (names("name = \""), names("#? name = \""));
    assert_eq!((on.len(), off.len()), (1, 4), "{file}");
    for words in ["may be constants: $1 (status)\n", "Clients choose: $1 (id), $2 (limit)\n"] {
        assert!(file.contains(words), "{words}: {file}");
    }

    let by_status = off.iter().find(|name| name.contains("by_status")).expect("a group");
    let (draft, published) = (format!(r#"{by_status}:["draft",1]"#), format!("{by_status}:[null,2]"));
    let mut store = Store::at(database, &url, &file, &[]);
    assert_eq!(get(&mut store, &format!("{}:[3,1]", on[0])), Reply::bulk(r#"[["1"]]"#));
    assert_eq!(get(&mut store, &draft), Reply::NilBulk);
    let decided = store.server.process().directory().join("decided.toml");
    std::fs::write(&decided, file.replace("#? ", "").replace("status = $1", "status = 'published'")).expect("a file");
    store.server.administer(&["groups", "apply", &decided.to_string_lossy()]).expect("the groups are valid");
    assert_eq!(get(&mut store, &draft), Reply::bulk("[]"));
    assert_eq!(get(&mut store, &published), Reply::bulk(r#"[["post 2"]]"#));
}

#[test]
fn pasted_queries_stay_text_and_get_a_feed_that_works() {
    let database = Database::start_with(SCHEMA, &[("wal_level", "replica")]);
    let (url, pasted) = (database.url(), tempfile::NamedTempFile::new().expect("a file"));
    let sql = "\u{feff}-- name: odd\r\nSELECT \"it's\n[[group]]\", '''', '\\\"\"\"\nttl = 1' -- '''; ?\r\n\
        FROM items /* # */ WHERE id = ? AND \"it's\n[[group]]\" = ?;\n\
        -- name: optional\nSELECT name FROM items WHERE :id IS NULL OR id = :id;\n\
        -- name: listed\nSELECT name FROM items WHERE id IN %(ids)s AND name LIKE 'o%%';\n\
        SELECT \"no\n[[group]]\" FROM items";
    std::fs::write(&pasted, sql).expect("the file is written");
    let file = suggest(&url, &["--sql", &pasted.path().to_string_lossy()]).expect("a file");
    assert!(file.contains("does not exist") && check(&url, &file).is_right, "{file}");
    let mut store = Store::at(database, &url, &file, &[]);
    assert_eq!(get(&mut store, "odd:[1,7]"), Reply::bulk(r#"[["7","'","\\\"\"\"\nttl = 1"]]"#));
    for name in ["one", "other"] {
        store.commit(&format!("UPDATE items SET name = '{name}'"));
        for key in ["optional:[null]", "optional:[1]", "listed:[[1,2]]"] {
            assert_eq!(get(&mut store, key), Reply::bulk(&format!("[[{name:?}]]")), "{key}");
        }
    }
}
