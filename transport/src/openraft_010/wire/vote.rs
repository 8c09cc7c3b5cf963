//! Encodes and decodes votes and pre-votes, and decides whether a vote request may override the
//! leader's lease.

use bytes::Bytes;
use openraft::RaftTypeConfig;
use openraft::raft::{VoteRequest, VoteResponse};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::vote::{RaftLeaderId as _, RaftVote};
use serde::{Deserialize, Serialize};

use super::method;
use crate::raft_common::codec::CodecError;
use crate::raft_common::wire::{WireError, decode, encode};

/// A candidate's unverified statement, in its vote request, about whether a leader has transferred
/// leadership to it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TransferClaim<C: RaftTypeConfig> {
    /// The request belongs to an ordinary election, not to a leadership transfer.
    None,
    /// The request is part of a leadership transfer, but does not say which leader authorized it.
    /// A pre-vote has this form, and so has a vote from Quicraft 0.1.6 on a prerelease of openraft.
    Anonymous,
    /// The request is part of a leadership transfer that the leader with this vote authorized.
    From(VoteOf<C>),
}

impl<C: RaftTypeConfig> TransferClaim<C> {
    pub(crate) fn of(request: &VoteRequest<C>) -> Self {
        match &request.leadership_transfer_from {
            Some(leader) => Self::From(leader.clone()),
            None => Self::None,
        }
    }
}

/// The body of a `VOTE` or `PRE_VOTE` call.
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
            leadership_transfer: request.leadership_transfer_from.is_some(),
            vote: request.vote,
            last_log_id: request.last_log_id,
        }
    }
}

/// The body of a `TRANSFER_VOTE` call. It holds the candidate's vote, the candidate's last log ID,
/// and the vote of the leader that authorized the leadership transfer.
type TransferVoteBody<C> = (VoteOf<C>, Option<LogIdOf<C>>, VoteOf<C>);

/// Encodes a vote request. Returns the method number to call and the encoded body.
pub(crate) fn encode_vote<C: RaftTypeConfig>(
    request: VoteRequest<C>,
    claim: TransferClaim<C>,
) -> (u16, Result<Bytes, CodecError>) {
    let VoteRequest {
        vote, last_log_id, ..
    } = request;
    match claim {
        TransferClaim::From(leader) => {
            let body: TransferVoteBody<C> = (vote, last_log_id, leader);
            (method::TRANSFER_VOTE, encode(&body))
        }
        claim => {
            let body = VoteRequestBody::<C> {
                vote,
                last_log_id,
                leadership_transfer: claim != TransferClaim::None,
            };
            (method::VOTE, encode(&body))
        }
    }
}

/// Decodes a vote or pre-vote request and checks that a correct candidate could have sent it.
///
/// Returns the request and, separately, the candidate's claim that leadership was transferred to
/// it. The claim is unverified, so the request is never marked as a leadership transfer. Pass both
/// values to [`is_authorized`], and mark the request only if that returns `true`.
pub(crate) fn decode_vote<C: RaftTypeConfig>(
    method: u16,
    bytes: &[u8],
) -> Result<(VoteRequest<C>, TransferClaim<C>), WireError> {
    let (vote, last_log_id, claim) = if method == method::TRANSFER_VOTE {
        let (vote, last_log_id, leader): TransferVoteBody<C> = decode(bytes)?;
        (vote, last_log_id, TransferClaim::From(leader))
    } else {
        let body: VoteRequestBody<C> = decode(bytes)?;
        let claim = if body.leadership_transfer {
            TransferClaim::Anonymous
        } else {
            TransferClaim::None
        };
        (body.vote, body.last_log_id, claim)
    };

    if vote.is_committed() {
        // openraft would store this vote and follow the sender without an election.
        return Err(WireError::Implausible(
            "a candidate's request contains a committed vote",
        ));
    }
    Ok((VoteRequest::new(vote, last_log_id), claim))
}

/// Returns whether a vote request is part of a leadership transfer that the leader that this node
/// follows has authorized. `claim` is what the candidate says about the transfer, and
/// `followed` is this node's current vote.
///
/// A transfer overrides the leader's lease, so only that leader may authorize it. Otherwise a
/// delayed request from an earlier transfer could elect a second leader while lease reads are still
/// being served.
///
/// If the request does not name the authorizing leader, the candidate's last log entry identifies
/// that leader. This works because every leader starts its term by writing an entry, and the target
/// of a transfer only campaigns once it has the leader's whole log.
pub(crate) fn is_authorized<C: RaftTypeConfig>(
    request: &VoteRequest<C>,
    claim: &TransferClaim<C>,
    followed: &VoteOf<C>,
) -> bool {
    match claim {
        TransferClaim::None => false,
        TransferClaim::From(leader) => leader == followed,
        TransferClaim::Anonymous => request
            .last_log_id
            .as_ref()
            .is_some_and(|last| *last.committed_leader_id() == followed.leader_id().to_committed()),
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
