//! Describes the command in a shard's log entry.

use quicraft_transport::Redacted;

use crate::Error;
use crate::shard::application::Constructor;
use crate::shard::entry::{Command, Origin, Request, Time};

/// An application's command, and the values by which a retry is recognised.
#[derive(Default)]
pub(crate) struct LoggedCommand {
    /// The leader's time, in microseconds since 1970.
    pub(crate) time: Option<u64>,
    /// The proposer's session and the sequence number.
    pub(crate) id: String,
    /// The hash of the request ID.
    pub(crate) request: Option<String>,
    /// The command, if it can be decoded.
    pub(crate) json: Option<Vec<u8>>,
    /// The reason why `json` is missing or lacks a field.
    pub(crate) error: Option<String>,
}

impl LoggedCommand {
    /// Decodes `command` with the shard's `constructor`. Returns `None` for Quicraft's own entries.
    pub(crate) fn of(command: &Command, constructor: Result<&Constructor, Error>) -> Option<Self> {
        let Some(parts) = command.parts() else {
            return Some(Self {
                error: Some("the command was written by another release of Quicraft".to_owned()),
                ..Self::default()
            });
        };
        let Origin { id, request, .. } = parts.origin;
        if parts.origin == Origin::MARKER || parts.value.is_empty() {
            return None;
        }

        let mut json = Vec::new();
        let error = match constructor {
            Ok(constructor) => (constructor.write_command)(parts.value, &mut json)
                .err()
                .map(|error| Redacted::reveal(&error)),
            Err(error) => Some(error.to_string()),
        };
        Some(Self {
            time: match parts.stamp.time {
                Time::None => None,
                Time::Plain(time) => Some(time.get()),
                Time::Paced(reading) => Some(reading.time),
            },
            id: format!("{:016x}-{}", id.client, id.sequence),
            request: request.map(|Request { key, .. }| format!("{key:032x}")),
            json: if json.is_empty() { None } else { Some(json) },
            error,
        })
    }
}
