//! Reports a [`Gap`] again when the transactions that were open at the feed's start have ended. A
//! gap means that the feed may have missed changes.
//!
//! A transaction that was open when the feed started may have written rows before that. The feed
//! does not report these rows, and they become visible when the transaction ends. So the gap is
//! reported again when all those transactions have ended.

use std::sync::Arc;

use super::change::Gap;
use crate::snapshot::{Snapshot, Xid};

/// The transactions that a gap waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Settling {
    running: Vec<Xid>,
    groups: Vec<Arc<str>>,
}

impl Settling {
    /// Starts to wait for the transactions that are open in `after`. `None` if there are none.
    pub(super) fn begin(after: &Snapshot, groups: &[Arc<str>]) -> Option<Settling> {
        let running = after.in_progress().to_vec();
        (!running.is_empty()).then(|| Settling { running, groups: groups.to_vec() })
    }

    /// Combines two waits.
    pub(super) fn joined(earlier: Option<Settling>, later: Option<Settling>) -> Option<Settling> {
        let (Some(mut earlier), Some(later)) = (earlier.clone(), later.clone()) else {
            return earlier.or(later);
        };
        earlier.running.extend(later.running);
        earlier.groups.extend(later.groups);
        earlier.groups.sort();
        earlier.groups.dedup();
        Some(earlier)
    }

    /// Returns the gap again if all awaited transactions ended before the snapshot `now`.
    pub(super) fn end(settling: &mut Option<Settling>, now: Snapshot) -> Option<Gap> {
        let is_over = settling.as_ref()?.running.iter().all(|xid| now.sees(*xid));
        is_over.then(|| Settling::advance(settling, now))?
    }

    /// Returns the gap again if any awaited transaction ended before the snapshot `now`. A barrier
    /// needs this, because it cannot wait for the others.
    pub(super) fn advance(settling: &mut Option<Settling>, now: Snapshot) -> Option<Gap> {
        let Settling { running, groups } = settling.as_mut()?;
        let ended = running.extract_if(.., |xid| now.sees(*xid)).count();
        let groups = (ended > 0).then(|| groups.clone())?;
        settling.take_if(|settling| settling.running.is_empty());
        let reason = "transactions that were open when the feed started have ended".to_owned();
        Some(Gap { groups, after: Some(now), reason, is_expected: true, memory: None, position: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(snapshot: &str, group: &str) -> Option<Settling> {
        Settling::begin(&snapshot.parse().unwrap(), &[group.into()])
    }

    fn end(settling: &mut Option<Settling>, snapshot: &str) -> Option<Gap> {
        Settling::end(settling, snapshot.parse().unwrap())
    }

    #[test]
    fn a_gap_is_repeated_when_all_open_transactions_have_ended() {
        assert_eq!(begin("10:10:", "a"), None);
        let mut settling = Settling::joined(begin("10:20:10,15", "b"), begin("15:25:15,22", "a"));
        for early in ["10:30:10,22", "15:30:15", "22:30:22"] {
            assert_eq!(end(&mut settling, early), None, "{early}");
        }
        let gap = end(&mut settling, "23:30:24").unwrap();
        assert_eq!(gap.groups, ["a".into(), "b".into()]);
        assert_eq!(end(&mut settling, "40:40:"), None, "the gap is repeated only once");
    }

    #[test]
    fn a_barrier_repeats_the_gap_for_each_transaction_that_has_ended() {
        let mut settling = begin("10:20:10,15", "a");
        let mut repeats = |snapshot: &str| Settling::advance(&mut settling, snapshot.parse().unwrap()).is_some();
        let snapshots = ["10:30:10,15", "10:30:10", "10:31:10", "31:31:", "32:32:"];
        assert_eq!(snapshots.map(&mut repeats), [false, true, false, true, false]);
    }
}
