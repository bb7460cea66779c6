//! With `--preset single-server`, commands such as CLIENT LIST concern the clients of all nodes and
//! frontends.
//!
//! A node puts a *question* to the other nodes and to all frontends. Frontends have no port for
//! peers, so they poll each node for questions. A frontend lets one node ask for it. Only nodes
//! that have announced the preset take part.

mod commands;
mod frontends;
mod monitoring;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_cluster::ClusterState;
use forebay_cluster::peer::{Answer, CallError};
use forebay_cluster::state::Member;
use forebay_tasks::Tasks;
use futures_util::future::{join, join_all};

use crate::core::preset::members_with_preset;
use crate::engine::Engine;
pub(in crate::engine) use frontends::Frontends;
use wire::{Findings, ProcessRequest, Question, Topic};

/// The longest wait for a process. With the default timeout, a silent node is declared down before.
const ANSWER_TIME: Duration = Duration::from_secs(3);

/// The time between two attempts to reach a node.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

const NOT_ALLOWED: &str = "NOPERM a node demands its password for this command, but other processes may have run it: \
                           give all nodes and frontends the same FOREBAY_CLUSTER_SECRET";

/// Starts the tasks. They end with `tasks`.
pub fn start(engine: &Arc<Engine>, tasks: &mut Tasks) {
    tasks.keep_with("monitors", engine, monitoring::watch, |engine| monitoring::cut_off(engine, "a task has failed"));
    if engine.node.is_frontend() {
        tasks.keep("client-commands", engine, frontends::poll_nodes);
    }
}

impl Engine {
    /// Serves the request of another process.
    pub(in crate::engine) async fn answer_process(&self, request: &Bytes, may_administer: bool, answer: Answer) {
        let Some(request) = wire::decode::<ProcessRequest>(request) else { return answer.send(&[]) };
        let content = match (request.question, request.frontend) {
            (Some(_), _) if !may_administer => wire::encode(&Findings::error(NOT_ALLOWED)),
            (Some(question), None) => wire::encode(&self.answer_question(&question)),
            (Some(question), asker) => {
                wire::encode(&self.answer_question(&question).and(self.ask_as_node(&question, asker).await))
            }
            (None, Some(frontend)) if may_administer => {
                match self.frontends.exchange(frontend, request.answers, &answer).await {
                    Some(questions) => wire::encode(&questions),
                    None => Vec::new(),
                }
            }
            (None, _) => Vec::new(),
        };
        answer.send(&content);
    }

    fn answer_question(&self, question: &Question) -> Findings {
        let (monitors, watcher) = (&self.node.pubsub.channels.monitors, question.watcher);
        match question.topic() {
            Topic::Command => self.run_for_another(&question.args),
            Topic::BeginTranscript if monitors.begin_transcript(watcher) => Findings::default(),
            Topic::BeginTranscript => Findings::error("ERR too many nodes and frontends have monitors: close some"),
            Topic::FetchTranscript => match monitors.fetch_transcript(watcher) {
                Some(parts) => Findings { parts, ..Findings::default() },
                None => Findings::error("ERR a process runs more commands than monitors can fetch"),
            },
            Topic::EndTranscript => {
                monitors.end_transcript(watcher);
                Findings::default()
            }
        }
    }

    /// The answers of all other processes.
    async fn ask_other_processes(&self, question: &Question) -> Findings {
        if !self.node.is_frontend() {
            return self.ask_as_node(question, None).await;
        }
        let request = ProcessRequest::asking(question, Some(self.frontends.own_token));
        for member in self.other_members() {
            if let Some(findings) = self.ask_member(&member, &request, 2 * ANSWER_TIME).await {
                return findings;
            }
        }
        Findings::error("CLUSTERDOWN no node answers this frontend")
    }

    /// Asks the other nodes, and all frontends except `asker`.
    async fn ask_as_node(&self, question: &Question, asker: Option<u64>) -> Findings {
        let (request, members) = (ProcessRequest::asking(question, None), self.other_members());
        let of_nodes = join_all(members.iter().map(|member| self.ask_member(member, &request, ANSWER_TIME)));
        let (of_nodes, of_frontends) = join(of_nodes, self.frontends.ask(question, asker)).await;
        of_nodes.into_iter().flatten().fold(of_frontends, Findings::and)
    }

    /// `None` if the member has stopped meanwhile.
    async fn ask_member(&self, member: &Member, request: &ProcessRequest, limit: Duration) -> Option<Findings> {
        let asking = async {
            loop {
                match self.call_member(member, request).await {
                    Ok(Some(findings)) => return findings,
                    // The member may have run the command, so it must not get it again.
                    Err(CallError::Broken) => std::future::pending().await,
                    Ok(None) | Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
                }
            }
        };
        tokio::select! {
            findings = asking => Some(findings),
            () = self.has_stopped(member) => None,
            () = tokio::time::sleep(limit) => Some(Findings::silence(&format!("node {}", member.number))),
        }
    }

    /// `None` if the member refuses the request for now.
    async fn call_member<M: prost::Message + Default>(
        &self,
        member: &Member,
        request: &ProcessRequest,
    ) -> Result<Option<M>, CallError> {
        let Some(cluster) = &self.node.cluster else { return Ok(None) };
        let (address, epoch) = (member.description.peer_address(), self.node.topology.load().epoch());
        Ok(wire::decode(&cluster.peers.call_untimed(&address, epoch, &wire::encode(request), false).await?))
    }

    async fn has_stopped(&self, member: &Member) {
        let Some(cluster) = &self.node.cluster else { return };
        let lacks =
            |state: &Arc<ClusterState>| members_with_preset(state).all(|it| it.incarnation != member.incarnation);
        let _is_open = cluster.state().wait_for(lacks).await.is_ok();
    }

    fn other_members(&self) -> Vec<Member> {
        let Some(states) = self.node.cluster.as_ref().map(|cluster| cluster.state()) else { return Vec::new() };
        let is_other = |member: &&Member| member.description.id != self.node.identity.node_id;
        members_with_preset(&states.borrow()).filter(is_other).cloned().collect()
    }
}
