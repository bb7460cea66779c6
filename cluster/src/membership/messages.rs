//! The Raft messages whose types in openraft do not have the bytes that nodes send each other.

use openraft::raft::{AppendError, AppendResult, VoteRequest};
use serde::{Deserialize, Serialize};

use super::raft::{LogId, Types, Vote};

/// A follower's reply to log entries or a heartbeat. It does not repeat the ids of the request.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum AppendReply {
    Success,
    /// The follower has accepted the entries up to this one.
    PartialSuccess(Option<LogId>),
    /// The follower lacks the entry before the first one of the request.
    Conflict,
    HigherVote(Vote),
}

impl AppendReply {
    /// `last` is the last entry of the request, or the one before an empty request.
    pub(super) fn of(result: AppendResult<Types>, last: Option<LogId>) -> AppendReply {
        match result {
            Ok(accepted) if accepted == last => AppendReply::Success,
            Ok(accepted) => AppendReply::PartialSuccess(accepted),
            Err(AppendError::Conflict { log_id: _, hint: _ }) => AppendReply::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote(vote),
        }
    }

    /// The result of a request with the entries after `previous`, up to `last`. `None` for a conflict
    /// at the beginning of the log, which is impossible.
    pub(super) fn into_result(self, previous: Option<LogId>, last: Option<LogId>) -> Option<AppendResult<Types>> {
        Some(match self {
            AppendReply::Success => Ok(last),
            AppendReply::PartialSuccess(accepted) => Ok(accepted),
            AppendReply::Conflict => Err(AppendError::Conflict { log_id: previous?, hint: None }),
            AppendReply::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        })
    }
}

/// A candidate's request for a vote or a pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct VoteCall {
    pub(super) vote: Vote,
    pub(super) last_log_id: Option<LogId>,
    /// True if the leader has handed its leadership to the candidate. A voter that follows this
    /// leader then does not wait for the end of the leader's lease.
    pub(super) is_transfer: bool,
}

impl VoteCall {
    pub(super) fn of(VoteRequest { vote, last_log_id, leadership_transfer_from }: VoteRequest<Types>) -> VoteCall {
        VoteCall { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }

    /// `own` is the voter's present vote. The candidate of a transfer runs for the term after that of
    /// its leader, and a term has one leader. So a voter in that term follows the same leader.
    pub(super) fn into_request(self, own: Vote) -> VoteRequest<Types> {
        let follows_same_leader = own.leader_id.term + 1 == self.vote.leader_id.term;
        let leadership_transfer_from = (self.is_transfer && follows_same_leader).then_some(own);
        VoteRequest { vote: self.vote, last_log_id: self.last_log_id, leadership_transfer_from }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_survives_its_reply() {
        let [previous, middle, last] = [5, 6, 7].map(|index| LogId::new_term_index(3, index));
        let conflict = AppendError::Conflict { log_id: previous, hint: None };
        for result in [Ok(Some(last)), Ok(Some(middle)), Err(conflict), Err(AppendError::HigherVote(Vote::new(4, 1)))] {
            let reply = AppendReply::of(result.clone(), Some(last));
            assert_eq!(reply.into_result(Some(previous), Some(last)), Some(result));
        }
        assert_eq!(AppendReply::Conflict.into_result(None, Some(last)), None);
    }

    #[test]
    fn a_transfer_overrides_only_the_lease_of_the_leader_that_began_it() {
        let overrides = |is_transfer, own| {
            let call = VoteCall { vote: Vote::new(4, 2), last_log_id: None, is_transfer };
            call.into_request(own).leadership_transfer_from == Some(own)
        };
        assert!(overrides(true, Vote::new_committed(3, 1)));
        assert!(!overrides(false, Vote::new_committed(3, 1)));
        assert!(!overrides(true, Vote::new_committed(2, 1)) && !overrides(true, Vote::new_committed(4, 3)));
    }
}
