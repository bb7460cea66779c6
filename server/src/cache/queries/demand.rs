//! Counts the requests for queries that are not cached, at the owner of their keys. All requests for
//! one key arrive there, so it sees whether keys repeat.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::fast::FixedState;
use forebay_origin::{QueryDigest, SessionInputs};

use super::registry::{Candidate, Refusal, weight};
use crate::base::budget;

/// The keys whose fingerprints are remembered. A key replaces the oldest one in its bucket.
const KEYS: usize = 1 << 15;

/// With one key in a bucket, two keys that alternate could keep each other out for ever.
const KEYS_OF_BUCKET: usize = 8;

/// The most queries with a count or a refusal. At this number, all are forgotten.
const MAX_QUERIES: usize = 2048;

/// The most bytes of the texts in one report.
const MAX_CANDIDATE_BYTES: usize = 1 << 20;

/// After this many requests in a row with new keys, clients offer the query less often.
const FRUITLESS: u32 = 100;
const FRUITLESS_PAUSE: Duration = Duration::from_secs(5);

/// The longest pause of clients. A migration or a restart can end a refusal early.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// A text that a client has sent.
#[derive(Clone, Copy)]
pub struct Offer<'r> {
    pub sql: &'r str,
    /// The reason why it is never cached, if its words show one.
    pub refusal: Option<&'r str>,
    /// The time that Postgres needs for it without the cache, if a port has measured that.
    pub cost_us: Option<u64>,
}

/// The reason why a client must run a query itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bypass {
    pub reason: Arc<str>,
    /// The time for which the answer will stay the same.
    pub pause: Duration,
    /// The inputs with which a port may offer the query again.
    pub inputs: Option<SessionInputs>,
}

#[derive(Default)]
pub(super) struct Demand {
    /// Empty until the first request.
    fingerprints: Vec<[u32; KEYS_OF_BUCKET]>,
    /// For each query, the requests since one of its keys has repeated.
    fruitless: HashMap<QueryDigest, u32>,
    refused: HashMap<QueryDigest, (Bypass, Instant)>,
    /// The queries for the next report, and their weight.
    candidates: HashMap<QueryDigest, Candidate>,
    bytes: usize,
}

impl Bypass {
    pub fn once(reason: &str) -> Bypass {
        Bypass { reason: reason.into(), pause: Duration::ZERO, inputs: None }
    }

    pub fn for_long(reason: &str) -> Bypass {
        Bypass { reason: reason.into(), pause: LONGEST_PAUSE, inputs: None }
    }
}

impl Demand {
    pub(super) fn note(&mut self, digest: QueryDigest, key: &[u8], offer: Offer<'_>, now: Instant) -> Bypass {
        if let Some(reason) = offer.refusal {
            self.add(digest, offer, 0);
            return Bypass::for_long(reason);
        }
        if let Some((bypass, until)) = self.refused.get(&digest).filter(|(_, until)| *until > now) {
            return Bypass { pause: *until - now, ..bypass.clone() };
        }
        if self.is_repeated(key) {
            self.fruitless.remove(&digest);
            self.add(digest, offer, 1);
        } else if self.count_fruitless(digest).is_multiple_of(FRUITLESS) {
            self.add(digest, offer, 0);
            return Bypass { pause: FRUITLESS_PAUSE, ..Bypass::once(super::registry::NO_REPEATS) };
        }
        Bypass::once("it is not cached yet")
    }

    pub(super) fn take_candidates(&mut self) -> Vec<(QueryDigest, Candidate)> {
        self.bytes = 0;
        std::mem::take(&mut self.candidates).into_iter().collect()
    }

    /// Remembers the feed leader's answer to a report.
    pub(super) fn refuse(&mut self, refusals: Vec<Refusal>, now: Instant) {
        for Refusal { digest, reason, time_left, inputs } in refusals {
            make_room(&mut self.refused);
            self.refused
                .insert(digest, (Bypass { inputs, ..Bypass::once(&reason) }, now + time_left.min(LONGEST_PAUSE)));
        }
    }

    fn is_repeated(&mut self, key: &[u8]) -> bool {
        self.fingerprints.resize(KEYS / KEYS_OF_BUCKET, [0; KEYS_OF_BUCKET]);
        let hash = FixedState::default().hash_one(key);
        let fingerprint = (hash >> 32) as u32;
        let bucket = &mut self.fingerprints[hash as usize % (KEYS / KEYS_OF_BUCKET)];
        if bucket.contains(&fingerprint) {
            return true;
        }
        bucket.rotate_right(1);
        bucket[0] = fingerprint;
        false
    }

    fn count_fruitless(&mut self, digest: QueryDigest) -> u32 {
        make_room(&mut self.fruitless);
        let count = self.fruitless.entry(digest).or_default();
        *count = count.wrapping_add(1);
        *count
    }

    fn add(&mut self, digest: QueryDigest, Offer { sql, refusal, cost_us }: Offer<'_>, repeats: u64) {
        if let Some(known) = self.candidates.get_mut(&digest) {
            known.repeats += repeats;
            known.cost_us = cost_us.or(known.cost_us);
        } else if self.bytes < budget::QUERIES.up_to(MAX_CANDIDATE_BYTES) {
            self.bytes += weight(sql);
            self.candidates.insert(
                digest,
                Candidate { sql: sql.to_owned(), repeats, refusal: refusal.map(str::to_owned), cost_us },
            );
        }
    }
}

fn make_room<V>(queries: &mut HashMap<QueryDigest, V>) {
    if queries.len() >= MAX_QUERIES {
        queries.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(demand: &mut Demand, sql: &str, parameter: usize, now: Instant) -> Bypass {
        demand.note(
            QueryDigest::of(sql),
            format!("{sql}{parameter}").as_bytes(),
            Offer { sql, refusal: None, cost_us: None },
            now,
        )
    }

    #[test]
    fn only_repeated_keys_count() {
        let (mut demand, now) = (Demand::default(), Instant::now());
        for parameter in [1, 2, 1, 3, 1] {
            assert_eq!(note(&mut demand, "a", parameter, now).pause, Duration::ZERO);
        }
        let pauses = (0..FRUITLESS as usize).map(|parameter| note(&mut demand, "b", parameter, now).pause);
        assert_eq!(pauses.sum::<Duration>(), FRUITLESS_PAUSE);
        let mut repeats = Vec::from_iter(demand.take_candidates().into_iter().map(|(_, it)| (it.sql, it.repeats)));
        repeats.sort();
        assert_eq!(repeats, [("a".to_owned(), 2), ("b".to_owned(), 0)]);
    }

    #[test]
    fn keys_that_alternate_do_not_keep_each_other_out() {
        let mut demand = Demand::default();
        let mut round = || (0..2_000_u32).filter(|key| demand.is_repeated(&key.to_le_bytes())).count();
        assert_eq!([round(), round()], [0, 2_000]);
    }

    #[test]
    fn a_refusal_is_remembered_until_it_ends() {
        let (mut demand, now, time_left) = (Demand::default(), Instant::now(), Duration::from_secs(7));
        demand.refuse(
            vec![Refusal { digest: QueryDigest::of("a"), reason: "no".to_owned(), time_left, inputs: None }],
            now,
        );
        assert_eq!(note(&mut demand, "a", 1, now), Bypass { reason: "no".into(), pause: time_left, inputs: None });
        assert_eq!(note(&mut demand, "a", 1, now + time_left).pause, Duration::ZERO);
    }

    #[test]
    fn many_texts_take_limited_memory() {
        let (mut demand, now) = (Demand::default(), Instant::now());
        for number in 0..10_000 {
            for _ in 0..1 + number % 2 {
                note(&mut demand, &number.to_string(), 0, now);
            }
        }
        assert!(demand.fruitless.len() <= MAX_QUERIES);
        assert!(demand.take_candidates().len() <= MAX_CANDIDATE_BYTES / weight(""));
    }
}
