//! Runs the example of docs/queries.md on the publishing site, and measures what its reads cost Postgres.
//!
//! The cost of the reads is that of all operations, minus that of the writes alone in a database
//! without Forebay. So the change feed and the reverse queries count as reads.

mod keys;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use forebay_redis_tests::database::Database;
use forebay_redis_tests::process::loopback;
use forebay_redis_tests::server::{Forebay, ForebayOptions, forebay_command};

use super::RATE_OF_ONE;
use super::client::{Client, Postgres};
use super::stage::{ROLE, Route};
use super::workload::{Operation, Tapes, Workload};
use crate::processor::running_time;
use crate::summary::median;

/// The tutorial's commands, without the addresses.
const SUGGEST: &str = "groups suggest --workload";
const APPLY: &str = "groups apply site.toml --set site";
const VERIFY: &str = "groups verify";

/// The operations before `suggest`. Each read occurs several times in them.
const SAMPLE: usize = 2000;

/// The application with its own database.
struct Site<'w> {
    client: Client<'w>,
    /// The node, and the key of each read.
    cache: Option<(Forebay, Vec<keys::Template>)>,
    database: Database,
}

/// Postgres' CPU time in seconds, and the pages that its statements have used.
type Cost = [f64; 2];

pub(super) fn run(rounds: usize, operations: usize) -> io::Result<()> {
    measure(rounds, operations, &[]).map(drop)
}

/// Prints the results. Returns the cost of the reads with a warm cache, as a share of that without
/// one.
fn measure(rounds: usize, operations: usize, node_args: &[&str]) -> io::Result<Cost> {
    let workload = Workload::site();
    let mut tapes = Tapes::new(&workload);
    let sample = tapes.next(SAMPLE);
    let start = || Site::start(&workload, &sample);
    let (mut direct, mut writing, mut cached) = (start()?, start()?, start()?);
    cached.add_cache(node_args)?;
    let mut share = |cached: &mut Site<'_>, tape: &[Operation]| -> io::Result<Cost> {
        let (all, writes) = (direct.play(tape, |_| true)?, writing.play(tape, |operation| operation.is_write)?);
        let left = cached.play(tape, |_| true)?;
        Ok([0, 1].map(|at| (left[at] - writes[at]) / (all[at] - writes[at])))
    };
    let cold = share(&mut cached, &tapes.next(operations))?;
    let later = Vec::from_iter((0..rounds).map(|_| tapes.next(operations)));
    let reads = tapes.distinct_reads();
    for read in &reads {
        cached.run(read)?;
    }
    let shares = later.iter().map(|tape| share(&mut cached, tape)).collect::<io::Result<Vec<Cost>>>()?;
    println!("| Suggested groups: reads, of no cache | Postgres' CPU | pages |\n|---|--:|--:|");
    let rows = [("an empty cache", &cold)].into_iter().chain(shares.iter().map(|share| ("a warm cache", share)));
    for (title, [cpu, pages]) in rows {
        println!("| {operations} operations on {title} | {cpu:.3} | {pages:.3} |");
    }
    println!("\n{} keys equal the results of the site's own SQL. {}\n", reads.len(), cached.verify(&reads)?);
    Ok([0, 1].map(|at| median(shares.iter().map(|share| share[at]))))
}

impl<'w> Site<'w> {
    fn start(workload: &'w Workload, sample: &[Operation]) -> io::Result<Site<'w>> {
        let database = Database::start(&format!("{ROLE} {}", workload.tables));
        database.sql("VACUUM ANALYZE");
        database.reset_statistics();
        let mut postgres = Postgres::connect(loopback(database.port()))?;
        postgres.rows("SET ROLE app", &[])?;
        let mut client = Client { workload, route: Route::Direct, postgres, cache: None, misses: Vec::new() };
        for operation in sample {
            client.run(operation)?;
        }
        Ok(Site { client, cache: None, database })
    }

    fn add_cache(&mut self, node_args: &[&str]) -> io::Result<()> {
        let url = self.database.url().replace("postgres@", "app@");
        let output = forebay_command().args(SUGGEST.split(' ')).args(["--origin", &url]).output()?;
        let [text, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        // The keys carry the site's constants, so all groups can be turned on as they are.
        let text = text.replace("#? ", "");
        let failure = |what: &str| io::Error::other(format!("{what} has no group: {errors}\n{text}"));
        let file: keys::File = toml::from_str(&text).map_err(|_| failure("the file"))?;
        let templates =
            self.client.workload.reads.iter().map(|it| file.template(&it.sql).ok_or_else(|| failure(&it.name)));
        let templates = templates.collect::<io::Result<_>>()?;

        let args = ["--origin", &url].iter().chain(node_args).map(ToString::to_string).collect();
        let started = Forebay::start(ForebayOptions { args, ..ForebayOptions::default() });
        let mut node = started.map_err(|error| io::Error::other(error.to_string()))?;
        let path = node.process().directory().join("site.toml").display().to_string();
        fs::write(&path, &text)?;
        let apply = Vec::from_iter(APPLY.split(' ').map(|word| if word == "site.toml" { path.as_str() } else { word }));
        node.administer(&apply).map_err(io::Error::other)?;
        (self.client.route, self.client.cache) = (Route::OneNode, Some(node.connect()));
        self.cache = Some((node, templates));
        self.sync()
    }

    fn run(&mut self, operation: &Operation) -> io::Result<Vec<u8>> {
        match self.cache.as_ref().filter(|_| !operation.is_write) {
            Some((_, keys)) => self
                .client
                .run(&Operation { key: keys[operation.query].key(&operation.arguments), ..operation.clone() }),
            None => self.client.run(operation),
        }
    }

    /// Runs the wanted operations, each at its time.
    fn play(&mut self, tape: &[Operation], is_wanted: fn(&Operation) -> bool) -> io::Result<Cost> {
        let times = |site: &Site<'_>| {
            BTreeMap::from_iter(site.database.processes().into_iter().filter_map(|it| Some((it, running_time(it)?))))
        };
        let (pages, before, start) = (self.pages(), times(self), Instant::now());
        for (place, operation) in tape.iter().enumerate().filter(|(_, operation)| is_wanted(operation)) {
            thread::sleep(Duration::from_secs_f64(place as f64 / RATE_OF_ONE).saturating_sub(start.elapsed()));
            self.run(operation)?;
        }
        let used =
            times(self).into_iter().map(|(it, time)| time.saturating_sub(before.get(&it).copied().unwrap_or_default()));
        Ok([used.sum::<Duration>().as_secs_f64(), self.pages() - pages])
    }

    fn pages(&self) -> f64 {
        let pages = self.database.sql("SELECT sum(shared_blks_hit + shared_blks_read) FROM pg_stat_statements");
        pages.trim().parse().expect("a number")
    }

    fn sync(&mut self) -> io::Result<()> {
        self.client.ask(&[b"FOREBAY.SYNC", b"0"]).map(drop)
    }

    /// Returns the verdict of `groups verify`. That command removes old values, so it comes last.
    fn verify(&mut self, reads: &[Operation]) -> io::Result<String> {
        self.sync()?;
        for read in reads {
            let cached: Vec<Vec<Option<String>>> = serde_json::from_slice(&self.run(read)?)?;
            let rows = self.client.postgres.rows(&self.client.workload.reads[read.query].sql, &read.arguments)?;
            if !cached.iter().map(|row| on_the_wire(row)).eq(rows) {
                return Err(io::Error::other(format!("{} differs from Postgres: {cached:?}", read.key)));
            }
        }
        let (node, _) = self.cache.as_ref().expect("the site has a cache");
        let printed = node.administer(&Vec::from_iter(VERIFY.split(' '))).map_err(io::Error::other)?;
        let verdict = printed.lines().last().filter(|line| line.starts_with("ok: ")).map(str::to_owned);
        verdict.ok_or_else(|| io::Error::other(printed))
    }
}

/// A row as Postgres sends it.
fn on_the_wire(row: &[Option<String>]) -> Vec<u8> {
    let mut bytes = (row.len() as u16).to_be_bytes().to_vec();
    for cell in row {
        bytes.extend(cell.as_ref().map_or(-1, |text| text.len() as i32).to_be_bytes());
        bytes.extend(cell.iter().flat_map(|text| text.bytes()));
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pages stand for CPU time here, because they do not depend on the machine.
    #[test]
    fn the_tutorial_saves_four_fifths_of_the_reads() {
        let page = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/queries.md")).expect("the page");
        for command in [SUGGEST, APPLY, VERIFY] {
            assert!(page.contains(&format!("\nforebay {command}")), "the page lacks `{command}`");
        }
        let for_slow_machines = ["--origin-load-timeout", "30s", "--feed-down-ttl", "10m"];
        let [_, pages] = measure(1, 1500, &for_slow_machines).unwrap_or_else(|error| panic!("{error}"));
        assert!(pages <= 0.2, "the reads still use {pages:.3} of the pages");
    }
}
