//! openraft's types are in the Raft log, in snapshots and in the messages between nodes. These are
//! their bytes as release 0.1 of Forebay wrote them. A version of openraft that encodes a type in
//! another way needs a conversion, so that nodes can read their own logs and each other's messages.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, VoteResponse};
use openraft::{BasicNode, EntryPayload, Membership};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::super::messages::{AppendReply, VoteCall};
use super::super::raft::{Command, Entry, LogId, SnapshotMeta, StoredMembership, Types, Vote};
use super::super::wire;
use crate::slots::NodeNumber;
use crate::state::{Applied, ClusterId, StateChange};

/// Checks that the value has these bytes, and that the bytes decode to the same value.
fn check<T: Serialize + DeserializeOwned + Debug>(value: &T, recorded: &str) {
    let encoded: String = wire::encode(value).iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(encoded, recorded, "{value:?}");
    let decoded: T = wire::decode(&wire::encode(value)).expect("the recorded bytes");
    assert_eq!(format!("{decoded:?}"), format!("{value:?}"));
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

fn membership() -> Membership<u64, BasicNode> {
    let nodes = [1, 2, 300].map(|id| (id, BasicNode::new(format!("10.0.0.{}:7000", id % 256))));
    let voters = [BTreeSet::from([1, 2]), BTreeSet::from([1, 300])];
    Membership::new(voters.to_vec(), BTreeMap::from(nodes)).expect("all voters are nodes")
}

#[test]
fn raft_entries_have_the_recorded_bytes() {
    let entry = |payload| Entry::new(log_id(3, 200), payload);
    let form = Command::Form { cluster: ClusterId([7; 16]), copies: 3 };
    let change = Command::Change { id: 1 << 40, change: StateChange::Drain { number: NodeNumber(2) } };
    check(&entry(EntryPayload::Blank), "03c80100");
    check(&entry(EntryPayload::Normal(form)), "03c80101000707070707070707070707070707070703");
    check(&entry(EntryPayload::Normal(change)), "03c80101018080808080200402");
    check(
        &entry(EntryPayload::Membership(membership())),
        "03c80102020201020201ac0203010d31302e302e302e313a37303030020d31302e302e302e323a37303030ac020e31302e302e302e34343a37303030",
    );
}

#[test]
fn other_stored_types_of_raft_have_the_recorded_bytes() {
    check(&log_id(3, 200), "03c801");
    check(&Vote::new(3, 2), "03010200");
    check(&Vote::new_committed(3, 2), "03010201");
    let last_membership = StoredMembership::new(Some(log_id(2, 9)), membership());
    check(
        &SnapshotMeta { last_log_id: Some(log_id(3, 200)), last_membership },
        "0103c801010209020201020201ac0203010d31302e302e302e313a37303030020d31302e302e302e323a37303030ac020e31302e302e302e34343a3730303000",
    );
    check(&Applied::Done { epoch: 9 }, "0009");
}

#[test]
fn messages_of_raft_have_the_recorded_bytes() {
    let (vote, last) = (Vote::new_committed(3, 2), Some(log_id(3, 200)));
    let entries = vec![Entry::new(log_id(3, 201), EntryPayload::Blank)];
    check(
        &AppendEntriesRequest::<Types> { vote, prev_log_id: last, entries, leader_commit: last },
        "030102010103c8010103c901000103c801",
    );
    check(&AppendReply::Success, "00");
    check(&AppendReply::PartialSuccess(last), "010103c801");
    check(&AppendReply::Conflict, "02");
    check(&AppendReply::HigherVote(vote), "0303010201");
    check(&VoteCall { vote, last_log_id: last, is_transfer: true }, "030102010103c80101");
    check(&VoteResponse::<Types> { vote, vote_granted: true, last_log_id: last }, "03010201010103c801");
    check(&SnapshotResponse::<Types> { vote }, "03010201");
    check(&TransferLeaderRequest::<Types>::new(vote, 1, last), "03010201010103c801");
}
