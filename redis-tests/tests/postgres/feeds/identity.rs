//! The feed `wal` sets `REPLICA IDENTITY FULL` where its rules need it, and where it does no harm.

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::films::group;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, forebay_command};

use super::derived::Store;
use crate::postgres::check::check;

/// The tables with `FULL`.
const FULL: &str =
    "SELECT coalesce(string_agg(relname, ' ' ORDER BY relname), '') FROM pg_class WHERE relreplident = 'f'";

fn tables(names: &str) -> String {
    let table = |name| {
        format!(
            "CREATE TABLE {name} (id int PRIMARY KEY, parent int NOT NULL, v text); \
             INSERT INTO {name} SELECT n, n, 'old' FROM generate_series(1, 3) n;"
        )
    };
    names.split(' ').map(table).collect()
}

/// A group for each table, which selects by `column`.
fn groups(names: &str, column: &str) -> String {
    let one = |table| {
        let (name, load) = (format!("{table}_{column}"), format!("SELECT max(v) FROM {table} WHERE {column} = $1"));
        group(&name, &format!("{name}:{{x}}"), &load, "invalidated_by = 'auto'")
    };
    names.split(' ').map(one).collect()
}

/// The values that an update of one row changes, and the keys that are loaded again.
fn effect(store: &mut Store, table: &str) -> (usize, u64) {
    let keys = [1, 2, 3].map(|id| format!("{table}_parent:{id}"));
    store.effect(&keys, &format!("UPDATE {table} SET v = v || '+' WHERE id = 1"))
}

fn forebay(args: &[&str], database: &Database) -> String {
    let output = forebay_command().args(args).args(["--origin", &database.url()]).output().expect("forebay runs");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

#[test]
fn tables_get_old_rows_until_the_feed_is_removed() {
    let schema = tables("plain keyless indexed changed shared by_key")
        + "ALTER TABLE keyless DROP CONSTRAINT keyless_pkey; ALTER TABLE indexed REPLICA IDENTITY USING INDEX indexed_pkey;
           CREATE TABLE parted (LIKE plain INCLUDING ALL) PARTITION BY RANGE (id); CREATE TABLE part PARTITION OF parted DEFAULT;
           INSERT INTO parted TABLE plain";
    let needing = "plain keyless indexed changed shared parted";
    let mut store = Store::on(&schema, &(groups(needing, "parent") + &groups("by_key", "id")), &[]);
    for table in needing.split(' ') {
        assert_eq!(effect(&mut store, table), (1, 1), "{table}");
    }
    store.server.process().terminate();
    assert!(store.server.process().ends());
    let database = store.database;
    assert_eq!(database.sql(FULL), "changed indexed keyless part parted plain shared");
    assert!(forebay(&["feed", "list"], &database).contains("REPLICA IDENTITY FULL of public.plain"));
    assert!(!forebay(&["groups", "suggest"], &database).contains("replica_identities"));

    database.sql(
        "ALTER TABLE changed REPLICA IDENTITY NOTHING; ALTER TABLE plain RENAME TO \"it's $$\"; CREATE PUBLICATION other FOR TABLE shared",
    );
    database.sql("ALTER INDEX indexed_pkey RENAME TO renamed");
    assert!(forebay(&["feed", "remove"], &database).contains("kept: REPLICA IDENTITY FULL of public.shared"));
    assert_eq!(database.sql(FULL), "shared");
    assert_eq!(
        database.sql("SELECT relreplident FROM pg_class WHERE relname IN ('changed', 'indexed') ORDER BY relname"),
        "n\ni"
    );
    database.sql("DROP PUBLICATION other");
    forebay(&["feed", "remove"], &database);
    assert_eq!([database.sql(FULL), database.sql("SELECT to_regnamespace('forebay_feed')")], ["", ""]);
}

#[test]
fn a_partition_that_loses_its_identity_for_a_moment_leaves_no_old_value() {
    let schema = tables("plain")
        + "CREATE TABLE parted (LIKE plain INCLUDING ALL) PARTITION BY RANGE (id); CREATE TABLE part PARTITION OF parted DEFAULT;
           INSERT INTO parted TABLE plain";
    let mut store = Store::on(&schema, &groups("parted", "parent"), &[]);
    let keys = [1, 2, 3].map(|id| format!("parted_parent:{id}"));
    for change in ["DELETE FROM parted WHERE id = 1", "UPDATE parted SET parent = 9 WHERE id = 2"] {
        let sql =
            format!("ALTER TABLE part REPLICA IDENTITY DEFAULT; {change}; ALTER TABLE part REPLICA IDENTITY FULL");
        assert_eq!(store.effect(&keys, &sql).0, 1, "{change}");
    }
    store.commit("DROP TABLE part");
    assert_eq!(store.database.sql("SELECT relation FROM forebay_feed.replica_identities"), "parted");
}

#[test]
fn a_table_in_use_is_altered_later_and_no_statement_waits_for_that() {
    let database = Database::start_with(&tables("busy free"), &[("log_lock_waits", "on")]);
    let (url, mut reader) = (database.url(), Psql::open(&database.url()));
    reader.run("BEGIN; TABLE busy").expect("the database answers");
    let mut store = Store::at(database, &url, &groups("busy free", "parent"), &[]);
    assert_eq!(
        [store.database.sql(FULL), store.database.sql("SELECT count(*) FROM pg_locks WHERE NOT granted")],
        ["free", "0"]
    );
    assert_eq!(effect(&mut store, "busy"), (1, 3));
    drop(reader);
    store.database.await_sql(FULL, "busy free");
    store.commit("SELECT");
    assert_eq!(effect(&mut store, "busy"), (1, 1));
}

#[test]
fn tables_that_could_suffer_are_left_alone_with_the_reason() {
    let database = Database::start(&format!(
        "{} CREATE PUBLICATION other FOR TABLE shared; ALTER TABLE large ALTER v SET STORAGE EXTERNAL;
         UPDATE large SET v = repeat('x', 1000000)",
        tables("shared large")
    ));
    database.sql("VACUUM large");
    let (url, groups) = (database.url(), groups("shared large", "parent"));
    let complaints = check(&url, &groups).complaints;
    for reason in ["public.shared is in the publication other", "each update of public.large would log about"] {
        assert!(complaints.contains(reason), "{complaints}");
    }
    let mut store = Store::at(database, &url, &groups, &[]);
    assert_eq!((effect(&mut store, "shared"), store.database.sql(FULL)), ((1, 3), String::new()));
}

/// If the table were published, the update would fail, because no feed runs to alter the partition.
#[test]
fn a_new_partition_of_a_table_without_a_primary_key_accepts_updates() {
    let database = Database::start(&format!(
        "{} CREATE TABLE parted (LIKE plain) PARTITION BY LIST (id); CREATE TABLE one PARTITION OF parted FOR VALUES IN (1)",
        tables("plain")
    ));
    let (url, groups) = (database.url(), groups("plain parted", "parent"));
    let complaints = check(&url, &groups).complaints;
    assert!(complaints.contains("each new partition would refuse updates"), "{complaints}");
    let mut server = Forebay::with_database(&database, &groups, &[]);
    database.await_sql("SELECT tablename FROM pg_publication_tables", "plain");
    server.process().terminate();
    assert!(server.process().ends());
    database.sql("CREATE TABLE others PARTITION OF parted DEFAULT; INSERT INTO parted TABLE plain");
    assert_eq!(database.sql("WITH done AS (UPDATE parted SET v = 'new' RETURNING 1) SELECT count(*) FROM done"), "3");
    assert_eq!(database.sql(FULL), "plain");
}

#[test]
fn removing_the_feed_undoes_an_identity_that_makes_updates_fail() {
    let mut store = Store::on(&tables("listed"), &groups("listed", "parent"), &[]);
    store.server.process().terminate();
    assert!(store.server.process().ends());
    let database = store.database;
    assert_eq!(database.sql(FULL), "listed");
    if database.sql("SHOW server_version_num").parse::<u32>().expect("a number") < 150_000 {
        return println!("skipped on this release of PostgreSQL, which has no column lists");
    }
    database.sql("CREATE PUBLICATION other FOR TABLE listed (id, v)");
    assert!(forebay(&["feed", "remove"], &database).contains("removed: REPLICA IDENTITY FULL of public.listed"));
    database.sql("UPDATE listed SET v = 'new'");
}

#[test]
fn an_identity_that_makes_updates_fail_is_undone() {
    let mut store = Store::on(&tables("listed computed"), &groups("listed computed", "parent"), &[]);
    let version: u32 = store.database.sql("SHOW server_version_num").parse().expect("a number");
    for (table, since, migration) in [
        ("listed", 150_000, "CREATE PUBLICATION other FOR TABLE listed (id, v)"),
        ("computed", 180_000, "ALTER TABLE computed ADD twice int GENERATED ALWAYS AS (2 * id) VIRTUAL"),
    ] {
        assert!(store.database.sql(FULL).contains(table));
        if version < since {
            println!("skipped on this release of PostgreSQL: {migration}");
            continue;
        }
        store.commit(migration);
        assert_eq!(effect(&mut store, table), (1, 3));
        let checked = check(&store.database.url(), &groups(table, "parent"));
        assert!(
            checked.complaints.contains("is not an option") && !checked.sql.contains("ALTER TABLE"),
            "{}",
            checked.sql
        );
    }
}

#[test]
fn tables_whose_copies_could_suffer_are_left_alone() {
    let schema = tables("coded computed plain keyed")
        + "CREATE UNIQUE INDEX by_parent ON keyed (parent, id); ALTER TABLE keyed REPLICA IDENTITY USING INDEX by_parent;
           ALTER TABLE keyed ADD other int;
           ALTER TABLE coded DROP CONSTRAINT coded_pkey, ADD CONSTRAINT code UNIQUE (id); ALTER TABLE coded REPLICA IDENTITY USING INDEX code;
           ALTER TABLE computed ADD twice int GENERATED ALWAYS AS (2 * id) STORED";
    let mut store = Store::on(&schema, &(groups("coded computed plain", "parent") + &groups("keyed", "other")), &[]);
    assert_eq!(store.database.sql(FULL), "plain");
    assert_eq!([effect(&mut store, "coded"), effect(&mut store, "computed")], [(1, 3); 2]);
}

#[test]
fn an_identity_is_undone_when_it_is_no_longer_harmless() {
    let names = "computed growing keyless other shared";
    let schema = tables(names)
        + "ALTER TABLE keyless DROP CONSTRAINT keyless_pkey; ALTER TABLE growing ALTER v SET STORAGE EXTERNAL";
    let mut store = Store::on(&schema, &groups(names, "parent"), &[]);
    assert_eq!(store.database.sql(FULL), names);
    // Without `FULL`, the filter makes updates fail.
    let publication = if store.database.version() < 150_000 {
        "CREATE PUBLICATION theirs FOR TABLE shared"
    } else {
        "CREATE PUBLICATION theirs FOR TABLE shared WHERE (v <> '')"
    };
    for (statements, left) in [
        (
            &["ALTER TABLE computed ADD twice int GENERATED ALWAYS AS (2 * id) STORED"][..],
            "growing keyless other shared",
        ),
        (&["UPDATE growing SET v = repeat('x', 192000)", "VACUUM growing"], "keyless other shared"),
        (&[publication, "SELECT pg_create_logical_replication_slot('theirs', 'test_decoding')"], "shared"),
    ] {
        for statement in statements {
            store.database.sql(statement);
        }
        store.database.await_sql(FULL, left);
    }
    store.database.sql("UPDATE keyless SET v = 'new'; UPDATE shared SET v = 'new'");
    store.client.await_reply("FOREBAY.SYNC", &Reply::ok());
    assert_eq!(store.get("other_parent:1"), Reply::bulk("old"));
    store.database.sql("UPDATE other SET v = 'new' WHERE id = 1");
    store.client.await_reply("FOREBAY.SYNC", &Reply::ok());
    assert_eq!(store.get("other_parent:1"), Reply::bulk("new"));
    assert!(
        store
            .server
            .process()
            .output()
            .contains("has undone REPLICA IDENTITY FULL, because each update of public.growing")
    );
    store.database.sql("SELECT pg_drop_replication_slot('theirs')");
    store.database.await_sql(FULL, "keyless other shared");
    assert_eq!(store.server.process().output().matches("FULL stays for a publication").count(), 1);
}

#[test]
fn all_tools_lead_to_one_script_without_repeats() {
    let schema = tables("parents children")
        + "INSERT INTO children SELECT n, 3, 'more' FROM generate_series(4, 30000) n;
           ALTER TABLE children ADD FOREIGN KEY (parent) REFERENCES parents; ANALYZE";
    let groups: String =
        (0..3).map(|copy| groups("children", "parent").replace("children_parent", &format!("g{copy}"))).collect();
    let keep = ["--feed-replica-identity", "keep"];
    let mut store = Store::on(&schema, &groups, &keep);
    let file = store.server.process().directory().join("copies.toml");
    std::fs::write(&file, &groups).expect("the file is written");
    let file = file.to_str().expect("a path");
    let script = [
        "CREATE INDEX CONCURRENTLY ON public.children (parent);",
        "SET lock_timeout = '1s';",
        "ALTER TABLE public.children REPLICA IDENTITY FULL;",
    ];
    let check = |database| forebay(&["check", "--sql", "--groups", file, keep[0], keep[1]], database);
    for said in [
        check(&store.database),
        store.server.administer(&["groups", "apply", file]).expect("the groups are valid"),
        forebay(&["groups", "suggest", keep[0], keep[1]], &store.database),
        store.await_overview(script[0]),
    ] {
        assert_eq!(script.map(|statement| said.matches(statement).count()), [1; 3], "{said}");
    }
    assert_eq!(store.database.sql(FULL), "");
    Psql::open(&store.database.url()).run(&script.join("\n")).expect("the database answers");
    assert!(!check(&store.database).contains("script"));
    assert_eq!(store.get("g0:1"), Reply::bulk("old"));
}

/// docs/database.md#old-rows has these figures.
#[test]
fn old_rows_add_about_their_own_size_to_the_log() {
    let database = Database::start_with("", &[("autovacuum", "off"), ("full_page_writes", "off")]);
    for bytes in [100, 1000, 20_000] {
        let [usual, full] = ["DEFAULT", "FULL"].map(|identity| {
            let table = format!("t_{bytes}_{identity}");
            database.sql(&format!(
                "CREATE TABLE {table} (id int PRIMARY KEY, views int, body text);
                 ALTER TABLE {table} REPLICA IDENTITY {identity}, ALTER body SET STORAGE EXTERNAL;
                 INSERT INTO {table} SELECT n, 0, repeat('x', {bytes}) FROM generate_series(1, 500) n"
            ));
            let before = database.sql("SELECT pg_current_wal_insert_lsn()");
            database.sql(&format!(
                "DO $$ BEGIN FOR n IN 1..500 LOOP UPDATE {table} SET views = 1 WHERE id = n; COMMIT; END LOOP; END $$"
            ));
            database
                .sql(&format!("SELECT div(pg_current_wal_insert_lsn() - '{before}', 500)"))
                .parse::<u64>()
                .expect("a number")
        });
        println!("a row of {bytes} bytes: an update logs {usual} bytes, and {full} with FULL");
        assert!((bytes..bytes + 200).contains(&(full - usual)), "{usual} and {full} bytes");
    }
}
