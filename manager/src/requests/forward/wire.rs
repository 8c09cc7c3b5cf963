//! The wire format of forwarded requests and their responses.
//!
//! A request body holds only the command, because the frame already carries the group, the sender
//! and the deadline. A response is one tag byte that identifies the variant, followed by the
//! encoded payload. Commands and their results are application types, and are encoded with field names.

use bytes::{Bytes, BytesMut};
use openraft::ReadPolicy;
use quicraft_transport::internal::{Codec as _, RaftCodec, ValueForm};
use quicraft_transport::openraft_010::CodecError;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{Awaited, MemberError};

/// The method numbers of the requests that the manager sends to a group. Numbers below 256 belong
/// to the Raft RPCs.
pub(crate) mod method {
    /// The lowest number that is reserved for these methods.
    pub(crate) const FIRST: u16 = 0x100;

    /// Asks the leader which entry a state machine must have applied to serve a read now.
    pub(crate) const READ_POINT: u16 = 0x101;
    /// Asks the leader to take one step towards the desired role of a node. The response is the
    /// step taken, or a refusal.
    pub(crate) const CHANGE: u16 = 0x102;
    /// Asks the leader for the group's membership and replication progress.
    pub(crate) const PROGRESS: u16 = 0x103;
    /// Asks the leader to transfer leadership to a given node. The response confirms the transfer,
    /// or is a refusal.
    pub(crate) const TRANSFER: u16 = 0x104;
    /// Proposes a command to the leader. The response is the result of applying it.
    pub(crate) const PROPOSE: u16 = 0x105;
    /// Asks any member for the duration of the lease that it grants to a leader. The response is in
    /// milliseconds.
    pub(crate) const LEASE: u16 = 0x106;
    /// Asks the leader to compare the group's replicas. The response is the result.
    pub(crate) const COMPARE: u16 = 0x107;
    /// Asks any member to take one step of a comparison.
    pub(crate) const DIGEST: u16 = 0x108;
    /// Asks the leader to respond to an application's query. Both bodies are opaque bytes.
    pub(crate) const QUERY: u16 = 0x109;
    /// Asks the leader to change several votes in one joint change. The response is the step taken,
    /// or a refusal.
    pub(crate) const SET_VOTERS: u16 = 0x10a;
    /// Asks the leader to tell the members that an outvoted replica is right.
    pub(crate) const TRUST: u16 = 0x10b;
    /// Asks for the response to a [`PROPOSE`] that the receiver has [parked](super::parked).
    pub(crate) const OUTCOME: u16 = 0x10c;
    /// Makes several [`PROPOSE`] requests in one [batch](crate::batch).
    pub(crate) const PROPOSE_MANY: u16 = 0x10d;
    /// Like [`CHANGE`], but the leader takes no step that changes a vote.
    pub(crate) const PREPARE: u16 = 0x10e;

    /// Returns whether `method` takes a step of a membership change.
    pub(crate) const fn is_change(method: u16) -> bool {
        matches!(method, CHANGE | PREPARE | SET_VOTERS)
    }
}

/// The response to a request for a group's leader: a result, or one of the errors that are sent
/// over the wire.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer<T> {
    /// The request succeeded.
    Done(T),
    /// See [`MemberError::NotLeader`].
    NotLeader(Option<u64>),
    /// See [`MemberError::NotNow`].
    NotNow(String),
    /// See [`MemberError::Unknown`].
    Unknown(String),
    /// See [`MemberError::Failed`].
    Failed(String),
}

/// The first byte of [`Answer::Done`].
const DONE: u8 = 0;

/// The first byte of a response that has a ticket in place of an [`Answer`].
const PARKED: u8 = 5;

/// Replaces [`PARKED`] if the proposal waits for a majority.
const PARKED_UNCOMMITTED: u8 = 6;

/// Returns the response that tells a caller to request [`method::OUTCOME`] with `ticket`.
pub(crate) fn parked(ticket: u64, awaited: Awaited) -> Bytes {
    let tag = if awaited == Awaited::Majority {
        PARKED_UNCOMMITTED
    } else {
        PARKED
    };
    let mut response = Vec::with_capacity(1 + size_of::<u64>());
    response.push(tag);
    response.extend_from_slice(&ticket.to_le_bytes());
    response.into()
}

/// Returns the reason and the encoded ticket in a response from [`parked`], or `None` for any other
/// response.
pub(super) fn parked_ticket(response: &Bytes) -> Option<(Awaited, Bytes)> {
    let awaited = match *response.first()? {
        PARKED => Awaited::StateMachine,
        PARKED_UNCOMMITTED => Awaited::Majority,
        _ => return None,
    };
    Some((awaited, response.slice(1..)))
}

impl<T> From<Result<T, MemberError>> for Answer<T> {
    fn from(result: Result<T, MemberError>) -> Self {
        match result {
            Ok(result) => Self::Done(result),
            Err(MemberError::NotLeader(leader)) => Self::NotLeader(leader),
            Err(MemberError::Unknown(why)) => Self::Unknown(why),
            Err(MemberError::Failed(why)) => Self::Failed(why),
            Err(not_done) => Self::NotNow(not_done.to_string()),
        }
    }
}

impl<T> From<Answer<T>> for Result<T, MemberError> {
    fn from(answer: Answer<T>) -> Self {
        match answer {
            Answer::Done(result) => Ok(result),
            Answer::NotLeader(leader) => Err(MemberError::NotLeader(leader)),
            Answer::NotNow(why) => Err(MemberError::from_not_now(why)),
            Answer::Unknown(why) => Err(MemberError::Unknown(why)),
            Answer::Failed(why) => Err(MemberError::Failed(why)),
        }
    }
}

impl<T: Serialize + DeserializeOwned> Answer<T> {
    pub(crate) fn encode(&self) -> Result<Bytes, CodecError> {
        encoded(self)
    }

    /// Appends a response whose result is an application type to `into`, staying within `bytes_max` if
    /// possible.
    pub(crate) fn write(&self, bytes_max: usize, into: &mut BytesMut) -> Result<(), CodecError> {
        let Self::Done(result) = self else {
            return RaftCodec::encode(self, into);
        };
        into.extend_from_slice(&[DONE]);
        let encoder = ValueForm::Named.encoder().limiting_depth();
        encoder.encode(result, bytes_max, into)?;
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn encode_named(&self) -> Result<Bytes, CodecError> {
        let mut bytes = BytesMut::new();
        self.write(usize::MAX, &mut bytes)?;
        Ok(bytes.freeze())
    }
}

impl Answer<Bytes> {
    /// Decodes a response, except for its result, which stays encoded.
    pub(super) fn split(response: &Bytes) -> Result<Self, CodecError> {
        match response.first() {
            Some(&DONE) => Ok(Self::Done(response.slice(1..))),
            _ => RaftCodec::decode(response),
        }
    }
}

/// Encodes one of the manager's own types for the wire.
pub(crate) fn encoded(value: &impl Serialize) -> Result<Bytes, CodecError> {
    let mut bytes = BytesMut::new();
    RaftCodec::encode(value, &mut bytes)?;
    Ok(bytes.freeze())
}

/// Encodes `policy` as the one-byte body of a `READ_POINT` request.
pub(crate) const fn policy_body(policy: &ReadPolicy) -> Bytes {
    Bytes::from_static(match policy {
        ReadPolicy::ReadIndex => &[0],
        ReadPolicy::LeaseRead => &[1],
    })
}

#[cfg(test)]
mod tests {
    use quicraft_transport::internal::decode_value;

    use super::*;

    fn decode(bytes: &[u8]) -> Result<Answer<(u64, String)>, CodecError> {
        Ok(
            match Result::from(Answer::split(&Bytes::copy_from_slice(bytes))?) {
                Ok(result) => Answer::Done(decode_value(ValueForm::Named, &result)?),
                Err(error) => Err(error).into(),
            },
        )
    }

    /// Protocol rule M2: a response is a tag followed by a value.
    #[test]
    fn responses_round_trip() {
        let answers = [
            Answer::Done((7_u64, "applied".to_owned())),
            Answer::NotLeader(None),
            Answer::NotLeader(Some(3)),
            Answer::NotNow("its lease has run out".to_owned()),
            Answer::Unknown("leadership was lost".to_owned()),
            Answer::Failed("the disk is full".to_owned()),
        ];
        for answer in answers {
            let bytes = answer.encode_named().unwrap();
            assert_eq!(decode(&bytes).unwrap(), answer);
            let truncated = decode(&bytes[..bytes.len() - 1]);
            assert!(truncated.is_err(), "{answer:?} truncated by one byte");
        }
    }

    #[test]
    fn invalid_response_is_rejected_and_its_tag_is_named() {
        let nothing = decode(&[]);
        assert!(nothing.is_err());
        let other = decode(&[5, 0]).unwrap_err();
        assert!(other.in_full().contains("`5`"), "{}", other.in_full());
    }
}
