//! The owner's end of a [`EffectStream`]: sends the records in a peer's outbox, and full syncs of the slots
//! that the peer requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use forebay_cluster::NodeNumber;
use forebay_cluster::peer::inline;
use forebay_tasks::Backoff;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use super::full_sync::FullSyncs;
use super::outbox::FRAME;
use super::peer::Peer;
use crate::base::guards::Guard;
use crate::replication::effect::frames::Assembler;
use crate::replication::effect::{MalformedRecord, ReplicaReply};
use crate::replication::read_leases::ReadLease;
use crate::replication::replica::pacing;
use crate::replication::{EffectStream, Host, Replication};

/// The pause before a stream is opened again, after it could not be opened or has ended. The pause
/// doubles each time, up to the longest one. After a stream that lasted longer than
/// [`LONGEST_PAUSE`], the next pause is the shortest one again.
const SHORTEST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// Opens streams to peers.
pub trait Opener: Send + Sync + 'static {
    /// Opens a stream to the peer. `None` if the peer cannot be reached.
    fn open(&self, to: NodeNumber) -> impl Future<Output = Option<EffectStream>> + Send;
}

impl Replication {
    /// Keeps a stream open to every peer that has a replica of a slot of this node, or is to get
    /// one. Runs until the future is dropped, which ends the streams.
    pub async fn keep_streams(self: Arc<Self>, host: Arc<dyn Host>, opener: Arc<impl Opener>) {
        let mut changes = self.peers_changed.subscribe();
        let mut streams = Streams::default();
        loop {
            streams.update(&self, &host, &opener);
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// Sends records to the peer until the stream ends.
    ///
    /// **Invariant.** *Only one stream at a time takes records out of a peer's outbox.* The replica
    /// acknowledges how many records of a stream it has processed. If two streams shared an outbox,
    /// each would carry only some of the records, and these numbers would be wrong. So this
    /// function takes the [`Peer`] itself and not its number. When a node leaves and returns, its
    /// number gets a new `Peer` with a stream of its own. A connection to the old `Peer` may open
    /// seconds later, and must not take records out of the new outbox.
    pub(in crate::replication) async fn send(&self, host: &dyn Host, peer: &Arc<Peer>, stream: EffectStream) {
        if peer.is_retired() {
            return;
        }
        if peer.outbox.is_cut() {
            self.restart(peer);
        }
        let EffectStream { outgoing, incoming } = stream;
        let (base, lease) = (peer.outbox.base(), ReadLease::new(peer));
        let exchanging = async {
            tokio::select! {
                () = self.send_records(host, peer, outgoing) => Ok(()),
                ended = self.read_replies(host, peer, base, &lease, incoming) => ended,
            }
        };
        // A panic ends the stream as a broken connection does.
        if let Ok(Err(error)) = forebay_tasks::attempt("replication", exchanging).await {
            tracing::warn!(peer = peer.number.0, %error, "replication with a peer was interrupted, and starts again");
        }
        lease.close();
        // The outbox is restarted now, so that it collects the effects until the next stream opens.
        // A replica that has missed nothing so far can then continue without a sync.
        if !peer.is_retired() {
            self.restart(peer);
        }
    }

    async fn send_records(&self, host: &dyn Host, peer: &Arc<Peer>, outgoing: mpsc::Sender<Bytes>) {
        let mut full_syncs = FullSyncs::new(peer);
        self.clocks.send(peer, host.now());
        let mut has_asked = false;
        loop {
            if peer.is_retired() || outgoing.is_closed() {
                return;
            }
            if peer.outbox.is_cut() {
                self.counts.cut_off.fetch_add(1, Relaxed);
                tracing::warn!(
                    peer = peer.number.0,
                    "a peer is too far behind: its connection is closed, and replicas that miss changes get a full sync"
                );
                return;
            }
            if peer.has_requested() {
                inline::yield_to_runtime().await;
            }
            let has_more = full_syncs.step(self, host);
            match peer.outbox.take() {
                Some(gap) if gap.is_empty() => {
                    let Some(value) = peer.outbox.take_value() else { continue };
                    inline::yield_to_runtime().await;
                    if !self.send_value(peer, value, &outgoing).await {
                        return;
                    }
                }
                Some(frame) => {
                    if frame.len() >= FRAME {
                        inline::yield_to_runtime().await;
                    }
                    if outgoing.send(frame).await.is_err() {
                        return;
                    }
                }
                None if peer.outbox.take_request() || !has_asked => {
                    has_asked = true;
                    if outgoing.send(pacing::REQUEST).await.is_err() {
                        return;
                    }
                }
                None if has_more => {}
                None => tokio::select! {
                    biased;
                    () = peer.outbox.woken() => {}
                    () = outgoing.closed() => return,
                    () = peer.outbox.batch_due(), if self.guards.has(Guard::Batches) => {}
                },
            }
            if has_more {
                // A full sync can take thousands of steps of a few microseconds each. Other tasks
                // can run between them.
                inline::yield_to_runtime().await;
                tokio::task::yield_now().await;
            }
        }
    }

    /// Reads the peer's replies until the stream ends.
    ///
    /// The peer repeats its shortage of memory in every reply. So after an eviction, shortages are
    /// ignored until the peer has processed the removals.
    async fn read_replies(
        &self,
        host: &dyn Host,
        peer: &Arc<Peer>,
        base: u64,
        lease: &Arc<ReadLease>,
        mut incoming: mpsc::Receiver<Bytes>,
    ) -> Result<(), MalformedRecord> {
        let (mut assembler, mut last_removal) = (Assembler::default(), 0);
        while let Some(mut frame) = incoming.recv().await {
            while let Some(reply) = assembler.next(&mut frame)? {
                let reply = ReplicaReply::read(&reply)?;
                let resumes = reply == ReplicaReply::Renew && lease.has_postponed();
                if resumes || matches!(reply, ReplicaReply::Want { .. } | ReplicaReply::Return { .. }) {
                    // These can concern thousands of slots.
                    inline::yield_to_runtime().await;
                }
                self.handle_reply(host, peer, base, lease, reply);
                if let ReplicaReply::Processed { shortage: Some(shortage), .. } = reply
                    && peer.processed() >= last_removal
                {
                    inline::yield_to_runtime().await;
                    host.relieve(peer.number, shortage);
                    last_removal = peer.outbox.pushed();
                }
            }
        }
        Ok(())
    }

    fn handle_reply(&self, host: &dyn Host, peer: &Peer, base: u64, lease: &Arc<ReadLease>, reply: ReplicaReply) {
        match reply {
            ReplicaReply::Processed { records, has_readers, .. } => {
                peer.outbox.note_acknowledgement(base.saturating_add(records), has_readers);
                let slots = peer.set_processed(base.saturating_add(records));
                if slots.into_iter().any(|slot| self.is_newly_complete(slot, peer.number)) {
                    self.completed.notify_one();
                }
                self.note_processed(host, lease, base.saturating_add(records));
            }
            ReplicaReply::Synced { records } => self.note_synced(peer, records.map(|it| base.saturating_add(it))),
            ReplicaReply::Want { slot } => self.add_reader_of(host, lease, slot),
            ReplicaReply::Return { slot } => self.remove_reader_of(lease, slot),
            ReplicaReply::Clock { now } => self.clocks.note(peer.number, now, host.now()),
            ReplicaReply::Renew => self.renew(host, lease),
            ReplicaReply::Diverged { slot } => {
                if let Some(replica) = self.slot_state(slot).lock().replica(peer.number) {
                    replica.request_sync(slot);
                }
            }
            ReplicaReply::Behind { slot, record, lag } => {
                if let Some(replica) = self.slot_state(slot).lock().replica(peer.number) {
                    replica.request_catch_up(slot, base.saturating_add(record), lag);
                }
            }
            ReplicaReply::Refused { slot, record } => {
                if let Some(replica) = self.slot_state(slot).lock().replica(peer.number) {
                    replica.refuse(base.saturating_add(record));
                    self.maybe_unsettled.lock().insert(slot);
                }
            }
        }
    }

    /// Empties the peer's outbox. Then queues the owner's position (`Follow`) for each slot that
    /// the peer replicates.
    fn restart(&self, peer: &Peer) {
        peer.restart();
        for slot in 0..forebay_cluster::SLOT_COUNT {
            self.slot_state(slot).lock().reattach(slot, peer.number);
        }
    }
}

/// The streams that are kept open.
#[derive(Default)]
struct Streams {
    tasks: JoinSet<()>,
    by_peer: HashMap<NodeNumber, Arc<Peer>>,
}

impl Streams {
    /// Starts streams to new peers. Streams to removed peers end by themselves.
    fn update(&mut self, replication: &Arc<Replication>, host: &Arc<dyn Host>, opener: &Arc<impl Opener>) {
        while self.tasks.try_join_next().is_some() {}
        let peers = replication.peers.read();
        self.by_peer.retain(|number, peer| peers.get(number).is_some_and(|known| Arc::ptr_eq(known, peer)));
        for (number, peer) in peers.iter() {
            if self.by_peer.contains_key(number) {
                continue;
            }
            // A task of its own, because the stream's task is polled for each message.
            let watched = Arc::clone(peer);
            let watch = AbortOnDropHandle::new(tokio::spawn(async move { watched.outbox.drop_stuck_values().await }));
            let stream = keep_stream(Arc::clone(replication), Arc::clone(host), Arc::clone(opener), Arc::clone(peer));
            let stream = async move {
                stream.await;
                drop(watch);
            };
            self.tasks.spawn(inline::task(forebay_tasks::essential("replicas", stream)));
            self.by_peer.insert(*number, Arc::clone(peer));
        }
    }
}

async fn keep_stream(replication: Arc<Replication>, host: Arc<dyn Host>, opener: Arc<impl Opener>, peer: Arc<Peer>) {
    let mut backoff = Backoff::new(SHORTEST_PAUSE, LONGEST_PAUSE);
    while !peer.is_retired() {
        if let Some(stream) = opener.open(peer.number).await {
            let began = tokio::time::Instant::now();
            replication.send(&*host, &peer, stream).await;
            if began.elapsed() > LONGEST_PAUSE {
                backoff.reset();
            }
        }
        if !peer.is_retired() {
            tokio::time::sleep(backoff.advance()).await;
        }
    }
}
