//! Append frames and the answers to them.
//!
//! A frame is `[u32 length of the head][head]` and then, up to its end, `[u32 length][entry]` for
//! every entry; lengths are little-endian, the head is one value of the codec, an entry one of the host's. So an
//! entry is encoded once, its size is known before it is decided in which frame it travels, and the
//! codec never sees a length that covers more than one entry.

use bytes::{Bytes, BytesMut};
use openraft::RaftTypeConfig;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use openraft::type_config::alias::{LogIdOf, VoteOf};

use super::super::limits::APPEND_ENTRIES_MAX;
use super::check_membership;
use super::entry::{decode_entry, encode_entry};
use crate::raft_common::codec::CodecError;
use crate::raft_common::host_value::ValueForm;
use crate::raft_common::wire::entries::LENGTH_BYTES;
use crate::raft_common::wire::{
    AppendHead, FrameLimits, UnsendableEntry, WireError, decode, decode_entries, decode_head,
    encode_tagged, encode_with_length, split_tag,
};

/// One append frame, and what it says about the log.
#[derive(Debug)]
pub(crate) struct AppendFrame<C: RaftTypeConfig> {
    /// The bytes.
    pub(crate) body: Bytes,
    /// The log id before its first entry.
    pub(crate) prev: Option<LogIdOf<C>>,
    /// The log id of its last entry, or `prev` if it has none.
    pub(crate) last: Option<LogIdOf<C>>,
    /// Whether it is the last frame of its request.
    pub(crate) closes: bool,
}

/// Turns one request into frames, one at a time, each a valid AppendEntries of its own.
pub(crate) struct AppendSplitter<C: RaftTypeConfig> {
    /// That of the next frame.
    head: AppendHead<C>,
    entries: std::vec::IntoIter<C::Entry>,
    /// An entry with its length that did not fit into the frame before.
    carried: Option<(LogIdOf<C>, BytesMut)>,
    limits: FrameLimits,
    entries_max: usize,
    done: bool,
    unsendable: Option<UnsendableEntry>,
}

impl<C: RaftTypeConfig> AppendSplitter<C> {
    /// Frames of `request` within `limits`.
    pub(crate) fn new(request: AppendEntriesRequest<C>, limits: FrameLimits) -> Self {
        Self {
            head: AppendHead {
                vote: request.vote,
                prev_log_id: request.prev_log_id,
                leader_commit: request.leader_commit,
            },
            entries: request.entries.into_iter(),
            carried: None,
            limits,
            entries_max: APPEND_ENTRIES_MAX,
            done: false,
            unsendable: None,
        }
    }

    /// The entry at which the frames had to end, if there is one. Ask after the last frame.
    pub(crate) fn unsendable(&self) -> Option<&UnsendableEntry> {
        self.unsendable.as_ref()
    }

    /// The frames from here on have so many entries at most, and at least one where there are any.
    pub(crate) fn at_most(&mut self, entries_max: usize) -> &mut Self {
        self.entries_max = entries_max.max(1);
        self
    }

    /// The next frame; `None` after the last one.
    ///
    /// A request without entries is one frame. If an entry is too large for any frame, or the peer would
    /// read another one, the frames end before it, and [`Self::unsendable`] says so.
    pub(crate) fn next_frame(&mut self) -> Result<Option<AppendFrame<C>>, CodecError> {
        if self.done {
            return Ok(None);
        }
        let mut body = BytesMut::with_capacity(256);
        encode_with_length(&self.head, &mut body)?;
        let limit = self.limits.entry_bytes_behind(body.len());
        let (prev, mut count) = (self.head.prev_log_id.clone(), 0);
        loop {
            let start = body.len();
            let (log_id, encoded) = if let Some((log_id, bytes)) = self.carried.take() {
                body.unsplit(bytes);
                (log_id, Ok(body.len() - start - LENGTH_BYTES))
            } else if let Some(entry) = self.entries.next() {
                let encoded = encode_entry::<C>(&entry, self.limits, &mut body);
                (entry.log_id(), encoded)
            } else {
                self.done = true;
                break;
            };
            if let Some(entry) = UnsendableEntry::find(log_id.index(), encoded, limit) {
                self.unsendable = Some(entry);
                body.truncate(start);
                self.done = true;
                if count == 0 {
                    return Ok(None);
                }
                break;
            }
            if body.len() > self.limits.frame_bytes || count == self.entries_max {
                self.carried = Some((log_id, body.split_off(start)));
                break;
            }
            self.head.prev_log_id = Some(log_id);
            count += 1;
        }
        Ok(Some(AppendFrame {
            body: body.freeze(),
            prev,
            last: self.head.prev_log_id.clone(),
            closes: self.done,
        }))
    }
}

/// Up to where a log matches that has taken `request`.
pub(crate) fn end_of<C: RaftTypeConfig>(request: &AppendEntriesRequest<C>) -> Option<LogIdOf<C>> {
    let last = request.entries.last().map(RaftEntry::log_id);
    last.or_else(|| request.prev_log_id.clone())
}

/// The request in one frame, if a leader may send it.
pub(crate) fn decode_append<C: RaftTypeConfig>(
    body: &[u8],
    form: ValueForm,
) -> Result<AppendEntriesRequest<C>, WireError> {
    let (head, entries) = decode_head::<C>(body)?;
    let prev_index = head.prev_log_id.as_ref().map(|prev| prev.index());
    let read = |entry: &[u8]| decode_entry::<C>(form, entry);
    let entries = decode_entries(entries, prev_index, read, |entry: &C::Entry| {
        if let Some(membership) = entry.get_membership() {
            check_membership::<C>(&membership)?;
        }
        Ok(entry.index())
    })?;
    Ok(AppendEntriesRequest {
        vote: head.vote,
        prev_log_id: head.prev_log_id,
        entries,
        leader_commit: head.leader_commit,
    })
}

/// The answer to one append frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AppendReply<C: RaftTypeConfig> {
    /// The log matches up to here and is flushed. Less than the frame's last id: only a part of the
    /// frame was taken, and the session ends.
    Matched(Option<LogIdOf<C>>),
    /// The log id before the frame is not in the log. The session ends.
    Conflict(LogIdOf<C>),
    /// A higher vote is known. The session ends.
    HigherVote(VoteOf<C>),
}

impl<C: RaftTypeConfig> AppendReply<C> {
    const MATCHED: u8 = 1;
    const CONFLICT: u8 = 2;
    const HIGHER_VOTE: u8 = 3;

    /// The bytes of this reply.
    pub(crate) fn encode(&self) -> Result<Bytes, CodecError> {
        match self {
            Self::Matched(log_id) => encode_tagged(Self::MATCHED, log_id),
            Self::Conflict(log_id) => encode_tagged(Self::CONFLICT, log_id),
            Self::HigherVote(vote) => encode_tagged(Self::HIGHER_VOTE, vote),
        }
    }

    /// The reply in `bytes`.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        match split_tag(bytes)? {
            (Self::MATCHED, rest) => Ok(Self::Matched(decode(rest)?)),
            (Self::CONFLICT, rest) => Ok(Self::Conflict(decode(rest)?)),
            (Self::HIGHER_VOTE, rest) => Ok(Self::HigherVote(decode(rest)?)),
            _ => Err(WireError::Malformed("unknown tag of an append reply")),
        }
    }

    /// What it says to openraft, if it can be an answer to a frame from `prev` to `last`.
    ///
    /// openraft believes what it is told about a follower's log, so that is checked here.
    pub(crate) fn judge(
        self,
        prev: Option<&LogIdOf<C>>,
        last: Option<&LogIdOf<C>>,
    ) -> Result<StreamAppendResult<C>, WireError> {
        match self {
            Self::Matched(log_id) if (prev..=last).contains(&log_id.as_ref()) => Ok(Ok(log_id)),
            Self::Matched(_) => Err(WireError::Implausible("it acknowledges what was not sent")),
            Self::Conflict(log_id) if Some(&log_id) == prev => {
                Ok(Err(StreamAppendError::Conflict(log_id)))
            }
            Self::Conflict(_) => Err(WireError::Implausible(
                "it conflicts with what was not sent",
            )),
            Self::HigherVote(vote) => Ok(Err(StreamAppendError::HigherVote(vote))),
        }
    }
}

impl<C: RaftTypeConfig> From<StreamAppendResult<C>> for AppendReply<C> {
    fn from(result: StreamAppendResult<C>) -> Self {
        match result {
            Ok(log_id) => Self::Matched(log_id),
            Err(StreamAppendError::Conflict(log_id)) => Self::Conflict(log_id),
            Err(StreamAppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}
