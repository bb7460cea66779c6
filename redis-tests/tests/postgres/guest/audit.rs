//! The audit finds old values, and nothing else.

use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

use super::{Guest, TIMEOUT, USERS, group};

/// Moves the rows of `users` to the table `stored`, behind a function that no analysis can see
/// into.
const HIDE_USERS: &str = "ALTER TABLE users RENAME TO stored; CREATE TABLE other (id int PRIMARY KEY);
    CREATE FUNCTION all_users() RETURNS SETOF stored STABLE LANGUAGE plpgsql AS 'BEGIN RETURN QUERY TABLE stored; END';
    CREATE VIEW users AS SELECT * FROM all_users();";

#[test]
fn the_audit_removes_a_value_whose_rule_is_switched_off() {
    let schema =
        format!("{USERS} CREATE TABLE posts (id int PRIMARY KEY, author int); INSERT INTO posts VALUES (7, 1)");
    let load = "SELECT name FROM posts p JOIN users u ON u.id = author WHERE p.id = $1";
    let groups = group("author", load, "invalidated_by = 'auto'\nttl = '1h'");
    let mut guest = Guest::start(&schema, &groups, &["--audit-interval", "100ms"]);
    assert_eq!(guest.client.command("DEBUG GUARD reverse-queries 0"), Reply::ok());
    assert_eq!(guest.get("author:7"), Reply::bulk("Ann"));
    guest.database.sql("UPDATE users SET name = 'Eva'");
    guest.client.await_reply("GET author:7", &Reply::bulk("Eva"));
    guest.client.await_figure("audited_stale", 1);
    guest.await_log("group=\"author\"");
}

#[test]
fn verify_tells_old_values_from_undefined_ones() {
    let listed = "invalidated_by = ['other']";
    let shaped = |shape: &str, columns: &str| {
        let load = format!("SELECT {columns} FROM users WHERE id = $1");
        group(shape, &load, listed).replace("as = 'string'", &format!("as = '{shape}'"))
    };
    let shapes = [
        ("string", "name"),
        ("json", "*"),
        ("json_array", "*"),
        ("hash", "*"),
        ("list", "name"),
        ("set", "name"),
        ("zset", "name, 0.1"),
    ];
    let groups = [
        shapes.map(|(shape, columns)| shaped(shape, columns)).concat(),
        group("order", "SELECT json_agg(id)::text FROM users WHERE id BETWEEN $1 AND 2", listed),
        group("random", "SELECT random() + $1::int", listed),
        group("timed", "SELECT name FROM users WHERE id = $1", &format!("{listed}\nttl = '1h'")),
        group("writing", "SELECT nextval('numbers') + $1::int", listed),
    ];
    let schema = format!("{USERS} {HIDE_USERS} CREATE SEQUENCE numbers");
    let mut guest = Guest::start(&schema, &groups.concat(), &["--audit-interval", "off"]);
    guest
        .client
        .run_all(shapes.map(|(shape, _)| format!("EXISTS {shape}:1 {shape}:2 {shape}:3 {shape}:x order:1 timed:1")));
    assert!(guest.node.administer(&["groups", "verify"]).unwrap().contains("without a verdict"));
    assert_eq!(guest.figure("audited_undefined"), 0);

    guest.get("random:1");
    guest.database.sql("UPDATE stored SET name = 'Eva' WHERE id = 1; INSERT INTO stored VALUES (3, 'Cy')");
    assert!(guest.node.administer(&["groups", "verify", "hash"]).unwrap_err().contains("removed: 2"));
    assert!(guest.node.administer(&["groups", "verify"]).unwrap_err().contains("removed: 12"));
    assert_eq!(guest.figure("audited_undefined"), 2);
    assert_eq!([guest.get("string:1"), guest.get("timed:1")], ["Eva", "Ann"].map(Reply::bulk));
    guest.node.administer(&["groups", "verify"]).unwrap();

    guest.get("writing:1");
    assert!(guest.node.administer(&["groups", "verify"]).unwrap_err().contains("could not be compared"));
    assert_eq!(guest.database.sql("SELECT last_value FROM numbers"), "1");
    assert!(guest.node.administer(&["groups", "verify", "nothing"]).unwrap_err().contains("there is no group"));
}

#[test]
fn a_limit_excuses_a_difference_only_if_it_cuts_rows() {
    let groups = [
        ("prisma", "SELECT b.name FROM users a JOIN users b USING (id) WHERE a.id = $1 LIMIT 1 OFFSET 0"),
        ("django", "SELECT name FROM users WHERE users.id = $1 limit 21"),
        ("plain", "SELECT name FROM users WHERE id = $1 LIMIT 1"),
        ("traced", "SELECT name FROM users WHERE id = $1 FETCH FIRST 1 ROW ONLY /* shop */"),
        ("any", "SELECT name FROM users WHERE id >= $1 LIMIT 1"),
    ];
    let groups = groups.map(|(name, load)| group(name, load, "invalidated_by = ['other']")).concat();
    let schema = format!("{USERS} {HIDE_USERS}");
    let mut guest = Guest::start(&schema, &groups, &["--audit-interval", "off"]);
    guest.client.command("MGET prisma:1 django:1 plain:1 traced:1 any:1");
    guest.database.sql("UPDATE stored SET name = 'Eva'");
    assert!(guest.node.administer(&["groups", "verify"]).unwrap_err().contains("removed: 4"));
    assert_eq!(guest.figure("audited_undefined"), 1);
}

#[test]
fn the_audit_returns_after_a_passing_failure() {
    let groups = group("share", "SELECT 6 / length(name) FROM users WHERE id = $1", "invalidated_by = ['other']");
    let schema = format!("{USERS} {HIDE_USERS}");
    let mut guest = Guest::start(&schema, &groups, &["--audit-interval", "100ms"]);
    assert_eq!(guest.get("share:1"), Reply::bulk("2"));
    guest.database.sql("UPDATE stored SET name = ''");
    assert!(eventually(TIMEOUT, || guest.get("share:1") == Reply::bulk("2") && guest.figure("audited_failed") > 0));
    guest.database.sql("UPDATE stored SET name = 'Jo'");
    guest.client.await_reply("GET share:1", &Reply::bulk("3"));
}
