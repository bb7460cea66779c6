//! The check that a list of `invalidated_by` covers all rows and columns that `load` reads.

use forebay_advisor::{CheckReport, examine};
use forebay_origin::Feed;
use forebay_test_postgres::TestPostgres;

use crate::{feed, shop};

const TABLES: &str = r#"
    CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('happy'); CREATE DOMAIN code AS varchar(9);
    CREATE TABLE users (id bigint PRIMARY KEY, email varchar(99), nick citext, u uuid, hash bytea, m mood, c code, day date, boss int);
    CREATE INDEX ON users (lower(email));
    CREATE TABLE posts (id int PRIMARY KEY, user_id int, reader_id int, title text);
    CREATE TABLE arts (slug text, lang text, body text, PRIMARY KEY (slug, lang));
    CREATE TABLE "Order items" ("Id" int PRIMARY KEY, "order" text);
    CREATE TABLE events (id int PRIMARY KEY, user_id int) PARTITION BY HASH (id);
    CREATE TABLE events_a PARTITION OF events FOR VALUES WITH (MODULUS 2, REMAINDER 0);
    CREATE TABLE events_b PARTITION OF events FOR VALUES WITH (MODULUS 2, REMAINDER 1);
    CREATE VIEW people AS SELECT id AS number, email FROM users;
    CREATE FUNCTION title_of(int) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT title FROM posts WHERE id = $1); END'"#;

async fn postgres() -> TestPostgres {
    let postgres = TestPostgres::start().await;
    postgres.sql("postgres", TABLES).await;
    postgres
}

/// Checks a group for each pair of a query and its `invalidated_by`. The group's name is its index.
async fn checked(url: &str, cases: impl Iterator<Item = (&'static str, &'static str)>) -> CheckReport {
    let group = |(index, (load, tables)): (usize, (&str, &str))| {
        let key = if load.contains("$2") { "{a}:{b}" } else { "{a}" };
        let tables: Vec<&str> = tables.split(" + ").collect();
        format!(
            "[[group]]\nname = 'g{index}'\nkey = 'g{index}:{key}'\nas = 'json'\nload = '''{load} '''\n\
             invalidated_by = {tables:?}\nfeed = 'notify'\n"
        )
    };
    examine(shop::long_timeout_at(url), feed::groups(&cases.enumerate().map(group).collect::<String>())).await
}

/// Asserts for each case whether its list gets the rules of its query.
async fn assert_completed(cases: &[(&'static str, &'static str)], is_expected: bool) {
    let postgres = postgres().await;
    let checked = checked(&postgres.url("postgres"), cases.iter().copied()).await;
    for (index, (load, _)) in cases.iter().enumerate() {
        let first = checked.derived.get(&format!("g{index}")).and_then(|derived| derived.sentences.first());
        assert_eq!(first.is_some_and(|sentence| sentence.contains("is incomplete")), is_expected, "{load}");
    }
    assert_eq!(checked.into_diagnostics(), []);
}

#[tokio::test]
async fn a_list_whose_columns_spell_the_keys_stays_as_it_is() {
    let cases = [
        ("SELECT id FROM users WHERE id = $1", "users(id)"),
        ("SELECT id FROM users WHERE $1::int = id AND email LIKE '%(a = b'", "public.users(id; email)"),
        (
            "SELECT id, (SELECT min(title) FROM posts WHERE user_id = u.id) FROM users u WHERE id = $1",
            "users(id) + posts(user_id)",
        ),
        (
            "SELECT title FROM users u LEFT JOIN posts p ON p.user_id = u.id WHERE u.id = $1",
            "users(id) + posts(user_id)",
        ),
        (
            "SELECT title FROM users u FULL JOIN posts p ON p.user_id = u.id WHERE u.id = $1",
            "users(id) + posts(user_id)",
        ),
        (
            "SELECT id FROM users u WHERE id = $1 AND NOT EXISTS (SELECT FROM posts WHERE user_id = u.id)",
            "users(id) + posts(user_id)",
        ),
        ("SELECT title FROM posts WHERE user_id = (SELECT id FROM users WHERE id = $1)", "users(id) + posts(user_id)"),
        ("WITH k AS MATERIALIZED (SELECT $1::int AS id) SELECT title FROM posts JOIN k USING (id)", "posts(id)"),
        (
            "SELECT n FROM users JOIN (SELECT user_id, count(*) n FROM posts GROUP BY 1) s ON user_id = id WHERE id = $1",
            "users(id) + posts(user_id)",
        ),
        (
            "SELECT * FROM posts WHERE user_id = $1 OR reader_id = $1 ORDER BY id DESC LIMIT 9",
            "posts(user_id) + posts(reader_id)",
        ),
        (
            "SELECT u.id, count(s.id) FROM users u JOIN users s ON s.boss = u.id WHERE u.id = $1 GROUP BY 1",
            "users(id) + users(boss)",
        ),
        ("SELECT * FROM arts WHERE lang = $2 AND slug = $1", "arts(slug, lang)"),
        ("SELECT * FROM arts WHERE (lang, slug) = ($1, $2)", "arts(lang, slug)"),
        ("SELECT id FROM users WHERE email = $1 AND lower(email) = lower($1)", "users(email)"),
        ("SELECT id FROM users WHERE id::text = $1", "users(id)"),
        ("SELECT id FROM users WHERE id IS NOT DISTINCT FROM $1", "users(id)"),
        ("SELECT id FROM users WHERE email = $1::int::text", "users(email)"),
        ("SELECT id FROM users WHERE u = $1 AND hash = $2", "users(u, hash)"),
        ("SELECT id FROM users WHERE m = $1 AND c = $2", "users(m, c)"),
        ("SELECT id FROM users WHERE m = $1::text::mood AND day = $2", "users(m, day)"),
        ("SELECT id FROM users WHERE nick = $1::text::citext", "users(nick)"),
        ("SELECT id FROM users WHERE lower(email) = lower($1)", "users"),
        (r#"SELECT * FROM "Order items" WHERE "Id" = $1 AND "order" = $2"#, r#""Order items"("Id", order)"#),
        ("SELECT * FROM events WHERE id = $1", "events(id)"),
        (
            "SELECT e.id FROM users u FULL JOIN events e ON e.user_id = u.id WHERE u.id = $1",
            "users(id) + events(user_id)",
        ),
        ("SELECT * FROM people WHERE number = $1", "users(id)"),
        ("SELECT title_of($1)", "posts(id)"),
    ];
    assert_completed(&cases, false).await;
}

#[tokio::test]
async fn a_list_that_misses_rows_or_columns_is_completed() {
    let cases = [
        ("SELECT * FROM arts WHERE slug = $1 AND lang = $2", "arts(lang, slug)"),
        ("SELECT * FROM posts WHERE user_id = $1", "posts(id)"),
        ("SELECT id FROM users WHERE hash = decode($1, 'hex')", "users(hash)"),
        ("SELECT email FROM posts p JOIN users u ON u.id = user_id WHERE p.id = $1", "posts(id) + users(id)"),
        ("SELECT * FROM posts WHERE id > $1", "posts(id)"),
        ("SELECT * FROM events WHERE user_id = $1", "events(id)"),
        ("SELECT * FROM people WHERE email = $1", "users(id)"),
        ("SELECT * FROM posts WHERE user_id = $1 AND id <> 0", "posts(id)"),
        ("SELECT title FROM users u JOIN posts ON user_id = u.id WHERE u.id = $1", "users(id)"),
        ("SELECT title FROM posts JOIN people ON number = user_id WHERE id = $1", "posts(id)"),
        ("SELECT s.id FROM users u JOIN users s ON s.boss = u.id WHERE u.id = $1", "users(id)"),
        ("SELECT title FROM posts WHERE id = $1 ORDER BY user_id", "posts(id; title)"),
        ("SELECT id FROM posts WHERE user_id = $1 LIMIT $2", "posts(id, *)"),
    ];
    assert_completed(&cases, true).await;
}

#[tokio::test]
async fn a_list_that_misses_other_spellings_of_a_key_is_completed() {
    let cases = [
        ("SELECT id FROM users WHERE lower(email) = lower($1)", "users(email)"),
        ("SELECT id FROM users WHERE email = trim($1)", "users(email)"),
        ("SELECT id FROM users WHERE email ILIKE $1", "users(email)"),
        ("SELECT id FROM users WHERE id = $1::text::int", "users(id)"),
        ("SELECT id FROM users WHERE id = $1::numeric", "users(id)"),
        ("SELECT id FROM users WHERE u = $1::text::uuid", "users(u)"),
        ("SELECT id FROM users WHERE day = $1::text::date", "users(day)"),
        ("SELECT id FROM users WHERE email::citext = $1::text::citext", "users(email)"),
        ("SELECT id FROM users WHERE email::int = $1", "users(email)"),
        (
            "SELECT title FROM users u FULL JOIN posts ON user_id = u.id WHERE u.id = $1::text::int",
            "users + posts(user_id)",
        ),
    ];
    assert_completed(&cases, true).await;
}

#[tokio::test]
async fn other_spellings_are_marked_or_invalidated_if_the_query_has_no_cast() {
    let postgres = postgres().await;
    let uuid = "123e4567-e89b-12d3-a456-426614174abc";
    postgres.sql("postgres", &format!("INSERT INTO users (id, nick, u) VALUES (7, 'Ann', '{uuid}')")).await;
    let group = |(column, capture): (&str, &str)| {
        format!(
            "[[group]]\nname = '{column}'\nkey = '{column}:{{a}}'\nas = 'string'\nfeed = 'notify'\n\
             load = 'SELECT id FROM users WHERE {column} = {capture}'\ninvalidated_by = ['users({column})']\n"
        )
    };
    let groups = [("id", "$1"), ("u", "$1"), ("nick", "$1::text::citext")].map(group).concat();
    let origin = shop::origin(shop::long_timeout(&postgres), feed::groups(&groups)).await;
    for key in ["id:7", &format!("u:{uuid}"), "nick:Ann", "nick:aNN"] {
        assert_eq!(shop::text(&origin, key).await.as_deref(), Some("7"), "{key}");
    }
    for key in ["id:07", "id:+7", &format!("u:{}", uuid.to_uppercase())] {
        let loaded = origin.load(origin.group_of(key.as_bytes()).unwrap(), key.to_owned().into()).await.unwrap();
        assert!(loaded.value.is_some() && loaded.is_other_spelling, "{key}");
    }
    let mut changes = forebay_feed::follow(&origin, Feed::Notify, feed::config(1, None)).unwrap();
    feed::gap(&mut changes).await;
    postgres.sql("postgres", "UPDATE users SET boss = 1").await;
    let mut keys = feed::keys(&feed::change(&mut changes).await);
    keys.sort();
    assert_eq!(keys, ["id:7", "nick *", &format!("u:{uuid}")]);
    changes.close().await;
    origin.close().await;
}
