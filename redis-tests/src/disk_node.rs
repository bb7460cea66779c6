//! A single node on a data directory that the test owns, so that the test can change the files
//! between two starts. The node may refuse to start.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use tempfile::NamedTempFile;

use crate::connection::Connection;
use crate::http;
use crate::process::{eventually, loopback};
use crate::server::{ForebayPorts, forebay_binary, forebay_command, without_settings};

/// Time limit from the start until the node is ready or has ended.
const START_LIMIT: Duration = Duration::from_secs(90);

/// The capabilities with which root ignores the modes and owners of files.
const WITHOUT_PRIVILEGES: &str = "--bounding-set=-dac_override,-dac_read_search,-fowner";

/// The options of a [`DiskNode`].
#[derive(Clone, Debug, Default)]
pub struct DiskNodeOptions {
    pub args: Vec<String>,
    pub env: Vec<(&'static str, PathBuf)>,
    pub umask: u32,
}

/// The process, killed on drop. The modes of files apply to it even if the test runs as root.
pub struct DiskNode {
    child: Child,
    output: NamedTempFile,
    ports: ForebayPorts,
    /// The time until the node was ready, or had ended.
    pub start_time: Duration,
}

impl DiskNode {
    /// Starts a node, and waits until it is ready or has ended.
    ///
    /// # Panics
    /// When neither happens in time.
    pub fn start(data: &Path, options: &DiskNodeOptions) -> Self {
        let (began, mut node) = (Instant::now(), Self::spawn(data, options));
        let is_decided = || node.has_ended() || http::status(loopback(node.ports.http), "/ready") == Some(200);
        assert!(eventually(START_LIMIT, is_decided), "the node neither serves nor ends");
        node.start_time = began.elapsed();
        // Another process has taken a port. The node opens its ports before its files.
        if node.has_ended() && node.output().contains("Address already in use") {
            return Self::start(data, options);
        }
        node
    }

    fn spawn(data: &Path, options: &DiskNodeOptions) -> Self {
        let ports = ForebayPorts::free();
        let output = NamedTempFile::new().expect("a file for the output");
        let handle = || output.as_file().try_clone().expect("a handle to the output");
        let mut command = without_settings("sh");
        command.args(["-c", &format!("umask {:o} && exec \"$@\"", options.umask), "sh"]);
        if is_root() {
            command.args(["setpriv", "--inh-caps=-all", WITHOUT_PRIVILEGES]);
        }
        command.arg(forebay_binary()).args(["node", "--bind", "127.0.0.1", "--threads", "1", "--data-dir"]).arg(data);
        command.args(ports.arguments()).args(&options.args).envs(options.env.iter().cloned());
        let child = command.stdin(Stdio::null()).stdout(handle()).stderr(handle()).spawn().expect("sh can be run");
        Self { child, output, ports, start_time: Duration::ZERO }
    }

    /// True if the process has ended.
    pub fn has_ended(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(Some(_)))
    }

    /// The output so far, stdout and stderr together.
    pub fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.output.path()).unwrap_or_default()).into_owned()
    }

    /// Opens a connection to the open port.
    ///
    /// # Panics
    /// When the node does not accept it.
    pub fn connect(&self) -> Connection {
        Connection::open(loopback(self.ports.resp)).expect("the node runs")
    }

    /// Runs `forebay groups apply`, and returns true if it has succeeded.
    ///
    /// # Panics
    /// When the program cannot be run.
    pub fn apply_groups(&self, text: &str) -> bool {
        let file = NamedTempFile::new().expect("a file for the groups");
        fs::write(file.path(), crate::groups::followed_only_on_request(text)).expect("the file is written");
        let mut command = forebay_command();
        command.args(["groups", "apply", "--unchecked", "--node", &loopback(self.ports.peer).to_string()]);
        command.arg(file.path()).stdin(Stdio::null()).output().expect("the binary can be run").status.success()
    }
}

impl Drop for DiskNode {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        crate::panics::assert_none("the node", &self.output());
        if std::thread::panicking() {
            eprintln!("---- output of forebay ----\n{}----", self.output());
        }
    }
}

/// True if the test runs as root.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
