//! Decides whether a replica answers a read: one of this node, or one of a node nearby.
//! [`crate::replication::read_leases`] shows why that is as good as the owner's answer.

use forebay_store::{Key, Keyspace};

use super::forward::Target;
use crate::base::guards::Guard;
use crate::cache::freshness::sweep;
use crate::command::session::Session;
use crate::core::member::LocalMember;
use crate::core::roles::Role;
use crate::engine::database::barriers;
use crate::engine::{Engine, Request};
use crate::replication::read_leases::LeaseTime;

impl Engine {
    /// The present time for read leases. `None` if this process sends no reads to replicas.
    pub(in crate::engine) fn lease_time(&self) -> Option<LeaseTime> {
        let now = || self.node.member().map_or_else(LeaseTime::default, |member| member.replication.readable.now());
        self.node.reads_replicas().then(now)
    }

    /// True if the request may run here, although other nodes own some of its keys. Call it under
    /// the locks of the keys.
    #[inline]
    pub(in crate::engine) fn reads_own_replicas(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        keys: &[Key<'_>],
        keyspace: &mut Keyspace<'_>,
    ) -> bool {
        let (Some(now), Some(member)) = (began_for_replicas(session, request), self.node.member()) else {
            return false;
        };
        match keys {
            [key] if self.node.roles.get(key.slot()) == Role::Replica && self.may_read(member, key, now, keyspace) => {
                self.count_read(session, key);
                true
            }
            [] | [_] => false,
            keys => self.reads_several(session, member, now, keys, keyspace),
        }
    }

    #[inline(never)]
    fn reads_several(
        &self,
        session: &mut Session,
        member: &LocalMember,
        now: LeaseTime,
        keys: &[Key<'_>],
        keyspace: &mut Keyspace<'_>,
    ) -> bool {
        let role = |key: &Key<'_>| self.node.roles.get(key.slot());
        let replicated = || keys.iter().filter(|key| role(key) == Role::Replica);
        // No key is skipped, because each counts towards the lease of its slot.
        let readable = replicated().filter(|key| self.may_read(member, key, now, keyspace)).count();
        let owned = keys.iter().filter(|key| role(key).serves() && !barriers::is_current(&self.node, key)).count();
        if readable == 0 || readable + owned < keys.len() || owned > 0 && !self.node.has_lease() {
            return false;
        }
        if owned > 0 {
            session.by_lease = true;
            sweep::look_through_keys(&self.node.cache, keyspace, keys, false);
        }
        replicated().for_each(|key| self.count_read(session, key));
        true
    }

    /// True if the key's replica answers as its owner would. Counts the read towards a lease.
    #[inline]
    fn may_read(&self, member: &LocalMember, key: &Key<'_>, now: LeaseTime, keyspace: &mut Keyspace<'_>) -> bool {
        if barriers::is_current(&self.node, key) {
            return false;
        }
        let slots = &member.replication.readable;
        slots.count_reads(key.slot(), 1);
        if !slots.is_readable(key.slot(), now) {
            member.replication.note_demand(key.slot(), now);
            return false;
        }
        keyspace.is_same_during(key, slots.owners_time(now)) || !self.node.guards.has(Guard::Lacking)
    }

    #[inline]
    fn count_read(&self, session: &Session, key: &Key<'_>) {
        self.node.telemetry.workers.of(session.worker).read_replica();
        if let Some(cluster) = self.node.cluster.as_ref().filter(|_| !session.no_touch) {
            cluster.reads.note_use(key);
        }
    }

    /// The node nearby whose replicas answer a read that this process must forward. `None` if the
    /// read goes to the owners. Counts the read towards a lease there.
    #[inline]
    pub(in crate::engine) fn replica_for<'r>(
        &self,
        session: &Session,
        request: &Request<'r>,
        keys: &[Key<'_>],
    ) -> Option<Target<'r>> {
        // A request is forwarded twice at most.
        began_for_replicas(session, request).filter(|_| !session.caller.is_relayed)?;
        let reads = &self.node.cluster.as_ref()?.reads;
        keys.iter().for_each(|key| reads.count(key.slot()));
        let node = reads.routes().node_for(request.topology, keys.iter().map(Key::slot))?;
        Some(Target { node, has_replicas: true })
    }
}

/// A time after the request's arrival, if replicas may answer it.
#[inline]
fn began_for_replicas(session: &Session, request: &Request<'_>) -> Option<LeaseTime> {
    request.turn.began.filter(|_| {
        request.command.reads_replicas && session.reads_replicas() && !session.could_overtake(request.topology)
    })
}
