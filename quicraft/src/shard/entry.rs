//! The commands and responses that a shard's Raft group replicates.
//!
//! The application's values are carried as bytes. openraft is therefore compiled once, in this
//! crate, and an older node replicates fields that it does not know without dropping them.

use std::cell::Cell;
use std::fmt;

use bincode::config::standard;
use bytes::BytesMut;
use quicraft_manager::CommandId;
use quicraft_transport::openraft_010::{CodecError, ValueEncoder, ValueForm, decode_value};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::payload::{INLINE_BYTES, Payload};

/// The version of a [`Command`] that has no optional fields. Every release can read it.
const PLAIN: u8 = 2;
/// The version of a [`Command`] whose header is followed by a byte of flags, and then by one
/// integer for each flag that is set. A command with an unknown flag is refused.
const EXTENDED: u8 = 3;
/// The flag for the release that was active on the proposing node.
const HAS_RELEASE: u8 = 1;
/// The size of the longest header with its optional fields. A typical header has 14 bytes.
const HEADER_BYTES_MAX: usize = 1 + 8 + 3 * 9 + 1 + 9;

thread_local! {
    /// A reusable buffer for encoding short values.
    static BUFFER: Cell<BytesMut> = Cell::default();
}

openraft::declare_raft_types!(
    /// The openraft type config of all shards.
    pub(crate) Types: D = Command, R = Response
);

/// The version, the client ID, the log index at which the session was opened, the sequence number,
/// and how far that number is ahead of the session's oldest command in flight.
///
/// The header is kept short, because it would otherwise double the size of a small command's entry.
/// The integers have a variable length, and the random client ID is cut to 64 bits. That is ample
/// to distinguish the few hundred sessions that a shard remembers.
type Header = (u8, [u8; 8], u64, u64, u64);

/// A command in a shard's log, which consists of a [`Header`] and the application's value.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Command(Payload);

/// The contents of a [`Command`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Parts<'a> {
    pub(crate) id: CommandId,
    /// The sequence number of the session's oldest command in flight.
    pub(crate) oldest: u64,
    /// The shard switches to this release first, unless it has already done so. A command that
    /// needs a release therefore never overtakes the marker.
    pub(crate) release: u64,
    pub(crate) value: &'a [u8],
}

impl Command {
    pub(crate) fn new(parts: Parts<'_>) -> Self {
        let Parts {
            id,
            oldest,
            release,
            value,
        } = parts;
        let [_, _, _, _, _, _, _, _, client @ ..] = id.client.to_be_bytes();
        let header = |version| -> Header {
            (
                version,
                client,
                id.opened,
                id.sequence,
                id.sequence - oldest,
            )
        };
        let mut bytes = [0; HEADER_BYTES_MAX];
        let length = match release {
            0 => bincode::encode_into_slice(header(PLAIN), &mut bytes, standard()),
            _ => bincode::encode_into_slice(
                (header(EXTENDED), HAS_RELEASE, release),
                &mut bytes,
                standard(),
            ),
        };
        #[expect(clippy::expect_used, reason = "the buffer fits the longest header")]
        let length = length.expect("the header fits");
        Self(Payload::concat(&[&bytes[..length], value]))
    }

    /// Creates a command that only switches the shard to `release`. No session uses the sequence
    /// number 0, so the command is skipped afterwards.
    pub(crate) fn marker(release: u64) -> Self {
        let id = CommandId {
            client: 0,
            opened: 0,
            sequence: 0,
        };
        Self::new(Parts {
            id,
            oldest: 0,
            release,
            value: &[],
        })
    }

    /// Returns the contents, or `None` if the command has an unknown layout.
    pub(crate) fn parts(&self) -> Option<Parts<'_>> {
        let mut rest = &self.0[..];
        let (version, client, opened, sequence, ahead): Header = take(&mut rest)?;
        let flags = match version {
            PLAIN => 0,
            EXTENDED => take(&mut rest)?,
            _ => return None,
        };
        let release = match flags {
            0 => 0,
            HAS_RELEASE => take(&mut rest)?,
            _ => return None,
        };
        let client = u64::from_be_bytes(client).into();
        Some(Parts {
            id: CommandId {
                client,
                opened,
                sequence,
            },
            oldest: sequence.checked_sub(ahead)?,
            release,
            value: rest,
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

/// Decodes a value from the start of `bytes`, and advances past it.
fn take<T: bincode::Decode<()>>(bytes: &mut &[u8]) -> Option<T> {
    let (value, length) = bincode::decode_from_slice(bytes, standard()).ok()?;
    *bytes = &bytes[length..];
    Some(value)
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
    Value(Payload),
    /// The command was applied, but its response cannot be encoded for the given reason.
    Unencodable(String),
    /// The entry was skipped, because it has no command or its session has expired.
    #[default]
    Skipped,
}

/// Encodes a new command with its field names, so that later releases can decode it. `bytes_max`
/// is the size above which a more compact encoding is tried. The result may still be larger.
pub(crate) fn encode_command<T: Serialize + DeserializeOwned>(
    command: &T,
    bytes_max: usize,
) -> Result<Payload, CodecError> {
    encode(
        ValueForm::Named.encoder().keeping_names(),
        command,
        bytes_max,
    )
}

/// Encodes a response. Every release must store the same responses in the session table, so a
/// response that has no encoding with field names is encoded without them.
pub(crate) fn encode_response<T: Serialize + DeserializeOwned>(
    response: &T,
) -> Result<Payload, CodecError> {
    encode(
        ValueForm::Named.encoder().limiting_depth(),
        response,
        usize::MAX,
    )
}

/// Encodes an application's value, and checks that it decodes to the same value.
fn encode<T: Serialize + DeserializeOwned>(
    encoder: ValueEncoder,
    value: &T,
    bytes_max: usize,
) -> Result<Payload, CodecError> {
    let mut bytes = BUFFER.take();
    bytes.reserve(2 * INLINE_BYTES);
    encoder.encode(value, bytes_max, &mut bytes)?;
    let Some(inline) = Payload::inline(&[&bytes]) else {
        return Ok(Payload::Shared(bytes.freeze()));
    };
    bytes.clear();
    BUFFER.set(bytes);
    Ok(inline)
}

/// Decodes a command or a response.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_value(ValueForm::Named, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_layout_is_stable() {
        let id = CommandId {
            client: 2,
            opened: 3,
            sequence: 5,
        };
        let plain = [2, 0, 0, 0, 0, 0, 0, 0, 2, 3, 5, 1, 9];
        let extended = [3, 0, 0, 0, 0, 0, 0, 0, 2, 3, 5, 1, 1, 7, 9];
        for (release, bytes) in [(0, &plain[..]), (7, &extended)] {
            let parts = Parts {
                id,
                oldest: 4,
                release,
                value: &[9],
            };
            let command = Command::new(parts);
            assert_eq!(*command.0, *bytes);
            assert_eq!(command.parts(), Some(parts));
        }
    }

    #[test]
    fn largest_numbers_fit_in_the_header() {
        let id = CommandId {
            client: u64::MAX.into(),
            opened: u64::MAX,
            sequence: u64::MAX,
        };
        let parts = Parts {
            id,
            oldest: 0,
            release: u64::MAX,
            value: &[],
        };
        let command = Command::new(parts);
        assert_eq!(command.len(), HEADER_BYTES_MAX);
        assert_eq!(command.parts(), Some(parts));
    }

    #[test]
    fn malformed_header_is_refused() {
        let is_refused = |version, rest: &[u8]| {
            let command = Command(Payload::concat(&[&[version], &[0; 8], rest]));
            command.parts().is_none()
        };
        assert!(!is_refused(PLAIN, &[3, 5, 5]));
        assert!(is_refused(PLAIN, &[3, 5]));
        assert!(is_refused(PLAIN, &[3, 5, 6]));
        assert!(!is_refused(EXTENDED, &[3, 5, 5, HAS_RELEASE, 7]));
        assert!(is_refused(EXTENDED, &[3, 5, 5, HAS_RELEASE]));
        assert!(is_refused(EXTENDED, &[3, 5, 5, 0x80 | HAS_RELEASE, 7, 7]));
        assert!(is_refused(EXTENDED + 1, &[3, 5, 5, 0]));
    }
}
