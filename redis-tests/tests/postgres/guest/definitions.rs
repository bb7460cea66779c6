//! A change of any fact in the catalog that decides a value takes effect. The table in
//! docs/internals/change-feeds.md lists these facts.

use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;

use super::{FEEDS, Guest, USERS, group};
use crate::postgres::check::check;

const SCHEMA: &str = "
    CREATE ROLE app LOGIN REPLICATION; CREATE ROLE staff; CREATE ROLE viewer; GRANT CREATE ON DATABASE postgres TO app;
    GRANT CREATE ON SCHEMA public TO app; SET ROLE app;
    CREATE TABLE users (id int PRIMARY KEY, name text, at timestamptz); INSERT INTO users VALUES (1, 'The Ann', '2024-01-01 23:30+00');
    CREATE TABLE notes (id int PRIMARY KEY, text text); INSERT INTO notes VALUES (1, 'secret');
    ALTER TABLE notes ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; CREATE POLICY of_staff ON notes TO staff USING (true);
    CREATE FUNCTION greet(text, text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT $1';
    CREATE OPERATOR ### (LEFTARG = text, RIGHTARG = text, FUNCTION = greet);
    CREATE TYPE mood AS ENUM ('glad'); CREATE FUNCTION score(mood) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1';
    CREATE CAST (mood AS int) WITH FUNCTION score;
    CREATE TYPE pair AS (one int, other int);
    CREATE TEXT SEARCH DICTIONARY plain (TEMPLATE = simple); CREATE TEXT SEARCH CONFIGURATION words (COPY = english);
    RESET ROLE; GRANT SELECT ON notes TO viewer; CREATE VIEW shown AS TABLE notes; GRANT SELECT ON shown TO app;";

/// Each case has a query, and statements with the value after each. The empty value is nil.
const CASES: [(&str, &[(&str, &str)]); 8] = [
    (
        "SELECT name ### 'Hi' FROM users",
        &[
            ("CREATE OR REPLACE FUNCTION greet(text, text) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT $2'", "Hi"),
            (
                "DROP OPERATOR ### (text, text); CREATE OPERATOR ### (LEFTARG = text, RIGHTARG = text, FUNCTION = textcat)",
                "The AnnHi",
            ),
        ],
    ),
    (
        "SELECT 'glad'::mood::int FROM users",
        &[("CREATE OR REPLACE FUNCTION score(mood) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 2'", "2")],
    ),
    (
        "SELECT to_json(ROW(id, id)::pair)::text FROM users",
        &[("ALTER TYPE pair RENAME ATTRIBUTE other TO two", r#"{"one":1,"two":1}"#)],
    ),
    (
        "SELECT strip(to_tsvector('words', name))::text FROM users",
        &[
            ("ALTER TEXT SEARCH CONFIGURATION words ALTER MAPPING FOR asciiword WITH plain", "'ann' 'the'"),
            ("ALTER TEXT SEARCH DICTIONARY plain (STOPWORDS = english)", "'ann'"),
        ],
    ),
    (
        "SELECT text FROM notes",
        &[
            ("GRANT staff TO app", "secret"),
            ("REVOKE staff FROM app", ""),
            ("ALTER ROLE app BYPASSRLS", "secret"),
            ("ALTER ROLE app NOBYPASSRLS", ""),
        ],
    ),
    ("SELECT text FROM shown", &[("ALTER VIEW shown OWNER TO viewer", ""), ("GRANT staff TO viewer", "secret")]),
    ("SELECT text FROM shown", &[("ALTER VIEW shown SET (security_invoker)", "")]),
    ("SELECT at::date FROM users", &[("ALTER ROLE app SET timezone = 'Asia/Tokyo'", "2024-01-02")]),
];

#[test]
fn a_change_of_each_fact_takes_effect() {
    for feed in FEEDS {
        let database = Database::start_with(SCHEMA, &[("timezone", "UTC")]);
        let (url, has_invoker) = (database.url().replace("postgres@", "app@"), database.version() >= 150_000);
        let rules = format!("invalidated_by = 'auto'\nfeed = '{feed}'");
        let groups = CASES
            .iter()
            .zip(0..)
            .map(|((query, _), n)| group(&format!("g{n}"), &format!("{query} WHERE id = $1"), &rules));
        let mut guest = Guest::at(database, &url, &String::from_iter(groups), &[]);
        for ((_, changes), number) in CASES.iter().zip(0..) {
            let key = format!("g{number}:1");
            for (sql, value) in changes.iter().filter(|(sql, _)| has_invoker || !sql.contains("invoker")) {
                if sql.contains("timezone") {
                    // Only a new login shows a setting, so no barrier waits for it.
                    assert_ne!(guest.get(&key), Reply::bulk(value));
                    guest.database.sql(sql);
                    guest.client.await_reply(&format!("GET {key}"), &Reply::bulk(value));
                } else {
                    guest.assert_change(&key, sql, value);
                }
            }
        }
        guest.await_followed();
        guest.client.await_reply("TTL g7:1", &Reply::Integer(-1));
        guest.database.sql("REVOKE SELECT ON users FROM app");
        guest.client.await_reply("FOREBAY.SYNC", &Reply::ok());
        assert!(guest.get("g7:1").words().contains("permission denied"), "{feed}");
    }
}

#[test]
fn an_immutable_function_that_reads_the_time_is_refused_like_a_stable_one() {
    let database = Database::start(USERS);
    let atomic = ("LANGUAGE sql RETURN now()::text", true);
    let cases = [
        ("LANGUAGE sql AS 'SELECT now()::text'", true),
        ("LANGUAGE sql AS 'SELECT CURRENT_DATE::text'", true),
        ("LANGUAGE sql AS 'SELECT random()::text'", true),
        ("LANGUAGE sql AS 'SELECT age(date ''2000-01-01'')::text'", true),
        ("LANGUAGE plpgsql AS 'BEGIN RETURN clock_timestamp(); END'", true),
        ("LANGUAGE plpgsql AS 'BEGIN RETURN ''today''::date; END'", true),
        (
            "LANGUAGE plpgsql AS 'BEGIN RETURN concat(to_char($1, ''9''), age(date ''2001-01-01'', date ''2000-01-01'')); END'",
            false,
        ),
    ];
    let cases = Vec::from_iter(cases.into_iter().chain((database.version() >= 140_000).then_some(atomic)));
    let groups = cases.iter().zip(0..).map(|((body, _), n)| {
        database.sql(&format!("CREATE FUNCTION f{n}(int) RETURNS text IMMUTABLE {body}"));
        group(&format!("g{n}"), &format!("SELECT f{n}(id) FROM users WHERE id = $1"), "invalidated_by = 'auto'")
    });
    let complaints = check(&database.url(), &String::from_iter(groups)).complaints;
    for ((body, is_refused), number) in cases.iter().zip(0..) {
        assert_eq!(complaints.contains(&format!("\"g{number}\"")), *is_refused, "{body}: {complaints}");
    }
}
