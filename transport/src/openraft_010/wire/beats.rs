//! Encodes and decodes the frames that batch the heartbeats of all groups, and the frames that
//! batch the responses.
//!
//! A heartbeat frame contains its frame number, followed by the group ID, length and bytes of each
//! heartbeat. A heartbeat is identified by its position in the frame. This module does not
//! interpret the bytes of a heartbeat.
//!
//! A response frame lists the responses in the order of their heartbeats, and may skip heartbeats.
//! Each response starts with a varint that holds the kind of response and the number of heartbeats
//! skipped since the previous response. The payload for that kind of response follows.

use bytes::{Bytes, BytesMut};

use super::heartbeat::HEARTBEAT_MATCHED;
use super::varint;
use crate::raft_common::wire::WireError;
use crate::raft_limits::HEARTBEATS_PER_FRAME_MAX;
use crate::{GroupId, Refusal};

/// Maximum size in bytes of the group ID and length that precede a heartbeat.
pub(crate) const HEARTBEAT_HEAD_BYTES_MAX: usize = 2 * varint::VARINT_BYTES_MAX;

/// Starts a heartbeat frame by writing the frame's sequence number.
pub(crate) fn begin(into: &mut BytesMut, number: u64) {
    varint::put(into, number);
}

/// Returns how many bytes a heartbeat of `group` occupies in a frame, including its group ID and
/// length prefix. `body` is the length of the encoded heartbeat.
pub(crate) const fn heartbeat_bytes(group: GroupId, body: usize) -> usize {
    varint::length(group.get()) + varint::length(body as u64) + body
}

/// Appends a heartbeat to a frame.
pub(crate) fn put_heartbeat(into: &mut BytesMut, group: GroupId, body: &[u8]) {
    varint::put(into, group.get());
    varint::put(into, body.len() as u64);
    into.extend_from_slice(body);
}

/// Reads the sequence number at the start of `frame`, and returns it with the remaining bytes. Both
/// heartbeat frames and frames of delayed responses start with such a number.
pub(crate) fn number(mut frame: &[u8]) -> Result<(u64, &[u8]), WireError> {
    let number = varint::take(&mut frame)?;
    Ok((number, frame))
}

/// Parses the heartbeats in a frame, and returns the group ID and bytes of each. `frame` must start
/// after the frame number. If any part of the frame is malformed, no heartbeats are returned.
pub(crate) fn heartbeats(frame: &[u8]) -> Result<Vec<(GroupId, &[u8])>, WireError> {
    let mut rest = frame;
    let mut heartbeats = Vec::new();
    while !rest.is_empty() {
        if heartbeats.len() == HEARTBEATS_PER_FRAME_MAX {
            return Err(WireError::Malformed("too many heartbeats in a frame"));
        }
        let group = GroupId::new(varint::take(&mut rest)?);
        let body = varint::take_part(&mut rest)?;
        heartbeats.push((group, body));
    }
    Ok(heartbeats)
}

/// The response to one heartbeat in a frame.
pub(crate) type BeatAnswer = Result<Bytes, Refusal>;

/// The number of low bits that hold the kind of a response in its first varint.
const KIND_BITS: u32 = 2;
const KIND_MASK: u64 = (1 << KIND_BITS) - 1;
/// Marks the most common response, which says that the follower's log matches. This kind of
/// response has no payload.
const KIND_MATCHED: u64 = 0;
/// Marks a response other than "matched". The length and the bytes of the response follow.
const KIND_REPLY: u64 = 1;
/// Marks a heartbeat that was refused. The refusal code and the length-prefixed text follow.
const KIND_REFUSAL: u64 = 2;

/// Builds a frame of heartbeat responses. Responses must be added in the order in which their
/// heartbeats appeared in the request frame.
#[derive(Debug)]
pub(crate) struct AnswerFrame {
    body: BytesMut,
    limit: usize,
    next_index: u64,
}

impl AnswerFrame {
    /// Creates an empty response frame that may grow to `limit` bytes.
    ///
    /// Pass `None` as `number` for the direct reply to a heartbeat frame. For responses that are
    /// sent later, pass the number of the heartbeat frame that they belong to.
    pub(crate) fn new(number: Option<u64>, limit: usize) -> Self {
        let mut body = BytesMut::with_capacity(256);
        if let Some(number) = number {
            varint::put(&mut body, number);
        }
        Self {
            body,
            limit,
            next_index: 0,
        }
    }

    /// Appends the response to the heartbeat at `index` in the request frame. The index must
    /// be higher than in all earlier calls. Returns `false` if the response does not fit in this
    /// frame.
    pub(crate) fn put(&mut self, index: u32, response: &BeatAnswer) -> bool {
        debug_assert!(
            u64::from(index) >= self.next_index,
            "responses must be added in the order of their heartbeats"
        );
        let start = self.body.len();
        let skipped = u64::from(index).saturating_sub(self.next_index);
        let head = skipped << KIND_BITS;
        match response {
            Ok(reply) if **reply == [HEARTBEAT_MATCHED] => {
                varint::put(&mut self.body, head | KIND_MATCHED);
            }
            Ok(reply) => {
                varint::put(&mut self.body, head | KIND_REPLY);
                self.put_part(reply);
            }
            Err(refusal) => {
                varint::put(&mut self.body, head | KIND_REFUSAL);
                varint::put(&mut self.body, u64::from(refusal.code.to_wire()));
                self.put_part(refusal.text.as_bytes());
            }
        }

        if self.body.len() > self.limit {
            self.body.truncate(start);
            return false;
        }
        self.next_index = u64::from(index) + 1;
        true
    }

    /// Returns whether the frame contains no responses.
    pub(crate) const fn is_empty(&self) -> bool {
        self.next_index == 0
    }

    fn put_part(&mut self, part: &[u8]) {
        varint::put(&mut self.body, part.len() as u64);
        self.body.extend_from_slice(part);
    }

    /// Returns the encoded frame.
    pub(crate) fn finish(self) -> Bytes {
        self.body.freeze()
    }
}

/// Reads the next response from a response frame. Returns the index of the heartbeat that the
/// response belongs to, and the response itself.
///
/// `frame` is the entire frame, and `rest` is its unread part. `next_index` tracks the index
/// between calls and must be 0 for the first call.
pub(crate) fn take_answer(
    frame: &Bytes,
    rest: &mut &[u8],
    next_index: &mut u64,
) -> Result<(usize, BeatAnswer), WireError> {
    let head = varint::take(rest)?;
    let skipped = head >> KIND_BITS;
    let index = next_index
        .checked_add(skipped)
        .filter(|index| *index < HEARTBEATS_PER_FRAME_MAX as u64)
        .ok_or(WireError::Malformed("a response to an unknown heartbeat"))?;

    let response = match head & KIND_MASK {
        KIND_MATCHED => Ok(Bytes::from_static(&[HEARTBEAT_MATCHED])),
        KIND_REPLY => Ok(frame.slice_ref(varint::take_part(rest)?)),
        KIND_REFUSAL => {
            let code = varint::take_as(rest)?;
            Err(Refusal::from_wire(code, varint::take_part(rest)?))
        }
        _ => return Err(WireError::Malformed("unknown kind of heartbeat response")),
    };

    *next_index = index + 1;
    let index = usize::try_from(index).unwrap_or(usize::MAX);
    Ok((index, response))
}
