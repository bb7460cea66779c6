//! Hot keys ([`crate::replication::hot`]) in the path of requests. The owner of a hot key grants other nodes
//! leases to cache its replies, and those nodes answer from their cache instead of forwarding. When
//! the key changes, the owner revokes the leases.

use std::cell::Cell;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use forebay_resp::{Args, Protocol, Reply};
use forebay_store::Keyspace;

use super::{Engine, Request, commits};
use crate::base::telemetry::sampling;
use crate::command::call::command::Command;
use crate::command::session::{EntryPort, Session};
use crate::node::Node;
use crate::replication::copy_lease::{CopyLease, LONGEST};
use crate::replication::hot::{Asker, Found, MAX_REPLY, Wanted};

/// Called after a successful run, while its keys are still locked. If the request came from another
/// node, this may grant that node a lease to cache the reply.
pub(super) fn offer_lease(
    node: &Node,
    session: &mut Session,
    request: &Request<'_>,
    keyspace: &mut Keyspace<'_>,
    reply: &Reply,
) {
    let (Some(member), Some(key), Some(asker)) = (node.member(), request.only_key(), session.run.asker) else { return };
    let threshold = node.settings.hot_key_reads.load(Relaxed);
    if threshold == 0 || !request.command.is_repeatable || reply.len() > MAX_REPLY || commits::is_current(node, key) {
        return;
    }
    // The other node counts the reads that it answers from its cache, and adds their number to the
    // next read that it forwards. Such a read is always counted. Of the forwarded reads without a
    // number, only a sample is counted.
    let Some(served) = (match asker.served {
        0 => sample(),
        served => Some(served),
    }) else {
        return;
    };
    let asker = Asker { served, ..asker };
    let lasts = || {
        // The lease ends no later than the deadline of the key, or of one of its hash fields. If the
        // store has no value, but a record that the key does not exist at the origin, this record
        // has a deadline, too. No change is recorded when it passes, so nothing would revoke the
        // lease.
        let until = |deadline| u64::try_from(deadline - node.clock.unix_millis()).unwrap_or_default();
        let left = keyspace.known_until(key).map_or(LONGEST, |deadline| Duration::from_millis(until(deadline)));
        member.lease.remaining(Instant::now()).map_or(left, |lease| lease.min(left))
    };
    let place = (key.slot(), key.db(), key.bytes());
    let second = u64::try_from(session.now / 1_000).unwrap_or_default();
    let lease = member.hot.grants.offer(place, asker, threshold, lasts, second, Instant::now);
    // Less than a second, so it fits.
    session.run.lease_millis = lease.map(|lease| lease.as_millis() as u32);
}

/// One in this many forwarded reads is counted, and stands for all of them. Counting a read costs a
/// tenth of answering it.
const ONE_IN: u32 = 8;

/// Chooses at random whether a read is counted. If exactly every eighth read were counted, a read
/// that comes with every eighth request would be counted always or never. Returns the number of
/// further reads that this one stands for.
fn sample() -> Option<u32> {
    thread_local! {
        static RANDOM: Cell<u32> = const { Cell::new(0x9e37_79b9) };
    }
    RANDOM.with(sampling::xorshift).is_multiple_of(ONE_IN).then_some(ONE_IN - 1)
}

impl Engine {
    /// Looks for a cached reply to a request for another node's key.
    pub(super) fn find_cached_reply(
        &self,
        session: &Session,
        command: &Command,
        args: Args<'_>,
        protocol: Protocol,
    ) -> Found {
        match (self.node.member(), args.get(1)) {
            // The owner must see the reads of a client that tracks them.
            _ if session.tracks.is_some() => Found::Nothing,
            (Some(member), Some(key)) if command.is_repeatable && session.entry_port == EntryPort::Open => {
                let found = member.hot.copies.find(&Wanted { db: session.db, key, args, protocol });
                if matches!(found, Found::Reply(_))
                    && let Some(weight) = sampling::weight(session.now)
                {
                    self.count_usage(session, command, args, &[self.key(session.db, key)], weight);
                }
                found
            }
            _ => Found::Nothing,
        }
    }

    /// Caches the reply to a forwarded request for as long as its owner allows.
    #[cold]
    pub(super) fn cache_reply(
        &self,
        session: &Session,
        command: &Command,
        args: Args<'_>,
        protocol: Protocol,
        reply: &[u8],
        grant: CopyLease,
    ) {
        if let (Some(member), Some(key), true) = (self.node.member(), args.get(1), command.is_repeatable) {
            member.hot.copies.keep(&Wanted { db: session.db, key, args, protocol }, reply, grant);
        }
    }
}
