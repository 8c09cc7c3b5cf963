//! Encodes and decodes append frames, which consist of a length-prefixed header and length-prefixed
//! log entries. Also defines the size limits of these frames.

use bytes::{BufMut, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{WireError, check_leader_vote, decode};
use crate::link::Peer;
use crate::raft_common::codec::{Codec, CodecError, RaftCodec};
use crate::raft_common::host_value::LeaderLog;
use crate::raft_common::openraft_version::RaftTypes;
use crate::raft_limits::{APPEND_ENTRIES_MAX, CODEC_INPUT_BYTES_MAX};

/// The size in bytes of a length prefix within a frame.
pub(crate) const LENGTH_BYTES: usize = 4;

/// Bytes reserved in an append frame for the header, which holds a vote and two log IDs.
const HEAD_BYTES_MAX: usize = 1_024;

/// The header that precedes the entries in an append frame.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct AppendHead<C: RaftTypes> {
    pub(crate) vote: C::Vote,
    pub(crate) prev_log_id: Option<C::LogId>,
    pub(crate) leader_commit: Option<C::LogId>,
}

/// The size limits for append frames sent to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameLimits {
    /// The maximum size of a frame body in bytes.
    pub(crate) frame_bytes: usize,
    /// The maximum size in bytes of a request with a single entry, which the link may send in parts.
    pub(crate) request_bytes: usize,
    /// The maximum size of an encoded entry in bytes.
    pub(crate) entry_bytes: usize,
}

impl FrameLimits {
    /// Returns the frame limits of the link to `peer`, or this node's own limits if there is no
    /// link.
    ///
    /// Any entry that fits in a request may be sent, even if it exceeds the size limit for new
    /// proposals. A log can already contain such an entry, and the group cannot commit anything
    /// further until that entry is replicated.
    pub(crate) fn of(peer: &Peer) -> Self {
        let request_bytes = peer.request_bytes_max();
        Self {
            frame_bytes: peer.frame_bytes_max(),
            request_bytes,
            entry_bytes: request_bytes.saturating_sub(HEAD_BYTES_MAX),
        }
    }

    /// Returns the maximum size of an entry in a request whose header takes `head` bytes.
    pub(crate) fn entry_bytes_after(&self, head: usize) -> usize {
        let room = self.request_bytes.saturating_sub(head + LENGTH_BYTES);
        self.entry_bytes.min(room)
    }

    /// Encodes the log entry at `index`, or just the command in that entry, and appends it to `body`.
    /// Returns the encoded size in bytes.
    pub(crate) fn encode_value<T: Serialize + DeserializeOwned>(
        &self,
        log: &LeaderLog,
        index: u64,
        value: &T,
        body: &mut BytesMut,
    ) -> Result<usize, CodecError> {
        log.write(index, value, self.entry_bytes, body)
    }
}

/// An entry that is too large for any request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OversizedEntry {
    /// The entry's log index.
    pub(crate) index: u64,
    /// The entry's encoded size in bytes.
    pub(crate) size: usize,
    /// The maximum size in bytes.
    pub(crate) limit: usize,
}

/// An entry that cannot be sent to a peer, which blocks replication to that peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum UnsendableEntry {
    /// The entry is too large for any request.
    TooLarge(OversizedEntry),
    /// The peer would fail to decode the entry, or decode it incorrectly.
    Undecodable {
        /// The entry's log index.
        index: u64,
        /// The decoder's error message.
        reason: String,
    },
}

impl UnsendableEntry {
    /// Returns the reason why the log entry at `index` cannot be sent, or `None` if it can be sent.
    /// `encoded` is the entry's encoded size or the encoding error, and `limit` is the maximum size
    /// in bytes.
    pub(crate) fn find(
        index: u64,
        encoded: Result<usize, CodecError>,
        limit: usize,
    ) -> Option<Self> {
        match encoded {
            Ok(size) if size <= limit => None,
            Ok(size) | Err(CodecError::TooLong { size, .. }) => {
                Some(Self::TooLarge(OversizedEntry { index, size, limit }))
            }
            Err(error) => Some(Self::Undecodable {
                index,
                reason: error.in_full(),
            }),
        }
    }
}

/// Appends a length-prefixed value.
pub(crate) fn encode_with_length<T: Serialize>(
    value: &T,
    body: &mut BytesMut,
) -> Result<(), CodecError> {
    with_length(body, |body| RaftCodec::encode(value, body))
}

/// Appends the log entry at `index` with a length prefix, and returns its size in bytes. The size
/// can exceed the limit in `limits` if the entry has no smaller encoding, so the caller must check it.
pub(crate) fn encode_entry<E: Serialize + DeserializeOwned>(
    index: u64,
    entry: &E,
    limits: FrameLimits,
    log: &LeaderLog,
    body: &mut BytesMut,
) -> Result<usize, CodecError> {
    with_length(body, |body| limits.encode_value(log, index, entry, body))
}

/// Appends the output of `encode` with a length prefix. Appends nothing if `encode` fails.
pub(crate) fn with_length<T>(
    body: &mut BytesMut,
    encode: impl FnOnce(&mut BytesMut) -> Result<T, CodecError>,
) -> Result<T, CodecError> {
    let start = body.len();
    body.put_u32_le(0);
    let encoded = encode(body).and_then(|encoded| {
        let size = body.len() - start - LENGTH_BYTES;
        let length = u32::try_from(size).map_err(|_| CodecError::TooLong {
            size,
            limit: CODEC_INPUT_BYTES_MAX,
        })?;
        body[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        Ok(encoded)
    });
    if encoded.is_err() {
        body.truncate(start);
    }
    encoded
}

/// Decodes the header of an append frame, and checks that the vote in the header is committed, as a
/// leader's vote must be. Returns the header and the rest of the frame.
pub(crate) fn decode_head<C: RaftTypes>(
    mut body: &[u8],
) -> Result<(AppendHead<C>, &[u8]), WireError> {
    let head: AppendHead<C> = decode(split_part(&mut body)?)?;
    check_leader_vote::<C>(&head.vote)?;
    Ok((head, body))
}

/// Decodes the log entries that follow the header of an append frame. The function `check`
/// validates each entry and returns its log index.
///
/// If the application cannot decode an entry, this returns the entries before it, so that the log
/// advances as far as possible. If the very first entry cannot be decoded, this returns an error.
pub(crate) fn decode_entries<E>(
    mut body: &[u8],
    prev_index: Option<u64>,
    decode: impl Fn(&[u8]) -> Result<E, CodecError>,
    check: impl Fn(&E) -> Result<u64, WireError>,
) -> Result<Vec<E>, WireError> {
    // The index is `None` if it overflows, in which case no entry can follow.
    let mut next_index = match prev_index {
        Some(prev) => prev.checked_add(1),
        None => Some(0),
    };
    // Most frames have fewer entries than this, and so need only one allocation.
    let mut entries = Vec::with_capacity(16);

    while !body.is_empty() {
        if entries.len() == APPEND_ENTRIES_MAX {
            return Err(WireError::Malformed("too many entries in a frame"));
        }
        let entry = match decode(split_part(&mut body)?) {
            Ok(entry) => entry,
            Err(_) if !entries.is_empty() => break,
            Err(source) => {
                let index = next_index.unwrap_or(u64::MAX);
                return Err(WireError::Entry { index, source });
            }
        };

        // openraft asserts that entries are consecutive, and a gap would corrupt its log.
        let index = check(&entry)?;
        if next_index != Some(index) {
            return Err(WireError::Implausible(
                "an append with a gap in its entries",
            ));
        }
        next_index = index.checked_add(1);
        entries.push(entry);
    }
    Ok(entries)
}

/// Splits the next length-prefixed field off the front of `body`.
fn split_part<'a>(body: &mut &'a [u8]) -> Result<&'a [u8], WireError> {
    let (length, rest) = body
        .split_first_chunk::<LENGTH_BYTES>()
        .ok_or(WireError::Malformed("truncated length prefix"))?;
    let length = usize::try_from(u32::from_le_bytes(*length))
        .map_err(|_| WireError::Malformed("length prefix exceeds the address space"))?;
    let (part, rest) = rest
        .split_at_checked(length)
        .ok_or(WireError::Malformed("truncated header or entry"))?;
    *body = rest;
    Ok(part)
}
