//! A change of the groups costs the database no work for the other groups, and they all stay followed.

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::films::group;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;

use super::derived::Store;
use super::sync::SYNC;

const TABLES: usize = 40;

fn schema() -> String {
    let table = |n| format!("CREATE TABLE t{n} (id int PRIMARY KEY, a int, b int); INSERT INTO t{n} VALUES (1, 1, 1);");
    (0..TABLES).map(table).collect()
}

fn followed(feed: &str, name: &str, load: &str) -> String {
    group(name, &format!("{name}:{{x}}"), load, &format!("invalidated_by = 'auto'\nfeed = '{feed}'"))
}

fn apply(store: &mut Store, groups: &[&str]) {
    store.server.apply_groups(&groups.concat());
    store.commit("SELECT");
}

#[test]
fn only_the_tables_of_changed_groups_are_looked_up() {
    for feed in ["wal", "notify"] {
        let other = |n| followed(feed, &format!("g{n}"), &format!("SELECT a FROM t{n} WHERE id = $1"));
        let others: String = (0..TABLES).map(other).collect();
        let mut store = Store::on(&schema(), &others, &[]);
        // The rounds add a group, change it, and remove it.
        let tables_of_round = |round: usize| {
            let own = followed(feed, "own", &format!("SELECT a + {round} FROM t0 WHERE id = $1"));
            store.database.reset_statistics();
            apply(&mut store, &[&others, if round % 3 == 2 { "" } else { &own }]);
            let rows = "SELECT sum(rows) FROM pg_stat_statements WHERE query ~ '^SELECT named.text AS named'";
            store.database.sql(rows).parse().expect("a number")
        };
        let tables: Vec<usize> = (0..12).map(tables_of_round).collect();
        for kind in 0..3 {
            // The node's first check and the feed's periodic ones fall into some of the rounds.
            let fewest = tables.iter().skip(kind).step_by(3).min();
            assert!(fewest < Some(&(TABLES / 4)), "{feed}: {tables:?}");
        }
    }
}

#[test]
fn groups_that_share_a_table_stay_followed_while_others_come_and_go() {
    let keys = |words: &str| Vec::from_iter(words.split(' ').map(str::to_owned));
    for feed in ["wal", "notify"] {
        let joined = followed(feed, "joined", "SELECT t0.a + t1.a FROM t0 JOIN t1 USING (id) WHERE id = $1");
        let [by_a, by_b] =
            ["a", "b"].map(|of| followed(feed, "by", &format!("SELECT count(*) FROM t0 WHERE {of} = $1")));
        let mut store = Store::on(&schema(), &joined, &[]);

        apply(&mut store, &[&joined, &by_a]);
        assert_eq!(store.effect(&keys("joined:1 by:1 by:2 by:3"), "UPDATE t0 SET a = 2"), (3, 3), "{feed}");
        apply(&mut store, &[&joined, &by_b]);
        assert_eq!(store.effect(&keys("joined:1 by:1 by:2 by:3"), "UPDATE t0 SET b = 2"), (2, 2), "{feed}");
        apply(&mut store, &[&joined]);
        for change in ["UPDATE t0 SET a = 3", "UPDATE t1 SET a = 3", "ALTER TABLE t1 ALTER a TYPE int USING 4"] {
            assert_eq!(store.effect(&keys("joined:1"), change), (1, 1), "{feed}: {change}");
        }
        apply(&mut store, &[&by_b]);
        assert_eq!(store.effect(&keys("by:1 by:2 by:3"), "UPDATE t0 SET b = 3"), (2, 2), "{feed}");
        let is_followed = "SELECT EXISTS (SELECT FROM pg_publication_rel WHERE prrelid = 't1'::regclass)
                           OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 't1'::regclass)";
        store.database.await_sql(is_followed, "f");
    }
}

/// The first group has the view's name as a mere word, which the feed has looked up in vain.
#[test]
fn a_new_group_follows_an_object_that_was_created_after_the_last_lookup() {
    for feed in ["wal", "notify"] {
        let first = followed(feed, "first", "SELECT a AS recent FROM t0 WHERE id = $1");
        let mut store = Store::on(&schema(), &first, &[]);
        store.commit("CREATE VIEW recent AS SELECT id, a FROM t0");
        apply(&mut store, &[&first, &followed(feed, "new", "SELECT a FROM recent WHERE id = $1")]);
        let migration = "CREATE OR REPLACE VIEW recent AS SELECT id, a + 1 AS a FROM t0";
        assert_eq!(store.effect(&["new:1".to_owned()], migration), (1, 1), "{feed}");
    }
}

/// No SYNC comes between the new group and the migration, so the feed has not checked the table yet.
#[test]
fn a_sync_covers_the_drop_of_a_table_that_the_feed_has_just_begun_to_follow() {
    for feed in ["wal", "notify"] {
        let first = followed(feed, "first", "SELECT a FROM t0 WHERE id = $1");
        let mut store = Store::on(&schema(), &first, &[]);
        store.commit("UPDATE t0 SET a = 2");
        store.server.apply_groups(&(first + &followed(feed, "new", "SELECT a FROM t1 WHERE id = $1")));
        assert!(eventually(Store::TIMEOUT, || store.server.process().output().contains("groups=[\"new\"]")));
        let is_hit = || {
            let loads = store.figure("loads");
            store.get("new:1") == Reply::bulk("1") && store.figure("loads") == loads
        };
        assert!(eventually(Store::TIMEOUT, is_hit));
        store.database.sql("DROP TABLE t1");
        assert_eq!(store.client.command(SYNC), Reply::ok(), "{feed}");
        assert_ne!(store.get("new:1"), Reply::bulk("1"), "{feed}");
    }
}

#[test]
fn new_groups_do_not_restart_the_check_of_the_others() {
    let plain = |name: &str, load: &str| group(name, &format!("{name}:{{x}}"), load, "ttl = '1h'");
    let broken = |name| plain(name, "SELECT missing FROM t2 WHERE id = $1");
    let many: String = (1..64).map(|n| plain(&format!("g{n}"), "SELECT a FROM t0 WHERE id = $1")).collect();
    let former = broken("first") + &many + &plain("last", "SELECT a FROM t1 WHERE id = $1");
    let mut store = Store::on(&schema(), &followed("wal", "own", "SELECT a FROM t3 WHERE id = $1"), &[]);
    let (file, mut locker) = (tempfile::NamedTempFile::new().expect("a file"), Psql::open(&store.database.url()));
    let mut await_fault = |groups: &str, name: &str| {
        std::fs::write(&file, groups).expect("the file is written");
        let arguments = ["groups", "apply", "--unchecked", file.path().to_str().expect("a path")];
        store.server.administer(&arguments).expect("nothing is checked");
        let is_fault = |line: &str| line.contains("cannot be loaded here") && line.contains(name);
        assert!(eventually(Store::TIMEOUT, || store.server.process().output().lines().any(is_fault)), "{name}");
    };
    locker.run("BEGIN; LOCK t1").expect("the database answers");
    await_fault(&former, "\"first\"");
    locker.run("ROLLBACK; BEGIN; LOCK t0").expect("the database answers");
    await_fault(&(former + &broken("new")), "\"new\"");
    let log = store.server.process().output();
    let mut faults = log.lines().filter(|line| line.contains("cannot be loaded here"));
    assert!(faults.all(|line| line.contains("missing")), "a check has waited for a lock in vain:\n{log}");
}
