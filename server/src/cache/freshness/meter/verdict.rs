//! Decides from the replies of the nodes whether a value is fresh.

use std::time::{Duration, Instant};

use super::report::{EntryReport, KeyReport, KeyRole};
use crate::cache::freshness::meter::samples::Verdict;

/// A replica's entry that differs from the owner's is stale only if it was loaded more than this
/// many milliseconds before the owner applied the change.
const MARGIN: i64 = 10;

/// A node's reply, and the times of the question and of the reply's arrival. Both times are from
/// the clock of the node that asked.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimedReport {
    pub(super) asked: Instant,
    pub(super) answered: Instant,
    pub(super) report: KeyReport,
}

/// Judges the owner's entry. It is fresh if it was loaded by a snapshot that sees the change, or if
/// it was found fresh before.
pub(super) fn judge_owner(report: Option<&KeyReport>, known_fresh: Option<u64>) -> Verdict {
    let Some(KeyReport { entry, .. }) = report_as(report, KeyRole::Owner) else { return Verdict::Unknown };
    match entry {
        None | Some(EntryReport { sees: Some(true), .. }) => Verdict::Fresh,
        Some(EntryReport { sees: Some(false), .. }) => Verdict::Stale,
        Some(held) if is_known(held, known_fresh) => Verdict::Fresh,
        Some(_) => Verdict::Unknown,
    }
}

/// Judges a replica's entry. It is as fresh as the owner's if the two are equal. `None` if they
/// differ: a change may still be on its way from the owner to the replica.
pub(super) fn judge_replica(
    report: Option<&KeyReport>,
    owner: (Option<&KeyReport>, Verdict),
    known_fresh: Option<u64>,
) -> Option<Verdict> {
    let Some(KeyReport { entry, .. }) = report_as(report, KeyRole::Replica) else { return Some(Verdict::Unknown) };
    let (Some(KeyReport { entry: owner_entry, .. }), verdict) = (report_as(owner.0, KeyRole::Owner), owner.1) else {
        return Some(if entry.is_none() { Verdict::Fresh } else { Verdict::Unknown });
    };
    match (entry, owner_entry) {
        (None, _) => Some(Verdict::Fresh),
        (Some(EntryReport { identity: None, .. }), _) => Some(Verdict::Unknown),
        (Some(held), Some(owner_entry)) if held.identity == owner_entry.identity => Some(verdict),
        (Some(held), _) if is_known(held, known_fresh) => Some(Verdict::Fresh),
        (Some(_), Some(EntryReport { identity: None, .. })) => Some(Verdict::Unknown),
        (Some(_), _) => None,
    }
}

/// Judges a replica's entry that still differed from the owner's after several checks.
pub(super) fn judge_differing_replica(report: Option<&KeyReport>, owner: Option<&KeyReport>) -> Verdict {
    let filled_at = report.and_then(|report| report.entry?.filled_at);
    match (filled_at, owner.and_then(|owner| owner.changed)) {
        (Some(filled_at), Some(changed)) if filled_at + MARGIN < changed.at => Verdict::Stale,
        _ => Verdict::Unknown,
    }
}

/// Judges the replies for a hot key that a node has cached under a lease from the owner. If the
/// node requested them after the owner had applied the change, they are as fresh as the owner's
/// entry. `None` if the node has no such replies.
pub(super) fn judge_leased_replies(
    leaseholder: &TimedReport,
    owner: Option<&TimedReport>,
    owner_verdict: Verdict,
) -> Option<Verdict> {
    let copies = leaseholder.report.copies?;
    let Some(owner) = owner.filter(|owner| owner.report.role == KeyRole::Owner) else {
        return Some(Verdict::Unknown);
    };
    // Moments are in microseconds, relative to the question to the owner. A report says how long
    // ago an event was, but not when the report was made. So the event lies between `earliest` and
    // `latest`.
    let moment = |at: Instant| match at.checked_duration_since(owner.asked) {
        Some(after) => micros(after),
        None => -micros(owner.asked.duration_since(at)),
    };
    let earliest = |reply: &TimedReport, ago: Duration| moment(reply.asked) - micros(ago);
    let latest = |reply: &TimedReport, ago: Duration| moment(reply.answered) - micros(ago);
    let asked_after = |ago| earliest(leaseholder, copies.asked) > latest(owner, ago);
    // True if the node requested its replies after the owner had loaded an entry that includes the
    // change. Then the replies include the change, too.
    let shows_entry =
        owner.report.entry.is_some_and(|entry| entry.sees == Some(true) && entry.loaded_ago.is_some_and(asked_after));
    Some(match owner.report.changed {
        _ if shows_entry => Verdict::Fresh,
        Some(changed) if latest(leaseholder, copies.came) < earliest(owner, changed.ago) => Verdict::Stale,
        Some(changed) if asked_after(changed.ago) => owner_verdict,
        _ => Verdict::Unknown,
    })
}

fn is_known(held: &EntryReport, known_fresh: Option<u64>) -> bool {
    held.identity.is_some() && held.identity == known_fresh
}

fn micros(time: Duration) -> i64 {
    i64::try_from(time.as_micros()).unwrap_or(i64::MAX / 4)
}

/// The node's reply, if the node has the expected role.
fn report_as(report: Option<&KeyReport>, role: KeyRole) -> Option<&KeyReport> {
    report.filter(|report| report.role == role)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::freshness::meter::report::AppliedChange;
    use crate::replication::hot::CopiesAge;

    const ID: Option<u64> = Some(7);

    fn held(sees: Option<bool>, identity: u64) -> EntryReport {
        EntryReport { sees, identity: Some(identity), ..EntryReport::default() }
    }

    fn at_owner(entry: Option<EntryReport>) -> KeyReport {
        KeyReport { role: KeyRole::Owner, entry, ..KeyReport::default() }
    }

    fn at_replica(entry: Option<EntryReport>) -> KeyReport {
        KeyReport { role: KeyRole::Replica, entry, ..KeyReport::default() }
    }

    #[test]
    fn an_owner_is_judged_by_the_snapshot_of_its_entry() {
        for (report, expected) in [
            (Some(at_owner(None)), Verdict::Fresh),
            (Some(at_owner(Some(held(Some(true), 1)))), Verdict::Fresh),
            (Some(at_owner(Some(held(Some(false), 7)))), Verdict::Stale),
            (Some(at_owner(Some(held(None, 7)))), Verdict::Fresh),
            (Some(at_owner(Some(held(None, 8)))), Verdict::Unknown),
            (Some(at_owner(Some(EntryReport::default()))), Verdict::Unknown),
            (Some(at_replica(None)), Verdict::Unknown),
            (None, Verdict::Unknown),
        ] {
            assert_eq!(judge_owner(report.as_ref(), ID), expected, "{report:?}");
        }
        assert_eq!(judge_owner(Some(&at_owner(Some(EntryReport::default()))), None), Verdict::Unknown);
    }

    #[test]
    fn a_replica_is_judged_by_comparison_with_the_owner() {
        let owner = at_owner(Some(held(Some(false), 1)));
        let stale = (Some(&owner), Verdict::Stale);
        let nothing = at_owner(None);
        let fresh = (Some(&nothing), Verdict::Fresh);
        for (entry, owner, expected) in [
            (None, stale, Some(Verdict::Fresh)),
            (None, (None, Verdict::Unknown), Some(Verdict::Fresh)),
            (Some(held(None, 1)), stale, Some(Verdict::Stale)),
            (Some(held(None, 1)), (None, Verdict::Unknown), Some(Verdict::Unknown)),
            (Some(held(None, 7)), fresh, Some(Verdict::Fresh)),
            (Some(EntryReport::default()), fresh, Some(Verdict::Unknown)),
            (Some(held(None, 2)), fresh, None),
            (Some(held(None, 2)), stale, None),
        ] {
            assert_eq!(judge_replica(Some(&at_replica(entry)), owner, ID), expected, "{entry:?} {owner:?}");
        }
        assert_eq!(judge_replica(None, fresh, ID), Some(Verdict::Unknown));
        assert_eq!(judge_replica(Some(&nothing), fresh, ID), Some(Verdict::Unknown));
    }

    #[test]
    fn a_differing_replica_is_stale_only_if_its_entry_is_older_than_the_change() {
        let changed = Some(AppliedChange { ago: Duration::from_millis(100), at: 1_000 });
        let owner = KeyReport { changed, ..at_owner(None) };
        let of = |filled_at| {
            let entry = Some(EntryReport { filled_at, ..held(None, 2) });
            judge_differing_replica(Some(&at_replica(entry)), Some(&owner))
        };
        assert_eq!([of(Some(900)), of(Some(995)), of(Some(1_001)), of(None)], {
            use Verdict::{Stale, Unknown};
            [Stale, Unknown, Unknown, Unknown]
        });
        let old = at_replica(Some(EntryReport { filled_at: Some(0), ..held(None, 2) }));
        assert_eq!(judge_differing_replica(Some(&old), Some(&at_owner(None))), Verdict::Unknown);
    }

    /// The owner was asked at 0 ms and replied at 2 ms, the node with the lease at 1 and 4 ms. The
    /// change was 100 ms before the owner's reply.
    #[test]
    fn a_leased_reply_is_judged_by_the_time_of_its_request() {
        let start = Instant::now();
        let millis = Duration::from_millis;
        let changed = Some(AppliedChange { ago: millis(100), at: 0 });
        let of = |entry: Option<EntryReport>, asked, came| {
            let owner = TimedReport {
                asked: start,
                answered: start + millis(2),
                report: KeyReport { changed, ..at_owner(entry) },
            };
            let copies = Some(CopiesAge { asked: millis(asked), came: millis(came) });
            let report = KeyReport { copies, ..KeyReport::default() };
            let leaseholder = TimedReport { asked: start + millis(1), answered: start + millis(4), report };
            judge_leased_replies(&leaseholder, Some(&owner), Verdict::Fresh)
        };
        assert_eq!(of(None, 120, 105), Some(Verdict::Stale), "it arrived before the change");
        assert_eq!(of(None, 120, 103), Some(Verdict::Unknown), "it may have arrived after the change");
        assert_eq!(of(None, 100, 90), Some(Verdict::Unknown), "it may have been requested before the change");
        assert_eq!(of(None, 98, 90), Some(Verdict::Fresh), "it was requested after the change");
        let survived = EntryReport { loaded_ago: Some(millis(500)), ..held(Some(true), 1) };
        assert_eq!(
            of(Some(survived), 200, 190),
            Some(Verdict::Fresh),
            "it was requested after the owner had loaded an entry that includes the change"
        );
        assert_eq!(of(Some(EntryReport { sees: Some(false), ..survived }), 200, 190), Some(Verdict::Stale));
        let none = TimedReport { asked: start, answered: start, report: KeyReport::default() };
        assert_eq!(judge_leased_replies(&none, None, Verdict::Fresh), None);
    }
}
