//! Requests that wait for the database's commits: `FOREBAY.SYNC`, and reads in groups with
//! `reads = "current"`.
//!
//! Such a read waits at the node that answers it, which is the owner or a replica. Requests that have
//! arrived together share one wait, because it began after all of them were sent. If the wait fails,
//! the owner drops the entries of the request's keys, and loads them from the primary. During a
//! [bypass](crate::cache::freshness::bypass), it does so for all groups with barriers, and without
//! a wait.

use std::time::Duration;

use forebay_origin::{Feed, Group, Groups, KeyKind};
use forebay_resp::{Args, Protocol, Reply};
use forebay_store::Key;

use super::local_copies::revocation_in;
use crate::base::error::CommandError;
use crate::cache::Cache;
use crate::cache::freshness::sync::{self, Scope, SyncError, sync, sync_to};
use crate::command::session::{EntryPort, Replies, Session};
use crate::engine::commands::transaction::content_of;
use crate::engine::remote::retries::RetryBudget;
use crate::engine::{Engine, Request};
use crate::node::Node;
use crate::redis::tracking;
use crate::redis::tracking::holders::Revocation;

impl Engine {
    /// Runs `FOREBAY.SYNC`.
    pub(in crate::engine) async fn sync(
        &self,
        session: &mut Session,
        limit: Duration,
        reply: &mut Reply,
    ) -> Result<(), CommandError> {
        let began = tokio::time::Instant::now();
        let synced = sync_to(&self.node.cache, Scope::AllFeeds, None, limit).await;
        // This error says that the commits have taken effect in all other groups.
        let is_partial = matches!(synced, Err(SyncError::Unfollowed { .. }));
        let concluded = self.conclude_sync(session, synced, began + limit, reply).await;
        if concluded.is_ok() || is_partial {
            let revoking = self.revoke_local_copies(began, Revocation::Changed);
            tokio::time::timeout_at(began + limit, revoking).await.map_err(|_| SyncError::Late(limit).to_string())?;
        }
        concluded?;
        if session.tracks.is_some() {
            tracking::drain(&self.node.tracking, &session.client).await;
            // A reply that the client does not want is removed with all that was written for it.
            if session.replies == Replies::On && session.client.has_pushes() {
                session.write_pushes(self.node.member(), reply);
            }
        }
        reply.ok();
        Ok(())
    }

    /// Answers another process' request with the topic `Sync`.
    pub(in crate::engine) async fn answer_sync(&self, request: &[u8], epoch: u64, is_member: bool) -> Vec<u8> {
        if let Some(revocation) = revocation_in(request).filter(|_| is_member) {
            self.revoke_own_copies(revocation, epoch).await;
            return Vec::new();
        }
        let began = tokio::time::Instant::now();
        let answer = sync::answer(&self.node.cache, request).await;
        // A frontend does not know whether the cluster has learned queries.
        if !is_member && sync::scope_of(request) == Some(Scope::AllFeeds) {
            self.revoke_local_copies(began, Revocation::Changed).await;
        }
        answer
    }

    /// The position of a wait for commits. If nothing is cached, it waits until all nodes know
    /// that.
    pub(super) async fn conclude_sync(
        &self,
        session: &mut Session,
        synced: Result<u64, SyncError>,
        deadline: tokio::time::Instant,
        reply: &Reply,
    ) -> Result<u64, CommandError> {
        let Err(idle @ SyncError::NothingCached { epoch }) = &synced else {
            return Ok(synced.map_err(|error| error.to_string())?);
        };
        let mut retries = RetryBudget::new(EntryPort::Open);
        let reaching = self.await_epoch_everywhere(session, *epoch, reply, &mut retries);
        tokio::time::timeout_at(deadline, reaching).await.ok().and_then(Result::ok).ok_or_else(|| idle.to_string())?;
        Ok(0)
    }

    /// True if the request must wait for commits before it may use the entries of its keys.
    #[cold]
    pub(in crate::engine) fn must_await_commits(
        &self,
        session: &Session,
        request: &Request<'_>,
        keys: &[Key<'_>],
    ) -> bool {
        let Some(origin) = &self.node.cache.origin else { return false };
        if session.commits.are_awaited || !self.loads(session, request.command, request.args) {
            return false;
        }
        let groups = origin.groups();
        keys.iter()
            .filter_map(|key| current_group(&self.node.cache, &groups, key))
            .any(|(_, feed)| !session.commits.is_synced(feed))
    }

    /// Makes sure that the entries of the request's keys lack no commit.
    ///
    /// # Errors
    /// When the feed is down, and the entries cannot be dropped either.
    pub(in crate::engine) async fn await_commits(
        &self,
        session: &mut Session,
        args: Args<'_>,
    ) -> Result<(), CommandError> {
        let Some(origin) = &self.node.cache.origin else { return Ok(()) };
        let further = session.further_keys();
        let (groups, keys) = (origin.groups(), self.keys_with(session.db, args, &further).unwrap_or_default());
        let mut doubtful: Vec<&[u8]> = Vec::new();
        for feed in [Feed::Wal, Feed::Notify] {
            let of_feed = current_keys(&self.node.cache, &groups, &keys, feed);
            if of_feed.is_empty() {
                continue;
            }
            match self.sync_once(session, feed, origin.load_timeout()).await {
                Synced::All => {}
                Synced::Except(names) => {
                    doubtful
                        .extend(of_feed.iter().filter(|(_, group)| names.contains(&group.name)).map(|(key, _)| key));
                }
                Synced::Nothing => doubtful.extend(of_feed.iter().map(|(key, _)| key)),
            }
        }
        if !doubtful.is_empty() {
            self.drop_entries(session, &doubtful).await?;
        }
        session.commits.are_awaited = true;
        Ok(())
    }

    /// Waits for a feed, unless an earlier request of the same arrival has done so.
    async fn sync_once(&self, session: &mut Session, feed: Feed, limit: Duration) -> Synced {
        let is_synced = match session.commits.outcome(feed) {
            Some(is_synced) => is_synced,
            None if self.node.cache.freshness.bypass.is_on() => false,
            None => match sync(&self.node.cache, Scope::Only(feed), limit).await {
                Err(SyncError::Unfollowed { groups, .. }) => return Synced::Except(groups),
                outcome => session.commits.note(feed, outcome.is_ok()),
            },
        };
        if is_synced { Synced::All } else { Synced::Nothing }
    }

    /// Reports the keys as changed by an unknown transaction. That also voids their loads under
    /// way, and the next load reads the primary.
    async fn drop_entries(&self, session: &mut Session, keys: &[&[u8]]) -> Result<(), CommandError> {
        let mut own = session.for_a_part(EntryPort::Open, self.node.clock.unix_millis());
        (own.caller.is_internal, own.tracks) = (true, None);
        let args = [&[&b"FOREBAY.CHANGED"[..], b"-", b"-"], keys].concat();
        content_of(self.run_part(&mut own, Args::from(&args[..]), Protocol::Resp2).await)?;
        // This node may be a replica, which must have removed the entries before it reads.
        match own.take_unacknowledged() {
            Some(removal) if !self.acknowledged(&removal).await => Err(CommandError::Down),
            _ => Ok(()),
        }
    }
}

/// The groups of a feed in which all commits have taken effect.
enum Synced {
    All,
    Except(Vec<String>),
    Nothing,
}

/// True if the key's group has `reads = "current"`.
#[inline]
pub(in crate::engine) fn is_current(node: &Node, key: &Key<'_>) -> bool {
    node.cache.has_current_reads()
        && node.cache.origin.as_ref().is_some_and(|origin| current_group(&node.cache, &origin.groups(), key).is_some())
}

/// The keys whose groups have `reads = "current"` and this feed, each with its group.
fn current_keys<'k, 'g>(cache: &Cache, groups: &'g Groups, keys: &[Key<'k>], feed: Feed) -> Vec<(&'k [u8], &'g Group)> {
    let current = keys.iter().filter_map(|key| Some((key.bytes(), current_group(cache, groups, key)?)));
    current.filter(|(_, (_, own))| *own == feed).map(|(key, (group, _))| (key, group)).collect()
}

/// The key's group and its feed, if the group has `reads = "current"`.
fn current_group<'g>(cache: &Cache, groups: &'g Groups, key: &Key<'_>) -> Option<(&'g Group, Feed)> {
    let group = &*groups.classify(key.bytes()).filter(|(_, kind)| *kind != KeyKind::Own)?.0.group;
    Some((group, group.change_feed().filter(|_| cache.needs_current_reads(group))?))
}
