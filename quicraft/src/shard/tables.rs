//! The replicated values that a shard keeps for itself, alongside the application's state.
//!
//! They are stored as sections, each of which is a little-endian `u64` length and an encoded value.
//! Format 1 has only the session table. Format 2 starts with [`HAS_HEADER`] and the [`Header`],
//! followed by the request IDs if there are any, and then the session table. Format 3 differs only in
//! that its header has a [`Pace`]. Format 4 adds [`Header::outages`], and the fingerprints of the
//! commands with a request ID.

use std::io::{self, Read, Write};

use quicraft_manager::{Delivery, SessionLimits, SessionTable};
use quicraft_storage::Checkpoint;
use quicraft_transport::internal::LargeValue;
use quicraft_transport::internal::large_buffer::LargeBuffer;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::entry::{Format, Origin, Response, Stamp, Time, old_formats};
use super::pace::Pace;
use super::requests::{Requests, Usage};
use crate::Digest;

/// The start of format 2. No section can have this length.
const HAS_HEADER: u64 = u64::MAX;

/// The shard's scalar values. A header that has data in an unknown field is refused. Times are in
/// microseconds since 1970, and 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Header {
    pub(super) release: u64,
    /// The time of the latest event. Each event needs a microsecond of its own, so this may be
    /// slightly ahead of `pace`.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) time: u64,
    /// The time derived from the leaders' stamps, or `None` before the first entry in format 3.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) pace: Option<Pace>,
    /// Identifies the latest restore, recovery or repair of the shard.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) cluster: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) restored_at: u64,
    /// The part of `time` in which the shard is not known to have served, or `None` before the first
    /// entry in format 4.
    #[serde(skip_serializing_if = "is_default")]
    outages: Option<u64>,
    /// Whether a section of request IDs follows. This is set only in the stored form.
    #[serde(skip_serializing_if = "is_default")]
    has_requests: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Header {
    /// Moves the time forward to that of an entry, by at least a microsecond once the shard has a
    /// time.
    pub(super) fn advance(&mut self, format: Format, stamp: Stamp) {
        let previous_time = self.time;
        let is_restore = stamp.cluster != 0 && stamp.cluster != self.cluster;
        let stamped_time = match stamp.time {
            Time::Paced(reading) => {
                let mut pace = self.current_pace().advance(reading);
                // After a restore, jump to the leader's time, even if that ends leases early. A
                // restore has lost leases anyway, and relies on higher fencing tokens instead.
                if is_restore {
                    pace.time = pace.time.max(reading.time);
                }
                self.pace = Some(pace);
                Some(pace.time)
            }
            Time::Plain(time) => old_formats::applied_time(time, self.pace.as_ref()),
            Time::None => None,
        };

        self.tick();
        if let Some(time) = stamped_time {
            self.time = self.time.max(time);
        }
        if is_restore {
            self.cluster = stamp.cluster;
            self.restored_at = self.time;
        }

        if format == Format::Checked {
            self.outages.get_or_insert(0);
        }
        if let Some(outages) = &mut self.outages
            && !stamp.is_serving
        {
            *outages += self.time - previous_time;
        }
    }

    /// Returns the highest format of the entries so far.
    pub(super) const fn format(&self) -> Format {
        if self.outages.is_some() {
            Format::Checked
        } else if self.pace.is_some() {
            Format::Paced
        } else {
            Format::Basic
        }
    }

    /// Returns the time by which request IDs expire. It stands still during an outage.
    pub(super) fn service_time(&self) -> u64 {
        self.time.saturating_sub(self.outages.unwrap_or(0))
    }

    /// Moves the time to the point at which [`Self::service_time`] returns `time`.
    pub(super) fn set_service_time(&mut self, time: u64) {
        self.time = time.saturating_add(self.outages.unwrap_or(0));
    }

    /// Returns whether any entry has given the shard a time.
    pub(super) const fn has_time(&self) -> bool {
        self.time != 0
    }

    /// Moves the time forward by a microsecond, if the shard has a time.
    pub(super) fn tick(&mut self) {
        if self.has_time() {
            self.time = self.time.saturating_add(1);
        }
    }

    /// Returns the pace from which the next entry in format 3 continues.
    pub(super) fn current_pace(&self) -> Pace {
        self.pace.unwrap_or_else(|| Pace::starting_at(self.time))
    }
}

#[derive(Debug)]
pub(super) struct Tables {
    pub(super) header: Header,
    sessions: SessionTable<Response>,
    requests: Requests,
}

impl Tables {
    pub(super) fn new(limits: SessionLimits) -> Self {
        Self {
            header: Header::default(),
            sessions: SessionTable::new(limits),
            requests: Requests::default(),
        }
    }

    /// Returns the response to the command at `index`. Calls `apply` unless the command has been
    /// applied before, or must be refused. See [`Stamp::ids_max`] for `ids_max`.
    pub(super) fn respond(
        &mut self,
        origin: Origin,
        ids_max: Option<u64>,
        index: u64,
        apply: impl FnOnce() -> io::Result<Response>,
    ) -> io::Result<Response> {
        let id = origin.id;
        let time = self.header.service_time();
        self.requests.expire(time);

        let response = match self.sessions.judge(id, index) {
            Delivery::Fresh => {
                let response = match origin.request {
                    Some(request) => self.requests.respond(request, ids_max, time, apply)?,
                    None => apply()?,
                };
                self.sessions.record(id, index, response.clone());
                response
            }
            Delivery::Repeated(response) => response.clone(),
            _ => Response::Skipped,
        };
        self.sessions.acknowledge(id.client, origin.oldest);
        Ok(response)
    }

    pub(super) fn request_usage(&self) -> Usage {
        self.requests.usage()
    }

    /// Returns the digest of everything that decides what later entries do. The responses are left
    /// out, because equal responses may have different encodings.
    pub(super) fn digest(&self) -> io::Result<Digest> {
        let sessions = self.sessions.without_responses();
        Digest::of(&(self.header, sessions, self.requests.without_responses()))
    }

    /// Captures the tables, and returns a function that writes them.
    pub(super) fn checkpoint(&self) -> io::Result<Checkpoint> {
        let has_requests = !self.requests.is_empty();
        let header = Header {
            has_requests,
            ..self.header
        };
        let requests = if has_requests {
            Some(encode(&self.requests)?)
        } else {
            None
        };
        let sessions = encode(&self.sessions)?;

        Ok(Box::new(move |output: &mut dyn Write| {
            // A shard that has applied nothing with a time has no header.
            if header != Header::default() {
                output.write_all(&HAS_HEADER.to_le_bytes())?;
                write_section(encode(&header)?, output)?;
            }
            if let Some(requests) = requests {
                write_section(requests, output)?;
            }
            write_section(sessions, output)
        }))
    }

    pub(super) fn read(input: &mut dyn Read) -> io::Result<Self> {
        let mut header = Header::default();
        let mut requests = Requests::default();
        let mut length = read_length(input)?;
        if length == HAS_HEADER {
            header = read_section(input)?;
            if header.has_requests {
                header.has_requests = false;
                requests = read_section(input)?;
            }
            length = read_length(input)?;
        }
        Ok(Self {
            header,
            sessions: read_value(length, input)?,
            requests,
        })
    }
}

pub(super) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> io::Result<LargeValue<T>> {
    LargeValue::encode(value).map_err(io::Error::other)
}

pub(super) fn write_section<T: Serialize + DeserializeOwned>(
    value: LargeValue<T>,
    output: &mut dyn Write,
) -> io::Result<()> {
    let bytes = value.verify().map_err(io::Error::other)?;
    output.write_all(&(bytes.len() as u64).to_le_bytes())?;
    output.write_all(&bytes)
}

pub(super) fn read_section<T: Serialize + DeserializeOwned>(input: &mut dyn Read) -> io::Result<T> {
    let length = read_length(input)?;
    read_value(length, input)
}

fn read_length(input: &mut dyn Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    input.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

fn read_value<T: Serialize + DeserializeOwned>(length: u64, input: &mut dyn Read) -> io::Result<T> {
    let mut bytes = LargeBuffer::default();
    io::copy(&mut input.take(length), &mut bytes)?;
    let may_ignore = |_field: &str| false;
    LargeValue::decode_all(&bytes, may_ignore).map_err(io::Error::other)
}
