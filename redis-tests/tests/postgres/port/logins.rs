//! The port relays each login, and never lends its own identity.

use std::process::Command;

use forebay_redis_tests::cluster::certificates::Authority;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::port::client::{Client, Request};
use forebay_redis_tests::port::{Sidecar, Stage};
use forebay_test_postgres::program;
use tempfile::TempDir;

use super::{ITEMS, READ};

const ROLES: &str = "CREATE ROLE scram LOGIN PASSWORD 'word'; CREATE ROLE clear LOGIN PASSWORD 'word';
    SET password_encryption = md5; CREATE ROLE md5 LOGIN PASSWORD 'word'; GRANT SELECT ON items TO PUBLIC;";

const RULES: &str = "'host all scram all scram-sha-256'), ('host all md5 all md5'), ('host all clear all password'), \
    ('host all postgres all trust'";

/// No node listens there.
const NO_CACHE: [&str; 2] = ["--cache", "redis://127.0.0.1:1"];

/// A database with a role for each kind of challenge.
fn database_with_passwords() -> Database {
    let database = Database::start(&format!("{ITEMS}{ROLES}"));
    database.sql(&format!("COPY (VALUES ({RULES})) TO '{}'", database.sql("SHOW hba_file")));
    reload(&database);
    database
}

fn reload(database: &Database) {
    let loaded_at = database.sql("SELECT pg_conf_load_time()");
    database.sql("SELECT pg_reload_conf()");
    database.await_sql(&format!("SELECT pg_conf_load_time() > '{loaded_at}'"), "t");
}

/// The first item's name, or the error of psql.
fn psql(port: u16, options: &str) -> String {
    let address = format!("host=127.0.0.1 port={port} dbname=postgres {options}");
    let done = Command::new(program("psql")).args(["-XAtw", "-c", READ, &address]).output().expect("psql can be run");
    String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).trim().to_owned()
}

#[test]
fn postgres_decides_each_login_with_a_password() {
    let stage = Stage::at(database_with_passwords(), &[]);
    for user in ["scram", "md5", "clear"] {
        assert_eq!(psql(stage.port.number, &format!("user={user} password=word")), "old");
        let refusal = psql(stage.port.number, &format!("user={user} password=wrong"));
        assert!(refusal.contains("password authentication failed"), "{refusal}");
    }
    assert!(psql(stage.port.number, "user=stranger").contains("no pg_hba.conf entry"));
}

#[test]
fn tls_works_on_both_sides_and_channel_binding_gets_an_explanation() {
    let (database, authority) = (database_with_passwords(), Authority::generate());
    let [certificate, key] = authority.sign(&["localhost"]).map(|path| path.display().to_string());
    for (file, name) in [(&certificate, "server.crt"), (&key, "server.key")] {
        let lines = std::fs::read_to_string(file).expect("a PEM file");
        let path = format!("{}/{name}", database.sql("SHOW data_directory"));
        database.sql(&format!("COPY (SELECT string_to_table('{lines}', E'\\n')) TO PROGRAM 'umask 077; cat > {path}'"));
    }
    database.sql("ALTER SYSTEM SET ssl = on");
    reload(&database);
    let origin = format!("{}?sslmode=require", database.url());

    let plain = Sidecar::start(&origin, &NO_CACHE);
    assert_eq!(psql(plain.port.number, "user=scram password=word"), "old");
    assert_eq!(plain.port.connect().sql("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"), "t");

    let guarded = Sidecar::start(&origin, &[&NO_CACHE[..], &["--tls-cert", &certificate, "--tls-key", &key]].concat());
    let verified =
        format!("host=localhost sslmode=verify-full sslrootcert={} password=word", authority.file().display());
    assert_eq!(psql(guarded.port.number, &format!("{verified} user=md5")), "old");
    assert_eq!(psql(guarded.port.number, &format!("{verified} user=scram channel_binding=disable")), "old");
    assert!(psql(guarded.port.number, &format!("{verified} user=scram")).contains("add channel_binding=disable"));
    assert!(psql(guarded.port.number, "user=postgres sslmode=disable").contains("requires TLS"));
}

#[test]
fn a_login_without_a_challenge_needs_the_same_kind_of_socket_on_both_sides() {
    let (database, directory) = (database_with_passwords(), TempDir::new().expect("a directory"));
    let socket = directory.path().display().to_string();
    let sidecar = Sidecar::start(&database.url(), &[&NO_CACHE[..], &["--postgres-socket", &socket]].concat());
    assert_eq!(psql(sidecar.port.number, "user=postgres"), "old");
    assert_eq!(psql(sidecar.port.number, &format!("host={socket} user=scram password=word")), "old");
    let refusal = psql(sidecar.port.number, &format!("host={socket} user=postgres"));
    assert!(refusal.contains("grants this login without a password"), "{refusal}");
}

#[test]
fn a_request_before_the_end_of_the_login_never_runs() {
    let stage = Stage::at(database_with_passwords(), &[]);
    stage.port.await_hit(&mut stage.port.connect(), READ);
    let mut client = Client::begin_login(stage.port.number, &[("user", "scram")]);
    assert_eq!(client.receive().map(|(tag, _)| tag), Some(b'R'));
    assert!(client.exchange(&Request::from(READ)).text().contains("needs a password first"));
}

#[test]
fn with_several_hosts_no_login_stays_at_a_standby() {
    let mut primary = Database::start(ITEMS);
    let standby = primary.standby();
    let origin = format!("postgres://127.0.0.1:{},127.0.0.1:{}/postgres", standby.port(), primary.port());
    let sidecar = Sidecar::start(&origin, &NO_CACHE);
    let is_refused = || psql(sidecar.port.number, "user=postgres").contains("is a standby");
    assert_eq!([is_refused(), is_refused()], [true, false]);
    primary.stop();
    assert!((0..3).all(|_| is_refused()));
    standby.sql("SELECT pg_promote()");
    sidecar.port.connect().sql("DELETE FROM items");
}
