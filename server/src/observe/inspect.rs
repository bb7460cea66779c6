//! The views of the console, each for the whole cluster.
//!
//! The process that serves a view asks every member one question, and merges their answers. A
//! member that does not answer in time is listed as *silent*, so a view never hides that it is
//! incomplete. Answers are JSON with defaults for missing fields, so that releases can add fields.

pub mod changes;
pub mod cluster;
mod findings;
pub mod groups;
pub mod overview;
pub mod queries;
pub mod trouble;

use std::time::Duration;

use bytes::Bytes;
use forebay_cluster::{MemberStatus, NodeNumber, Topology, TopologyNode};
use forebay_origin::QueryDigest;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::base::peer_topic::PeerTopic;
use crate::base::stall;
use crate::node::Node;

/// The text in place of one that may quote keys.
const HIDDEN: &str = "The details need a user that may read all keys.";

/// A member that hangs delays a view by this time, until the cluster declares it down.
const ANSWER_TIME: Duration = Duration::from_millis(1500);

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Question {
    /// With the history of this many milliseconds.
    NodeHealth(i64),
    Definitions,
    Groups,
    Changes,
    Trouble,
    Query(QueryDigest),
}

/// A member without an answer.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct SilentMember {
    node: NodeNumber,
    reason: Silence,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Silence {
    Down,
    Unreachable,
    EarlierRelease,
    /// A script holds the member's locks.
    Busy,
    /// The asking process lacks the member's password.
    Refused,
}

struct Answers<T> {
    given: Vec<(NodeNumber, T)>,
    silent: Vec<SilentMember>,
}

/// Answers another process. Answers show keys and queries, so the caller needs the password.
pub async fn answer_peer(node: Node, request: Bytes, is_trusted: bool) -> Vec<u8> {
    match serde_json::from_slice(request.get(1..).unwrap_or_default()) {
        Ok(question) if is_trusted => answer(node, question).await,
        Ok(_) => encode::<()>(Err(Silence::Refused)),
        Err(_) => Vec::new(),
    }
}

async fn answer(node: Node, question: Question) -> Vec<u8> {
    if stall::is_on() {
        return encode::<()>(Err(Silence::Busy));
    }
    // Walking the store and reading files must not hold up the tasks of a runtime.
    let answering = forebay_platform::spawn_blocking(move || match question {
        Question::NodeHealth(millis) => encode(Ok(overview::NodeHealth::of(&node, millis))),
        Question::Definitions => encode(Ok(groups::definitions_here(&node))),
        Question::Groups => encode(Ok(groups::activity_here(&node))),
        Question::Changes => encode(Ok(changes::ChangesView::here(&node))),
        Question::Trouble => encode(Ok(trouble::TroubleView::here(&node))),
        Question::Query(digest) => encode(Ok(queries::QueryDetails::here(&node, digest))),
    });
    answering.await.unwrap_or_else(|_| encode::<()>(Err(Silence::Unreachable)))
}

fn encode<T: Serialize>(answer: Result<T, Silence>) -> Vec<u8> {
    serde_json::to_vec(&answer).unwrap_or_default()
}

fn decode<T: DeserializeOwned>(answer: Bytes) -> Result<T, Silence> {
    serde_json::from_slice(&answer).unwrap_or(Err(Silence::EarlierRelease))
}

async fn ask_all<T: DeserializeOwned>(node: &Node, question: Question) -> Answers<T> {
    let topology = node.topology.load_full();
    let replies = join_all(topology.nodes().iter().map(|member| ask(node, &topology, member, question))).await;
    let mut answers = Answers { given: Vec::new(), silent: Vec::new() };
    for (member, reply) in topology.nodes().iter().zip(replies) {
        match reply.and_then(decode) {
            Ok(given) => answers.given.push((member.number, given)),
            Err(reason) => answers.silent.push(SilentMember { node: member.number, reason }),
        }
    }
    answers
}

/// Asks one member after the other until one answers, beginning with this node.
async fn ask_any<T: DeserializeOwned>(node: &Node, question: Question) -> Option<T> {
    let topology = node.topology.load_full();
    for member in topology.here().into_iter().chain(topology.nodes()) {
        if let Ok(given) = ask(node, &topology, member, question).await.and_then(decode) {
            return Some(given);
        }
    }
    None
}

async fn ask(node: &Node, topology: &Topology, member: &TopologyNode, question: Question) -> Result<Bytes, Silence> {
    let asking = async {
        match node.cluster.as_ref().filter(|_| topology.number_here() != Some(member.number)) {
            None => Ok(answer(node.clone(), question).await.into()),
            Some(_) if matches!(member.status, MemberStatus::Down | MemberStatus::Lost) => Err(Silence::Down),
            Some(cluster) => {
                let request =
                    [vec![PeerTopic::Console as u8], serde_json::to_vec(&question).unwrap_or_default()].concat();
                let call = cluster.peers.call(&member.peer_address, topology.epoch(), &request, true);
                call.await.map_err(|_| Silence::Unreachable)
            }
        }
    };
    tokio::time::timeout(ANSWER_TIME, asking).await.unwrap_or(Err(Silence::Unreachable))
}
