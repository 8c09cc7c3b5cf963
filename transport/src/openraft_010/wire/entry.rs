//! Encodes and decodes a single log entry.
//!
//! If the application uses openraft's default entry type, the log ID and the command are encoded
//! separately, and the log ID is encoded without field names. Processing the field names of a log
//! ID would take longer than processing a small command.

use std::any::Any;

use bytes::{BufMut as _, BytesMut};
use openraft::entry::RaftEntry as _;
use openraft::type_config::alias::{CommittedLeaderIdOf, EntryPayloadOf, LogIdOf};
use openraft::{Entry, EntryPayload, RaftTypeConfig};

use crate::raft_common::codec::{Codec as _, CodecError, RaftCodec};
use crate::raft_common::host_value::{EntryDecoder, LeaderLog};
use crate::raft_common::wire::entries::with_length;
use crate::raft_common::wire::{self, FrameLimits};

/// The tag byte that starts a log entry whose log ID and command are encoded as two separate
/// values. Any other entry is encoded as a single application value, and starts with the tag of
/// that value's encoding (protocol rule R19).
const COMMAND: u8 = 2;

/// Appends a length-prefixed log entry and returns its size in bytes. The size can exceed the limit
/// in `limits` if the entry has no smaller encoding, so the caller must check it.
pub(super) fn encode_entry<C: RaftTypeConfig>(
    entry: &C::Entry,
    limits: FrameLimits,
    log: &LeaderLog,
    body: &mut BytesMut,
) -> Result<usize, CodecError> {
    let index = entry.index();
    let Some((log_id, command)) = parts::<C>(entry) else {
        return wire::encode_entry(index, entry, limits, log, body);
    };

    with_length(body, |body| {
        let start = body.len();
        // The second byte is a placeholder for the length of the log ID.
        body.put_slice(&[COMMAND, 0]);
        let log_id_start = body.len();
        RaftCodec::encode(log_id, body)?;
        match u8::try_from(body.len() - log_id_start) {
            Ok(length) => {
                body[log_id_start - 1] = length;
                limits.encode_value(log, index, command, body)?;
            }
            // The application uses a custom leader ID that is too long for the one-byte length.
            Err(_) => {
                body.truncate(start);
                limits.encode_value(log, index, entry, body)?;
            }
        }
        Ok(body.len() - start)
    })
}

/// Decodes an entry that occupies all of `bytes`.
pub(super) fn decode_entry<C: RaftTypeConfig>(
    decoder: EntryDecoder,
    bytes: &[u8],
) -> Result<C::Entry, CodecError> {
    let [COMMAND, length, rest @ ..] = bytes else {
        return decoder.decode(bytes);
    };

    let (log_id, command) = rest
        .split_at_checked(usize::from(*length))
        .ok_or_else(|| CodecError::Decode("the entry's log ID is truncated".into()))?;
    let log_id = RaftCodec::decode(log_id)?;
    Ok(C::Entry::new_normal(log_id, decoder.decode(command)?))
}

/// Returns the log ID and the command of `entry`. Returns `None` if the entry contains no command,
/// or if the application uses a custom entry type.
fn parts<C: RaftTypeConfig>(entry: &C::Entry) -> Option<(&LogIdOf<C>, &C::D)> {
    let entry: &dyn Any = entry;
    let entry = entry.downcast_ref::<Entry<CommittedLeaderIdOf<C>, EntryPayloadOf<C>>>()?;
    match &entry.payload {
        EntryPayload::Normal(command) => Some((&entry.log_id, command)),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Buf as _;
    use openraft::type_config::alias::EntryOf;
    use openraft::{EntryPayload, Membership};

    use super::*;
    use crate::openraft_010::testing::{TestConfig, entry, log_id};
    use crate::openraft_010::wire::golden::hex;

    const LIMITS: FrameLimits = FrameLimits {
        frame_bytes: 1 << 10,
        request_bytes: 1 << 10,
        entry_bytes: 1 << 10,
    };

    fn encoded(entry: &EntryOf<TestConfig>) -> BytesMut {
        let mut body = BytesMut::new();
        encode_entry::<TestConfig>(entry, LIMITS, &LeaderLog::default(), &mut body).unwrap();
        let entry = body.split_off(4);
        assert_eq!(body.get_u32_le() as usize, entry.len());
        entry
    }

    /// Protocol rule R19: entries with and without a command decode to the entry that was encoded.
    #[test]
    fn entries_round_trip() {
        let membership = Membership::new_with_defaults(vec![[1, 2].into()], [3]);
        let whole = |payload| EntryOf::<TestConfig>::new(log_id(3, 1, 5), payload);
        for (entry, begin) in [
            (entry(3, 1, 5, "ab"), "020303010500a26162"),
            (whole(EntryPayload::Blank), "0082a66c6f675f6964"),
            (
                whole(EntryPayload::Membership(membership)),
                "0082a66c6f675f6964",
            ),
        ] {
            let bytes = encoded(&entry);
            assert!(hex(&bytes).starts_with(begin), "{}", hex(&bytes));
            let read = decode_entry::<TestConfig>(EntryDecoder::default(), &bytes);
            assert_eq!(read.unwrap(), entry);
        }
    }

    #[test]
    fn truncated_entry_is_rejected() {
        let bytes = encoded(&entry(3, 1, 5, "ab"));
        for end in 0..bytes.len() {
            let read = decode_entry::<TestConfig>(EntryDecoder::default(), &bytes[..end]);
            assert!(read.is_err(), "{end}");
        }
    }
}
