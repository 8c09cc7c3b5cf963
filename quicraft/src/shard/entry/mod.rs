//! The commands and responses that a node's Raft groups replicate.
//!
//! The application's values are carried as bytes. openraft is therefore compiled once, in this
//! crate, and an older node replicates fields that it does not know without dropping them.

mod meta;
pub(super) mod old_formats;

use std::cell::Cell;
use std::fmt;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bincode::config::standard;
use bytes::BytesMut;
use openraft::impls::TokioRuntime;
use quicraft_manager::{CommandId, MetaCommand, MetaRefusal};
use quicraft_transport::internal::{ValueForm, check_decoded, decode_value};
use quicraft_transport::openraft_010::CodecError;
use quicraft_transport::openraft_010::lean::Lean;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use self::old_formats::{EXTENDED, PLAIN};
use super::pace::Reading;
use super::payload::Payload;

/// The version of a [`Command`] in format 3. Its header is followed by a byte of flags, and then by the
/// field of each flag that is set, in the order of the flags. A command with an unknown flag is refused.
/// The time is followed by the rest of a [`Reading`], and by the limit on request IDs if it has a request.
const PACED: u8 = 4;
/// The version of a [`Command`] in format 4, which is laid out like a [`PACED`] one, and may have the
/// [`CHECKED_FLAGS`].
const CHECKED: u8 = 5;
/// The flag for the release that was active on the proposing node.
const HAS_RELEASE: u8 = 1;
/// The flag for a [`Request`].
const HAS_REQUEST: u8 = 2;
/// The flags for the time and the cluster in a [`Stamp`].
const HAS_TIME: u8 = 4;
const HAS_CLUSTER: u8 = 8;
const PACED_FLAGS: u8 = HAS_RELEASE | HAS_REQUEST | HAS_TIME | HAS_CLUSTER;
/// The flags for [`Parts::author`] and [`Request::fingerprint`].
const HAS_AUTHOR: u8 = 16;
const HAS_FINGERPRINT: u8 = 32;
/// The flag for [`Stamp::is_serving`], which has no field.
const IS_SERVING: u8 = 64;
const CHECKED_FLAGS: u8 = HAS_AUTHOR | HAS_FINGERPRINT | IS_SERVING;
/// The size of the longest header with its optional fields. A typical header has 45 bytes.
const HEADER_BYTES_MAX: usize = {
    // The longest encoding of a `u64`.
    let integer = 9;
    let header = 1 + 8 + 3 * integer;
    let flags = 1;
    let release = integer;
    let request = 16 + 2 * integer;
    let reading = 3 * integer + 1 + 8;
    let ids_max = integer;
    let cluster = integer;
    let author = integer;
    let fingerprint = 8;
    header + flags + release + request + reading + ids_max + cluster + author + fingerprint
};

/// The capacity of [`BUFFER`]. A longer value takes over the buffer's memory instead of being
/// copied.
const BUFFER_BYTES: usize = 4 << 10;

thread_local! {
    /// A reusable buffer for encoding short values.
    static BUFFER: Cell<BytesMut> = Cell::default();
}

openraft::declare_raft_types!(
    /// The openraft type config of all shards and of the `meta` group.
    pub(crate) Types: D = Command, R = Response, AsyncRuntime = Lean<TokioRuntime>
);

/// The version, the client ID, the log index at which the session was opened, the sequence number,
/// and how far that number is ahead of the session's oldest command in flight.
///
/// The header is kept short, because it would otherwise double the size of a small command's entry.
/// The integers have a variable length, and the random client ID is cut to 64 bits. That is ample
/// to distinguish the few hundred sessions that a shard remembers.
type Header = (u8, [u8; 8], u64, u64, u64);

/// A command in a group's log. Each variant is encoded exactly like its contents.
#[derive(Clone, Serialize)]
#[serde(untagged)]
pub(crate) enum Command {
    /// A shard's command, which consists of a [`Header`] and the application's value.
    Shard(Payload),
    /// A command of the `meta` group.
    Meta(#[serde(serialize_with = "meta::serialize")] Arc<MetaCommand>),
}

/// The format of an entry, which selects the rules by which it is applied. A shard keeps the rules of
/// the highest format that it has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Format {
    /// Format 2, or format 1 for an entry without optional fields. These are only
    /// [read](old_formats).
    Basic,
    /// Format 3, in which the time has a [pace](super::pace).
    Paced,
    /// Format 4, which refuses a command that reuses a request ID or would overtake a timer, stops at
    /// ignored data, and keeps request IDs during an outage.
    Checked,
}

impl Format {
    /// Returns the format of a cluster that has switched to the protocol version `protocol`.
    pub(crate) const fn of(protocol: Option<u16>) -> Self {
        match protocol {
            None | Some(..10) => Self::Paced,
            Some(10..) => Self::Checked,
        }
    }
}

/// The contents of a [`Command`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Parts<'a> {
    pub(crate) origin: Origin,
    /// The shard switches to this release before it applies the command, unless it has already done
    /// so. The command therefore never runs under an older release, even if it reaches the log
    /// before the release marker.
    pub(crate) release: u64,
    /// A proposer sets the format that the cluster has switched to, because the leader may not know
    /// of that switch yet.
    pub(crate) format: Format,
    /// The release that has encoded the value. Only format 4 stores it.
    pub(crate) author: Option<u64>,
    pub(crate) stamp: Stamp,
    pub(crate) value: &'a [u8],
}

impl Parts<'_> {
    /// Returns the flags of the optional fields that are present.
    fn flags(&self) -> u8 {
        let mut flags = 0;
        if self.release != 0 {
            flags |= HAS_RELEASE;
        }
        if self.origin.request.is_some() {
            flags |= HAS_REQUEST;
        }
        if !matches!(self.stamp.time, Time::None) {
            flags |= HAS_TIME;
        }
        if self.stamp.cluster != 0 {
            flags |= HAS_CLUSTER;
        }
        if self.format < Format::Checked {
            return flags;
        }

        if self.author.is_some() {
            flags |= HAS_AUTHOR;
        }
        if self.fingerprint().is_some() {
            flags |= HAS_FINGERPRINT;
        }
        if self.stamp.is_serving {
            flags |= IS_SERVING;
        }
        flags
    }

    fn fingerprint(&self) -> Option<u64> {
        Some(self.origin.request?.fingerprint?.hash)
    }

    /// Returns the version of the layout.
    fn version(&self) -> u8 {
        debug_assert!(
            match self.stamp.time {
                Time::None => true,
                Time::Plain(_) => self.format == Format::Basic,
                Time::Paced(_) => self.format >= Format::Paced,
            },
            "the format determines the layout of the time"
        );
        match self.format {
            Format::Checked => CHECKED,
            Format::Paced => PACED,
            Format::Basic => old_formats::version(self.flags()),
        }
    }
}

/// The values by which a shard recognises a command that it has applied before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) id: CommandId,
    /// The sequence number of the session's oldest command in flight.
    pub(crate) oldest: u64,
    pub(crate) request: Option<Request>,
}

impl Origin {
    /// No session uses the sequence number 0, so an entry with this origin is never applied.
    pub(crate) const MARKER: Self = Self {
        id: CommandId {
            client: 0,
            opened: 0,
            sequence: 0,
        },
        oldest: 0,
        request: None,
    };
}

/// An application's request ID. It carries the proposing node's limits, so that replicas with
/// different settings still make the same decisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    /// A hash of the ID.
    pub(crate) key: u128,
    /// How long the response is remembered.
    pub(crate) seconds: u64,
    /// This ID is refused if the shard's table of IDs has reached this size in bytes. See
    /// [`Stamp::ids_max`].
    pub(crate) bytes_max: u64,
    /// Only format 4 stores this.
    pub(crate) fingerprint: Option<Fingerprint>,
}

/// Identifies the command of a [`Request`]. It is stored as a tuple, without field names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u64, u64)", into = "(u64, u64)")]
pub(crate) struct Fingerprint {
    /// A hash of the command, which equal commands share.
    pub(crate) hash: u64,
    /// The [author](Parts::author) of the command's entry.
    pub(crate) author: u64,
}

impl From<(u64, u64)> for Fingerprint {
    fn from((hash, author): (u64, u64)) -> Self {
        Self { hash, author }
    }
}

impl From<Fingerprint> for (u64, u64) {
    fn from(fingerprint: Fingerprint) -> Self {
        (fingerprint.hash, fingerprint.author)
    }
}

impl Request {
    /// An ID for which no table has room, so that its command is never applied.
    pub(crate) const ALWAYS_REFUSED: Self = Self {
        key: 0,
        seconds: 0,
        bytes_max: 0,
        fingerprint: None,
    };

    pub(crate) fn new(id: &[u8], retention: Duration, bytes_max: u64) -> Self {
        let mut key = [0; 16];
        blake3::Hasher::new()
            .update(id)
            .finalize_xof()
            .fill(&mut key);

        let mut seconds = retention.as_secs();
        if retention.subsec_nanos() != 0 {
            seconds = seconds.saturating_add(1);
        }
        Self {
            key: u128::from_be_bytes(key),
            seconds,
            bytes_max,
            fingerprint: None,
        }
    }
}

/// The values that the leader adds to a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) time: Time,
    /// After a restore or a repair, the shard's new era (see `era_of`), until the shard has
    /// recorded that era. Otherwise 0.
    pub(crate) cluster: u64,
    /// The command's request ID is refused if the shard already remembers this many IDs. Only a
    /// command with a request and a [`Reading`] has this. Responses may have other sizes in other
    /// releases, so the leader converts the limit in bytes to a number on which all replicas agree.
    pub(crate) ids_max: Option<u64>,
    /// Whether the shard has recently applied another entry of this leader. Only then does the time
    /// since the previous entry count towards the retention of request IDs. Only format 4 stores it.
    pub(crate) is_serving: bool,
}

impl Stamp {
    /// Decodes the stamp of an entry with `flags` from the start of `rest`, and advances past it.
    fn take(rest: &mut &[u8], format: Format, flags: u8) -> Option<Self> {
        let has_flag = |flag: u8| flags & flag != 0;
        let mut stamp = Self {
            is_serving: has_flag(IS_SERVING),
            ..Self::default()
        };
        if has_flag(HAS_TIME) {
            let time = take(rest)?;
            if format >= Format::Paced {
                let (uncertainty, is_agreed, clock_id, uptime) = take(rest)?;
                stamp.time = Time::Paced(Reading {
                    time,
                    uncertainty,
                    is_agreed,
                    clock_id: u64::from_be_bytes(clock_id),
                    uptime,
                });
                if has_flag(HAS_REQUEST) {
                    stamp.ids_max = Some(take(rest)?);
                }
            } else {
                stamp.time = old_formats::stamped_time(time);
            }
        }
        if has_flag(HAS_CLUSTER) {
            stamp.cluster = take(rest)?;
        }
        Some(stamp)
    }
}

/// The time in a [`Stamp`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Time {
    #[default]
    None,
    /// Microseconds since 1970, in format 2.
    Plain(NonZeroU64),
    /// The leader's clocks, since format 3.
    Paced(Reading),
}

impl Command {
    pub(crate) fn new(parts: Parts<'_>) -> Self {
        let Origin {
            id,
            oldest,
            request,
        } = parts.origin;
        debug_assert!(
            oldest <= id.sequence,
            "a command cannot acknowledge a later one"
        );
        let version = parts.version();
        #[expect(clippy::cast_possible_truncation, reason = "see `Header`")]
        let client = id.client as u64;
        let ahead = id.sequence - oldest;
        let header: Header = (version, client.to_be_bytes(), id.opened, id.sequence, ahead);

        let mut buffer = HeaderBuffer::new();
        buffer.put(header);
        if version != PLAIN {
            buffer.put(parts.flags());
        }
        if parts.release != 0 {
            buffer.put(parts.release);
        }
        if let Some(request) = request {
            buffer.put(request.key.to_be_bytes());
            buffer.put(request.seconds);
            buffer.put(request.bytes_max);
        }
        match parts.stamp.time {
            Time::None => {}
            Time::Plain(time) => buffer.put(time.get()),
            Time::Paced(reading) => {
                buffer.put((
                    reading.time,
                    reading.uncertainty,
                    reading.is_agreed,
                    reading.clock_id.to_be_bytes(),
                    reading.uptime,
                ));
                if request.is_some() {
                    buffer.put(parts.stamp.ids_max.unwrap_or(0));
                }
            }
        }
        if parts.stamp.cluster != 0 {
            buffer.put(parts.stamp.cluster);
        }
        if version == CHECKED {
            if let Some(author) = parts.author {
                buffer.put(author);
            }
            if let Some(fingerprint) = parts.fingerprint() {
                buffer.put(fingerprint.to_be_bytes());
            }
        }

        Self::Shard(Payload::concat(&[buffer.written(), parts.value]))
    }

    /// Creates an entry that has no command, and switches the shard to `release`.
    pub(crate) fn marker(release: u64, format: Format) -> Self {
        Self::new(Parts {
            origin: Origin::MARKER,
            release,
            format,
            author: None,
            stamp: Stamp::default(),
            value: &[],
        })
    }

    /// Returns the contents, or `None` if the command has an unknown layout.
    pub(crate) fn parts(&self) -> Option<Parts<'_>> {
        let rest = &mut self.bytes();
        let (version, client, opened, sequence, ahead): Header = take(rest)?;
        let (format, known_flags) = match version {
            PLAIN | EXTENDED => (Format::Basic, PACED_FLAGS),
            PACED => (Format::Paced, PACED_FLAGS),
            CHECKED => (Format::Checked, PACED_FLAGS | CHECKED_FLAGS),
            _ => return None,
        };
        let flags: u8 = if version == PLAIN { 0 } else { take(rest)? };
        if flags & !known_flags != 0 {
            return None;
        }
        let has_flag = |flag: u8| flags & flag != 0;

        let mut release = 0;
        if has_flag(HAS_RELEASE) {
            release = take(rest)?;
        }

        let mut request = None;
        if has_flag(HAS_REQUEST) {
            request = Some(Request {
                key: u128::from_be_bytes(take(rest)?),
                seconds: take(rest)?,
                bytes_max: take(rest)?,
                fingerprint: None,
            });
        }

        let stamp = Stamp::take(rest, format, flags)?;
        let mut author = None;
        if has_flag(HAS_AUTHOR) {
            author = Some(take(rest)?);
        }
        if has_flag(HAS_FINGERPRINT) {
            request.as_mut()?.fingerprint = Some(Fingerprint {
                hash: u64::from_be_bytes(take(rest)?),
                author: author?,
            });
        }

        let origin = Origin {
            id: CommandId {
                client: u64::from_be_bytes(client).into(),
                opened,
                sequence,
            },
            oldest: sequence.checked_sub(ahead)?,
            request,
        };
        Some(Parts {
            origin,
            release,
            format,
            author,
            stamp,
            value: rest,
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes().len()
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::Shard(payload) => payload,
            Self::Meta(_) => &[],
        }
    }
}

/// The buffer into which a [`Header`] and its optional fields are encoded.
struct HeaderBuffer {
    bytes: [u8; HEADER_BYTES_MAX],
    length: usize,
}

impl HeaderBuffer {
    const fn new() -> Self {
        Self {
            bytes: [0; HEADER_BYTES_MAX],
            length: 0,
        }
    }

    /// Encodes `value`, and appends it.
    #[expect(clippy::expect_used, reason = "the buffer fits the longest header")]
    fn put(&mut self, value: impl bincode::Encode) {
        let free = &mut self.bytes[self.length..];
        self.length +=
            bincode::encode_into_slice(value, free, standard()).expect("the header fits");
    }

    fn written(&self) -> &[u8] {
        &self.bytes[..self.length]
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
        match self {
            Self::Shard(payload) => write!(f, "a command of {} bytes", payload.len()),
            Self::Meta(command) => fmt::Display::fmt(command, f),
        }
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
    /// The entry was a marker, and this is its fencing token.
    Token(u64),
    /// The command was not applied, because the table of request IDs is full.
    TooManyIds,
    /// The `meta` group applied a command. This is encoded like `MetaReply::Done`.
    Done,
    /// The `meta` group refused a command. This is encoded like `MetaReply::Refused`.
    Refused(#[serde(deserialize_with = "meta::refusal")] Box<MetaRefusal>),
    /// The command was not applied, because its request ID belongs to another fingerprint.
    Reused(Box<FirstUse>),
    /// The command was not applied, because not all timers that are due have fired.
    Overdue,
}

impl Response {
    /// Returns the application's encoded response that this contains, if any.
    pub(crate) fn value(&self) -> Option<&Payload> {
        match self {
            Self::Value(value) => Some(value),
            Self::Reused(first) => first.response.as_ref(),
            _ => None,
        }
    }
}

/// The command that has first used a request ID.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FirstUse {
    pub(crate) fingerprint: Fingerprint,
    /// The encoded response, unless it could not be encoded.
    pub(crate) response: Option<Payload>,
}

/// Encodes a new command with its field names, so that later releases can decode it. `bytes_max`
/// is the size above which a more compact encoding is tried. The result may still be larger.
pub(crate) fn encode_command<T: Serialize + DeserializeOwned>(
    command: &T,
    bytes_max: usize,
) -> Result<Payload, CodecError> {
    let may_ignore = |_field: &str| true;
    encode_request(command, bytes_max, may_ignore)
}

/// Works like [`encode_command`], but also refuses to lose a field that `T` reads and never writes.
pub(crate) fn encode_request<T: Serialize + DeserializeOwned>(
    request: &T,
    bytes_max: usize,
    may_ignore: fn(&str) -> bool,
) -> Result<Payload, CodecError> {
    let encoder = ValueForm::Named.encoder().keeping_names();
    encode(|bytes| {
        encoder
            .write(request, bytes_max, may_ignore, bytes)
            .map(drop)
    })
}

/// Encodes a response. The command has already been applied, so a response that has no encoding
/// with field names is encoded without them.
pub(crate) fn encode_response<T: Serialize + DeserializeOwned>(
    response: &T,
) -> Result<Payload, CodecError> {
    let encoder = ValueForm::Named.encoder().limiting_depth();
    encode(|bytes| encoder.encode(response, usize::MAX, bytes).map(drop))
}

/// Returns the bytes that `write` appends to an empty buffer.
fn encode(
    write: impl FnOnce(&mut BytesMut) -> Result<(), CodecError>,
) -> Result<Payload, CodecError> {
    let mut bytes = BUFFER.take();
    bytes.reserve(BUFFER_BYTES);
    write(&mut bytes)?;
    if bytes.capacity() > BUFFER_BYTES {
        return Ok(Payload::Shared(bytes.freeze()));
    }

    let payload = Payload::concat(&[&bytes]);
    bytes.clear();
    BUFFER.set(bytes);
    Ok(payload)
}

/// Decodes a command or a response.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_value(ValueForm::Named, bytes)
}

/// Checks that `command` has all data of the `bytes` from which it was decoded.
pub(crate) fn check_complete<T: Serialize>(
    bytes: &[u8],
    command: &T,
    may_ignore: fn(&str) -> bool,
) -> Result<(), CodecError> {
    if bytes.len() > BUFFER_BYTES {
        let buffer = &mut BytesMut::with_capacity(bytes.len());
        return check_decoded(bytes, command, may_ignore, buffer);
    }

    let mut buffer = BUFFER.take();
    buffer.reserve(BUFFER_BYTES);
    let checked = check_decoded(bytes, command, may_ignore, &mut buffer);
    if buffer.capacity() <= BUFFER_BYTES {
        buffer.clear();
        BUFFER.set(buffer);
    }
    checked
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_layout_is_stable() {
        let (client, opened, sequence) = (2, 3, 5);
        let plain = Parts {
            origin: Origin {
                id: CommandId {
                    client,
                    opened,
                    sequence,
                },
                oldest: 4,
                request: None,
            },
            release: 0,
            format: Format::Basic,
            author: None,
            stamp: Stamp::default(),
            value: &[9],
        };
        let mut full = Parts {
            release: 7,
            ..plain
        };
        let request = Request::new(b"abc", Duration::from_millis(1_500), 6);
        let time = Time::Plain(NonZeroU64::new(10).unwrap());
        (full.origin.request, full.stamp.time, full.stamp.cluster) = (Some(request), time, 11);
        let format = Format::Paced;
        let mut paced = Parts { format, ..full };
        paced.stamp.ids_max = Some(15);
        paced.stamp.time = Time::Paced(Reading {
            time: 10,
            uncertainty: 12,
            is_agreed: true,
            clock_id: 13,
            uptime: 14,
        });
        let stamp = [10, 12, 1, 0, 0, 0, 0, 0, 0, 0, 13, 14, 15, 11];
        // This is the start of the BLAKE3 hash of "abc".
        let key = 0x6437_b3ac_3846_5133_ffb6_3b75_273a_8db5_u128.to_be_bytes();
        let session = [0, 0, 0, 0, 0, 0, 0, 2, 3, 5, 1];
        let cases: [(_, &[&[u8]]); 5] = [
            (plain, &[&[2], &session, &[9]]),
            (
                Parts {
                    release: 7,
                    ..plain
                },
                &[&[3], &session, &[1, 7, 9]],
            ),
            (full, &[&[3], &session, &[15, 7], &key, &[2, 6, 10, 11, 9]]),
            (Parts { format, ..plain }, &[&[4], &session, &[0, 9]]),
            (
                paced,
                &[&[4], &session, &[15, 7], &key, &[2, 6], &stamp, &[9]],
            ),
        ];
        for (parts, bytes) in cases {
            let command = Command::new(parts);
            assert_eq!(*command.bytes(), *bytes.concat());
            assert_eq!(command.parts(), Some(parts));
        }
    }

    #[test]
    fn only_format_4_stores_the_author_the_fingerprint_and_the_service() {
        let request = Request {
            fingerprint: Some(Fingerprint { hash: 9, author: 7 }),
            ..Request::ALWAYS_REFUSED
        };
        let marker = Command::marker(0, Format::Checked);
        let mut parts = marker.parts().unwrap();
        parts.origin.request = Some(request);
        parts.author = Some(7);
        parts.stamp.is_serving = true;

        let checked = Command::new(parts);
        let fields = [7, 0, 0, 0, 0, 0, 0, 0, 9];
        let expected: [&[u8]; 5] = [&[5], &[0; 11], &[0x72], &[0; 18], &fields];
        assert_eq!(*checked.bytes(), *expected.concat());
        assert_eq!(checked.parts(), Some(parts));

        parts.format = Format::of(Some(9));
        let expected: [&[u8]; 4] = [&[4], &[0; 11], &[0x02], &[0; 18]];
        assert_eq!(*Command::new(parts).bytes(), *expected.concat());
    }

    #[test]
    fn largest_numbers_fit_in_the_header() {
        let (opened, sequence, time, cluster) = (u64::MAX, u64::MAX, u64::MAX, u64::MAX);
        let client = u64::MAX.into();
        let parts = Parts {
            origin: Origin {
                id: CommandId {
                    client,
                    opened,
                    sequence,
                },
                oldest: 0,
                request: Some(Request {
                    fingerprint: Some(Fingerprint::from((u64::MAX, u64::MAX))),
                    ..Request::new(b"", Duration::MAX, u64::MAX)
                }),
            },
            release: u64::MAX,
            format: Format::Checked,
            author: Some(u64::MAX),
            stamp: Stamp {
                time: Time::Paced(Reading {
                    time,
                    uncertainty: u64::MAX,
                    is_agreed: true,
                    clock_id: u64::MAX,
                    uptime: u64::MAX,
                }),
                cluster,
                ids_max: Some(u64::MAX),
                is_serving: true,
            },
            value: &[],
        };
        let command = Command::new(parts);
        assert_eq!(command.len(), HEADER_BYTES_MAX);
        assert_eq!(command.parts(), Some(parts));
    }

    #[test]
    fn malformed_header_is_refused() {
        let is_refused = |version, rest: &[u8]| {
            let command = Command::Shard(Payload::concat(&[&[version], &[0; 8], rest]));
            command.parts().is_none()
        };
        assert!(!is_refused(PLAIN, &[3, 5, 5]));
        assert!(is_refused(PLAIN, &[3, 5]));
        assert!(is_refused(PLAIN, &[3, 5, 6]));
        assert!(!is_refused(EXTENDED, &[3, 5, 5, HAS_RELEASE, 7]));
        assert!(is_refused(EXTENDED, &[3, 5, 5, HAS_RELEASE]));
        assert!(is_refused(EXTENDED, &[3, 5, 5, 0x80 | HAS_RELEASE, 7, 7]));
        assert!(!is_refused(PACED, &[3, 5, 5, 0]));
        assert!(is_refused(PACED, &[3, 5, 5, HAS_TIME, 7]));
        assert!(is_refused(PACED, &[3, 5, 5, IS_SERVING]));
        assert!(!is_refused(CHECKED, &[3, 5, 5, IS_SERVING]));
        assert!(is_refused(
            CHECKED,
            &[3, 5, 5, HAS_FINGERPRINT, 0, 0, 0, 0, 0, 0, 0, 0]
        ));
        assert!(is_refused(CHECKED + 1, &[3, 5, 5, 0]));
    }
}
