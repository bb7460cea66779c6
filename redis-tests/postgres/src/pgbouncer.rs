//! A private PgBouncer in front of a [`TestPostgres`].

use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use rustix::process::Signal;

use crate::ports::free_ports;
use crate::{SUPERUSER, TestPostgres, has_ended, own_directory, send, unprivileged, wait_until};

/// The place where Debian installs the program. It is in the PATH of root only.
const DEBIAN_PROGRAM: &str = "/usr/sbin/pgbouncer";

/// How long a client of PgBouncer keeps a connection to the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PoolMode {
    /// Until the client disconnects.
    Session,
    /// For one transaction.
    Transaction,
    /// For one query. A transaction that stays open after a query is refused.
    Statement,
}

/// A running PgBouncer, stopped and removed on drop.
#[derive(Debug)]
pub struct TestPgBouncer {
    directory: PathBuf,
    port: u16,
    process: Child,
}

impl TestPgBouncer {
    /// Starts a PgBouncer with default settings for all databases of `postgres`. The roles that
    /// exist now can log in without a password.
    pub async fn start(postgres: &TestPostgres, mode: PoolMode) -> Self {
        Self::start_with(postgres, mode, &[]).await
    }

    /// As [`Self::start`], with settings of `pgbouncer.ini`, such as `("default_pool_size", "3")`.
    pub async fn start_with(postgres: &TestPostgres, mode: PoolMode, settings: &[(&str, &str)]) -> Self {
        crate::assert_outside_make_test("PgBouncer");
        let directory = own_directory();
        let [port] = free_ports();
        let [users, ini, log] = ["users.txt", "pgbouncer.ini", "log"].map(|name| directory.join(name));
        let roles = postgres.sql("postgres", r#"SELECT format('"%s" ""', rolname) FROM pg_roles WHERE rolcanlogin"#);
        std::fs::write(&users, roles.await + "\n").expect("the list of users can be written");
        let mut lines = vec![
            format!("[databases]\n* = host=127.0.0.1 port={}\n[pgbouncer]", postgres.port()),
            format!("listen_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir ="),
            format!("auth_type = trust\nauth_file = {}", users.display()),
            format!("pool_mode = {mode:?}").to_lowercase(),
        ];
        lines.extend(settings.iter().map(|(name, value)| format!("{name} = {value}")));
        std::fs::write(&ini, lines.join("\n") + "\n").expect("pgbouncer.ini can be written");
        let program = if Path::new(DEBIAN_PROGRAM).exists() { DEBIAN_PROGRAM } else { "pgbouncer" };
        let mut command = unprivileged(Path::new(program));
        command.arg(ini).stdin(Stdio::null()).stderr(std::fs::File::create(&log).expect("the log can be created"));
        let process = command.spawn().expect("pgbouncer can be run: `redis-tests/scripts/setup servers` installs it");
        let mut pooler = TestPgBouncer { directory, port, process };
        wait_until("PgBouncer listens", || {
            let said = std::fs::read_to_string(&log).unwrap_or_default();
            assert!(!has_ended(&mut pooler.process), "PgBouncer has ended:\n{said}");
            said.contains("process up")
        })
        .await;
        pooler
    }

    /// Sends new transactions to another instance. Clients keep their connections.
    pub async fn lead_to(&self, postgres: &TestPostgres) {
        let ini = std::fs::read_to_string(self.directory.join("pgbouncer.ini")).expect("pgbouncer.ini can be read");
        let (before, after) = ini.split_once("port=").expect("it names the server's port");
        let after = after.trim_start_matches(|sign: char| sign.is_ascii_digit());
        self.reload("pgbouncer.ini", &format!("{before}port={}{after}", postgres.port())).await;
    }

    /// Demands a new password at all further logins.
    pub async fn rotate_password(&self) {
        let ini = std::fs::read_to_string(self.directory.join("pgbouncer.ini")).expect("pgbouncer.ini can be read");
        self.reload("users.txt", &format!("\"{SUPERUSER}\" \"rotated\"\n")).await;
        self.reload("pgbouncer.ini", &ini.replace("auth_type = trust", "auth_type = plain")).await;
    }

    async fn reload(&self, file: &str, text: &str) {
        let reloads =
            || std::fs::read_to_string(self.directory.join("log")).unwrap_or_default().matches("got SIGHUP").count();
        let before = reloads();
        std::fs::write(self.directory.join(file), text).expect("the file can be written");
        send(Signal::HUP, self.pid());
        wait_until("PgBouncer has read its files again", || reloads() > before).await;
    }

    /// The URL of a database, through this PgBouncer.
    pub fn url(&self, database: &str) -> String {
        format!("postgres://{SUPERUSER}@127.0.0.1:{}/{database}", self.port)
    }

    /// The TCP port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for TestPgBouncer {
    fn drop(&mut self) {
        // The process may have ended already. A directory that cannot be removed stays in the
        // system's temporary directory.
        let _ended = (self.process.kill(), self.process.wait());
        let _removed = std::fs::remove_dir_all(&self.directory);
    }
}
