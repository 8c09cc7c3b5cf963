//! Gives the fuzz targets and the instruction-count benchmarks access to the encoding of Raft
//! messages, which is otherwise private to the `wire` module.

use bytes::Bytes;
use openraft::RaftTypeConfig;
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::alias::VoteOf;

use super::wire::{
    AppendReply, AppendSplitter, SnapshotHead, SnapshotOfferRequest, TransferReply,
    TransferRequest, VoteReply, decode_append, decode_vote, encode_vote, method,
};
use crate::raft_common::codec::CodecError;
use crate::raft_common::host_value::EntryDecoder;
use crate::raft_common::wire::{
    FrameLimits, SnapshotOfferReply, SnapshotReply, WireError, decode, encode, encode_head,
};
use crate::raft_limits::CODEC_INPUT_BYTES_MAX;

/// A kind of message in the Raft wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RaftMessage {
    /// An append frame.
    Append,
    /// The response to an append frame.
    AppendReply,
    /// A vote or pre-vote request.
    Vote,
    /// The response to a vote or pre-vote request.
    VoteReply,
    /// A leadership transfer request.
    LeaderTransfer,
    /// The response to a leadership transfer request.
    LeaderTransferReply,
    /// The header of a snapshot transfer.
    SnapshotHead,
    /// The response to a snapshot transfer.
    SnapshotReply,
    /// A request asking how much of a snapshot the receiver already has.
    SnapshotOffer,
    /// The response that reports how much of a snapshot the receiver already has.
    SnapshotOfferReply,
}

/// Limits large enough for any request to fit in one frame.
const UNLIMITED: FrameLimits = FrameLimits {
    frame_bytes: usize::MAX,
    request_bytes: usize::MAX,
    entry_bytes: CODEC_INPUT_BYTES_MAX,
};

/// Decodes an append frame and encodes it again. The outer result holds any decoding error, and the
/// inner result holds any encoding error.
fn append_again<C: RaftTypeConfig>(bytes: &[u8]) -> Result<Result<Bytes, CodecError>, WireError> {
    decode_append::<C>(bytes, EntryDecoder::default()).map(|request| {
        let frame = AppendSplitter::new(request, UNLIMITED).next_frame()?;
        Ok(frame.map_or_else(Bytes::new, |frame| frame.body))
    })
}

/// Decodes `bytes` as a receiving node would, then encodes the message again. Returns `None` if the
/// bytes are rejected.
///
/// # Errors
///
/// Fails if the message decodes but cannot be encoded.
pub fn encoded_again<C: RaftTypeConfig>(
    message: RaftMessage,
    bytes: &[u8],
) -> Result<Option<Bytes>, CodecError> {
    let result = match message {
        RaftMessage::Append => append_again::<C>(bytes),
        RaftMessage::AppendReply => AppendReply::<C>::decode(bytes).map(|message| message.encode()),
        RaftMessage::Vote => decode_vote::<C>(method::VOTE, bytes).map(|(request, claim)| {
            let (_method, body) = encode_vote(request, claim);
            body
        }),
        RaftMessage::VoteReply => {
            VoteReply::<C>::decode(bytes).map(|response| encode(&VoteReply::from(response)))
        }
        RaftMessage::LeaderTransfer => TransferRequest::<C>::decode(bytes)
            .map(|request| encode(&TransferRequest::from(request))),
        RaftMessage::LeaderTransferReply => {
            TransferReply::decode::<C>(bytes).map(|response| TransferReply::encode::<C>(&response))
        }
        RaftMessage::SnapshotHead => {
            SnapshotHead::<C>::decode(bytes).map(|head| encode_head(&head))
        }
        RaftMessage::SnapshotReply => {
            decode::<SnapshotReply<C>>(bytes).map(|response| encode(&response))
        }
        RaftMessage::SnapshotOffer => {
            SnapshotOfferRequest::<C>::decode(bytes).map(|request| encode(&request))
        }
        RaftMessage::SnapshotOfferReply => {
            SnapshotOfferReply::<VoteOf<C>>::decode(bytes).map(|message| message.encode())
        }
    };
    match result {
        Ok(encoded) => encoded.map(Some),
        Err(_) => Ok(None),
    }
}

/// Encodes a request as a single frame, as a leader would. Returns `None` if the first entry is too
/// large.
///
/// # Errors
///
/// Fails if an entry cannot be encoded.
pub fn append_frame<C: RaftTypeConfig>(
    request: AppendEntriesRequest<C>,
) -> Result<Option<Bytes>, CodecError> {
    let frame = AppendSplitter::new(request, UNLIMITED).next_frame()?;
    Ok(frame.map(|frame| frame.body))
}

/// Decodes the request in a frame, as a follower would. Returns `None` if the bytes are rejected.
pub fn append_request<C: RaftTypeConfig>(body: &[u8]) -> Option<AppendEntriesRequest<C>> {
    decode_append::<C>(body, EntryDecoder::default()).ok()
}
