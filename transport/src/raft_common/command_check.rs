//! Lets an application refuse a command that could not be replicated, before it enters the log.

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codec::CodecError;
use super::host_value::{ValueEncoder, ValueForm, size_up_to};
use super::wire::FrameLimits;
use crate::TransportHandle;
use crate::limits::REQUEST_OVERHEAD_BYTES;
use crate::link::Peer;

/// The factor by which the encodings for unusual types may exceed the usual one.
const FALLBACK_FACTOR: usize = 8;

impl TransportHandle {
    /// Checks that `command` is small enough to be replicated. Call this before openraft's
    /// `client_write`, because an entry that is too large stops its group.
    ///
    /// The limit is the smallest [`replicated_entry_bytes_max`] of this node and the peers to which it has
    /// a link. It is about 8 MiB while a peer uses a protocol version below 8.
    ///
    /// The check only counts bytes, and allocates no memory for them. Only a command with more than an
    /// eighth of the limit is also encoded, which takes a few milliseconds per MiB.
    ///
    /// # Errors
    ///
    /// Returns [`CodecError::TooLong`] with the size and the limit. A command that had to be encoded can
    /// also fail with the other errors of [`ValueEncoder::encode`].
    ///
    /// [`replicated_entry_bytes_max`]: crate::TransportConfig::replicated_entry_bytes_max
    pub fn check_command<D: Serialize + DeserializeOwned>(
        &self,
        command: &D,
    ) -> Result<(), CodecError> {
        let (encoder, limit) = self.command_limit();
        let mut size = size_up_to(command, usize::MAX);
        if (limit / FALLBACK_FACTOR..=limit).contains(&size) {
            size = encoder.encode(command, limit, &mut BytesMut::new())?.0;
        }
        match size > limit {
            true => Err(CodecError::TooLong { size, limit }),
            false => Ok(()),
        }
    }

    /// Returns the encoder and the limit for the peer that accepts the least.
    fn command_limit(&self) -> (ValueEncoder, usize) {
        let peers = self.local.peers().into_iter();
        let members = peers.filter(|peer| self.local.is_member(peer.id()));
        let least = members.min_by_key(Peer::request_bytes_max);
        let (encoder, request_bytes) = match least.as_ref().map(FrameLimits::of) {
            Some(limits) => (limits.encoder, limits.request_bytes),
            None => (
                ValueForm::Named.encoder().for_appends(),
                self.config().request_bytes_max(),
            ),
        };
        (encoder, request_bytes - REQUEST_OVERHEAD_BYTES)
    }
}
