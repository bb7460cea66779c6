//! Round trips through the releases of Redis and Valkey that `scripts/release` installs.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::RedisServer;
use forebay_redis_tests::sizes;

use super::data::{add_field_deadlines, assert_field_deadlines, assert_same, contents, fill, run_all};
use super::every_write::follow_every_write;
use super::live::{EVENTS, follow_under_writes};
use super::{forebay, succeeds, text, url};

const REDIS_7_2: &str = "redis-server=7.2";
const REDIS_8: &str = "redis-server=8";
const VALKEY: &str = "valkey-server=9.1";

/// The releases with deadlines of hash fields, each with its `--rdb-version`.
const WITH_FIELD_DEADLINES: [(&str, &str); 2] = [(REDIS_8, "12"), (VALKEY, "80")];

#[test]
#[ignore = "needs servers from conda-forge: make test-migration"]
fn forebay_imports_the_files_and_the_payloads_of_each_release() {
    let node = forebay();
    let (mut new, to) = (node.connect(), url(node.address()));
    for release in ["redis-server=6.2", "redis-server=7.0", REDIS_7_2, REDIS_8, VALKEY] {
        let directory = tempfile::tempdir().expect("a directory");
        // The nodes of a long list are then compressed in memory, and saved in that form.
        let source = start(release, &["--dir", text(directory.path()), "--list-compress-depth", "1"]);
        let (mut old, has_deadlines) = (source.connect(), WITH_FIELD_DEADLINES.iter().any(|with| with.0 == release));
        fill(&mut old);
        run_all(&mut old, "PFADD counted a b c|GEOADD places 13.4 52.5 Berlin");
        if has_deadlines {
            add_field_deadlines(&mut old);
        }
        run_all(&mut old, "SAVE");
        for from in [text(&directory.path().join("dump.rdb")), &url(source.address())] {
            new.command("FLUSHALL");
            println!("{release}: {}", succeeds(&["import", from, "--to", &to, "--verify"], &["no difference"]));
            assert_same(&contents(&mut old, "*"), &contents(&mut new, "*"));
            if has_deadlines {
                assert_field_deadlines(&mut new);
            }
        }
    }
}

#[test]
#[ignore = "needs servers from conda-forge: make test-migration"]
fn redis_and_valkey_load_an_export() {
    let (node, directory) = (forebay(), tempfile::tempdir().expect("a directory"));
    let (mut new, from, file) = (node.connect(), url(node.address()), directory.path().join("dump.rdb"));
    fill(&mut new);
    add_field_deadlines(&mut new);
    let original = contents(&mut new, "*");
    for (release, version) in [(REDIS_7_2, "11"), (VALKEY, "11")].into_iter().chain(WITH_FIELD_DEADLINES) {
        let export = ["export", text(&file), "--from", &from, "--rdb-version", version];
        succeeds(&export, &[&format!("RDB version {version}")]);
        let server = start(release, &["--dir", text(directory.path()), "--sanitize-dump-payload", "yes"]);
        let mut back = server.connect();
        back.await_reply("EXISTS text", &Reply::Integer(1));
        assert_same(&original, &contents(&mut back, "*"));
        if version != "11" {
            assert_field_deadlines(&mut back);
        }
        // Forebay reads the deadlines from each version.
        new.command("FLUSHALL");
        succeeds(&["import", text(&file), "--to", &from], &[]);
        assert_field_deadlines(&mut new);
    }
}

#[test]
#[ignore = "needs servers from conda-forge: make test-migration"]
fn a_cluster_follows_valkey_under_writes_and_its_replicas_have_the_keys() {
    let source = start(VALKEY, &["--notify-keyspace-events", "EA"]);
    let mut cluster = Cluster::start(ClusterOptions::with("--min-acks 2"));
    let (target, owner) = (cluster.addresses()[0], 1);
    follow_under_writes(&source, target, sizes::filling());
    cluster.nodes[owner].kill();
    cluster.await_settled_with(2);
    let mut new = Connection::open(target).expect("a connection");
    assert_same(&contents(&mut source.connect(), "[^kn]*"), &contents(&mut new, "[^kn]*"));
}

#[test]
#[ignore = "needs servers from conda-forge: make test-migration"]
fn every_write_command_of_each_release_is_followed() {
    for release in [REDIS_7_2, VALKEY, REDIS_8] {
        println!("{release}");
        follow_every_write(&start(release, &EVENTS));
    }
}

fn start(release: &str, args: &[&str]) -> RedisServer {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/release");
    let output = Command::new(script).arg(release).stderr(Stdio::inherit()).output().expect("the script runs");
    assert!(output.status.success(), "{release} cannot be installed");
    let binary = PathBuf::from(String::from_utf8_lossy(&output.stdout).trim());
    RedisServer::start_binary(&binary, args).expect("the server starts")
}
