//! The state of one connection between its requests.

pub(crate) mod ahead;
mod commits;
pub mod transaction;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_cluster::NodeNumber;
use forebay_cluster::Topology;
use forebay_cluster::state::Incarnation;
use forebay_resp::Reply;
use forebay_store::{Key, UnixMillis};
use smallvec::SmallVec;

use crate::base::changes::RunChanges;
use crate::base::events::RunEvents;
use crate::command::session::transaction::Transaction;
use crate::core::Core;
use crate::core::member::LocalMember;
use crate::redis::clients::{Client, NOT_QUEUEING};
use crate::redis::pubsub::channels::Reach;
use crate::redis::scripts::request::ScriptRequest;
use crate::redis::tracking::{Mode, Tracks};
use crate::redis::users::Account;
use crate::redis::users::user::DEFAULT;
use crate::replication::read_leases::PendingRevocations;
use crate::replication::{Recorded, Replication};
use ahead::Ahead;
use commits::AwaitedCommits;

/// State that only the connection's own task uses. The state that other tasks may see is in
/// [`Client`].
pub struct Session {
    pub client: Arc<Client>,
    /// The selected database.
    pub db: u16,
    pub authenticated: bool,
    /// `None` for the default user.
    pub(crate) account: Option<Arc<Account>>,
    /// True if the connection has subscribed to a channel.
    pub(crate) is_subscribed: bool,
    pub replies: Replies,
    /// `CLIENT NO-TOUCH`: reads do not count as use of a key.
    pub no_touch: bool,
    /// `READONLY`: keys may be read from this node's replicas.
    pub readonly: bool,
    /// The worker whose statistics this connection's requests are counted in. Only that worker's
    /// thread writes them.
    pub worker: usize,
    /// The present time as the requests see it: their arrival, or the end of the last wait.
    pub now: UnixMillis,
    pub entry_port: EntryPort,
    /// True between MULTI and EXEC: commands are queued.
    pub(crate) is_queueing: bool,
    /// The member to which a frontend forwards the requests without keys.
    pub(crate) member: Option<NodeNumber>,
    /// The commands since MULTI, and the watched keys. `None` if there are none.
    pub(crate) transaction: Option<Box<Transaction>>,
    /// Requests of a pipeline that were sent to the owners of their keys before their turn. `None`
    /// if there are none.
    pub(crate) ahead: Option<Box<Ahead>>,
    /// A reply came from this node's slots. It may be sent only while the node has its lease,
    /// because other nodes may own the slots afterwards.
    pub(crate) by_lease: bool,
    /// Data that replicas must have before replies are sent or WAIT returns. `None` if there is
    /// none, and always on a node without a cluster.
    pub(crate) replicated: Option<Box<ReplicatedWork>>,
    /// How the session's reads are tracked (`CLIENT TRACKING`). `None` for nearly all sessions.
    pub(crate) tracks: Option<Box<Tracks>>,
    /// True once the connection has received messages of channels or of client tracking. Such a
    /// message uses up the registered waker, so the task must register it again before each wait.
    pub(crate) had_pushes: bool,
    /// True if an unsent reply is `UNSURE`. `--on-unsure` can reset the connection instead.
    pub(crate) is_unsure: bool,
    pub(crate) commits: AwaitedCommits,
    pub(crate) caller: CallerKind,
    pub(crate) run: RunState,
}

/// The ways in which the caller differs from a client. They are set before the first request.
#[derive(Default)]
pub(crate) struct CallerKind {
    /// The requests come from this node itself, or from another node.
    pub(crate) is_internal: bool,
    /// Another process has sent these reads to this node's replicas. The node forwards those that
    /// it cannot answer.
    pub(crate) is_relayed: bool,
    /// The requests repeat an owner's writes on its replica.
    pub(crate) is_replaying: bool,
    /// True for a session from [`Session::for_a_part`], and for preloading. No user's rules apply.
    pub(crate) is_part: bool,
    /// The requests come from this node's Postgres port. No user's rules apply.
    pub(crate) is_postgres_port: bool,
}

/// The arguments and results of the request under way, besides its words and its reply.
#[derive(Default)]
pub(crate) struct RunState {
    /// For an attempt, EXEC or WATCH as a part: the version of the users that has allowed it.
    pub(crate) allowed_by: Option<u16>,
    /// True while EXEC runs a command without keys.
    pub(crate) is_in_exec: bool,
    /// True while a script calls commands.
    pub(crate) is_in_script: bool,
    /// True while a command runs inside another one.
    pub(crate) is_nested: bool,
    /// True while a command may see a value that no later read gets: a loaded value that the store
    /// lacks, or an expired one after a failed load.
    pub(crate) has_uncached_value: bool,
    /// Set while a request runs that has waited for memory.
    pub(crate) reserve_ticket: Option<crate::keyspace::upkeep::reserve::MemoryTicket>,
    /// The results of the earlier runs of a request about scripts. `None` between requests.
    pub(crate) script: Option<Box<ScriptRequest>>,
    /// The changes of the run under way. `None` between runs, and for most runs.
    pub(crate) changes: Option<Box<RunChanges>>,
    /// The keyspace events of the run under way. `None` between runs, and without notifications.
    pub(crate) events: Option<Box<RunEvents>>,
}

/// Data that a session has written or read. Its replies and WAIT wait until enough replicas have
/// this data.
#[derive(Default)]
pub(crate) struct ReplicatedWork {
    /// Data that enough replicas must hold before the replies are sent (`--min-acks`).
    pub(crate) unacknowledged: Unacknowledged,
    /// All writes that this node has made for the session, for WAIT.
    pub(crate) written: Recorded,
    /// Other nodes that have written for the session. An [`Incarnation`] is one run of a node.
    pub(crate) elsewhere: SmallVec<Incarnation, 2>,
}

/// The conditions for sending the next replies.
#[derive(Default)]
pub(crate) struct Unacknowledged {
    /// Data that enough replicas must hold.
    pub(crate) recorded: Recorded,
    /// Other nodes must have stopped answering from older copies.
    pub(crate) revocations: PendingRevocations,
    /// True if all replicas must hold the data, regardless of `--min-acks`.
    pub(crate) by_all: bool,
    /// The append-only log must be on disk.
    pub(crate) disks: bool,
    /// Other processes must have the session's published messages.
    pub(crate) messages: bool,
    /// Other nodes must know the session's subscriptions.
    pub(crate) subscriptions: bool,
}

impl Unacknowledged {
    pub(crate) fn is_empty(&self) -> bool {
        self.recorded.is_empty() && self.revocations.is_empty() && !self.messages && !self.subscriptions && !self.disks
    }

    fn absorb(&mut self, later: Unacknowledged) {
        self.recorded.absorb(&later.recorded);
        self.revocations.absorb(&later.revocations);
        self.by_all |= later.by_all;
        self.disks |= later.disks;
        self.messages |= later.messages;
        self.subscriptions |= later.subscriptions;
    }
}

/// The listener that a request came in by. It determines how the node answers requests for other
/// nodes' keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryPort {
    /// The open port, for any client. The node forwards such requests.
    Open,
    /// The cluster port, for cluster clients. The node answers `-MOVED` with the owner's address.
    Direct,
    /// The peer port, for other nodes. The node answers that it does not own the keys, and the
    /// client's node then tries the owner.
    Peer,
}

impl EntryPort {
    /// The `redis_mode` that clients see. On the open port it is `standalone`, because the client
    /// can treat the cluster as one server. Some client libraries follow `-MOVED` only if this says
    /// `cluster`.
    pub(crate) fn mode(self) -> &'static str {
        match self {
            EntryPort::Open | EntryPort::Peer => "standalone",
            EntryPort::Direct => "cluster",
        }
    }
}

/// The replies that the client wants (`CLIENT REPLY`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replies {
    On,
    Off,
    /// The reply to the next request is left out, then all are sent.
    SkipNext,
    /// `CLIENT REPLY SKIP` itself is running, and the next request is the one whose reply is left
    /// out.
    SkipAfterThis,
}

impl Session {
    /// Creates the session of a connection, or of a single request that came by HTTP or from
    /// another node.
    pub fn new(client: Arc<Client>, worker: usize, authenticated: bool, entry_port: EntryPort) -> Session {
        Session {
            client,
            db: 0,
            authenticated,
            account: None,
            is_subscribed: false,
            is_queueing: false,
            member: None,
            transaction: None,
            replies: Replies::On,
            no_touch: false,
            worker,
            now: 0,
            entry_port,
            readonly: false,
            ahead: None,
            by_lease: false,
            replicated: None,
            tracks: None,
            had_pushes: false,
            is_unsure: false,
            commits: AwaitedCommits::default(),
            caller: CallerKind { is_internal: entry_port == EntryPort::Peer, ..CallerKind::default() },
            run: RunState::default(),
        }
    }

    /// True if the next replies have to wait.
    #[inline]
    pub(crate) fn has_unacknowledged(&self) -> bool {
        self.replicated.as_ref().is_some_and(|replicated| !replicated.unacknowledged.is_empty())
    }

    /// Takes the conditions that the next replies have to wait for, if there are any.
    #[inline]
    pub(crate) fn take_unacknowledged(&mut self) -> Option<Unacknowledged> {
        let replicated = self.replicated.as_mut()?;
        (!replicated.unacknowledged.is_empty()).then(|| std::mem::take(&mut replicated.unacknowledged))
    }

    /// Makes the next replies wait until no other node answers from an older copy of the key.
    #[inline]
    pub(crate) fn await_older_copies(&mut self, member: &LocalMember, key: &Key<'_>) {
        if member.replication.may_have_revocations(key.slot()) {
            self.find_older_copies(member, key);
        }
    }

    #[inline(never)]
    fn find_older_copies(&mut self, member: &LocalMember, key: &Key<'_>) {
        let revocations = &mut self.replicated.get_or_insert_default().unacknowledged.revocations;
        member.replication.add_revocations(key.slot(), revocations);
    }

    /// As [`Self::await_older_copies`], for all keys of this node.
    pub(crate) fn await_all_older_copies(&mut self, member: &LocalMember) {
        let revocations = member.replication.all_revocations();
        if !revocations.is_empty() {
            self.replicated.get_or_insert_default().unacknowledged.revocations.absorb(&revocations);
        }
    }

    /// The revocations that the next replies wait for, if there are any.
    #[inline]
    pub(crate) fn revocations(&self) -> Option<&PendingRevocations> {
        Some(&self.replicated.as_ref()?.unacknowledged.revocations).filter(|revocations| !revocations.is_empty())
    }

    /// True if a request must not go to another owner yet. With `together`, it follows the earlier
    /// writes, and only this node's changes inherit their revocations.
    #[inline]
    pub(crate) fn could_overtake(&self, topology: &Topology) -> bool {
        topology.is_together() && self.revocations().is_some()
    }

    pub(crate) async fn outwait_revocations(&mut self) {
        if let Some(replicated) = &mut self.replicated {
            replicated.unacknowledged.revocations.over().await;
            replicated.unacknowledged.revocations = PendingRevocations::default();
        }
    }

    /// Writes the client's messages. The client may read a key because of a message, so they wait
    /// like the reply to a read of any key.
    pub(crate) fn write_pushes(&mut self, member: Option<&LocalMember>, reply: &mut Reply) {
        self.had_pushes = true;
        self.client.write_pushes(reply);
        if let Some(member) = member {
            self.await_all_older_copies(member);
        }
    }

    /// True if replicas may answer the session's reads. The owner must see the reads of a client
    /// that tracks or watches keys, and the node's own requests are meant for owners.
    #[inline]
    pub(crate) fn reads_replicas(&self) -> bool {
        let is_plain_client = self.entry_port == EntryPort::Open && !self.caller.is_internal && !self.caller.is_part;
        (is_plain_client || self.caller.is_relayed) && self.tracks.is_none() && self.transaction.is_none()
    }

    /// Makes the next replies wait for earlier changes of these keys. If too few replicas held a
    /// value, it could be lost with its owner after a client has read it. But a slot that lacks
    /// replicas accepts no writes, so reads need not wait until a new replica is filled.
    #[inline(always)]
    pub(crate) fn await_earlier_changes(&mut self, member: &LocalMember, keys: &[Key<'_>], by_all: bool) {
        if member.replication.needed_replicas() > 0 || by_all {
            let unacknowledged = &mut self.replicated.get_or_insert_default().unacknowledged;
            unacknowledged.by_all |= by_all;
            let see = if by_all { Replication::seen } else { Replication::seen_unless_safe };
            for key in keys {
                see(&member.replication, key.slot(), &mut unacknowledged.recorded);
            }
        }
        for key in keys {
            self.await_older_copies(member, key);
        }
    }

    /// Notes a write that this node has made for the session and sent to replicas. With
    /// `--min-acks` above 1, or with `by_all`, the next replies wait for the replicas.
    pub(crate) fn wrote_here(&mut self, member: &LocalMember, recorded: &Recorded, by_all: bool) {
        let replicated = self.replicated.get_or_insert_default();
        if member.replication.needed_replicas() > 0 || by_all {
            replicated.unacknowledged.recorded.absorb(recorded);
        }
        replicated.unacknowledged.disks |= recorded.awaits_disk;
        member.replication.remember(&mut replicated.written, recorded);
    }

    /// Makes the next replies wait until the append-only log is on disk.
    pub(crate) fn await_disks(&mut self) {
        self.replicated.get_or_insert_default().unacknowledged.disks = true;
    }

    /// Notes that another node has written for the session.
    pub(crate) fn wrote_at(&mut self, writer: Incarnation) {
        let elsewhere = &mut self.replicated.get_or_insert_default().elsewhere;
        if !elsewhere.contains(&writer) {
            elsewhere.push(writer);
        }
    }

    /// Adds the conditions and writes of one part of a request, which ran in its own session
    /// ([`Self::for_a_part`]). Writes of this node are left out:
    /// [`Engine::absorb`](crate::engine::Engine) adds them, because this needs the state of the
    /// replicas.
    pub(crate) fn absorb(&mut self, part: Session) {
        self.by_lease |= part.by_lease;
        if let Some(part) = part.replicated {
            let replicated = self.replicated.get_or_insert_default();
            replicated.unacknowledged.absorb(part.unacknowledged);
            part.elsewhere.into_iter().for_each(|writer| self.wrote_at(writer));
        }
    }

    /// Creates a session for one part of a request of this session, such as one key of an MSET.
    pub fn for_a_part(&self, entry_port: EntryPort, now: UnixMillis) -> Session {
        let mut part = Session::new(Arc::clone(&self.client), self.worker, true, entry_port);
        if let Some(revocations) = self.revocations() {
            // The part's changes must not be shown before the session's earlier ones.
            part.replicated.get_or_insert_default().unacknowledged.revocations.absorb(revocations);
        }
        part.caller.is_internal |= self.caller.is_internal;
        part.caller.is_part = true;
        let (tracks, account) = (self.tracks.clone(), self.account.clone());
        Session { db: self.db, no_touch: self.no_touch, now, tracks, account, ..part }
    }

    /// The clients that the session's CLIENT LIST and similar commands concern.
    pub fn reach(&self, core: &Core) -> Reach {
        if self.entry_port == EntryPort::Open && core.shares_clients() { Reach::Cluster } else { Reach::Process }
    }

    /// Changes the session's user.
    pub(crate) fn set_account(&mut self, account: Option<Arc<Account>>) {
        account.as_ref().map_or(DEFAULT, |account| &account.name).clone_into(&mut self.client.labels.lock().user);
        self.account = account;
    }

    /// Lets EXEC fail, because a command could not be queued.
    #[cold]
    pub(crate) fn abort_transaction(&mut self) {
        if let Some(transaction) = self.transaction.as_mut().filter(|_| self.is_queueing) {
            transaction.is_aborted = true;
        }
    }

    /// True if this session runs a part of a request for one of this node's own connections, on the
    /// connection's thread. Only a listed client has an id.
    pub(crate) fn is_own_part(&self) -> bool {
        self.entry_port == EntryPort::Peer && self.client.id != 0
    }

    /// True if this thread counts the commands that the session's scripts call.
    pub(crate) fn is_counted(&self) -> bool {
        !self.caller.is_internal || self.is_own_part()
    }

    /// The undeclared keys that a script needs.
    pub(crate) fn further_keys(&self) -> Vec<Bytes> {
        self.run.script.as_ref().map(|request| request.further_keys.clone()).unwrap_or_default()
    }

    /// Ends the effect of READONLY.
    pub(crate) fn end_readonly(&mut self) {
        self.readonly = false;
        *self.client.reader.lock() = None;
    }

    /// Notes an error reply to the client.
    pub(crate) fn note_error(&mut self, line: &[u8]) {
        self.is_unsure |= line.starts_with(b"UNSURE ");
    }

    /// Selects a database.
    pub(crate) fn select(&mut self, db: u16) {
        self.db = db;
        self.client.db.store(db, Relaxed);
    }

    /// Forgets the queued commands and the watched keys.
    pub(crate) fn end_transaction(&mut self) {
        self.transaction = None;
        self.stop_queueing();
    }

    /// Ends the state between MULTI and EXEC, but keeps the transaction.
    pub(crate) fn stop_queueing(&mut self) {
        self.is_queueing = false;
        self.client.queued.store(NOT_QUEUEING, Relaxed);
    }

    /// True if requests may be sent to their owners before their turn, in bundles
    /// ([`crate::engine`]). In a transaction, requests are queued instead. With OPTIN or OPTOUT,
    /// they may not be sent, because a bundle has one tracking flag for all of its requests.
    /// Bundles are sent only when no earlier one is under way, because an owner keeps the order of
    /// requests only within a bundle.
    #[inline]
    pub(crate) fn sends_ahead(&self) -> bool {
        let allows = |tracks: &Tracks| !matches!(tracks.mode, Mode::OptIn | Mode::OptOut);
        let forwards = self.entry_port == EntryPort::Open || self.caller.is_relayed;
        forwards && self.ahead.is_none() && !self.is_queueing && self.tracks.as_deref().is_none_or(allows)
    }

    /// How the session's reads are tracked.
    pub(crate) fn tracks(&self) -> Option<Tracks> {
        self.tracks.as_deref().copied()
    }

    /// Ends the effect of CLIENT CACHING, which lasts for one command.
    #[inline]
    pub(crate) fn end_caching(&mut self) {
        if let Some(tracks) = &mut self.tracks {
            tracks.caching = false;
        }
    }

    /// True if the client wants the reply to the last request (`CLIENT REPLY`). Call this once for
    /// each request, because it also advances `CLIENT REPLY SKIP`.
    #[inline]
    pub fn sends_reply(&mut self) -> bool {
        match self.replies {
            Replies::On => true,
            Replies::Off => false,
            Replies::SkipNext => {
                self.replies = Replies::On;
                false
            }
            Replies::SkipAfterThis => {
                self.replies = Replies::SkipNext;
                false
            }
        }
    }
}
