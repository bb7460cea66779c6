//! `FOREBAY.QUERY` is no way into the database, and no way around the ACL.

use forebay_redis_tests::database::Database;
use forebay_redis_tests::learned::Answer;
use forebay_redis_tests::port::Stage;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

use super::{NAME, ONE, SCHEMA, TEAM, start};
use crate::postgres::feeds::derived::Store;

#[test]
fn nothing_is_cached_without_the_setting() {
    let mut store = Store::on(SCHEMA, "", &["--tables", "users"]);
    assert!(store.client.await_refusal(NAME, ONE).contains("--queries"));
    assert!(store.client.command("FOREBAY.PORT SYNC ''").is_error("ERR"));
    assert!(store.server.administer(&["queries"]).unwrap_err().contains("--queries"));
}

#[test]
fn a_login_at_another_database_is_refused_and_logged() {
    let database = Database::start(SCHEMA);
    let url = database.url();
    let other = format!("{}/template1", url.rsplit_once('/').expect("the URL names a database").0);
    let mut store = Store::at(database, &url, "", &["--queries", "--queries-origin", &other]);
    assert!(store.client.command("FOREBAY.PORT FACTS '' NOW ''").is_error("ERR"));
    let warning = "--queries-origin leads to another server or database";
    let is_logged = || {
        assert_eq!(store.client.query(NAME, ONE).rows(), None);
        store.server.process().output().contains(warning)
    };
    assert!(eventually(Store::TIMEOUT, is_logged));
}

#[test]
fn no_part_of_a_refused_text_is_run() {
    let schema =
        "CREATE SEQUENCE runs; CREATE TABLE hidden (id int PRIMARY KEY); CREATE TABLE secrets (id int PRIMARY KEY);
        ALTER TABLE hidden ENABLE ROW LEVEL SECURITY;
        CREATE FUNCTION counted() RETURNS bigint LANGUAGE sql AS 'SELECT nextval(''runs'')';
        CREATE FUNCTION opaque() RETURNS bigint STABLE LANGUAGE plpgsql AS 'BEGIN RETURN nextval(''runs''); END'";
    let mut store = start(schema, &["--queries-exclude", "secrets"]);
    let texts = [
        "SELECT nextval('runs')",
        "SELECT counted() FROM users",
        "SELECT opaque() FROM users",
        "DELETE FROM users RETURNING nextval('runs')",
        "WITH gone AS (DELETE FROM users RETURNING id) SELECT * FROM gone",
        "SELECT 1; SELECT nextval('runs')",
        "SELECT 1) one, (SELECT nextval('runs')",
        "SELECT id INTO copied FROM users",
        "SELECT id FROM users FOR UPDATE",
        "SELECT now() FROM users",
        "SELECT 'today'::date FROM users",
        "SELECT current_user FROM users",
        "SELECT current_setting('application_name') FROM users",
        "SELECT rolname FROM pg_authid",
        "SELECT 1",
        "SELECT id FROM hidden",
        "SELECT id FROM secrets",
    ];
    for (sql, answer) in texts.iter().zip(store.client.learn(&texts.map(|sql| (sql, "[]")))) {
        println!("{sql}: {answer:?}");
        assert!(answer.refusal().is_some(), "{sql}: {answer:?}");
    }
    let traces = "SELECT is_called, (SELECT count(*) FROM users), to_regclass('copied') IS NULL FROM runs";
    assert_eq!(store.database.sql(traces), "f|3|t");
    assert_eq!((store.figure("loads"), store.client.command("FOREBAY.SYNC")), (0, Reply::ok()));
}

#[test]
fn the_exclusions_of_tables_and_secrets_hold_for_queries_but_the_port_goes_by_privileges() {
    let database = Database::start(&format!(
        "{SCHEMA} ALTER TABLE users ADD password text DEFAULT 'hunter2';
         CREATE VIEW squads AS SELECT id, team AS squad FROM users; CREATE VIEW names AS SELECT id, name FROM users;
         CREATE VIEW audit AS SELECT id FROM users; CREATE TABLE notes (id int PRIMARY KEY);
         ALTER TABLE notes ENABLE ROW LEVEL SECURITY;
         CREATE TABLE events (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE events_1 PARTITION OF events DEFAULT"
    ));
    let args = ["--queries", "--tables", "all,-users.team,-events_1", "--queries-exclude", "teams,audit"];
    let stage = Stage::at(database, &args);
    let mut client = stage.node.connect();
    let refused = [
        ("SELECT password FROM users", "looks like a secret"),
        ("SELECT row_to_json(u) FROM users u", "looks like a secret"),
        ("SELECT id FROM users WHERE team = 1", "exclusion users.team"),
        ("SELECT squad FROM squads", "exclusion users.team"),
        ("SELECT id FROM audit", "exclusion audit"),
        ("SELECT id FROM events", "exclusion events_1"),
        ("SELECT id FROM notes", "row-level security"),
    ];
    for ((sql, words), answer) in refused.iter().zip(client.learn(&refused.map(|(sql, _)| (sql, "[]")))) {
        assert!(answer.refusal().is_some_and(|reason| reason.contains(words)), "{sql}: {answer:?}");
    }
    assert_eq!(client.await_rows("SELECT name FROM names WHERE id = $1", ONE), r#"[["Ann"]]"#);
    assert_eq!(client.command("GET teams:1"), Reply::NilBulk);

    stage.database.sql("ALTER TABLE teams RENAME TO clubs");
    assert!(client.await_refusal("SELECT name FROM clubs", "[]").contains("exclusion teams"));
    stage.learn_at_first_sight();
    let mut application = stage.port.connect();
    assert!(
        stage.port.await_hit(&mut application, "SELECT password FROM users WHERE id = 1").text().contains("hunter2")
    );
    stage.port.assert_relayed(&mut application, "SELECT team FROM users WHERE id = 1");
}

#[test]
fn queries_have_the_rights_of_their_own_login_until_a_revoke() {
    let rights = "CREATE ROLE reader LOGIN; GRANT SELECT ON users TO reader";
    let database = Database::start(&format!("{SCHEMA}{rights}"));
    let (url, reader) = (database.url(), database.url().replace("postgres@", "reader@"));
    let mut store = Store::at(database, &url, "", &["--queries", "--queries-origin", &reader]);
    assert!(!store.server.process().output().contains("can read every table"));
    let answers = store.client.learn(&[(NAME, ONE), (TEAM, ONE)]);
    assert_eq!(answers[0].rows(), Some(r#"[["Ann"]]"#));
    assert!(answers[1].refusal().is_some_and(|reason| reason.contains("teams")), "{answers:?}");
    let logins = "SELECT string_agg(DISTINCT userid::regrole::text, ' ') FROM pg_stat_statements \
                  WHERE query ILIKE '%name FROM users WHERE id%'";
    assert_eq!(store.database.sql(logins), "reader");

    store.commit("REVOKE SELECT ON users FROM reader");
    assert!(store.client.await_refusal(NAME, ONE).contains("users"));
}

#[test]
fn only_the_permission_for_queries_shows_their_entries() {
    let mut store = start("", &[]);
    assert!(store.server.process().output().contains("can read every table"), "the start warns");
    let users = ["reader on >word ~* &* +@all -@dangerous +keys +sort", "app on >word +forebay.query"];
    store.client.run_all(users.map(|user| format!("ACL SETUSER {user}")));
    let [mut reader, mut app] = ["reader word", "app word"].map(|login| store.server.connect().logged_in(login));
    let Answer::Rows { digest, .. } = app.learn(&[(NAME, ONE)]).remove(0) else { panic!("it is not cached") };

    let key = format!("__forebay__:query:{}{ONE}", &digest[1..]);
    assert_eq!(reader.command("KEYS *"), Reply::Array(Vec::new()));
    assert_eq!(reader.command("RANDOMKEY"), Reply::NilBulk);
    assert!(!reader.command("SCAN 0 COUNT 100000").to_string().contains("query"));
    assert!(!reader.command("FOREBAY.GROUPS").to_string().contains("users"));
    for line in ["FOREBAY.QUERIES", "FOREBAY.PORT SYNC ''", &format!("FOREBAY.QUERY '{NAME}' '{ONE}'")] {
        assert!(reader.command(line).is_error("NOPERM"), "{line}");
    }
    for line in [
        "GET 'KEY'",
        "DUMP 'KEY'",
        "COPY 'KEY' mine",
        "FOREBAY.EXPLAIN 'KEY'",
        "FOREBAY.ROWS 'KEY' x",
        "EVAL 'return redis.call(\"GET\", ARGV[1])' 0 'KEY'",
        "SET 'KEY' forged",
        "APPEND 'KEY' forged",
    ] {
        for client in [&mut reader, &mut store.client] {
            let reply = client.command(&line.replace("KEY", &key));
            assert!(matches!(reply, Reply::Error(_)) && !reply.words().contains("Ann"), "{line}: {reply}");
        }
    }
    reader.command("RPUSH list x");
    assert!(
        !reader.command(&format!("SORT list BY nosort GET '{}'", key.replace('1', "*"))).to_string().contains("Ann")
    );
    assert_eq!(app.query(&digest, ONE).rows(), Some(r#"[["Ann"]]"#));
}
