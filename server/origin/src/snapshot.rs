//! Postgres' transaction ids and snapshots. A snapshot shows the transactions that a load could
//! see.
//!
//! A loaded value must not be stored if a transaction that the load did not see has changed its
//! key. [`Snapshot::sees`] checks this with the rules of `pg_visible_in_snapshot`.

use std::fmt;
use std::str::FromStr;

/// A transaction's id with its epoch, as `pg_current_xact_id()` returns it. Postgres uses each id
/// only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Xid(pub u64);

impl Xid {
    /// Completes an id of which only the lower 32 bits, `low`, are known. Of all ids with these
    /// bits, it returns the nearest to `near`.
    ///
    /// The write-ahead log contains only the lower 32 bits. The ids that a change feed reads there
    /// are never more than 2³¹ away from the ids of running transactions, because a replication
    /// slot holds back the oldest id that Postgres must keep. Postgres refuses new transactions
    /// before that id is 2³¹ behind.
    pub fn extend(low: u32, near: Xid) -> Xid {
        let ahead = low.wrapping_sub(near.0 as u32) as i32;
        // There is no epoch before the first one.
        match near.0.checked_add_signed(i64::from(ahead)) {
            Some(xid) => Xid(xid),
            None => Xid(u64::from(low)),
        }
    }
}

impl fmt::Display for Xid {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

/// The transactions that a statement could see, as `pg_current_snapshot()` returns them.
///
/// Some of the visible transactions may have been rolled back. That does no harm, because no feed
/// reports their changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// All transactions below this one had ended.
    xmin: Xid,
    /// No transaction from this one on had ended.
    xmax: Xid,
    /// The transactions from `xmin` on and below `xmax` that were running, ascending.
    in_progress: Box<[Xid]>,
}

/// The most ids from `xmax` on that [`Snapshot::and`] adds to the running transactions.
const MAX_BEGUN_SINCE: u64 = 1000;

/// The text or the numbers are not a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is not a snapshot")]
pub struct NoSnapshot;

impl Snapshot {
    /// A snapshot with these bounds. `in_progress` has the transactions that were running between
    /// them, in any order.
    ///
    /// # Errors
    /// When the bounds are in the wrong order, or a running transaction is not between them.
    pub fn new(xmin: Xid, xmax: Xid, mut in_progress: Vec<Xid>) -> Result<Self, NoSnapshot> {
        in_progress.sort_unstable();
        in_progress.dedup();
        let is_between = |xid: &Xid| (xmin..xmax).contains(xid);
        if xmin > xmax || !in_progress.iter().all(is_between) {
            return Err(NoSnapshot);
        }
        Ok(Snapshot { xmin, xmax, in_progress: in_progress.into() })
    }

    /// The part of this snapshot that is valid on a standby.
    ///
    /// On a standby `pg_current_snapshot()` lists no running transactions, because a standby stores
    /// them elsewhere (observed on PostgreSQL 15). So a transaction between the bounds may or may
    /// not have been visible, and counts as unseen.
    pub fn of_standby(self) -> Self {
        Snapshot { xmax: self.xmin, in_progress: Box::default(), ..self }
    }

    /// The number of transactions that had ended. Snapshots of one primary only ever gain
    /// transactions. So a snapshot sees all that another one sees if its position is at least as
    /// high.
    pub fn position(&self) -> u64 {
        self.xmax.0.saturating_sub(self.in_progress.len() as u64)
    }

    /// This snapshot with the transaction `xid` visible as well. If the transaction took this
    /// snapshot and then wrote a value, that value can be stored with the result, like a loaded
    /// one. If `xid` is far beyond the newest transaction of the snapshot, it stays unseen.
    pub fn and(self, xid: Xid) -> Self {
        let begun_since = xid.0.saturating_sub(self.xmax.0);
        if self.sees(xid) || begun_since > MAX_BEGUN_SINCE {
            return self;
        }
        let begun_since = (self.xmax.0..xid.0).map(Xid);
        let unseen = self.in_progress.iter().copied().chain(begun_since).filter(|other| *other != xid);
        Snapshot { in_progress: unseen.collect(), xmax: self.xmax.max(Xid(xid.0 + 1)), ..self }
    }

    /// The text that Postgres prints for a new snapshot which sees the same transactions.
    pub fn printed(&self) -> String {
        let xmin = self.in_progress.iter().copied().min().unwrap_or(self.xmax);
        Snapshot { xmin, ..self.clone() }.to_string()
    }

    /// All transactions below this one had ended.
    pub fn xmin(&self) -> Xid {
        self.xmin
    }

    /// No transaction from this one on had ended.
    pub fn xmax(&self) -> Xid {
        self.xmax
    }

    /// The transactions from `xmin` on and below `xmax` that were running, ascending.
    pub fn in_progress(&self) -> &[Xid] {
        &self.in_progress
    }

    /// True if the changes of `xid` were visible, provided that it was committed.
    #[inline]
    pub fn sees(&self, xid: Xid) -> bool {
        xid < self.xmin || (xid < self.xmax && self.in_progress.binary_search(&xid).is_err())
    }

    /// True if this snapshot sees every transaction that `other` sees.
    pub fn covers(&self, other: &Snapshot) -> bool {
        // This snapshot sees neither its running transactions nor any transaction from its `xmax`
        // on. `other` must not see them either. So if `other` has a higher `xmax`, all transactions
        // between the two `xmax` must be running in `other`.
        let running = self.in_progress.iter().all(|xid| !other.sees(*xid));
        let later = other.in_progress.partition_point(|xid| *xid < self.xmax);
        let unseen = (other.in_progress.len() - later) as u64;
        let reaches = other.xmax <= self.xmax || (other.xmin <= self.xmax && unseen == other.xmax.0 - self.xmax.0);
        running && reaches
    }
}

impl FromStr for Snapshot {
    type Err = NoSnapshot;

    /// Reads Postgres' form: `10:20:10,14,15`.
    fn from_str(text: &str) -> Result<Self, NoSnapshot> {
        let xid = |digits: &str| digits.parse().map(Xid).map_err(|_| NoSnapshot);
        let mut parts = text.splitn(3, ':');
        let (Some(xmin), Some(xmax), Some(running)) = (parts.next(), parts.next(), parts.next()) else {
            return Err(NoSnapshot);
        };
        let running = running.split(',').filter(|digits| !digits.is_empty()).map(xid).collect::<Result<_, _>>()?;
        Snapshot::new(xid(xmin)?, xid(xmax)?, running)
    }
}

impl fmt::Display for Snapshot {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}:", self.xmin, self.xmax)?;
        for (place, xid) in self.in_progress.iter().enumerate() {
            let comma = if place > 0 { "," } else { "" };
            write!(out, "{comma}{xid}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parsed(text: &str) -> Snapshot {
        text.parse().unwrap()
    }

    #[test]
    fn the_text_form_of_postgres_is_parsed_and_printed() {
        for text in ["727:727:", "725:727:725", "10:20:10,14,15", "18446744073709551614:18446744073709551615:"] {
            assert_eq!(parsed(text).to_string(), text);
        }
        for text in ["", "1", "1:2", "3:2:", "1:5:7", "1:5:5", "a:5:", "1:5:2;3", "-1:5:", "1:18446744073709551616:"] {
            assert_eq!(text.parse::<Snapshot>(), Err(NoSnapshot), "{text}");
        }
    }

    #[test]
    fn a_transaction_is_seen_if_it_had_ended() {
        let snapshot = parsed("10:20:10,14");
        let seen: Vec<u64> = (8..22).filter(|xid| snapshot.sees(Xid(*xid))).collect();
        assert_eq!(seen, [8, 9, 11, 12, 13, 15, 16, 17, 18, 19]);
        let standby = snapshot.of_standby();
        assert!(standby.sees(Xid(9)) && (10..22).all(|xid| !standby.sees(Xid(xid))));
    }

    #[test]
    fn the_lower_half_of_an_id_is_completed_across_the_ends_of_epochs() {
        const EPOCH: u64 = 1 << 32;
        for (low, near, whole) in [
            (700, 727, 700),
            (900, 727, 900),
            (5, 3 * EPOCH - 10, 3 * EPOCH + 5),
            (u32::MAX, 3 * EPOCH + 10, 3 * EPOCH - 1),
            (7, 3 * EPOCH + 7, 3 * EPOCH + 7),
            // Nothing precedes the first epoch.
            (u32::MAX, 10, u64::from(u32::MAX)),
        ] {
            assert_eq!(Xid::extend(low, Xid(near)), Xid(whole), "{low} near {near}");
        }
    }

    /// Snapshots of few transactions, so that they often differ in one only.
    fn snapshot() -> impl Strategy<Value = Snapshot> {
        (1_u64..20, 0_u64..12, prop::collection::vec(0_u64..12, 0..6)).prop_map(|(xmin, length, running)| {
            let running = running.into_iter().filter(|offset| *offset < length);
            Snapshot::new(Xid(xmin), Xid(xmin + length), running.map(|offset| Xid(xmin + offset)).collect()).unwrap()
        })
    }

    proptest! {
        #[test]
        fn a_snapshot_sees_the_transactions_that_had_ended(snapshot in snapshot()) {
            let mut ended: std::collections::BTreeSet<u64> = (0..snapshot.xmax().0).collect();
            snapshot.in_progress().iter().for_each(|xid| { ended.remove(&xid.0); });
            for xid in 0..40 {
                prop_assert_eq!(snapshot.sees(Xid(xid)), ended.contains(&xid));
            }
        }

        #[test]
        fn one_covers_another_if_it_sees_all_that_the_other_sees(one in snapshot(), other in snapshot()) {
            let model = (0..40).all(|xid| !other.sees(Xid(xid)) || one.sees(Xid(xid)));
            prop_assert_eq!(one.covers(&other), model, "{} {}", one, other);
            prop_assert!(one.covers(&one.clone().of_standby()));
        }

        #[test]
        fn an_added_transaction_is_the_only_new_visible_one(snapshot in snapshot(), added in 0_u64..45) {
            let more = snapshot.clone().and(Xid(added));
            for xid in 0..50 {
                prop_assert_eq!(more.sees(Xid(xid)), snapshot.sees(Xid(xid)) || xid == added, "{} {}", snapshot, more);
            }
            prop_assert_eq!(more.to_string().parse::<Snapshot>().unwrap(), more);
        }

        #[test]
        fn a_printed_snapshot_is_parsed_back(xmin in any::<u64>(), lengths in prop::collection::vec(0_u64..1 << 40, 1..6)) {
            let mut ids: Vec<Xid> = lengths.iter().scan(xmin >> 1, |at, length| { *at += length; Some(Xid(*at)) }).collect();
            let xmax = Xid(ids.last().unwrap().0 + 1);
            ids.retain(|xid| xid.0 % 2 == 0);
            let snapshot = Snapshot::new(Xid(xmin >> 1), xmax, ids).unwrap();
            prop_assert_eq!(&snapshot.to_string().parse::<Snapshot>().unwrap(), &snapshot);
        }

        #[test]
        fn any_text_is_read_or_refused(text in "[0-9:,]{0,20}") {
            if let Ok(snapshot) = text.parse::<Snapshot>() {
                prop_assert!(snapshot.xmin() <= snapshot.xmax());
            }
        }

        #[test]
        fn an_id_is_completed_from_any_id_less_than_half_an_epoch_away(xid in 1_u64 << 33.., away in i32::MIN + 1..i32::MAX) {
            if let Some(near) = xid.checked_add_signed(i64::from(away)) {
                prop_assert_eq!(Xid::extend(xid as u32, Xid(near)), Xid(xid));
            }
        }
    }
}
