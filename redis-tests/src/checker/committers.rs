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

impl OwnReads {
    /// True if there are enough of both kinds for a check.
    pub fn are_enough(self) -> bool {
        self.after_sync.min(self.current) > 20
    }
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

/// The rows that a session reads after it has replaced their table.
const REPLACED_ROWS: usize = 100;

fn commit_and_read(shared: &Reading, url: &str, seed: u64) -> (Seen, OwnReads) {
    let (mut session, mut psql) = (Session::new(shared, Kind::AnyNode, seed), Psql::open(url));
    let (mut reads, mut group) = (OwnReads::default(), 0);
    while !shared.ends.load(Relaxed) {
        if shared.is_quiet.load(Relaxed) {
            thread::sleep(REST);
            continue;
        }
        group = (group + 1) % GROUPS.len();
        let replaces = group < CACHED && shared.wants_replacement.swap(false, Relaxed);
        let ids: Vec<_> =
            (0..if replaces { REPLACED_ROWS } else { ROWS }).map(|_| session.any_key().to_string()).collect();
        let (table, ids) = (TABLES[GROUPS[group].1], ids.join(", "));
        let change = if replaces { replacement(table, shared.keys, &ids) } else { update(table, &ids) };
        let Some(rows) = psql.run(&change) else {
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
        // A replica answers a request for several keys only if it can answer for all of them.
        let at_once = if replaces { 1 } else { ROWS };
        for (ids, committed) in ids.chunks(at_once).zip(committed.chunks(at_once)) {
            let Some(read) = session.ask(group, ids) else { break };
            for ((id, committed), read) in ids.iter().zip(committed).zip(read) {
                session.note(group, *id, Some(*committed));
                session.note(group, *id, read);
            }
            *(if group < CACHED { &mut reads.after_sync } else { &mut reads.current }) += ids.len() as u64;
        }
    }
    (session.seen, reads)
}

/// The SQL that changes some rows, and returns their ids and versions.
fn update(table: &str, ids: &str) -> String {
    format!(
        "UPDATE {table} SET xid = 0 WHERE id IN (SELECT id FROM {table} WHERE id IN ({ids}) ORDER BY id FOR UPDATE) \
         RETURNING id, version || '.' || xid"
    )
}

/// As [`update`], but the other rows change, too. `\;` makes psql send the statements together, so
/// they are one transaction.
fn replacement(table: &str, keys: u32, ids: &str) -> String {
    format!(
        "TRUNCATE {table} \\; \
         WITH added AS (INSERT INTO {table} SELECT n FROM generate_series(1, {keys}) n RETURNING *) \
         SELECT id, version || '.' || xid FROM added WHERE id IN ({ids})"
    )
}
