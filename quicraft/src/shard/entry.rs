//! The commands and responses that a shard's Raft group replicates.
//!
//! The application's values are carried as bytes. openraft is therefore compiled once, in this
//! crate, and an older node replicates fields that it does not know without dropping them.

use std::cell::Cell;
use std::fmt;

use bytes::{Buf as _, BufMut as _, BytesMut};
use quicraft_manager::CommandId;
use quicraft_transport::openraft_010::{CodecError, ValueForm, decode_value};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::payload::Payload;

/// The version of the layout of a [`Command`].
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 41;
/// The size up to which an encoded command or response needs no allocation.
const INLINE_BYTES: usize = 53;

/// An encoded command or response of the application.
pub(crate) type Encoded = Payload<INLINE_BYTES>;

thread_local! {
    /// A reusable buffer for encoding short values.
    static BUFFER: Cell<BytesMut> = Cell::default();
}

openraft::declare_raft_types!(
    /// The openraft type config of all shards.
    pub(crate) Types: D = Command, R = Response
);

/// A command in a shard's log. Integers are little-endian.
///
/// ```text
/// version u8 | client u128 | opened u64 | sequence u64 | oldest in flight u64 | the value
/// ```
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Command(Payload<{ HEADER_BYTES + INLINE_BYTES }>);

impl Command {
    /// Creates a command. `oldest` is the sequence number of the session's oldest command in flight.
    pub(crate) fn new(id: CommandId, oldest: u64, value: &[u8]) -> Self {
        let mut header = [0; HEADER_BYTES];
        let mut bytes = &mut header[..];
        bytes.put_u8(VERSION);
        bytes.put_u128_le(id.client);
        bytes.put_u64_le(id.opened);
        bytes.put_u64_le(id.sequence);
        bytes.put_u64_le(oldest);
        Self(Payload::concat(&[&header, value]))
    }

    /// Returns the arguments of [`Command::new`], or `None` if the command has an unknown layout.
    pub(crate) fn parts(&self) -> Option<(CommandId, u64, &[u8])> {
        let (header, value) = self.0.split_at_checked(HEADER_BYTES)?;
        let mut header = header.strip_prefix(&[VERSION])?;
        let id = CommandId {
            client: header.get_u128_le(),
            opened: header.get_u64_le(),
            sequence: header.get_u64_le(),
        };
        Some((id, header.get_u64_le(), value))
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

/// Shows only the size, so that the application's data never appears in logs.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a command of {} bytes", self.len())
    }
}

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The result of a log entry.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) enum Response {
    /// The command was applied, and this is its encoded response.
    Value(Encoded),
    /// The command was applied, but its response cannot be encoded for the given reason.
    Unencodable(String),
    /// The entry was skipped, because it has no command or its session has expired.
    #[default]
    Skipped,
}

/// Encodes an application's value, and checks that it decodes to the same value.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Encoded, CodecError> {
    let (encoder, mut bytes) = (ValueForm::Named.encoder(), BUFFER.take());
    bytes.reserve(2 * INLINE_BYTES);
    // With a size limit, the encoder could choose an encoding without field names.
    encoder.encode(value, usize::MAX, &mut bytes)?;
    let Some(inline) = Payload::inline(&[&bytes]) else {
        return Ok(Payload::Shared(bytes.freeze()));
    };
    bytes.clear();
    BUFFER.set(bytes);
    Ok(inline)
}

/// Decodes the result of [`encode`].
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_value(ValueForm::Named, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: CommandId = CommandId {
        client: 2,
        opened: 3,
        sequence: 5,
    };

    #[test]
    fn command_layout_is_stable() {
        let mut expected = [0; HEADER_BYTES + 1];
        for (offset, byte) in [(0, 1), (1, 2), (17, 3), (25, 5), (33, 4), (41, 9)] {
            expected[offset] = byte;
        }
        let command = Command::new(ID, 4, &[9]);
        assert_eq!(command.0[..], expected);
        assert_eq!(command.parts(), Some((ID, 4, &[9][..])));
    }

    #[test]
    fn short_command_and_unknown_version_are_refused() {
        let is_refused = |bytes: &[u8]| Command(Payload::concat(&[bytes])).parts().is_none();
        assert!(!is_refused(&[VERSION; HEADER_BYTES]));
        assert!(is_refused(&[VERSION; HEADER_BYTES - 1]));
        assert!(is_refused(&[VERSION + 1; HEADER_BYTES]));
    }
}
