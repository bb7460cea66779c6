//! The triggers see every write, and disturb none.

use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;

use super::{Guest, USERS, begin, group, names};

const CHANGES: &str = "forebay_triggers.forebay_changes";

#[test]
fn each_way_to_write_removes_only_its_keys() {
    let schema = format!(
        "{USERS} ALTER TABLE users ADD views int;
         CREATE TABLE parted (LIKE users) PARTITION BY LIST (id); CREATE TABLE part PARTITION OF parted DEFAULT;
         CREATE TABLE parent (LIKE users); CREATE TABLE heir () INHERITS (parent);
         CREATE TABLE posts (id int NOT NULL, name text, author int REFERENCES users ON DELETE CASCADE)"
    );
    let groups = ["users", "parted", "part", "heir"].map(|table| names(table, "notify")).concat()
        + &group("posts", "SELECT name FROM posts WHERE id = $1", "invalidated_by = ['posts(id)']\nfeed = 'notify'");
    let mut guest = Guest::start(&schema, &groups, &[]);
    guest.get("users:2");
    for (key, sql, value) in [
        ("users:1", "UPDATE users SET name = replace(name, 'Ann', 'a\"\\')", "a\"\\"),
        ("users:3", "UPDATE users SET id = 3, name = 'b' WHERE id = 1", "b"),
        ("users:3", "INSERT INTO users VALUES (3), (4) ON CONFLICT (id) DO UPDATE SET name = 'c'", "c"),
        ("users:3", "SET session_replication_role = replica; UPDATE users SET name = 'd' WHERE id = 3", "d"),
        ("users:9", "COPY users (id, name) FROM PROGRAM 'echo 9,e' CSV", "e"),
        ("users:10", "UPDATE users SET views = 1; INSERT INTO users SELECT generate_series(10, 9000), 'f'", "f"),
        ("posts:1", "INSERT INTO posts VALUES (1, 'g', 3)", "g"),
        ("posts:2", "UPDATE posts SET id = 2", "g"),
        ("posts:2", "DELETE FROM users WHERE id = 3", ""),
        ("parted:1", "INSERT INTO part VALUES (1, 'h')", "h"),
        ("part:1", "UPDATE parted SET name = 'i'", "i"),
        ("heir:1", "INSERT INTO heir VALUES (1, 'j')", "j"),
        ("heir:1", "UPDATE parent SET name = 'k'", "k"),
    ] {
        guest.assert_change(key, sql, value);
    }
    if guest.database.sql("SELECT current_setting('server_version_num')::int >= 150000") == "t" {
        let merge = "WITH other AS (INSERT INTO users VALUES (-1)) \
                     MERGE INTO users USING (SELECT) s ON false WHEN NOT MATCHED THEN INSERT VALUES (-2, 'merged')";
        guest.assert_change("users:-2", merge, "merged");
    }
    let loads = guest.figure("loads");
    assert_eq!((guest.get("users:2"), guest.figure("loads")), (Reply::bulk("Bob"), loads));
    guest.assert_change("posts:200000", "INSERT INTO posts SELECT generate_series(1, 200000), 'l'", "l");
    guest.assert_change(
        "posts:1",
        "ALTER TABLE posts ADD views int, INHERIT parent; UPDATE parent SET name = 'm' WHERE id = 1",
        "m",
    );
    guest.assert_change("posts:1", "UPDATE parent SET name = 'n' WHERE id = 1", "n");
}

#[test]
fn the_changes_of_a_logical_subscription_are_reported() {
    let publisher = Database::start(&format!("{USERS} CREATE PUBLICATION everything FOR ALL TABLES"));
    let schema = format!("{USERS} TRUNCATE users; CREATE PUBLICATION further FOR ALL TABLES");
    let mut guest = Guest::start(&schema, &names("users", "notify"), &[]);
    assert_eq!(guest.get("users:1"), Reply::NilBulk);
    guest.database.sql(&format!("CREATE SUBSCRIPTION copy CONNECTION '{}' PUBLICATION everything", publisher.url()));
    guest.client.await_reply("GET users:1", &Reply::bulk("Ann"));
    publisher.sql("UPDATE users SET name = 'Eva'");
    guest.client.await_reply("GET users:1", &Reply::bulk("Eva"));
    publisher.sql("TRUNCATE users");
    guest.client.await_reply("GET users:1", &Reply::NilBulk);
    assert_eq!(guest.database.sql("SELECT tablename FROM pg_publication_tables"), "users");
}

#[test]
fn only_one_of_concurrent_writers_notifies_and_none_takes_a_further_id() {
    let mut guest = Guest::start(USERS, &names("users", "notify"), &[]);
    guest.get("users:19");
    let mut listener = begin(&guest.database, "LISTEN forebay; COMMIT");
    let insert = |id| format!("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; INSERT INTO users VALUES ({id}, 'new')");
    let mut writers = Vec::from_iter((10..20).map(|id| begin(&guest.database, &insert(id))));
    // The first writer has the bell, so nothing wakes the feed.
    writers.pop().unwrap().run("COMMIT");
    guest.client.await_reply("GET users:19", &Reply::bulk("new"));
    for mut writer in writers {
        writer.run("COMMIT");
    }
    let notifications = listener.run("SELECT WHERE false").unwrap();
    assert_eq!(notifications.iter().filter(|line| line.contains("notification")).count(), 1, "{notifications:?}");
    assert_eq!(guest.database.sql(&format!("SELECT count(*) FROM {CHANGES} WHERE xmin = xid(xid)")), "10");
}

#[test]
fn a_prepared_transaction_commits_and_is_reported() {
    let database = Database::start_with(USERS, &[("max_prepared_transactions", "2")]);
    let mut guest = Guest::of(database, &names("users", "notify"), &[]);
    guest.database.sql("BEGIN; UPDATE users SET name = 'Eva'; PREPARE TRANSACTION 'one'");
    guest.assert_change("users:1", "COMMIT PREPARED 'one'", "Eva");
}

#[test]
fn writes_succeed_and_take_effect_whatever_happens_to_the_change_table() {
    let schema = format!("{USERS} CREATE ROLE app; GRANT SELECT, UPDATE ON users TO app");
    let mut guest = Guest::start(&schema, &names("users", "notify"), &[]);
    let write = |name: &str| format!("SET ROLE app; UPDATE users SET name = '{name}'; RESET ROLE");
    guest.assert_change("users:1", &write("a"), "a");
    guest.assert_change("users:1", &format!("{}; TRUNCATE {CHANGES}", write("b")), "b");
    let lock = begin(&guest.database, &format!("LOCK {CHANGES}"));
    let last = guest
        .database
        .sql(&format!("CREATE SEQUENCE own START 7; SELECT nextval('own'); {}; SELECT lastval()", write("c")));
    assert_eq!(last.lines().last(), Some("7"));
    drop(lock);
    guest.client.await_reply("GET users:1", &Reply::bulk("c"));

    guest.node.process().pause();
    guest.database.sql(&format!("SELECT setval('{CHANGES}_limit', 20000)"));
    guest.database.sql("DO $$ BEGIN FOR n IN 1..2000 LOOP UPDATE users SET name = n WHERE id = 2; END LOOP; END $$");
    guest.database.sql(&write("d"));
    assert_eq!(guest.database.sql(&format!("SELECT pg_relation_size('{CHANGES}')")), "24576");
    guest.node.process().resume();
    guest.client.await_reply("GET users:1", &Reply::bulk("d"));
    guest.database.await_sql(&format!("SELECT last_value > 1e6 FROM {CHANGES}_limit"), "t");

    guest.assert_change("users:1", &format!("DROP TABLE {CHANGES}; {}", write("e")), "e");
    guest.await_followed();
    guest.assert_change("users:1", &write("f"), "f");
}

#[test]
fn a_schema_can_be_dropped_and_a_clean_stop_leaves_nothing() {
    let schema = format!("{USERS} CREATE SCHEMA a; CREATE TABLE a.t (LIKE users)");
    let mut guest = Guest::start(&schema, &(names("users", "notify") + &names("a.t", "notify")), &[]);
    guest.database.sql("DROP TABLE a.t; DROP SCHEMA a");
    guest.node.process().terminate();
    assert!(guest.node.process().ends());
    assert_eq!(guest.database.sql("SELECT count(*) FROM pg_namespace WHERE nspname ~ 'forebay'"), "0");
}

#[test]
fn a_read_only_subscriber_goes_on_replicating_and_its_entries_are_invalidated() {
    let blue = Database::start(&format!("{USERS} CREATE PUBLICATION to_green FOR TABLE users"));
    let mut green = Guest::start(USERS, &names("users", "notify"), &[]);
    let source = format!("CONNECTION '{}' PUBLICATION to_green", blue.url());
    green.database.sql(&format!("CREATE SUBSCRIPTION from_blue {source} WITH (copy_data = false)"));
    green.database.make_read_only();
    for name in ["Eva", "Ida"] {
        green.client.await_reply("TTL users:1", &Reply::Integer(-1));
        blue.sql(&format!("UPDATE users SET name = '{name}' WHERE id = 1"));
        green.database.await_sql("SELECT name FROM users WHERE id = 1", name);
        green.client.await_reply("GET users:1", &Reply::bulk(name));
    }
}

mod waiting {
    use super::*;

    #[test]
    fn rows_that_were_read_are_deleted_beside_an_open_transaction() {
        let mut guest = Guest::start(USERS, &names("users", "notify"), &[]);
        let mut open = begin(&guest.database, "UPDATE users SET name = 'Ben' WHERE id = 2");
        guest.assert_change("users:1", "UPDATE users SET name = 'Eva' WHERE id = 1", "Eva");
        guest.database.await_sql(&format!("SELECT count(*) FROM {CHANGES}"), "0");
        guest.get("users:2");
        open.run("COMMIT");
        guest.client.await_reply("GET users:2", &Reply::bulk("Ben"));
    }

    #[test]
    fn a_paused_reader_notices_that_another_one_has_deleted_its_rows() {
        let (groups, args) = (names("users", "notify"), ["--feed-down-ttl", "1h", "--audit-interval", "off"]);
        let mut guest = Guest::start(USERS, &groups, &args);
        guest.assert_change("users:1", "UPDATE users SET name = 'Eva'", "Eva");
        guest.node.process().pause();
        guest.database.sql("UPDATE users SET name = 'Ida'");
        let prune = format!("DELETE FROM {CHANGES} WHERE written < now() - interval '30s'");
        guest.database.await_sql(&format!("WITH pruned AS ({prune}) SELECT count(*) FROM {CHANGES}"), "0");
        guest.node.process().resume();
        guest.await_followed();
        assert_eq!(guest.get("users:1"), Reply::bulk("Ida"));
    }
}
