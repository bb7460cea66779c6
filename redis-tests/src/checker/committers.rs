//! Sessions that read their own commits: after `FOREBAY.SYNC`, or in groups with
//! `reads = "current"`.
//!
//! A session records the version that it has committed as if it had read it. So the check of its
//! later reads finds each older version ([`super::truth`]).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, JoinHandle};

use super::psql::Psql;
use super::readers::{CACHED, GROUPS, Kind, REST, Reading, Seen, Session, version_of};
use super::truth::TABLES;

/// Sessions that commit and read until the readers end.
pub struct Committers(Vec<JoinHandle<(Seen, OwnReads)>>);

/// The reads after a session's own commit that have returned a value or nil.
#[derive(Clone, Copy, Debug, Default)]
pub struct OwnReads {
    pub after_sync: u64,
    pub current: u64,
}

impl Committers {
    pub fn start(sessions: u64, shared: &Arc<Reading>, url: &str, seed: u64) -> Self {
        let session = |number| {
            let (shared, url) = (Arc::clone(shared), url.to_owned());
            thread::spawn(move || commit_and_read(&shared, &url, seed + number))
        };
        Self((0..sessions).map(session).collect())
    }

    /// Waits for the sessions, and adds their reads to `total`. Call it after the readers' end.
    pub fn end(self, total: &mut OwnReads) -> Vec<Seen> {
        let ended = self.0.into_iter().map(|thread| thread.join().expect("a session does not panic"));
        let (seen, reads): (Vec<Seen>, Vec<OwnReads>) = ended.unzip();
        total.after_sync += reads.iter().map(|reads| reads.after_sync).sum::<u64>();
        total.current += reads.iter().map(|reads| reads.current).sum::<u64>();
        seen
    }
}

/// The rows that one transaction changes.
const ROWS: usize = 5;

fn commit_and_read(shared: &Reading, url: &str, seed: u64) -> (Seen, OwnReads) {
    let (mut session, mut psql) = (Session::new(shared, Kind::AnyNode, seed), Psql::open(url));
    let (mut reads, mut turn) = (OwnReads::default(), 0);
    while !shared.ends.load(Relaxed) {
        if shared.is_quiet.load(Relaxed) {
            thread::sleep(REST);
            continue;
        }
        turn = (turn + 1) % GROUPS.len();
        let (group, table) = (turn, TABLES[GROUPS[turn].1]);
        let ids = [(); ROWS].map(|()| session.any_key().to_string()).join(", ");
        let update = format!(
            "UPDATE {table} SET xid = 0 WHERE id IN (SELECT id FROM {table} WHERE id IN ({ids}) ORDER BY id FOR UPDATE) \
             RETURNING id, version || '.' || xid"
        );
        let Some(rows) = psql.run(&update) else {
            thread::sleep(REST);
            psql = Psql::open(url);
            continue;
        };
        if rows.is_empty() || (group < CACHED && !session.sync()) {
            continue;
        }
        let rows = rows.iter().map(|row| row.split_once('|').expect("two columns"));
        let (ids, committed): (Vec<u32>, Vec<_>) =
            rows.map(|(id, version)| (id.parse::<u32>().expect("a number"), version_of(version))).unzip();
        let Some(read) = session.ask(group, &ids) else { continue };
        for ((id, committed), read) in ids.iter().zip(committed).zip(read) {
            session.note(group, *id, Some(committed));
            session.note(group, *id, read);
        }
        *(if group < CACHED { &mut reads.after_sync } else { &mut reads.current }) += ids.len() as u64;
    }
    (session.seen, reads)
}
