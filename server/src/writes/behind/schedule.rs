//! Plans when each pending key is written to the database. A key is *pending* while it has
//! write-behind changes that the database does not have yet.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_cluster::state::SlotSet;
use forebay_store::Keyspace;

use super::state::MAX_KEYS;
use crate::base::budget;

/// A record of more bytes is written alone, so that it delays no other key.
const LARGE: u64 = 4 << 20;

/// After a batch was too slow, the batch size of its keys is divided by this number.
const SPLIT: usize = 8;

/// The key of a failed task is due this long after the other keys of its slot, so that they are
/// written even if it fails again.
const AFTER_HOLD: Duration = Duration::from_secs(1);

/// Slots whose delays end within this time share a [`Hold`].
const HOLD_SPREAD: Duration = Duration::from_millis(100);

/// The pending keys, each with the time at which it is due.
#[derive(Default)]
pub(crate) struct Schedule {
    by_key: HashMap<Bytes, Planned>,
    /// The keys that are not being written now, by due time and a unique number.
    by_time: BTreeMap<(Instant, u64), Bytes>,
    held_back: Vec<Hold>,
    bytes: u64,
    /// The configured limit of pending bytes.
    max_bytes: u64,
    /// The bytes of records that exceed `max_bytes` by themselves. They come from a journal, or
    /// from a node with a higher limit, and must not block all other writes.
    oversized_bytes: u64,
    last_number: u64,
    /// Since [`Self::hurry`], the keys that could not be written when they were due.
    postponed: Option<HashSet<Bytes>>,
}

/// Slots that this node has taken over. Their keys are not due before `until`, when the former
/// owner's last statement has surely ended.
struct Hold {
    slots: SlotSet,
    /// The end of the first slot's delay.
    first: Instant,
    until: Instant,
}

/// A key that is due.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Due {
    pub(crate) key: Bytes,
    pub(super) retries: KeyRetries,
}

/// The failures of a key that were due to a lock or a slow write, and not to an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyRetries {
    /// How often its row was locked, or its batch too slow.
    pub(crate) count: u32,
    /// How often it was too slow in a batch of its own.
    pub(super) too_slow_alone: u32,
    /// The most keys of a batch with this key.
    pub(crate) batch: usize,
}

impl KeyRetries {
    pub(crate) const NONE: KeyRetries = KeyRetries { count: 0, too_slow_alone: 0, batch: usize::MAX };

    pub(crate) fn locked(self) -> KeyRetries {
        KeyRetries { count: self.count.saturating_add(1), ..self }
    }

    /// After a batch of `keys` keys was too slow.
    pub(crate) fn too_slow(self, keys: usize) -> KeyRetries {
        let too_slow_alone = self.too_slow_alone.saturating_add(u32::from(keys == 1));
        KeyRetries { too_slow_alone, batch: (keys / SPLIT).max(1), ..self.locked() }
    }
}

/// The keys that a task has taken, for [`Schedule::take_back`].
pub(crate) struct Receipt {
    keys: Vec<Bytes>,
    /// A key that was planned under a higher number is no longer with that task.
    last_number: u64,
}

struct Planned {
    /// `None` while the key is being written.
    at: Option<(Instant, u64)>,
    /// The number under which the key was planned when it was last taken.
    taken: u64,
    since: Instant,
    bytes: u64,
    retries: KeyRetries,
}

impl Schedule {
    pub(super) fn new(max_bytes: u64) -> Schedule {
        Schedule { max_bytes, ..Schedule::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.by_key.keys()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes of a pending key.
    pub(super) fn bytes_of(&self, key: &[u8]) -> u64 {
        self.by_key.get(key).map_or(0, |planned| planned.bytes)
    }

    /// The time that the oldest pending key has waited.
    pub(super) fn oldest(&self) -> Duration {
        self.by_key.values().map(|planned| planned.since.elapsed()).max().unwrap_or_default()
    }

    /// Checks that the key's record may have `bytes` bytes. A record may always shrink. It may grow
    /// until twice the limit is pending, and a further key must fit within the limit.
    ///
    /// # Errors
    /// The reason, as a part of a sentence.
    pub(crate) fn check_room(&self, key: &[u8], bytes: u64, is_memory_short: bool) -> Result<(), String> {
        /// The approximate memory of a pending key besides its value, in the store and the journal.
        const BYTES_OF_KEY: usize = 256;
        let budget =
            if is_memory_short { budget::PENDING_WRITES.reduced() } else { budget::PENDING_WRITES }.up_to(usize::MAX);
        let (max_bytes, max_keys) = (self.max_bytes.min(budget as u64), MAX_KEYS.min(budget.div_ceil(BYTES_OF_KEY)));
        let before = self.by_key.get(key).map(|planned| planned.bytes);
        let total = self.bytes - self.oversized_bytes + bytes;
        let fits = match before {
            Some(before) => bytes <= before || total.saturating_sub(before) <= max_bytes.saturating_mul(2),
            None => total <= max_bytes && self.len() < max_keys,
        };
        if bytes > max_bytes && before.is_none_or(|before| bytes > before) {
            let setting = if max_bytes < self.max_bytes { "--maxmemory" } else { "--write-behind-max" };
            Err(format!("it has {bytes} bytes, and {setting} allows {max_bytes}"))
        } else if fits {
            Ok(())
        } else {
            Err(format!("{} keys with {} bytes wait for the origin already", self.len(), self.bytes))
        }
    }

    /// True if this many bytes are more than all pending writes may have.
    pub(crate) fn is_oversized(&self, bytes: u64) -> bool {
        bytes > self.max_bytes
    }

    fn oversized(&self, bytes: u64) -> u64 {
        if self.is_oversized(bytes) { bytes } else { 0 }
    }

    /// Adds a pending key with this many bytes. A key that is already planned keeps its time.
    pub(crate) fn add(&mut self, key: Bytes, bytes: u64, at: Instant) {
        let number = self.next_number();
        let before = match self.by_key.get_mut(&key) {
            Some(planned) => std::mem::replace(&mut planned.bytes, bytes),
            None => {
                let at = (at, number);
                self.by_time.insert(at, key.clone());
                self.by_key.insert(
                    key,
                    Planned { at: Some(at), taken: 0, since: Instant::now(), bytes, retries: KeyRetries::NONE },
                );
                0
            }
        };
        self.count(before, bytes);
    }

    /// Updates the sums after the bytes of a key have changed.
    fn count(&mut self, before: u64, after: u64) {
        self.bytes = self.bytes + after - before;
        self.oversized_bytes = self.oversized_bytes + self.oversized(after) - self.oversized(before);
    }

    /// Delays all keys of the slot until `until`, even if they are planned for an earlier time. The
    /// delay also applies to keys that are added later. If this node has owned the slot at an
    /// earlier time, keys from then may still be planned, and are delayed, too. [`Self::hurry`]
    /// does not shorten the delay.
    pub(crate) fn hold_back(&mut self, slot: u16, until: Instant) {
        match self.held_back.last_mut().filter(|hold| (hold.first..hold.first + HOLD_SPREAD).contains(&until)) {
            Some(hold) => {
                hold.slots.insert(slot);
                hold.until = hold.until.max(until);
            }
            None => self.held_back.push(Hold { slots: SlotSet::from_iter([slot]), first: until, until }),
        }
    }

    /// Forgets the delays of [`Self::hold_back`] that are over.
    pub(crate) fn end_holds(&mut self, now: Instant) {
        self.held_back.retain(|hold| hold.until > now);
    }

    /// Takes up to `most` keys that are due, in order. The caller passes each of them to
    /// [`Self::done`], [`Self::again`] or [`Self::postpone`].
    pub(crate) fn take_due(&mut self, now: Instant, most: usize) -> Vec<Due> {
        self.end_holds(now);
        let mut due = Vec::new();
        while due.len() < most {
            let Some(first) = self.by_time.first_entry().filter(|first| first.key().0 <= now) else { break };
            let ((_, number), key) = first.remove_entry();
            let Some(planned) = self.by_key.get_mut(&key) else { continue };
            (planned.at, planned.taken) = (None, number);
            let batch = if planned.bytes > LARGE { 1 } else { planned.retries.batch };
            let retries = KeyRetries { batch, ..planned.retries };
            match self.held_until(&key, now) {
                Some(until) => self.postpone(Due { key, retries }, until),
                None => due.push(Due { key, retries }),
            }
        }
        due
    }

    /// The end of the delay of the key's slot ([`Self::hold_back`]), unless it is over.
    pub(crate) fn held_until(&self, key: &[u8], now: Instant) -> Option<Instant> {
        if self.held_back.is_empty() {
            return None;
        }
        let slot = forebay_cluster::slot_of(key);
        self.held_back.iter().filter(|hold| hold.until > now && hold.slots.contains(slot)).map(|hold| hold.until).max()
    }

    /// The earliest time for which a key is planned. If the key's slot is held back,
    /// [`Self::take_due`] plans the key again at that time.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.by_time.first_key_value().map(|((at, _), _)| *at)
    }

    /// Removes a key that has no pending changes any more. The caller checks this and calls `done`
    /// under the same lock of the key's shard. Otherwise, a new write of the key could be planned
    /// in between, and would be removed here.
    pub(crate) fn done(&mut self, _locked: &mut Keyspace<'_>, key: &[u8]) {
        if let Some(planned) = self.by_key.remove(key) {
            self.count(planned.bytes, 0);
            planned.at.map(|at| self.by_time.remove(&at));
            budget::shrink(&mut self.by_key);
        }
    }

    /// Plans a key from [`Self::take_due`] again, because it has new changes.
    pub(crate) fn again(&mut self, key: Bytes, at: Instant) {
        let at = if self.is_hurried() { Instant::now() } else { at };
        self.plan(Due { key, retries: KeyRetries::NONE }, at);
    }

    /// Plans a key from [`Self::take_due`] again, because it could not be written.
    pub(crate) fn postpone(&mut self, due: Due, at: Instant) {
        if let Some(postponed) = &mut self.postponed {
            postponed.insert(due.key.clone());
        }
        self.plan(due, at);
    }

    /// A receipt for keys from [`Self::take_due`].
    pub(crate) fn receipt<'k>(&self, keys: impl Iterator<Item = &'k Bytes>) -> Receipt {
        Receipt { keys: keys.cloned().collect(), last_number: self.last_number }
    }

    /// Plans the keys again that a failed task has not returned, and holds their slots back. Their
    /// batches shrink, until a key that causes the failure is alone.
    pub(crate) fn take_back(&mut self, Receipt { keys, last_number }: Receipt, until: Instant) {
        let batch = (keys.len() / SPLIT).max(1);
        for key in keys {
            let is_lost = |planned: &&Planned| planned.at.is_none() && planned.taken <= last_number;
            let Some(planned) = self.by_key.get(&key).filter(is_lost) else { continue };
            let retries = KeyRetries { batch: batch.min(planned.retries.batch), ..planned.retries.locked() };
            self.hold_back(forebay_cluster::slot_of(&key), until);
            self.postpone(Due { key, retries }, until + AFTER_HOLD);
        }
    }

    fn plan(&mut self, Due { key, retries }: Due, at: Instant) {
        let number = self.next_number();
        if let Some(planned) = self.by_key.get_mut(&key).filter(|planned| planned.at.is_none()) {
            (planned.at, planned.retries) = (Some((at, number)), retries);
            self.by_time.insert((at, number), key);
        }
    }

    pub(crate) fn is_hurried(&self) -> bool {
        self.postponed.is_some()
    }

    /// True if each key that is left has had its chance since [`Self::hurry`].
    pub(crate) fn has_tried_all(&self) -> bool {
        self.postponed.as_ref().is_some_and(|postponed| self.by_key.keys().all(|key| postponed.contains(key)))
    }

    /// Makes all keys due now, for a shutdown. Keys that [`Self::hold_back`] delays stay delayed.
    pub(crate) fn hurry(&mut self) {
        self.postponed = Some(HashSet::new());
        let now = Instant::now();
        for ((_, number), key) in std::mem::take(&mut self.by_time) {
            if let Some(planned) = self.by_key.get_mut(&key) {
                planned.at = Some((now, number));
            }
            self.by_time.insert((now, number), key);
        }
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

#[cfg(test)]
mod tests {
    use forebay_store::{Store, StoreConfig};
    use proptest::prelude::*;

    use super::*;

    fn keys(due: Vec<Due>) -> Vec<Bytes> {
        due.into_iter().map(|due| due.key).collect()
    }

    #[test]
    fn a_write_must_fit_unless_it_shrinks_a_record() {
        let mut schedule = Schedule::new(100);
        let fits = |schedule: &Schedule, key: &str, bytes| schedule.check_room(key.as_bytes(), bytes, false).is_ok();
        assert!(fits(&schedule, "a", 100) && !fits(&schedule, "a", 101));
        schedule.add("from a journal".into(), 500, Instant::now());
        schedule.add("a".into(), 60, Instant::now());
        assert!(fits(&schedule, "b", 40) && !fits(&schedule, "b", 41), "the oversized record does not count");
        assert!(fits(&schedule, "from a journal", 499) && !fits(&schedule, "from a journal", 501));
        assert!(fits(&schedule, "a", 100) && !fits(&schedule, "a", 101));
        schedule.add("b".into(), 90, Instant::now());
        schedule.add("c".into(), 90, Instant::now());
        assert!(fits(&schedule, "a", 60) && !fits(&schedule, "a", 61), "more than twice the limit is pending");
    }

    /// The former owner's last statement may still be under way to the database. A new write of the
    /// same key must come after it.
    #[test]
    fn keys_of_a_slot_that_was_taken_over_are_held_back() {
        let (begin, mut schedule) = (Instant::now(), Schedule::default());
        let at = |millis| begin + Duration::from_millis(millis);
        let key = |name: &'static str| Bytes::from_static(name.as_bytes());
        schedule.add(key("{a}before"), 1, at(100));
        schedule.hold_back(forebay_cluster::slot_of(b"a"), at(1_000));
        schedule.add(key("{a}new"), 1, at(300));
        schedule.add(key("{b}"), 1, at(400));
        assert_eq!(keys(schedule.take_due(at(999), 9)), [key("{b}")]);
        assert_eq!(schedule.next(), Some(at(1_000)));
        schedule.hurry();
        assert!(schedule.take_due(at(999), 9).is_empty(), "held-back keys are not due, even after `hurry`");
        assert_eq!(keys(schedule.take_due(at(1_000), 9)), [key("{a}before"), key("{a}new")]);
        schedule.again(key("{a}new"), at(1_001));
        assert_eq!(keys(schedule.take_due(at(1_001), 9)), [key("{a}new")]);
    }

    #[test]
    fn slots_that_share_a_hold_wait_until_the_last_one_ends() {
        let (begin, mut schedule) = (Instant::now(), Schedule::default());
        let at = |millis| begin + Duration::from_millis(millis);
        for (name, millis) in [(b"a", 1_000), (b"b", 1_050), (b"c", 1_010), (b"d", 1_100), (b"d", 500)] {
            schedule.hold_back(forebay_cluster::slot_of(name), at(millis));
        }
        let ends = [b"a", b"b", b"c", b"d", b"e"].map(|name| schedule.held_until(name, begin));
        assert_eq!(ends, [Some(at(1_050)), Some(at(1_050)), Some(at(1_050)), Some(at(1_100)), None]);
    }

    proptest! {
        /// Every pending key is either planned once or being written, and none is lost.
        #[test]
        fn no_key_is_lost_or_written_twice_at_the_same_time(steps in prop::collection::vec((0_u8..5, 0_u8..6), 1..100)) {
            let begin = Instant::now();
            let (store, mut schedule) = (Store::new(StoreConfig::default()), Schedule::default());
            let mut pending = std::collections::BTreeMap::new();
            let mut written = std::collections::BTreeSet::new();
            for (time, (step, name)) in (0..).zip(steps) {
                let (key, at) = (Bytes::from(vec![name]), begin + Duration::from_millis(time));
                match step {
                    0..2 => {
                        schedule.add(key.clone(), u64::from(step) + 1, at);
                        pending.insert(key, u64::from(step) + 1);
                    }
                    2 => for key in keys(schedule.take_due(at, 2)) {
                        prop_assert!(pending.contains_key(&key) && written.insert(key), "the key is not pending, or is being written already");
                    },
                    3 => if let Some(key) = written.pop_first() {
                        schedule.done(&mut store.lock(forebay_cluster::slot_of(&key), 0), &key);
                        pending.remove(&key);
                    },
                    _ => if let Some(key) = written.pop_first() {
                        schedule.again(key, at);
                    },
                }
                prop_assert_eq!(schedule.len(), pending.len());
                prop_assert_eq!(schedule.bytes(), pending.values().sum::<u64>());
                prop_assert_eq!(schedule.by_time.len(), pending.len() - written.len());
            }
            let left = schedule.take_due(begin + Duration::from_secs(60), usize::MAX);
            prop_assert_eq!(left.len() + written.len(), pending.len());
        }
    }

    #[test]
    fn a_failed_task_returns_only_the_keys_that_it_still_has() {
        let (mut schedule, now) = (Schedule::new(100), Instant::now());
        let keys = [Bytes::from("lost"), Bytes::from("returned")];
        for key in &keys {
            schedule.add(key.clone(), 1, now);
        }
        assert_eq!(schedule.take_due(now, 9).len(), 2);
        let receipt = schedule.receipt(keys.iter());
        schedule.again(keys[1].clone(), now);
        assert_eq!(schedule.take_due(now, 9).len(), 1, "another task takes the returned key");

        let until = now + Duration::from_secs(3600);
        schedule.take_back(receipt, until);
        schedule.hurry();
        assert_eq!(schedule.take_due(Instant::now(), 9), [], "the failed task's statement may still run");
        let retries = KeyRetries { count: 1, too_slow_alone: 0, batch: 1 };
        assert_eq!(schedule.take_due(until, 9), [Due { key: keys[0].clone(), retries }]);
    }
}
