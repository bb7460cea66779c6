//! Listens to changes of keys that other nodes own ([`crate::redis::tracking::subscriptions`]).

use std::collections::{HashMap, HashSet};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use forebay_cluster::MemberStatus;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tracing::debug;

use super::message::{ChangedKeys, SubscriptionRequest, TrackedChange};
use super::subscribers::SIGN_OF_LIFE;
use super::subscriptions::Token;
use super::{ReaderId, Tracking, Writer, message, notify};
use crate::core::member::Cluster;

/// The longest wait for an owner's answer. Without changes, an owner answers after
/// [`SIGN_OF_LIFE`]. If no answer comes in time, this node invalidates the owner's keys. So clients
/// keep an old value for no longer than this timeout, even if the connection hangs.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_500);
const _: () = assert!(
    SIGN_OF_LIFE.as_millis() * 2 < ANSWER_TIMEOUT.as_millis(),
    "an owner without changes must have time to answer"
);

/// Time between two attempts to listen to an owner.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Time between two checks of this node's contact with the cluster.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// This node's subscription to one owner.
struct Owner {
    /// The number of the present attempt to listen. Answers to earlier attempts are ignored.
    attempt: u64,
    token: Option<u64>,
    /// The version of the prefixes that the owner knows (`Subscriptions::wanted`), or
    /// [`SENDING`].
    informed_of: u64,
    /// This node may have missed changes of the owner. So clients with BCAST need an invalidation
    /// of everything.
    has_gap: bool,
}

/// An owner's answer, or the end of a pause.
struct Answered {
    owner: String,
    attempt: u64,
    what: OwnerAnswer,
}

/// `None` in a variant means that the request has failed.
enum OwnerAnswer {
    /// The token, and the version of the prefixes that the owner knows.
    Begun(Option<(u64, u64)>),
    /// The version of the prefixes that the owner knows.
    PrefixesKnown(Option<u64>),
    Change(Option<Vec<TrackedChange>>),
    PauseOver,
}

type PendingAnswer = Pin<Box<dyn Future<Output = Answered> + Send>>;

/// Listens to all owners while clients of this node track keys.
pub async fn listen(tracking: Arc<Tracking>) -> ! {
    let mut checks = crate::base::beat::every(CHECK_INTERVAL);
    let Some(cluster) = &tracking.core.cluster else { std::future::pending().await };
    let mut changes = tracking.core.changes.subscribe();
    let mut listener = Listener {
        tracking: &tracking,
        cluster,
        owners: HashMap::new(),
        pending: FuturesUnordered::new(),
        attempts: 0,
        are_relying: false,
        is_out_of_touch: false,
    };
    loop {
        // Read before `follow`, so that one more check stops the listening after the last client.
        let has_clients = tracking.has_clients();
        listener.follow();
        tokio::select! {
            Some(answered) = listener.pending.next(), if !listener.pending.is_empty() => listener.take(answered),
            _ = changes.changed() => {}
            () = tracking.subscriptions.wants_more.notified() => {}
            _ = checks.tick(), if has_clients || tracking.has_clients() => {}
        }
    }
}

/// Empties the clients' caches after [`listen`] has failed, because changes may be lost. Clients
/// with BCAST get another invalidation when all owners report again.
pub fn forget_owners(tracking: &Tracking) {
    let subscriptions = &tracking.subscriptions;
    subscriptions.tokens.write().clear();
    subscriptions.is_late.store(true, Relaxed);
    notify::invalidate_all(tracking, |_| true);
}

struct Listener<'n> {
    tracking: &'n Arc<Tracking>,
    cluster: &'n Cluster,
    owners: HashMap<String, Owner>,
    pending: FuturesUnordered<PendingAnswer>,
    attempts: u64,
    /// True once all owners have learned the clients' prefixes. From then on, clients get their
    /// replies to CLIENT TRACKING, and rely on invalidations.
    are_relying: bool,
    /// This node has lost contact with the cluster, and clients with BCAST have got an invalidation
    /// of everything.
    is_out_of_touch: bool,
}

impl Listener<'_> {
    /// Starts or stops listening to owners, as the topology, the clients' options and the contact
    /// with the cluster require.
    fn follow(&mut self) {
        let tracking = self.tracking;
        if !tracking.has_clients() {
            self.are_relying = false;
            return self.stop();
        }
        if !self.tracking.core.is_in_touch() {
            self.stop();
            // Each call invalidates all keys again, because clients may have read more keys since
            // the last call.
            notify::invalidate_slots(self.tracking, |_| true);
            if !std::mem::replace(&mut self.is_out_of_touch, true) {
                debug!("no contact with the cluster: clients get an invalidation of all cached keys");
                notify::invalidate_all(self.tracking, |terms| terms.is_broadcasting);
            }
            return;
        }
        self.is_out_of_touch = false;
        let topology = self.tracking.core.topology.load_full();
        let may_own = |status| matches!(status, MemberStatus::Up | MemberStatus::Leaving | MemberStatus::Draining);
        let others = topology.nodes().iter().filter(|other| Some(other.number) != topology.number_here());
        let others: HashSet<&str> =
            others.filter(|other| may_own(other.status)).map(|other| other.peer_address.as_str()).collect();
        let gone: Vec<String> = self.owners.keys().filter(|owner| !others.contains(owner.as_str())).cloned().collect();
        for owner in gone {
            self.owners.remove(&owner);
            self.drop_token(&owner);
        }
        for owner in others {
            if !self.owners.contains_key(owner) {
                let has_gap = self.are_relying;
                self.owners.insert(owner.to_owned(), Owner { attempt: 0, token: None, informed_of: 0, has_gap });
                self.begin(owner.to_owned());
            }
        }
        let wanted = tracking.subscriptions.wanted.load(Relaxed);
        let behind: Vec<(String, u64)> = self
            .owners
            .iter_mut()
            .filter(|(_, state)| state.token.is_some() && state.informed_of < wanted)
            .filter_map(|(owner, state)| Some((owner.clone(), state.token?)))
            .collect();
        for (owner, token) in behind {
            self.send_prefixes(owner, token, wanted);
        }
        self.note_ready(wanted);
    }

    fn note_ready(&mut self, wanted: u64) {
        let is_informed =
            |state: &Owner| state.token.is_some() && state.informed_of >= wanted && state.informed_of != SENDING;
        if self.owners.values().all(is_informed) {
            self.are_relying = true;
            let subscriptions = &self.tracking.subscriptions;
            subscriptions.ready.send_if_modified(|ready| std::mem::replace(ready, wanted) != wanted);
            if subscriptions.is_late.swap(false, Relaxed) {
                // Some owners did not know the latest prefixes until now. So clients with BCAST may
                // have missed changes.
                notify::invalidate_all(self.tracking, |terms| terms.is_broadcasting);
            }
        }
    }

    fn stop(&mut self) {
        self.owners.clear();
        self.pending.clear();
        self.tracking.subscriptions.tokens.write().clear();
    }

    /// Drops the owner's token, and then invalidates the owner's keys that clients have read. A
    /// forwarded read enters its keys into the tracking table before it looks up the token. So if
    /// it still finds the token, the invalidation includes its keys.
    fn drop_token(&self, owner: &str) {
        self.tracking.subscriptions.tokens.write().remove(owner);
        notify::lost(self.tracking, owner);
    }

    fn take(&mut self, answered: Answered) {
        let Answered { owner, attempt, what } = answered;
        let Some(state) = self.owners.get_mut(&owner).filter(|state| state.attempt == attempt) else { return };
        match what {
            OwnerAnswer::PauseOver => self.begin(owner),
            OwnerAnswer::Begun(Some((token, informed_of))) => {
                (state.token, state.informed_of) = (Some(token), informed_of);
                let has_gap = std::mem::take(&mut state.has_gap);
                self.tracking.subscriptions.tokens.write().insert(owner.clone(), Token::new(token));
                if has_gap {
                    // This owner did not report its changes until now. So clients with BCAST may
                    // have missed some.
                    notify::invalidate_all(self.tracking, |terms| terms.is_broadcasting);
                }
                self.ask_changes(owner, token);
            }
            OwnerAnswer::PrefixesKnown(Some(informed_of)) => state.informed_of = informed_of,
            OwnerAnswer::Change(Some(changes)) => {
                let token = state.token;
                changes.iter().for_each(|change| apply_change(self.tracking, change));
                if let Some(token) = self.tracking.subscriptions.tokens.read().get(&owner) {
                    token.applied.send_modify(|applied| *applied += changes.len() as u64);
                }
                if let Some(token) = token {
                    self.ask_changes(owner, token);
                }
            }
            OwnerAnswer::Begun(None) | OwnerAnswer::PrefixesKnown(None) | OwnerAnswer::Change(None) => {
                debug!(owner, "listening to this owner has failed, and is tried again");
                let had_token = state.token.take().is_some();
                state.has_gap = true;
                self.attempts += 1;
                state.attempt = self.attempts;
                let attempt = state.attempt;
                if had_token {
                    self.drop_token(&owner);
                }
                self.pending.push(Box::pin(async move {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    Answered { owner, attempt, what: OwnerAnswer::PauseOver }
                }));
            }
        }
    }

    fn begin(&mut self, owner: String) {
        self.attempts += 1;
        let attempt = self.attempts;
        if let Some(state) = self.owners.get_mut(&owner) {
            state.attempt = attempt;
        }
        // Read this number before the prefixes. If a client adds a prefix in between, the owner is
        // informed again.
        let wanted = self.tracking.subscriptions.wanted.load(Relaxed);
        let answer = self.ask(&owner, &SubscriptionRequest::Begin { prefixes: self.tracking.named_prefixes() });
        self.pending.push(Box::pin(async move {
            let token = answer.await.and_then(message::take_token);
            Answered { owner, attempt, what: OwnerAnswer::Begun(token.map(|token| (token, wanted))) }
        }));
    }

    /// Sends the present prefixes to the owner.
    fn send_prefixes(&mut self, owner: String, token: u64, wanted: u64) {
        let Some(state) = self.owners.get_mut(&owner) else { return };
        state.informed_of = SENDING;
        let attempt = state.attempt;
        let answer =
            self.ask(&owner, &SubscriptionRequest::Prefixes { token, prefixes: self.tracking.named_prefixes() });
        self.pending.push(Box::pin(async move {
            let what = OwnerAnswer::PrefixesKnown(answer.await.map(|_| wanted));
            Answered { owner, attempt, what }
        }));
    }

    fn ask_changes(&mut self, owner: String, token: u64) {
        let Some(attempt) = self.owners.get(&owner).map(|state| state.attempt) else { return };
        let answer = self.ask(&owner, &SubscriptionRequest::Change { token });
        self.pending.push(Box::pin(async move {
            let what = OwnerAnswer::Change(answer.await.and_then(message::take_changes));
            Answered { owner, attempt, what }
        }));
    }

    /// Sends a request to an owner, and returns the content of the answer. `None` if the owner
    /// cannot be reached, does not answer in time, or refuses the request. For example, it refuses
    /// a token that has ended.
    fn ask(&self, owner: &str, ask: &SubscriptionRequest) -> impl Future<Output = Option<Bytes>> + Send + use<> {
        let call =
            self.cluster.peers.call_untimed(owner, self.tracking.core.topology.load().epoch(), &ask.write(), false);
        async move {
            let answer = tokio::time::timeout(ANSWER_TIMEOUT, call).await.ok()?.ok()?;
            message::of_known(answer)
        }
    }
}

/// The value of [`Owner::informed_of`] while the prefixes are being sent to the owner. It prevents
/// [`Listener::follow`] from sending them twice.
const SENDING: u64 = u64::MAX;

/// Passes an owner's change on to the clients.
fn apply_change(tracking: &Tracking, TrackedChange { what, quiet }: &TrackedChange) {
    let writer = (*quiet != 0).then(|| Writer { reader: ReaderId::client(*quiet), client: *quiet });
    match what {
        ChangedKeys::Key(key) => {
            let readers = tracking.table.take(forebay_cluster::slot_of(key), key);
            readers.into_iter().for_each(|reader| notify::invalidate(tracking, reader, key, writer));
        }
        ChangedKeys::OfPrefix(key) => notify::broadcast(tracking, key, writer),
        ChangedKeys::Everything => {
            tracking.table.clear();
            notify::invalidate_all(tracking, |_| true);
        }
    }
}
