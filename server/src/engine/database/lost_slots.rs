//! Answers reads of rows from the primary while their slots wait for a node. Nothing is cached,
//! because these slots get no invalidations.
//!
//! **Invariant.** *No owner has an older value than such a read returns.* The slot is still lost
//! after the load has ended, so each later owner begins its loads after it.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use forebay_cluster::Topology;
use forebay_origin::{GroupId, KeyKind, Origin, WriteStrategy};
use forebay_resp::{Args, Reply};
use futures_util::future::try_join_all;

use crate::base::error::CommandError;
use crate::cache::freshness::epoch;
use crate::command::call::KeyedRequest;
use crate::command::call::spec::Flags;
use crate::command::session::{EntryPort, Session};
use crate::engine::Engine;
use crate::engine::remote::retries::RetryBudget;
use crate::writes::scratch;

impl Engine {
    /// `None` if the request must go on waiting for an owner.
    pub(in crate::engine) async fn read_without_owner(
        &self,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut Reply,
        retries: &mut RetryBudget,
    ) -> Option<Result<(), CommandError>> {
        let (command, topology) = (self.resolved(args), self.node.topology.load_full());
        let (spec, keys) = (command.spec, self.keys(session.db, command, args).ok()?);
        let is_plain_read = spec.flags.contains(Flags::READONLY)
            && !spec.flags.contains(Flags::OTHER_KEYS)
            && !spec.is_wrapper()
            && spec.code.is_none()
            && spec.loads(args);
        let is_for_client = !session.caller.is_internal || session.entry_port == EntryPort::Peer;
        // No node would tell a tracking client about the row's next change.
        let may_load = session.db == 0 && session.tracks.is_none() && is_for_client && self.node.is_in_touch();
        let all_are_lost = |topology: &Topology| keys.iter().all(|key| topology.is_lost(key.slot()));
        if !(is_plain_read && may_load && !keys.is_empty() && all_are_lost(&topology)) {
            return None;
        }
        if self.node.is_frontend() {
            retries.begin();
            return self.try_a_member(session, args, reply, &topology).await.break_value();
        }
        let origin = self.node.cache.origin.as_ref()?;
        let groups: Vec<GroupId> = keys.iter().map(|key| group_of_row(origin, key.bytes())).collect::<Option<_>>()?;
        self.node.telemetry.loads.loads.fetch_add(keys.len() as u64, Relaxed);
        let loads = groups.into_iter().zip(&keys).map(|(group, key)| (group, Bytes::copy_from_slice(key.bytes())));
        let loads: Vec<_> = loads.map(|(group, key)| origin.load_at_primary(group, key)).collect();
        match try_join_all(loads).await {
            Ok(rows) => {
                tokio::time::timeout(origin.load_timeout(), epoch::catch_up(&self.node.cache)).await.ok()?;
                all_are_lost(&self.node.topology.load()).then(|| {
                    scratch::read(session.now, keys.iter().zip(&rows), |keys, keyspace| {
                        let mark = reply.mark();
                        KeyedRequest { command, args, keys }
                            .run(&self.node, session, keyspace, reply)
                            .inspect_err(|_| reply.rewind(mark))
                    })
                })
            }
            Err(forebay_origin::LoadError::Replaced) => None,
            Err(error) => Some(Err(CommandError::Origin(error.reply()))),
        }
    }
}

/// `None` if the key's newest value may exist only in the cache.
fn group_of_row(origin: &Origin, key: &[u8]) -> Option<GroupId> {
    let groups = origin.groups();
    let (rules, kind) = groups.classify(key)?;
    let is_in_database = match rules.group.write {
        WriteStrategy::None => rules.group.change_feed().is_some() || rules.group.read_only == Some(true),
        strategy => strategy != WriteStrategy::Behind,
    };
    (kind == KeyKind::Row && is_in_database && rules.group.kind.is_declared()).then_some(groups.matches(key)?.group)
}
