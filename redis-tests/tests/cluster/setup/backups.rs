//! `forebay backup` saves all that a cluster needs, and `forebay restore` gives it to a new one.

use std::fs;

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use tempfile::TempDir;

const GROUP: &str = r#"
[[group]]
name = "thing"
key = "thing:{id}"
load = "SELECT name FROM things WHERE id = $1"
as = "string"
"#;

const LIBRARY: &str = "#!lua name=shop\nredis.register_function('answer', function() return 42 end)";

fn database() -> Database {
    Database::start("CREATE TABLE things (id int PRIMARY KEY, name text); INSERT INTO things VALUES (1, 'hat')")
}

fn start(database: &Database, nodes: usize, groups: &str) -> Cluster {
    Cluster::start(ClusterOptions { nodes, ..ClusterOptions::default() }.in_front_of(&database.url(), groups))
}

/// Writes a file, and returns its path.
fn file(directory: &TempDir, name: &str, content: impl AsRef<[u8]>) -> String {
    let path = directory.path().join(name);
    fs::write(&path, content).expect("the file is written");
    path.display().to_string()
}

#[test]
fn a_new_cluster_gets_the_keys_functions_users_and_sets_of_a_backup() {
    let (database, directory) = (database(), TempDir::new().expect("a directory"));
    let mut old = start(&database, 3, "");
    let groups = file(&directory, "groups.toml", GROUP);
    old.forebay(0, &["groups", "apply", &groups, "--set", "shop"]).expect("valid groups");
    let mut client = old.nodes[0].connect();
    client.call(&["FUNCTION", "LOAD", LIBRARY]).expect("a reply");
    client.run_all(
        ["RPUSH jobs a b", "CONFIG SET notify-keyspace-events Ex", "ACL SETUSER a@b on >secret ~* &* +@all"]
            .map(str::to_owned),
    );
    assert_eq!(client.command("ACL SETUSER default off"), Reply::ok());

    let (backup, password) = (file(&directory, "shop.rdb", ""), file(&directory, "password", "secret\n"));
    let refusal = old.forebay(1, &["backup", &backup]).expect_err("the default user is off");
    assert!(refusal.contains("NOAUTH"), "{refusal}");
    old.forebay(1, &["backup", &backup, "--user", "a@b", "--password-file", &password]).expect("a backup");
    drop(old);

    let mut new = start(&database, 1, "");
    let mut damaged = fs::read(&backup).expect("the backup");
    *damaged.last_mut().expect("a checksum") ^= 1;
    let refusal = new.forebay(0, &["restore", &file(&directory, "damaged.rdb", damaged)]).expect_err("damage");
    assert!(refusal.contains("checksum"), "{refusal}");
    new.forebay(0, &["restore", &backup]).expect("the failed restore has changed nothing");

    assert!(eventually(TIMEOUT, || new.nodes[0].connect().command("LLEN jobs").is_error("NOAUTH")));
    let mut client = new.nodes[0].connect();
    assert_eq!(client.command("AUTH a@b secret"), Reply::ok());
    assert_eq!(client.command("LLEN jobs"), Reply::Integer(2));
    assert_eq!(client.command("FCALL answer 0"), Reply::Integer(42));
    assert_eq!(client.command("GET thing:1"), Reply::bulk("hat"));
    assert_eq!(client.command("CONFIG GET notify-keyspace-events").items().expect("a pair")[1], Reply::bulk("xE"));
    new.forebay(0, &["groups", "list"]).expect_err("the restored users protect the peer port, too");
    assert!(new.forebay(0, &["groups", "list", "--requirepass", "secret"]).expect("a list").contains("shop"));
}

#[test]
fn a_restore_overwrites_only_on_request_and_keeps_configured_groups() {
    let (database, directory) = (database(), TempDir::new().expect("a directory"));
    let mut cluster = start(&database, 1, GROUP);
    let (mut client, backup) = (cluster.nodes[0].connect(), file(&directory, "shop.rdb", ""));
    client.command("SET stock old");
    let has_groups = |printed: String| printed.contains("saved the groups");
    assert!(eventually(TIMEOUT, || cluster.forebay(0, &["backup", &backup]).is_ok_and(has_groups)));
    client.command("SET stock new");

    let refusal = cluster.forebay(0, &["restore", &backup]).expect_err("the cluster has a key");
    assert!(refusal.contains("--replace"), "{refusal}");
    assert_eq!(client.command("GET stock"), Reply::bulk("new"));
    cluster.forebay(0, &["restore", &backup, "--replace"]).expect("a restore");
    assert_eq!(client.command("GET stock"), Reply::bulk("old"));
    assert!(cluster.forebay(0, &["groups", "list"]).expect("a list").contains("no groups were applied"));

    client.command("DEL stock");
    assert_eq!(client.command("GET thing:1"), Reply::bulk("hat"));
    cluster.forebay(0, &["restore", &backup]).expect("cached rows are no obstacle");

    let mut without_groups = start(&database, 1, "");
    without_groups.forebay(0, &["restore", &backup]).expect("a restore");
    assert_eq!(without_groups.nodes[0].connect().command("GET thing:1"), Reply::bulk("hat"));
}

#[test]
fn a_restore_removes_a_password_or_a_group_only_on_request() {
    let (database, directory) = (database(), TempDir::new().expect("a directory"));
    let (mut old, backup) = (start(&database, 1, ""), file(&directory, "shop.rdb", ""));
    let others = file(&directory, "others.toml", GROUP.replace("\"thing", "\"other"));
    old.forebay(0, &["groups", "apply", &others]).expect("valid groups");
    old.nodes[0].connect().run_all(["SET thing:1 mine", "ACL SETUSER default nopass"].map(str::to_owned));
    old.forebay(0, &["backup", &backup]).expect("a backup");

    let options = ClusterOptions { nodes: 1, ..ClusterOptions::default() };
    let mut new = Cluster::start(options.in_front_of(&database.url(), GROUP));
    assert_eq!(new.nodes[0].connect().command("CONFIG SET requirepass secret"), Reply::ok());
    let restore = ["restore", &backup, "--requirepass", "secret"];
    let refusal = new.forebay(0, &restore).expect_err("the password would go");
    assert!(refusal.contains("nopass"), "{refusal}");
    let printed = new.forebay(0, &[&restore[..], &["--replace"]].concat()).expect("a restore");
    assert!(printed.contains("without a password") && printed.contains("removed the group \"thing\""), "{printed}");
    assert!(eventually(TIMEOUT, || new.nodes[0].connect().command("GET thing:1") == Reply::bulk("mine")));
}
