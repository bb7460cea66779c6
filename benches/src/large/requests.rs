//! Measures single large requests in two sizes, one ten times the other. Shows how their time and
//! memory grow, and how long another client waits meanwhile.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use forebay_redis_tests::connection::encode;
use forebay_redis_tests::database::Database;
use forebay_redis_tests::load::probe::{Probe, ProbeRequests};
use forebay_redis_tests::process::ServerProcess;
use forebay_redis_tests::server::{Forebay, ForebayOptions, ForebayPorts, PORT_OFF, RedisServer};

use super::client::Client;
use crate::failure::Failure;
use crate::load::replies::Wire;
use crate::nodes::{Nodes, Program};
use crate::{forebay_binary, wire};

/// The factor between the two sizes of a request.
const FACTOR: usize = 10;

/// With this divisor, the smallest request still has one key.
pub(super) const LARGEST_DIVISOR: u64 = (ROWS / FACTOR) as u64;

/// The pieces in which a slow client sends a value, in bytes.
const PIECE: usize = 16 * 1024;

/// The length of the values that a pipeline reads, in bytes.
const SHORT_VALUE: usize = 100;

/// The largest number of keys or requests in a measurement. The table `items` has a row for each
/// key.
const ROWS: usize = 100_000;

const SCHEMA: &str = "CREATE TABLE items AS SELECT n AS id, 'item ' || n AS name FROM generate_series(0, 100000) AS n; \
    ALTER TABLE items ADD PRIMARY KEY (id)";

const GROUPS: &str = r#"
[[group]]
name = "item"
key = "item:{id}"
load = "SELECT name FROM items WHERE id = $1"
as = "string"
invalidated_by = []
"#;

/// A kind of large request. Its size is a number of keys or requests, or of bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// One MGET of keys that are not cached.
    MissingKeys,
    /// GETs that are all sent before the first reply is read.
    Pipeline,
    /// One SET.
    Value,
    /// One SET that arrives in small pieces.
    SlowValue,
}

const KINDS: [(Kind, usize); 4] =
    [(Kind::MissingKeys, ROWS), (Kind::Pipeline, ROWS), (Kind::Value, 500 << 20), (Kind::SlowValue, 200 << 20)];

/// A server, and the address to which its clients connect.
struct Server<'p> {
    name: &'static str,
    address: SocketAddr,
    /// A key that clients read and write. With two nodes, clients connect to one node, and the
    /// other node owns the key.
    key: String,
    processes: Vec<&'p ServerProcess>,
}

struct Sample {
    took: Duration,
    processor: Duration,
    /// How far the resident memory rises during the request, in bytes.
    memory: u64,
    longest_wait: Duration,
}

/// Prints the table.
pub(super) fn run(divided_by: usize) -> Result<(), Failure> {
    let binary = forebay_binary()?;
    let database = Database::start(SCHEMA);
    let mut forebay = start(&binary, &database)?;
    let mut redis = RedisServer::start_binary(Path::new("redis-server"), &[])?;
    let (address, redis_address) = (forebay.address(), redis.address());
    let pair = Nodes::start(&Program::new(&binary, Nodes::PLAIN), 2)?.members;
    let servers = [
        Server { name: "Forebay", address, key: "key".to_owned(), processes: vec![forebay.process()] },
        Server {
            name: "redis-server",
            address: redis_address,
            key: "key".to_owned(),
            processes: vec![redis.process()],
        },
        Server {
            name: "Forebay, forwarded",
            address: pair[0].open,
            key: pair[1].key()?,
            processes: vec![&pair[0].process, &pair[1].process],
        },
    ];
    println!(
        "| request | size | server | seconds | processor seconds | more memory, MiB | longest wait of another client, ms |"
    );
    println!("| --- | ---: | --- | ---: | ---: | ---: | ---: |");
    for (kind, full) in KINDS {
        for size in [full / FACTOR, full].map(|size| size / divided_by) {
            // The two nodes have no database.
            for server in servers.iter().filter(|server| kind != Kind::MissingKeys || server.processes.len() == 1) {
                eprintln!("{kind}, {}: {}", kind.in_words(size), server.name);
                let Sample { took, processor, memory, longest_wait } = server.measure(kind, size)?;
                println!(
                    "| {kind} | {} | {} | {:.2} | {:.2} | {} | {:.0} |",
                    kind.in_words(size),
                    server.name,
                    took.as_secs_f64(),
                    processor.as_secs_f64(),
                    memory >> 20,
                    longest_wait.as_secs_f64() * 1e3,
                );
            }
        }
    }
    Ok(())
}

fn start(binary: &Path, database: &Database) -> Result<Forebay, Failure> {
    let options = ForebayOptions::with(&["--origin-load-timeout", "60s", "--origin", &database.url()]);
    let options = ForebayOptions { config: Some(GROUPS.to_owned()), alone: true, ..options };
    let ports = || ForebayPorts { direct: PORT_OFF, metrics: PORT_OFF, ..ForebayPorts::free() };
    Ok(Forebay::launch(|| Command::new(binary), ports, &options)?)
}

impl Server<'_> {
    fn measure(&self, kind: Kind, size: usize) -> Result<Sample, Failure> {
        wire::empty(self.address, Wire::Resp).map_err(Failure::Statistics)?;
        let mut client = Client::connect(self.address).map_err(Failure::Statistics)?;
        client.ask(&encode(&["SET", "other", "1"])).map_err(Failure::Statistics)?;
        client.ask(&encode(&["SET", &self.key, &"v".repeat(SHORT_VALUE)])).map_err(Failure::Statistics)?;
        let request = kind.request(&self.key, size);
        let sum = |figure: fn(&ServerProcess) -> u64| self.processes.iter().map(|process| figure(process)).sum::<u64>();
        let processor = || self.processes.iter().map(|process| process.processor_time()).sum::<Duration>();
        self.processes.iter().for_each(|process| process.reset_peak());
        let (spent, memory) = (processor(), sum(ServerProcess::resident_bytes));
        let probe = Probe::start(self.address, ProbeRequests::single(&["GET", "other"], b"$1\r\n1\r\n".len()));
        let began = Instant::now();
        kind.run(&mut client, &request, size).map_err(Failure::Statistics)?;
        let took = began.elapsed();
        let longest_wait = probe.end().slowest();
        Ok(Sample {
            took,
            processor: processor() - spent,
            memory: sum(ServerProcess::peak_resident_bytes).saturating_sub(memory),
            longest_wait,
        })
    }
}

impl Kind {
    fn request(self, key: &str, size: usize) -> Vec<u8> {
        match self {
            Kind::MissingKeys => {
                let mut request = format!("*{}\r\n$4\r\nMGET\r\n", size + 1);
                for number in 0..size {
                    let name = format!("item:{number}");
                    write!(request, "${}\r\n{name}\r\n", name.len()).expect("a string takes any text");
                }
                request.into_bytes()
            }
            Kind::Pipeline => encode(&["GET", key]).repeat(size),
            Kind::Value | Kind::SlowValue => encode(&[&b"SET"[..], key.as_bytes(), &vec![b'v'; size]]),
        }
    }

    fn run(self, client: &mut Client, request: &[u8], size: usize) -> std::io::Result<()> {
        match self {
            Kind::SlowValue => {
                for piece in request.chunks(PIECE) {
                    client.send(piece)?;
                    std::thread::yield_now();
                }
            }
            Kind::MissingKeys | Kind::Pipeline | Kind::Value => client.send(request)?,
        }
        for _ in 0..if self == Kind::Pipeline { size } else { 1 } {
            client.skip_reply()?;
        }
        Ok(())
    }

    fn in_words(self, size: usize) -> String {
        match self {
            Kind::MissingKeys => format!("{size} keys"),
            Kind::Pipeline => format!("{size} requests"),
            Kind::Value | Kind::SlowValue => format!("{} MiB", size >> 20),
        }
    }
}

impl std::fmt::Display for Kind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Kind::MissingKeys => "MGET of keys that are not cached",
            Kind::Pipeline => "GETs, all sent before the first reply is read",
            Kind::Value => "SET",
            Kind::SlowValue => "SET, sent in pieces of 16 KiB",
        })
    }
}
