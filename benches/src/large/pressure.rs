//! Measures memory and hit ratio of a full cache. The client reads keys by Zipf's law, and writes
//! each key that it has missed. Each server gets the same requests.

use std::io::{self, Write};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::client::Client;
use crate::contender::{Contender, Kind};
use crate::failure::Failure;
use crate::load::keys::{Draw, Spread};
use crate::progress::unless_interrupted;
use crate::wire;

const LIMIT: u64 = 256 << 20;

/// The requests that are sent together.
const PIPELINE: usize = 128;

/// The policies of redis-server that can suit this load. Forebay has its default.
const REDIS_POLICIES: [&str; 2] = ["allkeys-lfu", "allkeys-lru"];

/// The phases of a load. Each phase has keys of its own, which together are several times as large
/// as [`LIMIT`].
const LOADS: [(&str, &[Phase]); 3] = [
    ("16 B to 4 KiB", &[Phase { keys: 3_000_000, reads: 4_000_000, sizes: (16, 4 << 10) }]),
    ("16 B to 1 MiB", &[Phase { keys: 40_000, reads: 90_000, sizes: (16, 1 << 20) }]),
    (
        "100 to 400 B, then 2 to 64 KiB, then 0.5 to 2 KiB",
        &[
            Phase { keys: 8_000_000, reads: 5_000_000, sizes: (100, 400) },
            Phase { keys: 200_000, reads: 200_000, sizes: (2 << 10, 64 << 10) },
            Phase { keys: 2_000_000, reads: 2_000_000, sizes: (512, 2 << 10) },
        ],
    ),
];

/// The memory is read this often in each phase.
const SAMPLES: usize = 60;

struct Phase {
    keys: usize,
    reads: usize,
    /// The smallest and the largest value. Each doubling of the size has the same number of keys.
    sizes: (usize, usize),
}

/// The figures of the second half of each phase. The first half fills the cache.
#[derive(Default)]
struct Figures {
    reads: usize,
    hits: usize,
    used: Vec<u64>,
    resident: Vec<u64>,
}

/// Prints the table.
pub(super) fn run(servers: &[(&'static str, Kind)]) -> Result<(), Failure> {
    println!(
        "| values, maxmemory {} MiB | server | used, mean MiB | resident, mean MiB | peak MiB | peak / limit | hit ratio, % | processor seconds |",
        LIMIT >> 20
    );
    println!("| --- | --- | ---: | ---: | ---: | ---: | ---: | ---: |");
    for (load, phases) in LOADS {
        for (name, kind) in servers {
            let policies = if matches!(kind, Kind::Redis { .. }) { &REDIS_POLICIES[..] } else { &["allkeys-lrfu"] };
            for policy in policies {
                eprintln!("values of {load}: {name}, {policy}");
                let server = Contender::start(name, kind)?;
                let Figures { reads, hits, used, resident } = measure(&server, policy, phases)?;
                let peak = server.process.peak_resident_bytes();
                println!(
                    "| {load} | {name}, {policy} | {} | {} | {} | {:.2} | {:.2} | {:.1} |",
                    mean(&used) >> 20,
                    mean(&resident) >> 20,
                    peak >> 20,
                    peak as f64 / LIMIT as f64,
                    100.0 * hits as f64 / reads as f64,
                    server.cpu_time().total.as_secs_f64(),
                );
            }
        }
    }
    Ok(())
}

fn mean(samples: &[u64]) -> u64 {
    samples.iter().sum::<u64>() / samples.len() as u64
}

fn measure(server: &Contender, policy: &str, phases: &[Phase]) -> Result<Figures, Failure> {
    let configure = format!("CONFIG SET maxmemory {LIMIT} maxmemory-policy {policy}");
    wire::ask(server.address(), &configure).map_err(Failure::Statistics)?;
    let mut client = Client::connect(server.address()).map_err(Failure::Client)?;
    let mut figures = Figures::default();
    for (number, phase) in phases.iter().enumerate() {
        let mut draw = Draw::new(Spread::Zipf, phase.keys, number as u64);
        let pipelines = phase.reads / PIPELINE / SAMPLES;
        for sample in 0..SAMPLES {
            unless_interrupted()?;
            let mut hits = 0;
            for _ in 0..pipelines {
                let keys: [usize; PIPELINE] = std::array::from_fn(|_| draw.next());
                hits += phase.read(&mut client, &keys).map_err(Failure::Client)?;
            }
            if sample >= SAMPLES / 2 {
                (figures.reads, figures.hits) = (figures.reads + pipelines * PIPELINE, figures.hits + hits);
                figures.used.push(server.memory_field("used_memory")?);
                figures.resident.push(server.process.resident_bytes());
            }
        }
    }
    Ok(figures)
}

impl Phase {
    /// Reads the keys, and writes the missing ones. Returns the number of hits.
    fn read(&self, client: &mut Client, keys: &[usize]) -> io::Result<usize> {
        let (phase, mut requests, mut missed) = (self.sizes.1, Vec::new(), Vec::new());
        for key in keys {
            write!(requests, "*2\r\n$3\r\nGET\r\n$17\r\n{phase:07}:{key:09}\r\n")?;
        }
        client.send(&requests)?;
        for &key in keys {
            missed.extend((!client.skip_reply()?).then_some(key));
        }
        requests.clear();
        for &key in &missed {
            let size = self.size_of(key);
            write!(requests, "*3\r\n$3\r\nSET\r\n$17\r\n{phase:07}:{key:09}\r\n${size}\r\n")?;
            requests.resize(requests.len() + size, b'v');
            requests.extend(b"\r\n");
        }
        client.send(&requests)?;
        missed.iter().try_for_each(|_| client.skip_reply().map(drop))?;
        Ok(keys.len() - missed.len())
    }

    fn size_of(&self, key: usize) -> usize {
        let (smallest, largest) = (self.sizes.0 as f64, self.sizes.1 as f64);
        (smallest * (largest / smallest).powf(SmallRng::seed_from_u64(key as u64).random())) as usize
    }
}
