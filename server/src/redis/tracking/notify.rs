//! Notifies clients and other nodes of changed keys.

use std::cell::RefCell;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use forebay_cluster::{SLOT_COUNT, Topology};
use forebay_store::{Key, KeyWatcher};

use super::table::Readers;
use super::terms::Terms;
use super::{ReaderId, Tracking, WRITER, Writer};
use crate::base::budget::{self, Budget};
use crate::base::events::Classes;
use crate::redis::clients::Client;
use crate::redis::mailbox::Push;

thread_local! {
    /// Connections with messages of the present [`Burst`]. `None` outside of one.
    static WAITING: RefCell<Option<Vec<Arc<Client>>>> = const { RefCell::new(None) };
}

/// While this value exists, connections are not woken for invalidations of this thread's changes.
/// So a connection gets all keys that a command has changed in one message, as in Redis.
pub(crate) struct Burst(());

impl Burst {
    pub(crate) fn begin() -> Burst {
        WAITING.set(Some(Vec::new()));
        Burst(())
    }
}

impl Drop for Burst {
    fn drop(&mut self) {
        WAITING.take().into_iter().flatten().for_each(|client| client.wake_for_pushes());
    }
}

/// Sends a message to a connection, now or at the end of the present [`Burst`].
fn send(client: &Arc<Client>, push: Push) {
    WAITING.with_borrow_mut(|waiting| match waiting {
        None => client.push(push),
        Some(waiting) if client.put(push) => waiting.push(Arc::clone(client)),
        Some(_) => {}
    });
}

/// Receives the store's reports of changed keys.
struct NodeWatcher(Weak<Tracking>);

impl KeyWatcher for NodeWatcher {
    fn changed(&self, slot: u16, key: &[u8]) {
        if let Some(tracking) = self.0.upgrade() {
            changed(&tracking, slot, key);
        }
    }

    fn expired(&self, slot: u16, db: u16, key: &[u8]) {
        if let Some(tracking) = self.0.upgrade().filter(|tracking| tracking.core.roles.get(slot).owns()) {
            tracking.pubsub.channels.notify(Classes::EXPIRED, "expired", db, key);
        }
    }

    fn fields_expired(&self, key: &Key<'_>, is_removed: bool) {
        if let Some(tracking) = self.0.upgrade().filter(|tracking| tracking.core.roles.get(key.slot()).owns()) {
            tracking.pubsub.channels.notify(Classes::HASH, "hexpired", key.db(), key.bytes());
            if is_removed {
                tracking.pubsub.channels.notify(Classes::GENERIC, "del", key.db(), key.bytes());
            }
        }
    }

    fn cleared(&self, slot: u16) {
        if let Some(tracking) = self.0.upgrade() {
            let taken = tracking.table.take_slot(slot);
            invalidate_keys(&tracking, taken);
        }
    }
}

/// Connects the node's store with its tracking state. The store reports changes only while clients
/// track.
pub fn watch(tracking: &Arc<Tracking>) {
    tracking.core.store.watch_by(Box::new(NodeWatcher(Arc::downgrade(tracking))));
}

// ---- connections ----

/// A connection begins to track, or changes its options.
pub fn begin(tracking: &Tracking, client: &Client, terms: Terms) {
    let mut held = client.tracking.lock();
    if terms.is_broadcasting {
        let mut prefixes = tracking.prefixes.write();
        terms.prefixes.iter().for_each(|prefix| prefixes.add(prefix, client.id));
        tracking.has_prefixes.store(true, Relaxed);
        drop(prefixes);
        tracking.subscriptions.want_more();
    }
    if held.replace(Box::new(terms)).is_none() && tracking.trackers.fetch_add(1, Relaxed) == 0 {
        tracking.subscriptions.want_more();
    }
    drop(held);
    decide(tracking);
}

/// A connection no longer tracks, or has ended. Its entries in the table stay until their keys
/// change. The connection gets invalidations for these keys only if it tracks again by then.
pub fn end(tracking: &Tracking, client: &Client) {
    let Some(terms) = client.tracking.lock().take() else { return };
    if terms.is_broadcasting {
        let mut prefixes = tracking.prefixes.write();
        prefixes.remove(client.id);
        tracking.has_prefixes.store(!prefixes.is_empty(), Relaxed);
    }
    tracking.trackers.fetch_sub(1, Relaxed);
    decide(tracking);
}

/// Switches the store's reports on if a client of this node tracks, or if another node listens
/// to this one. Otherwise switches them off, and clears the table.
pub(crate) fn decide(tracking: &Tracking) {
    let _one_at_a_time = tracking.switch.lock();
    let is_wanted = tracking.has_clients() || !tracking.subscribers.is_empty();
    tracking.core.store.set_watched(is_wanted);
    if !is_wanted {
        tracking.table.clear();
        tracking.has_replica_readers.store(false, Relaxed);
    }
}

// ---- reads ----

/// Remembers a reader of the key. Call it before the run that has read the key unlocks the
/// key's shard.
pub fn remember(tracking: &Tracking, slot: u16, key: &[u8], reader: ReaderId) {
    if !tracking.core.roles.get(slot).owns() {
        tracking.has_replica_readers.store(true, Relaxed);
    }
    enter(tracking, slot, key, reader);
}

/// Remembers a connection whose read is about to be forwarded to the key's owner.
pub fn remember_elsewhere(tracking: &Tracking, slot: u16, key: &[u8], reader: ReaderId, owner: Option<&str>) {
    enter(tracking, slot, key, reader);
    let is_subscribed = owner.is_some_and(|owner| tracking.subscriptions.token(owner).is_some());
    if !is_subscribed {
        // The owner would not report a change to this node, so the client gets an invalidation
        // now.
        let key = Bytes::copy_from_slice(key);
        tracking.table.take(slot, &key).into_iter().for_each(|reader| invalidate(tracking, reader, &key, None));
    }
}

fn enter(tracking: &Tracking, slot: u16, key: &[u8], reader: ReaderId) {
    tracking.table.enter(slot, key, reader);
    shrink_table(tracking);
}

/// Removes keys from the table while it has more than `tracking-table-max-keys`, or exceeds its budget.
/// Their readers get invalidations.
pub fn shrink_table(tracking: &Tracking) {
    shrink_table_to(tracking, budget::QUEUE);
}

/// Cuts the table and the queues of other processes down to their reduced budgets.
pub fn give_way(tracking: &Tracking) {
    shrink_table_to(tracking, budget::QUEUE.reduced());
    tracking.subscribers.give_way();
}

fn shrink_table_to(tracking: &Tracking, budget: Budget) {
    let limit = tracking.core.settings.tracking_table_max_keys.load(Relaxed);
    let _in_transit = tracking.in_transit.read();
    while let Some((key, readers)) = tracking.table.take_surplus(limit, budget) {
        readers.into_iter().for_each(|reader| invalidate(tracking, reader, &key, None));
    }
}

// ---- changes ----

/// Sends invalidations for a key that has changed. Called under the lock of its shard.
fn changed(tracking: &Tracking, slot: u16, key: &[u8]) {
    let is_own = tracking.core.roles.get(slot).owns();
    if !is_own && !tracking.has_replica_readers.load(Relaxed) {
        return;
    }
    let writer = WRITER.get();
    let readers = tracking.table.take(slot, key);
    let is_broadcast = is_own && (tracking.has_prefixes.load(Relaxed) || tracking.subscribers.have_prefixes());
    if readers.is_empty() && !is_broadcast {
        return;
    }
    let key = Bytes::copy_from_slice(key);
    readers.into_iter().for_each(|reader| invalidate(tracking, reader, &key, writer));
    if is_broadcast {
        // These clients may read the key again by a connection that does not track.
        if let Some(member) = tracking.core.member() {
            member.replication.announce_change(slot);
        }
        broadcast(tracking, &key, writer);
        tracking.subscribers.broadcast(&key, writer);
    }
}

/// Sends an invalidation of everything to this node's tracking clients and to all listening
/// nodes. Call it after databases were emptied (FLUSHALL, FLUSHDB) or exchanged (SWAPDB).
pub fn flushed(tracking: &Tracking) {
    if tracking.core.store.is_watched() {
        let _in_transit = tracking.in_transit.read();
        tracking.table.clear();
        invalidate_all(tracking, |_| true);
        tracking.subscribers.flushed();
    }
}

/// Invalidates the keys of slots whose owner has changed since the topology `before`, because
/// the former owner no longer reports their changes. Call it after the new topology was
/// published.
pub fn moved(tracking: &Tracking, before: &Topology) {
    if !tracking.core.store.is_watched() {
        return;
    }
    let now = tracking.core.topology.load();
    let owner = |topology: &Topology, slot| topology.owner_of(slot).map(|owner| owner.number);
    let moved: Vec<bool> = (0..SLOT_COUNT).map(|slot| owner(before, slot) != owner(&now, slot)).collect();
    if moved.contains(&true) {
        invalidate_slots(tracking, |slot| moved[usize::from(slot)]);
    }
}

/// Invalidates the keys of an owner's slots, and of slots without an owner. Call it when
/// changes since the owner's last answer may be lost. Clients with BCAST get an invalidation of
/// everything.
pub(super) fn lost(tracking: &Tracking, owner: &str) {
    let topology = tracking.core.topology.load();
    let is_of_owner = |slot| topology.owner_of(slot).is_none_or(|other| other.peer_address == owner);
    invalidate_slots(tracking, is_of_owner);
    invalidate_all(tracking, |terms| terms.is_broadcasting);
}

/// Sends invalidations for all keys in the table whose slots are selected.
pub(super) fn invalidate_slots(tracking: &Tracking, selects: impl Fn(u16) -> bool) {
    invalidate_keys(tracking, tracking.table.take_slots(selects));
}

fn invalidate_keys(tracking: &Tracking, taken: Vec<(Bytes, Readers)>) {
    for (key, readers) in taken {
        readers.into_iter().for_each(|reader| invalidate(tracking, reader, &key, None));
    }
}

pub(super) fn invalidate(tracking: &Tracking, reader: ReaderId, key: &Bytes, writer: Option<Writer>) {
    if let Some(number) = reader.as_node() {
        return tracking.subscribers.notify(number, key, writer);
    }
    if reader.is_holder() {
        return tracking.holders.notify(reader, key);
    }
    if writer.is_some_and(|writer| writer.reader == reader) {
        return;
    }
    let Some(client) = tracking.clients.get(reader.0) else { return };
    // A client that has changed to BCAST since it read the key gets the broadcast alone.
    let is_broadcasting = client.tracking.lock().as_ref().is_some_and(|terms| terms.is_broadcasting);
    if !is_broadcasting {
        deliver(tracking, &client, |is_redirected| Push::Key { key: key.clone(), is_redirected });
    }
}

/// Sends an invalidation for the key to this node's connections that have named a matching
/// prefix.
pub(super) fn broadcast(tracking: &Tracking, key: &Bytes, writer: Option<Writer>) {
    let named = tracking.prefixes.read().of(key);
    for (prefix, id) in named {
        if writer.is_some_and(|writer| writer.reader == ReaderId::client(id)) {
            continue;
        }
        if let Some(client) = tracking.clients.get(id) {
            let key = key.clone();
            deliver(tracking, &client, |is_redirected| Push::OfPrefix { prefix, key, is_redirected });
        }
    }
}

/// Sends an invalidation of everything to the tracking connections whose options are selected. Holders have
/// the default options.
pub(super) fn invalidate_all(tracking: &Tracking, selects: impl Fn(&Terms) -> bool) {
    if selects(&Terms::default()) {
        tracking.holders.invalidate_all();
    }
    for client in tracking.clients.all() {
        let is_selected = client.tracking.lock().as_ref().is_some_and(|terms| selects(terms));
        if is_selected {
            deliver(tracking, &client, |is_redirected| Push::Everything { is_redirected });
        }
    }
}

/// Puts a message into the mailbox of a tracking connection. With REDIRECT, the message goes into
/// the mailbox of the other connection instead.
pub(super) fn deliver(tracking: &Tracking, client: &Arc<Client>, push: impl FnOnce(bool) -> Push) {
    let mut held = client.tracking.lock();
    let Some(terms) = held.as_mut() else { return };
    match terms.redirect {
        0 => send(client, push(false)),
        other => match tracking.clients.get(other) {
            Some(target) => send(&target, push(true)),
            None => {
                terms.is_broken = true;
                send(client, Push::Broken(other));
            }
        },
    }
}
