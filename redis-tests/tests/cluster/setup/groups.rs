//! A group defines which keys are loaded from the database, and by which query. The tests replace
//! groups while a cluster runs. Values that were loaded under the old definition are not served any
//! more, and invalid groups change nothing.

use std::fs;
use std::thread;

use forebay_redis_tests::cluster::node::{NodeProcess, PORTS, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::groups::followed_only_on_request;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

/// The number of rows in the only table.
const ROWS: usize = 300;

#[test]
fn a_changed_group_serves_no_value_of_its_old_definition() {
    let database = database();
    let mut cluster = start(&database);
    apply(&mut cluster, 0, &groups("old", "read_only = false")).expect("the groups are right");
    await_version(&cluster, 1);
    let mut connection = cluster.nodes[0].connect();
    for n in 1..=ROWS {
        assert_eq!(connection.command(&format!("GET thing:{n}")), Reply::bulk(&format!("old {n}")));
    }
    assert_eq!(connection.command("GET thing:0"), Reply::NilBulk, "this row does not exist");
    // A value that a client has set does not depend on the definition.
    assert_eq!(connection.command("SET thing:5 mine"), Reply::ok());

    let printed = apply(&mut cluster, 1, &groups("new", "")).expect("the groups are right");
    assert!(printed.contains("changed  thing") && printed.contains("version 2"), "{printed}");
    await_version(&cluster, 2);
    for node in &cluster.nodes {
        let mut connection = node.connect();
        for n in (1..=ROWS).filter(|n| *n != 5) {
            assert_eq!(connection.command(&format!("GET thing:{n}")), Reply::bulk(&format!("new {n}")), "at {node}");
        }
        assert_eq!(connection.command("GET thing:5"), Reply::bulk("mine"), "at {node}");
        assert_eq!(connection.command("GET thing:0"), Reply::NilBulk);
    }
    let names: Vec<String> = (1..=ROWS).map(|n| format!("thing:{n}")).collect();
    cluster.await_equal_replicas(&names, TIMEOUT);

    // The group is removed: its loaded values are gone, and its keys become plain keys.
    let printed =
        apply(&mut cluster, 2, &groups("new", "").replace("thing:", "other:").replace("\"thing\"", "\"other\""))
            .expect("the groups are right");
    assert!(printed.contains("new      other") && printed.contains("removed  thing"), "{printed}");
    await_version(&cluster, 3);
    for node in &cluster.nodes {
        let mut connection = node.connect();
        for n in (1..=ROWS).filter(|n| *n != 5) {
            assert_eq!(connection.command(&format!("GET thing:{n}")), Reply::NilBulk, "at {node}");
        }
        assert_eq!(connection.command("GET other:7"), Reply::bulk("new 7"), "at {node}");
    }
    let is_tidy = || cluster.nodes[0].connect().command("DBSIZE") == Reply::Integer(2);
    assert!(eventually(TIMEOUT, is_tidy), "entries remain: {}", cluster.nodes[0].connect().command("DBSIZE"));
}

#[test]
fn sync_holds_on_all_nodes_beside_a_group_that_cannot_be_followed() {
    let database = database();
    let mut cluster = start(&database);
    database.sql("ALTER TABLE things ADD gone int");
    apply(&mut cluster, 0, &groups("row", "invalidated_by = ['things(id; gone)']")).expect("the groups are right");
    await_version(&cluster, 1);
    cluster.await_feed("wal");
    database.sql("ALTER TABLE things DROP gone");
    let mut clients = Vec::from_iter(cluster.nodes.iter().map(NodeProcess::connect));
    for n in 1..=12 {
        let get = format!("GET thing:{n}");
        for client in &mut clients {
            assert_eq!(client.run_all(vec![get.clone(); 20]), vec![Reply::bulk(&format!("row {n}")); 20]);
        }
        database.sql(&format!("DELETE FROM things WHERE id = {n}"));
        assert_eq!(clients[n % 3].command("FOREBAY.SYNC 60000"), Reply::ok());
        for client in &mut clients {
            assert_eq!(client.command(&get), Reply::NilBulk);
        }
    }
}

#[test]
fn compress_and_read_only_apply_on_all_nodes() {
    let database = database();
    let mut cluster = start(&database);
    let long = "row ".repeat(5_000);
    for (wrong, words) in [
        (groups("a", "compress = 'yes'"), "neither true nor false"),
        (groups("a", "compress = true").replace("\"string\"", "\"hash\""), "a hash cannot be compressed"),
        (groups("a", "read_only = true\nwrite = 'around'"), "forbids the writes"),
    ] {
        assert!(apply(&mut cluster, 0, &wrong).is_err_and(|error| error.contains(words)), "{wrong}");
    }
    apply(&mut cluster, 0, &groups(&long, "compress = true\nread_only = false")).expect("the groups are right");
    await_version(&cluster, 1);
    let mut client = cluster.nodes[0].connect();
    assert_eq!(client.command("GET thing:1"), Reply::bulk(&format!("{long} 1")));
    assert_eq!(client.command(&format!("MSET thing:2 '{long}' thing:3 '{long}' plain '{long}'")), Reply::ok());
    for line in ["MULTI", "APPEND thing:4 a", "APPEND thing:4 b", "EXEC"] {
        client.command(line);
    }
    cluster.await_equal_replicas(&["thing:1", "thing:2", "thing:3", "thing:4", "plain"].map(str::to_owned), TIMEOUT);
    let counts = cluster.nodes.iter().map(|node| node.connect().figure("forebay", "hiding_writes"));
    assert_eq!(counts.sum::<u64>(), 3, "only the owner counts a hidden row, and only once");

    apply(&mut cluster, 0, &groups(&long, "compress = true\nread_only = true")).expect("the groups are right");
    await_version(&cluster, 2);
    for node in &cluster.nodes {
        let mut client = node.connect();
        assert!(client.command("SET thing:1 mine").words().contains("read-only group"), "at {node}");
        assert_eq!(client.command("READONLY"), Reply::ok());
        for (key, is_compressed) in [("thing:1", true), ("thing:2", true), ("plain", false)] {
            let Reply::Integer(bytes) = client.command(&format!("MEMORY USAGE {key}")) else { panic!("no {key}") };
            assert_eq!(bytes < 1_000, is_compressed, "{key} takes {bytes} bytes at {node}");
            assert!(client.command(&format!("GET {key}")).words().starts_with(&long), "{key} at {node}");
        }
    }
}

/// Only the ttl changes, so no key has to be loaded again.
#[test]
fn a_group_with_the_same_query_keeps_its_entries() {
    let database = database();
    let mut cluster = start(&database);
    apply(&mut cluster, 0, &groups("old", "")).expect("the groups are right");
    await_version(&cluster, 1);
    let mut connection = cluster.nodes[2].connect();
    for n in 1..=ROWS {
        assert_eq!(connection.command(&format!("GET thing:{n}")), Reply::bulk(&format!("old {n}")));
    }
    // The database's statistics would also count the checks of the new groups.
    let loads = |cluster: &Cluster| cluster.running().map(|node| node.counter("loads")).sum::<u64>();
    let before = loads(&cluster);
    assert!(before >= ROWS as u64);
    apply(&mut cluster, 0, &groups("old", "ttl = \"1h\"")).expect("the groups are right");
    await_version(&cluster, 2);
    for n in 1..=ROWS {
        assert_eq!(connection.command(&format!("GET thing:{n}")), Reply::bulk(&format!("old {n}")));
    }
    assert_eq!(loads(&cluster), before, "a key was loaded again");
    let again = apply(&mut cluster, 1, &groups("old", "ttl = \"60m\" # the same")).expect("the groups are right");
    assert!(again.contains("nothing differs") && again.contains("version 2"), "{again}");
}

/// The groups change while a load is in flight. Requests that arrive after the change must not get
/// the value of this load.
#[test]
fn a_load_in_flight_is_discarded_when_its_group_changes() {
    let database = database();
    let mut cluster = start(&database);
    let slow = groups("old", "").replace("WHERE id = $1", "WHERE id = $1 AND (SELECT pg_sleep(1)) IS NOT NULL");
    apply(&mut cluster, 0, &slow).expect("the groups are right");
    await_version(&cluster, 1);
    let waiters: Vec<_> = (0..3)
        .map(|node| {
            let mut connection = cluster.nodes[node].connect();
            thread::spawn(move || connection.command("GET thing:7"))
        })
        .collect();
    database.await_asleep("pg_sleep");
    apply(&mut cluster, 0, &groups("new", "")).expect("the groups are right");
    await_version(&cluster, 2);
    for node in &cluster.nodes {
        assert_eq!(node.connect().command("GET thing:7"), Reply::bulk("new 7"), "at {node}");
    }
    for waiter in waiters {
        // These clients sent their requests before the change.
        let reply = waiter.join().expect("no panic");
        assert!(reply == Reply::bulk("old 7") || reply == Reply::bulk("new 7"), "{reply}");
    }
    for node in &cluster.nodes {
        assert_eq!(node.connect().command("GET thing:7"), Reply::bulk("new 7"), "at {node}, afterwards");
    }
}

mod faults {
    use super::*;

    #[test]
    fn joined_and_restarted_nodes_use_the_groups_of_the_cluster() {
        let database = database();
        let mut cluster = start(&database);
        let listed = cluster.forebay(0, &["groups", "list"]).expect("the command succeeds");
        assert!(listed.contains("no groups were applied") && listed.contains("own:{id}"), "{listed}");
        assert_eq!(cluster.nodes[0].connect().command("GET own:7"), Reply::bulk("own 7"));
        apply(&mut cluster, 0, &groups("agreed", "")).expect("the groups are right");
        let joined = cluster.add();
        cluster.await_settled();
        cluster.nodes[1].kill();
        cluster.nodes[1].restart();
        cluster.await_settled();
        await_version(&cluster, 1);
        for node in &cluster.nodes {
            assert_eq!(node.connect().command("GET thing:7"), Reply::bulk("agreed 7"), "at {node}");
            assert_eq!(node.connect().command("GET own:7"), Reply::NilBulk, "{node} uses the groups of its own file");
        }
        let log = cluster.nodes[1].output();
        assert!(
            log.lines().any(|line| line.contains("WARN") && line.contains("differ from the applied ones")),
            "{log}"
        );
        let shown = cluster.forebay(joined, &["groups", "show", "thing"]).expect("the group exists");
        assert!(shown.starts_with("[[group]]\nname = \"thing\"\nkey = \"thing:{id}\"\n"), "{shown}");
    }

    #[test]
    #[ignore = "long: run it by make test-long"]
    fn invalid_groups_are_refused_with_the_reason() {
        let mut database = database();
        let mut cluster = start(&database);
        apply(&mut cluster, 0, &groups("old", "")).expect("the groups are right");
        let refused = |cluster: &mut Cluster, text: &str, words: &[&str]| {
            let printed = apply(cluster, 1, text).expect_err("the groups were accepted");
            assert!(words.iter().all(|word| printed.contains(word)), "not all of {words:?} are in:\n{printed}");
        };
        let two_faults = groups("new", "ttl = \"soon\"\nlod = 1");
        refused(&mut cluster, &two_faults, &["groups.toml:", "soon", "did you mean `load`", "2 errors"]);
        refused(
            &mut cluster,
            &groups("new", "").replace("FROM things", "FROM thngs"),
            &["group \"thing\".load", "thngs"],
        );
        refused(&mut cluster, "# nothing", &["no [[group]]", "--allow-empty"]);
        refused(&mut cluster, &"#".repeat((1 << 20) + 1), &["1048577 bytes", "1048576"]);
        let missing = cluster.forebay(0, &["groups", "apply", "/no/such/file"]).expect_err("the file is missing");
        assert!(missing.contains("/no/such/file cannot be read"), "{missing}");
        let unknown = cluster.forebay(0, &["groups", "show", "thinh"]).expect_err("the group is unknown");
        assert!(unknown.contains("did you mean \"thing\""), "{unknown}");

        database.stop();
        refused(&mut cluster, &groups("new", ""), &["cannot be reached", "--unchecked"]);
        assert!(cluster.forebay(1, &["groups", "list"]).expect("the command succeeds").contains("version 1,"));
        let file = write(&cluster, &groups("new", "").replace("FROM things", "FROM thngs"));
        cluster.forebay(1, &["groups", "apply", "--unchecked", &file]).expect("the SQL is not checked");
        await_version(&cluster, 2);
        database.start_again();
        let fails = |node: &NodeProcess| matches!(node.connect().command("GET thing:8"), Reply::Error(text) if text.starts_with(b"ORIGINERR"));
        assert!(eventually(TIMEOUT, || fails(&cluster.nodes[0])), "an invalid query returns no error");
        assert!(cluster.nodes.iter().all(NodeProcess::is_ready), "a group with an invalid query makes a node unready");

        cluster.nodes[2].kill();
        cluster.nodes[1].kill();
        refused_alone(&mut cluster);
        let refusal = cluster.forebay(2, &["groups", "list"]).expect_err("the node is down");
        assert!(refusal.contains("--node must name the peer port"), "{refusal}");
    }
}

/// A single node of three cannot change the groups. It also does not know whether its own version
/// is still current.
fn refused_alone(cluster: &mut Cluster) {
    let same = groups("new", "").replace("FROM things", "FROM thngs");
    for text in [groups("new", ""), same] {
        let file = write(cluster, &text);
        let printed = cluster.forebay(0, &["groups", "apply", "--unchecked", &file]);
        let printed = printed.expect_err("a minority has changed the groups");
        assert!(printed.contains("leader") || printed.contains("not known whether"), "{printed}");
        assert!(printed.contains("hint:"), "{printed}");
    }
    let status = cluster.command(0, &["status"]).expect_err("a node without its cluster reports success");
    assert!(status.starts_with("this node cannot reach its cluster, so this status may be out of date\n"), "{status}");
    assert!(status.contains(" up ") && status.contains("is cut off"), "{status}");
}

// ---- helpers ------------------------------------------------------------------------------------

#[test]
fn check_tests_the_applied_groups_of_a_data_directory_or_of_other_nodes() {
    let database = database();
    let mut cluster = start(&database);
    apply(&mut cluster, 0, &groups("new", "")).expect("the groups are right");
    await_version(&cluster, 1);
    let (url, data) = (database.url(), cluster.nodes[0].data().display().to_string());
    let peer = format!("{}:{}", cluster.nodes[1].host(), PORTS.peer);
    let sources = [["--data-dir", &data], ["--join", &peer]];
    let mut check = |source: &[&str]| cluster.run(&[&["check", "--verbose", "--origin", &url], source].concat());
    for source in sources {
        let printed = check(&source).expect("the groups are right");
        assert!(printed.contains("version 1 of the applied groups") && printed.contains("\"thing\""), "{printed}");
    }
    database.sql("ALTER TABLE things RENAME TO others");
    for source in sources {
        let printed = check(&source).expect_err("the table is gone");
        assert!(printed.contains("\"things\" does not exist"), "{printed}");
    }
    let printed = check(&["--join", &format!("{}:1", peer.split(':').next().expect("a host"))]).expect("a warning");
    assert!(printed.contains("are not checked"), "{printed}");
}

fn database() -> Database {
    Database::start(&format!(
        "CREATE TABLE things (id int PRIMARY KEY); INSERT INTO things SELECT generate_series(1, {ROWS});"
    ))
}

/// Three nodes with a group in their own configuration files.
fn start(database: &Database) -> Cluster {
    let own = groups("own", "").replace("thing:", "own:").replace("\"thing\"", "\"own\"");
    Cluster::start(ClusterOptions::default().in_front_of(&database.url(), &own))
}

/// One group whose values consist of `word` and the id.
fn groups(word: &str, more: &str) -> String {
    let load = format!("SELECT '{word} ' || id FROM things WHERE id = $1");
    format!("[[group]]\nname = \"thing\"\nkey = \"thing:{{id}}\"\nload = \"{load}\"\nas = \"string\"\n{more}\n")
}

fn apply(cluster: &mut Cluster, node: usize, text: &str) -> Result<String, String> {
    let file = write(cluster, text);
    cluster.forebay(node, &["groups", "apply", &file])
}

fn write(cluster: &Cluster, text: &str) -> String {
    let file = cluster.nodes[0].data().with_file_name("groups.toml");
    fs::write(&file, followed_only_on_request(text)).expect("the file is written");
    file.display().to_string()
}

/// Waits until all nodes use this version of the groups.
fn await_version(cluster: &Cluster, version: u64) {
    let line = format!("groups_version:{version}\r\n");
    let uses = |node: &NodeProcess| {
        let reply = node.connect().command("INFO forebay");
        reply.text().is_some_and(|text| String::from_utf8_lossy(text).contains(&line))
    };
    assert!(eventually(TIMEOUT, || cluster.running().all(uses)), "not all nodes use version {version}");
}
