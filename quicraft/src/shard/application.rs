//! Hides the type of the application's state machine, so that a shard's code is compiled only once.

use std::any::Any;
use std::fmt;
use std::io::{self, Read, Write};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use quicraft_storage::Checkpoint;
use quicraft_transport::Redacted;
use quicraft_transport::internal::{fingerprint, outline, portable_digest};
use quicraft_transport::openraft_010::CodecError;

use super::entry::{Response, check_complete, decode, encode_command, encode_response};
use super::files::Files;
use super::payload::Payload;
use crate::{Bookmark, Context, Digest, DurableStateMachine, StreamingStateMachine};

/// A [`StreamingStateMachine`] of any type, with encoded commands and responses.
pub(super) trait Application: Any + Send + Sync {
    fn apply(
        &mut self,
        command: &[u8],
        unknown: UnknownFields,
        context: &Context,
    ) -> io::Result<Response>;
    fn observe(&mut self, context: &Context);
    fn upgrade(&mut self, releases: RangeInclusive<u64>, context: &Context) -> io::Result<()>;
    fn next_timer(&self) -> io::Result<Option<SystemTime>>;
    fn on_timer(&mut self, context: &Context) -> io::Result<()>;
    fn digest(&self) -> io::Result<Option<Digest>>;
    fn checkpoint(&self) -> io::Result<Checkpoint>;
    fn load(&mut self, input: &mut dyn Read) -> io::Result<()>;
    #[cfg(feature = "admin")]
    fn write_json(&self, output: &mut dyn Write) -> io::Result<()>;
    fn durable(&mut self) -> Option<&mut dyn DurableApplication>;
}

/// How to treat a command's data in a field that this release does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UnknownFields {
    Ignore,
    Refuse,
}

/// A [`DurableStateMachine`] of any type.
pub(super) trait DurableApplication {
    fn bookmarks(&self) -> io::Result<Vec<Vec<u8>>>;
    fn commit(&mut self, bookmark: &Bookmark) -> io::Result<()>;
    fn sync(&mut self) -> io::Result<()>;
}

impl dyn Application {
    /// Returns the state machine if it has the type `S`.
    pub(super) fn get<S: StreamingStateMachine>(&self) -> Option<&S> {
        let any: &dyn Any = self;
        let typed = any.downcast_ref::<Typed<S>>()?;
        Some(&typed.state)
    }
}

/// The [`Application`] for a state machine of the type `S`.
struct Typed<S> {
    state: S,
    /// Returns the state if it was declared as durable. The bounds on `S` do not show that.
    as_durable: fn(&mut S) -> Option<&mut dyn DurableApplication>,
}

impl<S: StreamingStateMachine> Application for Typed<S> {
    fn apply(
        &mut self,
        bytes: &[u8],
        unknown: UnknownFields,
        context: &Context,
    ) -> io::Result<Response> {
        // Fail if the command cannot be decoded. Skipping it would make this replica differ from
        // those that can decode it.
        let command = decode(bytes).map_err(|error| {
            let summary = "the command cannot be decoded; run a release of the application that \
                           knows this command";
            io::Error::other(Redacted::new(summary, error.in_full()))
        })?;
        if unknown == UnknownFields::Refuse {
            check_complete(bytes, &command, S::may_ignore).map_err(ignored_data)?;
        }

        self.state.observe(context);
        let response = self.state.apply_with_context(command, context)?;
        Ok(match encode_response(&response) {
            Ok(bytes) => Response::Value(bytes),
            Err(error) => Response::Unencodable(error.in_full()),
        })
    }

    fn observe(&mut self, context: &Context) {
        self.state.observe(context);
    }

    fn upgrade(&mut self, releases: RangeInclusive<u64>, context: &Context) -> io::Result<()> {
        self.state.upgrade_with_context(releases, context)
    }

    fn next_timer(&self) -> io::Result<Option<SystemTime>> {
        self.state.next_timer()
    }

    fn on_timer(&mut self, context: &Context) -> io::Result<()> {
        self.state.observe(context);
        self.state.on_timer(context)
    }

    fn digest(&self) -> io::Result<Option<Digest>> {
        self.state.digest()
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        let checkpoint = self.state.checkpoint()?;
        Ok(Box::new(|output: &mut dyn Write| {
            S::save(checkpoint, output)
        }))
    }

    fn load(&mut self, input: &mut dyn Read) -> io::Result<()> {
        self.state.load(input)
    }

    #[cfg(feature = "admin")]
    fn write_json(&self, output: &mut dyn Write) -> io::Result<()> {
        self.state.write_json(output)
    }

    fn durable(&mut self) -> Option<&mut dyn DurableApplication> {
        (self.as_durable)(&mut self.state)
    }
}

#[cold]
fn ignored_data(error: CodecError) -> io::Error {
    let summary = "applying the command would lose a field; run a release of the application that \
                   knows this command, or if the field was removed on purpose, name it in \
                   may_ignore";
    io::Error::other(Redacted::new(summary, error))
}

/// A command that this release has decoded and encoded again.
pub(super) struct Restated {
    pub(super) value: Payload,
    /// Equal commands share this even if they have a set of an unknown type, whose order counts in
    /// the fingerprint.
    pub(super) digest: u64,
    pub(super) fingerprint: u64,
    pub(super) outline: u64,
    /// Whether the release has a field for all data in the original bytes.
    pub(super) is_complete: bool,
}

fn restate<S: StreamingStateMachine>(bytes: &[u8]) -> Result<Restated, CodecError> {
    let command: S::Command = decode(bytes)?;
    Ok(Restated {
        value: encode_command(&command, bytes.len())?,
        digest: portable_digest(&command)?,
        fingerprint: fingerprint(&command)?,
        outline: outline(&command)?,
        is_complete: check_complete(bytes, &command, S::may_ignore).is_ok(),
    })
}

/// Replaces `json` with the command in `bytes`. If this release lacks a field of the command, the rest
/// is still written, but the result is an error.
#[cfg(feature = "admin")]
fn write_command<S: StreamingStateMachine>(bytes: &[u8], json: &mut Vec<u8>) -> io::Result<()> {
    let failed = |error: CodecError| io::Error::other(error.in_full());
    let command: S::Command = decode(bytes).map_err(failed)?;
    let mut written = Vec::new();
    crate::json::write(&command, &mut written)?;
    *json = written;
    check_complete(bytes, &command, S::may_ignore).map_err(failed)
}

impl<S: DurableStateMachine> DurableApplication for S {
    fn bookmarks(&self) -> io::Result<Vec<Vec<u8>>> {
        DurableStateMachine::bookmarks(self)
    }

    fn commit(&mut self, bookmark: &Bookmark) -> io::Result<()> {
        DurableStateMachine::commit(self, bookmark)
    }

    fn sync(&mut self) -> io::Result<()> {
        DurableStateMachine::sync(self)
    }
}

/// The place where a state machine keeps its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    InMemory,
    Streaming,
    Durable,
}

type Open = dyn Fn(&Path) -> io::Result<Box<dyn Application>> + Send + Sync;

/// Creates state machines of one type.
#[derive(Clone)]
pub(crate) struct Constructor {
    open: Arc<Open>,
    pub(crate) kind: Kind,
    /// Decodes a command of these state machines, and encodes it again.
    pub(super) restate: fn(&[u8]) -> Result<Restated, CodecError>,
    #[cfg(feature = "admin")]
    pub(super) write_command: fn(&[u8], &mut Vec<u8>) -> io::Result<()>,
}

impl fmt::Debug for Constructor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.kind.fmt(f)
    }
}

impl Constructor {
    pub(crate) fn of<S: StreamingStateMachine>() -> Self {
        Self {
            open: Arc::new(|directory| {
                Ok(Box::new(Typed {
                    state: S::create(directory)?,
                    as_durable: |_| None,
                }))
            }),
            kind: if S::IN_MEMORY {
                Kind::InMemory
            } else {
                Kind::Streaming
            },
            restate: restate::<S>,
            #[cfg(feature = "admin")]
            write_command: write_command::<S>,
        }
    }

    pub(crate) fn durable<S: DurableStateMachine>(settings: S::Settings) -> Self {
        Self {
            open: Arc::new(move |directory| {
                Ok(Box::new(Typed {
                    state: S::open(directory, &settings)?,
                    as_durable: |state| Some(state),
                }))
            }),
            kind: Kind::Durable,
            restate: restate::<S>,
            #[cfg(feature = "admin")]
            write_command: write_command::<S>,
        }
    }

    /// Creates an empty state machine, after deleting the files of any earlier one.
    pub(super) fn create(&self, files: &Files) -> io::Result<Box<dyn Application>> {
        match self.kind {
            Kind::InMemory => {}
            Kind::Streaming => files.reset_streaming()?,
            Kind::Durable => files.reset_durable()?,
        }
        self.open(files)
    }

    /// Opens a state machine on the files that exist.
    pub(super) fn open(&self, files: &Files) -> io::Result<Box<dyn Application>> {
        match self.kind {
            Kind::InMemory | Kind::Streaming => (self.open)(files.streaming()),
            Kind::Durable => (self.open)(&files.durable()),
        }
    }
}
