//! A replay of the append-only log keeps only the keys that it needs.

use forebay_cluster::state::{Position, SlotSet};
use forebay_store::UnixMillis;

use super::*;
use crate::base::changes::RenameKind;
use crate::replication::aof::replay::{LogReplay, RenameSources};
use crate::replication::aof::uses::LogUses;
use crate::replication::effect::{Effect, Record, Rename, SlotKey};

/// The replay runs a minute after the log was written.
const LATER: UnixMillis = START + 60_000;

#[derive(Default)]
struct Log(Vec<u8>);

impl Log {
    fn put(mut self, name: &[u8], expiry: Expiry) -> Log {
        let (store, slot, mut entry) = (Store::new(StoreConfig::default()), slot_of(name), Vec::new());
        let mut keyspace = store.lock(slot, START);
        keyspace.set_string(&store.key(0, slot, name), b"value", expiry);
        keyspace.encode(&store.key(0, slot, name), &mut entry);
        Record::Effect { slot, sequence: 1, effect: Effect::Put { db: 0, key: name, entry: &entry } }
            .write(&mut self.0);
        self
    }

    fn prolong(mut self, name: &[u8]) -> Log {
        let args = [b"pexpire", name, b"900000"].into_iter().collect();
        let effect = Effect::Run { db: 0, now: START, key_at: 1, size: 5, args };
        Record::Effect { slot: slot_of(name), sequence: 1, effect }.write(&mut self.0);
        self
    }

    fn rename(self, from: &[u8], to: &[u8]) -> Log {
        self.pass_on(from, to, RenameKind::Move)
    }

    fn pass_on(mut self, from: &[u8], to: &[u8], kind: RenameKind) -> Log {
        let [from, to] = [from, to].map(|name| SlotKey { slot: slot_of(name), db: 0, name });
        Record::Rename(Rename { from, to, kind, sequence: 1 }).write(&mut self.0);
        self
    }

    fn interrupt(mut self, name: &[u8]) -> Log {
        Record::ReplicaIncomplete { slot: slot_of(name) }.write(&mut self.0);
        self
    }

    /// Replays the slots of these keys. Returns the number of entries, expired ones included, and the slots
    /// of which the log lacks changes.
    fn replay(&self, node: &Node, wanted: &[&[u8]]) -> (usize, SlotSet) {
        let (slots, mut uses) = (wanted.iter().map(|name| slot_of(name)).collect(), LogUses::default());
        uses.add_frame(&node.store, &self.0);
        let mut replay = LogReplay {
            host: node,
            replication: None,
            slots: &slots,
            sources: &RenameSources { slots: uses.sources_of(&slots), store: node.store.scratch() },
            accepts: &|_, name| !name.starts_with(b"row:"),
            saved_at: START,
            now: LATER,
            uses: &uses,
            records: 0,
            positions: vec![Position { epoch: 1, sequence: 0 }; SLOT_COUNT.into()],
            interrupted: SlotSet::new(),
            changes: 0,
            differences: 0,
        };
        replay.apply_frame(&self.0).unwrap();
        assert_eq!(replay.differences, 0);
        (node.store.len(0), replay.interrupted)
    }
}

fn new_node() -> Arc<Node> {
    TestCluster::new(1, 1).nodes.remove(0)
}

fn has(node: &Node, name: &[u8]) -> bool {
    node.store.lock(slot_of(name), LATER).peek(&node.store.key(0, slot_of(name), name)).is_some()
}

#[test]
fn an_expired_key_is_dropped_unless_a_later_record_prolongs_it() {
    let (node, soon) = (new_node(), Expiry::At(START + 1000));
    let log = Log::default().put(b"page", soon).put(b"lock", soon).prolong(b"lock");
    let log = log.put(b"draft", soon).rename(b"draft", b"post").prolong(b"post");
    assert_eq!(log.replay(&node, &[b"page", b"lock", b"draft", b"post"]).0, 2);
    assert!(has(&node, b"lock") && has(&node, b"post"));
}

#[test]
fn a_value_is_followed_through_slots_that_are_not_restored() {
    let log = Log::default().put(b"{a}1", Expiry::None).put(b"{a}2", Expiry::None);
    let node = new_node();
    assert_eq!(log.rename(b"{a}1", b"{b}").rename(b"{b}", b"{c}").replay(&node, &[b"{c}"]), (1, SlotSet::new()));
    assert!(has(&node, b"{c}"));
}

#[test]
fn a_copy_keeps_its_source_whether_or_not_that_is_restored() {
    let log = Log::default().put(b"{a}", Expiry::None).pass_on(b"{a}", b"{b}", RenameKind::Copy);
    for wanted in [&[&b"{a}"[..], b"{b}"][..], &[b"{b}"]] {
        let node = new_node();
        assert_eq!(log.replay(&node, wanted), (wanted.len(), SlotSet::new()));
        assert!(wanted.iter().all(|name| has(&node, name)));
    }
}

#[test]
fn an_expired_source_or_target_is_dropped_after_its_last_use() {
    let log = Log::default().put(b"template", Expiry::At(START + 1000)).pass_on(b"template", b"a", RenameKind::Copy);
    let log = log.pass_on(b"template", b"b", RenameKind::Copy).prolong(b"b");
    let node = new_node();
    assert_eq!(log.replay(&node, &[b"template", b"a", b"b"]).0, 1);
    assert!(has(&node, b"b"));
}

#[test]
fn a_value_is_followed_through_keys_that_now_belong_to_a_group() {
    let log = Log::default().put(b"row:1", Expiry::None).rename(b"row:1", b"row:2");
    let (node, log) = (new_node(), log.pass_on(b"row:2", b"backup", RenameKind::Copy));
    assert_eq!(log.replay(&node, &[b"row:1", b"row:2", b"backup"]).0, 1);
    assert!(has(&node, b"backup"));
}

#[test]
fn a_slot_ends_before_a_rename_from_a_slot_that_lacks_changes() {
    let log = Log::default().put(b"{a}", Expiry::None).interrupt(b"{a}").rename(b"{a}", b"{b}");
    let (entries, interrupted) = log.put(b"{b}later", Expiry::None).replay(&new_node(), &[b"{b}"]);
    assert!(entries == 0 && interrupted.contains(slot_of(b"{b}")));
}
