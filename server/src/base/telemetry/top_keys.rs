//! The most requested keys, found in a sample of the requests and in constant memory.
//!
//! Each key has one bucket, by its hash. A bucket keeps the key that has the majority of its
//! requests (Boyer and Moore, 1981). All counts fade, so the list follows the present load.

use std::hash::BuildHasher;
use std::time::Duration;

use arrayvec::ArrayVec;
use foldhash::fast::RandomState;
use parking_lot::Mutex;

/// A key is found if it has more than about one in this many requests.
const BUCKETS: usize = 256;

/// Longer keys are shortened.
const KEY_BYTES: usize = 200;

/// The share of each count that [`TopKeys::fade`] leaves.
const KEPT: f32 = 0.75;

/// One or two samples of a key can be chance.
const LEAST_SAMPLES: f32 = 2.5;

pub struct TopKeys {
    hasher: RandomState,
    buckets: Box<[Mutex<Bucket>]>,
}

#[derive(Default)]
struct Bucket {
    hash: u64,
    db: u16,
    key: ArrayVec<u8, KEY_BYTES>,
    /// The key's requests, minus those of the bucket's other keys.
    lead: f32,
    requests: f32,
    samples: f32,
    per_second: f32,
}

impl Default for TopKeys {
    fn default() -> TopKeys {
        TopKeys { hasher: RandomState::default(), buckets: (0..BUCKETS).map(|_| Mutex::default()).collect() }
    }
}

impl TopKeys {
    /// Counts a sample that stands for `weight` requests. This allocates nothing.
    pub fn count(&self, db: u16, key: &[u8], weight: u32) {
        let (hash, weight) = (self.hasher.hash_one((db, key)), weight as f32);
        let mut bucket = self.buckets[hash as usize % BUCKETS].lock();
        if bucket.hash == hash {
            bucket.lead += weight;
            bucket.requests += weight;
            bucket.samples += 1.0;
        } else if bucket.lead > weight {
            bucket.lead -= weight;
        } else {
            let key = key.iter().copied().take(KEY_BYTES).collect();
            *bucket = Bucket { hash, db, key, lead: weight, requests: weight, samples: 1.0, per_second: 0.0 };
        }
    }

    /// Updates the rates, and lowers all counts. Call it once in each `interval`.
    pub fn fade(&self, interval: Duration) {
        for bucket in &self.buckets {
            let mut bucket = bucket.lock();
            let requests = if bucket.samples < LEAST_SAMPLES { 0.0 } else { bucket.requests };
            bucket.per_second = requests * (1.0 - KEPT) / interval.as_secs_f32();
            bucket.lead *= KEPT;
            bucket.requests *= KEPT;
            bucket.samples *= KEPT;
        }
    }

    /// Visits the database, the name and the requests per second of each key.
    pub fn for_each(&self, mut visit: impl FnMut(u16, &[u8], f32)) {
        for bucket in self.buckets.iter().map(Mutex::lock).filter(|bucket| bucket.per_second > 0.0) {
            visit(bucket.db, &bucket.key, bucket.per_second);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(top: &TopKeys) -> Vec<(Vec<u8>, u32)> {
        let mut keys = Vec::new();
        top.for_each(|_, key, rate| keys.push((key.to_vec(), rate.round() as u32)));
        keys
    }

    #[test]
    fn a_hot_key_stands_out_from_many_others_until_its_load_ends() {
        let top = TopKeys::default();
        for request in 1..=40_000_u32 {
            top.count(0, &if request % 10 == 0 { *b"star" } else { request.to_le_bytes() }, 1);
            if request % 1000 == 0 {
                top.fade(Duration::from_secs(2));
            }
        }
        assert_eq!(listed(&top), [(b"star".to_vec(), 50)]);
        for _ in 0..30 {
            top.fade(Duration::from_secs(2));
        }
        assert_eq!(listed(&top), []);
    }
}
