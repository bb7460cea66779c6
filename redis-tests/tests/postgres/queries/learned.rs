//! `FOREBAY.QUERY`: a node learns the queries that clients repeat, and keeps their results fresh.

mod guards;
mod limits;
mod outages;
mod profiles;
mod roles;
mod safety;

use forebay_redis_tests::database::Database;
use forebay_redis_tests::http;
use forebay_redis_tests::learned::Answer;
use forebay_redis_tests::process::{eventually, loopback};

use crate::postgres::feeds::derived::Store;

pub(crate) const SCHEMA: &str = "
    CREATE TABLE users (id int PRIMARY KEY, name varchar(20), team int);
    CREATE TABLE teams (id int PRIMARY KEY, name text);
    INSERT INTO users VALUES (1, 'Ann', 1), (2, 'Bob', 1), (3, NULL, 2);
    INSERT INTO teams VALUES (1, 'red'), (2, 'blue');";

pub(crate) const NAME: &str = "SELECT name FROM users WHERE id = $1";
const TEAM: &str = "SELECT t.name FROM users u JOIN teams t ON t.id = u.team WHERE u.id = $1";
pub(crate) const ONE: &str = r#"["1"]"#;

fn start(more_schema: &str, args: &[&str]) -> Store {
    Store::on(&format!("{SCHEMA}{more_schema}"), "", &[&["--queries"], args].concat())
}

#[test]
fn a_repeated_query_is_cached_until_its_rows_change() {
    for (level, feed) in [("logical", "feed_wal"), ("replica", "feed_notify")] {
        let database = Database::start_with(SCHEMA, &[("wal_level", level), ("autovacuum", "off")]);
        let url = database.url();
        let mut store = Store::at(database, &url, "", &["--queries"]);
        assert!(matches!(store.client.query(NAME, ONE), Answer::Bypass { pause_ms: 0, .. }));
        let Answer::Rows { digest, columns, rows } = store.client.learn(&[(NAME, ONE), (TEAM, ONE)]).remove(0) else {
            panic!("{}", store.client.command("FOREBAY.QUERIES"))
        };
        let table = store.database.sql("SELECT 'users'::regclass::oid");
        assert_eq!((columns, &*rows), (format!(r#"[["name",{table},2,1043,-1,24]]"#), r#"[["Ann"]]"#));
        assert_eq!(store.client.info("forebay", feed).as_deref(), Some("following"));

        let read = |store: &mut Store| {
            let asked = [(&*digest, "1"), (&digest, "3"), (NAME, "4"), (TEAM, "1")];
            asked.map(|(sql, id)| store.client.await_rows(sql, &format!(r#"["{id}"]"#))).join(" ")
        };
        store.commit("SELECT pg_current_xact_id()");
        assert_eq!(read(&mut store), r#"[["Ann"]] [[null]] [] [["red"]]"#);
        let loads = store.figure("loads");
        store.commit("UPDATE users SET name = 'Bea' WHERE id = 2");
        read(&mut store);
        assert_eq!(store.figure("loads"), loads, "{feed}: a change of another row has removed an entry");
        store.commit(r#"INSERT INTO users VALUES (4, '"é"'); UPDATE teams SET name = 'pink' WHERE id = 1"#);
        assert_eq!(read(&mut store), r#"[["Ann"]] [[null]] [["\"é\""]] [["pink"]]"#, "{feed}");
    }
}

#[test]
fn lists_of_any_length_are_one_query_and_parameters_stay_values() {
    let mut store = start("", &[]);
    let among = |list: &str| format!("SELECT id FROM users WHERE name IN ({list}) ORDER BY id");
    assert_eq!(store.client.await_rows(&among("$1, $2"), r#"["Ann","Bob"]"#), r#"[["1"],["2"]]"#);
    for (list, names, rows) in [
        ("$1", r#"["Bob"]"#, r#"[["2"]]"#),
        ("$1, $2, $3", r#"["x",null,"Ann"]"#, r#"[["1"]]"#),
        ("$1", r#"["Ann\",\"Bob"]"#, "[]"),
        ("$1, $2", r#"["') OR true --","{Ann}"]"#, "[]"),
    ] {
        assert_eq!(store.client.query(&among(list), names).rows(), Some(rows), "{names}");
    }
    assert_eq!(store.client.command("FOREBAY.QUERIES").items().map(<[_]>::len), Some(1));
}

#[test]
fn a_migration_changes_the_columns_and_the_rows() {
    let (mut store, all) = (start("", &[]), "SELECT * FROM teams WHERE id = $1");
    assert_eq!(store.client.await_rows(all, ONE), r#"[["1","red"]]"#);
    store.commit("ALTER TABLE teams ADD size int DEFAULT 5");
    assert_eq!(store.client.await_rows(all, ONE), r#"[["1","red","5"]]"#);
    store.commit("ALTER TABLE teams RENAME name TO colour");
    let answer = store.client.learn(&[(all, ONE)]).remove(0);
    assert!(matches!(&answer, Answer::Rows { columns, .. } if columns.contains("colour")), "{answer:?}");

    // The query's trouble fails no barrier.
    store.commit("DROP TABLE teams");
    assert!(store.client.await_refusal(all, ONE).contains("teams"));
}

#[test]
fn a_bad_request_gets_an_error_that_says_what_is_wrong() {
    let mut store = start("", &[]);
    store.client.await_rows(NAME, ONE);
    for (parameters, words) in [("1", "JSON array"), ("[]", "needs 1"), (r#"["x"]"#, "ORIGINERR")] {
        let answer = store.client.query(NAME, parameters);
        assert!(matches!(&answer, Answer::Error(error) if error.contains(words)), "{parameters}: {answer:?}");
    }
    assert!(store.client.command(&format!("FOREBAY.QUERY '{NAME}' '{ONE}' int4")).is_error("ERR"));
    for sql in ["SELECT name FROM users WHERE id = %s", "SELECT f($1)"] {
        let answer = Answer::of(&store.client.command(&format!("FOREBAY.QUERY '{sql}'")));
        assert!(matches!(&answer, Answer::Bypass { effect, .. } if effect == "unknown"), "{answer:?}");
    }
    let unknown = store.client.query(&format!("#{}", "0".repeat(40)), ONE);
    assert!(matches!(&unknown, Answer::Bypass { reason, .. } if reason.contains("send its text")), "{unknown:?}");
    assert_eq!(store.client.query(NAME, ONE).rows(), Some(r#"[["Ann"]]"#));
}

#[test]
fn the_command_line_and_the_console_list_hits_and_reasons() {
    let (mut store, clock) = (start("", &[]), "SELECT now() FROM users WHERE id = $1");
    store.client.learn(&[(NAME, ONE), (clock, ONE)]);
    let mut listed = String::new();
    let has_hits = || {
        store.client.query(NAME, ONE);
        listed = store.server.administer(&["queries"]).expect("the node answers");
        listed.starts_with("1 of 2 queries are cached; ") && !listed.contains("; 0 hits")
    };
    assert!(eventually(Store::TIMEOUT, has_hits), "{listed}");
    let view = http::request(loopback(store.server.ports().http), "GET", "/api/console/queries", "").unwrap().body;
    for shown in [listed, view] {
        assert!(shown.contains(NAME) && shown.contains(clock) && shown.contains("now()"), "{shown}");
    }
}

#[test]
fn the_console_shows_neither_unread_keys_nor_the_parameters_of_queries() {
    let group = "[[group]]\nname = 'session'\nkey = 'session:{token}'\nas = 'string'\n\
                 load = 'SELECT body FROM sessions WHERE token = $1'\ninvalidated_by = ['sessions(token)']\n";
    let sessions =
        "CREATE TABLE sessions (token text PRIMARY KEY, body text); INSERT INTO sessions VALUES ('read', '')";
    let mut store = Store::on(&format!("{SCHEMA}{sessions}"), group, &["--queries"]);
    let address = loopback(store.server.ports().http);
    let view = |login: &str, name: &str| {
        http::request_as(address, login, "GET", &format!("/api/console/{name}"), "").expect("a response").body
    };
    store.client.await_rows("SELECT id FROM users WHERE name = $1", r#"["private"]"#);
    store.client.command("SET large value");
    assert!(eventually(Store::TIMEOUT, || view(":", "trouble").contains(r#""key":"large""#)));
    assert!(!view(":", "trouble").contains("private"), "{}", view(":", "trouble"));

    store.commit("INSERT INTO sessions VALUES ('unread', '')");
    store.get("session:read");
    store.commit("UPDATE sessions SET body = 'new' WHERE token = 'read'");
    assert!(eventually(Store::TIMEOUT, || view(":", "changes").contains("session:read")), "{}", view(":", "changes"));
    assert!(!view(":", "changes").contains("unread"), "{}", view(":", "changes"));
    store.client.command("ACL SETUSER watcher on >p +info");
    let changes = view("watcher:p", "changes");
    assert!(changes.contains(r#""removed":1"#) && !changes.contains("session"), "{changes}");
}
