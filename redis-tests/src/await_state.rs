//! Reads fields of `INFO`, and waits until a node or a database reaches a state.

use std::process::Stdio;
use std::time::{Duration, Instant};

use crate::cluster::nodes::Cluster;
use crate::connection::Connection;
use crate::database::Database;
use crate::process::eventually;
use crate::reply::Reply;
use crate::server::{Forebay, forebay_command};

/// The longest that a test waits for an expected state.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Each transaction in which Forebay writes calls this function before and after the writes.
const WRITE_STATEMENT: &str = "pg_current_xact_id_if_assigned";

/// Write-behind pauses for at least this time between two rounds.
const BETWEEN_ROUNDS: Duration = Duration::from_millis(200);

impl Connection {
    /// Returns a field of a section of `INFO`, or `None` if the section lacks it.
    ///
    /// # Panics
    /// When the node does not reply.
    pub fn info(&mut self, section: &str, field: &str) -> Option<String> {
        let info = self.command(&format!("INFO {section}")).words();
        let value = info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        value.map(|value| value.trim().to_owned())
    }

    /// Returns a number from a section of `INFO`.
    ///
    /// # Panics
    /// When the node does not reply, or the section has no such number.
    pub fn figure(&mut self, section: &str, field: &str) -> u64 {
        let value = self.info(section, field).unwrap_or_else(|| panic!("no {field} in INFO {section}"));
        value.parse().unwrap_or_else(|_| panic!("{field} is {value:?}"))
    }

    /// Waits until a number in `INFO forebay` has the expected value.
    ///
    /// # Panics
    /// When the time limit is over before that.
    pub fn await_figure(&mut self, field: &str, expected: u64) {
        let is_there = eventually(TIMEOUT, || self.figure("forebay", field) == expected);
        assert!(is_there, "{field} is {}, expected {expected}", self.figure("forebay", field));
    }

    /// Repeats a command until it returns the expected reply.
    ///
    /// # Panics
    /// When the time limit is over before that.
    pub fn await_reply(&mut self, line: &str, expected: &Reply) {
        let mut last = Reply::NilBulk;
        let is_there = || {
            last = self.command(line);
            last == *expected
        };
        assert!(eventually(TIMEOUT, is_there), "{line} -> {last}, expected {expected}");
    }
}

impl Forebay {
    /// Waits until the node receives the changes of its database from this feed: `wal` or `notify`.
    ///
    /// # Panics
    /// When the time limit is over before that.
    pub fn await_feed(&self, feed: &str) {
        let (mut client, field) = (self.connect(), format!("feed_{feed}"));
        let follows = || client.info("forebay", &field).as_deref() == Some("following");
        assert!(eventually(TIMEOUT, follows), "the node does not follow the {feed} feed");
    }

    /// Applies new groups to the running node, without checking them against its database.
    ///
    /// # Panics
    /// When the node does not apply them.
    pub fn apply_groups(&mut self, text: &str) {
        let mut client = self.connect();
        let before = client.figure("forebay", "groups_version");
        let file = self.process().directory().join("groups.toml");
        std::fs::write(&file, crate::groups::followed_only_on_request(text)).expect("the file is written");
        let applied = self.administer(&["groups", "apply", "--unchecked", &file.to_string_lossy()]);
        applied.unwrap_or_else(|errors| panic!("{errors}"));
        client.await_figure("groups_version", before + 1);
    }

    /// Runs a command of the binary at this node, and returns its output.
    ///
    /// # Errors
    /// The command's error output, if it fails.
    pub fn administer(&self, args: &[&str]) -> Result<String, String> {
        let mut command = forebay_command();
        command.args(args).args(["--node", &format!("127.0.0.1:{}", self.ports().peer)]);
        let done = command.stdin(Stdio::null()).output().expect("the binary can be run");
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if done.status.success() { Ok(text(&done.stdout)) } else { Err(text(&done.stderr)) }
    }
}

impl Cluster {
    /// Waits until a node receives the changes of the database from this feed: `wal` or `notify`.
    ///
    /// # Panics
    /// When the time limit is over before that.
    pub fn await_feed(&self, feed: &str) {
        let field = format!("feed_{feed}");
        let follows = || self.running().any(|node| node.info("forebay", &field).as_deref() == Some("following"));
        assert!(eventually(TIMEOUT, follows), "no node follows the {feed} feed");
    }
}

impl Database {
    /// Waits until `client` reads the values that `query` returns. Each row has a key, and its value
    /// or NULL. Returns the time that this took.
    ///
    /// # Panics
    /// When the time limit is over before that.
    pub fn await_same_values(&self, client: &mut Connection, query: &str) -> Duration {
        let (rows, began) = (self.sql(query), Instant::now());
        let rows: Vec<(&str, &str)> = rows.lines().map(|row| row.split_once('|').expect("a key and a value")).collect();
        assert!(!rows.is_empty(), "{query} returns no rows");
        let reads: Vec<Vec<String>> = rows.iter().map(|(key, _)| vec!["GET".to_owned(), (*key).to_owned()]).collect();
        let mut wrong = Vec::new();
        let are_same = || {
            let replies = client.pipeline(&reads).expect("the node replies");
            let expected = |value: &str| if value.is_empty() { Reply::NilBulk } else { Reply::bulk(value) };
            let differing = rows.iter().zip(replies).filter(|((_, value), reply)| *reply != expected(value));
            wrong = differing.map(|((key, value), reply)| format!("{key} is {reply}, expected {value}")).collect();
            wrong.is_empty()
        };
        assert!(eventually(TIMEOUT, are_same), "{} keys differ, such as: {}", wrong.len(), wrong[0]);
        began.elapsed()
    }

    /// Waits until the `wal` feed has confirmed all changes that are committed by now. If the feed
    /// has just started, it first invalidates whole groups. The wait includes this, because the
    /// feed confirms its events in order.
    ///
    /// # Panics
    /// When the time limit is over before that.
    pub fn await_confirmation(&self) {
        let now = self.sql("SELECT pg_current_wal_insert_lsn()");
        self.await_sql(&format!("SELECT bool_and(confirmed_flush_lsn >= '{now}') FROM pg_replication_slots"), "t");
    }

    /// Runs `write`, and waits until the database has all of its `behind` writes. They must arrive
    /// in one transaction for each round of write-behind. A busy machine needs more rounds, so the
    /// limit follows from the time that has passed.
    ///
    /// # Panics
    /// When there is no transaction, or there are more than that.
    pub fn assert_writes_are_combined(&self, client: &mut Connection, write: impl FnOnce(&mut Connection)) {
        self.reset_statistics();
        let began = Instant::now();
        write(client);
        client.await_figure("behind_pending_keys", 0);
        let rounds = began.elapsed().div_duration_f64(BETWEEN_ROUNDS) as u64 + 2;
        let transactions = self.statement_count(WRITE_STATEMENT) / 2;
        assert!((1..=rounds).contains(&transactions), "{transactions} transactions in at most {rounds} rounds");
    }

    /// Repeats a query until it returns the expected result.
    ///
    /// # Panics
    /// When the time limit is over before that.
    pub fn await_sql(&self, query: &str, expected: &str) {
        let mut last = String::new();
        let is_there = || {
            last = self.try_sql(query).unwrap_or_default();
            last == expected
        };
        assert!(eventually(TIMEOUT, is_there), "{query} -> {last}, expected {expected}");
    }
}
