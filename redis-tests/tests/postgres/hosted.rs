//! A node in front of Postgres as it is hosted: with a role that is no superuser, forced TLS, a
//! token in a file, and a pooler.

use std::time::Duration;

use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::eventually;
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, forebay_command};
use forebay_test_postgres::PoolMode;

/// Time limit for each wait.
const TIMEOUT: Duration = Duration::from_secs(40);

const SCHEMA: &str = "
    CREATE ROLE app LOGIN REPLICATION PASSWORD 'token';
    GRANT CREATE ON DATABASE postgres TO app;
    ALTER ROLE app SET timezone = 'Asia/Tokyo';
    CREATE SCHEMA shop AUTHORIZATION app;
    CREATE TABLE shop.orders (id int PRIMARY KEY, placed timestamptz);
    ALTER TABLE shop.orders OWNER TO app;
    INSERT INTO shop.orders VALUES (1, '2024-01-01 23:30+00');
";

const GROUPS: &str = r#"
[[group]]
name = "day"
key = "day:{id}"
load = "SELECT placed::date FROM orders WHERE id = $1"
as = "string"
write = "through"
save = "UPDATE orders SET placed = $2::text::date WHERE id = $1"
remove = "DELETE FROM orders WHERE id = $1"
"#;

const FOLLOWED: &str = "invalidated_by = ['orders(id)']";

fn as_app(url: &str) -> String {
    format!("{}?schema=shop", url.replace("postgres@", "app@"))
}

fn start(url: &str, groups: &str, env: &[(&str, &str)]) -> Forebay {
    let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Forebay::start(ForebayOptions { env, ..ForebayOptions::in_front_of(url, groups) }).unwrap()
}

/// Asserts that loads and writes use the role's time zone, and that the feed invalidates the key.
fn assert_loads_writes_and_follows(database: &Database, node: &Forebay) {
    node.await_feed("wal");
    let mut client = node.connect();
    assert_eq!(client.command("GET day:1"), Reply::bulk("2024-01-02"));
    assert_eq!(client.command("SET day:1 2024-03-01"), Reply::ok());
    assert_eq!(database.sql("SELECT placed AT TIME ZONE 'UTC' FROM shop.orders"), "2024-02-29 15:00:00");
    database.sql("UPDATE shop.orders SET placed = '2024-01-01 23:30+00'");
    client.await_reply("GET day:1", &Reply::bulk("2024-01-02"));
}

/// Allows `app` only with TLS and a password in clear text, as Amazon RDS does with IAM. Returns the
/// file with the server's certificate.
pub(crate) fn force_tls(database: &mut Database) -> String {
    let data = database.sql("SHOW data_directory");
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let access = "host all postgres all trust\nhostssl all app all password".to_owned();
    // The server writes the files itself, because the key must belong to its user.
    for (name, text) in [
        ("server.crt", certified.cert.pem()),
        ("server.key", certified.signing_key.serialize_pem()),
        ("pg_hba.conf", access),
    ] {
        database.sql(&format!("COPY (SELECT string_to_table('{text}', E'\\n')) TO '{data}/{name}'"));
    }
    let only_owner = std::os::unix::fs::PermissionsExt::from_mode(0o600);
    std::fs::set_permissions(format!("{data}/server.key"), only_owner).unwrap();
    database.sql("ALTER SYSTEM SET ssl = on");
    database.stop();
    database.start_again();
    format!("{data}/server.crt")
}

#[test]
fn a_node_works_with_forced_tls_and_a_token_in_a_file() {
    let mut database = Database::start(SCHEMA);
    let certificate = force_tls(&mut database);
    let directory = tempfile::tempdir().unwrap();
    let token = directory.path().join("token");
    std::fs::write(&token, "token\n").unwrap();
    let url = format!(
        "{}&sslmode=require&sslrootcert={certificate}&channel_binding=require&keepalives=1",
        as_app(&database.url())
    );
    let mut node =
        start(&url, &format!("{GROUPS}{FOLLOWED}"), &[("FOREBAY_ORIGIN_PASSWORD_FILE", token.to_str().unwrap())]);
    assert_loads_writes_and_follows(&database, &node);
    let log = node.process().output();
    assert!(log.contains("the URL's parameter `keepalives` has no effect"), "{log}");
}

#[test]
fn root_certificates_and_passwords_are_found_where_libpq_looks_for_them() {
    let mut database = Database::start(SCHEMA);
    let certificate = force_tls(&mut database);
    let home = tempfile::tempdir().unwrap();
    let check = |parameters: &str, env: &[(&str, &str)]| {
        let url = format!("{}&{parameters}", as_app(&database.url()));
        let mut command = forebay_command();
        let output = command
            .args(["check", "--tables", "orders", "--origin", &url])
            .env("HOME", home.path())
            .envs(env.iter().copied())
            .output();
        let output = output.unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let (password, accepted) = (("PGPASSWORD", "token"), (true, String::new()));
    for parameters in ["sslrootcert=system", "sslmode=verify-full"] {
        let (is_right, complaints) = check(parameters, &[password]);
        assert!(!is_right && complaints.contains("certificate"), "{complaints}");
    }
    assert_eq!(check("sslrootcert=system", &[password, ("SSL_CERT_FILE", &certificate)]), accepted);
    assert_eq!(check("", &[password, ("PGSSLMODE", "verify-ca"), ("PGSSLROOTCERT", &certificate)]), accepted);

    std::fs::create_dir(home.path().join(".postgresql")).unwrap();
    std::fs::copy(&certificate, home.path().join(".postgresql/root.crt")).unwrap();
    let passwords = home.path().join(".pgpass");
    std::fs::write(&passwords, format!("127.0.0.1:{}:postgres:app:token\n", database.port())).unwrap();
    std::fs::set_permissions(passwords, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    assert_eq!(check("sslmode=verify-full", &[]), accepted);
    let (is_right, complaints) = check("sslmode=require", &[]);
    assert!(is_right && complaints.contains("the server's certificate is not checked"), "{complaints}");
}

#[test]
fn a_node_works_through_pgbouncer_in_each_mode_with_a_feed_origin() {
    let database = Database::start(SCHEMA);
    let direct = as_app(&database.url());
    for mode in [PoolMode::Session, PoolMode::Transaction, PoolMode::Statement] {
        let pooler = database.pooler(mode);
        let url = format!("{}&pgbouncer=true", as_app(&pooler.url("postgres")));
        let mut node = start(&url, &format!("{GROUPS}{FOLLOWED}"), &[("FOREBAY_FEED_ORIGIN", &direct)]);
        assert_loads_writes_and_follows(&database, &node);
        node.process().terminate();
        assert!(node.process().ends());
    }
}

#[test]
fn no_spelling_stays_old_if_several_keys_find_one_row() {
    let database = Database::start(SCHEMA);
    let groups = format!("{}{FOLLOWED}", GROUPS.replacen("id = $1", "id = $1::text::int", 1));
    let node = start(&as_app(&database.url()), &groups, &[]);
    node.await_feed("wal");
    let mut client = node.connect();
    client.await_reply("FOREBAY.SYNC", &Reply::ok());
    assert_eq!(client.command("GET day:01"), Reply::bulk("2024-01-02"));
    database.sql("UPDATE shop.orders SET placed = '2025-03-04 00:00+00'");
    client.await_reply("GET day:01", &Reply::bulk("2025-03-04"));
}

/// The node closes idle connections after ten seconds at the latest. A periodic query would keep its
/// connection open, or would log in again and again.
#[test]
fn a_node_without_feeds_lets_an_unused_database_sleep() {
    let database = Database::start(SCHEMA);
    let node = start(&as_app(&database.url()), GROUPS, &[("FOREBAY_ORIGIN_IDLE_TIMEOUT", "100ms")]);
    assert_eq!(node.connect().command("GET day:1"), Reply::bulk("2024-01-02"));
    let connections = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'";
    assert!(eventually(TIMEOUT, || database.sql(connections) == "0"));
    let logins =
        "SELECT max(calls) FROM pg_stat_statements WHERE userid = 'app'::regrole AND query LIKE '%pg_backend_pid%'";
    let logins: u32 = database.sql(logins).parse().unwrap();
    assert!((1..5).contains(&logins), "{logins} logins for one load, and for the checks at the start");
}
