//! Lets an application refuse a command that could not be replicated, before it enters the log.

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codec::CodecError;
use super::host_value::{LeaderLog, ValueEncoder, ValueForm, size_up_to};
use super::wire::FrameLimits;
use crate::TransportHandle;
use crate::frame::PROTOCOL_VERSION;
use crate::limits::REQUEST_OVERHEAD_BYTES;

/// The encoder and the size limit for the commands that are sent to a peer.
#[derive(Clone, Copy, PartialEq, Eq)]
struct CommandLimit {
    encoder: ValueEncoder,
    bytes: usize,
}

impl CommandLimit {
    const fn new(encoder: ValueEncoder, request_bytes: usize) -> Self {
        Self {
            encoder,
            bytes: request_bytes - REQUEST_OVERHEAD_BYTES,
        }
    }

    const fn check_size(self, size: usize) -> Result<(), CodecError> {
        if size > self.bytes {
            return Err(CodecError::TooLong {
                size,
                limit: self.bytes,
            });
        }
        Ok(())
    }
}

impl TransportHandle {
    /// Checks that `command` can be replicated, and stored in the log of `quicraft-storage`. Call
    /// this before openraft's `client_write`, because an entry stops its group if it is too large
    /// or does not round-trip through any encoding.
    ///
    /// The limit is the smallest [`replicated_entry_bytes_max`] of this node and the peers to which it has
    /// a link. It is about 8 MiB while a peer uses a protocol version below 8.
    ///
    /// A command above the limit is refused after its size has been computed, which allocates no
    /// memory. Any other command is encoded and decoded as for replication, which takes a few
    /// milliseconds per MiB.
    ///
    /// # Errors
    ///
    /// Returns [`CodecError::TooLong`] with the size and the limit, or another error of
    /// [`ValueEncoder::encode`].
    ///
    /// [`replicated_entry_bytes_max`]: crate::TransportConfig::replicated_entry_bytes_max
    pub fn check_command<D: Serialize + DeserializeOwned>(
        &self,
        command: &D,
    ) -> Result<(), CodecError> {
        let packed_size = size_up_to(command, usize::MAX)?;
        for limit in self.command_limits() {
            limit.check_size(packed_size)?;
            let mut bytes = BytesMut::new();
            // The default log remembers no entries, so the index does not matter.
            let log = LeaderLog::default();
            let index = 0;
            let size = log.write(limit.encoder, index, command, limit.bytes, &mut bytes)?;
            limit.check_size(size)?;
        }
        Ok(())
    }

    /// Returns the distinct limits of the members, starting with the lowest, or this node's own limit if
    /// it has no peers.
    fn command_limits(&self) -> Vec<CommandLimit> {
        let mut limits = Vec::new();
        for peer in self.local.peers() {
            let frames = FrameLimits::of(&peer);
            let limit = CommandLimit::new(frames.encoder, frames.request_bytes);
            if self.local.is_member(peer.id()) && !limits.contains(&limit) {
                limits.push(limit);
            }
        }

        if limits.is_empty() {
            let encoder = ValueForm::Named.encoder().for_entries(PROTOCOL_VERSION);
            limits.push(CommandLimit::new(
                encoder,
                self.config().request_bytes_max(),
            ));
        }
        limits.sort_by_key(|limit| limit.bytes);
        limits
    }
}
