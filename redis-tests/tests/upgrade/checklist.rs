//! A cluster with the settings of the last release's production checklist is upgraded under load.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{forebay_binary, old_forebay_binary};

use super::rolling::replace;
use super::secret::await_settled_with_password;
use crate::cluster::setup::secret::{SECRET, logged_in};

const SETTINGS: &str = "preset = 'single-server'\nmaxmemory = '3gb'\nappendonly = true\nrequirepass = 'x'\n\
                        require_cluster_secret = true\n";
const GROUPS: &str = "[[group]]\nname = 'user'\nkey = 'user:{id}'\nload = 'SELECT name FROM users WHERE id = $1'\n\
                      as = 'string'\ninvalidated_by = 'auto'\n";

/// The number of jobs that are added between two steps.
const JOBS_OF_STEP: u64 = 500;

#[test]
#[ignore = "long: run it by make test-upgrade"]
fn a_cluster_with_the_settings_of_the_checklist_loses_no_job() {
    let database =
        Database::start("CREATE TABLE users (id int PRIMARY KEY, name text); INSERT INTO users VALUES (1, '')");
    let settings = format!("{SETTINGS}cluster_secret = '{SECRET}'\n");
    let mut cluster = Cluster::prepare(ClusterOptions::with_defaults().in_front_of(&database.url(), &settings));
    for node in &mut cluster.nodes {
        node.set_program(&old_forebay_binary());
        node.start();
    }
    await_settled_with_password(&cluster);
    let groups = cluster.nodes[0].data().with_file_name("site.toml");
    std::fs::write(&groups, GROUPS).unwrap();
    let apply = ["groups", "apply", groups.to_str().unwrap(), "--set", "site", "--cluster-secret", SECRET];
    cluster.forebay(0, &apply).unwrap();

    let (added, is_over) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let (addresses, counter, end) = (cluster.addresses(), Arc::clone(&added), Arc::clone(&is_over));
    let producer = std::thread::spawn(move || produce(&addresses, &counter, &end));
    for step in 0..=cluster.nodes.len() {
        match cluster.nodes.get_mut(step) {
            Some(node) => replace(node, &forebay_binary()),
            None => drop(cluster.command(0, &["finish-upgrade", "--cluster-secret", SECRET]).unwrap()),
        }
        await_settled_with_password(&cluster);
        database.sql(&format!("UPDATE users SET name = '{step}'"));
        for node in &cluster.nodes {
            logged_in(node, "x").await_reply("GET user:1", &Reply::bulk(&step.to_string()));
        }
        let enough = added.load(Relaxed) + JOBS_OF_STEP;
        assert!(eventually(TIMEOUT, || added.load(Relaxed) >= enough));
    }
    is_over.store(true, Relaxed);
    producer.join().unwrap();

    cluster.nodes.iter().for_each(NodeProcess::terminate);
    cluster.nodes.iter_mut().for_each(|node| assert!(node.await_end().success()));
    cluster.nodes.iter_mut().for_each(NodeProcess::start);
    await_settled_with_password(&cluster);
    println!("{added:?} jobs were acknowledged");
    assert_eq!(logged_in(&cluster.nodes[0], "x").command("SCARD jobs"), Reply::Integer(added.load(Relaxed) as i64));
}

/// Adds numbered jobs to a set. After a closed connection, it repeats the last one at the next
/// node.
fn produce(addresses: &[SocketAddr], added: &AtomicU64, is_over: &AtomicBool) {
    for address in addresses.iter().cycle() {
        let Ok(mut client) = Connection::open(*address) else { continue };
        let _closed = client.call(&["AUTH", "x"]);
        while let Ok(raw) = client.call(&["SADD", "jobs", &added.load(Relaxed).to_string()]) {
            assert!(matches!(Reply::parse(&raw), Reply::Integer(_)), "{}", Reply::parse(&raw));
            added.fetch_add(1, Relaxed);
            if is_over.load(Relaxed) {
                return;
            }
        }
    }
}
