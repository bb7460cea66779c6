//! A node's run as a member: it gets its number, starts Raft, joins, and renews its lease. If it
//! was declared down, it joins again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use forebay_proto::PEER_PROTOCOL;
use forebay_proto::raft::raft_client::RaftClient;
use forebay_proto::raft::{Renewal, Verdict};
use forebay_tasks::Tasks;
use futures_util::FutureExt;
use openraft::BasicNode;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::disk::{Contents, Edit, Identity, Item};
use super::forming::{FIRST, Next};
use super::grants::Grants;
use super::greeting::LoggedProblems;
use super::log::Log;
use super::machine::Machine;
use super::network::Network;
use super::node::{LocalNode, RaftNode};
use super::proposing::{AttemptResult, Proposal, ProposeError};
use super::raft::{self, Command, Raft, raft_id};
use super::summary::{Summary, SummaryWriter};
use crate::release::Release;
use crate::slots::NodeNumber;
use crate::state::{Applied, ClusterId, StateChange};

/// Why the node cannot be a member.
type Ended = String;

impl LocalNode {
    /// Runs until the node ends or can no longer be a member.
    pub(super) async fn run(self: Arc<LocalNode>, contents: Contents, summary: Option<SummaryWriter>) {
        let closing = self.closing.clone();
        tokio::select! {
            () = closing.cancelled() => {}
            ended = self.run_as_member(contents, summary) => {
                let Err(why) = ended;
                self.fail(why);
            }
        }
        self.lease.end();
    }

    async fn run_as_member(
        self: &Arc<LocalNode>,
        mut contents: Contents,
        summary: Option<SummaryWriter>,
    ) -> Result<!, Ended> {
        let mut tasks = Tasks::on(&tokio::runtime::Handle::current());
        let known = contents.identity.take();
        let identity = match known {
            Some(identity) => {
                tasks.keep("greetings", &(Arc::clone(self), identity.cluster), |(node, ours)| node.greet_seeds(ours));
                identity
            }
            None => self.find_identity().await?,
        };
        let raft_node = self.start_raft(identity, contents, summary).await?;
        tasks.essential("membership", Arc::clone(self).run_leader_tasks());
        tasks.essential("membership", Arc::clone(self).watch_raft());
        tasks.essential("membership", raft_node.log.clone().compact(raft_node.raft.clone()));
        tasks.keep("greetings", self, LocalNode::search_leader);
        tasks.keep("greetings", self, LocalNode::watch_releases);
        tasks.keep("address-book", self, LocalNode::update_address_book);
        if let Some(copies) = raft_node.identity.founder {
            self.form(raft_node, copies).await?;
        }
        loop {
            self.join_again(raft_node).await?;
            self.check_members(Release::current()).await?;
            self.raise_outdated_level().await?;
            self.number.send_replace(Some(raft_node.identity.number));
            self.set_phase(format!("member {} of cluster {}", raft_node.identity.number, raft_node.identity.cluster));
            self.renew(raft_node).await?;
            // The node was declared down. It has lost its slots, and continues as a new incarnation.
            self.lease.end();
            self.number.send_replace(None);
            let next = self.incarnation().next();
            *self.incarnation.lock() = next;
            self.set_phase("declared down, because the leader received no renewal in time: joining again");
        }
    }

    /// Decides to form a cluster, or joins one. Stores and returns this node's identity in it.
    async fn find_identity(self: &Arc<LocalNode>) -> Result<Identity, Ended> {
        let mut logged = LoggedProblems::default();
        let mut join_limit = JoinLimit::new(self.own_timing().join_limit);
        loop {
            self.greet_all(&mut logged).await;
            let next = self.candidates.lock().next();
            match next {
                Next::Form(cluster) => {
                    let identity = self.identity(cluster, FIRST, Some(self.copies));
                    self.set_phase(format!("forming cluster {}", identity.cluster));
                    self.store_identity(&identity).await?;
                    return Ok(identity);
                }
                Next::Join(_, address) if !self.may_join_through(&address).await => {
                    self.candidates.lock().forget_cluster();
                }
                Next::Join(cluster, address) => {
                    self.check_releases(cluster, std::slice::from_ref(&address)).await?;
                    self.set_phase(format!("joining cluster {cluster} through {address}"));
                    if let Some(number) = self.ask_to_join(None, &[(cluster, address)], &mut join_limit).await? {
                        let identity = self.identity(cluster, number, None);
                        self.store_identity(&identity).await?;
                        return Ok(identity);
                    }
                    // The next greetings may find another member to join through.
                    self.candidates.lock().forget_cluster();
                }
                Next::Wait { missing, known } => self.set_phase(self.waiting(missing, &known)),
            }
            tokio::time::sleep(self.timing.greeting).await;
        }
    }

    /// The summary of the log that this node has lost, if its cluster has other members.
    pub(super) fn lost_log_of_several(&self) -> Option<&Summary> {
        self.lost_log.as_ref().filter(|lost| !lost.others.is_empty())
    }

    fn waiting(&self, missing: usize, known: &[String]) -> String {
        if let Some(Summary { cluster, others, .. }) = self.lost_log_of_several() {
            return format!(
                "waiting for a member of cluster {cluster}, last seen at {}, because this node has lost its Raft log \
                 (if that cluster is gone for good, remove {}.summary from the data directory, and restart)",
                others.join(", "),
                super::disk::FILE
            );
        }
        let may_form = self.candidates.lock().may_form();
        let silent = self.candidates.lock().silent_seeds.join(", ");
        let what = match missing {
            0 if !may_form => "a cluster to join (to form a new one, set --bootstrap-expect to the number of its \
                               nodes; a single node needs neither --join nor --discover)"
                .to_owned(),
            0 if silent.is_empty() => "another node to form the cluster".to_owned(),
            0 => format!(
                "{silent}, which may have a cluster already (if a node is gone for good, remove it from --join)"
            ),
            1 => "1 more node".to_owned(),
            _ => format!("{missing} more nodes"),
        };
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        let problem = self.seeds.problem().map(|problem| format!("; {problem}")).unwrap_or_default();
        format!("waiting for {what}; nodes found so far: {known}{problem}")
    }

    fn identity(&self, cluster: ClusterId, number: NodeNumber, founder: Option<u8>) -> Identity {
        Identity { cluster, number, id: self.me.id.clone(), founder }
    }

    /// Stores the identity before Raft runs under its number.
    async fn store_identity(&self, identity: &Identity) -> Result<(), Ended> {
        self.writer.write(vec![Edit::put(Item::Identity, identity)]).await.map_err(|error| error.to_string())
    }

    /// Starts Raft.
    async fn start_raft(
        self: &Arc<LocalNode>,
        identity: Identity,
        mut contents: Contents,
        summary: Option<SummaryWriter>,
    ) -> Result<&RaftNode, Ended> {
        let config = raft::config(&self.own_timing())?;
        let network =
            Network { cluster: identity.cluster, channels: Arc::clone(&self.channels), book: Arc::clone(&self.book) };
        let machine = Machine::new(contents.snapshot.take(), self.writer.clone(), summary, self.state.clone());
        let log = Log::new(&mut contents, self.writer.clone());
        let raft = Raft::new(raft_id(identity.number), config, network, log.clone(), machine).await;
        let raft = raft.map_err(|error| format!("the Raft log cannot be used: {error}"))?;
        let grants = Mutex::new(Grants::new(identity.number, self.timing.clone(), Instant::now()));
        Ok(self.raft_node.get_or_init(|| RaftNode { identity, raft, log, grants }))
    }

    /// Completes the forming of a cluster, even if an earlier process of this node began it.
    async fn form(&self, raft_node: &RaftNode, copies: u8) -> Result<(), Ended> {
        let me = [(raft_id(raft_node.identity.number), BasicNode::new(self.me.raft_address()))];
        match raft_node.raft.initialize(std::collections::BTreeMap::from(me)).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return Err(error.to_string()),
        }
        let cluster = raft_node.identity.cluster;
        // If other nodes have joined since, one of them may lead. The state then comes from that
        // leader.
        while self.state().cluster() != cluster {
            let outcome = self.write(raft_node, Command::Form { cluster, copies }, self.timing.proposal).await;
            tracing::debug!("cluster: {outcome}");
            if !matches!(outcome, AttemptResult::Applied(_)) {
                tokio::time::sleep(self.timing.heartbeat).await;
            }
        }
        self.raise_first_level(raft_node, copies).await;
        self.restore(raft_node).await;
        Ok(())
    }

    /// Applies the groups and users of a lost log again, and the facts of a former cluster. This
    /// comes before the node joins and gets slots. Otherwise pending writes without a group would
    /// become dead letters, and clients would need no login.
    async fn restore(&self, raft_node: &RaftNode) {
        let groups = self.lost_log.as_ref().and_then(|lost| lost.groups.as_ref());
        let groups = groups.map(|groups| StateChange::SetGroups { text: groups.text.clone(), over: Some(0) });
        // One change for each, because a change holds only a few.
        let facts = match (&self.succession, self.lost_log.as_ref().and_then(|lost| lost.versioned.as_ref())) {
            (Some(succession), _) => succession.facts.clone(),
            (None, versioned) => versioned.map(|it| it.for_successor().collect()).unwrap_or_default(),
        };
        let facts = facts.into_iter().map(|one| StateChange::record([one]));
        for change in groups.into_iter().chain(facts) {
            let command = Command::Change { id: rand::random(), change };
            while !matches!(
                self.write(raft_node, command.clone(), self.timing.proposal).await,
                AttemptResult::Applied(_)
            ) {
                tokio::time::sleep(self.timing.heartbeat).await;
            }
        }
    }

    /// Raises the feature level of a new cluster to this node's release. Without this, the cluster
    /// would use the oldest release's formats for messages and for data on disk. The same change
    /// sets how the cluster places its slots.
    async fn raise_first_level(&self, raft_node: &RaftNode, copies: u8) {
        let release = Release::of(&self.me.version);
        let is_new = || self.state().epoch() == 0;
        if !is_new() {
            return;
        }
        // After a restart, epoch 0 does not prove that the cluster is new, because the node may
        // still be applying its log. A repeated `Form` has no effect, but its result arrives only
        // after all earlier entries are applied.
        let cluster = raft_node.identity.cluster;
        let outcome = self.write(raft_node, Command::Form { cluster, copies }, self.timing.proposal).await;
        if matches!(outcome, AttemptResult::Applied(_)) && is_new() {
            let change = Command::Change { id: rand::random(), change: StateChange::begin(release, self.placement) };
            let outcome = self.write(raft_node, change, self.timing.proposal).await;
            tracing::debug!("cluster: the feature level is {release}: {outcome}");
        }
    }

    /// Joins under the number that this node's log belongs to, and waits until the applied state
    /// lists the node as a member.
    async fn join_again(&self, raft_node: &RaftNode) -> Result<(), Ended> {
        let mut states = self.state.subscribe();
        let mut join_limit = JoinLimit::new(self.own_timing().join_limit);
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            if self.is_member_by(&state) {
                self.joined_epoch.store(state.epoch(), Ordering::Release);
                return Ok(());
            }
            // The node would not learn that it has joined, and would only be declared down again.
            if self.writer.waiting_for() >= self.timing.down_after {
                self.set_phase("waiting to join until the Raft log can be written");
                tokio::time::sleep(self.timing.greeting).await;
                continue;
            }
            join_limit.limit = join_limit.limit.max(self.timing.longest_in(&state).join_limit);
            // A node that forms the cluster has a log before it is a member. If the proposal named
            // the number of this log (`log_of`), the leader would take the node for a removed
            // member, and refuse it.
            let is_newly_formed = raft_node.identity.founder.is_some() && state.members().next().is_none();
            let log_of = (!is_newly_formed).then_some(raft_node.identity.number);
            let joined = self.ask_to_join(log_of, &self.seed_addresses(raft_node).await, &mut join_limit).await?;
            if let Some(other) = joined.filter(|number| *number != raft_node.identity.number) {
                return Err(format!(
                    "this node's number is {}, but the cluster gave it number {other}",
                    raft_node.identity.number
                ));
            }
            if joined.is_some() {
                // The state arrives by Raft.
                let comes = states.wait_for(|state| self.is_member_by(state)).map(drop);
                if tokio::time::timeout(self.timing.proposal, comes).await.is_err() {
                    self.report_unreachable_raft_port();
                }
            }
        }
    }

    /// The cluster has admitted this node, but the state has not arrived by Raft. Reports the
    /// likely reason: the leader cannot reach this node's raft port.
    fn report_unreachable_raft_port(&self) {
        let why = format!(
            "the cluster has admitted this node, but sends it nothing: this node must be reachable for the leader at {}, its raft port (see \
             --advertise, --raft-port and the firewalls between the nodes)",
            self.me.raft_address()
        );
        tracing::warn!("cluster: {why}");
        self.phase.send_replace(why);
    }

    /// The seeds, as addresses for proposals.
    async fn seed_addresses(&self, raft_node: &RaftNode) -> Vec<(ClusterId, String)> {
        self.seeds.addresses().await.into_iter().map(|seed| (raft_node.identity.cluster, seed)).collect()
    }

    /// Proposes that this incarnation joins. `None` if the cluster cannot admit it at present, for
    /// example because there is no leader.
    async fn ask_to_join(
        &self,
        log_of: Option<NodeNumber>,
        addresses: &[(ClusterId, String)],
        join_limit: &mut JoinLimit,
    ) -> Result<Option<NodeNumber>, Ended> {
        let change = StateChange::Join { description: self.me.clone(), incarnation: self.incarnation() };
        let proposal = Proposal { log_of, ..Proposal::new(change) };
        let deadline = Instant::now() + self.timing.proposal;
        match self.propose(&proposal, addresses, deadline).await {
            Ok(Applied::Joined { number, .. }) => Ok(Some(number)),
            Ok(Applied::Refused(refusal)) => Err(format!("the cluster does not let this node join: {refusal}")),
            Ok(other) => Err(format!("joining was answered by {other:?}")),
            Err(ProposeError::Refused(why)) => {
                if let Some(number) = log_of.filter(|_| self.timing.remove_spare_after.is_some()) {
                    self.is_removed.store(self.is_removal_proven(number).await, Ordering::Release);
                }
                Err(why)
            }
            Err(ProposeError::Running(why)) if join_limit.is_exceeded() => Err(why),
            Err(error) => {
                self.set_phase(format!("waiting to join: {error}"));
                tokio::time::sleep(self.timing.greeting).await;
                Ok(None)
            }
        }
    }

    /// Ends the membership if Raft's own task has panicked. Its metrics then show no error, and
    /// only stop changing.
    async fn watch_raft(self: Arc<LocalNode>) {
        let Some(raft_node) = self.raft_node.get() else { return };
        let mut roles = raft_node.raft.server_metrics();
        while roles.changed().await.is_ok() {}
        if !self.closing.is_cancelled() && raft_node.metrics().running_state.is_ok() {
            self.fail("Raft has stopped on this node with an internal error".to_owned());
        }
    }

    /// Renews the lease until this incarnation is declared down.
    async fn renew(&self, raft_node: &RaftNode) -> Result<(), Ended> {
        let mut metrics = raft_node.raft.metrics();
        loop {
            if self.lease.is_over() {
                // The node is shutting down, and must not join again.
                return std::future::pending().await;
            }
            let leader = {
                let metrics = metrics.borrow_and_update();
                // A node whose Raft has stopped no longer learns which slots it loses.
                metrics.running_state.as_ref().map_err(|error| format!("Raft has stopped on this node: {error}"))?;
                metrics.current_leader
            };
            let sent = Instant::now();
            let verdict = match leader {
                Some(leader) if leader == raft_id(raft_node.identity.number) => self.renew_own(raft_node, sent),
                Some(leader) => {
                    // If the leader changes meanwhile, the new one is asked at once.
                    let changed = metrics.wait_until(|metrics| metrics.current_leader != Some(leader));
                    tokio::select! {
                        verdict = self.renew_at(raft_node, raft::number_of(leader)) => verdict,
                        _ = changed => continue,
                    }
                }
                None => Verdict::NotNow,
            };
            match verdict {
                Verdict::Granted if leader != Some(raft_id(raft_node.identity.number)) => {
                    self.lease.set_until(sent + self.lease_timing().lease)
                }
                Verdict::Granted | Verdict::NotNow => {}
                // The node has reported its own end, and must not join again.
                Verdict::Down if self.lease.is_over() => {}
                Verdict::Down => return Ok(()),
                Verdict::Replaced => return Err(self.replaced(raft_node)),
                Verdict::Removed => return Err("this node was removed from the cluster".to_owned()),
            }
            let is_alone = verdict == Verdict::Granted && self.lease.remaining(sent).is_none();
            if is_alone {
                // If another node asks to join, this lease gets an end, and Raft's log changes.
                let _either = tokio::time::timeout(self.timing.lease / 2, metrics.changed()).await;
            } else {
                self.wait_for_renewal(sent).await;
            }
        }
    }

    /// Waits until the next renewal is due. The last one was `sent` at that time.
    async fn wait_for_renewal(&self, sent: Instant) {
        let window = self.timing.renewal_window();
        let heartbeat = async {
            while sent.elapsed() < window.start {
                self.heartbeat.notified().await;
            }
        };
        let _either = tokio::time::timeout_at((sent + window.end).into(), heartbeat).await;
    }

    /// Renews the lease of this node, which is the leader. The only member of a cluster has a lease
    /// without an end. Before another node joins, `bound_own_lease` gives this lease an end. Both
    /// functions hold the lock on `grants`, so a renewal under way cannot remove the end again.
    fn renew_own(&self, raft_node: &RaftNode, sent: Instant) -> Verdict {
        let mut grants = raft_node.grants.lock();
        let now = Instant::now();
        let (leadership, state) = (raft_node.leadership(&self.lease_timing()), self.state());
        let verdict = grants.renew(
            leadership,
            &state,
            (raft_node.identity.number, self.incarnation()),
            self.followed_epoch(),
            now,
        );
        if verdict == Verdict::Granted {
            if grants.is_alone(leadership, &state) {
                self.lease.set_forever();
            } else {
                self.lease.set_until(sent + self.lease_timing().lease);
            }
        }
        verdict
    }

    async fn renew_at(&self, raft_node: &RaftNode, leader: NodeNumber) -> Verdict {
        let renewal = Renewal {
            cluster: raft_node.identity.cluster.0.to_vec().into(),
            protocol: PEER_PROTOCOL,
            number: raft_node.identity.number.0,
            incarnation: self.incarnation().0,
            epoch: self.followed_epoch(),
        };
        let Some(address) = self.book.raft(leader) else { return Verdict::NotNow };
        let Ok(channel) = self.channels.to(&address) else { return Verdict::NotNow };
        let timeout = self.own_timing().renewal_timeout();
        match tokio::time::timeout(timeout, RaftClient::new(channel).renew(renewal)).await {
            Ok(Ok(grant)) => grant.into_inner().verdict(),
            // The next attempt follows soon, or finds another leader.
            Ok(Err(_)) | Err(_) => Verdict::NotNow,
        }
    }

    fn replaced(&self, raft_node: &RaftNode) -> Ended {
        let state = self.state();
        let place = state.member(raft_node.identity.number).map(|member| member.description.peer_address());
        let place = place.map_or(String::new(), |address| format!(", which was last seen at {address}"));
        format!(
            "another process has taken this node's identity{place}\n  hint: every process needs an identity of its own"
        )
    }

    /// Updates the members' addresses after each new cluster state, and closes connections to
    /// former addresses.
    async fn update_address_book(self: Arc<LocalNode>) {
        let mut states: watch::Receiver<_> = self.state.subscribe();
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            self.book.follow(&state);
            self.channels.keep(&self.book.addresses());
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                () = self.closing.cancelled() => return,
            }
        }
    }
}

/// Limits how long a node repeats its request to join while the cluster replies that the node is
/// running already.
struct JoinLimit {
    limit: Duration,
    since: Option<Instant>,
}

impl JoinLimit {
    fn new(limit: Duration) -> JoinLimit {
        JoinLimit { limit, since: None }
    }

    fn is_exceeded(&mut self) -> bool {
        self.since.get_or_insert_with(Instant::now).elapsed() >= self.limit
    }
}
