//! Encodes and decodes append frames and their responses. A heartbeat is a frame without entries.

use bytes::{Bytes, BytesMut};
use openraft09::entry::RaftPayload;
use openraft09::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft09::{NodeId, RaftLogId, RaftTypeConfig};

use super::{Ids, LogId, Vote};
use crate::raft_common::codec::CodecError;
use crate::raft_common::host_value::{EntryDecoder, LeaderLog};
use crate::raft_common::wire::{
    AppendHead, FrameLimits, UnsendableEntry, WireError, check_voters, decode, decode_entries,
    decode_head, encode_entry, encode_tagged, encode_with_length, split_tag,
};
use crate::raft_limits::APPEND_ENTRIES_MAX;

/// The result of encoding a request as a single frame.
#[derive(Debug)]
pub(crate) enum AppendFrame {
    /// The encoded frame, which contains the entire request.
    Whole(Bytes),
    /// The request does not fit in one frame. The variant holds the number of entries that would
    /// fit.
    TooMany(u64),
    /// The request's first entry cannot be sent.
    Unsendable(UnsendableEntry),
}

/// Encodes the header of an append request, which is everything except the entries. A heartbeat
/// consists of only this header.
pub(crate) fn encode_head<C: RaftTypeConfig>(
    request: &AppendEntriesRequest<C>,
) -> Result<BytesMut, CodecError> {
    let mut body = BytesMut::with_capacity(256);
    let head = AppendHead::<Ids<C::NodeId>> {
        vote: request.vote.clone(),
        prev_log_id: request.prev_log_id.clone(),
        leader_commit: request.leader_commit.clone(),
    };
    encode_with_length(&head, &mut body)?;
    Ok(body)
}

/// Encodes a request as a single frame, if it fits within `limits`. A single entry may exceed the frame
/// limit, and the link then sends it in parts.
pub(crate) fn encode_append<C: RaftTypeConfig>(
    request: &AppendEntriesRequest<C>,
    limits: FrameLimits,
    log: &LeaderLog,
) -> Result<AppendFrame, CodecError> {
    let mut body = encode_head(request)?;
    let limit = limits.entry_bytes_after(body.len());

    // `count` is the number of entries that are already in the frame.
    for (count, entry) in request.entries.iter().enumerate() {
        if body.len() > limits.frame_bytes || count == APPEND_ENTRIES_MAX {
            return Ok(AppendFrame::TooMany(count as u64));
        }

        let index = entry.get_log_id().index;
        let encoded = encode_entry(index, entry, limits, log, &mut body);
        let unsendable = UnsendableEntry::find(index, encoded, limit);
        let is_first = count == 0;
        if is_first {
            if let Some(entry) = unsendable {
                return Ok(AppendFrame::Unsendable(entry));
            }
        } else if unsendable.is_some() || body.len() > limits.frame_bytes {
            // This entry will be the first of a later request.
            return Ok(AppendFrame::TooMany(count as u64));
        }
    }
    Ok(AppendFrame::Whole(body.freeze()))
}

/// Decodes the request in a frame and checks that a correct leader could have sent it.
pub(crate) fn decode_append<C: RaftTypeConfig>(
    body: &[u8],
    decoder: EntryDecoder,
) -> Result<AppendEntriesRequest<C>, WireError> {
    let (head, entries) = decode_head::<Ids<C::NodeId>>(body)?;
    let prev_index = head.prev_log_id.as_ref().map(|prev| prev.index);
    let entries = decode_entries(
        entries,
        prev_index,
        |bytes| decoder.decode(bytes),
        |entry: &C::Entry| {
            if let Some(membership) = entry.get_membership() {
                check_voters(membership.get_joint_config(), |id| {
                    membership.get_node(id).is_some()
                })?;
            }
            Ok(entry.get_log_id().index)
        },
    )?;
    Ok(AppendEntriesRequest {
        vote: head.vote,
        prev_log_id: head.prev_log_id,
        entries,
        leader_commit: head.leader_commit,
    })
}

/// The leader's vote in an append request, and the range of log entries that the request contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AppendRange<I: NodeId> {
    pub(crate) vote: Vote<I>,
    /// The log ID that precedes the first entry.
    pub(crate) prev: Option<LogId<I>>,
    /// The log ID of the last entry, or `prev` if there are no entries.
    pub(crate) last: Option<LogId<I>>,
}

impl<I: NodeId> AppendRange<I> {
    /// Returns the range that `request` covers.
    pub(crate) fn of<C: RaftTypeConfig<NodeId = I>>(request: &AppendEntriesRequest<C>) -> Self {
        let last = request.entries.last().map(|entry| entry.get_log_id());
        Self {
            vote: request.vote.clone(),
            prev: request.prev_log_id.clone(),
            last: last.or(request.prev_log_id.as_ref()).cloned(),
        }
    }
}

/// The response to an append.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AppendReply<I: NodeId> {
    /// The follower's log matches the leader's log up to this log ID, and has been flushed that
    /// far.
    Matched(Option<LogId<I>>),
    /// The follower's log does not contain the request's `prev_log_id`.
    Conflict,
    /// The follower has seen a higher vote.
    HigherVote(Vote<I>),
}

impl<I: NodeId> AppendReply<I> {
    const MATCHED: u8 = 1;
    const CONFLICT: u8 = 2;
    const HIGHER_VOTE: u8 = 3;

    /// Converts openraft's response to an append request into the form that is sent to the leader.
    /// `range` describes the entries in the request.
    pub(crate) fn new(response: AppendEntriesResponse<I>, range: AppendRange<I>) -> Self {
        match response {
            AppendEntriesResponse::Success => Self::Matched(range.last),
            AppendEntriesResponse::PartialSuccess(matched) => Self::Matched(matched),
            AppendEntriesResponse::Conflict => Self::Conflict,
            AppendEntriesResponse::HigherVote(vote) => Self::HigherVote(vote),
        }
    }

    /// Encodes this response.
    pub(crate) fn encode(&self) -> Result<Bytes, CodecError> {
        match self {
            Self::Matched(log_id) => encode_tagged(Self::MATCHED, log_id),
            Self::Conflict => encode_tagged(Self::CONFLICT, &()),
            Self::HigherVote(vote) => encode_tagged(Self::HIGHER_VOTE, vote),
        }
    }

    /// Decodes a response.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        match split_tag(bytes)? {
            (Self::MATCHED, rest) => Ok(Self::Matched(decode(rest)?)),
            (Self::CONFLICT, rest) => decode::<()>(rest).map(|()| Self::Conflict),
            (Self::HIGHER_VOTE, rest) => Ok(Self::HigherVote(decode(rest)?)),
            _ => Err(WireError::Malformed("unknown append response tag")),
        }
    }

    /// Validates this response and converts it to openraft's response type.
    ///
    /// `sent` is the range of entries that was actually sent. `last` is the last log ID of the
    /// request that openraft is waiting for, which may extend beyond `sent`.
    ///
    /// The validation has to happen here, because openraft trusts what a follower reports about its
    /// log. For example, openraft panics if a follower reports a conflict before the first log
    /// entry.
    pub(crate) fn judge(
        self,
        sent: &AppendRange<I>,
        last: Option<&LogId<I>>,
    ) -> Result<AppendEntriesResponse<I>, WireError> {
        match self {
            Self::Matched(matched) if matched < sent.prev || matched > sent.last => Err(
                WireError::Implausible("an acknowledgement of unsent entries"),
            ),
            Self::Matched(matched) if matched.as_ref() == last => {
                Ok(AppendEntriesResponse::Success)
            }
            Self::Matched(matched) => Ok(AppendEntriesResponse::PartialSuccess(matched)),
            Self::Conflict if sent.prev.is_some() => Ok(AppendEntriesResponse::Conflict),
            Self::Conflict => Err(WireError::Implausible(
                "a conflict at the beginning of the log",
            )),
            Self::HigherVote(vote) if is_higher(&vote, &sent.vote) => {
                Ok(AppendEntriesResponse::HigherVote(vote))
            }
            Self::HigherVote(_) => Err(WireError::Implausible(
                "a higher-vote response whose vote is not higher",
            )),
        }
    }
}

/// Returns whether `vote` is higher than `other`.
///
/// With openraft's `single-term-leader` feature, two leader IDs can be incomparable, and comparing
/// their committed votes would panic. This function returns `false` in that case, because no
/// correct node ever sees two such votes.
fn is_higher<I: NodeId>(vote: &Vote<I>, other: &Vote<I>) -> bool {
    let are_comparable = vote.leader_id().partial_cmp(other.leader_id()).is_some();
    if !are_comparable && vote.is_committed() && other.is_committed() {
        return false;
    }
    vote > other
}
