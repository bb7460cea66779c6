//! Follows a cluster from outside. Frontends use this: processes that forward clients' requests to
//! the nodes, but are not members. One node of the cluster sends every new state; if it fails,
//! another one takes over.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_proto::membership::Reply;
use forebay_tasks::Backoff;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use tokio::sync::watch;
use tonic::{Code, Status, Streaming};

use super::channels::dial;
use super::{releases, service, wire};
use crate::discovery::Seeds;
use crate::release::Release;
use crate::state::{ClusterId, ClusterState, Member, MemberStatus};
use crate::{Access, refusal};

/// How long a node may take to answer a request, and then to send its first state.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// If no node sends anything, all are asked again after a pause, which doubles up to
/// `LONGEST_PAUSE`.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// When the node that sends the states fails, a watcher looks for another one.
/// [`Watcher::is_in_touch`] still returns true for this long after the failure. A member's lease
/// lasts about as long.
const RECONNECT_GRACE: Duration = Duration::from_secs(1);

/// If only nodes of another cluster answer for this long, the watched cluster counts as gone.
const REPLACED_AFTER: Duration = Duration::from_secs(30);

/// Follows a cluster of which this process is not a member.
///
/// It stays with the cluster that it has found first, because a seed may be a node of another
/// cluster by mistake. If the watched cluster is gone and the seeds have formed another one, the
/// process has to restart, because epochs and node numbers have another meaning there.
pub struct Watcher {
    seeds: Seeds,
    access: Access,
    pub(super) state: watch::Sender<Arc<ClusterState>>,
    created: Instant,
    contact: Mutex<Contact>,
    /// Set while only nodes of another cluster answer: a text that names one of them and both
    /// clusters.
    problem: Mutex<Option<String>>,
    failure: watch::Sender<Option<String>>,
}

/// This process's contact with the cluster.
#[derive(Clone, Copy)]
enum Contact {
    Never,
    Held,
    LostAt(Instant),
}

/// The answers of one round. A round asks one node after another, until a node sends states or all
/// were asked.
#[derive(Default)]
struct Round {
    /// The nodes of other clusters, with their addresses.
    foreign_nodes: Vec<(String, ClusterId)>,
    /// True if any other node has answered. Such a node belongs to the watched cluster, to no
    /// cluster, or to an unknown one.
    has_others: bool,
}

/// Since when another cluster seems to have replaced the watched one.
#[derive(Default)]
struct Replaced {
    since: Option<Instant>,
}

/// Problems that were logged already, so that each is logged once.
#[derive(Default)]
struct LoggedProblems {
    nodes: HashMap<String, String>,
    all: bool,
}

impl Watcher {
    /// Creates a watcher. It asks the seeds first. Later it asks the known members first, and then
    /// the seeds.
    pub fn new(seeds: Seeds, access: Access) -> Watcher {
        let nothing = ClusterState::new(ClusterId([0; 16]), 1);
        Watcher {
            seeds,
            access,
            state: watch::Sender::new(Arc::new(nothing)),
            created: Instant::now(),
            contact: Mutex::new(Contact::Never),
            problem: Mutex::default(),
            failure: watch::Sender::new(None),
        }
    }

    /// Why this process can never follow its cluster again. The process should end then.
    pub fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.subscribe()
    }

    /// Why this process receives no states, if the reason is that its seeds belong to another
    /// cluster.
    pub fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    /// The latest state that was received. Before the first one, an empty state of epoch 0. The
    /// epoch never falls.
    pub fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.state.subscribe()
    }

    /// True if a node sends the cluster's states, or did so a moment ago.
    pub fn is_in_touch(&self) -> bool {
        self.out_of_touch_for().is_none()
    }

    /// The time since [`Self::is_in_touch`] became false. `None` while it is true.
    pub fn out_of_touch_for(&self) -> Option<Duration> {
        match *self.contact.lock() {
            Contact::Never => Some(self.created.elapsed()),
            Contact::Held => None,
            Contact::LostAt(when) => when.elapsed().checked_sub(RECONNECT_GRACE),
        }
    }

    /// Watches one node after another, for ever.
    pub fn watch(&self) -> BoxFuture<'_, !> {
        async move {
            let (mut logged, mut backoff) = (LoggedProblems::default(), Backoff::new(FIRST_PAUSE, LONGEST_PAUSE));
            let (mut last, mut replaced) = (None, Replaced::default());
            loop {
                let began = Instant::now();
                let mut round = Round::default();
                let watched = self.watch_any(last.as_deref(), &mut logged, &mut round).await;
                round.has_others |= watched.is_some();
                self.check_replacement(&round, &mut replaced);
                if watched.is_none() {
                    logged.log_silence(self.state.borrow().epoch());
                }
                // If a node fails that has sent states for a while, another one is asked at once.
                // If nodes fail right after their first state, there must be a pause.
                if watched.is_some() && began.elapsed() > LONGEST_PAUSE {
                    backoff.reset();
                } else {
                    tokio::time::sleep(backoff.advance()).await;
                }
                last = watched.or(last);
            }
        }
        .boxed()
    }

    /// Watches the first node that sends states, until it stops. `None` if no node does.
    async fn watch_any(&self, last: Option<&str>, logged: &mut LoggedProblems, round: &mut Round) -> Option<String> {
        let members = self.members(last);
        if let Some(address) = self.watch_first(members.clone(), logged, round).await {
            return Some(address);
        }
        // The seeds come after the members, because their look-up may take seconds.
        let mut seeds = self.seeds.addresses().await;
        // A node of another cluster may have the former address of a member, so its answer does not
        // show that the watched cluster was replaced. The answer of a seed can show it, because the
        // operator named the seeds for this cluster.
        round.foreign_nodes.retain(|(address, _)| seeds.contains(address));
        seeds.retain(|seed| !members.contains(seed));
        seeds.sort_by_key(|address| last == Some(address));
        self.watch_first(seeds, logged, round).await
    }

    async fn watch_first(
        &self,
        addresses: Vec<String>,
        logged: &mut LoggedProblems,
        round: &mut Round,
    ) -> Option<String> {
        for address in addresses {
            match self.follow(&address, logged).await {
                (true, why) => {
                    tracing::info!(
                        "cluster: {address} sends no more states of the cluster ({}), asking other nodes",
                        why.message()
                    );
                    return Some(address);
                }
                (false, why) => {
                    match why.code() {
                        Code::FailedPrecondition => round.note(&address, self.other_cluster_of(&address).await),
                        // An error without a source is the answer of a node, not a failed
                        // connection.
                        Code::Unavailable if std::error::Error::source(&why).is_none() => round.has_others = true,
                        _ => {}
                    }
                    logged.log(address, &why);
                }
            }
        }
        None
    }

    /// The cluster of a node that refused to send the watched cluster's states, if it belongs to
    /// another one.
    async fn other_cluster_of(&self, address: &str) -> Option<ClusterId> {
        let mut node = service::client(dial(address, &self.access).ok()?);
        let reply = in_time(node.status(service::request(None, &()))).await.ok()?.into_inner();
        let status: service::Status = wire::decode(&reply.content).ok()?;
        let theirs = status.state.cluster();
        (status.state.epoch() > 0 && self.cluster().is_some_and(|ours| ours != theirs)).then_some(theirs)
    }

    /// Reports a failure if another cluster has replaced the watched one.
    fn check_replacement(&self, round: &Round, replaced: &mut Replaced) {
        let is_over = replaced.update(round, Instant::now());
        let ours = self.cluster();
        let problem = match (replaced.since, round.foreign_nodes.first(), ours) {
            (Some(_), Some((address, theirs)), Some(ours)) => Some(format!(
                "{address} belongs to another cluster ({theirs}) than the one that this process follows ({ours})"
            )),
            (Some(_), ..) => return,
            (None, ..) => None,
        };
        self.problem.lock().clone_from(&problem);
        if let Some(problem) = problem.filter(|_| is_over) {
            let why = format!(
                "no node of its cluster has answered for {REPLACED_AFTER:?}, and {problem}\n  hint: after a restart this process follows the other \
                 cluster, unless --join and --discover name nodes of the former one"
            );
            self.failure.send_replace(Some(why));
        }
    }

    /// The addresses of the known members, in random order, so that the frontends spread over all
    /// nodes. Members that are up come first, and the node that was watched last comes at the end.
    fn members(&self, last: Option<&str>) -> Vec<String> {
        let state = Arc::clone(&self.state.borrow());
        let mut members: Vec<&Member> = state.members().collect();
        members.shuffle(&mut rand::rng());
        members.sort_by_key(|member| member.status != MemberStatus::Up);
        let mut addresses: Vec<String> = members.into_iter().map(|member| member.description.peer_address()).collect();
        addresses.sort_by_key(|address| last == Some(address));
        addresses
    }

    /// Receives the states of a node until it stops sending. Returns true if it has sent any, and
    /// the reason why it stopped.
    async fn follow(&self, address: &str, logged: &mut LoggedProblems) -> (bool, Status) {
        let mut states = match self.ask(address).await {
            Ok(states) => states,
            Err(why) => return (false, why),
        };
        let mut has_sent = false;
        let why = loop {
            let reply = if has_sent { states.message().await } else { in_time(states.message()).await };
            match reply.and_then(|reply| self.take(reply)) {
                Ok(()) if has_sent => {}
                Ok(()) => {
                    has_sent = true;
                    *logged = LoggedProblems::default();
                    let state = self.state.borrow();
                    tracing::info!(
                        "cluster: following cluster {} through {address}, epoch {}",
                        state.cluster(),
                        state.epoch()
                    );
                }
                Err(why) => break why,
            }
        };
        if has_sent {
            *self.contact.lock() = Contact::LostAt(Instant::now());
        }
        (has_sent, why)
    }

    async fn ask(&self, address: &str) -> Result<Streaming<Reply>, Status> {
        let mut node = service::client(dial(address, &self.access)?);
        Ok(in_time(node.watch(service::request(self.cluster(), &()))).await?.into_inner())
    }

    /// Stores a received state. An older state than the known one is ignored: its sender lags, and
    /// will catch up.
    fn take(&self, reply: Option<Reply>) -> Result<(), Status> {
        let reply = reply.ok_or_else(|| Status::unavailable("the node has ended, or lost contact with the cluster"))?;
        let state: ClusterState = wire::decode(&reply.content)?;
        if self.cluster().is_some_and(|ours| ours != state.cluster()) {
            return Err(Status::failed_precondition(format!(
                "the node belongs to another cluster, {}",
                state.cluster()
            )));
        }
        if let Some(member) = state.serving_before(Release::OLDEST_PEER).next() {
            return Err(Status::permission_denied(releases::too_old(&member.description)));
        }
        // Set before the state is published, because a task that the state wakes may call
        // [`Watcher::is_in_touch`] at once.
        *self.contact.lock() = Contact::Held;
        self.state.send_if_modified(|known| {
            let is_newer = state.epoch() > known.epoch();
            if is_newer {
                *known = Arc::new(state);
            }
            is_newer
        });
        Ok(())
    }

    /// The id of the watched cluster, once it is known.
    fn cluster(&self) -> Option<ClusterId> {
        let state = self.state.borrow();
        (state.epoch() > 0).then(|| state.cluster())
    }
}

async fn in_time<T>(answer: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, answer).await;
    answer.unwrap_or_else(|_| Err(Status::deadline_exceeded(format!("no answer within {ANSWER_TIMEOUT:?}"))))
}

impl Round {
    /// Records that a node refused to send the watched cluster's states. `other_cluster` is the
    /// node's own cluster, if the node has named it.
    fn note(&mut self, address: &str, other_cluster: Option<ClusterId>) {
        match other_cluster {
            Some(cluster) => self.foreign_nodes.push((address.to_owned(), cluster)),
            None => self.has_others = true,
        }
    }
}

impl Replaced {
    /// Records the answers of a round. Returns true if only nodes of other clusters have answered
    /// for [`REPLACED_AFTER`].
    fn update(&mut self, round: &Round, now: Instant) -> bool {
        if round.has_others {
            self.since = None;
        } else if !round.foreign_nodes.is_empty() {
            self.since.get_or_insert(now);
        }
        let is_old = self.since.is_some_and(|since| now.saturating_duration_since(since) >= REPLACED_AFTER);
        is_old && !round.foreign_nodes.is_empty()
    }
}

impl LoggedProblems {
    /// Logs why a node sends no states. Only a refusal is logged as an error, because a node that
    /// cannot be reached may return.
    fn log(&mut self, address: String, why: &Status) {
        let causes = std::iter::successors(std::error::Error::source(why), |cause| cause.source());
        let problem = causes.last().map_or_else(|| why.message().to_owned(), ToString::to_string);
        if self.nodes.get(&address) == Some(&problem) {
            return;
        }
        if why.code() == Code::FailedPrecondition || refusal::of_trust(why).is_some() {
            tracing::error!("cluster: {address} cannot be followed: {problem}");
        } else {
            tracing::info!("cluster: {address} sends no state of the cluster, and is asked repeatedly ({problem})");
        }
        self.nodes.insert(address, problem);
    }

    fn log_silence(&mut self, epoch: u64) {
        if !std::mem::replace(&mut self.all, true) {
            tracing::warn!(
                "cluster: no node sends the state of the cluster; all are asked repeatedly (the last known state has epoch {epoch})"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_counts_as_replaced_after_only_foreign_nodes_have_answered_for_long() {
        let other_cluster = || Round { foreign_nodes: vec![("a:1".to_owned(), ClusterId([2; 16]))], has_others: false };
        let both = || Round { has_others: true, ..other_cluster() };
        let (mut replaced, now) = (Replaced::default(), Instant::now());
        assert!(!replaced.update(&other_cluster(), now));
        assert!(!replaced.update(&other_cluster(), now + REPLACED_AFTER / 2));
        assert!(!replaced.update(&Round::default(), now + REPLACED_AFTER), "no node answers");
        assert!(replaced.update(&other_cluster(), now + REPLACED_AFTER));
        assert!(
            !replaced.update(&both(), now + REPLACED_AFTER),
            "a node that is not in the other cluster answers, too"
        );
        assert!(!replaced.update(&other_cluster(), now + REPLACED_AFTER * 3 / 2), "the time starts again");
        assert!(replaced.update(&other_cluster(), now + REPLACED_AFTER * 5 / 2));
    }
}
