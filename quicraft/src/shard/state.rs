//! The replicated state of a shard: the application's state machine and the session table.
//!
//! A snapshot holds the length of the encoded session table as a little-endian `u64`, the table,
//! and then the application's data.

use std::any::Any;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::{fs, mem};

use quicraft_manager::{Delivery, SessionLimits, SessionTable};
use quicraft_storage::{Checkpoint, State};
use quicraft_transport::openraft_010::LargeValue;
use tokio::sync::watch;

use super::entry::{Command, Response, decode, encode_response};
use crate::StreamingStateMachine;

/// The size of snapshot data that is considered as expensive as a log entry without its command. It
/// covers the entry's header on disk, and the time to replay the entry when the node starts.
const ENTRY_COST_BYTES: u64 = 128;

/// A [`StreamingStateMachine`] of any type, with encoded commands and responses.
trait Application: Any + Send + Sync {
    fn apply(&mut self, command: &[u8]) -> io::Result<Response>;
    fn checkpoint(&self) -> io::Result<Checkpoint>;
    fn load(&mut self, input: &mut dyn Read) -> io::Result<()>;
}

struct Typed<S>(S);

impl<S: StreamingStateMachine> Application for Typed<S> {
    fn apply(&mut self, command: &[u8]) -> io::Result<Response> {
        // Skipping the command would make this replica differ from those that can decode it.
        let command = decode(command).map_err(|error| {
            let error = error.in_full();
            io::Error::other(format!(
                "{error}; run a release of the application that knows this command"
            ))
        })?;
        Ok(match encode_response(&self.0.apply(command)?) {
            Ok(bytes) => Response::Value(bytes),
            Err(error) => Response::Unencodable(error.in_full()),
        })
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
    fn create(&self, directory: &Path) -> io::Result<Box<dyn Application>> {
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

/// The settings that all shards of a node share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) sessions: SessionLimits,
    /// See [`NodeBuilder::snapshot_after_bytes`](crate::NodeBuilder::snapshot_after_bytes).
    pub(crate) snapshot_after_bytes: u64,
}

pub(crate) struct ShardState {
    /// The application's state machine. It is `None` only while it is being replaced.
    application: Option<Box<dyn Application>>,
    sessions: SessionTable<Response>,
    constructor: Constructor,
    directory: PathBuf,
    settings: Settings,
    /// The total size of the applied commands, plus [`ENTRY_COST_BYTES`] for each. It is updated
    /// after every `snapshot_after_bytes` of commands, so that most commands wake no task.
    applied_bytes: watch::Sender<u64>,
    unreported_bytes: u64,
    unreported_entries: u64,
}

impl ShardState {
    /// Creates an empty state. This function blocks unless the state is in memory.
    pub(crate) fn new(
        constructor: Constructor,
        directory: PathBuf,
        settings: Settings,
    ) -> io::Result<Self> {
        Ok(Self {
            application: Some(constructor.create(&directory)?),
            sessions: SessionTable::new(settings.sessions),
            constructor,
            directory,
            settings,
            applied_bytes: watch::Sender::new(0),
            unreported_bytes: 0,
            unreported_entries: 0,
        })
    }

    /// Returns a receiver for the total cost in bytes of the commands that this state has applied.
    pub(crate) fn applied_bytes(&self) -> watch::Receiver<u64> {
        self.applied_bytes.subscribe()
    }

    /// Returns the application's state machine, if it has the type `S`.
    pub(crate) fn get<S: StreamingStateMachine>(&self) -> Option<&S> {
        let application: &dyn Any = self.application.as_deref()?;
        application.downcast_ref().map(|Typed(state)| state)
    }

    fn count(&mut self, command: &Command) {
        self.unreported_bytes += command.len() as u64;
        self.unreported_entries += 1;
        if self.unreported_bytes >= self.settings.snapshot_after_bytes {
            let entries = mem::take(&mut self.unreported_entries);
            let bytes = mem::take(&mut self.unreported_bytes) + entries * ENTRY_COST_BYTES;
            self.applied_bytes.send_modify(|total| *total += bytes);
        }
    }
}

fn not_restored() -> io::Error {
    io::Error::other("the state was not restored")
}

impl State for ShardState {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, index: u64, command: Command) -> io::Result<Response> {
        let unknown = || io::Error::other("the command was written by another release of Quicraft");
        let (id, oldest, value) = command.parts().ok_or_else(unknown)?;
        self.count(&command);
        let response = match self.sessions.judge(id, index) {
            Delivery::Fresh => {
                let application = self.application.as_mut().ok_or_else(not_restored)?;
                let response = application.apply(value)?;
                self.sessions.record(id, index, response.clone());
                response
            }
            Delivery::Repeated(response) => response.clone(),
            _ => Response::Skipped,
        };
        self.sessions.acknowledge(id.client, oldest);
        Ok(response)
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        let sessions = LargeValue::encode(&self.sessions).map_err(io::Error::other)?;
        let application = self.application.as_ref().ok_or_else(not_restored)?;
        let save = application.checkpoint()?;
        Ok(Box::new(|output: &mut dyn Write| {
            let sessions = sessions.verify().map_err(io::Error::other)?;
            output.write_all(&(sessions.len() as u64).to_le_bytes())?;
            output.write_all(&sessions)?;
            save(output)
        }))
    }

    fn restore(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let (mut length, mut sessions) = ([0; 8], Vec::new());
        input.read_exact(&mut length)?;
        let length = u64::from_le_bytes(length);
        input.take(length).read_to_end(&mut sessions)?;
        self.sessions = LargeValue::decode(&sessions).map_err(io::Error::other)?;
        // The old state must release its memory and its files first.
        self.application = None;
        let application = self.constructor.create(&self.directory)?;
        self.application.insert(application).load(input)
    }

    fn may_block(&self) -> bool {
        !self.constructor.is_in_memory
    }
}

#[cfg(test)]
mod tests {
    use quicraft_manager::CommandId;
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    struct Sum(u64);

    impl crate::StateMachine for Sum {
        type Command = u64;
        type Response = u64;

        fn apply(&mut self, amount: u64) -> u64 {
            self.0 += amount;
            self.0
        }
    }

    fn empty() -> ShardState {
        let settings = Settings {
            sessions: SessionLimits::default(),
            snapshot_after_bytes: 1,
        };
        ShardState::new(Constructor::of::<Sum>(), PathBuf::new(), settings).unwrap()
    }

    /// Applies a command that adds 10, and returns its response unless it was skipped.
    fn add(state: &mut ShardState, sequence: u64, oldest: u64) -> Option<u64> {
        let id = CommandId {
            client: 7,
            opened: 0,
            sequence,
        };
        let command = Command::new(id, oldest, &encode_response(&10_u64).unwrap());
        match state.apply(1, command).unwrap() {
            Response::Value(bytes) => Some(decode(&bytes).unwrap()),
            _ => None,
        }
    }

    #[test]
    fn repeated_command_is_applied_once_even_across_a_snapshot() {
        let mut before = empty();
        assert_eq!(add(&mut before, 1, 1), Some(10));
        assert_eq!(add(&mut before, 2, 1), Some(20));
        let mut snapshot = Vec::new();
        before.checkpoint().unwrap()(&mut snapshot).unwrap();
        let mut after = empty();
        after.restore(&mut &snapshot[..]).unwrap();
        assert_eq!(add(&mut after, 1, 1), Some(10));
        assert_eq!(add(&mut after, 3, 3), Some(30));
        // The client has acknowledged this response, so the table has dropped it.
        assert_eq!(add(&mut after, 2, 1), None);
        assert_eq!(after.get::<Sum>().unwrap().0, 30);
    }

    #[test]
    fn repeated_id_without_a_value_releases_the_earlier_responses() {
        let mut state = empty();
        assert_eq!(add(&mut state, 1, 1), Some(10));
        assert_eq!(add(&mut state, 2, 1), Some(20));
        let id = CommandId {
            client: 7,
            opened: 0,
            sequence: 2,
        };
        state.apply(2, Command::new(id, 2, &[])).unwrap();
        assert_eq!(add(&mut state, 1, 1), None);
        assert_eq!(state.get::<Sum>().unwrap().0, 20);
    }

    #[test]
    fn small_commands_count_with_the_cost_of_their_entries() {
        let mut state = empty();
        add(&mut state, 1, 1);
        assert!(*state.applied_bytes().borrow() > ENTRY_COST_BYTES);
    }
}
