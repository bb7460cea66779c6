//! Hands the changes of a run ([`crate::base::changes`]) to their consumers, while its keys are
//! locked.
//!
//! | Consumer | Gets |
//! |---|---|
//! | requests that wait for an element | a wake-up |
//! | replicas | one record with all changes, which also suspends their reads |
//! | the append-only log | the same record |
//! | subscribers | the keyspace events, and the messages of a script |
//! | the session | the acknowledgements and suspensions that its reply must wait for |
//!
//! Tracking clients and WATCH also need the changes that no run makes, such as evictions. So the
//! store notifies them itself, at the same place where it lists a key for this module.

use forebay_store::Keyspace;
use tracing::trace;

use crate::base::changes::{KeyChange, Replay};
use crate::command::call::spec::Flags;
use crate::command::session::Session;
use crate::core::member::LocalMember;
use crate::engine::{Engine, Request};

impl Engine {
    /// Makes `keyspace` list its changes if they have a consumer. No request can begin to wait for
    /// a key while it is locked.
    #[inline]
    pub(in crate::engine) fn begin_changes(&self, request: &Request<'_>, keyspace: &mut Keyspace<'_>) {
        let writes = request.command.spec.flags.contains(Flags::WRITE);
        if self.node.member().is_some() || writes && self.node.waiting.is_any() {
            keyspace.list_changes(request.single_key());
        }
    }

    /// Call it after each run, even without changes: a read may have to wait for replicas, too.
    #[inline]
    pub(in crate::engine) fn commit(&self, session: &mut Session, request: &Request<'_>, keyspace: &mut Keyspace<'_>) {
        if keyspace.lists_changes() {
            self.commit_listed(session, request, keyspace);
        }
        if session.run.events.take().is_some_and(|events| self.node.pubsub.channels.notify_all(&events)) {
            session.replicated.get_or_insert_default().unacknowledged.messages = true;
        }
    }

    #[inline(always)]
    fn commit_listed(&self, session: &mut Session, request: &Request<'_>, keyspace: &mut Keyspace<'_>) {
        let event = request.command.full_name;
        if keyspace.has_changed_others() || session.run.changes.is_some() {
            let mut changes = session.run.changes.take().unwrap_or_default();
            changes.end_command(event, keyspace.take_changed_keys(request.single_key()), None);
            let mut list = changes.list();
            for KeyChange { key, event, .. } in &list {
                trace!(db = key.db(), slot = key.slot(), event, "a key has changed");
            }
            self.publish(session, request, keyspace, &mut list);
        } else if let Some(&key) = request.single_key().filter(|_| keyspace.has_changed()) {
            let replay = if request.command.has_one_key { Replay::Request(request.args) } else { Replay::Value };
            let change = KeyChange { key, event, replay };
            self.publish(session, request, keyspace, &mut [change]);
        } else if let Some(member) = self.node.member() {
            await_read_keys(member, session, request, keyspace);
        }
    }

    fn publish(
        &self,
        session: &mut Session,
        request: &Request<'_>,
        keyspace: &mut Keyspace<'_>,
        changes: &mut [KeyChange<'_>],
    ) {
        if self.node.waiting.is_any() {
            for change in &*changes {
                self.node.waiting.changed(keyspace, &[change.key]);
            }
        }
        let Some(member) = self.node.member() else { return };
        let by_all = request.command.spec.flags.contains(Flags::ON_ALL_REPLICAS);
        let recorded = member.replication.record(keyspace, changes);
        if recorded.is_awaited() {
            session.wrote_here(member, &recorded, by_all);
        }
        for KeyChange { key, .. } in &*changes {
            session.await_older_copies(member, key);
        }
        let is_only_key = matches!((&*changes, request.single_key()), ([change], Some(key)) if change.key.is_same(key));
        if !is_only_key || by_all {
            await_declared_keys(member, session, request);
        }
        if let Some(revocations) = session.revocations() {
            // The changes are sorted by slot.
            for of_slot in changes.chunk_by(|one, next| one.key.slot() == next.key.slot()) {
                let slot = of_slot[0].key.slot();
                member.replication.order_change(slot, revocations, self.node.is_settled(slot));
            }
        }
    }
}

/// As [`await_declared_keys`], after a run without changes. A loaded entry is not lost with its
/// owner, so its reader waits for no acknowledgement.
#[inline]
fn await_read_keys(member: &LocalMember, session: &mut Session, request: &Request<'_>, keyspace: &mut Keyspace<'_>) {
    if request.command.spec.flags.contains(Flags::ON_ALL_REPLICAS) {
        return await_declared_keys(member, session, request);
    }
    for key in request.keys.unwrap_or_default() {
        if member.replication.is_known_safe(key.slot()) || keyspace.filled_by(key).is_some() {
            session.await_older_copies(member, key);
        } else {
            session.await_earlier_changes(member, std::slice::from_ref(key), false);
        }
    }
}

#[inline]
fn await_declared_keys(member: &LocalMember, session: &mut Session, request: &Request<'_>) {
    let by_all = request.command.spec.flags.contains(Flags::ON_ALL_REPLICAS);
    session.await_earlier_changes(member, request.keys.unwrap_or_default(), by_all);
}
