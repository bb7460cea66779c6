//! Raft's log. Snapshots keep it short, so all of it is in memory, and readers never wait for the
//! disk.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use openraft::{OptionalSend, alias};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::disk::{Contents, Edit, Item};
use super::raft::{Entry, LogId, Metrics, Raft, Types, Vote};
use super::wire;
use super::writer::Writer;

/// A snapshot replaces the log when entries of this many encoded bytes have been added. openraft counts only
/// entries, but one report of a failover has up to 400 kB in memory.
const MOST_ADDED_BYTES: usize = 256 << 10;

/// The time that followers get to fetch those entries. A slower one is sent the snapshot.
const GRACE: Duration = Duration::from_secs(1);

/// The log store that openraft uses. Its clones are readers.
#[derive(Clone)]
pub(super) struct Log {
    cached: Arc<Mutex<Cached>>,
    /// The encoded bytes of the entries that have been added since the last compaction.
    added: watch::Sender<usize>,
    writer: Writer,
}

/// The content of the log's file, in memory. It includes changes that are still being written to
/// the file, except a new vote.
struct Cached {
    entries: BTreeMap<u64, Entry>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
}

impl Log {
    pub(super) fn new(contents: &mut Contents, writer: Writer) -> Log {
        let cached = Cached {
            entries: std::mem::take(&mut contents.entries),
            vote: contents.vote,
            committed: contents.committed,
            purged: contents.purged,
        };
        let added = watch::Sender::new(cached.entries.values().map(|entry| wire::encode(entry).len()).sum());
        Log { cached: Arc::new(Mutex::new(cached)), added, writer }
    }

    /// Replaces the log by a snapshot whenever it has grown large. Never returns.
    pub(super) async fn compact(self, raft: Raft) {
        let mut added = self.added.subscribe();
        while added.wait_for(|bytes| *bytes > MOST_ADDED_BYTES).await.is_ok() {
            tokio::time::sleep(GRACE).await;
            let bytes = *added.borrow();
            let Some(applied) = raft.metrics().borrow_watched().last_applied else { continue };
            let _stopped = raft.trigger().snapshot().await;
            let is_included = |metrics: &Metrics| metrics.snapshot >= Some(applied);
            if raft.wait(Some(GRACE)).metrics(is_included, "a snapshot").await.is_ok() {
                let _stopped = raft.trigger().purge_log(applied.index).await;
                self.added.send_modify(|added| *added -= bytes);
            }
        }
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        Ok(self.cached.lock().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.cached.lock().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let cached = self.cached.lock();
        let last = cached.entries.last_key_value().map(|(_, entry)| entry.log_id()).or(cached.purged);
        Ok(LogState { last_purged_log_id: cached.purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.writer.write(vec![Edit::put(Item::Vote, vote)]).await?;
        self.cached.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.cached.lock().committed = committed;
        // After a restart, the node loads its last snapshot, and applies the log up to this entry.
        // A crash can lose the latest value. Then the node applies fewer entries at first, until
        // the leader sends the current value.
        if let Some(committed) = committed {
            self.writer.write_lazily(Edit::put(Item::Committed, &committed));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.cached.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut edits = Vec::new();
        {
            let mut cached = self.cached.lock();
            for entry in entries {
                self.added.send_modify(|added| *added += wire::encode(&entry).len());
                edits.push(Edit::append(&entry));
                cached.entries.insert(entry.index(), entry);
            }
        }
        self.writer.write_then(edits, move |result| callback.io_completed(result));
        Ok(())
    }

    async fn truncate_after(&mut self, last_log_id: Option<alias::LogIdOf<Types>>) -> io::Result<()> {
        let first = last_log_id.map_or(0, |last| last.index + 1);
        self.cached.lock().entries.split_off(&first);
        self.writer.write(vec![Edit::CutFrom(first)]).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        {
            let mut cached = self.cached.lock();
            cached.purged = Some(log_id);
            cached.entries = cached.entries.split_off(&(log_id.index + 1));
        }
        self.writer.write(vec![Edit::put(Item::Purged, &log_id), Edit::CutThrough(log_id.index)]).await
    }
}
