//! Lets the `meta` group use the shards' type config, so that openraft is compiled only once.
//!
//! A [`Command`] has no tag, because its bytes must equal those of a plain byte string or a plain
//! [`MetaCommand`], which earlier releases store and send. The decoder tells the two apart by their
//! shape.

use std::fmt;
use std::sync::Arc;

use quicraft_manager::{MetaCommand, MetaRefusal, MetaReply};
use quicraft_transport::internal::Captured;
use quicraft_transport::openraft_010::CodecError;
use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{Error, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use super::{Command, Response};
use crate::shard::payload::Payload;

impl From<MetaCommand> for Command {
    fn from(command: MetaCommand) -> Self {
        Self::Meta(Arc::new(command))
    }
}

impl TryFrom<Response> for MetaReply {
    type Error = ();

    fn try_from(response: Response) -> Result<Self, ()> {
        match response {
            Response::Done => Ok(Self::Done),
            Response::Refused(refusal) => Ok(Self::Refused(*refusal)),
            _ => Err(()),
        }
    }
}

/// Encodes the contents of [`Command::Meta`].
pub(super) fn serialize<S: Serializer>(
    command: &MetaCommand,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match command.to_captured(serializer.is_human_readable()) {
        Ok(captured) => captured.serialize(serializer),
        Err(error) => Err(ser::Error::custom(error.in_full())),
    }
}

impl<'de> Deserialize<'de> for Command {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            deserializer.deserialize_any(CommandVisitor)
        } else {
            through_captured(deserializer, positional_command)
        }
    }
}

/// Decodes a command with field names. A shard's command is a byte string, and a [`MetaCommand`] is
/// a map, or a string if its variant has no fields.
struct CommandVisitor;

impl<'de> Visitor<'de> for CommandVisitor {
    type Value = Command;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a command")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Command, E> {
        Ok(Command::Shard(Payload::decoded(bytes)))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Command, A::Error> {
        through_captured(MapAccessDeserializer::new(map), meta_command)
    }

    fn visit_str<E: Error>(self, variant: &str) -> Result<Command, E> {
        through_captured(StrDeserializer::new(variant), meta_command)
    }
}

fn meta_command(value: &Captured) -> Result<Command, CodecError> {
    MetaCommand::from_captured(value).map(Command::from)
}

/// Decodes a command in bincode, which is used only if the command would otherwise exceed a limit.
///
/// A byte string starts with its length, where a [`MetaCommand`] has the index of its variant. Only
/// a shard's command of fewer than 20 bytes can therefore look like both, and only if its random
/// client ID happens to be valid fields of that variant. The encoder never writes such a command in
/// bincode, because it checks that every value decodes to the original.
fn positional_command(value: &Captured) -> Result<Command, CodecError> {
    let meta_error = match meta_command(value) {
        Ok(command) => return Ok(command),
        Err(error) => error,
    };
    match value.decode() {
        Ok(payload) => Ok(Command::Shard(payload)),
        Err(_) => Err(meta_error),
    }
}

/// Decodes the contents of [`Response::Refused`]. That variant has a different index in
/// [`MetaReply`]. The index is never sent, because a refusal always fits in a frame when it is
/// encoded with its field names.
pub(super) fn refusal<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Box<MetaRefusal>, D::Error> {
    through_captured(deserializer, |value| value.decode())
}

/// Deserializes a value with `decode`, which is not compiled again for each type of deserializer.
fn through_captured<'de, D: Deserializer<'de>, T>(
    deserializer: D,
    decode: fn(&Captured) -> Result<T, CodecError>,
) -> Result<T, D::Error> {
    let captured = Captured::deserialize(deserializer)?;
    decode(&captured).map_err(|error| D::Error::custom(error.in_full()))
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use quicraft_manager::{
        GroupName, GroupSelection, MetaState, NewGroup, NodeRecord, ReleaseCommand,
    };
    use quicraft_transport::internal::{ValueForm, decode_value};
    use serde::de::DeserializeOwned;

    use super::super::Format;
    use super::*;

    /// The forms, each with a size limit that allows or prevents MessagePack.
    const ENCODINGS: [(ValueForm, usize); 3] = [
        (ValueForm::Named, usize::MAX),
        (ValueForm::Named, 0),
        (ValueForm::Positional, usize::MAX),
    ];

    fn encoded<T: Serialize + DeserializeOwned>(
        value: &T,
        (form, limit): (ValueForm, usize),
    ) -> BytesMut {
        let mut bytes = BytesMut::new();
        form.encoder().encode(value, limit, &mut bytes).unwrap();
        bytes
    }

    #[test]
    fn meta_command_keeps_its_bytes_in_every_encoding() {
        let group = NewGroup::new(GroupName::meta(), [1, 2, 300]);
        let record = NodeRecord::new(1, ["node-1:7000"]);
        let commands = [
            MetaCommand::Found {
                uid: u128::MAX,
                founder: record.clone(),
                joining: vec![record],
                meta: group.clone(),
                groups: vec![group; 100],
            },
            MetaCommand::Seat { node: u64::MAX },
            MetaCommand::Place {
                node: 1,
                groups: GroupSelection::All,
                role: None,
            },
            MetaCommand::Reset(Box::<MetaState>::default()),
            MetaCommand::Release(ReleaseCommand::Hold),
            MetaCommand::Protocol(7),
        ];
        for command in commands {
            for encoding in ENCODINGS {
                let stored = encoded(&command, encoding);
                assert_eq!(encoded(&Command::from(command.clone()), encoding), stored);
                let decoded = decode_value(encoding.0, &stored).unwrap();
                assert!(matches!(decoded, Command::Meta(meta) if *meta == command));
            }
        }
    }

    #[test]
    fn shard_command_keeps_its_bytes_in_every_encoding() {
        let header = Command::marker(0, Format::Basic);
        for length in (0..300).chain([1 << 16, 1 << 20]) {
            let bytes = Bytes::from([header.bytes(), &vec![7; length]].concat());
            let command = Command::Shard(Payload::concat(&[&bytes]));
            for encoding in ENCODINGS {
                let stored = encoded(&bytes, encoding);
                assert_eq!(encoded(&command, encoding), stored);
                let decoded = decode_value(encoding.0, &stored).unwrap();
                assert!(matches!(decoded, Command::Shard(payload) if *payload == *bytes));
            }
        }
    }

    #[test]
    fn meta_reply_keeps_its_bytes() {
        let refusals = [
            MetaRefusal::NotFounded,
            MetaRefusal::Founded { uid: u128::MAX },
            MetaRefusal::Invalid("reason".to_owned()),
        ];
        let refused = |refusal: MetaRefusal| {
            (
                MetaReply::Refused(refusal.clone()),
                Response::Refused(refusal.into()),
            )
        };
        for (reply, response) in refusals
            .map(refused)
            .into_iter()
            .chain([(MetaReply::Done, Response::Done)])
        {
            let sent = encoded(&reply, ENCODINGS[0]);
            assert_eq!(encoded(&response, ENCODINGS[0]), sent);
            let decoded: Response = decode_value(ValueForm::Named, &sent).unwrap();
            assert_eq!(decoded.try_into(), Ok(reply));
        }
    }

    #[test]
    fn meta_variants_need_no_extra_memory() {
        assert_eq!(
            [size_of::<Command>(), size_of::<Response>()],
            [size_of::<Payload>(); 2]
        );
    }
}
