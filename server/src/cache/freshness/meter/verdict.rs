//! Decides from the replies of the nodes whether a value is fresh.

use super::report::{EntryReport, KeyReport, KeyRole};
use super::samples::Verdict;

/// A replica's entry that differs from the owner's is stale only if it was loaded more than this
/// many milliseconds before the owner applied the change.
const MARGIN: i64 = 10;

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
        (Some(filled_at), Some(changed)) if filled_at + MARGIN < changed => Verdict::Stale,
        _ => Verdict::Unknown,
    }
}

fn is_known(held: &EntryReport, known_fresh: Option<u64>) -> bool {
    held.identity.is_some() && held.identity == known_fresh
}

/// The node's reply, if the node has the expected role.
fn report_as(report: Option<&KeyReport>, role: KeyRole) -> Option<&KeyReport> {
    report.filter(|report| report.role == role)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let changed = Some(1_000);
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
}
