//! Hides the type of the application's state machine, so that a shard's code is compiled only once.

use std::any::Any;
use std::fs;
use std::io::{self, Read, Write};
use std::ops::RangeInclusive;
use std::path::Path;

use quicraft_storage::Checkpoint;

use super::entry::{Response, decode, encode_response};
use crate::{Context, Digest, StreamingStateMachine};

/// A [`StreamingStateMachine`] of any type, with encoded commands and responses.
pub(super) trait Application: Any + Send + Sync {
    fn apply(&mut self, command: &[u8], context: &Context) -> io::Result<Response>;
    fn upgrade(&mut self, releases: RangeInclusive<u64>) -> io::Result<()>;
    fn digest(&self) -> io::Result<Option<Digest>>;
    fn checkpoint(&self) -> io::Result<Checkpoint>;
    fn load(&mut self, input: &mut dyn Read) -> io::Result<()>;
}

impl dyn Application {
    /// Returns the state machine if it has the type `S`.
    pub(super) fn get<S: StreamingStateMachine>(&self) -> Option<&S> {
        let any: &dyn Any = self;
        any.downcast_ref().map(|Typed(state)| state)
    }
}

struct Typed<S>(S);

impl<S: StreamingStateMachine> Application for Typed<S> {
    fn apply(&mut self, command: &[u8], context: &Context) -> io::Result<Response> {
        // Skipping the command would make this replica differ from those that can decode it.
        let command = decode(command).map_err(|error| {
            let error = error.in_full();
            io::Error::other(format!(
                "{error}; run a release of the application that knows this command"
            ))
        })?;
        self.0.observe(context);
        Ok(match encode_response(&self.0.apply(command)?) {
            Ok(bytes) => Response::Value(bytes),
            Err(error) => Response::Unencodable(error.in_full()),
        })
    }

    fn upgrade(&mut self, releases: RangeInclusive<u64>) -> io::Result<()> {
        self.0.upgrade(releases)
    }

    fn digest(&self) -> io::Result<Option<Digest>> {
        self.0.digest()
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        let checkpoint = self.0.checkpoint()?;
        Ok(Box::new(|output: &mut dyn Write| {
            S::save(checkpoint, output)
        }))
    }

    fn load(&mut self, input: &mut dyn Read) -> io::Result<()> {
        self.0.load(input)
    }
}

/// Creates state machines of one type.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Constructor {
    create: fn(&Path) -> io::Result<Box<dyn Application>>,
    pub(crate) is_in_memory: bool,
}

impl Constructor {
    pub(crate) fn of<S: StreamingStateMachine>() -> Self {
        Self {
            create: |directory| Ok(Box::new(Typed(S::create(directory)?))),
            is_in_memory: S::IN_MEMORY,
        }
    }

    /// Creates an empty state machine, after deleting the files of any earlier one.
    pub(super) fn create(&self, directory: &Path) -> io::Result<Box<dyn Application>> {
        if !self.is_in_memory {
            remove_directory(directory)?;
            fs::create_dir_all(directory)?;
        }
        (self.create)(directory)
    }
}

/// Removes a directory with all its contents, if it exists.
pub(crate) fn remove_directory(directory: &Path) -> io::Result<()> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
