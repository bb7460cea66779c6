use std::collections::HashMap;

use proptest::prelude::*;

use super::*;
use crate::random::Random;
use crate::{
    Compaction, DigestLimits, Encoding, EvictionPolicy, EvictionScope, Expiry, Fill, FillValue, StoreConfig, UnixMillis,
};

const SLOTS: usize = 64;
const LOADED_AT: UnixMillis = 1_700_000_000_000;
/// No entry counts as hot by then.
const LATER: UnixMillis = LOADED_AT + 5_000;

/// With this many rows, the small groups get their dictionary. Four times as many get their own.
const ROWS: usize = 5_000;

type Schema = fn(usize) -> Vec<u8>;

fn order(id: usize) -> Vec<u8> {
    let number = Random::new(id as u64).next();
    let status = ["paid", "shipped", "cancelled"][id % 3];
    format!(
        r#"{{"id":{id},"customer_id":{},"status":"{status}","currency":"EUR","total_cents":{},"coupon_code":null,"shipping_method":"standard","billing_country":"DE","is_gift":false,"created_at":"2026-03-{:02}T10:00:00+00:00","updated_at":null}}"#,
        number % 9_000,
        (number >> 20) % 50_000,
        1 + id % 28
    )
    .into_bytes()
}

fn reading(id: usize) -> Vec<u8> {
    let number = Random::new(id as u64).next();
    format!(
        "<reading sensor='{id}' unit='kelvin' building='north wing'><value>{}</value><quality>verified by the operator</quality>\
         <calibration method='two points' laboratory='external'/><firmware branch='stable'>4.{}</firmware></reading>",
        number % 400,
        id % 9
    )
    .into_bytes()
}

fn noise(id: usize) -> Vec<u8> {
    let mut random = Random::new(id as u64 * 7919);
    (0..32).flat_map(|_| random.next().to_le_bytes()).collect()
}

/// A store with its compressor, as on a node whose memory is short.
struct Node {
    store: Store,
    compressor: Compressor,
}

impl Node {
    fn new() -> Node {
        let store = Store::new(StoreConfig { shards: 2, ..StoreConfig::default() });
        store.set_compressing(true);
        Node { store, compressor: Compressor::default() }
    }

    fn with_key<R>(&self, id: usize, work: impl FnOnce(&mut crate::Keyspace<'_>, &Key<'_>) -> R) -> R {
        let (name, slot) = (format!("row:{id}"), (id % SLOTS) as u16);
        work(&mut self.store.lock(slot, LOADED_AT), &self.store.key(0, slot, name.as_bytes()))
    }

    fn load(&self, id: usize, group: u16, value: &[u8]) {
        self.load_with(id, Fill { group, filled_at: LOADED_AT, ..Fill::default() }, value);
    }

    fn load_with(&self, id: usize, fill: Fill, value: &[u8]) {
        self.with_key(id, |keyspace, key| {
            let fence = keyspace.begin_load(key);
            keyspace.fill(key, Some(FillValue::String(value)), fill, &fence);
        });
    }

    fn load_all(&self, ids: std::ops::Range<usize>, group: u16, schema: Schema) {
        for id in ids {
            self.load(id, group, &schema(id));
        }
    }

    fn get(&self, id: usize) -> Option<Vec<u8>> {
        self.with_key(id, |keyspace, key| keyspace.read_string(key).unwrap().map(|string| string.to_vec()))
    }

    fn is_compressed(&self, id: usize) -> bool {
        self.with_key(id, |keyspace, key| keyspace.shard(key).find(key).is_some_and(|it| it.compressed().is_some()))
    }

    /// Returns true at the end of a pass.
    fn step(&mut self, now: UnixMillis) -> bool {
        let Some(all) = self.compressor.step(&self.store, now).end_of_pass else { return false };
        for samples in all {
            self.compressor.adopt(&self.store, samples.train());
        }
        true
    }

    /// Walks until the node would rest.
    fn settle_at(&mut self, now: UnixMillis) {
        for _ in 0..20 {
            while !self.step(now) {}
            if !self.compressor.is_promising(&self.store) {
                return self.assert_counts_are_right();
            }
        }
        panic!("the walk does not come to rest");
    }

    fn settle(&mut self) {
        self.settle_at(LATER);
    }

    fn loaded_bytes(&self) -> usize {
        self.store.locked_shards().map(|shard| shard.bytes(EvictionScope::Loaded)).sum()
    }

    fn assert_counts_are_right(&self) {
        let (mut loaded, mut compressed) = (0, 0);
        for shard in self.store.locked_shards() {
            let Some(database) = shard.database(0) else { continue };
            for slot in 0..database.slots() {
                let entries = || database.table(slot).iter();
                let bytes: isize = entries().map(|entry| crate::eviction::Evictable::of(entry).loaded_bytes).sum();
                assert_eq!(database.bytes(slot, EvictionScope::Loaded), bytes);
                assert!(entries().all(|entry| entry.is_filled() || entry.compressed().is_none()));
                loaded += bytes as usize;
                compressed += entries().filter(|entry| entry.compressed().is_some()).count();
            }
        }
        assert_eq!((self.loaded_bytes(), self.store.compression_stats().entries), (loaded, compressed));
    }
}

fn compressed_node() -> Node {
    let mut node = Node::new();
    node.load_all(0..ROWS, 1, order);
    node.settle();
    node
}

#[test]
fn json_rows_get_a_code_that_stores_no_names() {
    let node = compressed_node();
    let stored = |id| node.with_key(id, |it, key| Some(it.shard(key).find(key)?.compressed()?.bytes.len()));
    let longest = (0..ROWS).map(|id| stored(id).expect("the row is compressed")).max();
    assert!(longest <= Some(32), "{longest:?} of {} bytes", order(0).len());
}

#[test]
fn rows_take_less_than_half_and_read_the_same() {
    let mut node = Node::new();
    node.load_all(0..ROWS, 1, order);
    let digest = |node: &Node| node.store.lock(3, LOADED_AT).digest_slot(3, LOADED_AT, DigestLimits::NONE);
    let (plain_bytes, plain_digest) = (node.loaded_bytes(), digest(&node));
    node.settle();
    assert!(node.loaded_bytes() < plain_bytes / 2, "{} of {plain_bytes}", node.loaded_bytes());
    assert_eq!(node.store.compression_stats().entries, ROWS);
    assert_eq!(digest(&node), plain_digest);
    assert!((0..ROWS).all(|id| node.get(id) == Some(order(id))));
    node.with_key(7, |keyspace, key| {
        let value = keyspace.peek(key).unwrap().value();
        assert_eq!((value.size(), value.encoding()), (order(7).len(), Encoding::Raw));
    });
}

#[test]
fn new_rows_are_compressed_only_while_memory_is_short() {
    let node = compressed_node();
    node.load(ROWS, 1, &order(ROWS));
    node.store.set_compressing(false);
    node.load(ROWS + 1, 1, &order(ROWS + 1));
    assert_eq!([ROWS, ROWS + 1].map(|id| node.is_compressed(id)), [true, false]);
}

#[test]
fn clients_keys_stay_plain() {
    let mut node = compressed_node();
    node.with_key(0, |keyspace, key| keyspace.set_string(key, &order(0), Expiry::None));
    node.with_key(1, |keyspace, key| keyspace.update_string(key, false, |string| string.append(b"!")).unwrap());
    node.with_key(2, |keyspace, key| keyspace.take(key).map(|entry| keyspace.put(key, entry)));
    node.with_key(3, |keyspace, key| keyspace.copy_of(key).map(|entry| keyspace.put(key, entry)));
    node.settle();
    assert_eq!([0, 1, 2, 3, 4].map(|id| node.is_compressed(id)), [false, false, false, false, true]);
}

#[test]
fn a_hot_entry_becomes_plain_with_any_policy_but_scanned_ones_do_not() {
    for policy in EvictionPolicy::ALL {
        let node = compressed_node();
        node.store.settings().set_policy(policy);
        for id in (0..5).flat_map(|_| 1..ROWS) {
            node.get(id);
            node.get(0);
        }
        assert!(!node.is_compressed(0), "{policy}");
        assert!(node.store.compression_stats().entries > ROWS - 10, "{policy}");
    }
}

#[test]
fn a_hot_entry_stays_plain_until_it_has_cooled() {
    let mut node = Node::new();
    node.load_all(0..ROWS, 1, order);
    let key = node.store.key(0, 0, b"row:0");
    node.store.lock(0, LATER).read(&key);
    node.settle();
    assert_eq!([0, 1].map(|id| node.is_compressed(id)), [false, true]);
    node.settle_at(LATER + 5_000);
    assert!(node.is_compressed(0));
}

#[test]
fn most_entries_are_compressed_even_if_all_are_hot() {
    let mut node = Node::new();
    node.load_all(0..ROWS, 1, order);
    node.settle_at(LOADED_AT);
    for id in (0..ROWS).flat_map(|id| [id; 8]) {
        node.get(id);
    }
    assert!(node.store.compression_stats().entries > ROWS * 9 / 10, "{:?}", node.store.compression_stats());
}

#[test]
fn a_group_that_gains_little_is_left_alone() {
    let mut node = Node::new();
    node.load_all(0..4 * ROWS, 1, noise);
    node.load_all(4 * ROWS..5 * ROWS, 2, order);
    node.settle();
    let stats = node.store.compression_stats();
    assert_eq!((stats.entries, stats.dictionaries), (ROWS, 1));
    assert!(node.store.compression.encoder_of(1).is_none());
}

#[test]
fn the_dictionary_follows_a_changed_schema() {
    let mut fresh = Node::new();
    fresh.load_all(0..ROWS, 1, reading);
    fresh.settle();
    let mut node = compressed_node();
    node.load_all(100..ROWS, 1, reading);
    node.settle();
    assert!(node.loaded_bytes() < fresh.loaded_bytes() * 11 / 10, "{} {}", node.loaded_bytes(), fresh.loaded_bytes());
    assert_eq!(node.store.compression_stats().dictionaries, 1, "the old rows have left their dictionary");
    assert!((0..ROWS).all(|id| node.get(id) == Some(if id < 100 { order(id) } else { reading(id) })));
}

#[test]
fn thousands_of_small_groups_share_a_dictionary_and_a_large_one_has_its_own() {
    let mut node = Node::new();
    for id in 0..ROWS {
        node.load(id, 1 + id as u16 / 2, &reading(id));
    }
    node.load_all(ROWS..5 * ROWS, 0, order);
    node.settle();
    let stats = node.store.compression_stats();
    assert_eq!((stats.entries, stats.dictionaries), (5 * ROWS, 2));
    assert!((50_000..150_000).contains(&(stats.dictionary_bytes / 2)), "{stats:?}");
}

#[test]
fn the_walk_rests_at_any_size_of_the_groups() {
    let mut node = Node::new();
    node.load_all(0..ROWS, 1, order);
    while !node.step(LATER) {}
    for id in 0..ROWS {
        node.with_key(id, |keyspace, key| keyspace.discard(key));
        if id % 1_000 == 999 {
            node.settle();
        }
    }
}

#[test]
fn a_dictionary_is_freed_with_its_last_entry() {
    let mut node = compressed_node();
    node.compressor.reset(&node.store);
    assert_eq!((node.store.compression_stats().dictionaries, node.get(5)), (1, Some(order(5))));
    drop(node.store.flush(None));
    assert_eq!(node.store.compression_stats(), CompressionStats::default());
}

#[test]
fn a_refresh_is_reported_once_whatever_the_form_of_the_entry() {
    let node = compressed_node();
    let fill = Fill { group: 1, filled_at: LOADED_AT, refresh_at: Some(LOADED_AT), ..Fill::default() };
    node.load_with(0, fill, &order(0));
    assert!(node.is_compressed(0));
    let is_due = |_| node.with_key(0, |keyspace, key| keyspace.read(key).is_some() && keyspace.refresh_due());
    assert_eq!((0..10).filter(|read| is_due(*read)).count(), 1);
    assert!(!node.is_compressed(0));
}

/// The keys that the operations of the property test use.
const USED: usize = 12;

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, rng_seed: prop::test_runner::RngSeed::Fixed(92), ..Default::default() })]

    #[test]
    fn every_value_reads_back_unchanged(steps in prop::collection::vec((0..24u8, 0..USED, 0..700usize), 100..300)) {
        // `other` takes over the slots at times, as a replica does, and has its own dictionaries.
        let (mut node, mut other) = (compressed_node(), Node::new());
        other.load_all(0..ROWS, 1, reading);
        other.settle();
        let mut model: HashMap<usize, Vec<u8>> = (0..ROWS).map(|id| (id, order(id))).collect();
        let mut schema: Schema = order;
        for (operation, id, size) in steps {
            match operation {
                0..=4 => {
                    // Up to 160 KB, which is too long to be compressed.
                    let rows = if operation == 0 { size } else { size % 6 };
                    let value: Vec<u8> = (0..=rows).flat_map(schema).skip(size % 250).collect();
                    node.load(id, 1, &value);
                    model.insert(id, value);
                }
                5..=10 => {
                    for _ in 0..size % 6 {
                        prop_assert_eq!(node.get(id), model.get(&id).cloned());
                    }
                }
                11 => {
                    node.with_key(id, |keyspace, key| keyspace.update_string(key, true, |it| it.append(b"!")).unwrap());
                    model.entry(id).or_default().push(b'!');
                }
                12 => drop(node.with_key(id, |it, key| it.set_deadline(key, (size % 2 == 0).then_some(2 * LATER)))),
                13 => {
                    let take = |it: &mut crate::Keyspace<'_>, key: &Key<'_>| if size % 2 == 0 { it.take(key) } else { it.copy_of(key) };
                    if let Some(entry) = node.with_key(id, take) {
                        node.with_key(size % USED, |keyspace, key| keyspace.put(key, entry));
                        let value = if size % 2 == 0 { model.remove(&id) } else { model.get(&id).cloned() };
                        model.insert(size % USED, value.unwrap());
                    }
                }
                14..=17 => drop(node.step(LATER)),
                18 => node.store.set_compressing(size % 3 > 0),
                19 => {
                    let mut random = Random::new(size as u64);
                    node.store.evict_step_with(EvictionScope::Loaded, LATER, 8, &mut || random.next(), &mut Forget(&mut model));
                }
                20 => {
                    let mut compaction = Compaction::new(usize::MAX);
                    while size < 100 && node.store.compact_step(&mut compaction, 1_000).more {}
                }
                21 if size < 150 => {
                    schema = [order, reading, noise][size % 3];
                    node.load_all(USED..ROWS, 1, schema);
                    model.extend((USED..ROWS).map(|id| (id, schema(id))));
                    node.settle();
                }
                22 if size < 150 => {
                    for id in 0..ROWS {
                        let mut encoded = Vec::new();
                        let exists = node.with_key(id, |keyspace, key| keyspace.encode(key, &mut encoded));
                        other.with_key(id, |it, key| if exists { it.install(key, &encoded).unwrap() } else { it.uninstall(key) });
                    }
                    std::mem::swap(&mut node, &mut other);
                }
                _ => prop_assert_eq!(node.get(USED + size), model.get(&(USED + size)).cloned()),
            }
        }
        node.assert_counts_are_right();
        for id in 0..ROWS {
            prop_assert_eq!(node.get(id), model.get(&id).cloned());
        }
    }
}

/// Removes evicted keys from a model.
struct Forget<'m>(&'m mut HashMap<usize, Vec<u8>>);

impl crate::EvictionObserver for Forget<'_> {
    fn may_evict(&self, _slot: u16) -> bool {
        true
    }

    fn evicted(&mut self, _slot: u16, _db: u16, key: &[u8]) {
        self.0.remove(&str::from_utf8(&key[b"row:".len()..]).unwrap().parse().unwrap());
    }
}
