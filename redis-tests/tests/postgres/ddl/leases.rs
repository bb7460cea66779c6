//! The feed steps aside only as far and as long as it must.

use std::io::Write;
use std::process::Command;

use forebay_redis_tests::process::{Signal, send_signal};
use forebay_redis_tests::reply::Reply;
use forebay_test_postgres::program;

use super::{Site, group, query, table, url};

const ENTRIES: &str =
    "SELECT string_agg(concat_ws(' ', oid, prrelid::regclass), ' ' ORDER BY oid) FROM pg_publication_rel";
const PUBLISHED: &str = "SELECT string_agg(prrelid::regclass::text, ' ' ORDER BY prrelid) FROM pg_publication_rel";

#[test]
fn the_feed_stays_for_harmless_statements_and_for_roles_without_the_rights() {
    let schema = table("t") + "CREATE ROLE guest LOGIN CREATEDB; ALTER TABLE t ADD size int UNIQUE";
    let site = Site::start("logical", &schema, &group("t", "wal"), &[]);
    let state = format!("SELECT ({ENTRIES}), (SELECT (slot_name, active_pid) FROM pg_replication_slots)");
    let before = site.direct().run(&state);
    for (database, statement) in [
        ("shop", "ALTER TABLE t DROP CONSTRAINT t_pkey"),
        ("shop", "ALTER TABLE t SET UNLOGGED"),
        ("postgres", "DROP DATABASE shop"),
        ("postgres", "CREATE DATABASE mine TEMPLATE shop"),
    ] {
        let error = site.session("guest", database).try_run(statement).expect_err(statement);
        assert!(error.contains("must be owner") || error.contains("permission denied"), "{error}");
    }
    site.session("postgres", "shop").run("ALTER TABLE t DROP CONSTRAINT t_size_key; ALTER TABLE t DROP size");
    site.session("postgres", "postgres").run("CREATE DATABASE other; DROP DATABASE other");
    assert_eq!(site.direct().run(&state), before);
}

#[test]
fn a_table_that_is_aside_caches_nothing_and_the_others_stay_cached() {
    let groups = group("t", "wal") + &group("u", "wal");
    let mut site = Site::start("logical", &["t", "u"].map(table).concat(), &groups, &["--tables", "t"]);
    let (mut migration, mut application) = (site.session("postgres", "shop"), site.session("postgres", "shop"));
    application.await_hits(&site.database, &[query("t"), query("u")]);
    migration.run("BEGIN");
    // The block asks for the table, and takes no lock on it.
    migration.run("DO $$ BEGIN IF false THEN ALTER TABLE t SET UNLOGGED; END IF; END $$");
    assert_eq!(site.direct().run(PUBLISHED), "u");
    for name in ["one", "two"] {
        application.run(&format!("UPDATE t SET name = '{name}'; UPDATE u SET name = '{name}'"));
        for table in ["t", "u"] {
            assert_eq!(application.run(&query(table)), name);
            assert_eq!(site.client.command(&format!("GET g:{table}:1")), Reply::bulk(name));
        }
        assert!(site.client.command("GET t:1").words().contains(name));
    }
    assert_eq!(site.client.command("FOREBAY.SYNC"), Reply::ok());
    application.await_hits(&site.database, &[query("u")]);
    assert_eq!(site.direct().run(PUBLISHED), "u");

    drop(migration);
    site.direct().await_result(PUBLISHED, "t u");
    application.await_hits(&site.database, &[query("t")]);
    site.client.await_figure("unfollowed_groups", 0);
}

#[test]
fn a_lease_lasts_as_long_as_its_port_renews_it() {
    let mut site = Site::start(
        "logical",
        &["t", "u"].map(table).concat(),
        &(group("t", "wal") + &group("u", "wal")),
        &["--queries"],
    );
    let mut living = site.session("postgres", "shop");
    let sidecar = site.add_sidecar();
    let mut doomed = site.session("postgres", "shop");
    living.run("BEGIN; DO $$ BEGIN IF false THEN ALTER TABLE t SET UNLOGGED; END IF; END $$");
    doomed.run("BEGIN; ALTER TABLE u SET UNLOGGED");
    assert_eq!(site.direct().run(PUBLISHED), "");

    // The first lease is the older one, so it would have expired first.
    drop(sidecar);
    site.direct().await_result(PUBLISHED, "u");
    living.run("ALTER TABLE t DROP CONSTRAINT t_pkey; UPDATE t SET name = 'new'; ROLLBACK");
    site.direct().await_result(PUBLISHED, "t u");
}

#[test]
fn a_sidecar_relays_a_migration_without_its_cluster() {
    let mut site = Site::start("logical", &table("t"), "", &["--queries"]);
    let _sidecar = site.add_sidecar();
    let mut session = site.session("postgres", "shop");
    session.run(&query("t"));
    send_signal(site.node.process().id(), Signal::STOP).expect("the node runs");
    session.run("ALTER TABLE t DROP CONSTRAINT t_pkey");
    session.run("ALTER TABLE t SET UNLOGGED");
}

#[test]
fn a_prepared_statement_gets_its_lease_when_it_runs() {
    let site = Site::start("logical", &table("t"), &group("t", "wal"), &[]);
    let mut script = tempfile::NamedTempFile::new().expect("a file");
    let statements = "BEGIN;\nALTER TABLE t SET UNLOGGED;\nALTER TABLE t SET LOGGED;\nCOMMIT;\n";
    script.write_all(statements.as_bytes()).expect("a file");
    for mode in ["prepared", "extended"] {
        site.direct().await_result(PUBLISHED, "t");
        let mut pgbench = Command::new(program("pgbench"));
        pgbench.args(["-n", "-t", "3", "-M", mode, "-f"]).arg(script.path()).arg(url(site.port, "postgres", "shop"));
        let output = pgbench.output().expect("pgbench runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}
