//! Encodes and decodes leadership transfer messages.

use bytes::Bytes;
use openraft::RaftTypeConfig;
use openraft::raft::{TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use serde::{Deserialize, Serialize};

use crate::raft_common::codec::CodecError;
use crate::raft_common::wire::{WireError, check_leader_vote, decode, encode_tagged, split_tag};

/// The request with which a leader tells every node that it is transferring leadership to the node
/// in the `to` field.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct TransferRequest<C: RaftTypeConfig> {
    from_leader: VoteOf<C>,
    to: C::NodeId,
    last_log_id: Option<LogIdOf<C>>,
}

impl<C: RaftTypeConfig> From<TransferLeaderRequest<C>> for TransferRequest<C> {
    fn from(request: TransferLeaderRequest<C>) -> Self {
        Self {
            from_leader: request.from_leader().clone(),
            to: request.to_node_id().clone(),
            last_log_id: request.last_log_id().cloned(),
        }
    }
}

impl<C: RaftTypeConfig> TransferRequest<C> {
    /// Decodes a request and checks that a correct leader could have sent it.
    pub(crate) fn decode(bytes: &[u8]) -> Result<TransferLeaderRequest<C>, WireError> {
        let request: Self = decode(bytes)?;
        check_leader_vote::<C>(&request.from_leader)?;
        Ok(TransferLeaderRequest::new(
            request.from_leader,
            request.to,
            request.last_log_id,
        ))
    }
}

/// The response to a leadership transfer, encoded as a tag followed by the details of any
/// rejection.
pub(crate) struct TransferReply;

impl TransferReply {
    const ACCEPTED: u8 = 1;
    const VOTE_CHANGED: u8 = 2;
    const LOG_NOT_FLUSHED: u8 = 3;

    /// Encodes a response.
    pub(crate) fn encode<C: RaftTypeConfig>(
        response: &TransferLeaderResponse<C>,
    ) -> Result<Bytes, CodecError> {
        match response {
            Ok(()) => encode_tagged(Self::ACCEPTED, &()),
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                encode_tagged(Self::VOTE_CHANGED, &(expected, actual))
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                encode_tagged(Self::LOG_NOT_FLUSHED, &(expected, actual))
            }
        }
    }

    /// Decodes a response.
    pub(crate) fn decode<C: RaftTypeConfig>(
        bytes: &[u8],
    ) -> Result<TransferLeaderResponse<C>, WireError> {
        match split_tag(bytes)? {
            (Self::ACCEPTED, rest) => {
                decode::<()>(rest)?;
                Ok(Ok(()))
            }
            (Self::VOTE_CHANGED, rest) => {
                let (expected, actual): (VoteOf<C>, VoteOf<C>) = decode(rest)?;
                Ok(Err(TransferLeaderError::VoteChanged { expected, actual }))
            }
            (Self::LOG_NOT_FLUSHED, rest) => {
                let (expected, actual): (Option<LogIdOf<C>>, Option<LogIdOf<C>>) = decode(rest)?;
                Ok(Err(TransferLeaderError::LogNotFlushed { expected, actual }))
            }
            _ => Err(WireError::Malformed("unknown transfer response tag")),
        }
    }
}
