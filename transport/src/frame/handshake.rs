//! The `Hello`, `Welcome` and `Confirm` handshake messages (PROTOCOL.md, H clauses). Their binary
//! layouts are fixed and do not depend on a codec, so that two nodes can always negotiate which
//! codec to use.

use bytes::{Buf, BufMut, BytesMut, TryGetError};
use quicraft_identity::{ClusterName, NodeId};

use crate::limits::{CONTROL_BODY_BYTES_MAX, HELLO_BYTES_MAX};

const MAGIC: [u8; 4] = *b"QCFT";

/// The size in bytes of the prefix that starts every handshake message. The prefix holds the magic
/// bytes, the message kind, a reserved zero byte, and the length of the rest of the message.
pub(crate) const HANDSHAKE_PREFIX_BYTES: usize = 8;

/// The exclusive upper bound for a generation (dial sequence number). No real node dials this
/// often.
///
/// Without the bound, a peer could push the generation up to `u64::MAX`. No later dial could then
/// replace that peer's connection, because the higher generation wins.
const GENERATION_END: u64 = 1 << 63;

// The values of the byte that starts the `last_met` field.
const LAST_MET_NONE: u8 = 0;
const LAST_MET_REMEMBERED: u8 = 1;
const LAST_MET_FORGOTTEN: u8 = 2;

/// The handshake message kinds and their numbers on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HandshakeMessage {
    /// The first handshake message, sent by the dialling node.
    Hello = 1,
    /// The accepting node's response to `Hello`.
    Welcome = 2,
    /// The final handshake message, sent by the dialling node in response to `Welcome`.
    Confirm = 3,
}

/// An error from decoding a handshake message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HandshakeError {
    /// The message does not start with this protocol's magic bytes.
    #[error("the message does not start with the magic of this protocol")]
    Magic,
    /// The message is not of the expected kind.
    #[error("received handshake message kind {found}, expected kind {expected}")]
    Kind {
        /// The kind that was received.
        found: u8,
        /// The kind that was expected.
        expected: u8,
    },
    /// The message exceeds the size limit for handshake messages.
    #[error("a handshake message of {size} bytes is over the limit of {limit}")]
    TooLarge {
        /// The announced size in bytes.
        size: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
    /// The message ends before its last field.
    #[error("the message ends inside the field {0}")]
    Short(&'static str),
    /// The named field has an invalid value.
    #[error("the field {0} has an invalid value")]
    Field(&'static str),
}

/// The information that each side sends about itself in the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Introduction {
    /// The cluster name, which is also the trust domain.
    pub cluster: ClusterName,
    /// The random 128-bit ID that was chosen when the cluster was bootstrapped, or 0 if the sender
    /// does not have that ID yet.
    pub cluster_uid: u128,
    /// The sender's node ID.
    pub from: NodeId,
    /// A random value chosen each time the process starts.
    pub boot: u128,
    /// The persisted number of times the node has started, or 0 if nothing is persisted.
    pub epoch: u64,
    /// The sequence number that the dialling node assigned to this dial. The accepting node sends
    /// the same number back.
    pub generation: u64,
    /// Optional features, one bit each. A feature is used only if both sides support it.
    pub features: u64,
    /// The ID of the codec that encodes message bodies. A `Hello` holds the codec of the lowest
    /// protocol version that it offers. A `Welcome` holds the codec of the negotiated version.
    pub codec: u8,
    /// The version of the Raft message format. Like `codec`, it refers to the lowest offered
    /// protocol version in a `Hello`, and to the negotiated version in a `Welcome`.
    pub raft_wire: u16,
    /// The largest frame body that the sender accepts, in bytes.
    pub frame_bytes_max: u32,
    /// The largest log entry that the sender accepts, in bytes.
    pub entry_bytes_max: u32,
    /// The release number of the sender's application, or 0 if it has not set one.
    pub release: u64,
    /// Whether the sender knows that it runs on an older copy of its data directory, such as a
    /// restored backup. The sender writes this knowledge to disk before reporting it.
    pub restored: bool,
    /// The history of the sender's earlier starts, which lets the receiver detect a restored
    /// backup. Each entry is the low 64 bits of a boot ID, or 0 if that boot ID is unknown. The
    /// newest entry comes first, and at most 255 entries are sent.
    pub ancestors: Vec<u64>,
    /// The incarnation of the receiver that the sender admitted last, if it has a record of one.
    pub last_met: Option<LastMet>,
    /// The largest append request that the sender accepts in several frames, in bytes.
    pub request_bytes_max: u32,
    /// The Unix time in seconds at which the sender last learned that it was restored, or 0. Each
    /// restore of one data directory has a higher value than the one before.
    pub last_restore: u64,
    /// The ages that belong to `ancestors` and `last_met`, or `None` before protocol version 10.
    pub ages: Option<Ages>,
}

/// How far some incarnations have come. An *age* is a counter that a running node keeps raising on
/// disk, so that a copy of the disk falls behind. An age of 0 is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ages {
    /// The last age of each of [`Introduction::ancestors`], according to the sender's disk.
    pub ancestors: Vec<u32>,
    /// The highest age that the incarnation in [`Introduction::last_met`] has announced to the sender.
    pub last_met: u32,
}

/// The sender's record of the receiver. It lets two nodes find out that each of them considers the
/// other to be an outdated copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LastMet {
    /// The epoch of the recorded incarnation.
    pub epoch: u64,
    /// The low 64 bits of its boot ID.
    pub boot: u64,
    /// Whether an operator has told the sender to admit an older copy of the receiver.
    pub forgotten: bool,
}

/// The first handshake message, sent by the dialling node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hello {
    /// The lowest protocol version that the dialer supports.
    pub version_min: u16,
    /// The highest protocol version that the dialer supports.
    pub version_max: u16,
    /// The node that the dialer wants to reach.
    pub to: NodeId,
    /// Information about the dialer.
    pub introduction: Introduction,
}

/// The second handshake message. The accepting node sends it after admitting the dialling node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Welcome {
    /// The protocol version that both sides will use.
    pub version: u16,
    /// The node ID that the acceptor read from the dialer's certificate.
    pub you: NodeId,
    /// Information about the acceptor.
    pub introduction: Introduction,
}

/// The final handshake message. The dialling node sends it to confirm that it now uses this
/// connection as its link, and may send calls immediately afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Confirm {
    /// The generation (dial sequence number) that was sent in the `Hello`.
    pub generation: u64,
}

/// Parses a message prefix and returns the number of bytes that follow it.
///
/// # Errors
///
/// Returns [`HandshakeError`] if the magic or kind is wrong or the length exceeds the limit.
/// Nothing has been allocated for the rest of the message at that point.
pub(crate) fn handshake_length(
    prefix: [u8; HANDSHAKE_PREFIX_BYTES],
    expected: HandshakeMessage,
) -> Result<usize, HandshakeError> {
    let [magic @ .., found, reserved, size_high, size_low] = prefix;
    if magic != MAGIC {
        return Err(HandshakeError::Magic);
    }
    let expected = expected as u8;
    if found != expected {
        return Err(HandshakeError::Kind { found, expected });
    }
    if reserved != 0 {
        return Err(HandshakeError::Field("reserved"));
    }

    let size = usize::from(u16::from_be_bytes([size_high, size_low]));
    let limit = HELLO_BYTES_MAX - HANDSHAKE_PREFIX_BYTES;
    if size > limit {
        return Err(HandshakeError::TooLarge { size, limit });
    }
    Ok(size)
}

/// Returns a complete message, which consists of the prefix and `fields`.
fn with_prefix(kind: HandshakeMessage, fields: &BytesMut) -> BytesMut {
    let mut message = BytesMut::with_capacity(HANDSHAKE_PREFIX_BYTES + fields.len());
    message.put_slice(&MAGIC);
    message.put_u8(kind as u8);
    message.put_u8(0);
    // The cluster name has at most 180 bytes, the ancestors 3,060, and the rest a fixed size.
    message.put_u16(u16::try_from(fields.len()).unwrap_or(u16::MAX));
    message.put_slice(fields);
    message
}

impl Introduction {
    fn encode(&self, fields: &mut BytesMut) {
        fields.put_u128(self.cluster_uid);
        fields.put_u64(self.from.get());
        fields.put_u128(self.boot);
        fields.put_u64(self.epoch);
        fields.put_u64(self.generation);
        fields.put_u64(self.features);
        fields.put_u8(self.codec);
        fields.put_u16(self.raft_wire);
        fields.put_u32(self.frame_bytes_max);
        fields.put_u32(self.entry_bytes_max);

        let name = self.cluster.as_str().as_bytes();
        fields.put_u8(u8::try_from(name.len()).unwrap_or(u8::MAX));
        fields.put_slice(name);

        fields.put_u64(self.release);
        fields.put_u8(self.restored.into());

        let count = u8::try_from(self.ancestors.len()).unwrap_or(u8::MAX);
        fields.put_u8(count);
        for boot in self.ancestors.iter().take(count.into()) {
            fields.put_u64(*boot);
        }

        match self.last_met {
            None => fields.put_u8(LAST_MET_NONE),
            Some(last) => {
                let tag = if last.forgotten {
                    LAST_MET_FORGOTTEN
                } else {
                    LAST_MET_REMEMBERED
                };
                fields.put_u8(tag);
                fields.put_u64(last.epoch);
                fields.put_u64(last.boot);
            }
        }

        fields.put_u32(self.request_bytes_max);
        if self.last_restore != 0 || self.ages.is_some() {
            fields.put_u64(self.last_restore);
        }
        if let Some(ages) = &self.ages {
            ages.encode(fields);
        }
    }

    fn decode(fields: &mut &[u8]) -> Result<Self, HandshakeError> {
        let mut introduction = Self {
            cluster_uid: fields.try_get_u128().map_err(short("cluster uid"))?,
            from: node_id(fields, "from")?,
            boot: fields.try_get_u128().map_err(short("boot"))?,
            epoch: fields.try_get_u64().map_err(short("epoch"))?,
            generation: fields.try_get_u64().map_err(short("generation"))?,
            features: fields.try_get_u64().map_err(short("features"))?,
            codec: fields.try_get_u8().map_err(short("codec"))?,
            raft_wire: fields.try_get_u16().map_err(short("raft wire"))?,
            frame_bytes_max: fields.try_get_u32().map_err(short("frame limit"))?,
            entry_bytes_max: fields.try_get_u32().map_err(short("entry limit"))?,
            cluster: cluster(fields)?,
            release: 0,
            restored: false,
            ancestors: Vec::new(),
            last_met: None,
            request_bytes_max: 0,
            last_restore: 0,
            ages: None,
        };

        // Protocol rule V5: the message of a peer that is too old may end before any of these fields.
        // Decode it anyway, so that the refusal can name the peer's version.
        if !fields.is_empty() {
            introduction.release = fields.try_get_u64().map_err(short("release"))?;
        }
        if !fields.is_empty() {
            introduction.restored = match fields.try_get_u8().map_err(short("restored"))? {
                0 => false,
                1 => true,
                _ => return Err(HandshakeError::Field("restored")),
            };
            let count = fields.try_get_u8().map_err(short("ancestors"))?;
            for _ in 0..count {
                let boot = fields.try_get_u64().map_err(short("ancestors"))?;
                introduction.ancestors.push(boot);
            }
        }
        if !fields.is_empty() {
            introduction.last_met = last_met(fields)?;
        }
        if !fields.is_empty() {
            introduction.request_bytes_max =
                fields.try_get_u32().map_err(short("request limit"))?;
        }
        // Protocol rule V9: in protocol version 9, a node that was never restored ends the message here.
        if !fields.is_empty() {
            introduction.last_restore = fields.try_get_u64().map_err(short("last restore"))?;
        }
        // Protocol rule V10: protocol version 9 ends the message here at the latest.
        if !fields.is_empty() {
            introduction.ages = Some(Ages::decode(fields)?);
        }

        if introduction.generation >= GENERATION_END {
            return Err(HandshakeError::Field("generation"));
        }
        if (introduction.frame_bytes_max as usize) < CONTROL_BODY_BYTES_MAX {
            return Err(HandshakeError::Field("frame limit"));
        }
        if introduction.entry_bytes_max == 0 {
            return Err(HandshakeError::Field("entry limit"));
        }
        Ok(introduction)
    }
}

impl Ages {
    fn encode(&self, fields: &mut BytesMut) {
        let count = u8::try_from(self.ancestors.len()).unwrap_or(u8::MAX);
        fields.put_u8(count);
        for age in self.ancestors.iter().take(count.into()) {
            fields.put_u32(*age);
        }
        fields.put_u32(self.last_met);
    }

    fn decode(fields: &mut &[u8]) -> Result<Self, HandshakeError> {
        let count = fields.try_get_u8().map_err(short("ages"))?;
        let mut ancestors = Vec::new();
        for _ in 0..count {
            ancestors.push(fields.try_get_u32().map_err(short("ages"))?);
        }
        Ok(Self {
            ancestors,
            last_met: fields.try_get_u32().map_err(short("ages"))?,
        })
    }
}

fn last_met(fields: &mut &[u8]) -> Result<Option<LastMet>, HandshakeError> {
    let forgotten = match fields.try_get_u8().map_err(short("last met"))? {
        LAST_MET_NONE => return Ok(None),
        LAST_MET_REMEMBERED => false,
        LAST_MET_FORGOTTEN => true,
        _ => return Err(HandshakeError::Field("last met")),
    };
    Ok(Some(LastMet {
        epoch: fields.try_get_u64().map_err(short("last met"))?,
        boot: fields.try_get_u64().map_err(short("last met"))?,
        forgotten,
    }))
}

fn cluster(fields: &mut &[u8]) -> Result<ClusterName, HandshakeError> {
    let length = fields.try_get_u8().map_err(short("cluster"))?;
    let bytes = fields
        .split_off(..usize::from(length))
        .ok_or(HandshakeError::Short("cluster"))?;
    let name = std::str::from_utf8(bytes).map_err(|_| HandshakeError::Field("cluster"))?;
    ClusterName::new(name).map_err(|_| HandshakeError::Field("cluster"))
}

/// Returns a closure that reports the message as truncated in `field`.
fn short(field: &'static str) -> impl FnOnce(TryGetError) -> HandshakeError {
    move |_| HandshakeError::Short(field)
}

fn node_id(fields: &mut &[u8], field: &'static str) -> Result<NodeId, HandshakeError> {
    let id = fields.try_get_u64().map_err(short(field))?;
    NodeId::new(id).map_err(|_| HandshakeError::Field(field))
}

impl Hello {
    /// Encodes the message, including its prefix.
    pub fn encode(&self) -> BytesMut {
        let mut fields = BytesMut::with_capacity(HELLO_BYTES_MAX);
        fields.put_u16(self.version_min);
        fields.put_u16(self.version_max);
        fields.put_u64(self.to.get());
        self.introduction.encode(&mut fields);
        with_prefix(HandshakeMessage::Hello, &fields)
    }

    /// Decodes the bytes after the prefix. Bytes after the last known field belong to a later
    /// protocol version and are ignored.
    ///
    /// # Errors
    ///
    /// Returns a [`HandshakeError`] that names the truncated or invalid field.
    pub fn decode(mut fields: &[u8]) -> Result<Self, HandshakeError> {
        Ok(Self {
            version_min: fields.try_get_u16().map_err(short("version min"))?,
            version_max: fields.try_get_u16().map_err(short("version max"))?,
            to: node_id(&mut fields, "to")?,
            introduction: Introduction::decode(&mut fields)?,
        })
    }
}

impl Welcome {
    /// Encodes the message, including its prefix.
    pub fn encode(&self) -> BytesMut {
        let mut fields = BytesMut::with_capacity(HELLO_BYTES_MAX);
        fields.put_u16(self.version);
        fields.put_u64(self.you.get());
        self.introduction.encode(&mut fields);
        with_prefix(HandshakeMessage::Welcome, &fields)
    }

    /// Decodes the bytes after the prefix, ignoring any unknown trailing fields.
    ///
    /// # Errors
    ///
    /// Returns a [`HandshakeError`] that names the truncated or invalid field.
    pub fn decode(mut fields: &[u8]) -> Result<Self, HandshakeError> {
        Ok(Self {
            version: fields.try_get_u16().map_err(short("version"))?,
            you: node_id(&mut fields, "you")?,
            introduction: Introduction::decode(&mut fields)?,
        })
    }
}

impl Confirm {
    /// Creates a confirmation for the `Hello` with the given generation.
    pub const fn new(generation: u64) -> Self {
        Self { generation }
    }

    /// Encodes the message, including its prefix.
    pub fn encode(&self) -> BytesMut {
        let mut fields = BytesMut::with_capacity(8);
        fields.put_u64(self.generation);
        with_prefix(HandshakeMessage::Confirm, &fields)
    }

    /// Decodes the bytes after the prefix, ignoring any unknown trailing fields.
    ///
    /// # Errors
    ///
    /// Returns [`HandshakeError::Short`] if the generation is missing.
    pub fn decode(mut fields: &[u8]) -> Result<Self, HandshakeError> {
        let generation = fields.try_get_u64().map_err(short("generation"))?;
        Ok(Self { generation })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::golden::{ages, introduction};
    use proptest::prelude::*;

    fn hello() -> Hello {
        let to = NodeId::new(11).unwrap();
        Hello {
            version_min: 1,
            version_max: 2,
            to,
            introduction: introduction(),
        }
    }

    fn fields(message: &[u8], kind: HandshakeMessage) -> Vec<u8> {
        let prefix = message[..HANDSHAKE_PREFIX_BYTES].try_into().unwrap();
        let size = handshake_length(prefix, kind).unwrap();
        assert_eq!(message.len(), HANDSHAKE_PREFIX_BYTES + size);
        message[HANDSHAKE_PREFIX_BYTES..].to_vec()
    }

    /// Protocol rules H4, V2: unknown fields at the end of a handshake message are ignored, so that
    /// a later protocol version may append fields.
    #[test]
    fn later_fields_are_skipped() {
        let mut hello = hello();
        hello.introduction.ages = Some(ages());
        let mut bytes = fields(&hello.encode(), HandshakeMessage::Hello);
        bytes.extend([1, 2, 3]);
        assert_eq!(Hello::decode(&bytes), Ok(hello));
    }

    /// Protocol rule V10: a `Hello` has either all of its ages or none.
    #[test]
    fn hello_that_ends_inside_its_ages_is_rejected() {
        let mut hello = hello();
        let without_ages = fields(&hello.encode(), HandshakeMessage::Hello).len();
        hello.introduction.ages = Some(ages());
        let bytes = fields(&hello.encode(), HandshakeMessage::Hello);
        for end in without_ages + 1..bytes.len() {
            assert_eq!(
                Hello::decode(&bytes[..end]),
                Err(HandshakeError::Short("ages"))
            );
        }
    }

    /// Protocol rules V5 to V9: a truncated `Hello` is rejected. The exception is a `Hello` that ends
    /// exactly where an earlier release's `Hello` ends, because those releases send fewer fields.
    #[test]
    fn truncated_hello_is_rejected_unless_an_earlier_release_ends_there() {
        let bytes = fields(&hello().encode(), HandshakeMessage::Hello);
        let fifth = bytes.len() - 8;
        let fourth = fifth - 4;
        let third = fourth - 17;
        let second = third - 18;
        let first = second - 8;
        let ends = [first, second, third, fourth, fifth];
        for end in (0..bytes.len()).filter(|end| !ends.contains(end)) {
            assert!(matches!(
                Hello::decode(&bytes[..end]),
                Err(HandshakeError::Short(_))
            ));
        }
        let hello = Hello::decode(&bytes[..first]);
        assert_eq!(hello.map(|hello| hello.introduction.release), Ok(0));
        let introduction = Hello::decode(&bytes[..second]).unwrap().introduction;
        assert_eq!((introduction.release, introduction.restored), (11, false));
        assert!(introduction.ancestors.is_empty());
        let introduction = Hello::decode(&bytes[..third]).unwrap().introduction;
        assert_eq!(
            (introduction.ancestors, introduction.last_met),
            (vec![12, 13], None)
        );
        let introduction = Hello::decode(&bytes[..fourth]).unwrap().introduction;
        assert!(introduction.last_met.is_some() && introduction.request_bytes_max == 0);
        let never_restored = Hello::decode(&bytes[..fifth]).unwrap();
        assert_eq!(never_restored.introduction.last_restore, 0);
        assert_eq!(
            fields(&never_restored.encode(), HandshakeMessage::Hello),
            bytes[..fifth]
        );
    }

    /// Protocol rule H2: the size limit of a handshake message is checked using only the prefix,
    /// before the rest of the message is read.
    #[test]
    fn length_is_accepted_at_the_limit_and_rejected_above_it() {
        let limit = HELLO_BYTES_MAX - HANDSHAKE_PREFIX_BYTES;
        let prefix = |size: usize| {
            let mut prefix = *b"QCFT\x01\x00\x00\x00";
            prefix[6..].copy_from_slice(&u16::try_from(size).unwrap().to_be_bytes());
            handshake_length(prefix, HandshakeMessage::Hello)
        };
        assert_eq!(prefix(limit), Ok(limit));
        assert_eq!(
            prefix(limit + 1),
            Err(HandshakeError::TooLarge {
                size: limit + 1,
                limit
            })
        );
    }

    /// Protocol rules H2, H4: invalid values are rejected.
    #[test]
    fn id_zero_and_a_foreign_magic_are_refused() {
        let mut bytes = fields(&hello().encode(), HandshakeMessage::Hello);
        bytes[4..12].fill(0);
        assert_eq!(Hello::decode(&bytes), Err(HandshakeError::Field("to")));
        assert_eq!(
            handshake_length(*b"HTTP/1.1", HandshakeMessage::Hello),
            Err(HandshakeError::Magic)
        );
        let kind = handshake_length(*b"QCFT\x02\x00\x00\x00", HandshakeMessage::Hello);
        assert_eq!(
            kind,
            Err(HandshakeError::Kind {
                found: 2,
                expected: 1
            })
        );
    }

    /// Protocol rule H4: a very large generation (dial sequence number) is rejected, because no
    /// later dial could take priority over it.
    #[test]
    fn generation_must_be_below_the_limit() {
        let decoded = |generation: u64| {
            let mut hello = hello();
            hello.introduction.generation = generation;
            Hello::decode(&fields(&hello.encode(), HandshakeMessage::Hello))
                .map(|hello| hello.introduction.generation)
        };
        assert_eq!(decoded(GENERATION_END - 1), Ok(GENERATION_END - 1));
        for generation in [GENERATION_END, u64::MAX] {
            assert_eq!(
                decoded(generation),
                Err(HandshakeError::Field("generation"))
            );
        }
    }

    /// Protocol rule H4: a handshake is rejected if the peer's announced limits are too small for a
    /// maximum-size Control frame or a non-empty log entry.
    #[test]
    fn announced_limits_below_the_minimum_are_rejected() {
        let decoded = |frame_bytes_max: usize, entry_bytes_max: u32| {
            let mut hello = hello();
            hello.introduction.frame_bytes_max = u32::try_from(frame_bytes_max).unwrap();
            hello.introduction.entry_bytes_max = entry_bytes_max;
            Hello::decode(&fields(&hello.encode(), HandshakeMessage::Hello)).map(drop)
        };
        let least = CONTROL_BODY_BYTES_MAX;
        assert_eq!(decoded(least, 1), Ok(()));
        let error = |field| Err(HandshakeError::Field(field));
        assert_eq!(decoded(least - 1, 1), error("frame limit"));
        assert_eq!(decoded(least, 0), error("entry limit"));
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_does_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            drop(Hello::decode(&bytes));
            drop(Welcome::decode(&bytes));
            drop(Confirm::decode(&bytes));
        }
    }
}
