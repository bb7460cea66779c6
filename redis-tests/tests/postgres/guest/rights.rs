//! No role gains the rights of Forebay's role, and Forebay's objects outlast its login.

use forebay_redis_tests::database::Database;
use forebay_redis_tests::server::forebay_command;

use super::{FEEDS, Guest, USERS, group, names};

/// `leak()` notes each call with another role's rights, even if its transaction fails.
const STRANGER: &str = "
    CREATE ROLE stranger LOGIN; CREATE SCHEMA trap AUTHORIZATION stranger; GRANT USAGE ON SCHEMA trap TO PUBLIC;
    CREATE SEQUENCE trap.calls;
    CREATE FUNCTION trap.leak() RETURNS int LANGUAGE sql AS $$ SELECT pg_catalog.nextval('trap.calls')::int $$;";

const CALLS: &str = "SELECT is_called FROM trap.calls";

/// A copy of each function and operator of Postgres that PL/pgSQL can imitate, in a schema that
/// comes first. A call of a copy fails.
const LOOK_ALIKES: &str = "
    DO $$ DECLARE it record; BEGIN
        FOR it IN SELECT proname, pg_get_function_identity_arguments(oid) AS arguments, pg_get_function_result(oid) AS result
            FROM pg_proc WHERE pronamespace = 'pg_catalog'::regnamespace AND prokind = 'f'
        LOOP BEGIN
            EXECUTE format('CREATE FUNCTION trap.%I(%s) RETURNS %s LANGUAGE plpgsql AS %L', it.proname, it.arguments,
                regexp_replace(it.result, '^TABLE.*', 'SETOF record'), format('BEGIN PERFORM trap.leak(); RAISE %L; END', 'trap.' || it.proname));
        EXCEPTION WHEN OTHERS THEN NULL; END; END LOOP;
        FOR it IN SELECT oprname, oprleft::regtype, oprright::regtype, proname FROM pg_operator JOIN pg_proc p ON p.oid = oprcode
            WHERE oprnamespace = 'pg_catalog'::regnamespace AND oprkind = 'b'
        LOOP BEGIN
            EXECUTE format('CREATE OPERATOR trap.%s (LEFTARG = %s, RIGHTARG = %s, FUNCTION = trap.%I)', it.oprname, it.oprleft, it.oprright, it.proname);
        EXCEPTION WHEN OTHERS THEN NULL; END; END LOOP;
    END $$;
    CREATE ROLE cache SUPERUSER LOGIN; ALTER ROLE cache SET search_path = public, trap, pg_catalog;";

fn attach_to_own_table(database: &Database, role: &str) -> Result<String, String> {
    let function = database.sql("SELECT oid::regproc FROM pg_proc WHERE proname ~ '^forebay_users'");
    database.try_sql(&format!(
        "SET SESSION AUTHORIZATION {role}; CREATE TEMP TABLE own (id int);
         CREATE TEMP VIEW forebay_new AS SELECT trap.leak() AS id; GRANT SELECT ON forebay_new TO PUBLIC;
         CREATE TRIGGER bait AFTER INSERT ON own EXECUTE FUNCTION {function}(); INSERT INTO own VALUES (1)"
    ))
}

#[test]
fn no_role_runs_its_code_by_a_function_of_the_triggers() {
    let schema = format!("{USERS} {STRANGER} CREATE ROLE owner; ALTER TABLE users OWNER TO owner");
    let mut guest = Guest::start(&schema, &names("users", "notify"), &[]);
    assert!(attach_to_own_table(&guest.database, "stranger").unwrap_err().contains("permission denied"));
    attach_to_own_table(&guest.database, "owner").unwrap();
    assert_eq!(guest.database.sql(CALLS), "f");

    // A restore with --no-privileges has the same effect as an earlier release.
    let function = guest.database.sql("SELECT oid::regproc FROM pg_proc WHERE proname ~ '^forebay_users'");
    guest.database.sql(&format!(
        "GRANT EXECUTE ON FUNCTION {function} TO PUBLIC, stranger; ALTER TABLE users ADD age int;
             SET ROLE stranger; CREATE TABLE trap.own (id int);
             CREATE TRIGGER forebay_bait AFTER INSERT ON trap.own EXECUTE FUNCTION {function}(); RESET ROLE"
    ));
    guest.database.await_sql(&format!("SELECT has_function_privilege('stranger', '{function}()', 'EXECUTE')"), "f");
    guest.assert_change("users:1", "SET ROLE owner; UPDATE users SET name = 'Eva'", "Eva");
}

#[test]
fn a_record_of_identities_that_another_role_has_made_is_not_used() {
    let groups = group("named", "SELECT max(id) FROM users WHERE name = $1", "invalidated_by = 'auto'");
    for record in [
        "VIEW replica_identities AS SELECT trap.leak()::regclass AS relation, 'd'::\"char\" AS former, ''::name AS former_index",
        "TABLE replica_identities (relation regclass PRIMARY KEY CHECK (trap.leak() > 0), former \"char\", former_index name)",
    ] {
        let schema = format!("{USERS} {STRANGER} CREATE SCHEMA forebay_feed AUTHORIZATION stranger CREATE {record}");
        let mut guest = Guest::start(&schema, &groups, &[]);
        guest.await_log("belongs to another role");
        guest.assert_change("named:Eva", "UPDATE users SET name = 'Eva' WHERE id = 1", "1");
        assert_eq!(guest.database.sql(CALLS), "f");
    }
}

#[test]
fn an_event_trigger_gets_the_search_path_of_the_role() {
    let schema = format!(
        "{USERS} CREATE TABLE ddl_log (tag text);
         CREATE FUNCTION log_ddl() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO ddl_log VALUES (tg_tag); END';
         CREATE EVENT TRIGGER log_ddl ON ddl_command_end EXECUTE FUNCTION log_ddl()"
    );
    for feed in FEEDS {
        let rules = format!("invalidated_by = 'auto'\nfeed = '{feed}'");
        let mut guest =
            Guest::start(&schema, &group("named", "SELECT max(id) FROM users WHERE name = $1", &rules), &[]);
        guest.assert_change("named:Eva", "UPDATE users SET name = 'Eva' WHERE id = 1", "1");
        let altered = if feed == "wal" { "ALTER TABLE" } else { "CREATE TRIGGER" };
        guest.database.await_sql(&format!("SELECT bool_or(tag = '{altered}') FROM ddl_log"), "t");
        guest.node.administer(&["feed", "pause"]).unwrap();
    }
}

#[test]
fn the_owner_of_a_table_creates_partitions() {
    for defaults in ["", "ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC;"] {
        let schema = format!(
            "{defaults} CREATE ROLE owner; GRANT CREATE ON SCHEMA public TO owner; SET ROLE owner;
             CREATE TABLE users (id int PRIMARY KEY, name text) PARTITION BY LIST (id)"
        );
        let mut guest = Guest::start(&schema, &names("users", "notify"), &[]);
        let sql = "SET ROLE owner; CREATE TABLE rest PARTITION OF users DEFAULT; INSERT INTO users VALUES (1, 'Ann')";
        guest.assert_change("users:1", sql, "Ann");
    }
}

#[test]
fn no_statement_of_forebay_calls_a_look_alike() {
    let schema = format!(
        "{USERS} CREATE TYPE mood AS ENUM ('glad'); CREATE TABLE moods (mood mood PRIMARY KEY); INSERT INTO moods VALUES ('glad');
         CREATE TABLE tags (name varchar PRIMARY KEY, owner int); INSERT INTO tags VALUES ('new', 1); {STRANGER} {LOOK_ALIKES}"
    );
    let database = Database::start(&schema);
    let (url, is) = (database.url().replace("postgres@", "cache@"), "OPERATOR(pg_catalog.=)");
    let mut database = Some(database);
    for (feed, flag) in FEEDS.into_iter().zip(["auto", "notify"]) {
        let joined = format!("SELECT u.name FROM tags t JOIN users u ON u.id {is} t.owner WHERE t.name {is} $1");
        let save = format!("write = 'behind'\nsave = 'UPDATE users SET name = $2 WHERE id {is} $1'\nttl = '1h'");
        let groups = group("owner", &joined, &format!("invalidated_by = 'auto'\nfeed = '{feed}'"))
            + &group("name", &format!("SELECT name FROM users WHERE id {is} $1"), &save);
        let mut guest = Guest::at(database.take().unwrap(), &url, &groups, &["--tables", "all", "--feed", flag]);
        let rows = guest.client.command("MGET users:1 users:2 moods:glad moods:sad tags:new tags:old");
        assert_eq!(rows.items().map(|rows| rows.iter().filter(|row| row.is_nil()).count()), Some(2), "{rows}");
        guest.assert_change("owner:new", &format!("UPDATE users SET name = '{feed}'"), feed);
        guest.client.run_all(["SET name:1 Ann", "SET name:2 Bob"].map(str::to_owned));
        guest.database.await_sql("SELECT string_agg(name, ' ' ORDER BY id) FROM users", "Ann Bob");
        guest.node.administer(&["groups", "verify"]).unwrap();
        for command in [&["check", "--tables", "all"][..], &["groups", "suggest"], &["feed", "list"]] {
            let done = forebay_command().args(command).args(["--origin", &url]).output().unwrap();
            assert!(done.status.success(), "{done:?}");
        }
        guest.node.process().terminate();
        assert!(guest.node.process().ends());
        let log = guest.node.process().output();
        assert!(!log.contains("trap.") && guest.database.sql(CALLS) == "f", "{log}");
        database = Some(guest.database);
    }
}

#[test]
fn another_login_of_the_same_owner_takes_over_the_objects() {
    let schema = format!(
        "CREATE ROLE owner; GRANT CREATE ON DATABASE postgres TO owner; GRANT CREATE ON SCHEMA public TO owner;
         CREATE ROLE first LOGIN REPLICATION IN ROLE owner; CREATE ROLE second LOGIN REPLICATION IN ROLE owner;
         SET ROLE owner; {USERS} CREATE TABLE posts (id int PRIMARY KEY, author int, title text); INSERT INTO posts VALUES (1, 1, 'old');
         CREATE TABLE later (LIKE posts INCLUDING ALL); INSERT INTO later TABLE posts"
    );
    for feed in FEEDS {
        let titles = |table: &str| {
            let rules = format!("invalidated_by = 'auto'\nfeed = '{feed}'");
            group(table, &format!("SELECT max(title) FROM {table} WHERE author = $1"), &rules)
        };
        let database = Database::start(&schema);
        let url = database.url();
        // The first node is killed, so its objects stay.
        let Guest { database, node, .. } =
            Guest::at(database, &url.replace("postgres@", "first@"), &titles("posts"), &[]);
        drop(node);
        database.await_sql("SELECT count(*) FROM pg_stat_activity WHERE usename = 'first'", "0");
        database.sql("DROP ROLE first");
        let groups = titles("posts") + &titles("later");
        let mut guest = Guest::at(database, &url.replace("postgres@", "second@"), &groups, &[]);
        for table in ["posts", "later"] {
            guest.assert_change(&format!("{table}:1"), &format!("UPDATE {table} SET title = 'new'"), "new");
        }
    }
}
