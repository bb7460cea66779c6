//! The local copies of one holder, of which the least recently used one leaves first. It has no I/O.
//!
//! **Invariant.** *A result is kept only if no invalidation of its key was applied since before its request.*
//! The result and the invalidation arrive on different connections, so either can be first.

use std::collections::HashMap;

use bytes::Bytes;
use foldhash::fast::RandomState;
use forebay_origin::QueryDigest;
use hashlink::LruCache;

/// The estimated bytes of a copy besides its key and its result.
const OVERHEAD: usize = 160;

/// A larger result than one part in this many of the limit is not kept, because it would displace too much.
const LARGEST_PART: usize = 16;

/// Beyond this many queries, all copies are dropped. A cluster learns far fewer at a time.
const MAX_QUERIES: usize = 8192;

pub(crate) struct Copies {
    by_key: LruCache<Box<[u8]>, LocalCopy, RandomState>,
    queries: HashMap<QueryDigest, QueryState, RandomState>,
    bytes: usize,
    limit: usize,
    last_claim: Claim,
}

struct LocalCopy {
    claim: Claim,
    /// `None` while it is being read from a node.
    result: Option<Bytes>,
}

#[derive(Default)]
struct QueryState {
    /// The last claim before the query's last invalidation. The copies up to it are void.
    void_until: Claim,
    unreported_hits: u32,
}

/// The right to store the result of a request that begins now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Claim(u64);

impl Copies {
    pub(super) fn new(limit: usize) -> Copies {
        let by_key = LruCache::with_hasher(usize::MAX, RandomState::default());
        Copies { by_key, queries: HashMap::default(), bytes: 0, limit, last_claim: Claim::default() }
    }

    /// Counts as a hit if there is a result.
    #[inline]
    pub(crate) fn get(&mut self, key: &[u8]) -> Option<Bytes> {
        let query = self.queries.get_mut(&QueryDigest::of_key(key)?)?;
        let result = self.by_key.get(key).filter(|copy| copy.claim > query.void_until)?.result.clone()?;
        query.unreported_hits = query.unreported_hits.saturating_add(1);
        Some(result)
    }

    /// As [`Self::get`], but it is no hit.
    pub(crate) fn peek(&self, key: &[u8]) -> Option<Bytes> {
        let void_until = self.queries.get(&QueryDigest::of_key(key)?)?.void_until;
        self.by_key.peek(key).filter(|copy| copy.claim > void_until)?.result.clone()
    }

    /// Call it before the key is read from the node. Concurrent reads of a key share a claim.
    pub(crate) fn claim(&mut self, key: &[u8]) -> Option<Claim> {
        if self.queries.len() >= MAX_QUERIES {
            self.invalidate(&[]);
        }
        let void_until = self.queries.entry(QueryDigest::of_key(key)?).or_default().void_until;
        if let Some(copy) = self.by_key.get(key).filter(|copy| copy.claim > void_until) {
            return Some(copy.claim);
        }
        self.last_claim.0 += 1;
        self.put(key, LocalCopy { claim: self.last_claim, result: None });
        Some(self.last_claim)
    }

    /// Keeps the result, unless the claim has ended.
    pub(crate) fn store(&mut self, key: &[u8], claim: Claim, result: &[u8]) {
        let is_awaited = self.by_key.peek(key).is_some_and(|copy| copy.claim == claim && copy.result.is_none());
        if is_awaited && result.len() <= self.limit / LARGEST_PART {
            self.put(key, LocalCopy { claim, result: Some(Bytes::copy_from_slice(result)) });
        }
    }

    /// Ends the copies and claims of a key, of all keys with a query's prefix, or of all keys if it is empty.
    pub(super) fn invalidate(&mut self, key: &[u8]) {
        match QueryDigest::of_key(key) {
            Some(_) if key.ends_with(b"]") => self.remove(key),
            Some(digest) => drop(self.queries.entry(digest).and_modify(|query| query.void_until = self.last_claim)),
            None => *self = Copies { last_claim: self.last_claim, ..Copies::new(self.limit) },
        }
    }

    /// The hits of each query since the last call.
    pub(super) fn take_hits(&mut self) -> Vec<(QueryDigest, u32)> {
        let hits = self.queries.iter_mut().map(|(digest, query)| (*digest, std::mem::take(&mut query.unreported_hits)));
        hits.filter(|(_, hits)| *hits > 0).collect()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn put(&mut self, key: &[u8], copy: LocalCopy) {
        self.remove(key);
        self.bytes += copy.weight(key);
        self.by_key.insert(key.into(), copy);
        while self.bytes > self.limit
            && let Some((key, oldest)) = self.by_key.remove_lru()
        {
            self.bytes -= oldest.weight(&key);
        }
    }

    pub(crate) fn remove(&mut self, key: &[u8]) {
        self.bytes -= self.by_key.remove(key).map_or(0, |copy| copy.weight(key));
    }
}

impl LocalCopy {
    fn weight(&self, key: &[u8]) -> usize {
        OVERHEAD + key.len() + self.result.as_ref().map_or(0, Bytes::len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(query: &str, number: usize) -> Vec<u8> {
        [QueryDigest::of(query).key_prefix(), format!("[{number}]").into_bytes()].concat()
    }

    fn keep(copies: &mut Copies, key: &[u8], result: &[u8]) {
        let claim = copies.claim(key).expect("a query's key");
        copies.store(key, claim, result);
    }

    fn invalidations() -> [Vec<u8>; 3] {
        [key("a", 1), QueryDigest::of("a").key_prefix(), Vec::new()]
    }

    #[test]
    fn an_invalidation_ends_the_copies_that_it_names() {
        let keys = [key("a", 1), key("a", 2), key("b", 1)];
        for (invalidation, stay) in invalidations().iter().zip([[false, true, true], [false, false, true], [false; 3]])
        {
            let mut copies = Copies::new(1 << 20);
            for key in &keys {
                keep(&mut copies, key, b"old");
            }
            copies.invalidate(invalidation);
            assert_eq!(keys.each_ref().map(|key| copies.get(key).is_some()), stay);
        }
    }

    #[test]
    fn a_result_that_an_invalidation_has_overtaken_is_not_kept() {
        for (invalidation, is_read_again) in invalidations().iter().flat_map(|it| [(it, false), (it, true)]) {
            let (mut copies, key) = (Copies::new(1 << 20), key("a", 1));
            let early = copies.claim(&key).expect("a claim");
            copies.invalidate(invalidation);
            let late = is_read_again.then(|| copies.claim(&key).expect("a claim"));
            copies.store(&key, early, b"old");
            assert_eq!(copies.get(&key), None);
            if let Some(late) = late {
                copies.store(&key, late, b"new");
                assert_eq!(copies.get(&key).as_deref(), Some(&b"new"[..]));
            }
        }
    }

    #[test]
    fn copies_stay_within_the_limit_and_a_used_one_stays() {
        let (mut copies, hot) = (Copies::new(64 << 10), key("a", 0));
        keep(&mut copies, &hot, b"hot");
        for number in 1..=1000 {
            keep(&mut copies, &key("a", number), &[0; 1000]);
            assert!(copies.get(&hot).is_some() && copies.bytes() <= 64 << 10);
        }
        keep(&mut copies, &key("a", 1), &[0; 5000]);
        assert_eq!([1, 2, 1000].map(|number| copies.get(&key("a", number)).is_some()), [false, false, true]);
        assert!(copies.take_hits() == [(QueryDigest::of("a"), 1001)] && copies.take_hits().is_empty());
    }
}
