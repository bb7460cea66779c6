//! Measures the wait of a write to a huge collection during a save. A compaction of the append-only
//! log is such a save, too.

use super::{Saver, save};
use crate::contender::Contender;
use crate::failure::Failure;
use crate::large::client::Client;
use crate::progress::unless_interrupted;

/// The bytes of each collection's elements.
const BYTES: usize = 200_000_000;
const ELEMENT_BYTES: usize = 100;

/// The requests of a pipeline that fills a collection.
const PIPELINE: usize = 1_000;

/// For each type, a request that lacks only a new element.
const ADDITIONS: [(&str, &str); 5] = [
    ("list", "RPUSH huge {}"),
    ("hash", "HSET huge {} 1"),
    ("set", "SADD huge {}"),
    ("sorted set", "ZADD huge 1 {}"),
    ("stream", "XADD huge * field {}"),
];

/// Prints the table.
pub(super) fn run(savers: &[Saver], rounds: usize) -> Result<(), Failure> {
    println!("| a collection of {} MB | server | wait of a write in each round, ms |", BYTES / 1_000_000);
    println!("| --- | --- | ---: |");
    for (name, addition) in ADDITIONS {
        let request = |number: usize| addition.replace("{}", &format!("{number:0ELEMENT_BYTES$}"));
        for saver in savers {
            let server = Contender::start(saver.name, &saver.kind)?;
            let (mut client, count) =
                (Client::connect(server.address()).map_err(Failure::Client)?, BYTES / ELEMENT_BYTES);
            for first in (0..count).step_by(PIPELINE) {
                unless_interrupted()?;
                let requests = String::from_iter((first..first + PIPELINE).map(|number| request(number) + "\r\n"));
                client.ask_all(requests.as_bytes(), PIPELINE).map_err(Failure::Client)?;
            }
            let wait = |round| Ok(format!("{:.1}", save(&server, &[&request(count + round)])?.1.as_secs_f64() * 1e3));
            let waits = (0..rounds).map(wait).collect::<Result<Vec<_>, Failure>>()?;
            println!("| {name} | {} | {} |", saver.name, waits.join(", "));
        }
    }
    Ok(())
}
