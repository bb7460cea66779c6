//! A private Postgres for black-box tests, which counts the statements and the connections of
//! Forebay. All calls block.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use forebay_test_postgres::{PoolMode, TestPgBouncer, TestPostgres, program};
use tokio::runtime::Runtime;

use crate::process::eventually;

/// The `application_name` of Forebay's connections, unless the URL sets another.
const APPLICATION: &str = "forebay";

/// The name of the database in each instance.
const NAME: &str = "postgres";

/// Time between two samples of a [`ConnectionWatch`].
const WATCH_INTERVAL: Duration = Duration::from_millis(10);

/// Time limit for the first sample of a [`ConnectionWatch`], and for [`Database::await_asleep`].
const WATCH_START: Duration = Duration::from_secs(20);

/// A running PostgreSQL instance, stopped on drop.
pub struct Database {
    runtime: Runtime,
    postgres: TestPostgres,
}

impl Database {
    /// Starts an instance and runs `schema` in it.
    pub fn start(schema: &str) -> Self {
        Self::start_with(schema, &[])
    }

    /// As [`Self::start`], with settings of `postgresql.conf`.
    pub fn start_with(schema: &str, settings: &[(&str, &str)]) -> Self {
        let runtime = runtime();
        let postgres = runtime.block_on(TestPostgres::start_with(settings));
        let database = Self { runtime, postgres };
        database.sql(schema);
        database
    }

    /// Starts a streaming replica.
    pub fn standby(&self) -> Self {
        let standby = Self { runtime: runtime(), postgres: self.runtime.block_on(self.postgres.standby()) };
        self.catch_up(&standby);
        standby
    }

    /// Waits until `standby` has replayed everything that is committed in this instance.
    pub fn catch_up(&self, standby: &Self) {
        self.runtime.block_on(self.postgres.catch_up(&standby.postgres));
    }

    /// Runs a client program of Postgres, such as `pg_dump`, and returns its output.
    ///
    /// # Panics
    /// When the program fails.
    #[track_caller]
    pub fn run_tool(&self, name: &str, args: &[&str]) -> String {
        let mut command = std::process::Command::new(forebay_test_postgres::program(name));
        let done = command.args(["--dbname", &self.url()]).args(args).output().expect("the program can be run");
        assert!(done.status.success(), "{name}: {}", String::from_utf8_lossy(&done.stderr));
        String::from_utf8_lossy(&done.stdout).into_owned()
    }

    /// Resumes a standby's replay.
    pub fn resume_replay(&self) {
        self.sql("SELECT pg_wal_replay_resume()");
    }

    /// Starts a PgBouncer in front of this instance.
    pub fn pooler(&self, mode: PoolMode) -> TestPgBouncer {
        self.runtime.block_on(TestPgBouncer::start(&self.postgres, mode))
    }

    /// Makes a pooler send new transactions to this instance.
    pub fn take_over(&self, pooler: &TestPgBouncer) {
        self.runtime.block_on(pooler.lead_to(&self.postgres));
    }

    /// Makes a pooler refuse all further logins.
    pub fn lock_out(&self, pooler: &TestPgBouncer) {
        self.runtime.block_on(pooler.rotate_password());
    }

    /// Makes all sessions read-only by default, as a blue/green switchover does.
    pub fn make_read_only(&self) {
        self.sql("ALTER SYSTEM SET default_transaction_read_only = on");
        self.sql("SELECT pg_reload_conf()");
        self.await_sql("SHOW default_transaction_read_only", "on");
    }

    /// Replaces the server by that in the folder `programs`, with `pg_upgrade`.
    pub fn upgrade(&mut self, programs: &std::path::Path) {
        self.runtime.block_on(self.postgres.upgrade(programs));
    }

    /// Shuts the instance down cleanly. Standbys receive all of its log first.
    pub fn shut_down(&mut self) {
        self.runtime.block_on(self.postgres.shut_down());
    }

    /// The server's version, such as 170002.
    pub fn version(&self) -> u32 {
        self.sql("SHOW server_version_num").parse().expect("a version is a number")
    }

    /// The URL for Forebay's `--origin`.
    pub fn url(&self) -> String {
        self.postgres.url(NAME)
    }

    /// The TCP port.
    pub fn port(&self) -> u16 {
        self.postgres.port()
    }

    /// The ids of the server's processes.
    pub fn processes(&self) -> Vec<u32> {
        self.postgres.processes()
    }

    /// Runs SQL and returns the rows as lines, with columns separated by `|`.
    pub fn sql(&self, text: &str) -> String {
        self.runtime.block_on(self.postgres.sql(NAME, text))
    }

    /// As [`Self::sql`], but returns the database's error instead of a panic.
    ///
    /// # Errors
    /// When the database reports an error.
    pub fn try_sql(&self, text: &str) -> Result<String, String> {
        self.runtime.block_on(self.postgres.try_sql(NAME, text))
    }

    /// Stops the instance as a crash would.
    pub fn stop(&mut self) {
        self.runtime.block_on(self.postgres.stop());
    }

    /// Starts the instance again after [`Database::stop`].
    pub fn start_again(&mut self) {
        self.runtime.block_on(self.postgres.start_again());
    }

    /// Copies the instance as a snapshot of its disk would. The copy is not started.
    pub fn disk_snapshot(&self) -> Self {
        Self { runtime: runtime(), postgres: self.runtime.block_on(self.postgres.disk_snapshot()) }
    }

    /// Stops this instance as a crash would, and starts `other` on its port.
    pub fn replace_by(&mut self, other: Self) {
        self.runtime.block_on(self.postgres.replace_by(other.postgres));
    }

    /// Kills one backend, and waits until the server has recovered from its log.
    pub fn crash_backend(&self) {
        self.runtime.block_on(self.postgres.crash_backend());
    }

    /// Counts the statements that contain `part` since the last [`Database::reset_statistics`].
    /// `pg_stat_statements` may replace constants by placeholders, and counts statements that
    /// differ only in constants or column aliases under the text of the first one.
    pub fn statement_count(&self, part: &str) -> u64 {
        let calls = self.sql(&format!("SELECT coalesce(sum(calls), 0) FROM pg_stat_statements {}", of(part)));
        calls.parse().expect("a sum is a number")
    }

    /// Counts the rows that Forebay has loaded by statements that contain `part`, since the last
    /// [`Database::reset_statistics`]. Each of these statements also returns one row with its
    /// snapshot, which is not counted. The analysis of a query returns no row at all.
    pub fn loaded_rows(&self, part: &str) -> u64 {
        let rows = self
            .sql(&format!("SELECT coalesce(sum(greatest(rows - calls, 0)), 0) FROM pg_stat_statements {}", of(part)));
        rows.parse().expect("a sum is a number")
    }

    /// The longest execution time of a statement that contains `part`, as the database measured it.
    pub fn longest_execution(&self, part: &str) -> Duration {
        let millis = self.sql(&format!("SELECT coalesce(max(max_exec_time), 0) FROM pg_stat_statements {}", of(part)));
        Duration::from_secs_f64(millis.parse::<f64>().expect("a maximum is a number") / 1000.0)
    }

    /// Resets the statement statistics.
    pub fn reset_statistics(&self) {
        self.sql("SELECT pg_stat_statements_reset()");
    }

    /// Waits until a statement of Forebay that contains `part` is inside `pg_sleep`. By then, the
    /// statement has its snapshot. `pg_stat_activity` shows it as active even before that.
    ///
    /// # Panics
    /// When there is no such statement within the time limit.
    pub fn await_asleep(&self, part: &str) {
        let running = format!(
            "SELECT count(*) FROM pg_stat_activity \
             WHERE application_name = '{APPLICATION}' AND wait_event = 'PgSleep' AND query LIKE '%{part}%'"
        );
        assert!(eventually(WATCH_START, || self.sql(&running) != "0"), "no statement with {part} is in pg_sleep");
    }

    /// Starts to count Forebay's connections, many times a second, until the watch or the database
    /// is stopped.
    pub fn watch_connections(&self) -> ConnectionWatch {
        ConnectionWatch::start(&self.url())
    }
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime for the fixture")
}

/// The condition for statements that contain `part`. It leaves out the tests' own queries of the
/// statistics, which contain `part` too.
fn of(part: &str) -> String {
    format!("WHERE query LIKE '%{part}%' AND query NOT LIKE '%pg_stat_%' AND query !~ '^(CREATE TEMP VIEW|EXPLAIN)'")
}

/// Samples `pg_stat_activity` over a connection of its own.
pub struct ConnectionWatch {
    psql: Child,
    reader: JoinHandle<Vec<usize>>,
}

impl ConnectionWatch {
    fn start(url: &str) -> Self {
        let mut psql = Command::new(program("psql"))
            .args(["--no-psqlrc", "--quiet", "--tuples-only", "--no-align", "--dbname", url])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("psql can be run");
        let (first, looked) = mpsc::channel();
        let output = BufReader::new(psql.stdout.take().expect("its output is a pipe"));
        let reader = thread::spawn(move || counts(output, first));
        let mut input = psql.stdin.take().expect("its input is a pipe");
        let look = format!("SELECT count(*) FROM pg_stat_activity WHERE application_name = '{APPLICATION}'");
        writeln!(input, "{look} \\watch {}", WATCH_INTERVAL.as_secs_f64()).expect("psql reads its input");
        drop(input);
        looked.recv_timeout(WATCH_START).expect("psql prints the first count");
        Self { psql, reader }
    }

    /// Stops the watch and returns the counted connections, in order.
    pub fn end(mut self) -> Vec<usize> {
        // psql has ended already if the database was stopped.
        let _ = self.psql.kill();
        let _ = self.psql.wait();
        self.reader.join().expect("the watch's reader does not panic")
    }
}

/// Reads the counts that psql prints, and skips the titles and empty lines between them.
fn counts(output: impl BufRead, first: mpsc::Sender<()>) -> Vec<usize> {
    let mut counts = Vec::new();
    for line in output.lines().map_while(Result::ok) {
        if let Ok(count) = line.trim().parse() {
            counts.push(count);
            // `ConnectionWatch::start` waits only for the first count. Later sends fail.
            let _ = first.send(());
        }
    }
    counts
}
