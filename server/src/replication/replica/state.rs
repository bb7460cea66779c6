//! The state of a node's copy of one slot, and all its transitions ([`next`]).
//!
//! | State | Role | The data | Records of the owner |
//! |---|---|---|---|
//! | `Away` | none | does not exist | |
//! | `Vouched` | none | comes from this node's former cluster | |
//! | `Kept` | none | is restored | |
//! | `Owner` | owner | is served | |
//! | `Orphaned` | replica | is restored, and the slot has no owner | |
//! | `Restored` | replica | is restored, and lacks the owner's writes | wait for a sync |
//! | `Detached` | replica | is live, with any [`Content`] | wait for `Follow` or a sync |
//! | `Filling` | replica | was never complete | bring a full sync |
//! | `Resyncing` | replica | has old entries beside new ones | bring a full sync |
//! | `Verifying` | replica | is restored, at its position | bring a partial sync, up to its digest |
//! | `CatchingUp` | replica | is live, at its position | bring a partial sync |
//! | `Following` | replica | is live, at its position | bring each new effect |
//!
//! Data is *restored* if it comes from a disk, or from before its node was declared down or its slot
//! was lost. It may then differ from its position in ways that the node does not know. Other data is
//! *live*. A replica takes one of these ways to `Following`:
//!
//! ```text
//! Detached ─Follow─────────────────────────────────────────▶ Following
//! Detached ─Continue─────────────────────▶ CatchingUp ─End─▶ Following
//! Restored ─Continue─▶ Verifying ─Digest─▶ CatchingUp ─End─▶ Following
//! either   ─Begin────▶ Filling or Resyncing ───────────End─▶ Following
//! ```
//!
//! **Invariants.** The tests check them for every state with every event.
//!
//! 1. *A replica takes records only from one stream of the owner in its role.* Only the cluster changes
//!    the role, and each change ends that.
//! 2. *After a replica has rejected a record, it takes no more of that stream* until a `Follow`,
//!    `Continue` or `Begin`. It reports the first rejection, so the owner never counts a skipped record.
//! 3. *Only a full sync repairs a replica that is incomplete, mixed or diverged.*
//! 4. *Restored data becomes a live replica only by a digest that equals the owner's.*
//! 5. *A replica's live data is discarded only if it was never complete,* the cluster takes the slot away,
//!    or a disk has newer data. So a replica can be promoted at any moment of a full sync.
//! 6. *The append-only log has only data that has one position.*
//!
//! An effect that succeeds is no event, because it only advances the position. The callers keep the
//! positions, and tell [`next`] the results of comparing them.

use forebay_cluster::NodeNumber;

use ReplicaState::{
    Away, CatchingUp, Detached, Filling, Following, Kept, Orphaned, Owner, Restored, Resyncing, Verifying, Vouched,
};

/// The state of this node's copy of a slot. The head of this module has the table of states.
///
/// - `since` is the epoch at which the slot got its present owner, or lost the last one.
/// - `reported` is the stream whose sender knows that this node skips its records of the slot.
/// - `is_behind` is true if the replica is known or likely to lack effects, and no sync has ended since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::replication) enum ReplicaState {
    Away { reported: u64 },
    Vouched { marks: Marks, reported: u64 },
    Kept { data: RestoredData, reported: u64 },
    Owner { since: u64, is_logged: bool, reported: u64 },
    Orphaned { since: u64, data: RestoredData, reported: u64 },
    Restored { owner: NodeNumber, since: u64, content: Content, reported: u64 },
    Detached { owner: Option<NodeNumber>, since: u64, content: Content, is_behind: bool, reported: u64 },
    Filling { upstream: Upstream, is_behind: bool, lacks_entries: bool },
    Resyncing { upstream: Upstream, is_behind: bool, lacks_entries: bool },
    Verifying { upstream: Upstream, marks: Marks },
    CatchingUp { upstream: Upstream, marks: Marks },
    Following { upstream: Upstream, marks: Marks },
}

/// The stream number that stands for no stream.
pub(in crate::replication) const NO_STREAM: u64 = 0;

/// A stream of the node that took the slot over in epoch `since`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::replication) struct Upstream {
    pub(in crate::replication) owner: NodeNumber,
    pub(in crate::replication) since: u64,
    pub(in crate::replication) stream: u64,
}

/// How a slot's entries relate to its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::replication) enum Content {
    /// The data was never complete, so it has no position. `lacks_entries` is as in [`Marks`].
    Incomplete { lacks_entries: bool },
    /// A full sync has begun and not ended, so some entries are newer than the position.
    Mixed,
    /// The position counts an effect that has failed here, or a digest has differed.
    Diverged(Marks),
    /// The data has each effect up to its position, and no later one.
    Exact(Marks),
}

/// Two independent facts about data that has one position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::replication) struct Marks {
    /// The snapshot and the append-only log have this data.
    is_logged: bool,
    /// The owner has entries that this node has evicted, or was never sent. So digests are not compared.
    lacks_entries: bool,
}

/// Restored data of a slot that no other node owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::replication) enum RestoredData {
    /// The disk is being read, or was damaged.
    Loading {
        lacks_entries: bool,
    },
    /// The disk was read. It has no rows, so it has missed no invalidations.
    Loaded(Marks),
    Outdated {
        content: Content,
        missed: Missed,
        is_behind: bool,
    },
}

/// The changes that a node's data of a slot may lack, because the node was down or the slot was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Missed {
    Invalidations,
    /// Another node has served the slot since. It may have sent later writes to the database.
    Writes,
}

/// A node's role for a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotRole {
    /// The cluster lists this node neither as the owner nor as a replica.
    Away,
    /// The node serves the slot, and became its owner in epoch `since`.
    Owner { since: u64 },
    /// The node has a replica, or is being sent one.
    Replica { owner: Option<NodeNumber>, since: u64 },
}

/// Something that happens to a node's copy of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replication) enum Event {
    /// The cluster lists this node as the owner.
    Promoted { since: u64 },
    /// The cluster lists this node as a replica: in sync, or still syncing.
    Assigned { owner: Option<NodeNumber>, since: u64, is_in_sync: bool },
    /// The cluster does not list this node.
    Unassigned { has_owner: bool },
    /// The slot has lost its owner and all replicas that were in sync.
    Lost,
    /// The cluster has declared this node down.
    DeclaredDown { missed: Missed },

    /// The node has brought the slot's complete data from its former cluster.
    Vouched,
    /// The disk has newer data than the memory.
    RestoreBegan,
    /// The disk was read without an error.
    RestoreEnded { is_logged: bool },
    /// The node has removed an entry by itself.
    Evicted,
    /// The append-only log has all data of the slot from now on, or no longer has it.
    Logged(bool),

    /// The owner names its position, which is the replica's if `is_there`.
    Follow { sender: Upstream, is_there: bool },
    /// A partial sync begins at a position, which is the replica's if `is_there`.
    Continue { sender: Upstream, is_there: bool },
    /// A full sync begins.
    Begin { sender: Upstream },
    /// An entry of a sync has arrived.
    Entry { stream: u64 },
    /// A sync has ended at the position that the replica has reached.
    End { stream: u64 },
    /// The owner has sent a digest for the replica's position.
    Digest { stream: u64, is_equal: bool },
    /// The owner keeps an entry that it has not sent.
    EntryWithheld { stream: u64 },
    /// A record does not fit the replica's position, or must be skipped.
    Mismatch { stream: u64 },
    /// An effect has advanced the position, and has then failed or panicked.
    EffectFailed { stream: u64 },
    /// The node refuses a record in any state of the slot.
    Refused { stream: u64 },
}

/// The action that the caller of [`next`] takes on the entries, or the reason to skip the record.
pub(in crate::replication) type Outcome = Result<Entries, ApplyError>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replication) enum Entries {
    Keep,
    Discard,
}

/// Why a replica did not apply a record. The owner learns of the first three reasons.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replication) enum ApplyError {
    /// The replica's data of the slot differs from the owner's.
    Diverged,
    /// The replica lacks effects, and may be able to catch up.
    Behind,
    /// The sender does not own the slot, or this node has no replica of it.
    Refused,
    /// The replica has already reported to the sender that it ignores the stream's records of this
    /// slot.
    Reported,
    Malformed,
}

const KEEP: Outcome = Ok(Entries::Keep);
const DISCARD: Outcome = Ok(Entries::Discard);

/// The state after an event.
pub(in crate::replication) fn next(state: ReplicaState, event: Event) -> (ReplicaState, Outcome) {
    match event {
        Event::Promoted { since } => promote(state, since),
        Event::Assigned { owner, since, is_in_sync } => assign(state, owner, since, is_in_sync),
        Event::Unassigned { has_owner } => unassign(state, has_owner),
        Event::Lost => (lose(state), KEEP),
        Event::DeclaredDown { missed } => (set_aside(state, missed), KEEP),

        Event::Vouched => match state {
            Away { reported } => (Vouched { marks: Marks::default(), reported }, KEEP),
            _ => (state, KEEP),
        },
        Event::RestoreBegan => begin_restore(state),
        Event::RestoreEnded { is_logged } => (end_restore(state, is_logged), KEEP),
        Event::Evicted => (state.lacking_entries(), KEEP),
        Event::Logged(is_logged) => (state.with_marks(Marks { is_logged, ..state.marks() }), KEEP),

        Event::Refused { stream } => refuse(state, stream),
        Event::Follow { sender, .. } | Event::Continue { sender, .. } | Event::Begin { sender }
            if state.role() != sender.role() =>
        {
            refuse(state, sender.stream)
        }
        Event::Follow { sender, is_there } => follow(state, sender, is_there),
        Event::Continue { sender, is_there } => begin_partial_sync(state, sender, is_there),
        Event::Begin { sender } => begin_full_sync(state, sender),

        Event::Entry { stream }
        | Event::End { stream }
        | Event::Digest { stream, .. }
        | Event::EntryWithheld { stream }
        | Event::Mismatch { stream }
        | Event::EffectFailed { stream }
            if !state.takes(stream) =>
        {
            if state.reported() == stream {
                (state, Err(ApplyError::Reported))
            } else {
                refuse(state, stream)
            }
        }
        Event::Entry { stream } => match state {
            Filling { .. } | Resyncing { .. } | Verifying { .. } => (state, KEEP),
            _ => request_full_sync(state, stream),
        },
        Event::End { stream } => match state {
            Filling { upstream, .. } | Resyncing { upstream, .. } | CatchingUp { upstream, .. } => {
                (Following { upstream, marks: state.marks() }, KEEP)
            }
            _ => request_full_sync(state, stream),
        },
        Event::Digest { stream, is_equal } => match state {
            Verifying { upstream, marks } if is_equal => (CatchingUp { upstream, marks }, KEEP),
            CatchingUp { marks, .. } | Following { marks, .. } if is_equal || marks.lacks_entries => (state, KEEP),
            _ => diverge(state, stream),
        },
        Event::EntryWithheld { .. } => (state.lacking_entries(), KEEP),
        Event::Mismatch { stream } => request_full_sync(state, stream),
        Event::EffectFailed { stream } => diverge(state, stream),
    }
}

fn promote(state: ReplicaState, since: u64) -> (ReplicaState, Outcome) {
    let owner = |is_logged| Owner { since, is_logged, reported: NO_STREAM };
    match state.content() {
        _ if state.role() == (SlotRole::Owner { since }) => (state, KEEP),
        Content::Incomplete { .. } => (owner(false), DISCARD),
        // After a panic, the memory may have a part of an effect that the log lacks.
        Content::Mixed | Content::Diverged(_) => (owner(false), KEEP),
        Content::Exact(marks) => (owner(marks.is_logged), KEEP),
    }
}

fn assign(state: ReplicaState, owner: Option<NodeNumber>, since: u64, is_in_sync: bool) -> (ReplicaState, Outcome) {
    let (content, reported) = (state.content(), NO_STREAM);
    match (owner, state.restored_data()) {
        // Restored data is not the replica that the cluster counts as in sync.
        (Some(_), Some(_)) if is_in_sync => {
            (Detached { owner, since, content: Content::EMPTY, is_behind: false, reported }, DISCARD)
        }
        _ if state.role() == (SlotRole::Replica { owner, since }) => (state, KEEP),
        (Some(owner), Some(_)) => (Restored { owner, since, content, reported }, KEEP),
        (None, Some(data)) => (Orphaned { since, data, reported }, KEEP),
        (_, None) => {
            let is_behind = state.is_behind() || owner.is_some() && !is_in_sync;
            (Detached { owner, since, content, is_behind, reported }, KEEP)
        }
    }
}

/// Restored data stays until the slot has an owner, because it may be the last copy.
fn unassign(state: ReplicaState, has_owner: bool) -> (ReplicaState, Outcome) {
    match state.restored_data() {
        Some(data) if !has_owner => (Kept { data, reported: state.reported() }, KEEP),
        _ => (ReplicaState::default(), DISCARD),
    }
}

fn lose(state: ReplicaState) -> ReplicaState {
    let SlotRole::Replica { owner, since } = state.role() else { return state };
    let missed = state.missed().unwrap_or(Missed::Invalidations);
    let data = RestoredData::Outdated { content: state.content(), missed, is_behind: state.is_behind() };
    Orphaned { since, data, reported: if owner.is_none() { state.reported() } else { NO_STREAM } }
}

fn set_aside(state: ReplicaState, missed: Missed) -> ReplicaState {
    if matches!(state, Away { .. } | Vouched { .. }) {
        return state;
    }
    Kept { data: RestoredData::Outdated { content: state.content(), missed, is_behind: false }, reported: NO_STREAM }
}

/// Only a slot without an owner is restored.
fn begin_restore(state: ReplicaState) -> (ReplicaState, Outcome) {
    let data = match state.missed() {
        Some(missed) => RestoredData::Outdated { content: Content::EMPTY, missed, is_behind: false },
        None => RestoredData::Loading { lacks_entries: false },
    };
    let reported = state.reported();
    match state.role() {
        SlotRole::Away => (Kept { data, reported }, DISCARD),
        SlotRole::Replica { owner: None, since } => (Orphaned { since, data, reported }, DISCARD),
        SlotRole::Replica { .. } | SlotRole::Owner { .. } => (state, KEEP),
    }
}

/// The slot may have got an owner while the disk was read.
fn end_restore(mut state: ReplicaState, is_logged: bool) -> ReplicaState {
    let marks = Marks { is_logged, ..state.marks() };
    match &mut state {
        Kept { data, .. } | Orphaned { data, .. } => match data {
            RestoredData::Loading { .. } => *data = RestoredData::Loaded(marks),
            RestoredData::Outdated { content: content @ Content::Incomplete { .. }, .. } => {
                *content = Content::Exact(marks);
            }
            RestoredData::Loaded(_) | RestoredData::Outdated { .. } => {}
        },
        Restored { content: content @ Content::Incomplete { .. }, .. } => *content = Content::Exact(marks),
        _ => {}
    }
    state
}

/// Also after a failure, the replica no longer takes the records of an earlier stream.
fn follow(state: ReplicaState, upstream: Upstream, is_there: bool) -> (ReplicaState, Outcome) {
    let error = match state.content() {
        // A partial sync has a `Follow` where the owner has changed.
        Content::Exact(_) if is_there && state.is_catching_up_by(upstream.stream) => return (state, KEEP),
        Content::Exact(marks) if is_there && !state.is_restored() => return (Following { upstream, marks }, KEEP),
        Content::Exact(Marks { lacks_entries: false, .. }) => ApplyError::Behind,
        Content::Exact(_) | Content::Diverged(_) | Content::Mixed | Content::Incomplete { .. } => ApplyError::Diverged,
    };
    let mut state = detach(state, upstream.stream);
    if let Detached { is_behind, .. } = &mut state {
        *is_behind = true;
    }
    (state, Err(error))
}

fn begin_partial_sync(state: ReplicaState, upstream: Upstream, is_there: bool) -> (ReplicaState, Outcome) {
    match state.content() {
        Content::Exact(marks) if is_there && state.is_restored() => (Verifying { upstream, marks }, KEEP),
        Content::Exact(marks) if is_there && state.is_behind() => (CatchingUp { upstream, marks }, KEEP),
        _ => request_full_sync(state, upstream.stream),
    }
}

/// Restored entries are discarded, because beside the owner's entries they could fill the memory.
fn begin_full_sync(state: ReplicaState, upstream: Upstream) -> (ReplicaState, Outcome) {
    let is_behind = state.is_behind();
    if state.is_restored() || !state.has_position() {
        (Filling { upstream, is_behind, lacks_entries: false }, DISCARD)
    } else {
        (Resyncing { upstream, is_behind, lacks_entries: false }, KEEP)
    }
}

/// A replica continues with another stream, because this stream may belong to a former owner.
fn refuse(state: ReplicaState, stream: u64) -> (ReplicaState, Outcome) {
    let takes_another = state.upstream().is_some_and(|upstream| upstream.stream != stream);
    (if takes_another { state } else { detach(state, stream) }, Err(ApplyError::Refused))
}

/// The data is still at its position. So if the report is lost, the next stream can continue there.
fn request_full_sync(state: ReplicaState, stream: u64) -> (ReplicaState, Outcome) {
    (detach(state, stream), Err(ApplyError::Diverged))
}

/// The replica remembers that its data is wrong, because the stream may end before the owner learns of it.
fn diverge(state: ReplicaState, stream: u64) -> (ReplicaState, Outcome) {
    let mut state = detach(state, stream);
    if let Restored { content, .. } | Detached { content, .. } = &mut state
        && let Content::Exact(marks) = *content
    {
        *content = Content::Diverged(marks);
    }
    (state, Err(ApplyError::Diverged))
}

/// Keeps the role and the data, takes no more records, and notes that `stream` is told so.
fn detach(mut state: ReplicaState, stream: u64) -> ReplicaState {
    let (content, is_behind) = (state.content(), state.is_behind());
    match &mut state {
        Away { reported }
        | Vouched { reported, .. }
        | Kept { reported, .. }
        | Owner { reported, .. }
        | Orphaned { reported, .. }
        | Restored { reported, .. }
        | Detached { reported, .. } => {
            *reported = stream;
            state
        }
        Verifying { upstream, .. } => {
            Restored { owner: upstream.owner, since: upstream.since, content, reported: stream }
        }
        Filling { upstream, .. }
        | Resyncing { upstream, .. }
        | CatchingUp { upstream, .. }
        | Following { upstream, .. } => {
            Detached { owner: Some(upstream.owner), since: upstream.since, content, is_behind, reported: stream }
        }
    }
}

impl Default for ReplicaState {
    fn default() -> Self {
        Away { reported: NO_STREAM }
    }
}

impl ReplicaState {
    #[inline]
    pub(in crate::replication) fn role(&self) -> SlotRole {
        match *self {
            Away { .. } | Vouched { .. } | Kept { .. } => SlotRole::Away,
            Owner { since, .. } => SlotRole::Owner { since },
            Orphaned { since, .. } => SlotRole::Replica { owner: None, since },
            Restored { owner, since, .. } => SlotRole::Replica { owner: Some(owner), since },
            Detached { owner, since, .. } => SlotRole::Replica { owner, since },
            Filling { upstream, .. }
            | Resyncing { upstream, .. }
            | Verifying { upstream, .. }
            | CatchingUp { upstream, .. }
            | Following { upstream, .. } => upstream.role(),
        }
    }

    /// True if the replica applies the records of this stream.
    #[inline]
    pub(in crate::replication) fn takes(&self, stream: u64) -> bool {
        self.upstream().is_some_and(|upstream| upstream.stream == stream)
    }

    /// True during a full sync.
    #[inline]
    pub(in crate::replication) fn is_receiving(&self) -> bool {
        matches!(self, Filling { .. } | Resyncing { .. })
    }

    /// True if the replica takes effects, and each one advances its position.
    #[inline]
    pub(in crate::replication) fn is_advancing(&self) -> bool {
        matches!(self, Verifying { .. } | CatchingUp { .. } | Following { .. })
    }

    /// True between the `Continue` and the `End` of a partial sync.
    #[inline]
    pub(super) fn is_catching_up_by(&self, stream: u64) -> bool {
        matches!(self, Verifying { upstream, .. } | CatchingUp { upstream, .. } if upstream.stream == stream)
    }

    pub(in crate::replication) fn is_behind(&self) -> bool {
        match *self {
            Away { .. } | Vouched { .. } | Owner { .. } | Following { .. } => false,
            Kept { data, .. } | Orphaned { data, .. } => matches!(data, RestoredData::Outdated { is_behind: true, .. }),
            Detached { is_behind, .. } | Filling { is_behind, .. } | Resyncing { is_behind, .. } => is_behind,
            Restored { .. } | Verifying { .. } | CatchingUp { .. } => true,
        }
    }

    pub(in crate::replication) fn is_restored(&self) -> bool {
        matches!(self, Kept { .. } | Orphaned { .. } | Restored { .. } | Verifying { .. })
    }

    /// The changes that restored data may lack.
    pub(in crate::replication) fn missed(&self) -> Option<Missed> {
        match self.restored_data()? {
            RestoredData::Outdated { missed, .. } => Some(missed),
            RestoredData::Loading { .. } | RestoredData::Loaded(_) => None,
        }
    }

    pub(in crate::replication) fn content(&self) -> Content {
        match *self {
            Away { .. } => Content::EMPTY,
            Owner { is_logged, .. } => Content::Exact(Marks { is_logged, lacks_entries: false }),
            Kept { data, .. } | Orphaned { data, .. } => match data {
                RestoredData::Loading { lacks_entries } => Content::Incomplete { lacks_entries },
                RestoredData::Loaded(marks) => Content::Exact(marks),
                RestoredData::Outdated { content, .. } => content,
            },
            Restored { content, .. } | Detached { content, .. } => content,
            Filling { lacks_entries, .. } => Content::Incomplete { lacks_entries },
            Resyncing { .. } => Content::Mixed,
            Vouched { marks, .. } | Verifying { marks, .. } | CatchingUp { marks, .. } | Following { marks, .. } => {
                Content::Exact(marks)
            }
        }
    }

    /// True if the data was complete at some time.
    pub(in crate::replication) fn has_position(&self) -> bool {
        !matches!(self.content(), Content::Incomplete { .. })
    }

    /// True if the data equals that of each other replica at its position.
    pub(in crate::replication) fn is_exact(&self) -> bool {
        matches!(self.content(), Content::Exact(Marks { lacks_entries: false, .. })) && !self.is_restored()
    }

    /// True if the owner may have entries that this replica lacks.
    pub(in crate::replication) fn lacks_entries(&self) -> bool {
        self.content() == Content::Mixed || self.marks().lacks_entries
    }

    /// True if the snapshot and the append-only log have the data.
    #[inline]
    pub(in crate::replication) fn is_logged(&self) -> bool {
        match self {
            Following { marks, .. } => marks.is_logged,
            _ => self.marks().is_logged,
        }
    }

    #[inline]
    fn upstream(&self) -> Option<&Upstream> {
        match self {
            Filling { upstream, .. }
            | Resyncing { upstream, .. }
            | Verifying { upstream, .. }
            | CatchingUp { upstream, .. }
            | Following { upstream, .. } => Some(upstream),
            _ => None,
        }
    }

    fn reported(&self) -> u64 {
        match *self {
            Away { reported }
            | Vouched { reported, .. }
            | Kept { reported, .. }
            | Owner { reported, .. }
            | Orphaned { reported, .. }
            | Restored { reported, .. }
            | Detached { reported, .. } => reported,
            _ => NO_STREAM,
        }
    }

    /// `None` if the data is live.
    fn restored_data(&self) -> Option<RestoredData> {
        match *self {
            Kept { data, .. } | Orphaned { data, .. } => Some(data),
            Restored { .. } | Verifying { .. } => {
                Some(RestoredData::Outdated { content: self.content(), missed: Missed::Writes, is_behind: true })
            }
            _ => None,
        }
    }

    /// A mark that the state does not have is false.
    fn marks(&self) -> Marks {
        match (*self, self.content()) {
            (Resyncing { lacks_entries, .. }, _) | (_, Content::Incomplete { lacks_entries }) => {
                Marks { is_logged: false, lacks_entries }
            }
            (_, Content::Mixed) => Marks::default(),
            (_, Content::Diverged(marks) | Content::Exact(marks)) => marks,
        }
    }

    /// Sets the marks that the state has.
    fn with_marks(mut self, new: Marks) -> Self {
        match &mut self {
            Away { .. } => {}
            Owner { is_logged, .. } => *is_logged = new.is_logged,
            Kept { data, .. } | Orphaned { data, .. } => match data {
                RestoredData::Loading { lacks_entries } => *lacks_entries = new.lacks_entries,
                RestoredData::Loaded(marks) => *marks = new,
                RestoredData::Outdated { content, .. } => content.set_marks(new),
            },
            Restored { content, .. } | Detached { content, .. } => content.set_marks(new),
            Filling { lacks_entries, .. } | Resyncing { lacks_entries, .. } => *lacks_entries = new.lacks_entries,
            Vouched { marks, .. } | Verifying { marks, .. } | CatchingUp { marks, .. } | Following { marks, .. } => {
                *marks = new;
            }
        }
        self
    }

    fn lacking_entries(self) -> Self {
        self.with_marks(Marks { lacks_entries: true, ..self.marks() })
    }
}

impl Content {
    const EMPTY: Content = Content::Incomplete { lacks_entries: false };

    fn set_marks(&mut self, new: Marks) {
        match self {
            Content::Incomplete { lacks_entries } => *lacks_entries = new.lacks_entries,
            Content::Mixed => {}
            Content::Diverged(marks) | Content::Exact(marks) => *marks = new,
        }
    }
}

impl Upstream {
    /// The role in which a node accepts this stream.
    #[inline]
    fn role(&self) -> SlotRole {
        SlotRole::Replica { owner: Some(self.owner), since: self.since }
    }
}

#[cfg(test)]
mod tests;
