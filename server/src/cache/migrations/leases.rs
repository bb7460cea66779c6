//! The transactions for which a node has stepped aside, each for a limited time. Pure.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use forebay_feed::Threatened;
use forebay_origin::AsideRequest;

/// A port renews its lease several times within this time. After it, a dead port costs no more
/// hits.
const LEASE_TIME: Duration = Duration::from_secs(6);

/// The most leases. Each belongs to an open transaction that alters a table.
const MAX_LEASES: usize = 1024;

#[derive(Default)]
pub(super) struct Leases(HashMap<u64, Lease>);

struct Lease {
    threatened: Threatened,
    until: Instant,
    /// The last request that the feed leader has carried out completely.
    confirmed: Option<AsideRequest>,
}

impl Leases {
    /// Adds objects to a lease, or ends it if there are none. Returns false if there is no lease
    /// afterwards.
    pub(super) fn set(&mut self, id: u64, mut threatened: Threatened, now: Instant) -> bool {
        let former = self.0.remove(&id);
        if threatened.is_empty() || self.0.len() >= MAX_LEASES {
            return false;
        }
        threatened.tables.extend(former.into_iter().flat_map(|former| former.threatened.tables));
        self.0.insert(id, Lease { threatened, until: now + LEASE_TIME, confirmed: None });
        true
    }

    pub(super) fn confirm(&mut self, request: &AsideRequest) {
        if let Some(lease) = self.0.get_mut(&request.lease) {
            lease.confirmed = Some(request.clone());
        }
    }

    /// Renews or ends a lease, and returns whether it is about the whole database. `None` if the
    /// request has conflicts that the catalog must be asked about.
    pub(super) fn renew(&mut self, request: &AsideRequest, now: Instant) -> Option<bool> {
        if request.conflicts.is_empty() {
            return Some(self.0.remove(&request.lease).is_some_and(|lease| lease.threatened.is_database));
        }
        let lease = self.0.get_mut(&request.lease)?;
        lease.until = now + LEASE_TIME;
        (lease.confirmed.as_ref() == Some(request)).then_some(lease.threatened.is_database)
    }

    /// Returns the time at which the next lease ends.
    pub(super) fn expire(&mut self, now: Instant) -> Option<Instant> {
        self.0.retain(|_, lease| lease.until > now);
        self.0.values().map(|lease| lease.until).min()
    }

    /// The objects of all leases.
    pub(super) fn threatened(&self) -> Threatened {
        let all = || self.0.values().map(|lease| &lease.threatened);
        let tables = all().flat_map(|threatened| &threatened.tables).copied().collect();
        Threatened { tables, is_database: all().any(|threatened| threatened.is_database) }
    }
}

#[cfg(test)]
mod tests {
    use forebay_origin::ConflictScanner;

    use super::*;

    fn request(lease: u64, sql: &str) -> AsideRequest {
        AsideRequest { lease, role: "app".to_owned(), conflicts: ConflictScanner::default().scan(sql) }
    }

    fn tables<const N: usize>(oids: [i64; N]) -> Threatened {
        Threatened { tables: oids.into(), is_database: false }
    }

    #[test]
    fn a_table_is_aside_until_its_last_lease_is_ended_or_expires() {
        let (mut leases, now, first) = (Leases::default(), Instant::now(), request(1, "DROP INDEX a"));
        leases.set(1, tables([7]), now);
        leases.set(2, tables([7, 8]), now);
        assert_eq!(leases.renew(&first, now), None, "an unfinished request is carried out again");
        leases.confirm(&first);
        assert_eq!(leases.renew(&request(1, "DROP INDEX a, b"), now), None);
        assert_eq!(leases.renew(&first, now + LEASE_TIME / 2), Some(false));
        assert_eq!(leases.threatened(), tables([7, 8]));
        assert_eq!(leases.expire(now + LEASE_TIME), Some(now + LEASE_TIME * 3 / 2));
        assert_eq!(leases.threatened(), tables([7]));
        leases.renew(&request(1, ""), now);
        assert!(leases.threatened().is_empty());
    }
}
