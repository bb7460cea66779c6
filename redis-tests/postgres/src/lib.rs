//! Private PostgreSQL instances for tests. Each has its own directory and a free port, and is
//! removed at the end of the test.
//!
//! ```no_run
//! # async fn test() {
//! let postgres = forebay_test_postgres::TestPostgres::start().await;
//! postgres.sql("postgres", "CREATE TABLE t (id int)").await;
//! let url = postgres.url("postgres");
//! # }
//! ```
//!
//! [`program`] says where the programs come from. PostgreSQL refuses to run as root. So if root
//! runs the tests, PostgreSQL runs as the user `postgres`.
//!
//! If something fails, the functions panic with the reason, because the test cannot continue. Only
//! functions with a `Result` return the error.

#![forbid(unsafe_code)]

use std::ffi::OsStr;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

pub use pgbouncer::{PoolMode, TestPgBouncer};
use ports::free_ports;
pub use programs::program;
use rustix::process::{Pid, Signal, kill_process};

mod pgbouncer;
pub mod ports;
mod programs;
mod session;
mod upgrade;

/// Time limit for an instance to start or to stop.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The system user that runs PostgreSQL when root runs the tests.
const UNPRIVILEGED_USER: &str = "postgres";

/// The database user, which has no password.
const SUPERUSER: &str = "postgres";

/// Options of `initdb` for Unicode letters that sort by their bytes. Not every macOS has `C.UTF-8`.
const LOCALE: &[&str] =
    if cfg!(target_os = "macos") { &["--locale=C", "--lc-ctype=en_US.UTF-8"] } else { &["--locale=C.UTF-8"] };

/// A file system in memory, and the free bytes that it needs for the largest tests.
const IN_MEMORY: &str = "/dev/shm";
const ROOM_IN_MEMORY: u64 = 8 << 30;

/// A running instance, stopped and removed on drop.
#[derive(Debug)]
pub struct TestPostgres {
    directory: PathBuf,
    port: u16,
    server: Option<Child>,
    /// The program `postgres`.
    program: PathBuf,
}

impl TestPostgres {
    /// Creates and starts an instance with `pg_stat_statements`, ready for connections.
    pub async fn start() -> Self {
        Self::start_with(&[]).await
    }

    /// As [`Self::start`], with settings of `postgresql.conf`, such as `("max_connections", "20")`.
    pub async fn start_with(settings: &[(&str, &str)]) -> Self {
        // In memory, a sync would cost nothing.
        let directory =
            if settings.contains(&("fsync", "on")) { new_directory_in(&std::env::temp_dir()) } else { own_directory() };
        copy(&template(), &directory.join("data"));
        let [port] = free_ports();
        let mut postgres = TestPostgres { directory, port, server: None, program: program("postgres") };
        postgres.configure(settings);
        postgres.start_again().await;
        postgres
    }

    /// The URL of a database, over TCP.
    pub fn url(&self, database: &str) -> String {
        format!("postgres://{SUPERUSER}@127.0.0.1:{}/{database}", self.port)
    }

    /// The TCP port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The data directory, with `postgresql.conf` and certificates.
    pub fn data_directory(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Runs SQL and returns the rows as text, with columns separated by `|`.
    pub async fn sql(&self, database: &str, text: &str) -> String {
        loop {
            match self.try_sql(database, text).await {
                Ok(rows) => return rows,
                // The replay of a standby can cancel any statement.
                Err(words) if words.contains("conflict with recovery") => {}
                Err(words) => panic!("{words}\nin: {text}"),
            }
        }
    }

    /// As [`Self::sql`], but returns an error instead of a panic.
    pub async fn try_sql(&self, database: &str, text: &str) -> Result<String, String> {
        let (port, database, text) = (self.port, database.to_owned(), text.to_owned());
        #[expect(clippy::disallowed_methods, reason = "no simulation has a real Postgres")]
        let rows = tokio::task::spawn_blocking(move || session::run(port, SUPERUSER, &database, &text));
        rows.await.expect("the session does not panic").map_err(|error| error.to_string())
    }

    /// Repeats a query in the database `postgres` until it returns the expected result. The pauses
    /// grow, because each attempt starts a backend.
    pub async fn await_sql(&self, query: &str, expected: &str) {
        let began = Instant::now();
        loop {
            let found = self.sql("postgres", query).await;
            if found == expected {
                return;
            }
            assert!(began.elapsed() < TIMEOUT, "{query} -> {found}, expected {expected}");
            tokio::time::sleep((began.elapsed() / 4).clamp(Duration::from_millis(5), Duration::from_millis(100))).await;
        }
    }

    /// Stops the instance as a crash would: connections break, and no shutdown checkpoint is
    /// written.
    pub async fn stop(&mut self) {
        let Some(mut server) = self.server.take() else {
            return;
        };
        send(Signal::QUIT, server.id());
        wait_until("PostgreSQL has stopped", || has_ended(&mut server)).await;
    }

    /// Starts the instance after [`TestPostgres::stop`], on the same port with the same data.
    pub async fn start_again(&mut self) {
        assert!(self.server.is_none(), "the instance runs already");
        let log = self.directory.join("log");
        let file = std::fs::OpenOptions::new().create(true).append(true).open(&log).expect("the log can be opened");
        let mut command = unprivileged(&self.program);
        command.arg("-D").arg(self.data_directory()).stdin(Stdio::null());
        command.stdout(file.try_clone().expect("the log can be shared")).stderr(file);
        self.server = Some(command.spawn().expect("postgres can be run"));
        let deadline = Instant::now() + TIMEOUT;
        while !self.is_ready() || self.try_sql("postgres", "SELECT 1").await.is_err() {
            let said = || std::fs::read_to_string(&log).unwrap_or_default();
            let is_gone = self.server.as_mut().is_none_or(has_ended);
            assert!(!is_gone, "PostgreSQL has ended:\n{}", said());
            assert!(Instant::now() < deadline, "PostgreSQL does not start:\n{}", said());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// True if the server's lock file says that it accepts connections. This costs much less than
    /// an attempt to connect.
    fn is_ready(&self) -> bool {
        let lock = std::fs::read_to_string(self.data_directory().join("postmaster.pid")).unwrap_or_default();
        matches!(lock.lines().last().map(str::trim), Some("ready" | "standby"))
    }

    /// Stops the server's processes with SIGSTOP or continues them, to simulate a database that
    /// hangs.
    pub async fn freeze(&self, frozen: bool) {
        let signal = if frozen { Signal::STOP } else { Signal::CONT };
        self.processes().into_iter().for_each(|pid| send(signal, pid));
    }

    /// Shuts the instance down cleanly. Replicas receive all of its log first.
    pub async fn shut_down(&mut self) {
        let mut server = self.server.take().expect("the instance runs");
        send(Signal::INT, server.id());
        wait_until("PostgreSQL has shut down", || has_ended(&mut server)).await;
    }

    /// Copies the data directory as a snapshot of the disk would. The copy is not started.
    pub async fn disk_snapshot(&self) -> TestPostgres {
        let directory = own_directory();
        self.freeze(true).await;
        copy(&self.data_directory(), &directory.join("data"));
        self.freeze(false).await;
        // The file is missing if the instance was shut down.
        let _removed = std::fs::remove_file(directory.join("data/postmaster.pid"));
        let [port] = free_ports();
        let copied = TestPostgres { directory, port, server: None, program: self.program.clone() };
        copied.set(&[("port", &port.to_string()), ("unix_socket_directories", &copied.directory.to_string_lossy())]);
        copied
    }

    /// Starts a streaming replica of this instance.
    pub async fn standby(&self) -> TestPostgres {
        self.standby_with(&[]).await
    }

    /// As [`Self::standby`], with settings of `postgresql.conf`. Its `application_name` is
    /// `standby`. It is made from a snapshot, because not every server comes with `pg_basebackup`.
    pub async fn standby_with(&self, settings: &[(&str, &str)]) -> TestPostgres {
        self.sql("postgres", "CHECKPOINT").await;
        let mut standby = self.disk_snapshot().await;
        let data = standby.data_directory();
        for slot in std::fs::read_dir(data.join("pg_replslot")).expect("the copy has the folder of slots").flatten() {
            std::fs::remove_dir_all(slot.path()).expect("a slot can be removed");
        }
        // A copied file belongs to the server's user, so the server can remove it at a promotion.
        copy(&data.join("PG_VERSION"), &data.join("standby.signal"));
        let primary =
            format!("host=127.0.0.1 port={} user={SUPERUSER} dbname=postgres application_name=standby", self.port);
        standby.set(&[("primary_conninfo", &primary)]);
        standby.set(settings);
        standby.start_again().await;
        standby
    }

    /// Replaces this instance by `other`, as a failover does with a DNS name: both are stopped, and
    /// `other` starts on this port.
    pub async fn replace_by(&mut self, mut other: TestPostgres) {
        self.stop().await;
        if other.server.is_some() {
            other.shut_down().await;
        }
        other.port = self.port;
        other.set(&[("port", &self.port.to_string())]);
        *self = other;
        self.start_again().await;
    }

    /// Kills one backend. The server then ends all sessions, and recovers from its log.
    pub async fn crash_backend(&self) {
        let writer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'";
        let killed = self.sql("postgres", writer).await;
        send(Signal::KILL, killed.parse().expect("a pid is a number"));
        let deadline = Instant::now() + TIMEOUT;
        while !self.try_sql("postgres", writer).await.is_ok_and(|pid| !pid.is_empty() && pid != killed) {
            assert!(Instant::now() < deadline, "the server does not recover");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// The major version, such as 17.
    pub async fn version(&self) -> u32 {
        self.sql("postgres", "SHOW server_version_num").await.parse::<u32>().expect("a version is a number") / 10_000
    }

    /// Waits until `standby` has replayed everything that is committed here.
    pub async fn catch_up(&self, standby: &TestPostgres) {
        let position = self.sql("postgres", "SELECT pg_current_wal_lsn()").await;
        standby.await_sql(&format!("SELECT pg_last_wal_replay_lsn() >= '{position}'"), "t").await;
    }

    fn configure(&self, settings: &[(&str, &str)]) {
        self.set(&[
            ("port", &self.port.to_string()),
            ("listen_addresses", "127.0.0.1"),
            ("unix_socket_directories", &self.directory.to_string_lossy()),
            ("shared_preload_libraries", "pg_stat_statements"),
            ("fsync", "off"),
            ("wal_level", "logical"),
            ("max_connections", "100"),
            ("max_slot_wal_keep_size", "100GB"),
        ]);
        self.set(settings);
    }

    /// Appends settings to `postgresql.conf`.
    fn set(&self, settings: &[(&str, &str)]) {
        let path = self.data_directory().join("postgresql.conf");
        let mut file = std::fs::OpenOptions::new().append(true).open(path).expect("postgresql.conf is there");
        for (name, value) in settings {
            writeln!(file, "{name} = '{value}'").expect("postgresql.conf can be written");
        }
    }

    /// The pids of the server's main process and its children.
    pub fn processes(&self) -> Vec<u32> {
        let Some(server) = &self.server else {
            return Vec::new();
        };
        std::iter::once(server.id()).chain(children(server.id())).collect()
    }
}

impl Drop for TestPostgres {
    fn drop(&mut self) {
        self.processes().into_iter().for_each(|pid| send(Signal::CONT, pid));
        if let Some(mut server) = self.server.take() {
            send(Signal::QUIT, server.id());
            let deadline = Instant::now() + TIMEOUT;
            while !has_ended(&mut server) && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        // A directory that cannot be removed stays until the machine restarts.
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

fn has_ended(server: &mut Child) -> bool {
    server.try_wait().expect("the server can be waited for").is_some()
}

/// Waits until a condition holds.
pub async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A new directory for an instance, writable for the unprivileged user.
fn own_directory() -> PathBuf {
    new_directory_in(&parent_directory())
}

fn new_directory_in(parent: &Path) -> PathBuf {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let next =
        || parent.join(format!("forebay-postgres-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed)));
    // An interrupted test with the same process id may have left its directory.
    let directory = std::iter::repeat_with(next).find(|path| !path.exists()).expect("the names never end");
    std::fs::create_dir_all(&directory).expect("a temporary directory can be made");
    std::fs::set_permissions(&directory, std::fs::Permissions::from_mode(0o777)).expect("its permissions can be set");
    directory
}

/// The directory for all instances. An instance has a thousand files, and a file system in memory
/// copies and removes them several times faster than a disk.
fn parent_directory() -> PathBuf {
    let has_room = rustix::fs::statvfs(IN_MEMORY).is_ok_and(|space| space.f_bavail * space.f_frsize >= ROOM_IN_MEMORY);
    if has_room { PathBuf::from(IN_MEMORY) } else { std::env::temp_dir() }
}

/// A data directory that new instances copy, because creating one takes ten times as long. It is
/// beside the test programs, where `cargo clean` removes it.
fn template() -> PathBuf {
    // A link in the PATH keeps its name when an upgrade changes the version behind it.
    let initdb = program("initdb").canonicalize().expect("initdb exists");
    let tests = std::env::current_exe().expect("a process has a program");
    let name = format!("postgres-template{}", initdb.display()).replace('/', "-");
    let template = tests.with_file_name(name);
    if !template.exists() {
        let directory = own_directory();
        let (data, unfinished) = (directory.join("data"), template.with_extension(std::process::id().to_string()));
        create(&data);
        copy(&data, &unfinished);
        // If another test has created the template meanwhile, renaming fails, and that one is used.
        let _is_first = std::fs::rename(&unfinished, &template);
        let _removed = (std::fs::remove_dir_all(&unfinished), std::fs::remove_dir_all(&directory));
    }
    template
}

/// Creates a data directory with the extension `pg_stat_statements`.
fn create(data: &Path) {
    run(
        "initdb",
        [
            OsStr::new("--pgdata"),
            data.as_os_str(),
            OsStr::new("--username"),
            OsStr::new(SUPERUSER),
            OsStr::new("--auth=trust"),
            OsStr::new("--encoding=UTF8"),
            OsStr::new("--no-sync"),
        ]
        .into_iter()
        .chain(LOCALE.iter().map(OsStr::new)),
    );
    let mut single = unprivileged(&program("postgres"));
    single.args(["--single", "-F", "-D"]).arg(data).arg("postgres").stdin(Stdio::piped());
    let mut single = single.stdout(Stdio::null()).spawn().expect("postgres can be run");
    let mut input = single.stdin.take().expect("the input is piped");
    input.write_all(b"CREATE EXTENSION pg_stat_statements\n").expect("postgres reads its input");
    drop(input);
    assert!(single.wait().expect("postgres can be waited for").success(), "the extension cannot be created");
}

/// Copies a data directory with its owner and permissions. A third of its bytes are zeros in the
/// write-ahead log, which GNU's `cp` turns into holes.
fn copy(from: &Path, to: &Path) {
    let sparse = cfg!(target_os = "linux").then_some("--sparse=always");
    let copied = Command::new("cp").arg("-Rp").args(sparse).args([from, to]).status().expect("cp can be run");
    assert!(copied.success(), "{} cannot be copied to {}", from.display(), to.display());
}

fn run<'a>(name: &str, arguments: impl IntoIterator<Item = &'a OsStr>) {
    let output =
        unprivileged(&program(name)).args(arguments).output().unwrap_or_else(|error| panic!("{name}: {error}"));
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
}

/// A command that runs as a user that PostgreSQL accepts. It starts the program directly and not
/// through `su`, so that the pid of the child is the pid of the program.
fn unprivileged(program: &Path) -> Command {
    let mut command = Command::new(program);
    // Without a valid locale, macOS starts a thread to find one, and the server refuses to run.
    command.env("LC_ALL", "C");
    if rustix::process::geteuid().is_root() {
        static IDS: LazyLock<[u32; 2]> = LazyLock::new(|| ["-u", "-g"].map(unprivileged_id));
        command.uid(IDS[0]).gid(IDS[1]).current_dir("/");
    }
    command
}

/// The numeric id of the unprivileged user (`-u`), or of its group (`-g`).
fn unprivileged_id(which: &str) -> u32 {
    let output = Command::new("id").args([which, UNPRIVILEGED_USER]).output().expect("id can be run");
    let number = String::from_utf8_lossy(&output.stdout);
    number.trim().parse().unwrap_or_else(|_| panic!("there is no user {UNPRIVILEGED_USER} to run PostgreSQL as"))
}

fn children(parent: u32) -> Vec<u32> {
    let listed = if cfg!(target_os = "linux") {
        std::fs::read(format!("/proc/{parent}/task/{parent}/children")).unwrap_or_default()
    } else {
        Command::new("pgrep").args(["-P", &parent.to_string()]).output().expect("pgrep can be run").stdout
    };
    String::from_utf8_lossy(&listed).split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

fn send(signal: Signal, pid: u32) {
    // A process that has just ended needs no signal any more.
    let _ended = Pid::from_raw(pid.cast_signed()).map(|pid| kill_process(pid, signal));
}

/// Keeps `make test` free of programs that it does not install, even on a machine that has them.
///
/// # Panics
/// When the running test is part of `make test`.
pub fn assert_outside_make_test(needed: &str) {
    let is_inside = std::env::var("NEXTEST_PROFILE").is_ok_and(|profile| profile == "basic");
    assert!(!is_inside, "this test needs {needed}: exclude it from the profile `basic` in .config/nextest.toml");
}
