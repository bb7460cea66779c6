//! The commands of the binary that move or inspect much data.

use std::io;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::loopback;
use forebay_redis_tests::server::{Forebay, ForebayOptions, ForebayPorts};

use super::{Finding, Interface, Options, data};
use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::{forebay_binary, wire};

/// The tools get this many times the keys and elements of a command.
const TIMES_SIZE: usize = 10;

/// `check` gets one table, and another one for each this many elements.
const ELEMENTS_PER_TABLE: usize = 250;

const SYNC_LIMIT: Duration = Duration::from_secs(120);

pub(super) fn measure(options: &Options, valkey: &Path, size: usize) -> Result<Vec<Finding>, Failure> {
    let (binary, ports, peer) = (forebay_binary()?, ForebayPorts::free(), Kind::valkey(valkey, 1));
    let _node = Forebay::launch(|| Command::new(&binary), || ports, &ForebayOptions::default())?;
    let source = Contender::start("valkey-server", &peer)?;
    data::fill(source.address(), size * TIMES_SIZE)?;
    let ask = |address, request: &str| wire::ask(address, request).map_err(Failure::Statistics);
    ask(source.address(), "CONFIG SET repl-diskless-sync-delay 0")?;
    ask(source.address(), "SAVE")?;
    let [dump, copy] = ["dump.rdb", "copy.rdb"].map(|name| source.process.directory().join(name).display().to_string());
    let [from, to] = [source.address(), loopback(ports.resp)].map(|address| format!("redis://{address}"));
    let forebay = |args: &[&str]| run(Command::new(&binary).args(args));
    let import =
        |source: &str| ask(loopback(ports.resp), "FLUSHALL").and_then(|_| forebay(&["import", source, "--to", &to]));
    let download = || run(Command::new("redis-cli").args(["-u", &from, "--rdb", &copy]));
    let load =
        || timed(|| Ok(Contender::start_with_file("valkey-server", &peer, Path::new(&dump), "dump.rdb")?), has_loaded);
    let replicate = || {
        let replica = Contender::start("valkey-server", &peer)?;
        let follow = format!("REPLICAOF 127.0.0.1 {}", source.address().port());
        let is_up =
            |it: &Contender| wire::info(it.address(), "replication", "master_link_status").is_ok_and(|it| it == "up");
        timed(|| ask(replica.address(), &follow).map(|_| replica), is_up)
    };
    let tables = 1 + size / ELEMENTS_PER_TABLE;
    let database = Database::start(&Vec::from_iter((0..tables).map(table)).concat());
    let dump_schema = || timed(|| Ok(database.run_tool("pg_dump", &["--schema-only"])), |_| true);
    let (url, node) = (database.url(), loopback(ports.peer).to_string());
    type Run<'r> = &'r dyn Fn() -> Result<Duration, Failure>;
    let cases: [(&str, usize, Run<'_>, Run<'_>); _] = [
        ("import of a file; a start of Valkey", size * TIMES_SIZE, &|| import(&dump), &load),
        ("import from Valkey; a full sync", size * TIMES_SIZE, &|| import(&from), &replicate),
        ("export; redis-cli --rdb", size * TIMES_SIZE, &|| forebay(&["export", &copy, "--from", &to]), &download),
        ("backup; redis-cli --rdb", size * TIMES_SIZE, &|| forebay(&["backup", &copy, "--node", &node]), &download),
        (
            "check; pg_dump --schema-only",
            tables,
            &|| forebay(&["check", "--origin", &url, "--tables", "all"]),
            &dump_schema,
        ),
    ];
    let measure =
        |(case, size, own, other)| Finding::measure((Interface::Tools, case, size), options.rounds, own, other);
    cases.into_iter().map(measure).collect()
}

fn table(number: usize) -> String {
    format!("CREATE TABLE t{number} (id int PRIMARY KEY, name text, created timestamptz);")
}

fn has_loaded(server: &Contender) -> bool {
    wire::ask(server.address(), "DBSIZE").is_ok()
}

fn run(command: &mut Command) -> Result<Duration, Failure> {
    let began = Instant::now();
    let output = command.output().map_err(Failure::Client)?;
    let failure = || Failure::Client(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()));
    if output.status.success() { Ok(began.elapsed()) } else { Err(failure()) }
}

/// The time from the call of `begin` until its result is done.
fn timed<T>(begin: impl FnOnce() -> Result<T, Failure>, is_done: impl Fn(&T) -> bool) -> Result<Duration, Failure> {
    let began = Instant::now();
    let result = begin()?;
    while !is_done(&result) {
        if began.elapsed() > SYNC_LIMIT {
            return Err(Failure::Client(io::Error::other("Valkey has not loaded the keys in time")));
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(began.elapsed())
}
