//! Encodes commands for forwarding, and limits their size so that followers accept the resulting
//! log entries.

use std::cell::Cell;
use std::ops::RangeInclusive;

use bytes::{Bytes, BytesMut};
use quicraft_transport::internal::{ValueForm, written_form};
use quicraft_transport::openraft_010::CodecError;
use quicraft_transport::{TransportConfig, TransportHandle};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::MemberError;

/// Returns how many bytes of a log entry are reserved for everything other than the command.
///
/// openraft's log ID and the entry kind need at most 97 bytes when encoded with field names, and 28
/// bytes without. The application's own types may need a few more.
const fn entry_overhead(form: ValueForm) -> usize {
    match form {
        ValueForm::Named => 128,
        ValueForm::Positional => 64,
    }
}

/// Returns the maximum size in bytes of a command encoded in `form`. A larger command would exceed
/// the log entry limit in `config`.
const fn command_bytes_max(config: &TransportConfig, form: ValueForm) -> usize {
    config.entry_bytes_max.saturating_sub(entry_overhead(form))
}

/// Returns the maximum size in bytes of the response to a command, given the frame size limit in
/// `config`.
pub(crate) const fn answer_bytes_max(config: &TransportConfig) -> usize {
    // One byte is the response's tag, and one names the form in which the rest is written.
    config.frame_bytes_max.saturating_sub(2)
}

/// Checks that the entry for `command` is within the entry size limit of `config`.
pub(crate) fn fits_log(config: &TransportConfig, command: &[u8]) -> Result<(), MemberError> {
    // The first byte names the form in which the rest is written.
    let size = command.len().saturating_sub(1);
    let written = written_form(command).unwrap_or(ValueForm::Named);
    let limit = command_bytes_max(config, written);
    if size <= limit {
        Ok(())
    } else {
        Err(MemberError::TooLarge { size, limit })
    }
}

/// A command that has passed two checks: it survives its encoding, and its log entry
/// is small enough for followers to accept.
pub(crate) struct Checked<T> {
    /// The command after it was encoded and decoded again, which is how other nodes will see it.
    /// The leader applies this copy too, so that the replicas agree even if serialization loses
    /// data, such as a skipped field.
    pub(crate) command: T,
    /// The size of the encoded command in bytes.
    pub(super) size: usize,
    /// The encoded command. Only set if the command was
    /// expected to be sent to another node.
    encoded: Option<Bytes>,
}

/// The initial and the largest capacity of [`BUFFER`], in bytes.
const BUFFER_BYTES: RangeInclusive<usize> = 256..=(16 << 10);

thread_local! {
    /// A reusable buffer for commands that are encoded only to be checked, not to be sent. It saves
    /// the leader an allocation per command.
    static BUFFER: Cell<BytesMut> = Cell::default();
}

impl<T: Serialize + DeserializeOwned> Checked<T> {
    /// Checks that `command` can be decoded and is not too large. Pass `true` for `will_be_sent` if
    /// the command will be forwarded to another node, so that the encoded bytes are kept.
    ///
    /// Fails if followers would reject the entry. Such an entry would stall the group: no follower
    /// would accept it or any later entry, while the leader would stay in office.
    pub(crate) fn new(
        handle: &TransportHandle,
        command: T,
        will_be_sent: bool,
    ) -> Result<Self, MemberError> {
        let mut bytes = BUFFER.take();
        bytes.reserve(*BUFFER_BYTES.start());
        let decoded = encode(handle.config(), &command, &mut bytes)?;
        let command = decoded.unwrap_or(command);
        let size = bytes.len();

        let mut encoded = None;
        if will_be_sent {
            encoded = Some(bytes.freeze());
        } else if BUFFER_BYTES.contains(&bytes.capacity()) {
            bytes.clear();
            BUFFER.set(bytes);
        }
        Ok(Self {
            command,
            size,
            encoded,
        })
    }

    /// Returns the encoded command, as the body of a request that forwards the
    /// proposal. Reuses the bytes from the check if they were kept.
    pub(super) fn body(&self, config: &TransportConfig) -> Result<Bytes, MemberError> {
        if let Some(bytes) = &self.encoded {
            return Ok(bytes.clone());
        }
        let mut bytes = BytesMut::new();
        encode(config, &self.command, &mut bytes)?;
        Ok(bytes.freeze())
    }
}

/// Encodes `command` into the empty buffer `into`, checks its size, and returns its decoded copy if
/// that can differ.
fn encode<T: Serialize + DeserializeOwned>(
    config: &TransportConfig,
    command: &T,
    into: &mut BytesMut,
) -> Result<Option<T>, MemberError> {
    let limit = command_bytes_max(config, ValueForm::Named);
    let encoder = ValueForm::Named.encoder().limiting_depth();
    let may_ignore = |_field: &str| false;
    let encoded = encoder.write(command, limit, may_ignore, into);
    let decoded = encoded.map_err(|error| match error {
        CodecError::TooLong { size, .. } => MemberError::TooLarge { size, limit },
        error => MemberError::Unsendable(error.in_full()),
    })?;
    fits_log(config, into)?;
    Ok(decoded)
}

#[cfg(test)]
mod tests {
    use openraft::impls::leader_id_adv::LeaderId;
    use openraft::type_config::alias::EntryPayloadOf;
    use openraft::{Entry, LogId};
    use quicraft_transport::internal::encode_value;

    use super::*;

    openraft::declare_raft_types!(Types: D = String, R = (), Node = ());

    fn size(value: &(impl Serialize + DeserializeOwned), form: ValueForm) -> usize {
        encode_value(value, form, usize::MAX, &mut BytesMut::new()).unwrap()
    }

    #[test]
    fn entry_overhead_fits_the_reserved_bytes() {
        let leader = LeaderId {
            term: u64::MAX,
            node_id: u64::MAX,
        };
        for form in [ValueForm::Named, ValueForm::Positional] {
            let command = "x".repeat(1_000);
            let command_size = size(&command, form);
            let entry = Entry {
                log_id: LogId::new(leader, u64::MAX),
                payload: EntryPayloadOf::<Types>::Normal(command),
            };
            let overhead = size(&entry, form) - command_size;
            assert!(overhead <= entry_overhead(form), "{overhead}");
        }
    }

    /// Checks commands at the size limit and one byte over the limit, in both encodings.
    #[test]
    fn command_limit_is_the_entry_limit_minus_overhead() {
        let mut config = TransportConfig::default();
        config.entry_bytes_max = 1_000;
        let too_large = |size, limit| Err(MemberError::TooLarge { size, limit });
        let command = |form: u8, size: usize| [&[form][..], &vec![0; size]].concat();
        for (first, limit) in [(0, 872), (1, 936)] {
            let fits = |size| fits_log(&config, &command(first, size));
            assert_eq!(
                (fits(limit), fits(limit + 1)),
                (Ok(()), too_large(limit + 1, limit))
            );
        }
        config.entry_bytes_max = 1;
        assert_eq!(command_bytes_max(&config, ValueForm::Named), 0);
    }
}
