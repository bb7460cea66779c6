//! The list of connections, which `CLIENT LIST` shows and `CLIENT KILL` uses.

pub mod id;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicI64, AtomicU8, AtomicU16, AtomicU32, AtomicU64, AtomicUsize};
use std::task::Waker;

use bytes::Bytes;
use dashmap::DashMap;
use forebay_resp::Reply;
use forebay_store::UnixMillis;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

use super::mailbox;
use super::mailbox::{Mailbox, Overflow, Push};
use super::pubsub::channels::Subscribed;
use super::tracking::terms::Terms;
use super::users::user::DEFAULT;
use crate::core::output_limits::{Class, Unsent};
use crate::replication::ReplicaReader;
use id::ClientId;

/// All connections of this node.
#[derive(Default)]
pub struct Clients {
    by_id: DashMap<ClientId, Arc<Client>>,
    last_id: AtomicU64,
    /// Connections accepted since the start.
    accepted: AtomicU64,
    /// Connections refused because of `maxclients`.
    refused: AtomicU64,
    /// Bytes reserved for the next requests of clients that have not read their earlier replies.
    pub read_ahead: AtomicUsize,
}

/// The state of a connection that other tasks may see and change. The connection's own task writes
/// most fields with relaxed stores.
pub struct Client {
    pub id: ClientId,
    pub peer: SocketAddr,
    pub local: SocketAddr,
    /// The socket's descriptor number, for display.
    pub descriptor: i32,
    pub connected_at: UnixMillis,
    /// When the client was last active: it sent or received data, or its request stopped waiting.
    /// The client's idle time begins here.
    pub last_active_at: AtomicI64,
    /// The time of day at which its latest requests arrived, or 0 if there was no monitor.
    pub arrival_micros: AtomicU64,
    pub db: AtomicU16,
    pub protocol: AtomicU8,
    /// [`Command::id`](crate::command::call::command::Command::id) of the last command; `u32::MAX`
    /// before the first.
    pub last_command: AtomicU32,
    /// The number of commands since MULTI, or [`NOT_QUEUEING`].
    pub queued: AtomicI32,
    /// Bytes in the query buffer, and its capacity.
    pub query_bytes: AtomicUsize,
    pub query_capacity: AtomicUsize,
    /// Bytes of replies not yet sent.
    pub unsent: Unsent,
    /// True while a request waits, for example for a load or for another node.
    pub is_waiting: AtomicBool,
    /// True while a request waits for an element of a list, or for the end of `CLIENT PAUSE`.
    pub blocked: AtomicBool,
    /// True while a long script holds back a request. It resumes even in a nested round, to get
    /// `BUSY`.
    pub awaits_script: AtomicBool,
    /// True if the client has closed its connection while a request was waiting.
    pub has_left: AtomicBool,
    /// As [`Unblocked`], while the client waits for an element. 0 if it does not wait.
    unblocked: AtomicU8,
    /// True if the client has given the password, or has connected while there was none.
    pub has_logged_in: AtomicBool,
    /// True while the client's own edit of the users is under way.
    pub edits_users: AtomicBool,
    /// True if a request has waited for loads since the last large reply was sent.
    pub has_loaded: AtomicBool,
    pub no_evict: AtomicBool,
    pub no_touch: AtomicBool,
    pub labels: Mutex<Labels>,
    /// Set between READONLY and READWRITE, on a node of a cluster.
    pub reader: Mutex<Option<ReplicaReader>>,
    /// The options of client tracking, if the connection tracks.
    pub tracking: Mutex<Option<Box<Terms>>>,
    /// The channels that the connection has subscribed to.
    pub subscriptions: Mutex<Subscribed>,
    /// True after MONITOR.
    pub is_monitor: AtomicBool,
    /// Messages to the client that answer no request, such as invalidations.
    mailbox: Mutex<Mailbox>,
    /// The orders received so far, as bits of [`Order`], and [`PUSHES`].
    order: AtomicU8,
    waker: AtomicWaker,
}

/// The client is not between MULTI and EXEC.
pub(crate) const NOT_QUEUEING: i32 = -1;

/// The client waits for an element, and no other client has ended that.
const WAITS: u8 = 1;

/// How CLIENT UNBLOCK ends a client's wait for an element.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Unblocked {
    AsTimeout = 2,
    WithError = 3,
}

/// The names that a client gives itself.
#[derive(Debug, Clone, Default)]
pub struct Labels {
    pub name: String,
    pub library_name: String,
    pub library_version: String,
    pub user: String,
}

/// An instruction that another task gives to a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Order {
    Nothing = 0,
    /// Wait for the next requests, answer them, and close right after their replies, so that the
    /// client notices the close before it sends more.
    Leave = 1,
    /// Answer the requests that have arrived, then close after their replies.
    Drain = 2,
    /// Close now.
    Kill = 4,
}

/// A connection without a login keeps its place for at least this many milliseconds.
const TIME_TO_LOG_IN: UnixMillis = 1_000;

/// A bit that no [`Order`] uses. It is set while the mailbox has messages.
const PUSHES: u8 = 0x80;

impl Clients {
    /// Counts from a random id, so that no two processes of a cluster use the same ids. They stay
    /// exact as floating-point numbers.
    pub fn with_unique_ids() -> Clients {
        Clients { last_id: AtomicU64::new(rand::random_range(1 << 32..1 << 52)), ..Clients::default() }
    }

    /// Registers a connection, unless there are `limit` connections already.
    pub fn admit(
        &self,
        limit: usize,
        peer: SocketAddr,
        local: SocketAddr,
        descriptor: i32,
        now: UnixMillis,
    ) -> Option<Arc<Client>> {
        if self.by_id.len() >= limit {
            self.refused.fetch_add(1, Relaxed);
            return None;
        }
        self.accepted.fetch_add(1, Relaxed);
        let id = self.last_id.fetch_add(1, Relaxed) + 1;
        let client = Arc::new(Client::new(id, peer, local, descriptor, now));
        self.by_id.insert(id, Arc::clone(&client));
        Some(client)
    }

    /// Removes a connection that has ended.
    pub fn leave(&self, id: ClientId) {
        self.by_id.remove(&id);
    }

    /// Ends a connection. It leaves the list at once, although its task needs a moment to end.
    pub fn kill(&self, client: &Client) {
        self.by_id.remove(&client.id);
        client.order(Order::Kill);
    }

    /// Ends the oldest connection that has had time to log in and has not done so. So strangers
    /// cannot keep clients out by filling `maxclients`.
    pub fn end_one_without_login(&self, now: UnixMillis) {
        let is_late =
            |client: &Client| !client.has_logged_in.load(Relaxed) && now - client.connected_at >= TIME_TO_LOG_IN;
        let oldest = self.by_id.iter().filter(|client| is_late(client)).map(|client| client.id).min();
        if let Some(client) = oldest.and_then(|id| self.get(id)) {
            self.kill(&client);
        }
    }

    /// The connection with this number.
    pub fn get(&self, id: ClientId) -> Option<Arc<Client>> {
        self.by_id.get(&id).map(|client| Arc::clone(&client))
    }

    /// All connections, by rising number. The list is a copy, so no lock is held while it is read.
    pub fn all(&self) -> Vec<Arc<Client>> {
        let mut all: Vec<_> = self.by_id.iter().map(|client| Arc::clone(&client)).collect();
        all.sort_unstable_by_key(|client| client.id);
        all
    }

    /// The bytes that all connections take, including their buffers.
    pub fn memory(&self) -> usize {
        self.by_id.iter().map(|client| client.memory()).sum()
    }

    /// Sends an order to all connections for which `are_meant` is true.
    pub fn order(&self, order: Order, are_meant: impl Fn(&Client) -> bool) {
        for client in self.by_id.iter().filter(|client| are_meant(client)) {
            client.order(order);
        }
    }

    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub fn accepted(&self) -> u64 {
        self.accepted.load(Relaxed)
    }

    pub fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    /// Sets the counters to 0, for `CONFIG RESETSTAT`.
    pub fn reset_counters(&self) {
        self.accepted.store(0, Relaxed);
        self.refused.store(0, Relaxed);
    }
}

impl Client {
    fn new(id: ClientId, peer: SocketAddr, local: SocketAddr, descriptor: i32, now: UnixMillis) -> Client {
        Client {
            id,
            peer,
            local,
            descriptor,
            connected_at: now,
            last_active_at: AtomicI64::new(now),
            arrival_micros: AtomicU64::new(0),
            db: AtomicU16::new(0),
            protocol: AtomicU8::new(2),
            last_command: AtomicU32::new(u32::MAX),
            queued: AtomicI32::new(NOT_QUEUEING),
            query_bytes: AtomicUsize::new(0),
            query_capacity: AtomicUsize::new(0),
            unsent: Unsent::default(),
            is_waiting: AtomicBool::new(false),
            blocked: AtomicBool::new(false),
            awaits_script: AtomicBool::new(false),
            has_left: AtomicBool::new(false),
            unblocked: AtomicU8::new(0),
            has_logged_in: AtomicBool::new(false),
            edits_users: AtomicBool::new(false),
            has_loaded: AtomicBool::new(false),
            no_evict: AtomicBool::new(false),
            reader: Mutex::default(),
            no_touch: AtomicBool::new(false),
            labels: Mutex::new(Labels { user: DEFAULT.to_owned(), ..Labels::default() }),
            tracking: Mutex::default(),
            subscriptions: Mutex::default(),
            is_monitor: AtomicBool::new(false),
            mailbox: Mutex::default(),
            order: AtomicU8::new(Order::Nothing as u8),
            waker: AtomicWaker::new(),
        }
    }

    /// A client without a RESP connection, such as one that uses the HTTP API. It is in no list,
    /// and other clients cannot reach it.
    pub fn unlisted(peer: SocketAddr, local: SocketAddr, now: UnixMillis) -> Client {
        Client::new(0, peer, local, -1, now)
    }

    /// A client that stands for all clients of other nodes, because this node does not know them
    /// individually.
    pub fn of_peers(now: UnixMillis) -> Client {
        let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
        Client::unlisted(nowhere, nowhere, now)
    }

    /// The bytes that the connection takes, including its buffers.
    pub fn memory(&self) -> usize {
        let query = self.query_capacity.load(Relaxed).max(self.query_bytes.load(Relaxed));
        size_of::<Client>() + query + self.unsent.bytes() + self.message_bytes()
    }

    /// The bytes of the messages of channels that wait in the mailbox.
    pub fn message_bytes(&self) -> usize {
        self.mailbox.lock().message_bytes()
    }

    /// Sends an order to the connection and wakes its task. A weaker order never replaces a
    /// stronger one.
    pub fn order(&self, order: Order) {
        self.order.fetch_or(order as u8, Relaxed);
        self.waker.wake();
    }

    /// Notes that the client begins or ends to wait for an element.
    pub(crate) fn await_element(&self, waits: bool) {
        self.unblocked.store(if waits { WAITS } else { 0 }, Relaxed);
    }

    /// True while a request of the client waits for an element.
    pub(crate) fn awaits_element(&self) -> bool {
        self.unblocked.load(Relaxed) != 0
    }

    /// True if the client has closed its connection while it waits for an element.
    pub(crate) fn has_left_its_wait(&self) -> bool {
        self.awaits_element() && self.has_left.load(Relaxed)
    }

    /// Ends the client's wait for an element. Returns false if it does not wait.
    pub(crate) fn unblock(&self, how: Unblocked) -> bool {
        let ended = self.unblocked.compare_exchange(WAITS, how as u8, Relaxed, Relaxed).is_ok();
        if ended {
            self.waker.wake();
        }
        ended
    }

    /// How another client has ended the wait for an element. `None` if none has.
    pub(crate) fn unblocked(&self) -> Option<Unblocked> {
        [Unblocked::AsTimeout, Unblocked::WithError].into_iter().find(|how| *how as u8 == self.unblocked.load(Relaxed))
    }

    /// True if there is no order from another task, and the mailbox is empty.
    #[inline]
    pub fn is_undisturbed(&self) -> bool {
        self.order.load(Relaxed) == 0
    }

    /// True if the mailbox has messages.
    #[inline]
    pub fn has_pushes(&self) -> bool {
        self.order.load(Relaxed) & PUSHES != 0
    }

    /// True if the connection has subscribed to a channel.
    pub fn is_subscribed(&self) -> bool {
        !self.subscriptions.lock().is_empty()
    }

    /// Puts a message into the mailbox and wakes the connection's task. Drops the message if the
    /// connection cannot receive it. A RESP2 connection can receive only redirected invalidations,
    /// and only while it has subscribed to a channel.
    pub(crate) fn push(&self, push: Push) {
        if self.put(push) {
            self.wake_for_pushes();
        }
    }

    /// As [`Self::push`], but does not wake the task. Returns true if there is a message for it.
    pub(crate) fn put(&self, push: Push) -> bool {
        let can_receive = self.protocol.load(Relaxed) >= 3 || push.is_redirected() && self.is_subscribed();
        if can_receive {
            self.mailbox.lock().put(push);
        }
        can_receive
    }

    /// Puts an encoded message of a channel into the mailbox. Above the limits, ends the
    /// connection.
    pub(crate) fn send_message(&self, frame: &Bytes, limits: Class) -> Result<(), Overflow> {
        let is_first = self.mailbox.lock().put_message(frame, self.unsent.bytes(), limits);
        if is_first.inspect_err(|_| self.order(Order::Kill))? {
            self.wake_for_pushes();
        }
        Ok(())
    }

    /// Writes the waiting messages of channels, but no invalidations.
    pub(crate) fn write_messages(&self, reply: &mut Reply) {
        let messages = self.mailbox.lock().take_messages();
        mailbox::write_messages(messages, reply);
    }

    pub(crate) fn wake_for_pushes(&self) {
        // Set the bit last: a task that sees it finds the messages in the mailbox.
        self.order.fetch_or(PUSHES, Release);
        self.waker.wake();
    }

    /// Empties the mailbox, and returns its messages. A message may have used up the registered
    /// waker, so the task must call [`Client::register_waker`] again before it waits.
    pub(crate) fn take_mail(&self) -> (Vec<Push>, Vec<Bytes>) {
        // Clear the bit first: a message that arrives afterwards sets it again.
        self.order.fetch_and(!PUSHES, Acquire);
        let mut mailbox = self.mailbox.lock();
        (mailbox.take(), mailbox.take_messages())
    }

    /// Writes the waiting messages. Call it only while no request of the connection is under way.
    /// Otherwise an invalidation could come before the reply with the value that it invalidates.
    #[cold]
    pub fn write_pushes(&self, reply: &mut Reply) {
        let (pushes, messages) = self.take_mail();
        mailbox::write_pushes(pushes, self.is_subscribed(), reply);
        mailbox::write_messages(messages, reply);
    }

    /// The strongest order of another task.
    #[inline]
    pub fn ordered(&self) -> Order {
        let ordered = self.order.load(Relaxed);
        match ordered & !PUSHES {
            0 => Order::Nothing,
            ordered if ordered & Order::Kill as u8 != 0 => Order::Kill,
            ordered if ordered & Order::Drain as u8 != 0 => Order::Drain,
            _ => Order::Leave,
        }
    }

    /// Registers the waker of the connection's task. The task calls this before it waits, and must
    /// check [`Client::ordered`] once more afterwards. Otherwise it could miss an order that came
    /// between its last check and this call. The registration lasts until an order or a message
    /// wakes the task, so the task need not repeat it before each wait.
    #[inline]
    pub fn register_waker(&self, waker: &Waker) {
        self.waker.register(waker);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address() -> SocketAddr {
        "127.0.0.1:1".parse().expect("an address")
    }

    #[test]
    fn the_limit_refuses_a_connection_until_another_one_ends() {
        let clients = Clients::default();
        let first = clients.admit(1, address(), address(), 3, 0).expect("room");
        assert!(clients.admit(1, address(), address(), 4, 0).is_none());
        assert_eq!(clients.refused(), 1);
        clients.leave(first.id);
        let second = clients.admit(1, address(), address(), 4, 0).expect("room again");
        assert!(second.id > first.id);
    }

    #[test]
    fn a_drain_does_not_replace_a_kill() {
        let clients = Clients::default();
        let client = clients.admit(1, address(), address(), 3, 0).expect("room");
        client.order(Order::Kill);
        client.order(Order::Drain);
        assert_eq!(client.ordered(), Order::Kill);
    }
}
