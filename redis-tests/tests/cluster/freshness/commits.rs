//! Freshness in a cluster: every commit invalidates the keys of the changed rows on all nodes. This
//! also holds if a node dies, even the feed leader, which receives the changes from the database.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::checker::faults::signal;
use forebay_redis_tests::cluster::failover_client::FailoverClient;
use forebay_redis_tests::cluster::link_proxy::LinkConditions;
use forebay_redis_tests::cluster::node::{NodeProcess, TIMEOUT, wait_until};
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::stop_on_drop::StopOnDrop;

/// How long nodes are cut off from each other. This is shorter than an owner's lease (700 ms), so
/// the feed leader still serves the keys that it owns.
const CUT: Duration = Duration::from_millis(500);

/// Time limit for a reply during the cut.
const ANSWERED: Duration = Duration::from_millis(100);

const ROWS: usize = 200;

/// How long a node hangs.
const HANGS: Duration = Duration::from_secs(5);

const GROUPS: &str = r#"
[[group]]
name = "thing"
key = "thing:{id}"
load = "SELECT name FROM things WHERE id = $1"
as = "string"
invalidated_by = ["things(id)"]
"#;

#[test]
fn a_commit_is_seen_on_every_node_and_causes_one_load() {
    let (database, cluster) = start();
    let mut clients: Vec<Connection> = cluster.nodes.iter().map(|node| node.connect()).collect();
    await_all(&mut clients, "thing");
    database.reset_statistics();
    database.sql("UPDATE things SET name = 'new ' || id");
    await_all(&mut clients, "new");
    let loads = database.loaded_rows("FROM things");
    println!("{loads} loads of {ROWS} changed keys by three nodes");
    assert_eq!(loads, ROWS as u64);
    let names: Vec<String> = (1..=ROWS).map(|id| format!("thing:{id}")).collect();
    cluster.await_equal_replicas(&names, TIMEOUT);
}

/// Reads the keys that a node owns. Returns the longest time after which a read has still returned
/// a replaced value. Value number `n` was replaced at `commits[n + 1]`.
fn longest_delay(cluster: &Cluster, node: usize, commits: &Mutex<Vec<Instant>>, should_stop: &AtomicBool) -> Duration {
    let names: Vec<String> = (1..=ROWS).map(|id| format!("thing:{id}")).collect();
    let owned = cluster.owned_of(node, &names);
    let (mut client, mut longest) = (cluster.nodes[node].connect(), Duration::ZERO);
    for key in owned.iter().cycle().take_while(|_| !should_stop.load(Relaxed)) {
        let asked = Instant::now();
        let Reply::Bulk(value) = client.command(&format!("GET {}", names[*key])) else { continue };
        let value = String::from_utf8(value).expect("a text");
        let number: usize = value.split(' ').next().and_then(|number| number.parse().ok()).expect("a number");
        if let Some(replaced) = commits.lock().expect("no writer panicked").get(number + 1) {
            longest = longest.max(asked.saturating_duration_since(*replaced));
        }
    }
    longest
}

/// After a change, the freshness meter asks all nodes which value they would serve for the key: as
/// its owner, or from a replica. Without the guard `drop`, it must find stale values in both
/// places.
#[test]
fn the_freshness_meter_samples_owners_and_replicas() {
    let (database, cluster) = start_with(ClusterOptions::with("--replica-reads always --freshness-samples 200"));
    let name = "thing:7";
    let owner = cluster.owner_of(name);
    let ends = AtomicBool::new(false);
    let mut changes = 0;
    thread::scope(|scope| {
        let _over = StopOnDrop::new(&ends);
        for node in cluster.others(owner) {
            let (cluster, ends) = (&cluster, &ends);
            scope.spawn(move || {
                let mut client = cluster.nodes[node].connect();
                while !ends.load(Relaxed) {
                    client.command(&format!("GET {name}"));
                }
            });
        }
        // Between two commits, the other nodes have enough time to get the loaded value.
        let mut change_until = |what: &str, is_so: &dyn Fn() -> bool| {
            let is_so = || {
                changes += 1;
                database.sql(&format!("UPDATE things SET name = 'change {changes}' WHERE id = 7"));
                let next = Instant::now() + Duration::from_millis(300);
                let mut client = cluster.nodes[owner].connect();
                (1..=ROWS).for_each(|id| drop(client.command(&format!("GET thing:{id}"))));
                wait_until(next);
                is_so()
            };
            assert!(eventually(TIMEOUT, is_so), "{what}: {}", printed(&cluster));
        };
        let at = |place: &str, kind: &str| count(&cluster.nodes[0], place, kind);
        change_until("too few samples", &|| {
            ["owner", "replica"].iter().all(|place| at(place, "fresh_100ms") > 10)
                && ["owner", "replica"].iter().all(|place| at(place, "fresh_1s") > 0)
        });
        println!("{}", printed(&cluster));
        for node in &cluster.nodes {
            // On a busy machine, some invalidations are late, and the meter counts these values as
            // stale. So the test requires only that more than half of the values are fresh.
            for age in ["100ms", "1s"] {
                let share = node.info("forebay", &format!("fresh_ratio_{age}")).expect("a share");
                assert!(share.parse::<f64>().expect("a number") > 0.5, "{age}: {}", printed(&cluster));
            }
        }
        let (guard, places) = ("drop", ["owner", "replica"]);
        let before: Vec<u64> = places.iter().map(|place| at(place, "stale_100ms")).collect();
        set_guard(&cluster, guard, "0");
        change_until(&format!("too few stale values without the guard {guard}"), &|| {
            places.iter().zip(&before).all(|(place, before)| at(place, "stale_100ms") > before + 5)
        });

        println!("{}", printed(&cluster));
    });
}

mod faults {
    use super::*;

    #[test]
    fn no_invalidation_is_lost_when_a_node_dies() {
        let (database, mut cluster) = start();
        for victim in 0..3 {
            let before = format!("round {victim}");
            database.sql(&format!("UPDATE things SET name = '{before} ' || id"));
            let mut clients: Vec<Connection> = cluster.nodes.iter().map(|node| node.connect()).collect();
            await_all(&mut clients, &before);
            let after = format!("death of {victim}");
            cluster.nodes[victim].kill();
            // Each node has a replica of every key, and the feed leader confirms a change to the
            // database only when all replicas have applied it. So this change stays unconfirmed until
            // the cluster has detected the death, even if the victim is not the feed leader.
            database.sql(&format!("UPDATE things SET name = '{after} ' || id"));
            let mut clients: Vec<Connection> = cluster.running().map(|node| node.connect()).collect();
            await_all(&mut clients, &after);
            cluster.nodes[victim].restart();
            cluster.await_settled();
            let mut clients: Vec<Connection> = cluster.nodes.iter().map(|node| node.connect()).collect();
            await_all(&mut clients, &after);
        }
    }

    /// First the feed leader hangs, and then another node. The other nodes must get the changes of
    /// their keys before the hanging node continues. Each row changes in a transaction of its own. The
    /// feed leader applies only a limited number of transactions at the same time, and more than this
    /// number wait for the hanging node.
    #[test]
    #[ignore = "long: run it by make test-long"]
    fn changes_invalidate_the_keys_of_other_nodes_while_a_node_hangs() {
        let (database, cluster) = start();
        for role in ["the feed leader", "another node"] {
            let follows =
                |node: &usize| cluster.nodes[*node].info("forebay", "feed_wal").as_deref() == Some("following");
            let feed_leader = (0..3).find(follows).expect("a node follows the feed");
            let victim = if role == "another node" { (feed_leader + 1) % 3 } else { feed_leader };
            let (commits, should_stop) = (Mutex::new(vec![Instant::now()]), AtomicBool::new(false));
            let commit = || {
                let next = commits.lock().expect("no reader panicked").len();
                database.sql(&format!(
                "DO $$ BEGIN FOR n IN 1..{ROWS} LOOP UPDATE things SET name = '{next} ' || id WHERE id = n; COMMIT; END LOOP; END $$"
            ));
                commits.lock().expect("no reader panicked").push(Instant::now());
                next
            };
            let first = commit();
            await_all(&mut cluster.nodes.iter().map(NodeProcess::connect).collect::<Vec<_>>(), &first.to_string());
            cluster.nodes[victim].pause();
            let living = cluster.others(victim);
            thread::scope(|scope| {
                let read = |node: usize| longest_delay(&cluster, node, &commits, &should_stop);
                let readers: Vec<_> = living.iter().map(|node| scope.spawn(move || read(*node))).collect();
                let stop = StopOnDrop::new(&should_stop);
                let began = Instant::now();
                while began.elapsed() < HANGS {
                    commit();
                    thread::sleep(Duration::from_millis(100));
                }
                let last = commit();
                let mut clients: Vec<Connection> = living.iter().map(|node| cluster.nodes[*node].connect()).collect();
                await_all(&mut clients, &last.to_string());
                drop(stop);
                let delay =
                    readers.into_iter().map(|reader| reader.join().expect("it reads")).max().unwrap_or_default();
                println!("{role} hangs: the other nodes serve replaced rows for {delay:?} at most");
            });
            cluster.nodes[victim].resume();
            cluster.await_settled();
            cluster.await_feed("wal");
        }
    }
}

/// Switches a protection against stale values on (`1`) or off (`0`), on all nodes.
fn set_guard(cluster: &Cluster, guard: &str, is_there: &str) {
    for node in &cluster.nodes {
        assert_eq!(node.connect().command(&format!("DEBUG GUARD {guard} {is_there}")), Reply::ok());
    }
}

/// The number of samples that the meter has counted for a place and kind, such as `stale_100ms` at
/// `owner`.
fn count(node: &NodeProcess, place: &str, kind: &str) -> u64 {
    let counts = node.info("forebay", &format!("freshness_{place}")).expect("counts");
    let count = counts.split(',').find_map(|count| count.strip_prefix(kind)?.strip_prefix('='));
    count.and_then(|count| count.parse().ok()).unwrap_or_else(|| panic!("no {kind} in {counts}"))
}

fn printed(cluster: &Cluster) -> String {
    let fields = ["owner", "replica"].map(|place| format!("freshness_{place}"));
    let fields =
        fields.map(|field| format!("{field}: {}\n", cluster.nodes[0].info("forebay", &field).unwrap_or_default()));
    let alarms = |node: &NodeProcess| {
        let delay = node.info("forebay", "change_delay_max_us").unwrap_or_default();
        let output = node.output();
        let lines = output.lines().filter(|line| line.contains("the database has replaced"));
        lines.map(|line| format!("{line}\n")).chain([format!("{node}: at most {delay} us late\n")]).collect::<String>()
    };
    fields.into_iter().chain(cluster.nodes.iter().map(alarms)).collect()
}

fn start() -> (Database, Cluster) {
    start_with(ClusterOptions::default())
}

fn start_with(options: ClusterOptions) -> (Database, Cluster) {
    let database = Database::start(&format!(
        "CREATE TABLE things (id int PRIMARY KEY, name text NOT NULL); \
         INSERT INTO things SELECT n, 'thing ' || n FROM generate_series(1, {ROWS}) n;"
    ));
    let cluster = Cluster::start(options.in_front_of(&database.url(), GROUPS));
    cluster.await_feed("wal");
    (database, cluster)
}

/// Waits until every client reads the value `{name} {id}` for every row.
fn await_all(clients: &mut [Connection], name: &str) {
    for client in clients {
        for id in 1..=ROWS {
            let (line, expected) = (format!("GET thing:{id}"), Reply::bulk(&format!("{name} {id}")));
            let mut last = Reply::NilBulk;
            let is_there = || {
                last = client.command(&line);
                last == expected
            };
            assert!(eventually(TIMEOUT, is_there), "{line} -> {last}, expected {expected}");
        }
    }
}

mod alone {
    use super::*;

    /// Many clients on all nodes read one key all the time. Meanwhile, the key's row changes again and
    /// again, and the node that owns the key is killed.
    #[test]
    fn a_hot_key_causes_one_load_for_each_commit_and_new_owner() {
        let (database, mut cluster) = start();
        let name = "thing:7";
        let owner = cluster.owner_of(name);
        await_all(&mut [cluster.nodes[owner].connect()], "thing");
        let addresses = cluster.addresses();
        let ends = AtomicBool::new(false);
        database.reset_statistics();
        let (changes, half) = (40, 20);
        thread::scope(|scope| {
            let _over = StopOnDrop::new(&ends);
            for number in 0..48 {
                let (addresses, ends) = (&addresses, &ends);
                scope.spawn(move || {
                    let mut client = FailoverClient::new(addresses.clone(), number, Duration::from_secs(2));
                    while !ends.load(Relaxed) {
                        client.call(&["GET", name]);
                    }
                });
            }
            for change in 1..=changes {
                if change == half {
                    cluster.nodes[owner].kill();
                }
                database.sql(&format!("UPDATE things SET name = 'change {change}' WHERE id = 7"));
                let expected = Reply::bulk(&format!("change {change}"));
                let is_seen = || {
                    let node = cluster.running().next().expect("two nodes are left");
                    node.connect().command(&format!("GET {name}")) == expected
                };
                assert!(eventually(TIMEOUT, is_seen), "change {change} is not seen");
            }
        });
        let loads = database.statement_count("FROM things");
        println!("{loads} loads of one key for {changes} commits and one new owner, by 48 clients");
        assert!(loads <= changes + 1, "{loads}");
    }

    /// The feed leader is cut off from the other nodes. Meanwhile, the rows of some of its own keys
    /// change. The feed leader must not serve the new values before all replicas have removed the old
    /// ones. Otherwise clients read the old values again after its death. The second run switches this
    /// protection off, and must find such old values.
    #[test]
    fn a_value_seen_before_its_owner_died_is_not_followed_by_an_older_one() {
        let went_back = |guard: &str| {
            let (database, mut cluster) =
                start_with(ClusterOptions { has_link_proxies: true, ..ClusterOptions::default() });
            await_all(&mut cluster.nodes.iter().map(|node| node.connect()).collect::<Vec<_>>(), "thing");
            let names: Vec<String> = (1..=ROWS).map(|id| format!("thing:{id}")).collect();
            cluster.await_equal_replicas(&names, TIMEOUT);
            set_guard(&cluster, "copies", guard);
            let follows =
                |node: &usize| cluster.nodes[*node].info("forebay", "feed_wal").as_deref() == Some("following");
            let feed_leader = (0..3).find(follows).expect("a node follows the feed");
            let owned: Vec<String> =
                cluster.owned_of(feed_leader, &names).into_iter().take(10).map(|at| names[at].clone()).collect();
            let ids = owned.iter().map(|name| name.replace("thing:", "")).collect::<Vec<_>>().join(", ");

            cluster.set_links(LinkConditions { is_cut: true, ..LinkConditions::default() });
            database.sql(&format!("UPDATE things SET name = 'new ' || id WHERE id IN ({ids})"));
            let began = Instant::now();
            let mut seen = BTreeSet::new();
            while began.elapsed() < CUT {
                for name in &owned {
                    // A read that waits for the replicas gets no reply during the cut. So the client
                    // has a short timeout.
                    let mut client = Connection::open_within(cluster.nodes[feed_leader].direct(), ANSWERED)
                        .expect("the port is open");
                    if let Ok(raw) = client.call(&["GET", name]) {
                        let reply = Reply::parse(&raw);
                        if matches!(&reply, Reply::Bulk(text) if text.starts_with(b"new")) {
                            seen.insert(name.clone());
                        }
                    }
                }
            }
            let senders = database.sql("SELECT active_pid FROM pg_replication_slots WHERE active");
            // A stopped WAL sender keeps the replication slot in use. So no other node can follow the
            // feed and invalidate the stale values before the test reads them.
            signal(&senders, "STOP");
            cluster.nodes[feed_leader].kill();
            cluster.set_links(LinkConditions::default());
            let went_back = seen.iter().filter(|name| {
                let mut reply = Reply::NilBulk;
                let is_answered = || {
                    let node = cluster.running().next().expect("two nodes are left");
                    reply = node.connect().command(&format!("GET {name}"));
                    matches!(reply, Reply::Bulk(_))
                };
                assert!(eventually(TIMEOUT, is_answered), "{name}: {reply}");
                !matches!(&reply, Reply::Bulk(text) if text.starts_with(b"new"))
            });
            let went_back = went_back.count();
            signal(&senders, "CONT");
            println!(
                "guard copies = {guard}: {} keys, {} seen as changed during the cut, {went_back} stale afterwards",
                owned.len(),
                seen.len()
            );
            went_back
        };
        assert_eq!(went_back("1"), 0);
        assert!(went_back("0") > 0, "no stale value without the wait for replicas");
    }
}
