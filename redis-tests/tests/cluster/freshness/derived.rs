//! `invalidated_by = "auto"` in a cluster. Random queries are compared with their results in psql.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::cluster::nodes::{Cluster, ClusterOptions};
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::films::{FILMS, films, page};
use forebay_redis_tests::generated::{Group, ROLE, World};
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::sizes;

use crate::postgres::feeds::sync::SYNC;
use crate::postgres::loads::warm;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The rounds of writes in one world. One of them also has a migration.
const STEPS: usize = 8;

/// A world is given up when a view has more rows. Queries join views with themselves, so Postgres
/// would take minutes for one key.
const MAX_VIEW_ROWS: usize = 300;

/// The words of each kind of rule in `FOREBAY.EXPLAIN`.
const KINDS: [&str; 5] = ["removes the key ", "*", "found through", "cached only with", "every key"];

struct Bench {
    cluster: Cluster,
    clients: Vec<Connection>,
    admin: Psql,
    app: Psql,
    /// The number of queries with each kind of rule.
    kinds: BTreeMap<&'static str, usize>,
    compared: usize,
    /// The queries that were compared in all steps.
    queries: usize,
    /// True if keys are invalidated and loaded again during the writes.
    has_races: bool,
    _database: Database,
}

impl Bench {
    fn start(nodes: usize, has_races: bool) -> Bench {
        let database = Database::start_with(ROLE, &[("jit", "off")]);
        let url = database.url().replace("postgres@", "app@");
        let options = ClusterOptions::with(&format!("--origin {url} --origin-load-timeout 30s"));
        let cluster = Cluster::start(ClusterOptions { nodes, ..options });
        // A sync can wait until the rules of 50 queries are derived.
        let clients =
            cluster.nodes.iter().map(|node| Connection::open_within(node.address(), 2 * TIMEOUT).unwrap()).collect();
        let (admin, mut app) = (Psql::open(&database.url()), Psql::open(&url));
        app.run("SET plan_cache_mode = force_generic_plan");
        Bench {
            cluster,
            clients,
            admin,
            app,
            kinds: BTreeMap::new(),
            compared: 0,
            queries: 0,
            has_races,
            _database: database,
        }
    }

    /// Returns the first difference between the cache and psql.
    fn run(&mut self, mut world: World, feed: &str) -> Result<(), String> {
        let mut history = vec![world.creation()];
        self.admin.run(&history[0]).expect("the database answers");
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(&file, world.toml(feed)).expect("the file is written");
        let path = file.path().to_str().expect("a path");
        self.cluster.forebay(0, &["groups", "apply", "--unchecked", path]).expect("the groups are valid");
        let prepare = |group: &Group| format!("PREPARE {} AS {};", group.name, group.truth());
        self.app.run(&format!("DEALLOCATE ALL; {}", world.groups.iter().map(prepare).collect::<String>()));
        let (mut compared, keys) = (Ok(()), world.groups.iter().flat_map(Group::keys).collect::<Vec<_>>());
        let mut is_complete = true;
        for step in 0..=STEPS {
            let migration = if step == STEPS / 2 { world.migration() } else { String::new() };
            history.push(if step == 0 { String::new() } else { world.writes() + &migration });
            self.write_beside_reads(&history[step + 1], if self.has_races { &keys } else { &[] });
            let rows = self.admin.run(&world.largest_view()).expect("the database answers");
            is_complete = rows[0].parse::<usize>().expect("a number") <= MAX_VIEW_ROWS;
            if !is_complete {
                break;
            }
            compared = self.compare(&world.groups, step);
            if compared.is_err() {
                break;
            }
        }
        if is_complete {
            self.queries += world.groups.len();
            self.count_kinds(&world.groups);
        }
        self.admin.run(&world.removal()).expect("the database answers");
        compared.map_err(|difference| format!("{difference}\nfeed {feed}, after:\n{}", history.join("\n")))
    }

    /// Loads are under way while the changes arrive.
    fn write_beside_reads(&mut self, sql: &str, keys: &[String]) {
        let (is_done, mut reader) = (AtomicBool::new(false), self.cluster.nodes[0].connect());
        let (began, last) = (Instant::now(), self.clients.len() - 1);
        let synced = thread::scope(|scope| {
            scope.spawn(|| {
                for key in keys
                    .iter()
                    .cycle()
                    .step_by(11)
                    .take_while(|_| !is_done.load(Relaxed) && began.elapsed() < 2 * TIMEOUT)
                {
                    reader.pipeline(&["FOREBAY.INVALIDATE", "GET"].map(|name| vec![name.to_owned(), key.clone()])).ok();
                }
            });
            self.admin.run(sql);
            // The feed may still wait to try again, after the last world has lost its tables.
            let client = &mut self.clients[last];
            let is_synced = eventually(TIMEOUT, || {
                client.command(SYNC) == Reply::ok() && client.figure("forebay", "suspended_groups") == 0
            });
            is_done.store(true, Relaxed);
            is_synced
        });
        assert!(synced, "{}", self.clients[last].command(SYNC));
    }

    fn compare(&mut self, groups: &[Group], step: usize) -> Result<(), String> {
        for (place, group) in groups.iter().enumerate() {
            let (keys, client) = (group.keys(), &mut self.clients[(place + step) % self.cluster.nodes.len()]);
            let cached =
                client.pipeline(&keys.iter().map(|key| vec!["GET".to_owned(), key.clone()]).collect::<Vec<_>>());
            let truth = self.app.run(&group.executions()).expect("the database answers");
            assert_eq!(truth.len(), keys.len(), "psql refuses {}", group.truth());
            for ((key, cached), truth) in keys.iter().zip(cached.expect("the node replies")).zip(truth) {
                self.compared += 1;
                if cached != if truth == "nil" { Reply::NilBulk } else { Reply::bulk(&truth) } {
                    let explained = client.command(&format!("FOREBAY.EXPLAIN '{key}'"));
                    return Err(format!("{key} is {cached}, but psql has {truth}\n{explained}"));
                }
            }
        }
        Ok(())
    }

    fn count_kinds(&mut self, groups: &[Group]) {
        for group in groups {
            let explained = self.clients[0].command(&format!("FOREBAY.EXPLAIN '{}'", group.keys()[0]));
            let facts = explained.items().expect("facts");
            let rules = facts.iter().skip_while(|fact| fact.text() != Some(b"rules")).nth(1).expect("rules").words();
            for kind in KINDS {
                *self.kinds.entry(kind).or_default() += usize::from(rules.contains(kind));
            }
        }
    }

    fn set_guard(&mut self, guard: &str, is_on: u8) {
        for client in &mut self.clients {
            assert_eq!(client.command(&format!("DEBUG GUARD {guard} {is_on}")), Reply::ok());
        }
    }
}

#[test]
fn every_key_of_random_queries_equals_its_result_in_psql() {
    let (mut bench, seed, queries) = (Bench::start(3, true), sizes::seed(), sizes::queries());
    let (per_world, mut number) = ((queries / 4).min(50), 0);
    while bench.queries < queries {
        let outcome = bench.run(World::new(seed, number, per_world).with_arrays(), ["wal", "notify"][number % 2]);
        outcome.unwrap_or_else(|difference| panic!("{difference}"));
        number += 1;
    }
    let Bench { queries, compared, kinds, .. } = &bench;
    println!("{queries} queries, {compared} values compared, no difference; rules: {kinds:?}");
    println!("{} of {number} worlds were given up for their size", number - queries / per_world);
    assert!(bench.kinds.values().all(|queries| *queries > 0), "a kind of rule was not tested");
}

#[test]
fn random_queries_find_old_values_when_one_kind_of_rule_is_off() {
    // Each guard has the world at which its search begins. The default seed needs no further one.
    const GUARDS: [(&str, usize); 11] = [
        ("drop", 0),
        ("parts", 1),
        ("reverse-queries", 4),
        ("spellings", 9),
        ("whole-groups", 10),
        ("optional-filters", 11),
        ("outer-joins", 13),
        ("lists", 18),
        ("loose-texts", 29),
        ("filters", 37),
        ("functions", 56),
    ];
    // The invalidations of races would hide old values by chance. Rules are the same for any number
    // of nodes.
    let (mut bench, mut numbers, seed) = (Bench::start(1, false), 0..150, sizes::seed());
    for (guard, first) in GUARDS {
        bench.set_guard(guard, 0);
        numbers.start = numbers.start.max(first);
        let difference =
            numbers.find_map(|number| Some((number, bench.run(World::new(seed, number, 20), "wal").err()?)));
        let (world, difference) = difference.unwrap_or_else(|| panic!("no old value without the guard {guard}"));
        assert!(!difference.contains(" is (error)") && !difference.contains(" is -"), "{difference}");
        println!("without {guard}, in world {world}: {}", difference.lines().next().unwrap_or_default());
        bench.set_guard(guard, 1);
    }
}

mod faults {
    use super::*;

    #[test]
    fn a_new_owner_finds_the_keys_of_a_part_that_it_has_not_loaded() {
        let database = Database::start(FILMS);
        let mut cluster = Cluster::start(ClusterOptions::default().in_front_of(&database.url(), &films("wal")));
        let mut client = cluster.nodes[2].connect();
        assert_eq!(client.command(SYNC), Reply::ok());
        let mut pages = |customer| (0..40).map(|number| page(&mut client, customer, number)).collect::<Vec<_>>();
        let (first, other) = (pages(1), pages(2));
        cluster.nodes[0].kill();
        database.sql("INSERT INTO payment SELECT 100000 + i, 1, i FROM generate_series(1, 400) i");
        let mut control = cluster.nodes[1].connect();
        assert!(eventually(TIMEOUT, || control.command(SYNC) == Reply::ok()));
        assert!(pages(1).iter().zip(&first).all(|(new, old)| new != old && !new.is_nil()), "an old page has stayed");
        assert_eq!(pages(2), other);
    }

    #[test]
    fn all_nodes_serve_a_new_table_and_preload_their_own_keys() {
        let database = Database::start(warm::PRODUCTS);
        let options = ClusterOptions::with("--tables all").in_front_of(&database.url(), &warm::group(warm::PRELOAD));
        let cluster = Cluster::start(options);
        let mut client = cluster.nodes[1].connect();
        assert_eq!(client.command(SYNC), Reply::ok());
        client.await_reply("DBSIZE", &Reply::Integer(300));
        database.sql("CREATE TABLE notes (id int PRIMARY KEY); INSERT INTO notes SELECT generate_series(1, 30)");
        let exists = (1..=30).fold("EXISTS".to_owned(), |line, id| format!("{line} notes:{id}"));
        client.await_reply(&exists, &Reply::Integer(30));
        database.sql("DELETE FROM notes");
        client.await_reply(&exists, &Reply::Integer(0));

        // A slot may arrive without its keys.
        let leaving = cluster.owner_of("product:1000");
        let mut client = cluster.nodes[cluster.others(leaving)[0]].connect();
        assert_eq!(client.command("FLUSHALL"), Reply::ok());
        cluster.nodes[leaving].terminate();
        let is_preloaded = || matches!(client.command("DBSIZE"), Reply::Integer(50..));
        assert!(eventually(TIMEOUT, is_preloaded), "the new owners do not load the keys of their new slots");
    }
}
