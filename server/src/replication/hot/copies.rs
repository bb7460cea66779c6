//! The cache for replies to requests for other nodes' keys. A reply is used again for as long as
//! its key lease ([`super`]) lasts.

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_resp::{Args, Protocol};
use parking_lot::RwLock;
use smallvec::SmallVec;

use super::{MAX_BYTES, MAX_COPIES_OF_KEY, MAX_KEYS, MAX_REPLY};
use crate::base::budget;
use crate::replication::copy_lease::{CopyLease, LONGEST};

/// The number of revocation times that are remembered. Each key has an index that follows from its
/// hash. Keys with the same index share one time, the latest.
const REVOCATION_TIMES: usize = 1024;

/// A request that a cached reply may answer.
#[derive(Clone, Copy)]
pub struct Wanted<'w> {
    pub db: u16,
    pub key: &'w [u8],
    pub args: Args<'w>,
    pub protocol: Protocol,
}

/// The result of looking for a cached reply.
#[derive(Debug, PartialEq, Eq)]
pub enum Found {
    Reply(Bytes),
    /// The cached reply's lease has ended. The reply has answered this many requests since the last
    /// report to the owner.
    Ended {
        served: u32,
    },
    Nothing,
}

/// The age of the oldest cached reply for a key is between `came` and `asked`, because the owner
/// made the reply after it was requested and before it arrived.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopiesAge {
    /// The time since the reply was requested.
    pub asked: Duration,
    /// The time since the reply arrived.
    pub came: Duration,
}

/// The cached replies.
pub struct CachedReplies {
    hasher: forebay_platform::RandomState,
    /// The number of keys with cached replies. While it is 0, no request needs the lock.
    keys: AtomicUsize,
    /// One lock for lookups, inserts and revocations. So a reply that is found has not been revoked
    /// yet.
    cache: RwLock<Cache>,
    /// Requests answered from the cache, except those that a [`CachedReply::served`] still counts.
    served: AtomicU64,
}

struct Cache {
    by_key: HashMap<u64, SmallVec<[CachedReply; 1]>>,
    bytes: usize,
    /// The time of the latest revocation for each index. A lease is void if its request was sent
    /// before that time, because the reply may be older than the change that caused the revocation.
    /// Keys that share an index sometimes lose a lease without need, which does no harm.
    voided: Box<[Option<Instant>]>,
}

struct CachedReply {
    db: u16,
    protocol: Protocol,
    args: Box<[Box<[u8]>]>,
    reply: Bytes,
    /// The times at which the reply was requested and at which it arrived.
    asked: Instant,
    came: Instant,
    end: Instant,
    /// Requests answered since the last report to the owner.
    served: AtomicU32,
}

impl Default for CachedReplies {
    fn default() -> Self {
        let cache = Cache { by_key: HashMap::new(), bytes: 0, voided: vec![None; REVOCATION_TIMES].into() };
        CachedReplies {
            hasher: forebay_platform::RandomState::default(),
            keys: AtomicUsize::new(0),
            cache: RwLock::new(cache),
            served: AtomicU64::new(0),
        }
    }
}

impl CachedReplies {
    /// Looks for a cached reply. A reply that is found is not outdated: at the moment of the
    /// lookup, no client has seen a newer value.
    #[inline]
    pub fn find(&self, wanted: &Wanted<'_>) -> Found {
        match self.keys.load(Relaxed) {
            0 => Found::Nothing,
            _ => self.find_at(wanted, Instant::now),
        }
    }

    pub(super) fn find_at(&self, wanted: &Wanted<'_>, now: impl Fn() -> Instant) -> Found {
        let cache = self.cache.read();
        let copies = cache.by_key.get(&self.hash(wanted.db, wanted.key)).map_or(&[][..], |copies| copies);
        let Some(copy) = copies.iter().find(|copy| copy.answers(wanted)) else { return Found::Nothing };
        // The clock is read under the lock. So if a reply is returned, there was a moment at which
        // its lease was neither revoked nor over.
        if now() >= copy.end {
            let served = copy.served.swap(0, Relaxed);
            self.served.fetch_add(u64::from(served), Relaxed);
            return Found::Ended { served };
        }
        copy.served.fetch_add(1, Relaxed);
        Found::Reply(copy.reply.clone())
    }

    /// The greatest age of the cached replies that would be used for a key now. `None` if there are
    /// none.
    pub fn age_of(&self, db: u16, key: &[u8]) -> Option<CopiesAge> {
        self.age_at(db, key, Instant::now)
    }

    fn age_at(&self, db: u16, key: &[u8], now: impl Fn() -> Instant) -> Option<CopiesAge> {
        if self.keys.load(Relaxed) == 0 {
            return None;
        }
        let cache = self.cache.read();
        let now = now();
        let copies = cache.by_key.get(&self.hash(db, key))?.iter().filter(|copy| copy.end > now);
        let ages = copies.map(|copy| CopiesAge { asked: now - copy.asked, came: now - copy.came });
        ages.reduce(|one, other| CopiesAge { asked: one.asked.max(other.asked), came: one.came.max(other.came) })
    }

    /// Caches a reply, unless its lease is void or over, the reply is longer than [`MAX_REPLY`], or
    /// there is no room for it.
    pub fn keep(&self, wanted: &Wanted<'_>, reply: &[u8], grant: CopyLease) {
        self.keep_at(wanted, reply, grant, Instant::now());
    }

    pub(super) fn keep_at(&self, wanted: &Wanted<'_>, reply: &[u8], grant: CopyLease, now: Instant) {
        let (hash, end) = (self.hash(wanted.db, wanted.key), grant.end());
        if end <= now || reply.len() > MAX_REPLY {
            return;
        }
        let mut cache = self.cache.write();
        if cache.is_void(hash, &grant) {
            return;
        }
        let _served = self.drop_from(&mut cache, hash, |copy| copy.answers(wanted) || copy.end <= now);
        let most_bytes = budget::HOT_REPLIES.up_to(MAX_BYTES);
        if cache.by_key.len() >= MAX_KEYS || cache.bytes >= most_bytes {
            self.drop_ended(&mut cache, now);
        }
        let has_room = cache.by_key.len() < MAX_KEYS && cache.bytes < most_bytes;
        if has_room && cache.by_key.get(&hash).is_none_or(|copies| copies.len() < MAX_COPIES_OF_KEY) {
            let copy = CachedReply::new(wanted, reply, (grant.sent, now, end));
            cache.bytes += copy.bytes();
            cache.by_key.entry(hash).or_default().push(copy);
        }
        self.keys.store(cache.by_key.len(), Relaxed);
    }

    /// Drops the cached replies for a key whose leases the owner revokes. Returns the number of
    /// requests that they have answered since the last report.
    pub fn drop_lease(&self, db: u16, key: &[u8]) -> u32 {
        self.drop_lease_at(db, key, Instant::now)
    }

    pub(super) fn drop_lease_at(&self, db: u16, key: &[u8], now: impl Fn() -> Instant) -> u32 {
        let hash = self.hash(db, key);
        let mut cache = self.cache.write();
        cache.voided[index_of(hash)] = Some(now());
        let served = self.drop_from(&mut cache, hash, |_| true);
        self.keys.store(cache.by_key.len(), Relaxed);
        served
    }

    /// Drops replies whose leases ended at least [`LONGEST`] ago and were not renewed. A reply
    /// stays until then, because the same request may come again. The node then forwards that
    /// request, and reports to the owner how many requests the cached reply has answered.
    pub(crate) fn clear_up(&self, now: Instant) {
        if self.keys.load(Relaxed) != 0 {
            let mut cache = self.cache.write();
            if let Some(before) = now.checked_sub(LONGEST) {
                self.drop_ended(&mut cache, before);
            }
            self.keys.store(cache.by_key.len(), Relaxed);
        }
    }

    fn drop_ended(&self, cache: &mut Cache, now: Instant) {
        let hashes: Vec<u64> = cache.by_key.keys().copied().collect();
        for hash in hashes {
            let _served = self.drop_from(cache, hash, |copy| copy.end <= now);
        }
    }

    /// Drops some replies for a key, and returns the number of requests that they have answered
    /// since the last report.
    fn drop_from(&self, cache: &mut Cache, hash: u64, is_dropped: impl Fn(&CachedReply) -> bool) -> u32 {
        let Some(copies) = cache.by_key.get_mut(&hash) else { return 0 };
        let (mut freed, mut served) = (0, 0u32);
        copies.retain(|copy| {
            let goes = is_dropped(copy);
            if goes {
                freed += copy.bytes();
                served = served.saturating_add(*copy.served.get_mut());
            }
            !goes
        });
        if copies.is_empty() {
            cache.by_key.remove(&hash);
        }
        cache.bytes -= freed;
        self.served.fetch_add(u64::from(served), Relaxed);
        served
    }

    fn hash(&self, db: u16, key: &[u8]) -> u64 {
        self.hasher.hash_one((db, key))
    }

    /// The number of keys with cached replies.
    pub fn keys(&self) -> u64 {
        self.keys.load(Relaxed) as u64
    }

    /// Requests answered from the cache since the start.
    pub fn served(&self) -> u64 {
        let cache = self.cache.read();
        let now = cache.by_key.values().flatten().map(|copy| u64::from(copy.served.load(Relaxed))).sum::<u64>();
        self.served.load(Relaxed) + now
    }
}

impl Cache {
    fn is_void(&self, hash: u64, grant: &CopyLease) -> bool {
        self.voided[index_of(hash)].is_some_and(|revoked_at| grant.sent <= revoked_at)
    }
}

fn index_of(hash: u64) -> usize {
    hash as usize % REVOCATION_TIMES
}

impl CachedReply {
    fn new(wanted: &Wanted<'_>, reply: &[u8], (asked, came, end): (Instant, Instant, Instant)) -> CachedReply {
        CachedReply {
            db: wanted.db,
            protocol: wanted.protocol,
            args: wanted.args.iter().map(Box::from).collect(),
            // A copy, because a part of the received message would keep the whole message in
            // memory.
            reply: Bytes::copy_from_slice(reply),
            asked,
            came,
            end,
            served: AtomicU32::new(0),
        }
    }

    fn answers(&self, wanted: &Wanted<'_>) -> bool {
        self.db == wanted.db
            && self.protocol == wanted.protocol
            && self.args.len() == wanted.args.len()
            && self.args.iter().zip(wanted.args.iter()).all(|(known, wanted)| **known == *wanted)
    }

    fn bytes(&self) -> usize {
        self.reply.len() + self.args.iter().map(|arg| arg.len()).sum::<usize>() + size_of::<CachedReply>()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn wanted<'w>(args: &'w [&'w [u8]]) -> Wanted<'w> {
        Wanted { db: 0, key: args[1], args: Args::from(args), protocol: Protocol::Resp2 }
    }

    fn grant(sent: Instant) -> CopyLease {
        CopyLease { sent, lasts: Duration::from_millis(400) }
    }

    #[test]
    fn a_cached_reply_answers_the_same_request_until_its_lease_ends() {
        let (copies, sent) = (CachedReplies::default(), Instant::now());
        let get: [&[u8]; 2] = [b"GET", b"a"];
        copies.keep_at(&wanted(&get), b"$1\r\n1\r\n", grant(sent), sent);
        let found = |wanted: &Wanted<'_>, after| copies.find_at(wanted, || sent + Duration::from_millis(after));
        assert_eq!(found(&wanted(&get), 379), Found::Reply(Bytes::from_static(b"$1\r\n1\r\n")));
        assert_eq!(found(&Wanted { db: 1, ..wanted(&get) }, 0), Found::Nothing);
        assert_eq!(found(&Wanted { protocol: Protocol::Resp3, ..wanted(&get) }, 0), Found::Nothing);
        assert_eq!(found(&wanted(&[b"GET", b"b"]), 0), Found::Nothing);
        assert_eq!(found(&wanted(&[b"STRLEN", b"a"]), 0), Found::Nothing);
        assert_eq!(found(&wanted(&get), 380), Found::Ended { served: 1 });
        assert_eq!(found(&wanted(&get), 380), Found::Ended { served: 0 });
        assert_eq!(copies.served(), 1);
        copies.clear_up(sent + Duration::from_millis(380) + LONGEST);
        assert_eq!((copies.keys(), copies.cache.read().bytes), (0, 0));
    }

    #[test]
    fn the_age_of_a_key_is_that_of_its_oldest_cached_reply() {
        let (copies, sent) = (CachedReplies::default(), Instant::now());
        let millis = Duration::from_millis;
        let requests: [[&[u8]; 2]; 2] = [[b"GET", b"a"], [b"STRLEN", b"a"]];
        for (args, at) in requests.iter().zip([0, 100]) {
            copies.keep_at(&wanted(args), b"", grant(sent + millis(at)), sent + millis(at + 5));
        }
        let age = |after| copies.age_at(0, b"a", || sent + millis(after));
        assert_eq!(age(200), Some(CopiesAge { asked: millis(200), came: millis(195) }));
        assert_eq!(age(400), Some(CopiesAge { asked: millis(300), came: millis(295) }));
        assert_eq!((age(480), copies.age_at(1, b"a", || sent)), (None, None));
    }

    #[test]
    fn a_reply_requested_before_a_revocation_is_not_cached_after_it() {
        let (copies, sent) = (CachedReplies::default(), Instant::now());
        let get: [&[u8]; 2] = [b"GET", b"a"];
        let revoked_at = sent + Duration::from_millis(1);
        copies.keep_at(&wanted(&get), b"old", grant(sent), sent);
        copies.drop_lease_at(0, b"a", || revoked_at);
        assert_eq!(copies.find_at(&wanted(&get), || revoked_at), Found::Nothing);
        copies.keep_at(&wanted(&get), b"old", grant(revoked_at), revoked_at);
        assert_eq!(copies.find_at(&wanted(&get), || revoked_at), Found::Nothing);
        let later = revoked_at + Duration::from_nanos(1);
        copies.keep_at(&wanted(&get), b"new", grant(later), later);
        assert_eq!(copies.find_at(&wanted(&get), || later), Found::Reply(Bytes::from_static(b"new")));
    }

    #[test]
    fn the_number_of_cached_replies_is_limited() {
        let (copies, now) = (CachedReplies::default(), Instant::now());
        let names: Vec<String> = (0..2 * MAX_KEYS).map(|number| number.to_string()).collect();
        for name in &names {
            copies.keep_at(&wanted(&[b"GET", name.as_bytes()]), &[b'x'; 100], grant(now), now);
        }
        assert_eq!(copies.keys(), MAX_KEYS as u64);
        let later = now + Duration::from_secs(1);
        for number in names.iter().take(2 * MAX_COPIES_OF_KEY) {
            copies.keep_at(&wanted(&[b"GETRANGE", b"a", b"0", number.as_bytes()]), b"", grant(later), later);
        }
        assert_eq!(
            (copies.keys(), copies.cache.read().by_key.values().map(SmallVec::len).sum()),
            (1, MAX_COPIES_OF_KEY)
        );
        for name in &names {
            copies.keep_at(&wanted(&[b"GET", name.as_bytes()]), &[b'x'; MAX_REPLY], grant(later), later);
        }
        assert!(copies.cache.read().bytes < MAX_BYTES + 2 * MAX_REPLY, "{}", copies.cache.read().bytes);
        let before = copies.keys();
        copies.keep_at(&wanted(&[b"GET", b"large"]), &[b'x'; MAX_REPLY + 1], grant(later), later);
        assert_eq!(copies.keys(), before);
    }
}
