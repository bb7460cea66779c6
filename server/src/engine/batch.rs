//! Requests that arrived together. The memory of their keys is prefetched before the first request
//! runs.
//!
//! A request in a pipeline spends most of its time waiting for memory, because the key's table and
//! its record are rarely in the processor's caches. So the slots and hashes of all keys in a batch
//! are computed first, and the store prefetches all their memory at once. When a request's turn
//! comes, its memory is in the cache.

mod plan;

use std::sync::Arc;

use arc_swap::Guard;
use arrayvec::ArrayVec;
use forebay_cluster::Topology;
use forebay_resp::{Args, Reply};
use forebay_store::{Key, MAX_PREFETCHED};

use super::local::gates;
use super::{Engine, FirstRun, Request, Step, Wait};
use crate::base::clock::Instant;
use crate::command::call::AsyncAction;
use crate::command::call::command::Command;
use crate::command::call::spec::{Categories, Flags, InvalidKeyCount, Run};
use crate::command::session::Session;
use crate::replication::read_leases::LeaseTime;

/// The most requests in one batch. In a pipeline of small transactions, only half of them have a
/// key.
pub const BATCH_REQUESTS: usize = 2 * BATCH_KEYS;

/// The most keys in one batch.
const BATCH_KEYS: usize = MAX_PREFETCHED;
const _: () = assert!(BATCH_KEYS <= u8::MAX as usize, "a key's index in the batch fits a byte");

/// Requests of one connection, in order, that are about to run. All of them see one topology.
pub struct Batch<'s, 'b> {
    engine: &'b Engine,
    topology: Guard<Arc<Topology>>,
    requests: &'s mut Requests<'b>,
    keys: &'s mut Keys<'b>,
    /// The keys of a request that has more keys than a batch can hold.
    many: Vec<Key<'b>>,
    /// The categories of all commands.
    categories: Categories,
    /// The flags of all commands.
    flags: Flags,
    /// The time at which the batch began. `None` if no replica answers reads of this process.
    began: Option<LeaseTime>,
}

/// Room for a batch's requests. Requests and keys take some kilobytes. The caller keeps them on its
/// stack, so that they are not copied when the batch is moved. The caller must not be an async
/// function, because then they would be part of every connection's memory.
pub type Requests<'b> = ArrayVec<Prepared<'b>, BATCH_REQUESTS>;
/// Room for a batch's keys; see [`Requests`].
pub type Keys<'b> = ArrayVec<Key<'b>, BATCH_KEYS>;

/// A request that waits for its turn in the batch, with its command and its hashed keys.
#[derive(Clone, Copy)]
pub struct Prepared<'b> {
    args: Args<'b>,
    /// `None` if the request does not resolve to a command.
    command: Option<&'static Command>,
    keys: Result<KeysAt, InvalidKeyCount>,
}

/// The place of a request's keys in the batch.
#[derive(Clone, Copy)]
enum KeysAt {
    /// In [`Batch::keys`], from `first` up to `end`.
    Batch { first: u8, end: u8 },
    /// In [`Batch::many`].
    Many,
    /// The keys were not hashed, because an earlier batch has sent the request to their owner.
    Skipped,
}

impl Engine {
    /// Creates an empty batch with room in `requests` and `keys`, which must be empty.
    #[inline]
    pub fn batch<'s, 'b>(&'b self, requests: &'s mut Requests<'b>, keys: &'s mut Keys<'b>) -> Batch<'s, 'b> {
        debug_assert!(requests.is_empty() && keys.is_empty(), "a batch begins without requests");
        let topology = self.node.topology.load();
        Batch {
            engine: self,
            began: if topology.is_alone() { None } else { self.lease_time() },
            topology,
            requests,
            keys,
            many: Vec::new(),
            categories: Categories::empty(),
            flags: Flags::empty(),
        }
    }
}

impl<'b> Batch<'_, 'b> {
    /// Adds a request, or leaves it to the next batch if its keys do not fit. Returns true if
    /// another request may be added. Returns false if the batch has no room, or if the request does
    /// not resolve to a command that runs on keys. Other commands may change the session, on which
    /// later requests depend, unless they have [`Flags::CONTINUES_BATCH`].
    #[inline(always)]
    pub fn add(&mut self, session: &Session, args: Args<'b>) -> bool {
        let table = self.engine.table;
        let Some(command) = table.resolve_plain(args).or_else(|| table.resolve(args).ok()) else {
            self.requests.push(Prepared { args, command: None, keys: Ok(KeysAt::NONE) });
            return false;
        };
        if session.ahead.as_ref().is_some_and(|ahead| ahead.is_sent(self.requests.len())) {
            self.requests.push(Prepared { args, command: Some(command), keys: Ok(KeysAt::Skipped) });
            return !self.requests.is_full();
        }
        let keys = match args.get(1) {
            Some(_) if command.has_one_key && self.keys.is_full() => return false,
            Some(key) if command.has_one_key => Ok(self.add_key(session.db, key)),
            _ => match self.add_keys(session.db, command, args).transpose() {
                Some(keys) => keys,
                None => return false,
            },
        };
        self.requests.push(Prepared { args, command: Some(command), keys });
        self.categories |= command.spec.categories;
        self.flags |= command.spec.flags;
        let keeps_session =
            matches!(command.spec.run, Run::Keys(_)) || command.spec.flags.contains(Flags::CONTINUES_BATCH);
        keeps_session && !self.requests.is_full()
    }

    #[inline]
    fn add_key(&mut self, db: u16, key: &'b [u8]) -> KeysAt {
        let first = self.keys.len() as u8;
        self.keys.push(self.engine.key(db, key));
        KeysAt::Batch { first, end: first + 1 }
    }

    /// `None` if there is not enough room. An empty batch has room for any request.
    fn add_keys(&mut self, db: u16, command: &Command, args: Args<'b>) -> Result<Option<KeysAt>, InvalidKeyCount> {
        let positions = command.spec.key_positions(args)?;
        let engine = self.engine;
        let keys = positions.iter().filter_map(|&at| args.get(at as usize)).map(|bytes| engine.key(db, bytes));
        if positions.len() <= self.keys.remaining_capacity() {
            let first = self.keys.len() as u8;
            self.keys.extend(keys);
            return Ok(Some(KeysAt::Batch { first, end: self.keys.len() as u8 }));
        }
        if !self.requests.is_empty() {
            return Ok(None);
        }
        self.many.extend(keys);
        Ok(Some(KeysAt::Many))
    }

    /// Prefetches the memory of the keys if there are several. A single key gains nothing from it.
    #[inline]
    pub fn prefetch(&self, session: &Session) {
        if self.topology.is_alone() || self.keys.len() < 2 {
            self.prefetch_keys(self.keys);
        } else if !session.ahead.as_ref().is_some_and(|ahead| ahead.has_awaited()) {
            // After a wait for other nodes, the batch is prepared again.
            self.prefetch_own_keys();
        }
    }

    /// Leaves out the keys that other nodes will read.
    #[inline(never)]
    fn prefetch_own_keys(&self) {
        let Some(member) = self.engine.node.member() else { return };
        let is_leased = |slot| self.began.is_some_and(|now| member.replication.readable.is_leased(slot, now));
        let is_own = |key: &Key<'_>| is_leased(key.slot()) | self.topology.is_here(key.slot());
        if self.keys.iter().all(is_own) {
            return self.prefetch_keys(self.keys);
        }
        self.prefetch_keys(&self.keys.iter().copied().filter(is_own).collect::<Keys<'_>>());
    }

    /// Skips a pipeline for one key, such as a queue, because only its first request waits for memory.
    #[inline]
    fn prefetch_keys(&self, keys: &[Key<'_>]) {
        if keys.iter().skip(1).any(|key| key.hash() != keys[0].hash()) {
            self.engine.node.store.prefetch(keys);
            if self.categories.intersects(Categories::LIST.union(Categories::SET).union(Categories::SORTEDSET)) {
                self.engine.node.store.prefetch_collections(keys);
            }
            if gates::writes(self.flags) || self.categories.contains(Categories::SCRIPTING) {
                self.prefetch_logs();
            }
        }
    }

    /// Prefetches the replication logs of the slots that the requests may change here.
    #[inline(never)]
    fn prefetch_logs(&self) {
        let Some(member) = self.engine.node.member() else { return };
        let may_write = |command: &Command| !command.spec.flags.contains(Flags::READONLY);
        let writes = self.requests.iter().filter(|prepared| prepared.command.is_some_and(may_write));
        let keys = writes.filter_map(|prepared| prepared.keys.ok()).flat_map(|place| self.keys_at(place));
        member.replication.prefetch_logs(keys.take(BATCH_KEYS).filter(|key| self.topology.is_here(key.slot())));
    }

    /// `None` if the command is unknown, waits or names no keys, or if its keys were not hashed.
    fn keys_of(&self, prepared: &Prepared<'b>) -> Option<&[Key<'b>]> {
        let place = prepared.keys.ok().filter(|place| !matches!(place, KeysAt::Skipped))?;
        let keys = self.keys_at(place);
        let spec = prepared.command?.spec;
        (matches!(spec.run, Run::Keys(_)) && !spec.is_waiting(prepared.args) && !keys.is_empty()).then_some(keys)
    }

    #[inline]
    fn keys_at(&self, place: KeysAt) -> &[Key<'b>] {
        match place {
            KeysAt::Batch { first, end } => &self.keys[usize::from(first)..usize::from(end)],
            KeysAt::Many => &self.many[..],
            KeysAt::Skipped => &[],
        }
    }

    /// The number of requests in the batch.
    #[inline]
    pub fn count(&self) -> usize {
        self.requests.len()
    }

    /// The command of the request at index `at`, if it resolved to one.
    pub(super) fn command(&self, at: usize) -> Option<&'static Command> {
        self.requests[at].command
    }

    /// True if request `at` is about all keys, and the batch's topology is older than `epoch`.
    #[inline]
    pub(super) fn lags(&self, at: usize, epoch: u64) -> bool {
        self.topology.epoch() < epoch
            && self.requests[at].command.is_some_and(|command| command.spec.everywhere.is_some())
    }

    /// Runs request `at` until it is done or has to wait, and appends the reply, if any, to
    /// `reply`. `clock` is the time at which the previous request ended. If request `at` is done,
    /// `clock` is set to the end of that request.
    #[inline]
    pub fn begin(&self, at: usize, session: &mut Session, reply: &mut Reply, clock: &mut Instant) -> Step {
        let Prepared { args, command, keys } = self.requests[at];
        let Some(command) = command else {
            return self.engine.refuse(session, args, reply);
        };
        if session.ahead.is_some()
            && let Some(step) = self.engine.take_ahead(session, command, args, reply, clock)
        {
            return step;
        }
        debug_assert!(!matches!(keys, Ok(KeysAt::Skipped)), "a request that runs here has hashed keys");
        let keys = keys.map(|place| self.keys_at(place));
        let is_in_pipeline = at + 1 < self.requests.len() && session.sends_ahead();
        let turn = FirstRun { began: self.began, is_in_pipeline };
        let request = Request { command, args, keys, topology: &self.topology, turn };
        match self.engine.admit(session, &request, reply, clock) {
            Step::Wait(Wait::AsyncAction(AsyncAction::Transaction)) if session.is_queueing => {
                self.send_exec(at, session, reply)
            }
            Step::Wait(wait) if is_in_pipeline => self.wait_in_pipeline(at, request, wait, session, reply, clock),
            step => step,
        }
    }
}

impl KeysAt {
    const NONE: KeysAt = KeysAt::Batch { first: 0, end: 0 };
}
