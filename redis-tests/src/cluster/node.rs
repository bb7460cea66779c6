//! A node as a process that the test starts, kills, pauses and restarts.

use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::network::socket;
use crate::connection::Connection;
use crate::http;
use crate::process::{eventually, is_stopped, states};
use crate::reply::Reply;
use crate::server::{ForebayPorts, forebay_binary};

/// The ports of every node. Each node has its own address.
pub const PORTS: ForebayPorts =
    ForebayPorts { resp: 6379, direct: 6380, http: 9999, peer: 8001, raft: 7000, metrics: 2112 };

/// Time limit for a node to become ready or to end, and for a cluster to settle. It is generous,
/// because it only ends a wait that has failed.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The library that shifts the clock of a process, in Debian's package `libfaketime`. The dynamic
/// linker replaces `$LIB`.
const FAKETIME: &str = "/usr/$LIB/faketime/libfaketime.so.1";

/// The number of bytes of a node's output that a failed test shows.
const SHOWN_BYTES: u64 = 6 * 1024;

/// A node with its directory, and its process while it runs.
pub struct NodeProcess {
    number: usize,
    address: Ipv4Addr,
    advertised: Ipv4Addr,
    command: Command,
    /// The program that `command` runs.
    program: PathBuf,
    directory: PathBuf,
    child: Option<Child>,
    last_exit: Option<ExitStatus>,
}

impl NodeProcess {
    /// Creates a node that is not started yet; `command` starts it.
    pub(super) fn new(
        number: usize,
        address: Ipv4Addr,
        advertised: Ipv4Addr,
        command: Command,
        directory: PathBuf,
    ) -> Self {
        let program = forebay_binary();
        Self { number, address, advertised, command, program, directory, child: None, last_exit: None }
    }

    /// True if the process was started and has not been seen to end.
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// The id of the process, if it was started.
    pub fn process_id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Starts the process without waiting until it is ready. Its output is appended to that of
    /// earlier processes.
    ///
    /// # Panics
    /// When the node runs already, or the program cannot be run.
    pub fn start(&mut self) {
        assert!(self.child.is_none(), "{self} runs already");
        let output =
            OpenOptions::new().create(true).append(true).open(self.output_path()).expect("a file for the output");
        let errors = output.try_clone().expect("a second handle to the output");
        let child = self.command.stdout(output).stderr(errors).spawn();
        self.child = Some(child.unwrap_or_else(|error| panic!("{:?}: {error}", self.command)));
    }

    /// Adds arguments for all later starts.
    pub fn add_args(&mut self, args: &[impl AsRef<OsStr>]) {
        self.command.args(args);
    }

    /// Sets an environment variable for all later starts.
    pub fn set_env(&mut self, name: &str, value: &str) {
        self.command.env(name, value);
    }

    /// Gives the process the faults of this disk, from its next start on.
    pub fn use_disk(&mut self, disk: &crate::faulty_disk::FaultyDisk) {
        self.command.envs(disk.environment());
    }

    /// Lets the process see a time that differs by `offset`, such as `+1h`, from its next start on.
    /// Only the time of day is shifted, not the clock that measures intervals.
    pub fn shift_clock(&mut self, offset: &str) {
        self.set_env("LD_PRELOAD", FAKETIME);
        self.set_env("FAKETIME", offset);
        self.set_env("DONT_FAKE_MONOTONIC", "1");
    }

    /// As [`Self::shift_clock`], by the offset in a file, which the running node reads every second.
    pub fn shift_clock_by_file(&mut self, file: &Path) {
        self.shift_clock("");
        self.command.env_remove("FAKETIME").env("FAKETIME_TIMESTAMP_FILE", file).env("FAKETIME_CACHE_DURATION", "1");
    }

    /// Uses another program for all later starts, such as that of another release.
    ///
    /// # Panics
    /// When the node runs.
    pub fn set_program(&mut self, program: &Path) {
        assert!(self.child.is_none(), "{self} runs");
        let (old, new) = (std::mem::replace(&mut self.program, program.to_owned()), program.as_os_str());
        // Within a network namespace, the program is an argument of `ip`.
        self.change_words(|_, word| if word == old { new.to_owned() } else { word.to_owned() });
    }

    /// Replaces the value of a flag, from the next start on.
    pub fn replace_arg(&mut self, flag: &str, value: &str) {
        self.change_words(|before, word| if before == flag { value.into() } else { word.to_owned() });
    }

    /// Replaces each word of the command. `change` also gets the word before it.
    fn change_words(&mut self, change: impl Fn(&OsStr, &OsStr) -> OsString) {
        let program = self.command.get_program();
        let mut command = Command::new(change(OsStr::new(""), program));
        let pairs = std::iter::once(program).chain(self.command.get_args()).zip(self.command.get_args());
        command.args(pairs.map(|(before, word)| change(before, word))).stdin(Stdio::null());
        for (name, value) in self.command.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        if let Some(directory) = self.command.get_current_dir() {
            command.current_dir(directory);
        }
        self.command = command;
    }

    /// Waits until `/ready` reports that the node serves.
    ///
    /// # Panics
    /// When the process ends, or the time limit is over, before the node is ready.
    pub fn await_ready(&self) {
        let is_ready = eventually(TIMEOUT, || self.is_ready() || self.is_dead()) && !self.is_dead();
        assert!(is_ready, "{self} does not become ready:\n{}", self.output_tail());
    }

    /// Waits until the node is ready, and asserts that it writes and reads keys of all nodes.
    ///
    /// # Panics
    /// When the node does not become ready, or a command fails.
    pub fn assert_serves(&self) {
        self.await_ready();
        let mut connection = self.connect();
        for n in 0..50 {
            assert_eq!(connection.command(&format!("SET k:{n} {n}")), Reply::ok(), "k:{n} at {self}");
            assert_eq!(connection.command(&format!("GET k:{n}")), Reply::bulk(&n.to_string()), "k:{n} at {self}");
        }
    }

    /// True if no process runs. Unlike [`Self::has_ended`], it does not collect the exit status.
    fn is_dead(&self) -> bool {
        states(self.child.as_ref().map_or(0, Child::id)).iter().all(|state| *state == 'Z')
    }

    /// True if `/ready` returns 200.
    pub fn is_ready(&self) -> bool {
        http::status(socket(self.address, PORTS.http), "/ready") == Some(200)
    }

    /// Waits until `/settled` returns 200.
    ///
    /// # Panics
    /// When the time limit is over before that.
    pub fn await_settled(&self) {
        let is_settled = || http::status(socket(self.address, PORTS.http), "/settled") == Some(200);
        assert!(eventually(TIMEOUT, is_settled), "{self} does not settle");
    }

    /// Sends SIGHUP.
    pub fn hang_up(&self) {
        self.signal(Signal::HUP);
    }

    /// The reason that `/ready` gives while the node is not ready.
    pub fn unreadiness(&self) -> Option<String> {
        let answer = http::request(socket(self.address, PORTS.http), "GET", "/ready", "")?;
        (answer.status != 200).then_some(answer.body)
    }

    /// The body of a page at the HTTP port.
    ///
    /// # Panics
    /// When the node does not answer.
    pub fn page(&self, path: &str) -> String {
        let port = if path == "/metrics" { PORTS.metrics } else { PORTS.http };
        http::request(socket(self.address, port), "GET", path, "").expect("a response").body
    }

    /// Waits until the output contains all these texts, in upper or lower case.
    ///
    /// # Panics
    /// When a text is missing at the time limit, or when the process has ended.
    pub fn await_words(&self, words: &[&str]) {
        let lacks = |words: &[&str]| -> Vec<String> {
            let output = self.output().to_lowercase();
            words.iter().filter(|word| !output.contains(&word.to_lowercase())).map(ToString::to_string).collect()
        };
        let has_said = eventually(TIMEOUT, || lacks(words).is_empty() || self.is_dead());
        assert!(has_said && lacks(words).is_empty(), "{self} does not log {:?}:\n{}", lacks(words), self.output_tail());
    }

    /// Kills the process as a crash would.
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.await_end();
    }

    /// As [`Self::kill`], for a process that may have ended already.
    pub fn kill_if_running(&mut self) {
        if !self.has_ended() {
            self.kill();
        }
    }

    /// Sends SIGTERM without waiting for the end.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Waits until the process has ended and returns its exit status.
    ///
    /// # Panics
    /// When it does not end.
    pub fn await_end(&mut self) -> ExitStatus {
        assert!(eventually(TIMEOUT, || self.has_ended()), "{self} does not end");
        self.last_exit.expect("it has ended")
    }

    /// True if the process has ended or was never started.
    pub fn has_ended(&mut self) -> bool {
        if let Some(child) = &mut self.child
            && let Some(status) = child.try_wait().expect("our own child can be waited for")
        {
            self.last_exit = Some(status);
            self.child = None;
        }
        self.child.is_none()
    }

    /// Stops the process with SIGSTOP. Its sockets stay open.
    ///
    /// # Panics
    /// When it does not stop.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        assert!(eventually(TIMEOUT, || is_stopped(self.child.as_ref().map_or(0, Child::id))), "{self} does not stop");
    }

    /// Continues the process after [`Self::pause`].
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Starts the node with its existing data directory and waits until it is ready.
    pub fn restart(&mut self) {
        self.start();
        self.await_ready();
    }

    /// Removes the data directory.
    ///
    /// # Panics
    /// When the node runs.
    pub fn wipe(&mut self) {
        assert!(self.has_ended(), "{self} runs");
        fs::remove_dir_all(data(&self.directory)).expect("the data directory can be removed");
    }

    /// The data directory.
    pub fn data(&self) -> PathBuf {
        data(&self.directory)
    }

    fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().unwrap_or_else(|| panic!("{self} does not run"));
        let pid = Pid::from_child(child);
        kill_process(pid, signal).unwrap_or_else(|error| panic!("{signal:?} to {self}: {error}"));
    }

    /// The index of the node in [`Cluster::nodes`](super::nodes::Cluster::nodes). Frontends have
    /// higher numbers, which are not indexes.
    pub fn number(&self) -> usize {
        self.number
    }

    /// The advertised host.
    pub fn host(&self) -> Ipv4Addr {
        self.advertised
    }

    /// The address of the open port.
    pub fn address(&self) -> SocketAddr {
        socket(self.address, PORTS.resp)
    }

    /// The address of the cluster port.
    pub fn direct(&self) -> SocketAddr {
        socket(self.address, PORTS.direct)
    }

    /// True if the open port accepts connections.
    pub fn connectable(&self) -> bool {
        Connection::open(self.address()).is_ok()
    }

    /// Opens a connection to the open port.
    ///
    /// # Panics
    /// When the node does not accept it.
    pub fn connect(&self) -> Connection {
        Connection::open(self.address()).unwrap_or_else(|error| panic!("{self}: {error}"))
    }

    /// The output of all processes of this node.
    pub fn output(&self) -> String {
        fs::read(self.output_path()).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    /// The end of [`Self::output`].
    pub fn output_tail(&self) -> String {
        let read = || -> io::Result<String> {
            let mut file = File::open(self.output_path())?;
            let start = file.metadata()?.len().saturating_sub(SHOWN_BYTES);
            file.seek(SeekFrom::Start(start))?;
            let mut bytes = Vec::new();
            file.read_to_end(&mut bytes)?;
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        read().unwrap_or_else(|error| format!("(none: {error})\n"))
    }

    fn output_path(&self) -> PathBuf {
        self.directory.join("output.log")
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
        crate::panics::assert_none(&self.to_string(), &self.output());
    }
}

impl fmt::Display for NodeProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} at {}", self.number + 1, self.address)
    }
}

/// Sleeps until a moment, so that a fault has its planned length although the test does other work
/// meanwhile.
pub fn wait_until(moment: Instant) {
    thread::sleep(moment.saturating_duration_since(Instant::now()));
}

/// The path of the data directory within a node's directory.
pub(super) fn data(directory: &Path) -> PathBuf {
    directory.join("data")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::nodes::{Cluster, ClusterOptions};

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: several loopback addresses")]
    fn a_node_is_paused_killed_wiped_and_restarted() {
        let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..ClusterOptions::default() });
        let node = &mut cluster.nodes[0];
        node.start();
        node.await_ready();

        let short = Duration::from_millis(300);
        node.pause();
        let mut silent = Connection::open_within(node.address(), short).expect("the kernel accepts connections");
        assert!(silent.call(&["PING"]).is_err(), "a paused node replies");
        node.resume();
        node.await_ready();

        node.kill();
        assert!(Connection::open(node.address()).is_err(), "a killed node accepts connections");
        let files = || fs::read_dir(node.data()).expect("the data directory is there").count();
        assert!(files() > 0);
        node.wipe();
        assert!(!node.data().exists());
        node.restart();
        node.terminate();
        assert!(node.await_end().success());
        assert!(node.output().matches("\n").count() > 2, "the output of a process is missing");
    }
}
