//! Encodes and decodes append frames and their responses.
//!
//! A frame is `[u32 header length][header]` followed by `[u32 length][entry]` for each entry, up to
//! the end of the frame. Lengths are little-endian. The header is encoded with the Raft codec, and
//! each entry is encoded separately as an application value.
//!
//! With this layout, each entry is encoded only once, and its size is known before it is assigned
//! to a frame. The codec also never has to process more than one entry at a time.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use openraft::RaftTypeConfig;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, ConflictHint};
use openraft::type_config::alias::{LogIdOf, VoteOf};

use super::check_membership;
use super::entry::{decode_entry, encode_entry};
use crate::raft_common::codec::CodecError;
use crate::raft_common::host_value::{EntryDecoder, LeaderLog, Verified};
use crate::raft_common::offload::{are_large, offload};
use crate::raft_common::wire::entries::LENGTH_BYTES;
use crate::raft_common::wire::{
    AppendHead, FrameLimits, UnsendableEntry, WireError, decode, decode_entries, decode_head,
    encode_tagged, encode_with_length, split_tag,
};
use crate::raft_limits::{APPEND_ENTRIES_MAX, CONFLICT_HINT_IDS_MAX};

/// An encoded append frame and the log range that it covers.
#[derive(Debug)]
pub(crate) struct AppendFrame<C: RaftTypeConfig> {
    /// The encoded frame.
    pub(crate) body: Bytes,
    /// The log ID that precedes the first entry.
    pub(crate) prev: Option<LogIdOf<C>>,
    /// The log ID of the last entry, or `prev` if the frame has no entries.
    pub(crate) last: Option<LogIdOf<C>>,
    /// Whether this is the last frame of its request.
    pub(crate) closes: bool,
}

/// Splits a request into frames, each of which is a valid AppendEntries request by itself. An entry
/// that exceeds the frame limit gets a larger frame of its own, which the link sends in parts.
pub(crate) struct AppendSplitter<C: RaftTypeConfig> {
    /// The header of the next frame.
    head: AppendHead<C>,
    entries: std::vec::IntoIter<C::Entry>,
    /// An encoded entry, with its length prefix, that did not fit in the previous frame.
    carried: Option<(LogIdOf<C>, BytesMut)>,
    limits: FrameLimits,
    log: LeaderLog,
    /// Whether the entries are too large to be encoded on an async worker.
    is_large: bool,
    entries_max: usize,
    done: bool,
    unsendable: Option<UnsendableEntry>,
}

impl<C: RaftTypeConfig> AppendSplitter<C> {
    /// Creates a splitter whose frames stay within `limits`.
    pub(crate) fn new(request: AppendEntriesRequest<C>, limits: FrameLimits) -> Self {
        Self {
            log: LeaderLog::default(),
            is_large: are_large(&request.entries),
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

    /// Makes the splitter skip the encoding check for entries that are already in `verified`, and
    /// add the entries that it checks to `verified`.
    pub(crate) fn sharing(mut self, verified: &Arc<Verified>) -> Self {
        if self.entries.len() > 0 {
            self.log = LeaderLog::new(verified, &self.head.vote);
        }
        self
    }

    /// Returns whether the next frame should be encoded with [`Self::next_large_frame`].
    pub(crate) const fn is_large(&self) -> bool {
        self.is_large && !self.done
    }

    /// Returns this splitter and the result of [`Self::next_frame`], which runs on the blocking pool.
    pub(crate) async fn next_large_frame(
        mut self,
    ) -> (Self, Result<Option<AppendFrame<C>>, CodecError>) {
        offload(move || {
            let log = self.log.clone();
            let frame = log.exclusively(|| self.next_frame());
            (self, frame)
        })
        .await
    }

    /// Returns the entry that could not be sent, if there was one. Call this after `next_frame` has
    /// returned the last frame.
    pub(crate) fn unsendable(&self) -> Option<&UnsendableEntry> {
        self.unsendable.as_ref()
    }

    /// Limits subsequent frames to `entries_max` entries each. A limit of 0 is treated as 1.
    pub(crate) fn set_entries_max(&mut self, entries_max: usize) {
        self.entries_max = entries_max.max(1);
    }

    /// Returns the next frame, or `None` after the last one.
    ///
    /// A request without entries produces one frame. If an entry is above the limit, or the
    /// peer would decode it as a different value, the frames stop before that entry and
    /// [`Self::unsendable`] returns it.
    pub(crate) fn next_frame(&mut self) -> Result<Option<AppendFrame<C>>, CodecError> {
        if self.done {
            return Ok(None);
        }

        let mut body = BytesMut::with_capacity(256);
        encode_with_length(&self.head, &mut body)?;
        let limit = self.limits.entry_bytes_after(body.len());
        let prev = self.head.prev_log_id.clone();
        let mut count = 0;

        loop {
            let start = body.len();
            let (log_id, encoded) = if let Some((log_id, bytes)) = self.carried.take() {
                body.unsplit(bytes);
                (log_id, Ok(body.len() - start - LENGTH_BYTES))
            } else if let Some(entry) = self.entries.next() {
                let encoded = encode_entry::<C>(&entry, self.limits, &self.log, &mut body);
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

            // The first entry stays in the frame even if it exceeds the frame limit.
            let is_full = body.len() > self.limits.frame_bytes;
            let needs_next_frame = is_full && count > 0;
            if needs_next_frame || count == self.entries_max {
                debug_assert!(count > 0, "an entry is carried over from an empty frame");
                self.carried = Some((log_id, body.split_off(start)));
                break;
            }

            self.head.prev_log_id = Some(log_id);
            count += 1;
            if is_full {
                self.done = self.entries.len() == 0;
                break;
            }
        }

        Ok(Some(AppendFrame {
            body: body.freeze(),
            prev,
            last: self.head.prev_log_id.clone(),
            closes: self.done,
        }))
    }
}

/// Returns the log ID at which `request` ends. This is the ID of its last entry, or its
/// `prev_log_id` if it has no entries.
pub(crate) fn end_of<C: RaftTypeConfig>(request: &AppendEntriesRequest<C>) -> Option<LogIdOf<C>> {
    match request.entries.last() {
        Some(entry) => Some(entry.log_id()),
        None => request.prev_log_id.clone(),
    }
}

/// Decodes the request in a frame and checks that a correct leader could have sent it.
pub(crate) fn decode_append<C: RaftTypeConfig>(
    body: &[u8],
    decoder: EntryDecoder,
) -> Result<AppendEntriesRequest<C>, WireError> {
    let (head, entries) = decode_head::<C>(body)?;
    let prev_index = head.prev_log_id.as_ref().map(|prev| prev.index());
    let entries = decode_entries(
        entries,
        prev_index,
        |bytes| decode_entry::<C>(decoder, bytes),
        |entry: &C::Entry| {
            if let Some(membership) = entry.get_membership() {
                check_membership::<C>(&membership)?;
            }
            Ok(entry.index())
        },
    )?;
    Ok(AppendEntriesRequest {
        vote: head.vote,
        prev_log_id: head.prev_log_id,
        entries,
        leader_commit: head.leader_commit,
    })
}

/// The response to one append frame.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum AppendReply<C: RaftTypeConfig> {
    /// The follower's log matches the leader's log up to this log ID, and has been flushed that
    /// far. If the ID is lower than the last log ID in the frame, the follower accepted only part
    /// of the frame, and the append stream ends.
    Matched(Option<LogIdOf<C>>),
    /// Like `Matched`, but also lets the leader delay its commit updates by up to this many
    /// milliseconds.
    MatchedWithDelay(Option<LogIdOf<C>>, u8),
    /// The follower's log does not contain this log ID, which is the `prev_log_id` of the frame.
    /// The append stream ends after this response.
    Conflict(LogIdOf<C>),
    /// Like `Conflict`, but also lists some of the log IDs that the follower has, in ascending
    /// order.
    HintedConflict(LogIdOf<C>, Vec<LogIdOf<C>>),
    /// The follower has seen this higher vote. The append stream ends after this response.
    HigherVote(VoteOf<C>),
}

impl<C: RaftTypeConfig> AppendReply<C> {
    const MATCHED: u8 = 1;
    const CONFLICT: u8 = 2;
    const HIGHER_VOTE: u8 = 3;
    const HINTED_CONFLICT: u8 = 4;
    const MATCHED_WITH_DELAY: u8 = 5;

    /// Converts openraft's result for an append into the response that is sent to the leader.
    pub(crate) fn new(outcome: AppendResult<C>) -> Self {
        match outcome {
            Ok(log_id) => Self::Matched(log_id),
            Err(AppendError::Conflict { log_id, hint }) => match hint {
                Some(hint) if is_valid_hint::<C>(&hint.log_ids) => {
                    Self::HintedConflict(log_id, hint.log_ids)
                }
                _ => Self::Conflict(log_id),
            },
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }

    /// Adds to a successful response that the leader may delay commit updates by `delay`.
    pub(crate) fn allowing(self, delay: Duration) -> Self {
        let millis = u8::try_from(delay.as_millis()).unwrap_or(u8::MAX);
        match self {
            Self::Matched(log_id) if millis > 0 => Self::MatchedWithDelay(log_id, millis),
            other => other,
        }
    }

    /// Returns how long the follower allows commit updates to be delayed.
    pub(crate) fn commit_delay(&self) -> Duration {
        match self {
            Self::MatchedWithDelay(_, millis) => Duration::from_millis((*millis).into()),
            _ => Duration::ZERO,
        }
    }

    /// Encodes this response.
    pub(crate) fn encode(&self) -> Result<Bytes, CodecError> {
        match self {
            Self::Matched(log_id) => encode_tagged(Self::MATCHED, log_id),
            Self::MatchedWithDelay(log_id, millis) => {
                encode_tagged(Self::MATCHED_WITH_DELAY, &(log_id, millis))
            }
            Self::Conflict(log_id) => encode_tagged(Self::CONFLICT, log_id),
            Self::HintedConflict(log_id, hint) => {
                encode_tagged(Self::HINTED_CONFLICT, &(log_id, hint))
            }
            Self::HigherVote(vote) => encode_tagged(Self::HIGHER_VOTE, vote),
        }
    }

    /// Decodes a response.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        match split_tag(bytes)? {
            (Self::MATCHED, rest) => Ok(Self::Matched(decode(rest)?)),
            (Self::MATCHED_WITH_DELAY, rest) => {
                let (log_id, millis) = decode(rest)?;
                Ok(Self::MatchedWithDelay(log_id, millis))
            }
            (Self::CONFLICT, rest) => Ok(Self::Conflict(decode(rest)?)),
            (Self::HINTED_CONFLICT, rest) => {
                let (log_id, hint) = decode(rest)?;
                Ok(Self::HintedConflict(log_id, hint))
            }
            (Self::HIGHER_VOTE, rest) => Ok(Self::HigherVote(decode(rest)?)),
            _ => Err(WireError::Malformed("unknown append response tag")),
        }
    }

    /// Validates this response and converts it to the type that openraft expects. `prev` is the log
    /// ID before the first entry of the frame that was sent, and `last` is the log ID at which that
    /// frame ends.
    ///
    /// The validation has to happen here, because openraft trusts what a follower reports about its
    /// log.
    pub(crate) fn judge(
        self,
        prev: Option<&LogIdOf<C>>,
        last: Option<&LogIdOf<C>>,
    ) -> Result<AppendResult<C>, WireError> {
        let (conflict_at, hint) = match self {
            Self::Matched(log_id) | Self::MatchedWithDelay(log_id, _) => {
                let sent_range = prev..=last;
                if !sent_range.contains(&log_id.as_ref()) {
                    return Err(WireError::Implausible(
                        "an acknowledgement of unsent entries",
                    ));
                }
                return Ok(Ok(log_id));
            }
            Self::HigherVote(vote) => return Ok(Err(AppendError::HigherVote(vote))),
            Self::Conflict(log_id) => (log_id, None),
            Self::HintedConflict(log_id, hint) => (log_id, Some(hint)),
        };

        if let Some(hint) = &hint
            && !is_valid_hint::<C>(hint)
        {
            return Err(WireError::Implausible(
                "the conflict hint is too long or out of order",
            ));
        }
        if Some(&conflict_at) != prev {
            return Err(WireError::Implausible(
                "a conflict at a log ID that was not sent",
            ));
        }
        Ok(Err(AppendError::Conflict {
            log_id: conflict_at,
            hint: hint.map(ConflictHint::new),
        }))
    }
}

/// Returns whether a conflict hint is safe to pass to openraft. The hint must not be too long, and
/// its indexes must be in ascending order. No index may be `u64::MAX`, because that would make
/// openraft panic.
fn is_valid_hint<C: RaftTypeConfig>(hint: &[LogIdOf<C>]) -> bool {
    hint.len() <= CONFLICT_HINT_IDS_MAX
        && hint.is_sorted_by(|a, b| a.index() < b.index())
        && hint.last().is_none_or(|last| last.index() < u64::MAX)
}
