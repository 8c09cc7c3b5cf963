//! Lets an application refuse a command that could not be replicated, before it enters the log.

use bytes::BytesMut;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codec::CodecError;
use super::host_value::{LeaderLog, check_command_is_written, size_up_to};
use crate::limits::REQUEST_OVERHEAD_BYTES;
use crate::{Peer, TransportHandle};

impl TransportHandle {
    /// Checks that `command` can be replicated, and stored in the log of `quicraft-storage`. Call
    /// this before openraft's `client_write`, because an entry stops its group if it is too large
    /// or does not round-trip through any encoding.
    ///
    /// The limit is the smallest [`replicated_entry_bytes_max`] of this node and the peers to which it has
    /// a link.
    ///
    /// A command above the limit is refused after its size has been computed, which allocates no
    /// memory. Any other command is encoded and decoded as for replication, which takes a few
    /// milliseconds per MiB.
    ///
    /// # Errors
    ///
    /// Returns [`CodecError::TooLong`] with the size and the limit, [`CodecError::UnwrittenField`]
    /// if a field has `skip_serializing`, or another [`CodecError`] if the command cannot be
    /// encoded, or would change when it is decoded.
    ///
    /// [`replicated_entry_bytes_max`]: crate::TransportConfig::replicated_entry_bytes_max
    pub fn check_command<D: Serialize + DeserializeOwned>(
        &self,
        command: &D,
    ) -> Result<(), CodecError> {
        let limit = self.command_bytes_max();
        check_size(size_up_to(command, usize::MAX)?, limit)?;
        // The default log remembers no entries, so the index does not matter.
        let index = 0;
        let mut encoded = BytesMut::new();
        let size = LeaderLog::default().write(index, command, limit, &mut encoded)?;
        check_size(size, limit)?;
        check_command_is_written(command, &encoded)
    }

    /// Returns the size of the largest command that this node and all other members accept.
    fn command_bytes_max(&self) -> usize {
        let request_bytes = self
            .local
            .peers()
            .iter()
            .filter(|peer| self.local.is_member(peer.id()))
            .map(Peer::request_bytes_max)
            .fold(self.config().request_bytes_max(), usize::min);
        request_bytes - REQUEST_OVERHEAD_BYTES
    }
}

const fn check_size(size: usize, limit: usize) -> Result<(), CodecError> {
    if size > limit {
        return Err(CodecError::TooLong { size, limit });
    }
    Ok(())
}
