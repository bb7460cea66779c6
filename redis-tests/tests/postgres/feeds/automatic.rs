//! A group gets its rules and its feed without any setting.

use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

const SCHEMA: &str = "
CREATE TABLE users (id int PRIMARY KEY, name text);
CREATE TABLE posts (id int PRIMARY KEY, author int);
INSERT INTO users VALUES (1, 'Ann');
INSERT INTO posts VALUES (1, 1);
CREATE MATERIALIZED VIEW report AS TABLE users;
";

const SLOTS: &str = "SELECT count(*) FROM pg_replication_slots";

fn groups() -> String {
    let of_user = "SELECT name FROM users WHERE id = $1";
    let of_post = "SELECT name FROM posts p JOIN users u ON u.id = author WHERE p.id = $1";
    let groups = [
        ("plain", of_user, ""),
        ("timed", of_user, "ttl = '1h'"),
        ("listed", of_post, "invalidated_by = ['posts(id)']"),
        ("report", "SELECT name FROM report WHERE id = $1", "ttl = '1h'\nttl_jitter = 0"),
        ("unfollowed", of_user, "invalidated_by = []"),
    ];
    let group = |(name, load, more)| {
        format!("[[group]]\nname = '{name}'\nkey = '{name}:{{id}}'\nload = '{load}'\nas = 'string'\n{more}\n")
    };
    groups.map(group).concat()
}

/// Changes the name, which only the groups without a feed keep.
fn assert_followed(database: &Database, client: &mut Connection, name: &str) {
    client.await_reply("FOREBAY.SYNC", &Reply::ok());
    client.await_figure("unfollowed_groups", 0);
    for key in ["plain:1", "listed:1", "unfollowed:1"] {
        client.await_reply(&format!("TTL {key}"), &Reply::Integer(-1));
    }
    client.command("MGET timed:1 report:1");
    database.sql(&format!("UPDATE users SET name = '{name}'"));
    client.await_reply("FOREBAY.SYNC", &Reply::ok());
    let names = [("plain", name), ("timed", name), ("listed", name), ("report", "Ann"), ("unfollowed", "Ann")];
    for (group, name) in names {
        assert_eq!(client.command(&format!("GET {group}:1")), Reply::bulk(name), "{group}");
    }
    assert!(matches!(client.command("TTL report:1"), Reply::Integer(3000..)), "the group keeps its ttl");
}

#[test]
fn groups_are_followed_by_triggers_until_the_database_allows_its_log() {
    let mut database = Database::start_with(SCHEMA, &[("wal_level", "replica")]);
    let options = ForebayOptions { config: Some(groups()), ..ForebayOptions::in_front_of(&database.url(), "") };
    let mut node = Forebay::start(options).expect("the node starts");
    let mut client = node.connect();
    assert_followed(&database, &mut client, "Eva");
    let log = node.process().output();
    assert!(!log.contains("ERROR") && log.contains("as old as its `ttl`"), "{log}");

    database.sql("ALTER SYSTEM SET wal_level = 'logical'");
    database.stop();
    database.start_again();
    database.await_sql(SLOTS, "1");
    database.await_sql("SELECT count(*) FROM pg_trigger WHERE tgname ~ '^forebay'", "0");
    assert_followed(&database, &mut client, "Ida");
}

#[test]
fn a_list_does_not_keep_a_value_that_depends_on_the_clock() {
    let database = Database::start(SCHEMA);
    let group = |(name, condition, more)| {
        let load = format!("SELECT name FROM users WHERE id = $1 AND {condition}");
        let settings = format!("as = 'string'\ninvalidated_by = ['users(id)']\n{more}");
        format!("[[group]]\nname = '{name}'\nkey = '{name}:{{id}}'\nload = '{load}'\n{settings}\n")
    };
    let groups = [
        ("function", "now() IS NOT NULL", ""),
        ("keyword", "current_date IS NOT NULL", ""),
        ("timed", "now() IS NOT NULL", "ttl = '1h'"),
        ("timeless", "true", ""),
    ];
    let node = Forebay::with_database(&database, &groups.map(group).concat(), &[]);
    let mut client = node.connect();
    client.await_reply("FOREBAY.SYNC", &Reply::ok());
    client.await_reply("TTL timeless:1", &Reply::Integer(-1));
    for key in ["function:1", "keyword:1"] {
        assert!(matches!(client.command(&format!("TTL {key}")), Reply::Integer(0..=10)), "{key}");
    }
    assert!(matches!(client.command("TTL timed:1"), Reply::Integer(3000..)));
    database.sql("UPDATE users SET name = 'Eva'");
    assert_eq!(client.command("FOREBAY.SYNC"), Reply::ok());
    assert_eq!(client.command("GET function:1"), Reply::bulk("Eva"));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn all_nodes_use_the_feed_that_the_feed_leader_has_chosen() {
    let database = Database::start_with(SCHEMA, &[("wal_level", "replica")]);
    let options = ClusterOptions { nodes: 2, ..ClusterOptions::with("--copies 1") }.in_front_of(&database.url(), "");
    let cluster = Cluster::start(ClusterOptions { config: Some(groups()), ..options });
    for (node, name) in cluster.running().zip(["Eva", "Ida"]) {
        assert_followed(&database, &mut node.connect(), name);
    }
}
