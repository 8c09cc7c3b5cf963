//! Encodes and decodes votes and pre-votes, which share one format under two method numbers.

use openraft::RaftTypeConfig;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::vote::RaftVote;
use serde::{Deserialize, Serialize};

use crate::raft_common::wire::{WireError, decode};

/// A vote or pre-vote request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct VoteRequestBody<C: RaftTypeConfig> {
    vote: VoteOf<C>,
    last_log_id: Option<LogIdOf<C>>,
    leadership_transfer: bool,
}

impl<C: RaftTypeConfig> From<VoteRequest<C>> for VoteRequestBody<C> {
    fn from(request: VoteRequest<C>) -> Self {
        Self {
            vote: request.vote,
            last_log_id: request.last_log_id,
            leadership_transfer: request.leadership_transfer,
        }
    }
}

impl<C: RaftTypeConfig> VoteRequestBody<C> {
    /// Decodes a request and checks that a correct candidate could have sent it.
    pub(crate) fn decode(bytes: &[u8]) -> Result<VoteRequest<C>, WireError> {
        let request: Self = decode(bytes)?;
        if request.vote.is_committed() {
            // openraft would store this vote and follow the sender without an election.
            return Err(WireError::Implausible(
                "a vote request with a committed vote",
            ));
        }
        // List every field, so that this stops compiling if openraft adds one.
        Ok(VoteRequest {
            vote: request.vote,
            last_log_id: request.last_log_id,
            leadership_transfer: request.leadership_transfer,
        })
    }
}

/// The response to a vote or pre-vote request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct VoteReply<C: RaftTypeConfig> {
    vote: VoteOf<C>,
    vote_granted: bool,
    last_log_id: Option<LogIdOf<C>>,
}

impl<C: RaftTypeConfig> From<VoteResponse<C>> for VoteReply<C> {
    fn from(response: VoteResponse<C>) -> Self {
        Self {
            vote: response.vote,
            vote_granted: response.vote_granted,
            last_log_id: response.last_log_id,
        }
    }
}

impl<C: RaftTypeConfig> VoteReply<C> {
    /// Decodes a response.
    pub(crate) fn decode(bytes: &[u8]) -> Result<VoteResponse<C>, WireError> {
        let reply: Self = decode(bytes)?;
        Ok(VoteResponse {
            vote: reply.vote,
            vote_granted: reply.vote_granted,
            last_log_id: reply.last_log_id,
        })
    }
}
