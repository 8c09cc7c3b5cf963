//! The wire format of several proposals in one call, and of their responses (PROTOCOL.md, M2).
//!
//! Both directions are a sequence of items. Each item has a label, a length and that many bytes.
//! The label of a command is its timeout, and the label of a response says whether it is a refusal.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use quicraft_transport::{Refusal, RefusalCode};

/// The maximum number of requests in a batch. With short responses, the reply then stays below the size
/// from which the Call lane has to confirm its receipt.
pub(crate) const REQUESTS_MAX: usize = 64;

/// The size of the label and the length that precede each item, in bytes.
pub(crate) const ITEM_BYTES: usize = 8;

/// The size of the field that precedes the commands, in bytes.
pub(super) const HEAD_BYTES: usize = 4;

/// The label of a response that is not a refusal.
const REPLY: u32 = u32::MAX;

/// The body of a call or a reply is not a valid batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    #[error("the batch is truncated")]
    Truncated,
    #[error("the batch has more than {REQUESTS_MAX} items")]
    TooMany,
}

/// The contents of a call.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Commands {
    /// The size of the largest reply that the caller accepts, in bytes.
    pub(crate) reply_bytes_max: usize,
    /// Each encoded command, and the time that it has left.
    pub(crate) commands: Vec<(Duration, Bytes)>,
}

impl Commands {
    pub(crate) fn encode(&self) -> Bytes {
        let items_bytes: usize = self
            .commands
            .iter()
            .map(|(_, command)| ITEM_BYTES + command.len())
            .sum();
        let mut body = BytesMut::with_capacity(HEAD_BYTES + items_bytes);
        body.put_u32_le(saturated(self.reply_bytes_max));
        for (time_left, command) in &self.commands {
            let millis = saturated(time_left.as_micros().div_ceil(1_000));
            put_item(&mut body, millis, command);
        }
        body.freeze()
    }

    pub(crate) fn decode(mut body: Bytes) -> Result<Self, Malformed> {
        let reply_bytes_max = body.try_get_u32_le().map_err(|_| Malformed::Truncated)?;
        let commands = items(body, |millis, command| {
            (Duration::from_millis(millis.into()), command)
        })?;
        Ok(Self {
            reply_bytes_max: reply_bytes_max as usize,
            commands,
        })
    }

    /// Returns the number of commands in `body`, or 0 if it is malformed.
    pub(crate) fn count(body: &Bytes) -> u32 {
        let body = body.slice(HEAD_BYTES.min(body.len())..);
        items(body, |_, _| ()).map_or(0, |items| saturated(items.len()))
    }
}

/// Appends the response to one command to a `reply`.
pub(crate) fn put_response(reply: &mut BytesMut, response: Result<&[u8], &Refusal>) {
    match response {
        Ok(bytes) => put_item(reply, REPLY, bytes),
        Err(Refusal { code, text, .. }) => put_item(reply, code.to_wire().into(), text.as_bytes()),
    }
}

/// Decodes the responses in a `reply`. Each is what a call with only that command would return.
pub(crate) fn responses(reply: Bytes) -> Result<Vec<Result<Bytes, Refusal>>, Malformed> {
    // Every refusal code fits in 16 bits, and `REPLY` does not.
    items(reply, |label, bytes| match u16::try_from(label) {
        Ok(code) => Err(Refusal::new(
            RefusalCode::from_wire(code),
            String::from_utf8_lossy(&bytes),
        )),
        Err(_) => Ok(bytes),
    })
}

fn put_item(body: &mut BytesMut, label: u32, bytes: &[u8]) {
    body.put_u32_le(label);
    body.put_u32_le(saturated(bytes.len()));
    body.put_slice(bytes);
}

/// Splits `body` into its items, and converts the label and the bytes of each with `convert`.
fn items<T>(mut body: Bytes, convert: fn(u32, Bytes) -> T) -> Result<Vec<T>, Malformed> {
    let mut items = Vec::with_capacity(REQUESTS_MAX.min(body.len() / ITEM_BYTES));
    while !body.is_empty() {
        if items.len() == REQUESTS_MAX {
            return Err(Malformed::TooMany);
        }
        let label = body.try_get_u32_le().map_err(|_| Malformed::Truncated)?;
        let length = body.try_get_u32_le().map_err(|_| Malformed::Truncated)? as usize;
        if length > body.len() {
            return Err(Malformed::Truncated);
        }
        items.push(convert(label, body.split_to(length)));
    }
    Ok(items)
}

fn saturated(number: impl TryInto<u32>) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn commands(count: usize) -> Commands {
        let command = (Duration::from_millis(258), Bytes::from_static(b"ab"));
        Commands {
            reply_bytes_max: 1 << 16,
            commands: vec![command; count],
        }
    }

    #[test]
    fn responses_and_refusals_round_trip() {
        let (mut reply, refusal) = (BytesMut::new(), Refusal::new(RefusalCode::TooLarge, "c"));
        put_response(&mut reply, Ok(b"d"));
        put_response(&mut reply, Err(&refusal));
        let expected = vec![Ok(Bytes::from_static(b"d")), Err(refusal)];
        assert_eq!(responses(reply.freeze()), Ok(expected));
    }

    #[test]
    fn batch_is_refused_if_it_is_truncated_or_has_too_many_commands() {
        let decoded = |count| Commands::decode(commands(count).encode());
        assert_eq!(decoded(REQUESTS_MAX), Ok(commands(REQUESTS_MAX)));
        assert_eq!(decoded(REQUESTS_MAX + 1), Err(Malformed::TooMany));
        let body = commands(1).encode();
        for end in (0..body.len()).filter(|&end| end != HEAD_BYTES) {
            let truncated = Commands::decode(body.slice(..end));
            assert_eq!(truncated, Err(Malformed::Truncated), "{end}");
        }
    }

    proptest! {
        #[test]
        fn valid_input_is_encoded_back_unchanged_and_no_input_panics(
            body in prop::collection::vec(prop_oneof![6 => Just(0), 1 => 0..4_u8, 1 => any::<u8>()], 0..40)
        ) {
            let body = Bytes::from(body);
            drop(responses(body.clone()));
            if let Ok(commands) = Commands::decode(body.clone()) {
                prop_assert_eq!(commands.encode(), body);
            }
        }
    }
}
