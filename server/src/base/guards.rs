//! Switches for the mechanisms that protect clients from outdated values, and that keep the changes
//! of a transaction together. A test switches one mechanism off, and must then find the errors that
//! the mechanism prevents.
//!
//! Only `DEBUG GUARD` sets them, and it needs `--enable-debug-command`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use forebay_feed::RuleKind;

/// A mechanism that protects clients from outdated values, or from a part of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Guard {
    /// The owner of a changed key removes the key's entry.
    Drop,
    /// A loaded value must include the changes that are remembered for its key.
    Changes,
    /// The owner remembers the latest changes of the keys in each slot. When it has forgotten some,
    /// a loaded value must be newer than these.
    Floor,
    /// A load from a replica of the database must include everything that earlier loads of the key
    /// have seen.
    Loads,
    /// All replicas that can be promoted have removed a key before its change is confirmed, and
    /// before a newer value is served.
    Replicas,
    /// A change that could not be reported is reported again.
    Redelivery,
    /// If changes of the database may have been missed, all keys are invalidated that were loaded
    /// from the tables concerned.
    Gaps,
    /// A node answers requests from its own data only while it has a lease, which it renews at the
    /// Raft leader.
    Lease,
    /// Replicas get all changes of a transaction in one record.
    Record,
    /// EXEC changes nothing if a watched key has changed.
    Watch,
    /// A change that names a part of a group removes the part's keys.
    Parts,
    /// A change of a joined row removes the keys that its reverse query finds.
    Lookups,
    /// A change that names no keys invalidates the whole group.
    WholeGroups,
    /// A key that changes would name in another spelling is not cached.
    Spellings,
    /// An owner shows a change only when no replica answers from an older state.
    Suspensions,
    /// A replica shows a change only when no other node answers from an older state.
    Resumes,
    /// A change is shown only after the other changes of its command, and after its client's
    /// earlier ones.
    WriteOrder,
    /// A replica answers reads only while it has a read lease.
    ReadLease,
    /// An owner suspends the reads at replicas before it hands a slot over.
    Handovers,
    /// An owner suspends the reads at replicas while a slot may have entries of former groups.
    Revalidations,
    /// A replica judges deadlines by its owner's clock, too.
    Clocks,
    /// A replica forwards the read of a key that it lacks.
    Lacking,
    /// A change removes the keys that switch an optional filter off.
    OptionalFilters,
    /// A change removes its keys if a condition makes an outer join an inner one.
    OuterJoins,
    /// A change removes the keys whose lists have its value.
    Lists,
    /// A change removes its key in all spellings that a type or a collation equates.
    LooseTexts,
    /// A change of a row that passes a constant filter removes its keys.
    Filters,
    /// A change of a table that a function reads removes its keys.
    Functions,
    /// A node stops relying on a feed that is too far behind.
    Watermark,
    /// Replies wait for the syncs that `appendfsync` promises, and a new replica counts after its own.
    Syncs,
    /// With the placement `together`, a replica's log or snapshot counts only if it has all slots.
    CommitPoints,
    /// A replica catches up only from a position that its owner has passed, and restored data only if its
    /// digest is the owner's.
    Histories,
    /// Changes that wait for a batch leave in time, even if no further change follows.
    Batches,
    /// The Postgres port holds a commit until it has taken effect.
    CommitWaits,
    /// The nodes bypass their entries while the feed is behind a commit that has returned.
    Bypass,
    /// After the Postgres port has relayed a sign of a commit, a hit needs a barrier.
    Signs,
    /// A cached result from beyond the last barrier counts as such a sign.
    Positions,
    /// A commit waits until no sidecar answers from a local copy that it has outdated.
    LocalCopies,
}

impl Guard {
    /// All guards.
    pub const ALL: [Guard; 38] = [
        Guard::Drop,
        Guard::Changes,
        Guard::Floor,
        Guard::Loads,
        Guard::Replicas,
        Guard::Redelivery,
        Guard::Gaps,
        Guard::Lease,
        Guard::Record,
        Guard::Watch,
        Guard::Parts,
        Guard::Lookups,
        Guard::WholeGroups,
        Guard::Spellings,
        Guard::Suspensions,
        Guard::Resumes,
        Guard::WriteOrder,
        Guard::ReadLease,
        Guard::Handovers,
        Guard::Revalidations,
        Guard::Clocks,
        Guard::Lacking,
        Guard::OptionalFilters,
        Guard::OuterJoins,
        Guard::Lists,
        Guard::LooseTexts,
        Guard::Filters,
        Guard::Functions,
        Guard::Watermark,
        Guard::Syncs,
        Guard::CommitPoints,
        Guard::Histories,
        Guard::Batches,
        Guard::CommitWaits,
        Guard::Bypass,
        Guard::Signs,
        Guard::Positions,
        Guard::LocalCopies,
    ];

    /// The guard's name in `DEBUG GUARD`.
    pub fn as_str(self) -> &'static str {
        match self {
            Guard::Drop => "drop",
            Guard::Changes => "changes",
            Guard::Floor => "floor",
            Guard::Loads => "loads",
            Guard::Replicas => "copies",
            Guard::Redelivery => "retell",
            Guard::Gaps => "gaps",
            Guard::Lease => "lease",
            Guard::Record => "record",
            Guard::Watch => "watch",
            Guard::Parts => "parts",
            Guard::Lookups => "reverse-queries",
            Guard::WholeGroups => "whole-groups",
            Guard::Spellings => "spellings",
            Guard::Suspensions => "suspensions",
            Guard::Resumes => "resumes",
            Guard::WriteOrder => "write-order",
            Guard::ReadLease => "read-lease",
            Guard::Handovers => "handovers",
            Guard::Revalidations => "revalidations",
            Guard::Clocks => "clocks",
            Guard::Lacking => "lacking",
            Guard::OptionalFilters => "optional-filters",
            Guard::OuterJoins => "outer-joins",
            Guard::Lists => "lists",
            Guard::LooseTexts => "loose-texts",
            Guard::Filters => "filters",
            Guard::Functions => "functions",
            Guard::Watermark => "horizon",
            Guard::Syncs => "syncs",
            Guard::CommitPoints => "commit-points",
            Guard::Histories => "histories",
            Guard::Batches => "batches",
            Guard::CommitWaits => "commit-waits",
            Guard::Bypass => "bypass",
            Guard::Signs => "signs",
            Guard::Positions => "positions",
            Guard::LocalCopies => "local-copies",
        }
    }

    /// The kind of derived rule that the guard stands for.
    pub fn rule_kind(self) -> Option<RuleKind> {
        match self {
            Guard::OptionalFilters => Some(RuleKind::OptionalFilter),
            Guard::OuterJoins => Some(RuleKind::OuterJoin),
            Guard::Lists => Some(RuleKind::List),
            Guard::LooseTexts => Some(RuleKind::LooseText),
            Guard::Filters => Some(RuleKind::ConstantFilter),
            Guard::Functions => Some(RuleKind::Function),
            _ => None,
        }
    }
}

/// The guards that are off. Only tests switch guards off.
#[derive(Debug, Default)]
pub struct Guards(AtomicU64);

impl Guards {
    /// True if the guard is on.
    #[inline]
    pub fn has(&self, guard: Guard) -> bool {
        self.0.load(Relaxed) & (1 << guard as u32) == 0
    }

    /// The names of the guards that are off.
    pub fn off(&self) -> Vec<&'static str> {
        Guard::ALL.into_iter().filter(|guard| !self.has(*guard)).map(Guard::as_str).collect()
    }

    /// Switches the guard on or off.
    pub fn set(&self, guard: Guard, is_on: bool) {
        if is_on {
            self.0.fetch_and(!(1 << guard as u32), Relaxed);
        } else {
            self.0.fetch_or(1 << guard as u32, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guards_are_switched_independently() {
        let guards = Guards::default();
        for guard in Guard::ALL {
            guards.set(guard, false);
            assert!(Guard::ALL.iter().all(|other| guards.has(*other) == (*other != guard)), "{guard:?}");
            guards.set(guard, true);
        }
        assert!(Guard::ALL.iter().all(|guard| guards.has(*guard)));
    }
}
