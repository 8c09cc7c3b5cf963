//! Encodes and decodes one group's heartbeat and its response.
//!
//! A heartbeat has two encodings. Once a leader's log has an entry from the leader's own term, its
//! heartbeats use the short form, which takes only a few bytes. The short form omits the leader ID
//! from the vote and the log IDs, because the receiver can derive it from the sender. All other
//! heartbeats use the full form.

use bytes::{BufMut, Bytes, BytesMut};
use openraft::RaftTypeConfig;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::type_config::alias::{CommittedLeaderIdOf, LeaderIdOf, LogIdOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote};

use super::varint;
use crate::raft_common::codec::{Codec, CodecError, RaftCodec};
use crate::raft_common::wire::{
    AppendHead, WireError, check_leader_vote, decode, encode_tagged, split_tag,
};

/// The first byte of a heartbeat in the full encoding, which includes every field.
const FULL: u8 = 0;
/// The first byte of a heartbeat in the short encoding. This encoding contains only the term of the
/// vote and the indexes of the log IDs. The receiver fills in the sender as the leader of that
/// term.
const SHORT: u8 = 1;

/// In the short heartbeat encoding, a log ID that is `None` is written as this value.
const NO_LOG_ID: u64 = 0;
/// In the short heartbeat encoding, `prev_log_id` is written as its index plus this offset.
const PREV_SOME: u64 = 1;
/// In the short heartbeat encoding, `leader_commit` is written as this value if it equals
/// `prev_log_id`.
const COMMIT_IS_PREV: u64 = 1;
/// In the short heartbeat encoding, a `leader_commit` that differs from `prev_log_id` is written as
/// its index plus this offset.
const COMMIT_SOME: u64 = 2;

/// Encodes `request` as a heartbeat and appends it to `into`. The request must have no entries.
///
/// `own` is the Raft ID of this node. Pass `None` if the receiver cannot derive that ID from this
/// node's certificate. The heartbeat then always uses the full encoding, which includes the ID.
pub(crate) fn encode_heartbeat<C: RaftTypeConfig>(
    request: AppendEntriesRequest<C>,
    own: Option<&C::NodeId>,
    into: &mut BytesMut,
) -> Result<(), CodecError> {
    if let Some(own) = own
        && let Some(short) = short_form(&request, own)
    {
        into.put_u8(SHORT);
        varint::put(into, short.prev);
        varint::put(into, short.commit);
        return RaftCodec::encode(&request.vote.leader_id().term(), into);
    }

    into.put_u8(FULL);
    let head = AppendHead::<C> {
        vote: request.vote,
        prev_log_id: request.prev_log_id,
        leader_commit: request.leader_commit,
    };
    RaftCodec::encode(&head, into)
}

/// The integers that represent `prev_log_id` and `leader_commit` in the short heartbeat encoding.
struct ShortForm {
    prev: u64,
    commit: u64,
}

/// Returns the short form of the log IDs in `request`, or `None` if the heartbeat needs the full
/// encoding.
fn short_form<C: RaftTypeConfig>(
    request: &AppendEntriesRequest<C>,
    own: &C::NodeId,
) -> Option<ShortForm> {
    let (vote, leader) = vote_of::<C>(request.vote.leader_id().term(), own.clone());
    if request.vote != vote {
        return None;
    }

    let index_plus = |log_id: &LogIdOf<C>, offset: u64| {
        if *log_id.committed_leader_id() != leader {
            return None;
        }
        log_id.index().checked_add(offset)
    };
    let prev = match &request.prev_log_id {
        Some(log_id) => index_plus(log_id, PREV_SOME)?,
        None => NO_LOG_ID,
    };
    let commit = match &request.leader_commit {
        Some(_) if request.leader_commit == request.prev_log_id => COMMIT_IS_PREV,
        Some(log_id) => index_plus(log_id, COMMIT_SOME)?,
        None => NO_LOG_ID,
    };
    Some(ShortForm { prev, commit })
}

/// Returns the committed vote of `node` as the leader of `term`, and the leader ID that appears in
/// the log IDs of that leader.
fn vote_of<C: RaftTypeConfig>(
    term: C::Term,
    node: C::NodeId,
) -> (VoteOf<C>, CommittedLeaderIdOf<C>) {
    let leader = LeaderIdOf::<C>::new(term, node);
    let committed_leader = leader.to_committed();
    let is_committed = true;
    let vote = VoteOf::<C>::from_leader_id(leader, is_committed);
    (vote, committed_leader)
}

/// Decodes a heartbeat from node `from` and checks that a correct leader could have sent it.
pub(crate) fn decode_heartbeat<C: RaftTypeConfig>(
    bytes: &[u8],
    from: Option<C::NodeId>,
) -> Result<AppendEntriesRequest<C>, WireError> {
    let head = match split_tag(bytes)? {
        (FULL, rest) => {
            let head: AppendHead<C> = decode(rest)?;
            check_leader_vote::<C>(&head.vote)?;
            head
        }
        (SHORT, rest) => decode_short(rest, from)?,
        _ => return Err(WireError::Malformed("unknown heartbeat tag")),
    };
    Ok(AppendEntriesRequest {
        vote: head.vote,
        prev_log_id: head.prev_log_id,
        entries: Vec::new(),
        leader_commit: head.leader_commit,
    })
}

/// Decodes the `bytes` after the tag of a heartbeat in the short encoding.
fn decode_short<C: RaftTypeConfig>(
    mut bytes: &[u8],
    from: Option<C::NodeId>,
) -> Result<AppendHead<C>, WireError> {
    let prev = varint::take(&mut bytes)?;
    let commit = varint::take(&mut bytes)?;
    let from = from.ok_or(WireError::Implausible("the sender has no known Raft ID"))?;
    let term = decode(bytes)?;
    let (vote, leader) = vote_of::<C>(term, from);

    let log_id_at = |index| LogIdOf::<C>::new(leader.clone(), index);
    // The subtraction fails only for `NO_LOG_ID`.
    let prev_log_id = prev.checked_sub(PREV_SOME).map(log_id_at);
    let leader_commit = match commit {
        NO_LOG_ID => None,
        COMMIT_IS_PREV if prev_log_id.is_none() => {
            return Err(WireError::Malformed("commit refers to a missing log ID"));
        }
        COMMIT_IS_PREV => prev_log_id.clone(),
        _ => Some(log_id_at(commit - COMMIT_SOME)),
    };
    Ok(AppendHead {
        vote,
        prev_log_id,
        leader_commit,
    })
}

/// The response to a heartbeat.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum HeartbeatReply<C: RaftTypeConfig> {
    /// The follower's log contains the heartbeat's `prev_log_id`.
    Matched,
    /// The follower's log does not contain the heartbeat's `prev_log_id`.
    Conflict,
    /// The follower has seen a higher vote.
    HigherVote(VoteOf<C>),
}

impl<C: RaftTypeConfig> HeartbeatReply<C> {
    const CONFLICT: u8 = 2;
    const HIGHER_VOTE: u8 = 3;

    /// Encodes this response. `Matched` and `Conflict` do not allocate.
    pub(crate) fn encode(&self) -> Result<Bytes, CodecError> {
        match self {
            Self::Matched => Ok(Bytes::from_static(&[HEARTBEAT_MATCHED])),
            Self::Conflict => Ok(Bytes::from_static(&[Self::CONFLICT])),
            Self::HigherVote(vote) => encode_tagged(Self::HIGHER_VOTE, vote),
        }
    }

    /// Decodes a response.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        match split_tag(bytes)? {
            (HEARTBEAT_MATCHED, []) => Ok(Self::Matched),
            (Self::CONFLICT, []) => Ok(Self::Conflict),
            (Self::HIGHER_VOTE, rest) => Ok(Self::HigherVote(decode(rest)?)),
            _ => Err(WireError::Malformed("invalid heartbeat response")),
        }
    }

    /// Validates this response and converts it to the type that openraft expects. `prev` is the
    /// `prev_log_id` of the heartbeat that was sent.
    pub(crate) fn judge(self, prev: Option<LogIdOf<C>>) -> Result<AppendResult<C>, WireError> {
        match (self, prev) {
            (Self::Matched, prev) => Ok(Ok(prev)),
            (Self::Conflict, Some(prev)) => Ok(Err(AppendError::Conflict {
                log_id: prev,
                hint: None,
            })),
            (Self::Conflict, None) => Err(WireError::Implausible(
                "a conflict at the beginning of the log",
            )),
            (Self::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote))),
        }
    }
}

/// The single byte that encodes `HeartbeatReply::Matched`, the most common response. In a frame of
/// batched responses, it is shortened further to two bits.
pub(crate) const HEARTBEAT_MATCHED: u8 = 1;
