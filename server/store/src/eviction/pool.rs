//! Candidates for eviction: the lowest-scored entries that the shard's clock hand
//! ([`hand`](super::hand)) has passed recently.

use smallvec::SmallVec;

/// Maximum number of entries in the pool.
pub(super) const POOL: usize = 8;

/// Sorted by score, the lowest last.
#[derive(Default)]
pub(super) struct Pool(SmallVec<Candidate, POOL>);

/// An entry, identified by the hash of its key, and its score when the hand passed it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    pub(super) hash: u64,
    pub(super) score: u64,
    pub(super) slot: u16,
    pub(super) db: u16,
}

impl Pool {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes the entry with the lowest score.
    pub(super) fn pop(&mut self) -> Option<Candidate> {
        self.0.pop()
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    /// Adds an entry if its score is among the lowest. Only then is the hash of its key computed.
    #[inline]
    pub(super) fn consider(&mut self, score: u64, db: u16, slot: usize, hash: impl FnOnce() -> u64) {
        if self.0.len() < POOL || self.0.first().is_some_and(|highest| score < highest.score) {
            self.offer(Candidate { hash: hash(), score, slot: slot as u16, db });
        }
    }

    pub(super) fn offer(&mut self, candidate: Candidate) {
        let is_known = |other: &Candidate| other.hash == candidate.hash && other.db == candidate.db;
        if self.0.iter().any(is_known) {
            return;
        }
        if self.0.len() == POOL {
            self.0.remove(0);
        }
        let at = self.0.partition_point(|other| other.score > candidate.score);
        self.0.insert(at, candidate);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn the_pool_keeps_the_lowest_scores_in_order() {
        let mut pool = Pool::default();
        let mut random = Random::new(4);
        let mut scores: Vec<u64> = (0..200).map(|_| random.next() % 100_000).collect();
        for (hash, score) in (0..).zip(&scores) {
            pool.consider(*score, 0, 0, || hash);
            pool.consider(*score, 0, 0, || hash);
        }
        scores.sort_unstable();
        scores.truncate(POOL);
        assert_eq!(std::iter::from_fn(|| pool.pop()).map(|candidate| candidate.score).collect::<Vec<_>>(), scores);
    }
}
