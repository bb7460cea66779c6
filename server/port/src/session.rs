//! Follows the role, the settings and the transaction of a connection.
//!
//! Only a query tells them for certain, the *probe*. To spare most connections that query, a
//! session has a *history*: a digest of its login and of each `SET` since. Sessions with equal
//! histories have equal facts, so one probe serves them all. A statement with an unknown effect
//! ends the history, and the next read that could hit needs a probe of its own.
//!
//! A history also relies on the [`Knowledge`], which can be two seconds old. A function that is newer
//! could change a setting, and a role could have new defaults. So a session is *in doubt* from its
//! login, and after each statement that runs code, until later knowledge shows no change. Meanwhile, a
//! result that depends on the role or the tenant needs a probe, and no other session gets that probe's facts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Instant;

use dashmap::DashMap;
use foldhash::fast::RandomState;
use forebay_origin::{MAX_INPUTS, Profile, SessionFacts, SessionInputs};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use crate::cluster::facts::Knowledge;
use crate::statement::effect::Change;

/// The most bytes of all facts. At this limit, all are forgotten. Each tenant has facts of its own.
const MAX_BYTES: usize = 16 << 20;

/// The estimated bytes of one history's facts, of each of their inputs besides its texts, and of a profile.
const BYTES_OF_FACTS: usize = 1024;
const BYTES_OF_INPUT: usize = 64;
const BYTES_OF_PROFILE: usize = 4096;

/// The transaction status in `ReadyForQuery`, outside a transaction and in one that has not failed.
pub(crate) const IDLE: u8 = b'I';
pub(crate) const IN_TRANSACTION: u8 = b'T';

pub(crate) type History = [u8; 32];

/// The facts of each history that was probed.
#[derive(Default)]
pub(crate) struct KnownSessions {
    by_history: DashMap<History, Arc<KnownSession>, RandomState>,
    /// By their digests.
    profiles: DashMap<History, Arc<Profile>, RandomState>,
    bytes: AtomicUsize,
    /// The custom settings that probes read, and their number.
    inputs: Mutex<BTreeSet<String>>,
    input_count: AtomicUsize,
    /// True once a query depends on the role or on a custom setting.
    has_inputs: AtomicBool,
}

pub(crate) struct KnownSession {
    pub(crate) facts: SessionFacts,
    pub(crate) profile_digest: History,
    /// The history that stands for all with the same login and these facts. It keeps their number
    /// small if a session changes a setting back and forth.
    canonical: History,
}

pub(crate) struct Session {
    /// The digest of the login. It stands for the values to which `RESET` returns.
    login: History,
    /// The [epoch](KnownSessions::epoch) for which the history holds.
    epoch: u64,
    history: Option<History>,
    /// The facts of the history, once they were looked up.
    known: Option<Arc<KnownSession>>,
    /// The last moment at which the session may have changed unnoticed.
    doubt: Option<Instant>,
    pub(crate) status: u8,
    transaction: Transaction,
}

/// The statements since the session was last idle.
#[derive(Default)]
struct Transaction {
    has_begun: bool,
    /// True if a `ReadyForQuery` has shown it as open.
    was_open: bool,
    has_written: bool,
    /// True if its last statement was a rollback.
    is_rolled_back: bool,
    isolation: Isolation,
    settings: ChangedSettings,
    /// True after an error or a rollback, which undo changes of settings.
    has_undone: bool,
    /// True after a commit, a rollback or an error since the last `ReadyForQuery`.
    has_boundary: bool,
}

#[derive(Default, Clone, Copy)]
enum Isolation {
    #[default]
    Unknown,
    /// The default level of a session with this history.
    DefaultOf(History),
    /// True for READ COMMITTED.
    Known(bool),
}

#[derive(Default, Clone, Copy)]
enum ChangedSettings {
    #[default]
    None,
    /// Only `SET LOCAL` has changed this former history.
    Local(Option<History>),
    /// Only `SET`.
    Lasting,
    Mixed,
}

/// The verdict on a session before a read.
pub(crate) enum Fitness {
    /// The cache may answer it, with this profile.
    Known(Arc<KnownSession>),
    NeedsProbe,
    /// Postgres must answer it.
    Unfit,
}

impl Session {
    /// `login` must cover the startup message, the server's parameters, and the epoch of its
    /// defaults.
    pub(crate) fn new(login: History, epoch: u64) -> Session {
        let history = Some(chain(&login, &epoch.to_ne_bytes()));
        Session {
            login,
            epoch,
            history,
            known: None,
            doubt: Some(Instant::now()),
            status: IDLE,
            transaction: Transaction::default(),
        }
    }

    pub(crate) fn history(&self) -> Option<History> {
        self.history
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.status == IDLE
    }

    /// True unless the transaction has written or failed.
    #[inline]
    pub(crate) fn may_hit(&self) -> bool {
        self.is_idle() || self.status == IN_TRANSACTION && !self.transaction.has_written
    }

    pub(crate) fn has_written(&self) -> bool {
        self.transaction.has_written
    }

    #[inline]
    pub(crate) fn note_write(&mut self) {
        self.transaction.has_written = true;
    }

    /// Notes the end of a statement that may have run code.
    #[inline]
    pub(crate) fn note_doubt(&mut self) {
        self.doubt = Some(Instant::now());
    }

    /// Ends the history if the session is in doubt. True if it was.
    pub(crate) fn end_doubt(&mut self) -> bool {
        let was_in_doubt = self.doubt.take().is_some();
        if was_in_doubt {
            self.end_history();
        }
        was_in_doubt
    }

    /// Notes a change by a statement that has ended, with or without an error.
    pub(crate) fn apply(&mut self, change: &Change) {
        let (former, transaction) = (self.history, &mut self.transaction);
        let (history, is_local) = match *change {
            Change::Begin(level) => {
                // Within a transaction, `BEGIN` does nothing, unless a commit in the same text
                // precedes it.
                let default = former.filter(|_| !std::mem::replace(&mut transaction.has_begun, true));
                let default = default.map_or(Isolation::Unknown, Isolation::DefaultOf);
                return transaction.isolation = level.map_or(default, Isolation::Known);
            }
            Change::Isolation(level) => {
                return transaction.isolation = level.map_or(Isolation::Unknown, Isolation::Known);
            }
            Change::Deallocate(_) => return,
            Change::Set { digest, is_local } => (former.map(|former| chain(&former, &digest)), Some(is_local)),
            Change::Reset => (Session::new(self.login, self.epoch).history, Some(false)),
            Change::Unknown => (None, None),
        };
        transaction.settings = match (transaction.settings, is_local) {
            (ChangedSettings::None, Some(true)) => ChangedSettings::Local(former),
            (local @ ChangedSettings::Local(_), Some(true)) => local,
            (ChangedSettings::None | ChangedSettings::Lasting, Some(false)) => ChangedSettings::Lasting,
            _ => ChangedSettings::Mixed,
        };
        self.set_history(history);
    }

    /// Notes the tag of a `CommandComplete`. True if it reports the commit of a write.
    #[inline]
    pub(crate) fn completed(&mut self, tag: &[u8]) -> bool {
        let (transaction, is_commit) = (&mut self.transaction, tag.starts_with(b"COMMIT"));
        transaction.is_rolled_back = tag.starts_with(b"ROLLBACK");
        transaction.has_undone |= transaction.is_rolled_back;
        transaction.has_boundary |= is_commit || transaction.is_rolled_back;
        is_commit && transaction.has_written
    }

    pub(crate) fn failed(&mut self) {
        (self.transaction.has_undone, self.transaction.has_boundary) = (true, true);
        self.transaction.is_rolled_back = false;
    }

    /// Notes a `ParameterStatus`. Without a statement that explains it, Postgres has read its files
    /// again.
    pub(crate) fn note_parameter(&mut self) {
        if matches!(self.transaction.settings, ChangedSettings::None) {
            self.set_history(None);
        }
    }

    /// Notes a `ReadyForQuery`. True if a write may have been committed.
    #[inline]
    pub(crate) fn ready(&mut self, status: u8) -> bool {
        self.status = status;
        if status != IDLE {
            (self.transaction.has_begun, self.transaction.was_open) = (true, true);
            let has_boundary = std::mem::take(&mut self.transaction.has_boundary);
            if has_boundary && !matches!(self.transaction.settings, ChangedSettings::None) {
                self.set_history(None);
            }
            return false;
        }
        let ended = std::mem::take(&mut self.transaction);
        match ended.settings {
            ChangedSettings::None => {}
            ChangedSettings::Lasting if !ended.has_undone => {}
            ChangedSettings::Local(former) => self.set_history(former),
            ChangedSettings::Lasting | ChangedSettings::Mixed => self.set_history(None),
        }
        ended.has_written && !(ended.was_open && ended.is_rolled_back)
    }

    #[inline]
    pub(crate) fn fitness(&mut self, sessions: &KnownSessions, knowledge: &Knowledge) -> Fitness {
        let epoch = sessions.epoch(knowledge);
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.end_history();
        }
        self.doubt.take_if(|at| *at < knowledge.read_after);
        if self.known.is_none() {
            self.known = self.history.and_then(|history| sessions.get(&history));
            self.history = self.known.as_ref().map(|known| known.canonical).or(self.history);
        }
        let reads_committed = match self.transaction.isolation {
            _ if self.is_idle() => self.known.as_ref().map(|known| known.facts.reads_committed),
            Isolation::Known(level) => Some(level),
            Isolation::DefaultOf(history) => sessions.get(&history).map(|known| known.facts.reads_committed),
            Isolation::Unknown => None,
        };
        match (&self.known, reads_committed) {
            (_, Some(false)) => Fitness::Unfit,
            (Some(known), Some(true)) if known.facts.is_special => Fitness::Unfit,
            (Some(known), Some(true)) => Fitness::Known(Arc::clone(known)),
            _ => Fitness::NeedsProbe,
        }
    }

    /// Notes the result of a probe, and whether the present transaction is READ COMMITTED.
    pub(crate) fn probed(&mut self, sessions: &KnownSessions, mut facts: SessionFacts, reads_committed: bool) {
        let profile_digest = Sha256::digest(facts.profile.definition_of("")).into();
        let canonical = chain(&self.login, format!("{} {facts:?}", self.epoch).as_bytes());
        sessions.make_room(&mut facts, profile_digest);
        let known = Arc::new(KnownSession { facts, profile_digest, canonical });
        let is_shared = self.doubt.is_none() || !sessions.has_inputs.load(SeqCst);
        for history in self.history.filter(|_| is_shared).into_iter().chain([canonical]) {
            sessions.by_history.insert(history, Arc::clone(&known));
        }
        (self.history, self.known) = (Some(canonical), Some(known));
        if self.is_idle() {
            self.doubt = None;
        } else {
            self.transaction.isolation = Isolation::Known(reads_committed);
        }
    }

    /// The end of the transaction must not bring a former history back either.
    fn end_history(&mut self) {
        self.set_history(None);
        if !self.is_idle() {
            self.transaction.settings = ChangedSettings::Mixed;
        }
    }

    fn set_history(&mut self, history: Option<History>) {
        (self.history, self.known) = (history, None);
    }
}

impl KnownSessions {
    pub(crate) fn get(&self, history: &History) -> Option<Arc<KnownSession>> {
        self.by_history.get(history).map(|known| Arc::clone(&known))
    }

    /// Rises with [`Knowledge::epoch`], and with each new input, because sessions with equal facts may
    /// differ in that one.
    #[inline]
    pub(crate) fn epoch(&self, knowledge: &Knowledge) -> u64 {
        knowledge.epoch + self.input_count.load(SeqCst) as u64
    }

    pub(crate) fn probe_query(&self) -> String {
        SessionFacts::query(self.inputs.lock().iter())
    }

    /// Lets all later probes read these settings. False if there would be too many.
    pub(crate) fn add_inputs(&self, more: &SessionInputs) -> bool {
        let mut inputs = self.inputs.lock();
        let all = BTreeSet::from_iter(inputs.iter().chain(more.settings.keys()).cloned());
        if all.len() > MAX_INPUTS {
            return false;
        }
        self.has_inputs.store(true, SeqCst);
        self.input_count.store(all.len(), SeqCst);
        *inputs = all;
        true
    }

    /// Counts the bytes of new facts, and lets them share their profile.
    fn make_room(&self, facts: &mut SessionFacts, digest: History) {
        let of_inputs = facts.inputs.iter().map(|(name, value)| BYTES_OF_INPUT + name.len() + value.len());
        let of_profile = if self.profiles.contains_key(&digest) { 0 } else { BYTES_OF_PROFILE };
        if self.bytes.fetch_add(BYTES_OF_FACTS + of_inputs.sum::<usize>() + of_profile, Relaxed) > MAX_BYTES {
            self.bytes.store(0, Relaxed);
            self.by_history.clear();
            self.profiles.clear();
        }
        let shared = Arc::clone(&self.profiles.entry(digest).or_insert_with(|| Arc::clone(&facts.profile)));
        facts.profile = shared;
    }
}

pub(crate) fn chain(history: &History, more: &[u8]) -> History {
    Sha256::new().chain_update(history).chain_update(more).finalize().into()
}
