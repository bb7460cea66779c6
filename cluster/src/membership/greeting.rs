//! Greets other nodes while this node has no cluster, no lease or no known leader. By these
//! greetings, nodes that return with new addresses find each other.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::forming::Greeting;
use super::node::LocalNode;
use super::{service, wire};
use crate::refusal;
use crate::state::{ClusterId, Incarnation};

/// How long a node may take to answer a greeting.
const GREETING_TIMEOUT: Duration = Duration::from_secs(1);

/// Problems that were logged already, so that each is logged once.
#[derive(Default)]
pub(super) struct LoggedProblems {
    unreachable: HashSet<String>,
    pub(super) same_identity: HashSet<String>,
    other_clusters: HashSet<ClusterId>,
}

impl LocalNode {
    /// Handles the greeting of a node that called this one.
    pub(super) fn note_caller(self: &Arc<LocalNode>, greeting: &Greeting) {
        self.candidates.lock().note_caller(greeting, Instant::now());
        self.store_address(greeting);
    }

    /// Handles the greeting that a node has sent in reply to this node's greeting.
    fn note_answer(self: &Arc<LocalNode>, greeting: &Greeting) {
        self.candidates.lock().note_answer(greeting, Instant::now());
        self.store_address(greeting);
    }

    /// Stores the address of a node that is a member of this node's cluster.
    ///
    /// A process with a copy of a member's data directory greets under that member's number. It
    /// must not get the member's Raft calls and renewals. So a process that the state does not list
    /// gets the number only if no other process with that number answers at the known address.
    fn store_address(self: &Arc<LocalNode>, greeting: &Greeting) {
        let Some((_, number)) = greeting.identity.filter(|(cluster, _)| self.cluster() == Some(*cluster)) else {
            return;
        };
        let is_listed = self.state().member(number).is_some_and(|member| member.incarnation == greeting.incarnation);
        let former = self.book.peer(number).filter(|known| !is_listed && *known != greeting.description.peer_address());
        let Some(former) = former else { return self.book.store(number, &greeting.description) };
        let (node, greeting) = (Arc::clone(self), greeting.clone());
        tokio::spawn(async move {
            let is_rival =
                |other: Greeting| other.identity == greeting.identity && other.incarnation != greeting.incarnation;
            if !node.greet(&former).await.is_ok_and(is_rival) {
                node.book.store(number, &greeting.description);
            }
        });
    }

    /// The peer addresses of all members but this one. A single node with a password would refuse
    /// its own call.
    pub(super) fn other_members(&self) -> impl Iterator<Item = String> {
        self.book.peers().into_iter().filter(|address| *address != self.me.peer_address())
    }

    /// Greets all known addresses once.
    pub(super) async fn greet_all(self: &Arc<LocalNode>, logged: &mut LoggedProblems) {
        let seeds = self.seeds.addresses().await;
        let mut addresses = self.candidates.lock().addresses();
        addresses.extend(seeds);
        addresses.extend(self.other_members());
        let former = self.incarnation();
        let greetings = join_all(addresses.into_iter().map(|address| async move {
            let greeted = self.greet(&address).await;
            (address, greeted)
        }));
        let mut silent_seeds = Vec::new();
        for (address, greeted) in greetings.await {
            match greeted {
                Ok(greeting) => {
                    logged.unreachable.remove(&address);
                    self.check(logged, &address, &greeting, former);
                }
                Err(why) => {
                    if logged.unreachable.insert(address.clone()) {
                        tracing::info!("cluster: {address} does not answer, and is tried repeatedly ({why})");
                    }
                    if self.seeds.is_fixed(&address) && address != self.me.peer_address() {
                        silent_seeds.push(address);
                    }
                }
            }
        }
        let mut candidates = self.candidates.lock();
        candidates.silent_seeds = silent_seeds;
        if let Some(since) = Instant::now().checked_sub(self.timing.forget_after) {
            candidates.forget_silent(since);
        }
    }

    /// True if this process has greeted itself. `former` is its incarnation before the greeting. It
    /// has another one now if the node was declared down meanwhile.
    fn is_own(&self, greeting: &Greeting, former: Incarnation) -> bool {
        greeting.description.id == self.me.id && [former, self.incarnation()].contains(&greeting.incarnation)
    }

    pub(super) fn check(
        self: &Arc<LocalNode>,
        logged: &mut LoggedProblems,
        address: &str,
        greeting: &Greeting,
        former: Incarnation,
    ) {
        if greeting.description.id == self.me.id
            && !self.is_own(greeting, former)
            && logged.same_identity.insert(address.to_owned())
        {
            tracing::error!("cluster: another process, at {address}, has this node's identity, {}", self.me.id);
        }
        if let (Some(ours), Some((theirs, _))) = (self.cluster(), greeting.identity)
            && ours != theirs
            && logged.other_clusters.insert(theirs)
        {
            tracing::error!("cluster: {address} belongs to another cluster ({theirs}) than this node ({ours})");
        }
        self.note_answer(greeting);
    }

    /// Stops this node if a seed belongs to another cluster than this node's log. Then the operator
    /// has configured either the wrong seeds or the wrong data directory.
    pub(super) async fn greet_seeds(self: Arc<LocalNode>, ours: ClusterId) {
        let seeds = self.seeds.addresses().await;
        let greetings = join_all(seeds.into_iter().map(|address| async {
            let greeted = self.greet(&address).await;
            (address, greeted)
        }));
        for (address, greeted) in greetings.await {
            let Ok(Some((theirs, _))) = greeted.map(|greeting| greeting.identity) else { continue };
            if theirs != ours {
                self.fail(format!(
                    "{address} belongs to another cluster ({theirs}) than this node's log ({ours})\n  hint: --join and --discover must name \
                     nodes of the cluster in which --data-dir was used; to join the other cluster as a new node, use an empty directory, \
                     but keep this one while its keys may be needed"
                ));
            }
        }
    }

    pub(super) async fn greet(&self, address: &str) -> Result<Greeting, String> {
        let channel = self.channels.to(address).map_err(|status| status.message().to_owned())?;
        let request = service::request(self.cluster(), &self.greeting());
        let reply = tokio::time::timeout(GREETING_TIMEOUT, service::client(channel).hello(request)).await;
        let reply = reply.map_err(|_| format!("no answer within {GREETING_TIMEOUT:?}"))?;
        let reply = reply.map_err(|status| refusal::of(&status, self.channels.access().tls.is_some()))?;
        wire::decode(&reply.into_inner().content).map_err(|status| status.message().to_owned())
    }

    /// Greets other nodes at intervals while the leader is unknown or this node has no lease, until
    /// the node ends.
    pub(super) async fn search_leader(self: Arc<LocalNode>) {
        let mut logged = LoggedProblems::default();
        loop {
            let leader = self.raft_node.get().and_then(|raft_node| raft_node.leader());
            if leader.is_none() || !self.lease.holds(Instant::now()) {
                self.greet_all(&mut logged).await;
            }
            tokio::select! {
                () = tokio::time::sleep(self.timing.greeting * 5) => {}
                () = self.closing.cancelled() => return,
            }
        }
    }
}
