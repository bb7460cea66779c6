//! Serves other nodes: the requests that they forward, the changes of slots that this node has a
//! replica of, and the messages of reads at replicas, pub/sub, client tracking, the freshness meter
//! and the console.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{Buf, Bytes};
use forebay_cluster::peer::{Answer, Caller, PeerHandler, PeerStream, worker_here, worker_number};
use forebay_resp::{Decoded, Decoder, Frame, Limits, Reply};
use tokio::runtime::Handle;

use super::forward::{PackedAnswers, ReceivedBundle};
use super::replica_host::ReplicationHost;
use super::retries::RetryBudget;
use crate::base::peer_topic::PeerTopic;
use crate::cache::freshness::audit::verify;
use crate::cache::freshness::bypass;
use crate::cache::freshness::{meter, watermark};
use crate::cache::{migrations, queries};
use crate::command::call::command::Command;
use crate::command::session::{EntryPort, Session};
use crate::core::reads;
use crate::engine::batch::{BATCH_REQUESTS, Keys, Requests};
use crate::engine::{Engine, Step, Withheld};
use crate::observe::inspect;
use crate::redis::clients::Client;
use crate::redis::pubsub;
use crate::redis::tracking::answer::answer_listener;
use crate::redis::tracking::{Mode, Tracks};

/// Handles the calls of other nodes.
pub struct PeerRequests {
    engine: Arc<Engine>,
    /// Stands for all clients of other nodes where a `Client` is needed.
    client: Arc<Client>,
    host: Arc<ReplicationHost>,
    /// The runtime for requests that have to wait.
    runtime: Handle,
}

/// Requests of one client of another node, received as one message.
struct Bundle {
    received: ReceivedBundle,
    session: Session,
    buffers: Box<Buffers>,
    /// The epoch of the topology by which the other node routed them.
    epoch: u64,
    /// The index of the next request.
    next: u16,
    /// The epoch in the answer to a request that the other node must send again. The rest of the
    /// bundle is not run and gets the same answer, so that no request overtakes another one.
    misplaced: Option<u64>,
    /// True once the loads of the later requests have begun.
    has_prefetched: bool,
    is_of_frontend: bool,
}

/// The buffers for running a bundle. Most bundles need them for a moment only, so each thread keeps
/// one set for the next bundle.
#[derive(Default)]
struct Buffers {
    /// The first `decoded` elements hold requests. The others are kept for their memory.
    requests: Vec<Request>,
    decoded: usize,
    reply: Reply,
    answers: PackedAnswers,
}

/// A decoded request: its range in the bundle's bytes, and its arguments within that range.
#[derive(Default)]
struct Request {
    bytes: Range<usize>,
    frame: Frame,
}

/// Buffers are not reused if the answers took more bytes than `KEPT`, or if the positions of a
/// request's arguments take more than `KEPT_FRAME`. The buffer of a reply shrinks to `KEPT`.
const KEPT: usize = 64 << 10;
const KEPT_FRAME: usize = 8 << 10;

thread_local! {
    static SPARE: Cell<Option<Box<Buffers>>> = const { Cell::new(None) };
}

/// The state of a bundle after a run.
enum Progress {
    /// All requests are answered.
    Done,
    /// The first of the remaining requests waits. `at` is its index in the buffers.
    Waits { wait: crate::engine::Wait, at: usize },
    /// The bytes do not have the format of this version.
    Broken,
}

impl PeerRequests {
    /// Serves other nodes with `engine`. Requests that have to wait continue on `runtime`.
    pub fn new(engine: Arc<Engine>, runtime: Handle) -> PeerRequests {
        let client = Arc::new(Client::of_peers(engine.node().clock.unix_millis()));
        let host = Arc::new(ReplicationHost::new(engine.node().clone()));
        PeerRequests { engine, client, host, runtime }
    }

    fn serve_topic(&self, topic: PeerTopic, caller: &Caller, epoch: u64, request: Bytes, answer: Answer) {
        let (engine, is_member, may_administer) =
            (Arc::clone(&self.engine), caller.number.is_some(), caller.credentials.may_administer());
        let node = engine.node();
        // Such a frontend may serve a client that the present users refuse. It asks again.
        let has_former_users = !is_member && epoch < node.users.changed_at();
        match topic {
            PeerTopic::PubSub
            | PeerTopic::Console
            | PeerTopic::Processes
            | PeerTopic::Queries
            | PeerTopic::Migrations
                if has_former_users =>
            {
                return answer.send(&[]);
            }
            // This answer must not wait for another thread.
            PeerTopic::Sync if request[..] == watermark::QUESTION => {
                return answer.send(&watermark::answer(&node.cache));
            }
            PeerTopic::Sync if is_member && request[..] == bypass::REQUEST => {
                node.cache.freshness.bypass.begin();
                return answer.send(&[]);
            }
            _ => {}
        }
        self.runtime.spawn(async move {
            let node = engine.node();
            match topic {
                PeerTopic::Tracking => answer.send(&answer_listener(&node.tracking, request).await),
                PeerTopic::Meter => answer.send(&meter::answer(&node.cache, request)),
                PeerTopic::PubSub => pubsub::answer(&node.pubsub, request, answer).await,
                PeerTopic::Console => answer.send(&inspect::answer_peer(node.clone(), request, may_administer).await),
                PeerTopic::Queries => {
                    answer.send(&queries::report::answer(&node.cache, &request, is_member, may_administer))
                }
                PeerTopic::Migrations => {
                    answer.send(&migrations::answer(&node.cache, &request, is_member, may_administer).await)
                }
                PeerTopic::Reads => answer.send(&reads::answer(node, &request)),
                PeerTopic::Audit => answer.send(&verify::answer(&node.cache, &request, is_member).await),
                PeerTopic::Processes => engine.answer_process(&request, may_administer, answer).await,
                PeerTopic::Sync => tokio::select! {
                    synced = engine.answer_sync(&request, epoch, is_member) => answer.send(&synced),
                    () = answer.caller_has_gone() => {}
                },
            }
        });
    }

    fn bundle(&self, caller: &Caller, epoch: u64, content: Bytes) -> Option<Bundle> {
        let received = ReceivedBundle::read(content)?;
        let worker = worker_number().unwrap_or_default();
        let mut session =
            Session::new(Arc::clone(&self.client), worker, caller.credentials.may_administer(), EntryPort::Peer);
        session.db = received.db;
        session.no_touch = received.no_touch;
        session.caller.is_relayed = received.is_for_replicas;
        session.tracks = received.tracks.and_then(|(token, quiet, remembers)| {
            let reader = self.engine.node().tracking.subscribers.reader(token)?;
            let mode = if remembers { Mode::All } else { Mode::Broadcast };
            Some(Box::new(Tracks { reader, mode, caching: false, quiet }))
        });
        session.now = self.engine.node().clock.unix_millis();
        watermark::check(&self.engine.node().cache, session.now);
        let mut buffers = SPARE.take().unwrap_or_default();
        buffers.reply.set_protocol(received.protocol);
        let is_of_frontend = caller.number.is_none();
        let users = &self.engine.node().users;
        session.account = received.user.as_ref().and_then(|name| users.account(name));
        // Either the sender or this node lacks a change of the users.
        let lacks_user = received.user.is_some() && session.account.is_none();
        let misplaced = (epoch < users.changed_at() || lacks_user).then(|| users.changed_at().max(epoch + 1));
        Some(Bundle { received, session, buffers, epoch, next: 0, misplaced, has_prefetched: false, is_of_frontend })
    }
}

impl PeerHandler for PeerRequests {
    fn serve(&self, caller: &Caller, epoch: u64, request: Bytes, answer: Answer) {
        if let Some(topic) = PeerTopic::of(&request) {
            return self.serve_topic(topic, caller, epoch, request, answer);
        }
        let Some(mut bundle) = self.bundle(caller, epoch, request) else {
            return answer.send(&[]);
        };
        let waits = match bundle.run(&self.engine) {
            Progress::Waits { wait, at } => Some((wait, at)),
            // A broken bundle gets too few answers. The other node treats this as a broken
            // connection.
            Progress::Done | Progress::Broken => None,
        };
        if waits.is_none()
            && let Some(released) = self.engine.release_now(&mut bundle.session)
        {
            bundle.send(&self.engine, released, answer);
            return bundle.buffers.recycle();
        }
        let engine = Arc::clone(&self.engine);
        let has_run = waits.is_none();
        let rest = async move {
            if let Some((wait, at)) = waits {
                let is_attempt = matches!(wait, crate::engine::Wait::Attempt { .. });
                let finished = bundle.finish(&engine, wait, at);
                if is_attempt {
                    // After the caller has gone, no client would get the element.
                    tokio::select! {
                        () = finished => {}
                        () = answer.caller_has_gone() => return,
                    }
                } else {
                    finished.await;
                }
            }
            let released = engine.release(&mut bundle.session).await;
            bundle.send(&engine, released, answer);
        };
        // Most such bundles only wait for a replica's acknowledgement. Waking another thread for
        // that would cost more than their requests.
        match worker_here().filter(|_| has_run) {
            Some(worker) => worker.spawn(Box::pin(rest)),
            None => drop(self.runtime.spawn(rest)),
        }
    }

    fn stream(&self, caller: &Caller, stream: PeerStream) -> Result<(), String> {
        let (Some(from), Some(member)) = (caller.number, self.engine.node().member()) else {
            return Err("only members of the same cluster can send each other changes for their replicas".to_owned());
        };
        let (replication, host) = (Arc::clone(&member.replication), Arc::clone(&self.host));
        let following = async move { replication.follow(&*host, from, stream.into()).await };
        self.runtime.spawn(forebay_cluster::peer::inline::task(following));
        Ok(())
    }
}

impl Buffers {
    /// Decodes the first requests of `rest`. False if it does not begin with a request.
    fn decode(&mut self, rest: &[u8]) -> bool {
        let (mut decoder, limits) = (Decoder::new(), of_peers());
        let mut at = 0;
        self.decoded = 0;
        while at < rest.len() && self.decoded < BATCH_REQUESTS {
            if self.requests.len() == self.decoded {
                self.requests.push(Request::default());
            }
            let Request { bytes, frame } = &mut self.requests[self.decoded];
            let Ok(Decoded::Request { consumed }) = decoder.decode(&rest[at..], &limits, frame) else { break };
            *bytes = at..at + consumed;
            at += consumed;
            self.decoded += 1;
        }
        self.decoded > 0
    }

    fn recycle(mut self: Box<Self>) {
        let is_large = self.requests.iter().any(|request| request.frame.allocated() > KEPT_FRAME);
        if is_large || self.answers.as_bytes().len() > KEPT || self.reply.has_remaining() {
            return;
        }
        if self.reply.allocated() > KEPT {
            self.reply.shrink_to(KEPT);
        }
        self.answers.clear();
        SPARE.set(Some(self));
    }
}

impl Bundle {
    /// Runs the requests, up to the first that has to wait.
    fn run(&mut self, engine: &Engine) -> Progress {
        loop {
            if self.received.requests.is_empty() {
                return Progress::Done;
            }
            if !self.buffers.decode(&self.received.requests) {
                return Progress::Broken;
            }
            if let Some(waits) = self.run_decoded(engine) {
                return waits;
            }
        }
    }

    /// Runs the decoded requests, up to the first that has to wait.
    fn run_decoded(&mut self, engine: &Engine) -> Option<Progress> {
        // A clone, because each request that is done is removed from the bundle's bytes.
        let bytes = self.received.requests.clone();
        let requests = std::mem::take(&mut self.buffers.requests);
        let waits = self.run_batch(engine, &bytes, &requests[..self.buffers.decoded]);
        self.buffers.requests = requests;
        waits
    }

    fn run_batch(&mut self, engine: &Engine, bytes: &Bytes, requests: &[Request]) -> Option<Progress> {
        let (mut prepared, mut keys) = (Requests::new(), Keys::new());
        let mut batch = engine.batch(&mut prepared, &mut keys);
        for Request { bytes: own, frame } in requests {
            let args = match requests.len() {
                // A single request shares the received memory, so that a large value is stored
                // without a copy.
                1 => frame.shared_args(bytes),
                _ => frame.args(&bytes[own.clone()]),
            };
            if !batch.add(&self.session, args) {
                break;
            }
        }
        batch.prefetch(&self.session);
        self.misplaced = self.misplaced.or(self.has_former_users(engine));
        let mut clock = engine.node().clock.instant();
        for (at, request) in requests.iter().enumerate().take(batch.count()) {
            let step = match self.misplaced {
                Some(epoch) => Step::Misplaced { epoch },
                // The answer is full. Because of epoch 0, the sender does not wait for a new
                // topology, and sends each of the remaining requests again in its own message.
                None if self.buffers.answers.is_enough() => Step::Misplaced { epoch: 0 },
                // The other node was started with more databases than this one.
                None if self.session.db >= engine.node().identity.databases => {
                    self.buffers.reply.error("ERR DB index is out of range at the key's owner");
                    Step::Done
                }
                // A request about all keys waits until this node's topology is as new as the
                // sender's. Otherwise a slot that has moved could be left out.
                None if batch.lags(at, self.epoch) => Step::Wait(crate::engine::Wait::Unsettled { epoch: self.epoch }),
                None => batch.begin(at, &mut self.session, &mut self.buffers.reply, &mut clock),
            };
            match step {
                Step::Wait(wait) => {
                    if matches!(wait, crate::engine::Wait::Loads(_))
                        && !std::mem::replace(&mut self.has_prefetched, true)
                    {
                        engine.prefetch(&self.session, &of_peers(), &bytes[request.bytes.end..]);
                    }
                    return Some(Progress::Waits { wait, at });
                }
                step => {
                    let step = self.unless_moved(engine, batch.command(at), step);
                    self.answered(&step, request.bytes.len());
                }
            }
        }
        None
    }

    async fn finish(&mut self, engine: &Engine, wait: crate::engine::Wait, at: usize) {
        let (mut wait, mut at) = (wait, at);
        loop {
            let bytes = self.received.requests.clone();
            let Request { frame, bytes: own } = std::mem::take(&mut self.buffers.requests[at]);
            let args = frame.shared_args(&bytes);
            let command = engine.resolved(args);
            let step = if command.covers_all_slots() && !self.catches_up(engine).await {
                Step::Misplaced { epoch: self.epoch }
            } else {
                engine.finish(&mut self.session, args, &mut self.buffers.reply, wait).await
            };
            let mut step = self.unless_moved(engine, Some(command), step);
            if let Some(epoch) = self.has_former_users(engine) {
                self.buffers.reply.clear();
                step = Step::Misplaced { epoch };
            }
            self.answered(&step, own.len());
            match self.run(engine) {
                Progress::Waits { wait: next, at: next_at } => (wait, at) = (next, next_at),
                Progress::Done | Progress::Broken => return,
            }
        }
    }

    /// Waits a moment for the sender's topology. False if this node still has an older one.
    async fn catches_up(&mut self, engine: &Engine) -> bool {
        engine.wait_for_epoch(self.epoch, &mut RetryBudget::new(EntryPort::Peer)).await;
        engine.node().topology.load().epoch() >= self.epoch
    }

    /// The epoch of the users, if they have changed since the sender screened these reads. This
    /// node would forward them with its own epoch, which hides that from the owner.
    fn has_former_users(&self, engine: &Engine) -> Option<u64> {
        Some(engine.node().users.changed_at()).filter(|epoch| self.session.caller.is_relayed && self.epoch < *epoch)
    }

    /// A part of a request about all keys counts only if this node still has the slots of the sender's
    /// topology ([`super::everywhere`]). Otherwise it is answered as misplaced, and the sender repeats it.
    fn unless_moved(&mut self, engine: &Engine, command: Option<&Command>, step: Step) -> Step {
        if !command.is_some_and(Command::covers_all_slots) || !matches!(step, Step::Done) {
            return step;
        }
        // A node that has restarted does not know when it has lost its slots.
        let topology = engine.node().topology.load();
        let lost_all = || Some(topology.epoch()).filter(|epoch| *epoch > self.epoch && topology.count_here() == 0);
        let Some(epoch) = engine.node().roles.moved_after(self.epoch).or_else(lost_all) else { return step };
        self.buffers.reply.clear();
        Step::Misplaced { epoch }
    }

    fn send(&mut self, engine: &Engine, released: Result<(), Withheld>, answer: Answer) {
        if self.is_of_frontend {
            engine.node().telemetry.from_frontends.fetch_add(self.next.into(), Relaxed);
        }
        if released.is_err() {
            // Answer as if this node had crashed: it is unknown whether the writes will last.
            return answer.send(&[]);
        }
        match self.buffers.answers.take_large() {
            None => answer.send(self.buffers.answers.as_bytes()),
            Some(parts) => answer.send_parts(parts),
        }
    }

    /// Packs the answer to the first remaining request, and removes this request, which ends at the
    /// byte `end`.
    fn answered(&mut self, step: &Step, end: usize) {
        match step {
            Step::Misplaced { epoch } => {
                self.misplaced = Some(*epoch);
                self.buffers.answers.misplaced(*epoch);
            }
            Step::Done | Step::Close | Step::Wait(_) => self.buffers.answers.reply(&mut self.buffers.reply),
        }
        self.next = self.next.wrapping_add(1);
        self.received.requests.advance(end);
    }
}

/// The client's node has checked the size of each request.
fn of_peers() -> Limits {
    Limits { bulk: usize::MAX, ..Limits::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node that has lost its lease drops the answers in this way.
    #[test]
    fn a_large_reply_that_is_never_sent_leaves_no_large_buffer() {
        let mut buffers = Box::<Buffers>::default();
        buffers.reply.bulk(&vec![7; 16 * KEPT]);
        buffers.answers.reply(&mut buffers.reply);
        buffers.recycle();
        assert!(SPARE.take().is_some_and(|spare| spare.reply.allocated() <= KEPT));
    }
}
