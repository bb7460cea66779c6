//! Raft's state machine: applies the log to the cluster state, and makes snapshots. The state is in
//! memory. After a restart it is rebuilt from the last snapshot and the log.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use openraft::entry::RaftEntry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::disk::{Edit, Item, StoredSnapshot};
use super::raft::{Command, Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, Types};
use super::summary::SummaryWriter;
use super::wire;
use super::writer::Writer;
use crate::state::{Applied, ClusterState};

/// The number of results that are remembered for proposals that arrive twice. Most proposers give
/// up after some seconds, and fewer changes than this are made in that time. Only a `HandOver`,
/// which gives slots to another node, is repeated for longer. A late `HandOver` has no effect,
/// because it names the epoch for which it was made.
const MAX_ANSWERED: usize = 512;

/// The content of a snapshot.
#[derive(Clone, Serialize, Deserialize)]
struct Content {
    state: ClusterState,
    /// The latest proposals and their results, the oldest first.
    answered: VecDeque<(u64, Applied)>,
}

/// The state machine that openraft uses.
pub(super) struct Machine {
    content: Content,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// The last snapshot, shared with the builders of snapshots.
    snapshot: Arc<Mutex<Option<StoredSnapshot>>>,
    writer: Writer,
    /// `None` if the log is in memory.
    summary: Option<SummaryWriter>,
    published: watch::Sender<Arc<ClusterState>>,
}

impl Machine {
    /// Creates a state machine that publishes its state to `published`. At first, `published` holds
    /// the empty state. openraft then restores the state from `snapshot` and the log.
    pub(super) fn new(
        snapshot: Option<StoredSnapshot>,
        writer: Writer,
        summary: Option<SummaryWriter>,
        published: watch::Sender<Arc<ClusterState>>,
    ) -> Machine {
        let state = ClusterState::clone(&published.borrow());
        Machine {
            content: Content { state, answered: VecDeque::new() },
            applied: None,
            membership: StoredMembership::default(),
            snapshot: Arc::new(Mutex::new(snapshot)),
            writer,
            summary,
            published,
        }
    }

    async fn apply_one(&mut self, entry: Entry) -> io::Result<Applied> {
        self.applied = Some(entry.log_id());
        match entry.payload {
            EntryPayload::Blank => Ok(Applied::Unchanged),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(self.applied, membership);
                Ok(Applied::Unchanged)
            }
            EntryPayload::Normal(command) => self.content.run(command).await,
        }
    }

    /// Publishes the state, after its summary is on disk.
    async fn publish(&mut self) {
        if let Some(summary) = &mut self.summary {
            summary.follow(&self.content.state).await;
        }
        self.published.send_if_modified(|published| {
            let state = &self.content.state;
            let differs = published.epoch() != state.epoch() || published.cluster() != state.cluster();
            if differs {
                *published = Arc::new(state.clone());
            }
            differs
        });
    }
}

impl Content {
    async fn run(&mut self, command: Command) -> io::Result<Applied> {
        Ok(match command {
            Command::Form { cluster, copies } if self.state.epoch() == 0 => {
                self.state = ClusterState::new(cluster, copies);
                Applied::Unchanged
            }
            // The node that forms the cluster repeats `Form` until it gets a result, so the log may
            // contain the command twice.
            Command::Form { .. } => Applied::Unchanged,
            Command::Change { id, change } => {
                if let Some((_, applied)) = self.answered.iter().rev().find(|(earlier, _)| *earlier == id) {
                    return Ok(applied.clone());
                }
                // Placing the slots of a large cluster would delay the heartbeats on this thread.
                let mut state = self.state.clone();
                let applying = forebay_platform::spawn_computation(move || (state.apply(change), state));
                let (applied, state) = applying.await.map_err(io::Error::other)?;
                self.state = state;
                if self.answered.len() == MAX_ANSWERED {
                    self.answered.pop_front();
                }
                self.answered.push_back((id, applied.clone()));
                applied
            }
        })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Entries>(&mut self, mut entries: Entries) -> io::Result<()>
    where
        Entries: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some(entry) = entries.next().await {
            let (entry, responder) = entry?;
            let answer = self.apply_one(entry).await?;
            // Publishes first, so that a proposer that receives the answer finds its change in the
            // state.
            self.publish().await;
            if let Some(responder) = responder {
                responder.send(answer);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            content: self.content.clone(),
            meta: SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() },
            snapshot: Arc::clone(&self.snapshot),
            writer: self.writer.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Vec<u8>) -> io::Result<()> {
        let content = postcard::from_bytes(&snapshot)
            .map_err(|error| io::Error::other(format!("the snapshot cannot be decoded: {error}")))?;
        let kept = StoredSnapshot { meta: meta.clone(), state: snapshot };
        let is_kept_already = self.snapshot.lock().as_ref().is_some_and(|held| held.meta == kept.meta);
        if !is_kept_already {
            self.writer.write(vec![Edit::put(Item::Snapshot, &kept)]).await?;
            *self.snapshot.lock() = Some(kept);
        }
        self.content = content;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.publish().await;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let snapshot = self.snapshot.lock();
        Ok(snapshot.as_ref().map(|kept| Snapshot { meta: kept.meta.clone(), snapshot: kept.state.clone() }))
    }
}

/// Makes a snapshot of the state at the time when the builder was created, while the machine
/// continues.
pub(super) struct Builder {
    content: Content,
    meta: SnapshotMeta,
    snapshot: Arc<Mutex<Option<StoredSnapshot>>>,
    writer: Writer,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let kept = StoredSnapshot { meta: self.meta.clone(), state: wire::encode(&self.content) };
        self.writer.write(vec![Edit::put(Item::Snapshot, &kept)]).await?;
        *self.snapshot.lock() = Some(kept.clone());
        Ok(Snapshot { meta: kept.meta, snapshot: kept.state })
    }
}
