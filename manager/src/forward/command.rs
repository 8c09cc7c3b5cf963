//! Encodes commands for forwarding, and limits their size so that followers accept the resulting
//! log entries.

use bytes::{Bytes, BytesMut};
use quicraft_transport::openraft_010::{CodecError, ValueForm, encode_value, written_form};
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
    config.frame_bytes_max.saturating_sub(2)
}

/// Checks that the entry for `command` is within the entry size limit of `config`.
pub(crate) fn fits_log(
    config: &TransportConfig,
    form: ValueForm,
    command: &[u8],
) -> Result<(), MemberError> {
    let (size, written) = match form {
        ValueForm::Positional => (command.len(), form),
        ValueForm::Named => (
            command.len().saturating_sub(1),
            written_form(command).unwrap_or(form),
        ),
    };
    let limit = command_bytes_max(config, written);
    if size <= limit {
        Ok(())
    } else {
        Err(MemberError::TooLarge { size, limit })
    }
}

/// Encodes a command for a leader that accepts [`ValueForm::Named`], the encoding with field names.
///
/// Returns an error if followers would reject the command's log entry. Such an entry would stall
/// the group: no follower would accept that entry or any later entry, and the leader would not be
/// replaced.
pub(super) fn encode_command<T: Serialize + DeserializeOwned>(
    handle: &TransportHandle,
    command: &T,
) -> Result<BytesMut, MemberError> {
    let mut bytes = BytesMut::with_capacity(256);
    let named_max = command_bytes_max(handle.config(), ValueForm::Named);
    encode_value(command, ValueForm::Named, named_max, &mut bytes).map_err(unsendable)?;
    if ValueForm::of_cluster(handle) == ValueForm::Positional {
        // A follower that only reads the positional form would fail on this command, or decode a
        // different one.
        encode_value(command, ValueForm::Positional, 0, &mut BytesMut::new())
            .map_err(unsendable)?;
    }
    fits_log(handle.config(), ValueForm::Named, &bytes)?;
    Ok(bytes)
}

/// Encodes `command` in `form`, which is the encoding that the target node expects. If the caller
/// already has the result of [`encode_command`], it passes those bytes as `encoded`.
pub(super) fn command_body<T: Serialize + DeserializeOwned>(
    handle: &TransportHandle,
    command: &T,
    encoded: Option<&Bytes>,
    form: ValueForm,
) -> Result<Bytes, MemberError> {
    match (form, encoded) {
        (ValueForm::Named, Some(encoded)) => Ok(encoded.clone()),
        (ValueForm::Named, None) => Ok(encode_command(handle, command)?.freeze()),
        (ValueForm::Positional, _) => {
            let mut body = BytesMut::new();
            encode_value(command, form, 0, &mut body).map_err(unsendable)?;
            Ok(body.freeze())
        }
    }
}

fn unsendable(error: CodecError) -> MemberError {
    MemberError::Unsendable(error.in_full())
}

#[cfg(test)]
mod tests {
    use openraft::impls::leader_id_adv::LeaderId;
    use openraft::type_config::alias::EntryPayloadOf;
    use openraft::{Entry, LogId};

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
            let fits = |size| fits_log(&config, ValueForm::Named, &command(first, size));
            assert_eq!(
                (fits(limit), fits(limit + 1)),
                (Ok(()), too_large(limit + 1, limit))
            );
        }
        let fits = |size| fits_log(&config, ValueForm::Positional, &vec![0; size]);
        assert_eq!((fits(936), fits(937)), (Ok(()), too_large(937, 936)));
        config.entry_bytes_max = 1;
        assert_eq!(command_bytes_max(&config, ValueForm::Named), 0);
    }
}
