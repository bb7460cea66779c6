//! The application's own keys whose names match a group, such as `jobs:queue` for `jobs:{id}`.

use forebay_redis_tests::cluster::node::TIMEOUT;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

use crate::postgres::feeds::sync::SYNC;

const USERS: &str = "CREATE TABLE users (id int PRIMARY KEY); INSERT INTO users VALUES (1)";

const GROUP: &str = "[[group]]\nname = 'users'\nkey = 'users:{id}'\nload = 'SELECT * FROM users WHERE id = $1'\n\
                     as = 'json'\ninvalidated_by = 'auto'\nread_only = false\n";

fn start(database: &Database, args: &str, groups: &str) -> Cluster {
    let options = ClusterOptions { nodes: 1, ..ClusterOptions::with(&format!("--save 1h {args}")) };
    let cluster = Cluster::start(options.in_front_of(&database.url(), groups));
    cluster.nodes[0].connect().await_reply(SYNC, &Reply::ok());
    cluster
}

fn restart(cluster: &mut Cluster, meanwhile: impl FnOnce()) {
    cluster.nodes[0].terminate();
    assert!(cluster.nodes[0].await_end().success());
    meanwhile();
    cluster.nodes[0].restart();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn a_key_that_no_row_can_have_survives_migrations_restarts_and_outages() {
    for (args, groups) in [("--tables all --tables-read-only=false", ""), ("", GROUP)] {
        let mut database = Database::start(USERS);
        let mut cluster = start(&database, args, groups);
        let mut client = cluster.nodes[0].connect();
        client.run_all(["SADD users:online ann", "SET users:1 hidden", "RPUSH jobs:queue one"].map(str::to_owned));
        database
            .sql("ALTER TABLE users ADD age int; CREATE TABLE jobs (id int PRIMARY KEY); INSERT INTO jobs VALUES (1)");
        client.await_reply("GET users:1", &Reply::bulk(r#"{"id":1,"age":null}"#));
        if groups.is_empty() {
            client.await_reply("GET jobs:1", &Reply::bulk(r#"{"id":1}"#));
        }
        database.sql("TRUNCATE users, jobs");
        client.await_reply(SYNC, &Reply::ok());
        assert_eq!(client.command("EXISTS users:online jobs:queue"), Reply::Integer(2));
        let dumped = client.command("FOREBAY.DUMP users:online");
        let payload = dumped.items().unwrap()[0].text().unwrap();
        assert_eq!(client.call(&[b"RESTORE", &b"users:away"[..], b"0", payload]).unwrap(), b"+OK\r\n");

        database.stop();
        assert_eq!(client.command("INCR users:visits"), Reply::Integer(1));
        assert!(client.command("INCR users:2").is_error("ORIGINDOWN"));
        // A groups file needs no database for its start, so its keys cannot be classified at first.
        restart(&mut cluster, || {
            if groups.is_empty() {
                database.start_again()
            }
        });
        if !groups.is_empty() {
            database.start_again();
        }
        let mut client = cluster.nodes[0].connect();
        client.await_reply(SYNC, &Reply::ok());
        assert_eq!(client.command("EXISTS users:online users:away users:visits jobs:queue"), Reply::Integer(4));
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
fn a_new_table_is_held_back_while_existing_keys_could_be_its_rows() {
    let database = Database::start(USERS);
    let create = |table| {
        drop(database.sql(&format!("CREATE TABLE {table} (id text PRIMARY KEY); INSERT INTO {table} VALUES ('a')")))
    };
    let mut cluster = start(&database, "--tables all", "");
    cluster.nodes[0].connect().run_all(["RPUSH jobs:queue one", "SET locks:mail 1"].map(str::to_owned));
    create("jobs");
    cluster.nodes[0].await_words(&["the table \"jobs\" is not served", "jobs:queue"]);
    restart(&mut cluster, || create("locks"));
    let mut client = cluster.nodes[0].connect();
    client.await_reply(SYNC, &Reply::ok());
    assert_eq!(client.command("EXISTS jobs:queue locks:mail"), Reply::Integer(2));
    assert!(cluster.nodes[0].page("/metrics").contains("forebay_held_tables 2"));

    for read in ["GET jobs:a", "MGET users:1 locks:a", "EXISTS jobs:a", "JSON.GET jobs:a"] {
        let reply = client.command(read);
        assert!(reply.is_error("ORIGINERR") && reply.words().contains("held back"), "{read} -> {reply}");
    }
    assert_eq!(
        [client.command("GET locks:mail"), client.command("LLEN jobs:done")],
        [Reply::bulk("1"), Reply::Integer(0)]
    );

    assert!(cluster.forebay(0, &["groups", "release", "users"]).unwrap_err().contains(r#"["jobs", "locks"]"#));
    cluster.forebay(0, &["groups", "release", "jobs"]).unwrap();
    client.await_reply("GET jobs:a", &Reply::bulk(r#"{"id":"a"}"#));
    client.await_reply("EXISTS jobs:queue locks:mail", &Reply::Integer(1));

    assert_eq!(client.command("SET users:own mine"), Reply::ok());
    database.sql("ALTER TABLE users ALTER id TYPE text");
    assert!(eventually(TIMEOUT, || {
        client.command("GET users:1");
        client.command("FOREBAY.EXPLAIN users:1").to_string().contains("held back")
    }));
    client.await_reply(SYNC, &Reply::ok());
    assert_eq!(client.command("GET users:own"), Reply::bulk("mine"));
}

#[test]
fn a_row_that_is_loaded_after_a_change_of_the_key_type_holds_back_no_table() {
    let database = Database::start(USERS);
    let cluster = start(&database, "--tables all", "");
    let mut client = cluster.nodes[0].connect();
    database.sql("ALTER TABLE users ALTER id TYPE text; INSERT INTO users VALUES ('a'), ('b:c')");
    assert!(eventually(TIMEOUT, || {
        client.command("MGET users:1 users:a");
        // Only the pattern of the new group takes a colon.
        client.command("GET users:b:c") == Reply::bulk(r#"{"id":"b:c"}"#)
    }));
}
