//! A process that runs one client library and takes requests in lines
//! (`clients/matrix/README.md`).

use std::collections::HashMap;
use std::fmt;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use forebay_redis_tests::programs::{installed, script_path};

/// Time limit for a request. Spring Boot needs a good part of it to start on a busy machine.
const REPLY_LIMIT: Duration = Duration::from_secs(90);

/// Small JVMs that compile little, because four of them share the machine with the nodes.
const JVM_OPTIONS: [&str; 3] = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m"];

pub(super) const LIBRARIES: [Library; 13] = [
    Library { name: "jedis", title: "Jedis", command: java },
    Library { name: "lettuce", title: "Lettuce", command: java },
    Library { name: "redisson", title: "Redisson", command: java },
    Library { name: "spring-boot", title: "Spring Boot", command: java },
    Library { name: "go-redis", title: "go-redis", command: go },
    Library { name: "rueidis", title: "rueidis", command: go },
    Library { name: "valkey-go", title: "valkey-go", command: go },
    Library { name: "redigo", title: "redigo", command: go },
    Library { name: "ioredis", title: "ioredis", command: node },
    Library { name: "node-redis-5", title: "node-redis", command: node },
    Library { name: "node-redis-6", title: "node-redis", command: node },
    Library { name: "redis-py-5", title: "redis-py", command: python },
    Library { name: "redis-py-8", title: "redis-py", command: python },
];

pub(super) struct Library {
    pub(super) name: &'static str,
    title: &'static str,
    /// Returns the command of the driver, without the library's name as its last argument.
    command: fn(&str) -> Command,
}

/// The result of a request, or the text of a cell in a table.
pub(super) type Checked = Result<String, Fault>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The library does not have the feature.
    NotOffered,
    Failed(String),
}

/// The library's class of client: for one server, or for Redis Cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    Cluster,
}

/// An option of a client.
#[derive(Clone, Copy)]
pub(super) enum Feature {
    None,
    /// Reads go to replicas.
    Replicas,
    /// The same with a second, stricter setting of the library, which never reads from owners.
    OnlyReplicas,
    /// Reads go through the library's own cache.
    Cache,
}

/// The process is killed on drop.
pub(super) struct Driver {
    pub(super) library: &'static Library,
    /// The library's title and the version that it reports.
    pub(super) title: String,
    command: Command,
    process: Child,
    /// Keeps the lines of several threads apart.
    writing: Mutex<()>,
    waiting: Arc<Waiting>,
}

/// The requests that have no reply yet, by their number.
type Waiting = Mutex<HashMap<u64, mpsc::Sender<String>>>;

/// A client of a library. It is closed on drop.
pub(super) struct Client<'a> {
    driver: &'a Driver,
    /// Unique in the test, so it can be a part of keys.
    pub(super) number: u64,
}

impl Driver {
    /// Starts a driver that trusts the certificate authority in the PEM file `authority`.
    pub(super) fn start(library: &'static Library, authority: &Path) -> Self {
        let mut command = (library.command)(library.name);
        command.arg(library.name).stdin(Stdio::piped()).stdout(Stdio::piped());
        command.env("SSL_CERT_FILE", authority).env("NODE_EXTRA_CA_CERTS", authority);
        let waiting = Arc::default();
        let process = spawn(&mut command, &waiting);
        let mut driver = Self { library, title: String::new(), command, process, writing: Mutex::new(()), waiting };
        let version = driver.ask("version").unwrap_or_else(|fault| panic!("{}: {fault:?}", library.name));
        driver.title = format!("{} {version}", library.title);
        driver
    }

    /// Replaces the process, and so ends all its clients.
    pub(super) fn restart(&mut self) {
        self.end();
        self.process = spawn(&mut self.command, &self.waiting);
    }

    /// A plain client uses only the first URL.
    pub(super) fn open(&self, kind: Kind, feature: Feature, urls: &[String]) -> Result<Client<'_>, Fault> {
        let number = next_number();
        let urls = if kind == Kind::Plain { &urls[..1] } else { urls };
        self.ask(&format!("open {number} {kind} {feature} {}", urls.join(" ")))?;
        Ok(Client { driver: self, number })
    }

    fn ask(&self, request: &str) -> Checked {
        let (number, (sender, receiver)) = (next_number(), mpsc::channel());
        self.waiting.lock().expect("no holder panics").insert(number, sender);
        self.send(&format!("{number} {request}\n"))?;
        let reply = receiver.recv_timeout(REPLY_LIMIT).unwrap_or_else(|_| format!("error no reply in {REPLY_LIMIT:?}"));
        match reply.split_once(' ').unwrap_or((&reply, "")) {
            ("ok", result) => Ok(result.to_owned()),
            ("not-offered", _) => Err(Fault::NotOffered),
            (_, error) => Err(Fault::Failed(format!("{request}: {error}"))),
        }
    }

    fn send(&self, line: &str) -> Result<(), Fault> {
        let _turn = self.writing.lock().expect("no holder panics");
        let written = self.process.stdin.as_ref().expect("a pipe").write_all(line.as_bytes());
        written.map_err(|error| Fault::Failed(format!("the driver has ended: {error}")))
    }

    fn end(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.end();
    }
}

impl Client<'_> {
    pub(super) fn set(&self, key: &str, value: &str) -> Checked {
        self.ask("set", &[key, value])
    }

    /// Returns `nil` for a missing key.
    pub(super) fn get(&self, key: &str) -> Checked {
        self.ask("get", &[key])
    }

    pub(super) fn ask(&self, verb: &str, arguments: &[&str]) -> Checked {
        self.driver.ask(format!("{verb} {} {}", self.number, arguments.join(" ")).trim_end())
    }
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        let _ = self.ask("close", &[]);
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Plain => "plain",
            Self::Cluster => "cluster",
        })
    }
}

impl fmt::Display for Feature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Replicas => "replicas",
            Self::OnlyReplicas => "only-replicas",
            Self::Cache => "cache",
        })
    }
}

fn next_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn spawn(command: &mut Command, waiting: &Arc<Waiting>) -> Child {
    let mut process = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let (replies, waiting) = (process.stdout.take().expect("a pipe"), Arc::clone(waiting));
    thread::spawn(move || deliver(replies, &waiting));
    process
}

fn deliver(replies: ChildStdout, waiting: &Waiting) {
    for line in BufReader::new(replies).lines().map_while(Result::ok) {
        let numbered = line.split_once(' ').and_then(|(number, reply)| Some((number.parse().ok()?, reply)));
        let (number, reply): (u64, _) = numbered.unwrap_or_else(|| panic!("a driver prints {line:?}"));
        if let Some(sender) = waiting.lock().expect("no holder panics").remove(&number) {
            // The request may have reached its time limit.
            let _ = sender.send(reply.to_owned());
        }
    }
}

fn java(_: &str) -> Command {
    let [classes, libraries] = ["matrix-java/classes", "matrix-java/libraries"].map(installed);
    // The folder of the sources has logback.xml.
    let sources = script_path("matrix/java");
    let path = format!("{}:{}:{}/*", classes.display(), sources.display(), libraries.display());
    let mut command = Command::new("java");
    command.args(JVM_OPTIONS).args(["-cp", &path, "matrix.Driver"]);
    command
}

fn go(_: &str) -> Command {
    Command::new(installed("matrix-go"))
}

fn node(_: &str) -> Command {
    let mut command = Command::new("node");
    command.arg(script_path("matrix/node/driver.mjs")).env("NODE_CLIENTS", installed("matrix-node"));
    command
}

fn python(library: &str) -> Command {
    let mut command = Command::new(installed(&format!("matrix-{library}/bin/python")));
    command.arg(script_path("matrix/python/driver.py"));
    command
}
