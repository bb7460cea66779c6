//! `forebay check` reports the faults of a configuration, and prints the SQL that solves problems
//! of the change feeds. The tests run this SQL, and then `forebay check` succeeds.

use std::process::Command;
use std::time::Duration;

use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::{eventually, free_ports};
use forebay_redis_tests::products;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, forebay_command};

/// Time limit for a node to report a problem.
const TIMEOUT: Duration = Duration::from_secs(30);

const TABLES: &str = "
    CREATE ROLE feed LOGIN;
    CREATE TABLE products (id bigint PRIMARY KEY, name text, price numeric);
    CREATE TABLE prices (id bigint PRIMARY KEY, product_id bigint);
    CREATE TABLE keyless (id bigint);
    GRANT SELECT ON ALL TABLES IN SCHEMA public TO feed;
";

pub(crate) struct Checked {
    pub(crate) is_right: bool,
    pub(crate) sql: String,
    pub(crate) complaints: String,
}

/// A group that reads products and is invalidated by these tables.
fn groups(invalidated_by: &str, feed: &str) -> String {
    products::group(&format!("invalidated_by = [{invalidated_by}]\nfeed = '{feed}'"))
}

pub(crate) fn check(url: &str, groups: &str) -> Checked {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("groups.toml");
    std::fs::write(&file, groups).expect("a file");
    let mut command = forebay_command();
    let command = command.args(["check", "--sql", "--verbose", "--origin", url, "--groups"]).arg(&file);
    let output = command.output().expect("forebay runs");
    Checked {
        is_right: output.status.success(),
        sql: String::from_utf8(output.stdout).expect("text"),
        complaints: String::from_utf8(output.stderr).expect("text"),
    }
}

fn as_feed(database: &Database) -> String {
    database.url().replace("postgres@", "feed@")
}

/// The lines of an SQL script without comments.
fn statements(sql: &str) -> Vec<&str> {
    sql.lines().filter(|line| !line.starts_with("--") && !line.is_empty()).collect()
}

#[test]
fn check_prints_the_sql_that_grants_the_missing_rights() {
    let database = Database::start(TABLES);
    let groups = groups("'products(id)'", "wal");
    let checked = check(&as_feed(&database), &groups);
    assert!(!checked.is_right);
    for words in [
        "error: feed: there is no publication forebay, and \"feed\" does not own public.products",
        "let the owner of the tables, or a superuser, run: CREATE PUBLICATION forebay FOR TABLE public.products",
        "error: feed: \"feed\" may not replicate, so it can neither create a replication slot nor read from one",
        "2 errors in the configuration",
    ] {
        assert!(checked.complaints.contains(words), "{words} is missing in {}", checked.complaints);
    }
    let sql = statements(&checked.sql);
    assert_eq!(sql.len(), 2, "{}", checked.sql);
    assert_eq!(sql[1], "ALTER ROLE feed REPLICATION;");
    database.sql(&sql.join("\n"));
    let checked = check(&as_feed(&database), &groups);
    assert!(checked.is_right, "{}", checked.complaints);
    assert!(checked.sql.contains("-- done: CREATE PUBLICATION") && checked.sql.contains("-- done: ALTER ROLE feed"));
    assert!(checked.sql.ends_with("ok: the origin answers, and 1 group is prepared\n"), "{}", checked.sql);
    // A superuser needs no further rights. The script shows what Forebay will create.
    database.sql("DROP PUBLICATION forebay");
    let checked = check(&database.url(), &groups);
    assert!(checked.is_right && checked.complaints.is_empty(), "{}", checked.complaints);
    assert!(checked.sql.contains("\nCREATE PUBLICATION forebay FOR TABLE public.products WITH"), "{}", checked.sql);
}

#[test]
fn check_reports_an_incomplete_publication_and_prints_the_fix() {
    let database = Database::start(TABLES);
    database.sql("ALTER ROLE feed REPLICATION");
    let groups = groups("'products(id)', 'prices(product_id)'", "wal");
    for (publication, problem, statement) in [
        (
            "FOR TABLE products",
            "the publication forebay has no table public.prices",
            "ALTER PUBLICATION forebay ADD TABLE public.prices;",
        ),
        (
            "FOR TABLE products WHERE (id > 5), prices",
            "the publication forebay has only some rows or columns of public.products",
            "ALTER PUBLICATION forebay DROP TABLE public.products;",
        ),
        (
            "FOR TABLE products (id), prices",
            "the publication forebay has only some rows or columns of public.products",
            "ALTER PUBLICATION forebay ADD TABLE public.products;",
        ),
        (
            "FOR TABLE products, prices WITH (publish = 'insert, update')",
            "the publication forebay does not publish delete and truncate",
            "ALTER PUBLICATION forebay SET (publish = 'insert, update, delete, truncate', publish_via_partition_root = true);",
        ),
    ] {
        if problem.contains("only some rows") && database.sql("SHOW server_version_num").starts_with("14") {
            // This version has neither row filters nor column lists.
            continue;
        }
        database.sql(&format!("DROP PUBLICATION IF EXISTS forebay; CREATE PUBLICATION forebay {publication}"));
        let checked = check(&as_feed(&database), &groups);
        assert!(!checked.is_right && checked.complaints.contains(problem), "{publication}: {}", checked.complaints);
        assert!(checked.sql.lines().any(|line| line == statement), "{publication}: {}", checked.sql);
        database.sql(&statements(&checked.sql).join("\n"));
        assert_eq!(database.sql("SELECT relreplident FROM pg_class WHERE relname = 'prices'"), "f");
        database.sql("ALTER TABLE prices REPLICA IDENTITY DEFAULT");
        let checked = check(&as_feed(&database), &groups);
        assert!(checked.is_right, "{publication}: {}", checked.complaints);
        // When a row of `prices` changes, the feed reports the old row without `product_id`. So the
        // node must invalidate every key of the group. This only causes more loads, so the command
        // prints a warning and not an error.
        let warning = "warning: group \"product\".invalidated_by: old rows of `public.prices` come without the column `product_id`";
        assert!(checked.complaints.contains(warning), "{}", checked.complaints);
    }
}

#[test]
fn check_reports_tables_that_no_feed_can_follow() {
    let database = Database::start(TABLES);
    assert!(check(&database.url(), &groups("'keyless(id)'", "wal")).is_right);
    // The feed may not alter the table any more.
    database.sql("CREATE PUBLICATION other FOR TABLE keyless");
    for (tables, problem, hint) in [
        ("'keyless(id)'", "`public.keyless` has no key", "ALTER TABLE public.keyless REPLICA IDENTITY FULL"),
        ("'nowhere(id)'", "there is no table `nowhere`", "search path"),
        ("'products(idd)'", "`products` has no column `idd`", "did you mean `id`?"),
    ] {
        let checked = check(&database.url(), &groups(tables, "wal"));
        assert!(!checked.is_right, "{tables}");
        assert!(checked.complaints.contains("groups.toml:6:18: error: group \"product\".invalidated_by: "));
        assert!(checked.complaints.contains(problem) && checked.complaints.contains(hint), "{}", checked.complaints);
    }
}

#[test]
fn check_reports_a_server_without_a_free_replication_slot() {
    let database = Database::start(TABLES);
    take_all_slots(&database);
    let checked = check(&database.url(), &groups("'products(id)'", "wal"));
    let problem = "error: feed: all replication slots of the server are taken: ";
    assert!(!checked.is_right && checked.complaints.contains(problem), "{}", checked.complaints);
    assert!(checked.complaints.contains("ALTER SYSTEM SET max_replication_slots = "), "{}", checked.complaints);
}

/// A node serves without its feed. It reports the problem, and follows the feed as soon as the
/// problem is solved.
#[test]
fn a_node_without_a_replication_slot_serves_and_retries() {
    let database = Database::start(TABLES);
    database.sql("INSERT INTO products VALUES (1, 'one', 1)");
    take_all_slots(&database);
    let server = Forebay::with_database(&database, &groups("'products(id)'", "wal"), &[]);
    let mut client = server.connect();
    let mut said = String::new();
    let says = |client: &mut Connection, said: &mut String| {
        let printed =
            ["feed_wal_fault", "feed_wal_last_error"].map(|field| client.info("forebay", field).unwrap_or_default());
        *said = printed.join(" ");
        said.contains("max_replication_slots")
    };
    assert!(eventually(TIMEOUT, || says(&mut client, &mut said)), "INFO does not mention the slots: {said}");
    println!("{said}");
    assert_eq!(client.command("GET product:1"), Reply::bulk("one"), "the node serves without its feed");
    database.sql("SELECT pg_drop_replication_slot('taken_1')");
    server.await_feed("wal");
    database.sql("UPDATE products SET name = 'two' WHERE id = 1");
    client.await_reply("GET product:1", &Reply::bulk("two"));
}

fn take_all_slots(database: &Database) {
    database.sql(
        "SELECT pg_create_physical_replication_slot('taken_' || n) \
         FROM generate_series(1, current_setting('max_replication_slots')::int) n",
    );
}

#[test]
fn check_reports_an_invalid_load_many_query() {
    let database = Database::start(TABLES);
    let file = |many: &str| products::group(&format!("load_many = '{many}'"));
    for (many, problem, hint) in [
        (
            "SELECT name FROM products WHERE id = ANY($1)",
            "it returns no column \"id\", so its rows cannot be assigned to keys",
            "AS \"id\"",
        ),
        ("SELECT id, name FROM products WHERE id = $1", "$1 has the type int8, but must be an array", "ANY($1)"),
        (
            "SELECT id, name FROM products WHERE id = ANY($1) AND price = $2",
            "it uses $2, but there is only $1",
            "captures",
        ),
        ("SELECT id, name FROM products", "it does not use $1, which `load` uses", "ANY($1)"),
        ("SELECT id, nome AS name FROM products WHERE id = ANY($1)", "column \"nome\" does not exist", ""),
    ] {
        let checked = check(&database.url(), &file(many));
        assert!(!checked.is_right, "{many}");
        let place = "groups.toml:6:13: error: group \"product\".load_many: ";
        assert!(checked.complaints.contains(place), "{}", checked.complaints);
        assert!(checked.complaints.contains(problem) && checked.complaints.contains(hint), "{}", checked.complaints);
    }
    let checked = check(&database.url(), &file("SELECT id, name FROM products WHERE id = ANY($1)"));
    assert!(checked.is_right, "{}", checked.complaints);
}

#[test]
fn check_prints_the_sql_of_missing_triggers() {
    let database = Database::start(TABLES);
    let groups = groups("'products(id)'", "notify");
    let checked = check(&as_feed(&database), &groups);
    let problem = "error: feed: public.products has no triggers that report its changes, and \"feed\" does not own it";
    assert!(!checked.is_right && checked.complaints.contains(problem), "{}", checked.complaints);
    database.sql(&checked.sql);
    let checked = check(&as_feed(&database), &groups);
    assert!(
        checked.is_right && checked.sql.contains("-- done: the triggers of public.products"),
        "{}",
        checked.complaints
    );
}

#[test]
fn check_refuses_the_feed_wal_on_sqlite() {
    let directory = tempfile::tempdir().expect("a directory");
    let url = format!("sqlite://{}?mode=rwc", directory.path().join("shop.db").display());
    let checked = check(&url, &groups("'products(id)'", "wal"));
    assert!(
        !checked.is_right && checked.complaints.contains("SQLite does not report changes"),
        "{}",
        checked.complaints
    );
}

/// Files and flags with which a node would refuse to start.
#[test]
fn check_reports_unusable_files_and_flags() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("empty.pem");
    std::fs::write(&file, "").expect("a file");
    let file = file.display().to_string();
    let flags = ["--tls-cert", "--tls-key", "--peer-tls-cert", "--peer-tls-key", "--peer-tls-ca"];
    let printed = run(forebay_command().arg("check").args(flags.into_iter().flat_map(|flag| [flag, &file])));
    assert!(printed.contains("error: --tls-cert:") && printed.contains("error: --tls-key:"), "{printed}");
    assert!(printed.contains("error: --peer-tls-cert") && printed.contains("3 errors"), "{printed}");
    for wrong in [["--weight", "1000"], ["--advertise", "a:8001"], ["--discover", "nowhere"]] {
        let printed = run(forebay_command().arg("check").args(wrong));
        assert!(printed.contains(&format!("error: {}:", wrong[0])), "{printed}");
    }
    let printed = run(forebay_command().args(["check", "--peer-port", "off", "--join", "a:8001"]));
    assert!(printed.contains("error: --join: --peer-port is off"), "{printed}");
}

/// `forebay check | head` closes the pipe early.
#[test]
fn check_succeeds_when_its_output_pipe_is_closed() {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let output = forebay_command().arg("check").stdout(writer).output().expect("forebay runs");
    assert!(output.status.success() && output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Runs a command that must fail, and returns its errors.
fn run(command: &mut Command) -> String {
    let output = command.output().expect("forebay runs");
    assert!(!output.status.success(), "{command:?} succeeds");
    String::from_utf8(output.stderr).expect("text")
}

#[test]
fn check_starts_the_feed_for_a_moment_and_leaves_nothing_behind() {
    let groups = groups("'products(id)'", "wal");
    let database = Database::start(TABLES);
    assert!(check(&database.url(), &groups).is_right);
    assert_eq!(database.sql("SELECT (SELECT count(*) FROM pg_replication_slots), count(*) FROM pg_publication"), "0|0");
    database.sql(
        "CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''schema is frozen''; END'; \
         CREATE EVENT TRIGGER frozen ON ddl_command_start EXECUTE FUNCTION refuse()",
    );
    let checked = check(&database.url(), &groups);
    assert!(!checked.is_right && checked.complaints.contains("schema is frozen"), "{}", checked.complaints);

    let database = Database::start_with(TABLES, &[("max_wal_senders", "0")]);
    let checked = check(&database.url(), &groups);
    assert!(!checked.is_right && checked.complaints.contains("max_wal_senders"), "{}", checked.complaints);
}

#[test]
fn check_never_prints_a_password() {
    for parameters in [
        "PASSWORD=hunter2",
        "pass%77ord=hunter2",
        "Password=hunter2&sslpassword=hunter2",
        "pwd=hunter2",
        "password%3Dhunter2",
        "password=a&hunter2",
        "sslmode=disable;password=hunter2",
        "connect_timeout=1?password=hunter2",
    ] {
        // Nothing listens on this port, so the error names the URL.
        let [port] = free_ports();
        let checked =
            check(&format!("postgres://app@127.0.0.1:{port}/shop?{parameters}"), &groups("'products(id)'", "wal"));
        let output = format!("{}{}", checked.sql, checked.complaints);
        assert!(!checked.is_right && output.contains("origin") && !output.contains("hunter2"), "{output}");
    }
    // Here the password is a part of a name, which the server quotes.
    let database = Database::start(TABLES);
    let url = database.url();
    for url in [format!("{url}&password=hunter2"), url.replace("postgres@", "app%3Ahunter2@")] {
        let complaints = check(&url, &groups("'products(id)'", "wal")).complaints;
        assert!(complaints.contains("does not exist") && !complaints.contains("hunter2"), "{complaints}");
    }
}
