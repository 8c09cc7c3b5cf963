//! Handshake messages encoded independently from PROTOCOL.md, so that tests can send messages that
//! the transport never would.

use bytes::{BufMut, Bytes, BytesMut};
use quicraft_transport::internal::frame::{PROTOCOL_VERSION, RAFT_WIRE_VERSION};
use quicraft_transport::internal::{Codec, RaftCodec};

/// The fields of a `Hello`. [`RawHello::new`] creates a valid one.
#[derive(Debug, Clone)]
pub struct RawHello {
    /// The lowest supported protocol version.
    pub version_min: u16,
    /// The highest supported protocol version.
    pub version_max: u16,
    /// The intended recipient.
    pub to: u64,
    /// The ID of the bootstrapped cluster.
    pub cluster_uid: u128,
    /// The sender.
    pub from: u64,
    /// The sender's boot ID.
    pub boot: u128,
    /// The sender's epoch.
    pub epoch: u64,
    /// The sender's dial counter.
    pub generation: u64,
    /// Optional feature flags.
    pub features: u64,
    /// The codec of message bodies.
    pub codec: u8,
    /// The version of the Raft messages.
    pub raft_wire: u16,
    /// The largest frame body that the sender accepts.
    pub frame_bytes_max: u32,
    /// The largest log entry that the sender accepts.
    pub entry_bytes_max: u32,
    /// The name of the cluster.
    pub cluster: String,
    /// The sender's application release. `None` omits the field, as the earliest nodes do.
    pub release: Option<u64>,
}

impl RawHello {
    /// Creates the `Hello` that a correct node sends on its first dial.
    pub fn new(from: u64, to: u64) -> Self {
        Self {
            version_min: PROTOCOL_VERSION,
            version_max: PROTOCOL_VERSION,
            to,
            cluster_uid: 0,
            from,
            boot: 0x5eed,
            epoch: 0,
            generation: 1,
            features: 0,
            codec: RaftCodec::ID,
            raft_wire: RAFT_WIRE_VERSION,
            frame_bytes_max: 8 << 20,
            entry_bytes_max: 4 << 20,
            cluster: "sim.example".to_owned(),
            release: Some(0),
        }
    }

    /// Encodes the fields as a `Hello`.
    ///
    /// # Panics
    ///
    /// If the cluster name is longer than 255 bytes.
    pub fn encode(&self) -> Bytes {
        let mut fields = BytesMut::new();
        fields.put_u16(self.version_min);
        fields.put_u16(self.version_max);
        fields.put_u64(self.to);
        self.introduce(&mut fields);
        message(1, &fields)
    }

    /// Encodes the fields as a `Welcome`. `version_max` is the negotiated version, and `to` is the
    /// node that the acceptor read from the dialer's certificate.
    ///
    /// # Panics
    ///
    /// If the cluster name is longer than 255 bytes.
    pub fn encode_welcome(&self) -> Bytes {
        let mut fields = BytesMut::new();
        fields.put_u16(self.version_max);
        fields.put_u64(self.to);
        self.introduce(&mut fields);
        message(2, &fields)
    }

    fn introduce(&self, fields: &mut BytesMut) {
        fields.put_u128(self.cluster_uid);
        fields.put_u64(self.from);
        fields.put_u128(self.boot);
        fields.put_u64(self.epoch);
        fields.put_u64(self.generation);
        fields.put_u64(self.features);
        fields.put_u8(self.codec);
        fields.put_u16(self.raft_wire);
        fields.put_u32(self.frame_bytes_max);
        fields.put_u32(self.entry_bytes_max);
        let Ok(length) = u8::try_from(self.cluster.len()) else {
            panic!("the cluster name is longer than 255 bytes");
        };
        fields.put_u8(length);
        fields.put_slice(self.cluster.as_bytes());
        if let Some(release) = self.release {
            fields.put_u64(release);
        }
    }
}

/// Encodes the `Confirm` for a `Hello` of this generation.
pub fn confirm(generation: u64) -> Bytes {
    message(3, &generation.to_be_bytes())
}

fn message(kind: u8, fields: &[u8]) -> Bytes {
    let mut message = BytesMut::new();
    message.put_slice(b"QCFT");
    message.put_u8(kind);
    message.put_u8(0);
    let Ok(length) = u16::try_from(fields.len()) else {
        panic!("the handshake message is longer than 65,535 bytes");
    };
    message.put_u16(length);
    message.put_slice(fields);
    message.freeze()
}
