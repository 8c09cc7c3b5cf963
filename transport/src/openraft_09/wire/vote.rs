//! Encodes and decodes vote requests and responses.

use openraft09::NodeId;
use openraft09::raft::{VoteRequest, VoteResponse};
use serde::{Deserialize, Serialize};

use super::{LogId, Vote};
use crate::raft_common::wire::{WireError, decode};

/// A vote request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct VoteRequestBody<I: NodeId> {
    vote: Vote<I>,
    last_log_id: Option<LogId<I>>,
}

impl<I: NodeId> From<VoteRequest<I>> for VoteRequestBody<I> {
    fn from(VoteRequest { vote, last_log_id }: VoteRequest<I>) -> Self {
        Self { vote, last_log_id }
    }
}

impl<I: NodeId> VoteRequestBody<I> {
    /// Decodes a request and checks that a correct candidate could have sent it.
    pub(crate) fn decode(bytes: &[u8]) -> Result<VoteRequest<I>, WireError> {
        let Self { vote, last_log_id } = decode(bytes)?;
        if vote.is_committed() {
            // openraft would store this vote and follow the sender without an election.
            return Err(WireError::Implausible(
                "a vote request with a committed vote",
            ));
        }
        Ok(VoteRequest { vote, last_log_id })
    }
}

/// The response to a vote request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct VoteReply<I: NodeId> {
    vote: Vote<I>,
    vote_granted: bool,
    last_log_id: Option<LogId<I>>,
}

impl<I: NodeId> From<VoteResponse<I>> for VoteReply<I> {
    fn from(response: VoteResponse<I>) -> Self {
        Self {
            vote: response.vote,
            vote_granted: response.vote_granted,
            last_log_id: response.last_log_id,
        }
    }
}

impl<I: NodeId> VoteReply<I> {
    /// Decodes a response.
    pub(crate) fn decode(bytes: &[u8]) -> Result<VoteResponse<I>, WireError> {
        let reply: Self = decode(bytes)?;
        Ok(VoteResponse {
            vote: reply.vote,
            vote_granted: reply.vote_granted,
            last_log_id: reply.last_log_id,
        })
    }
}
