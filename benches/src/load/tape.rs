//! Requests that are encoded in advance.

use std::ops::Range;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::keys::{Draw, Spread};
use super::replies::Wire;
use super::workload::{Dataset, Workload, Writer};

/// The most requests on a tape.
pub(crate) const REQUESTS_MAX: usize = 1 << 20;

/// The size in bytes at which a tape ends.
const BYTES_MAX: usize = 128 << 20;

/// A tape has room for this many requests even if they exceed [`BYTES_MAX`], so that it can hold a
/// batch of the longest pipeline.
const REQUESTS_MIN: usize = 64;

/// A sequence of encoded requests.
#[derive(Default)]
pub(crate) struct Tape {
    bytes: Vec<u8>,
    /// The end of each request in `bytes`.
    ends: Vec<usize>,
    /// For each request, the number of values in the replies to it and to all earlier requests.
    values: Vec<u64>,
    /// The same for the number of replies.
    replies: Vec<u64>,
}

impl Tape {
    /// Records at most `requests` requests of `workload` for the keys of `dataset`.
    pub(crate) fn record(workload: Workload, wire: Wire, dataset: &Dataset, spread: Spread, requests: usize) -> Tape {
        let writer = Writer::new(wire, dataset.value_bytes);
        let mut draw = Draw::new(spread, dataset.keys, workload as u64);
        let mut tape = Tape::default();
        let mut keys = vec![0; workload.keys()];
        while tape.len() < requests && tape.has_room() {
            keys.iter_mut().for_each(|key| *key = draw.next());
            tape.append(workload.replies(), workload.values(), |out| writer.request(workload, &keys, out));
        }
        tape
    }

    /// Records the requests that create the dataset's keys from `first` on, as many as fit.
    pub(crate) fn creating(dataset: &Dataset, wire: Wire, first: usize) -> Tape {
        let writer = Writer::new(wire, dataset.value_bytes);
        let mut tape = Tape::default();
        for key in first..dataset.keys {
            if !tape.has_room() {
                break;
            }
            tape.append(1, 0, |out| writer.creation(dataset.kind, key, out));
        }
        tape
    }

    /// Records `requests` GETs of string keys, chosen at random from `keys`.
    pub(crate) fn getting(keys: &[usize], requests: usize) -> Tape {
        Tape::mixing(keys, 0.0, 0, requests)
    }

    /// As [`Self::getting`], but a request is a SET with the probability `write_share`.
    pub(crate) fn mixing(keys: &[usize], write_share: f64, value_bytes: usize, requests: usize) -> Tape {
        let mut random = SmallRng::seed_from_u64(requests as u64);
        let request = |_| {
            let workload = if random.random_bool(write_share) { Workload::Set } else { Workload::Get };
            (workload, keys[random.random_range(0..keys.len())])
        };
        Tape::of_strings((0..requests).map(request), value_bytes)
    }

    /// Records a GET of each of these keys.
    pub(crate) fn getting_each(keys: &[usize]) -> Tape {
        Tape::of_strings(keys.iter().map(|&key| (Workload::Get, key)), 0)
    }

    /// Records a SET of each of these keys.
    pub(crate) fn setting(keys: &[usize], value_bytes: usize) -> Tape {
        Tape::of_strings(keys.iter().map(|&key| (Workload::Set, key)), value_bytes)
    }

    /// The number of requests.
    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// The position of consecutive requests in `bytes`.
    #[inline]
    pub(crate) fn span(&self, requests: Range<usize>) -> Range<usize> {
        let start = requests.start.checked_sub(1).map_or(0, |before| self.ends[before]);
        start..self.ends[requests.end - 1]
    }

    /// The number of values in the replies to consecutive requests.
    #[inline]
    pub(crate) fn values(&self, requests: Range<usize>) -> u64 {
        self.values[requests.end - 1] - requests.start.checked_sub(1).map_or(0, |before| self.values[before])
    }

    #[inline]
    pub(crate) fn bytes(&self, span: Range<usize>) -> &[u8] {
        &self.bytes[span]
    }

    /// The number of replies to consecutive requests.
    #[inline]
    pub(crate) fn replies(&self, requests: Range<usize>) -> u64 {
        self.replies[requests.end - 1] - requests.start.checked_sub(1).map_or(0, |before| self.replies[before])
    }

    /// Records one request for each pair of a workload and a string key.
    fn of_strings(requests: impl Iterator<Item = (Workload, usize)>, value_bytes: usize) -> Tape {
        let writer = Writer::new(Wire::Resp, value_bytes);
        let mut tape = Tape::default();
        for (workload, key) in requests {
            tape.append(1, workload.values(), |out| writer.request(workload, &[key], out));
        }
        tape
    }

    fn has_room(&self) -> bool {
        self.len() < REQUESTS_MIN || (self.len() < REQUESTS_MAX && self.bytes.len() < BYTES_MAX)
    }

    /// Appends a request with these numbers of replies, and of values in them.
    pub(crate) fn append(&mut self, replies: u64, values: u64, write: impl FnOnce(&mut Vec<u8>)) {
        self.replies.push(self.replies.last().unwrap_or(&0) + replies);
        self.values.push(self.values.last().unwrap_or(&0) + values);
        write(&mut self.bytes);
        self.ends.push(self.bytes.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mixed_tape_expects_a_value_for_each_get() {
        let tape = Tape::mixing(&[1, 2, 3], 0.05, 8, 2000);
        for at in 0..tape.len() {
            let is_get = tape.bytes(tape.span(at..at + 1)).starts_with(b"*2\r\n$3\r\nGET");
            assert_eq!(tape.values(at..at + 1), u64::from(is_get));
        }
        assert!((1870..1930).contains(&tape.values(0..2000)));
    }
}
