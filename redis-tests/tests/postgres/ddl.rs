//! DDL through the Postgres port does not fail because of Forebay.

mod cases;
mod databases;
mod leases;

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::learned::LEARNING_TIME;
use forebay_redis_tests::process::{ServerProcess, eventually, free_ports, loopback};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions, forebay_command};

use cases::{CASES, Case};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A node with the port, in front of the database `shop`.
struct Site {
    node: Forebay,
    client: Connection,
    /// The Postgres port that sessions use.
    port: u16,
    database: Database,
}

/// A session of `psql`.
pub(crate) struct Session(Psql);

impl Site {
    fn start(wal_level: &str, schema: &str, groups: &str, args: &[&str]) -> Site {
        let (database, [port]) = (shop(wal_level, schema), free_ports());
        let mut options = ForebayOptions::in_front_of(&url(database.port(), "postgres", "shop"), groups);
        options.args.extend(["--postgres-port", &port.to_string()].iter().chain(args).map(ToString::to_string));
        let node = Forebay::start(options).expect("the node starts");
        let mut client = node.connect();
        client.await_reply("FOREBAY.SYNC", &Reply::ok());
        Site { node, client, port, database }
    }

    /// Starts a sidecar, which further sessions use. The node needs `--queries`.
    fn add_sidecar(&mut self) -> ServerProcess {
        let (process, port) = sidecar(&self.database, self.node.address());
        self.port = port;
        process
    }

    fn session(&self, role: &str, database: &str) -> Session {
        Session::open(self.port, role, database)
    }

    fn direct(&self) -> Session {
        Session::open(self.database.port(), "postgres", "shop")
    }
}

impl Session {
    pub(crate) fn open(port: u16, role: &str, database: &str) -> Session {
        Session(Psql::open(&url(port, role, database)))
    }

    /// The rows, or the error of the last statement.
    fn try_run(&mut self, sql: &str) -> Result<String, String> {
        // The last command takes the semicolon that `Psql` appends, which would be a further query.
        let lines = self.0.run(&format!("{sql};\n\\if :ERROR\n\\echo ERROR :LAST_ERROR_MESSAGE\n\\endif\n\\set END "));
        let text = lines.expect("the session lasts").join("\n");
        if text.starts_with("ERROR") { Err(text) } else { Ok(text) }
    }

    #[track_caller]
    pub(crate) fn run(&mut self, sql: &str) -> String {
        self.try_run(sql).unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    #[track_caller]
    fn await_result(&mut self, sql: &str, expected: &str) {
        assert!(eventually(TIMEOUT, || self.run(sql) == expected), "{sql}: {}", self.run(sql));
    }

    /// Repeats the queries until each hits. After a hit, Postgres has not seen the query.
    #[track_caller]
    pub(crate) fn await_hits(&mut self, database: &Database, queries: &[String]) {
        let pid = self.run("SELECT pg_backend_pid()");
        let (last, mut missing) = (format!("SELECT query FROM pg_stat_activity WHERE pid = {pid}"), queries.to_vec());
        let have_hit = || {
            missing.retain(|query| {
                for sql in ["SELECT 1", query, query] {
                    self.run(sql);
                }
                database.sql(&last).contains(query)
            });
            missing.is_empty()
        };
        assert!(eventually(LEARNING_TIME, have_hit), "no hit: {missing:?}");
    }
}

/// A server with the database `shop`.
pub(crate) fn shop(wal_level: &str, schema: &str) -> Database {
    let database = Database::start_with("CREATE DATABASE shop", &[("wal_level", wal_level)]);
    Session::open(database.port(), "postgres", "shop").run(schema);
    database
}

/// A sidecar for the database `shop`, and its port.
pub(crate) fn sidecar(database: &Database, node: SocketAddr) -> (ServerProcess, u16) {
    let command = |_: &Path| {
        let (mut command, [port]) = (forebay_command(), free_ports());
        command.args(["sidecar", "--origin", &url(database.port(), "postgres", "shop")]);
        command.args(["--cache", &format!("redis://{node}"), "--postgres-port", &port.to_string()]);
        (command, port)
    };
    let is_ready = |port: &u16| TcpStream::connect(loopback(*port)).is_ok();
    ServerProcess::start("sidecar", command, is_ready).expect("the sidecar starts")
}

pub(crate) fn url(port: u16, role: &str, database: &str) -> String {
    format!("postgres://{role}@127.0.0.1:{port}/{database}")
}

pub(crate) fn table(name: &str) -> String {
    format!("CREATE TABLE {name} (id int PRIMARY KEY, name text); INSERT INTO {name} VALUES (1, 'old'), (2, 'other');")
}

pub(crate) fn query(table: &str) -> String {
    format!("SELECT name FROM {table} WHERE id = 1")
}

fn group(table: &str, feed: &str) -> String {
    format!(
        "[[group]]\nname = 'g_{table}'\nkey = 'g:{table}:{{id}}'\nas = 'string'\n\
         load = 'SELECT name FROM {table} WHERE id = $1'\ninvalidated_by = 'auto'\nfeed = '{feed}'\n"
    )
}

fn tables() -> impl Iterator<Item = (String, &'static Case)> {
    CASES.iter().enumerate().map(|(number, case)| (format!("t{number}"), case))
}

fn schema() -> String {
    tables().map(|(name, case)| case.schema(&name)).collect()
}

/// Runs each migration on a table whose query is cached.
fn migrate_learned(site: &Site) {
    assert_eq!(site.node.connect().command("DEBUG LEARN-AT-FIRST-SIGHT"), Reply::ok());
    let mut session = site.session("postgres", "shop");
    let queries = tables().flat_map(|(name, case)| case.tables(&name)).map(|table| query(&table));
    session.await_hits(&site.database, &Vec::from_iter(queries));
    for (name, case) in tables() {
        for table in case.tables(&name) {
            session.await_hits(&site.database, &[query(&table)]);
        }
        for statement in case.statements(&name) {
            session.run(&statement);
        }
        assert_eq!(session.run(&query(&name)), "new", "{}", case.about);
        session.run(&format!("UPDATE {name} SET name = 'newer'"));
        assert_eq!(session.run(&query(&name)), "newer", "{}", case.about);
        session.await_hits(&site.database, &[query(&name)]);
        session.run(&format!("UPDATE {name} SET name = 'newest'"));
        assert_eq!(session.run(&query(&name)), "newest", "{}", case.about);
    }
}

#[test]
fn migrations_succeed_at_a_node_beside_the_log() {
    migrate_learned(&Site::start("logical", &schema(), "", &[]));
}

#[test]
fn migrations_succeed_at_a_node_beside_triggers() {
    migrate_learned(&Site::start("replica", &schema(), "", &[]));
}

#[test]
fn migrations_succeed_at_a_sidecar() {
    let mut site = Site::start("logical", &schema(), "", &["--queries"]);
    let _sidecar = site.add_sidecar();
    migrate_learned(&site);
}

#[test]
fn migrations_leave_no_old_value_in_declared_groups() {
    let groups: String = tables().map(|(name, _)| group(&name, "wal")).collect();
    let mut site = Site::start("logical", &schema(), &groups, &["--tables", "all"]);
    let mut session = site.session("postgres", "shop");
    for (name, case) in tables() {
        site.client.await_figure("unfollowed_groups", 0);
        let get = format!("GET g:{name}:1");
        assert_eq!(site.client.command(&get), Reply::bulk("old"));
        // `--tables` serves a table only while it has a primary key.
        let row = format!("GET {name}:1");
        site.client.command(&row);
        for statement in case.statements(&name) {
            session.run(&statement);
        }
        assert_eq!(site.client.command(&get), Reply::bulk("new"), "{}", case.about);
        assert!(!site.client.command(&row).to_string().contains("old"), "{}", case.about);
        session.run(&format!("UPDATE {name} SET name = 'newer'"));
        assert_eq!(site.client.command(&get), Reply::bulk("newer"), "{}", case.about);
    }
}

#[test]
fn only_the_marked_migrations_fail_without_the_port() {
    for (wal_level, feed) in [("logical", "wal"), ("replica", "notify")] {
        let groups: String =
            tables().flat_map(|(name, case)| case.tables(&name)).map(|table| group(&table, feed)).collect();
        let site = Site::start(wal_level, &schema(), &groups, &[]);
        // The feed would repair some tables between two statements.
        drop(site.node);
        for (name, case) in tables() {
            let mut session = Session::open(site.database.port(), "postgres", "shop");
            let error = case.statements(&name).find_map(|statement| session.try_run(&statement).err());
            assert_eq!(error.is_some(), case.needs_port && feed == "wal", "{feed}: {}: {error:?}", case.about);
        }
    }
}
