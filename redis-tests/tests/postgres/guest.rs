//! Forebay beside an administrator's and an application's work.

mod audit;
mod definitions;
mod outages;
mod restores;
mod rights;
mod staleness;
mod starts;
mod switchovers;
mod triggers;
mod upgrades;

use std::time::Duration;

use forebay_redis_tests::checker::psql::Psql;
use forebay_redis_tests::connection::Connection;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::{Signal, eventually, send_signal};
use forebay_redis_tests::reply::Reply;
use forebay_redis_tests::server::{Forebay, ForebayOptions};

const TIMEOUT: Duration = Duration::from_secs(60);

const FEEDS: [&str; 2] = ["wal", "notify"];

const USERS: &str =
    "CREATE TABLE users (id int PRIMARY KEY, name text); INSERT INTO users VALUES (1, 'Ann'), (2, 'Bob');";

/// A node whose feeds follow all groups.
struct Guest {
    node: Forebay,
    client: Connection,
    database: Database,
}

impl Guest {
    fn start(schema: &str, groups: &str, args: &[&str]) -> Guest {
        Guest::of(Database::start(schema), groups, args)
    }

    fn of(database: Database, groups: &str, args: &[&str]) -> Guest {
        let mut guest = Guest::starting(database, groups, args);
        guest.await_followed();
        guest
    }

    /// As [`Self::of`], for a node that reaches the database by `url`.
    fn at(database: Database, url: &str, groups: &str, args: &[&str]) -> Guest {
        let mut options = ForebayOptions::in_front_of(url, groups);
        options.args.extend(args.iter().map(ToString::to_string));
        let node = Forebay::start(options).unwrap_or_else(|error| panic!("{error}"));
        let mut guest = Guest { client: node.connect(), node, database };
        guest.await_followed();
        guest
    }

    /// Does not wait for the feeds.
    fn starting(database: Database, groups: &str, args: &[&str]) -> Guest {
        let node = Forebay::with_database(&database, groups, args);
        Guest { client: node.connect(), node, database }
    }

    fn await_followed(&mut self) {
        self.client.await_reply("FOREBAY.SYNC", &Reply::ok());
        self.client.await_figure("unfollowed_groups", 0);
    }

    #[track_caller]
    fn await_log(&mut self, words: &str) {
        assert!(eventually(TIMEOUT, || self.node.process().output().contains(words)), "the log lacks {words:?}");
    }

    fn get(&mut self, key: &str) -> Reply {
        self.client.command(&format!("GET {key}"))
    }

    fn figure(&mut self, field: &str) -> u64 {
        self.client.figure("forebay", field)
    }

    /// Caches the key, runs the statements, and expects the value right after a barrier. The empty one is nil.
    #[track_caller]
    fn assert_change(&mut self, key: &str, sql: &str, value: &str) {
        let expected = if value.is_empty() { Reply::NilBulk } else { Reply::bulk(value) };
        assert_ne!(self.get(key), expected, "{key} before {sql}");
        self.database.sql(sql);
        self.client.await_reply("FOREBAY.SYNC", &Reply::ok());
        assert_eq!(self.get(key), expected, "{key} after {sql}");
    }
}

/// Stops processes of a database, until this is dropped.
struct Stall(Vec<u32>);

impl Stall {
    /// Stops the process that sends the log.
    fn of_sender(database: &Database) -> Stall {
        Stall::of(database, "SELECT active_pid FROM pg_replication_slots")
    }

    /// Stops the processes whose ids the query returns.
    fn of(database: &Database, query: &str) -> Stall {
        let stall = Stall(database.sql(query).lines().map(|id| id.parse().unwrap()).collect());
        assert!(!stall.0.is_empty(), "{query}");
        for process in &stall.0 {
            send_signal(*process, Signal::STOP).unwrap();
        }
        stall
    }
}

impl Drop for Stall {
    fn drop(&mut self) {
        for process in &self.0 {
            let _ended = send_signal(*process, Signal::CONT);
        }
    }
}

/// The names in a table, under keys such as `users:1`.
fn names(table: &str, feed: &str) -> String {
    group(
        table,
        &format!("SELECT name FROM {table} WHERE id = $1"),
        &format!("invalidated_by = 'auto'\nfeed = '{feed}'"),
    )
}

fn group(name: &str, load: &str, rest: &str) -> String {
    format!("[[group]]\nname = '{name}'\nkey = '{name}:{{id}}'\nas = 'string'\nload = \"{load}\"\n{rest}\n")
}

/// A transaction that has run these statements, and stays open.
fn begin(database: &Database, sql: &str) -> Psql {
    let mut psql = Psql::open(&database.url());
    assert_eq!(
        psql.run(&format!("BEGIN; {sql}; SELECT 'open'")).unwrap().last().map(String::as_str),
        Some("open"),
        "{sql}"
    );
    psql
}
