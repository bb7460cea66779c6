//! Logins with few rights cache what they can, and `forebay check` tells if that is nothing.

use std::process::Command;

use forebay_redis_tests::database::Database;
use forebay_redis_tests::server::forebay_command;
use forebay_test_postgres::program;

use super::{NAME, ONE, SCHEMA, TEAM};
use crate::postgres::feeds::derived::Store;

/// The errors of `forebay check --queries` for a login.
fn check(database: &Database, role: &str) -> Result<(), String> {
    let url = database.url().replace("postgres@", &format!("{role}@"));
    let output = forebay_command().args(["check", "--queries", "--origin", &url]).output().expect("forebay runs");
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
}

#[test]
fn the_role_for_rds_caches_the_queries_of_its_tables_through_the_log() {
    let database = Database::start(&format!("{SCHEMA} CREATE ROLE rds_replication"));
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/aws/role.sql");
    let arguments = [&database.url(), "--no-psqlrc", "-q", "-f", script, "-v", "tables=users", "-v", "password=word"];
    assert!(Command::new(program("psql")).args(arguments).status().expect("psql runs").success());
    // Only RDS gives the members of `rds_replication` this right.
    database.sql("ALTER ROLE forebay REPLICATION; GRANT SELECT ON teams TO forebay");
    assert_eq!(check(&database, "forebay"), Ok(()));

    let url = database.url().replace("postgres@", "forebay@");
    let mut store = Store::at(database, &url, "", &["--queries"]);
    assert!(store.client.await_refusal(TEAM, ONE).contains("teams"), "the table is not published");
    assert_eq!(store.client.await_rows(NAME, ONE), r#"[["Ann"]]"#);
    assert_eq!(store.client.info("forebay", "feed_wal").as_deref(), Some("following"));
    store.commit("UPDATE users SET name = 'Amy'");
    assert_eq!(store.client.await_rows(NAME, ONE), r#"[["Amy"]]"#);
}

#[test]
fn the_check_fails_for_a_login_that_can_cache_no_query() {
    let database = Database::start("CREATE ROLE app LOGIN");
    assert_eq!(check(&database, "app"), Ok(()), "the tables may come later");
    for (change, words) in [
        (SCHEMA, "may read no table"),
        ("GRANT SELECT ON users TO app", "does not own"),
        ("ALTER ROLE app REPLICATION; GRANT CREATE ON DATABASE postgres TO app", "no publication"),
        ("ALTER TABLE teams OWNER TO app; REVOKE TEMPORARY ON DATABASE postgres FROM PUBLIC", "temporary"),
    ] {
        database.sql(change);
        let errors = check(&database, "app").expect_err(change);
        assert!(errors.contains("no query can be cached") && errors.contains(words), "{change}: {errors}");
    }
    database.sql("GRANT TEMPORARY ON DATABASE postgres TO app");
    assert_eq!(check(&database, "app"), Ok(()));
}
