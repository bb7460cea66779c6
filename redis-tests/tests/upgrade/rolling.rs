//! A cluster of an earlier release is upgraded node by node while clients use it, and downgraded
//! the same way. The present release also opens data directories of the earlier release.

use std::path::Path;
use std::process::Command;

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::cluster::origin::{GROUPS, OriginDatabase, Table};
use forebay_redis_tests::database::Database;
use forebay_redis_tests::load::{Load, LoadOptions};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{forebay_binary, old_forebay_binary};
use forebay_redis_tests::sizes;

/// The number of keys that are written before the upgrade, and must survive it and the downgrade.
const KEPT: u32 = 2_000;

/// The format of this release.
const FORMAT: &str = concat!(env!("CARGO_PKG_VERSION_MAJOR"), ".", env!("CARGO_PKG_VERSION_MINOR"));

/// The number of collections of each type that change during the upgrade.
const COLLECTIONS: usize = 50;

#[test]
#[ignore = "long: run it by make test-upgrade"]
fn earlier_releases_are_refused_by_name_once_the_upgrade_is_finished() {
    let mut cluster = prepare(ClusterOptions::default());
    let frontend = cluster.prepare_frontend(&[0]);
    cluster.frontends[frontend].set_program(&old_forebay_binary());
    cluster.nodes.iter_mut().chain(&mut cluster.frontends).for_each(NodeProcess::start);
    cluster.await_settled();
    let finish = |cluster: &mut Cluster, node| cluster.forebay(node, &["cluster", "finish-upgrade"]);
    for node in [0, 1] {
        replace(&mut cluster.nodes[node], &forebay_binary());
        cluster.await_settled();
    }
    let old = format!("{}.{}", old_release().0, old_release().1);
    let has_old_version = format!("has version {old}.");
    let refused = finish(&mut cluster, 0).expect_err("node 3 is of the earlier release");
    assert!(refused.contains(&has_old_version) && refused.contains("hint:"), "{refused}");
    replace(&mut cluster.nodes[2], &forebay_binary());
    cluster.await_settled();
    let needed = std::fs::read_to_string(cluster.nodes[0].data().join("release"));
    assert!(needed.ok().is_none_or(|needed| needed.trim() == old), "the upgrade has finished itself");
    let status = cluster.forebay(0, &["cluster", "status"]).expect("a status");
    assert!(status.contains("run `forebay cluster finish-upgrade`"), "{status}");
    cluster.frontends[frontend].assert_serves();

    let finished = finish(&mut cluster, 1).expect("all nodes are upgraded");
    assert!(finished.contains(&format!("version {FORMAT}")), "{finished}");
    assert_eq!(finish(&mut cluster, 1), Ok(finished), "the command can be repeated");
    cluster.frontends[frontend]
        .await_words(&[&format!("uses format {FORMAT}"), &format!("this frontend has version {old}")]);
    let needed = cluster.nodes[2].data().join("release");
    assert!(eventually(TIMEOUT, || std::fs::read_to_string(&needed).is_ok_and(|text| text.trim() == FORMAT)));

    cluster.nodes[2].terminate();
    assert!(cluster.nodes[2].await_end().success());
    cluster.nodes[2].set_program(&old_forebay_binary());
    cluster.nodes[2].start();
    cluster.nodes[2].await_words(&[&format!("{FORMAT} or a later one"), &old]);
    for node in [&mut cluster.nodes[2], &mut cluster.frontends[frontend]] {
        node.kill_if_running();
        node.set_program(&forebay_binary());
        node.start();
    }
    cluster.await_settled();
    cluster.frontends[frontend].assert_serves();
    change_collections(&cluster.nodes[2], 1);
}

/// Feed leaders of both releases continue at each other's checkpoints.
#[test]
#[ignore = "long: run it by make test-upgrade"]
fn changes_of_the_database_arrive_at_each_step_of_an_upgrade_and_a_downgrade() {
    let groups = ["wal", "notify"].map(|feed| {
        format!(
            "[[group]]\nname = '{feed}'\nkey = '{feed}:{{id}}'\nload = 'SELECT count FROM counters WHERE id = $1'\n\
             as = 'string'\ninvalidated_by = ['counters(id)']\nfeed = '{feed}'\n"
        )
    });
    let database = Database::start("CREATE TABLE counters (id int PRIMARY KEY, count int)");
    database.sql("INSERT INTO counters SELECT n, 0 FROM generate_series(1, 200) n");
    let values = "SELECT feed || id, count FROM counters, unnest(ARRAY['wal:', 'notify:']) feed";
    let mut cluster = prepare(ClusterOptions::default().in_front_of(&database.url(), &groups.concat()));
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    for program in [forebay_binary(), old_forebay_binary(), forebay_binary()] {
        for node in 0..cluster.nodes.len() {
            database.await_same_values(&mut cluster.nodes[node].connect(), values);
            database.sql("UPDATE counters SET count = count + 1 WHERE id % 2 = 0");
            replace(&mut cluster.nodes[node], &program);
            database.sql("UPDATE counters SET count = count + 1 WHERE id % 2 = 1");
            cluster.await_settled();
        }
    }
    database.await_same_values(&mut cluster.nodes[0].connect(), values);
    database.await_sql("SELECT count(*) FROM pg_replication_slots", "1");
    cluster.command(0, &["finish-upgrade"]).unwrap();
    for node in &cluster.nodes {
        database.sql("UPDATE counters SET count = count + 1");
        database.await_same_values(&mut node.connect(), values);
    }
}

/// The downgrade shows that the rules which `--tables` derives for a policy do not finish the
/// upgrade.
#[test]
#[ignore = "long: run it by make test-upgrade"]
fn tables_stay_fresh_during_an_upgrade_and_a_downgrade() {
    let database = Database::start(
        "CREATE ROLE app LOGIN REPLICATION; GRANT ALL ON DATABASE postgres TO app; GRANT ALL ON SCHEMA public TO app; \
         SET ROLE app; CREATE TABLE owners (id int PRIMARY KEY); CREATE TABLE counters (id int PRIMARY KEY, count int); \
         INSERT INTO owners SELECT generate_series(1, 50); INSERT INTO counters SELECT id, 0 FROM owners; \
         ALTER TABLE counters ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; \
         CREATE POLICY owned ON counters USING (id IN (SELECT id FROM owners))",
    );
    let url = database.url().replace("postgres@", "app@");
    let mut cluster = prepare(ClusterOptions::with(&format!("--origin {url} --tables owners,counters")));
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    let values = "SELECT 'counters:' || id, row_to_json(counters) FROM counters";
    for program in [forebay_binary(), old_forebay_binary()] {
        for node in 0..cluster.nodes.len() {
            replace(&mut cluster.nodes[node], &program);
            cluster.await_settled();
            database.sql("UPDATE counters SET count = count + 1");
            database.await_same_values(&mut cluster.nodes[node].connect(), values);
        }
    }
}

/// Nodes of the last release would neither follow such a group nor keep a group's consent to
/// writes.
#[test]
#[ignore = "long: run it by make test-upgrade"]
fn defaults_that_the_last_release_cannot_follow_begin_when_the_upgrade_is_finished() {
    let database =
        Database::start("CREATE TABLE counters (id int PRIMARY KEY, count int); INSERT INTO counters VALUES (1, 0)");
    let groups = "[[group]]\nname = 'counter'\nkey = 'counter:{id}'\nload = 'SELECT count FROM counters WHERE id = $1'\nas = 'string'\n";
    let options = ClusterOptions::with_defaults().in_front_of(&database.url(), "");
    let mut cluster = prepare(ClusterOptions { config: Some(groups.to_owned()), ..options });
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    for node in 0..cluster.nodes.len() {
        replace(&mut cluster.nodes[node], &forebay_binary());
        cluster.await_settled();
        let mut client = cluster.nodes[node].connect();
        assert_eq!(
            [client.command("GET counter:1"), client.command("SET counter:2 own")],
            [Reply::bulk("0"), Reply::ok()]
        );
    }
    assert_eq!(database.sql("SELECT count(*) FROM pg_publication"), "0");
    let trouble = || cluster.nodes[0].page("/api/console/overview");
    assert!(eventually(TIMEOUT, || trouble().contains("until the upgrade is finished")), "{}", trouble());

    database.sql("UPDATE counters SET count = 1");
    cluster.command(0, &["finish-upgrade"]).expect("all nodes are upgraded");
    for node in &cluster.nodes {
        database.await_same_values(&mut node.connect(), "SELECT 'counter:' || id, count FROM counters");
        assert!(eventually(TIMEOUT, || node.connect().command("SET counter:2 own").is_error("")));
        database.sql("UPDATE counters SET count = count + 1");
    }
}

/// When the nodes are killed, their journals contain acknowledged writes that the database does not
/// have yet.
#[test]
fn data_of_an_earlier_release_opens_with_its_pending_writes_and_groups() {
    const GROUPS: &str = r#"
[[group]]
name = "counter"
key = "counter:{id}"
load = "SELECT hits FROM counters WHERE id = $1"
as = "string"
write = "behind"
save = "INSERT INTO counters VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET hits = excluded.hits"
remove = "DELETE FROM counters WHERE id = $1"
"#;
    let mut database = Database::start("CREATE TABLE counters (id int PRIMARY KEY, hits bigint NOT NULL)");
    let mut cluster = prepare(ClusterOptions::default().in_front_of(&database.url(), GROUPS));
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    cluster.await_settled();
    let applied = cluster.nodes[0].data().with_file_name("applied.toml");
    std::fs::write(&applied, GROUPS.replace("counter:", "total:")).expect("a groups file is written");
    let groups = cluster.forebay(0, &["groups", "apply", &applied.display().to_string()]);
    groups.unwrap_or_else(|error| panic!("groups apply: {error}"));
    let ids = |cluster: &Cluster| cluster.nodes.iter().map(id_of).collect::<Vec<_>>();
    let before = ids(&cluster);

    database.stop();
    let mut client = cluster.nodes[0].connect();
    for id in 1..=50 {
        assert_eq!(client.command(&format!("SET total:{id} {id}")), Reply::ok());
    }
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    database.start_again();
    for node in &mut cluster.nodes {
        node.set_program(&forebay_binary());
        node.start();
    }
    cluster.await_settled();
    assert_eq!(ids(&cluster), before, "nodes have changed their ids");
    database.await_sql("SELECT count(*) FROM counters WHERE hits = id", "50");
    assert_eq!(cluster.nodes[1].connect().command("GET total:7"), Reply::bulk("7"));
    change_collections(&cluster.nodes[2], 1);
}

/// The first two numbers of the earlier release's version.
fn old_release() -> (u32, u32) {
    let printed =
        Command::new(old_forebay_binary()).arg("--version").output().expect("the earlier release runs").stdout;
    let printed = String::from_utf8_lossy(&printed);
    let mut numbers = printed.split([' ', '.']).filter_map(|word| word.parse().ok());
    numbers.next().zip(numbers.next()).unwrap_or_else(|| panic!("no version in `{printed}`"))
}

/// Adds one element to each collection by a transaction, and checks that no earlier one is lost.
/// The elements are long, so that replicas get whole values at first, and commands later.
fn change_collections(node: &NodeProcess, round: i64) {
    let mut client = node.connect();
    let element = format!("{round:0300}");
    for number in 0..COLLECTIONS {
        let [list, set, board] = ["list", "set", "board"].map(|name| format!("{{{number}}}:{name}"));
        assert_eq!(client.command("MULTI"), Reply::ok());
        for command in [
            format!("RPUSH {list} {element}"),
            format!("SADD {set} {element}"),
            format!("ZADD {board} {round} {element}"),
            format!("SCARD {set}"),
            format!("ZCARD {board}"),
        ] {
            client.command(&command);
        }
        let expected = [round, 1, 1, round, round].map(Reply::Integer);
        assert_eq!(client.command("EXEC").items(), Some(&expected[..]), "collections {number} at {node}");
    }
}

/// Creates nodes that run the earlier release.
fn prepare(options: ClusterOptions) -> Cluster {
    let mut cluster = Cluster::prepare(options);
    cluster.nodes.iter_mut().for_each(|node| node.set_program(&old_forebay_binary()));
    cluster
}

/// Stops the node in an orderly way, and starts it with another program.
pub(super) fn replace(node: &mut NodeProcess, program: &Path) {
    node.terminate();
    assert!(node.await_end().success(), "{node} does not shut down cleanly");
    node.set_program(program);
    node.restart();
}

pub(super) fn write_kept(node: &NodeProcess) {
    let mut client = node.connect();
    for number in 0..KEPT {
        assert_eq!(client.command(&format!("HSET kept:{number} number {number}")), Reply::Integer(1));
    }
}

pub(super) fn assert_kept(node: &NodeProcess) {
    let mut client = node.connect();
    let is_lost =
        |number: &u32| client.command(&format!("HGET kept:{number} number")) != Reply::bulk(&number.to_string());
    let lost = (0..KEPT).filter(is_lost).count();
    assert_eq!(lost, 0, "{lost} of {KEPT} keys are lost");
}

fn id_of(node: &NodeProcess) -> String {
    let reply = node.connect().command("CLUSTER MYID");
    String::from_utf8_lossy(reply.text().unwrap_or_else(|| panic!("CLUSTER MYID: {reply}"))).into_owned()
}

mod alone {
    use super::*;

    #[test]
    fn a_cluster_is_upgraded_and_downgraded_without_an_error() {
        let options = LoadOptions {
            clients: sizes::clients(),
            count_share: 0.1,
            retries_closed: true,
            seed: sizes::seed(),
            ..LoadOptions::default()
        };
        let origin = OriginDatabase::start(&options);
        let mut cluster = prepare(ClusterOptions::with_defaults().in_front_of(&origin.database.url(), GROUPS));
        cluster.nodes.iter_mut().for_each(NodeProcess::start);
        cluster.await_settled();
        origin.warm(&mut cluster.nodes[0].connect());
        write_kept(&cluster.nodes[0]);
        let mut rounds = 0;

        let load = Load::start(&options, &cluster.addresses());
        let mut watch = origin.watch(Table::Lasting, &load);
        load.await_right(sizes::answers(), TIMEOUT);
        println!("before: {}", watch.interval());
        for (direction, program) in [("upgrade", forebay_binary()), ("downgrade", old_forebay_binary())] {
            for node in 0..cluster.nodes.len() {
                replace(&mut cluster.nodes[node], &program);
                cluster.await_settled();
                load.await_right(sizes::answers() / 2, TIMEOUT);
                println!("{direction} of {}: {}", cluster.nodes[node], watch.interval());
                rounds += 1;
                change_collections(&cluster.nodes[node], rounds);
            }
            assert_kept(&cluster.nodes[0]);
        }
        let report = load.end();
        println!("{report}");
        assert!(report.wrong().is_empty(), "{:?}", report.wrong());
        assert_eq!(report.failed(), 0, "requests failed: {:?}", report.kinds());
    }
}
