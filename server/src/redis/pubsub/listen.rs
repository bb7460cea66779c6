//! Tells the other nodes this process' subscriptions, and fetches their messages.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_cluster::state::Member;
use forebay_cluster::{ClusterState, MemberStatus};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tracing::warn;

use super::PubSub;
use super::channels::listeners::IDLE_TIMEOUT;
use super::channels::sources::Source;
use super::channels::wire;
use super::channels::wire::{InterestUpdate, ListenerRequest, PeerQuestion, SourceAnswer};
use crate::core::member::Cluster;

/// The longest wait for an answer. It includes the transfer of a large message.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const _: () = assert!(2 * ANSWER_TIMEOUT.as_secs() < IDLE_TIMEOUT.as_secs(), "a listener may lose an answer");

/// The time between two attempts to reach a source.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Listens to all other nodes, from the first subscription on.
pub async fn listen(pubsub: Arc<PubSub>) -> ! {
    let Some(cluster) = &pubsub.core.cluster else { std::future::pending().await };
    // The channels cannot close, because the node holds their senders.
    let _is_open = pubsub.channels.version.subscribe().wait_for(|version| *version > 0).await.is_ok();
    let (mut states, mut links) = (cluster.state(), FuturesUnordered::new());
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        for member in others(&pubsub, &state) {
            let link = |source| Link { pubsub: &pubsub, cluster, member: member.clone(), source };
            links.extend(pubsub.channels.add_source(member.number).map(|source| link(source).run()));
        }
        tokio::select! {
            Some(()) = links.next() => {}
            _ = states.changed() => {}
        }
    }
}

/// Waits until all nodes that can publish know this process' present subscriptions.
pub async fn subscriptions_known(pubsub: &PubSub) {
    let Some(cluster) = &pubsub.core.cluster else { return };
    let (channels, version) = (&pubsub.channels, *pubsub.channels.version.borrow());
    let mut progress = channels.progress.subscribe();
    let knows = |member: &Member| {
        matches!(member.status, MemberStatus::Down | MemberStatus::Lost)
            || channels.is_known_to(member.incarnation, version)
    };
    let is_known = || {
        let state = Arc::clone(&cluster.state().borrow());
        cluster.is_in_touch() && state.members().next().is_some() && others(pubsub, &state).all(knows)
    };
    while !is_known() {
        // A lease or a new state can end the wait, too.
        let _elapsed = tokio::time::timeout(RETRY_PAUSE, progress.changed()).await;
    }
    channels.has_confirmed.store(true, Relaxed);
}

fn others<'s>(pubsub: &PubSub, state: &'s ClusterState) -> impl Iterator<Item = &'s Member> {
    state.members().filter(|member| member.description.id != pubsub.core.identity.node_id)
}

/// The requests to one source.
struct Link<'n> {
    pubsub: &'n PubSub,
    cluster: &'n Cluster,
    /// As the cluster's state has listed it last.
    member: Member,
    source: Arc<Source>,
}

impl Link<'_> {
    /// Ends when the source has left the cluster, and no longer answers.
    async fn run(mut self) {
        let (mut run_id, mut token, mut delivered, mut is_first_token) = (String::new(), 0, 0, true);
        loop {
            let listed = self.cluster.state().borrow().member(self.source.number).cloned();
            let has_left = listed.is_none();
            self.member = listed.unwrap_or(self.member);
            let is_down = matches!(self.member.status, MemberStatus::Down | MemberStatus::Lost);
            let answer =
                if is_down { None } else { self.ask(token, PeerQuestion::Token(self.member.incarnation.0)).await };
            if let Some(answer) = answer {
                if answer.token != token {
                    is_first_token = answer.run_id != run_id;
                    if !is_first_token {
                        self.report_gap();
                    }
                    (run_id, token, delivered) = (answer.run_id, answer.token, 0);
                }
                tokio::select! {
                    None = self.send_updates(token, is_first_token) => {}
                    None = self.fetch(token, &mut delivered) => {}
                    () = self.rejoined() => {}
                }
                self.source.start_over();
            } else if has_left {
                return self.pubsub.channels.remove_source(self.source.number);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Waits until the source has another incarnation.
    async fn rejoined(&self) {
        let is_other = |member: &Member| member.incarnation != self.member.incarnation;
        let mut states = self.cluster.state();
        let _is_open = states.wait_for(|state| state.member(self.source.number).is_some_and(is_other)).await.is_ok();
    }

    /// Runs until a request fails.
    async fn send_updates(&self, token: u64, is_first_token: bool) -> Option<!> {
        let channels = &self.pubsub.channels;
        let mut versions = channels.version.subscribe();
        loop {
            let is_late = is_first_token && channels.has_confirmed.load(Relaxed);
            let update = InterestUpdate { is_late, ..channels.next_update(&self.source) };
            let version = update.version;
            self.ask(token, PeerQuestion::Update(update)).await?;
            *self.source.known.lock() = Some((self.member.incarnation, version));
            channels.progress.send_replace(());
            versions.wait_for(|latest| *latest > version).await.ok()?;
        }
    }

    /// Runs until a request fails.
    async fn fetch(&self, token: u64, delivered: &mut u64) -> Option<!> {
        loop {
            for message in self.ask(token, PeerQuestion::Fetch(*delivered)).await?.messages {
                self.pubsub.channels.deliver(&message);
                *delivered += 1;
            }
        }
    }

    fn report_gap(&self) {
        *self.source.known.lock() = None;
        let subscribers = self.pubsub.channels.cut_off_subscribers();
        if subscribers > 0 {
            warn!(
                node = self.member.description.peer_address(),
                subscribers, "subscribers are disconnected, because they may have missed messages of another node"
            );
        }
    }

    async fn ask(&self, token: u64, ask: PeerQuestion) -> Option<SourceAnswer> {
        let request = wire::encode(&ListenerRequest { token, ask: Some(ask) });
        let call = self.cluster.peers.call_untimed(
            &self.member.description.peer_address(),
            self.pubsub.core.topology.load().epoch(),
            &request,
            true,
        );
        wire::decode(&tokio::time::timeout(ANSWER_TIMEOUT, call).await.ok()?.ok()?)
    }
}
