//! The time from the start of a killed server until it has all keys again.

use std::io;
use std::time::Instant;

use forebay_redis_tests::process::{Signal, send_signal};
use forebay_redis_tests::server::ForebayOptions;

use super::servers::{LIMIT, Product, Server, log_arguments};
use crate::failure::Failure;
use crate::progress::{self, Progress};
use crate::summary::{self, Summary};

/// Prints the table. Valkey comes first.
pub(super) fn compare(products: [Product<'_>; 2], keys: usize, rounds: usize) -> Result<(), Failure> {
    let options =
        ForebayOptions::with(&[&log_arguments("everysec")[..], &["--auto-aof-rewrite-percentage", "0"]].concat());
    let (progress, mut crashed, mut times) = (Progress::new(2 + 2 * rounds), Vec::new(), [Vec::new(), Vec::new()]);
    for product in products {
        progress.step(format!("Start: filling {}", product.name()))?;
        let mut server = Server::start(product, &options, None)?;
        server.fill(keys)?;
        server.ask("BGREWRITEAOF")?;
        server.await_compaction()?;
        server.fill(keys)?;
        progress::pause(std::time::Duration::from_secs(2))?;
        kill(&mut server)?;
        crashed.push(server);
    }
    for round in 1..=rounds {
        for ((product, former), times) in products.into_iter().zip(&crashed).zip(&mut times) {
            progress.step(format!("Start: round {round}, {}", product.name()))?;
            let began = Instant::now();
            let mut server = Server::start(product, &options, Some(former))?;
            if !progress::within(LIMIT, || server.ask("DBSIZE").is_ok_and(|count| count == format!(":{keys}")))? {
                return Err(Failure::Client(io::Error::other("the server has not loaded all keys")));
            }
            times.push(began.elapsed().as_secs_f64());
            kill(&mut server)?;
        }
    }
    drop(progress);
    let [peer, own] = times.each_ref().map(|times| summary::median(times.iter().copied()));
    let ratio = summary::cell(Summary::of_ratios(&times[1], &times[0], |time| *time));
    println!("A start with {keys} keys in the snapshot, and as many SETs in the log. Medians of {rounds} rounds.\n");
    println!("| Forebay | Valkey | ratio |\n| ---: | ---: | ---: |\n| {own:.1} s | {peer:.1} s | {ratio} |\n");
    Ok(())
}

fn kill(server: &mut Server) -> Result<(), Failure> {
    send_signal(server.process.id(), Signal::KILL).map_err(Failure::Client)?;
    server.process.ends();
    Ok(())
}
