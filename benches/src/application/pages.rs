//! Compares the pages that a miss reads with those of the application's own statement.

use std::io;

use super::client::Client;
use super::stage::Stage;
use super::workload::Operation;
use crate::failure::Failure;

/// The keys of each query.
const KEYS: usize = 8;

/// The pages of the application's statements and of loads.
const PAGES: &str = "SELECT coalesce(sum(shared_blks_hit + shared_blks_read), 0) FROM pg_stat_statements \
                     WHERE query !~ 'pg_stat_statements|^EXPLAIN' AND (userid <> 'app'::regrole OR query ~ '__forebay_q')";

type Way = fn(&mut Client<'_>, &[&Operation]) -> io::Result<()>;

const WAYS: [Way; 3] = [query, |client, reads| reads.chunks(1).try_for_each(|read| load(client, read)), load];

pub(super) fn print(stage: &mut Stage<'_>, reads: &[Operation], has_queries: bool) -> Result<(), Failure> {
    let mut worst = [(0.0, ""); 2];
    for (index, query) in stage.workload.reads.iter().enumerate() {
        let reads: Vec<&Operation> = reads.iter().filter(|read| read.query == index).take(KEYS).collect();
        let mut pages = [0.0; 3];
        for (way, pages) in WAYS.iter().zip(&mut pages) {
            // The first run fills the session's caches.
            way(&mut stage.clients[0], &reads).map_err(Failure::Client)?;
            stage.database.reset_statistics();
            way(&mut stage.clients[0], &reads).map_err(Failure::Client)?;
            *pages = stage.database.sql(PAGES).parse::<f64>().expect("a number") / reads.len() as f64;
        }
        for (worst, ratio) in worst.iter_mut().zip([pages[1] / pages[0], pages[2] / pages[0]]) {
            *worst = if ratio > worst.0 { (ratio, &query.name) } else { *worst };
        }
        if has_queries {
            println!("{}: {pages:.1?} pages for a key in the application, in a miss, and in a batch", query.name);
        }
    }
    let [(alone, first), (batched, second)] = worst;
    println!(
        "A miss reads at most {alone:.2} times the application's pages ({first}), and {batched:.2} in a batch ({second}).\n"
    );
    Ok(())
}

fn query(client: &mut Client<'_>, reads: &[&Operation]) -> io::Result<()> {
    reads
        .iter()
        .try_for_each(|read| client.postgres.rows(&client.workload.reads[read.query].sql, &read.arguments).map(drop))
}

fn load(client: &mut Client<'_>, reads: &[&Operation]) -> io::Result<()> {
    for name in ["FOREBAY.INVALIDATE", "MGET"].into_iter().filter(|_| !reads.is_empty()) {
        client
            .ask(&Vec::from_iter([name].into_iter().chain(reads.iter().map(|read| &*read.key)).map(str::as_bytes)))?;
    }
    Ok(())
}
