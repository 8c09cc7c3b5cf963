//! The replicated state of a shard: the application's state machine and the session table.
//!
//! A snapshot holds the session table as a section, and then the application's data. A section is a
//! little-endian `u64` length and an encoded value. Unless the shard's [`Header`] is the default,
//! [`HAS_HEADER`] and a section with that header come first.

use std::io::{self, Read, Write};
use std::mem;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quicraft_manager::{Delivery, GroupName, SessionLimits, SessionTable};
use quicraft_storage::{Checkpoint, State};
use quicraft_transport::openraft_010::LargeValue;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::application::{Application, Constructor};
use super::entry::{Command, Parts, Response};
use crate::{Context, Digest, StreamingStateMachine};

/// The start of a snapshot in format 2. No section can have this length.
const HAS_HEADER: u64 = u64::MAX;

/// The size of snapshot data that is considered as expensive as a log entry without its command. It
/// covers the entry's header on disk, and the time to replay the entry when the node starts.
const ENTRY_COST_BYTES: u64 = 128;

/// The settings that all shards of a node share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) sessions: SessionLimits,
    /// See [`NodeBuilder::snapshot_after_bytes`](crate::NodeBuilder::snapshot_after_bytes).
    pub(crate) snapshot_after_bytes: u64,
    /// The application release that this node runs.
    pub(crate) release: u64,
}

/// The shard's own replicated values, apart from its sessions. A snapshot whose header has data in
/// an unknown field is refused.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Header {
    release: u64,
}

/// The values that a state publishes to the tasks of its replica.
pub(crate) struct Published {
    /// The total cost in bytes of the commands that the state has applied.
    pub(crate) applied_bytes: watch::Receiver<u64>,
    /// The release that the state has switched to.
    pub(crate) release: Arc<AtomicU64>,
}

pub(crate) struct ShardState {
    /// The application's state machine. It is `None` only while it is being replaced.
    application: Option<Box<dyn Application>>,
    sessions: SessionTable<Response>,
    /// The context of the latest command. Its index is 0 if none was applied since the last load.
    context: Context,
    /// A copy of the release in `context`, which can be read without locking the state.
    release: Arc<AtomicU64>,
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
        shard: GroupName,
        constructor: Constructor,
        directory: PathBuf,
        settings: Settings,
    ) -> io::Result<Self> {
        Ok(Self {
            application: Some(constructor.create(&directory)?),
            sessions: SessionTable::new(settings.sessions),
            context: Context {
                shard,
                index: 0,
                release: 0,
            },
            release: Arc::default(),
            constructor,
            directory,
            settings,
            applied_bytes: watch::Sender::new(0),
            unreported_bytes: 0,
            unreported_entries: 0,
        })
    }

    pub(crate) fn published(&self) -> Published {
        Published {
            applied_bytes: self.applied_bytes.subscribe(),
            release: Arc::clone(&self.release),
        }
    }

    /// Returns the application's state machine, if it has the type `S`.
    pub(crate) fn get<S: StreamingStateMachine>(&self) -> Option<&S> {
        self.application.as_deref()?.get()
    }

    /// Returns whether the state has applied a command from the log after the index `covered`.
    pub(crate) fn has_changed_since(&self, covered: Option<u64>) -> bool {
        self.context.index > covered.unwrap_or(0)
    }

    /// Checks that this node can continue with data of `release`.
    fn check_release(&self, release: u64) -> io::Result<()> {
        let own = self.settings.release;
        if release <= own {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the shard has switched to release {release} and cannot go back, but this node runs \
             release {own}; start it with release {release} or a later one"
        )))
    }

    fn set_release(&mut self, release: u64) {
        self.context.release = release;
        self.release.store(release, Ordering::Release);
    }

    fn upgrade(&mut self, release: u64) -> io::Result<()> {
        self.check_release(release)?;
        let application = self.application.as_mut().ok_or_else(not_restored)?;
        application.upgrade(self.context.release + 1..=release)?;
        self.set_release(release);
        Ok(())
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

fn write_section<T: Serialize + DeserializeOwned>(
    value: LargeValue<T>,
    output: &mut dyn Write,
) -> io::Result<()> {
    let bytes = value.verify().map_err(io::Error::other)?;
    output.write_all(&(bytes.len() as u64).to_le_bytes())?;
    output.write_all(&bytes)
}

fn read_length(input: &mut dyn Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    input.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

fn read_section<T: Serialize + DeserializeOwned>(
    length: u64,
    input: &mut dyn Read,
) -> io::Result<T> {
    let mut bytes = Vec::new();
    input.take(length).read_to_end(&mut bytes)?;
    LargeValue::decode_all(&bytes, |_| false).map_err(io::Error::other)
}

impl State for ShardState {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, index: u64, command: Command) -> io::Result<Response> {
        let unknown = || io::Error::other("the command was written by another release of Quicraft");
        let Parts {
            id,
            oldest,
            release,
            value,
        } = command.parts().ok_or_else(unknown)?;
        self.count(&command);
        self.context.index = index;
        if release > self.context.release {
            self.upgrade(release)?;
        }
        let response = match self.sessions.judge(id, index) {
            Delivery::Fresh => {
                let application = self.application.as_mut().ok_or_else(not_restored)?;
                let response = application.apply(value, &self.context)?;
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
        let header = Header {
            release: self.context.release,
        };
        let sessions = LargeValue::encode(&self.sessions).map_err(io::Error::other)?;
        let application = self.application.as_ref().ok_or_else(not_restored)?;
        let save = application.checkpoint()?;
        Ok(Box::new(move |output: &mut dyn Write| {
            // Without a header, nodes that only know format 1 can still load the snapshot.
            if header != Header::default() {
                output.write_all(&HAS_HEADER.to_le_bytes())?;
                write_section(
                    LargeValue::encode(&header).map_err(io::Error::other)?,
                    output,
                )?;
            }
            write_section(sessions, output)?;
            save(output)
        }))
    }

    fn restore(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let (mut length, mut header) = (read_length(input)?, Header::default());
        if length == HAS_HEADER {
            header = read_section(read_length(input)?, input)?;
            length = read_length(input)?;
        }
        self.check_release(header.release)?;
        self.set_release(header.release);
        self.context.index = 0;
        self.sessions = read_section(length, input)?;
        // The old state must release its memory and its files first.
        self.application = None;
        let application = self.constructor.create(&self.directory)?;
        self.application.insert(application).load(input)
    }

    /// The session table is left out, because equal responses may have different encodings.
    fn digest(&self) -> io::Result<Option<Digest>> {
        self.application.as_ref().ok_or_else(not_restored)?.digest()
    }

    fn may_block(&self) -> bool {
        !self.constructor.is_in_memory
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use quicraft_manager::CommandId;

    use super::super::entry::{decode, encode_response};
    use super::*;

    /// A sum, to which each upgrade adds 100 for every release that it covers.
    #[derive(Default, Serialize, Deserialize)]
    struct Sum(u64);

    impl crate::StateMachine for Sum {
        type Command = u64;
        type Response = u64;

        fn apply(&mut self, amount: u64) -> u64 {
            self.0 += amount;
            self.0
        }

        fn upgrade(&mut self, releases: RangeInclusive<u64>) {
            self.0 += 100 * releases.count() as u64;
        }
    }

    fn empty(release: u64) -> ShardState {
        let settings = Settings {
            sessions: SessionLimits::default(),
            snapshot_after_bytes: 1,
            release,
        };
        let (name, constructor) = ("sum/0".parse().unwrap(), Constructor::of::<Sum>());
        ShardState::new(name, constructor, PathBuf::new(), settings).unwrap()
    }

    fn command(sequence: u64, oldest: u64, release: u64, value: &[u8]) -> Command {
        let id = CommandId {
            client: 7,
            opened: 0,
            sequence,
        };
        Command::new(Parts {
            id,
            oldest,
            release,
            value,
        })
    }

    /// Applies a command that adds 10, and returns its response unless it was skipped.
    fn add_in(state: &mut ShardState, release: u64, sequence: u64, oldest: u64) -> Option<u64> {
        let command = command(
            sequence,
            oldest,
            release,
            &encode_response(&10_u64).unwrap(),
        );
        match state.apply(1, command).unwrap() {
            Response::Value(bytes) => Some(decode(&bytes).unwrap()),
            _ => None,
        }
    }

    fn add(state: &mut ShardState, sequence: u64, oldest: u64) -> Option<u64> {
        add_in(state, 0, sequence, oldest)
    }

    fn snapshot(state: &ShardState) -> Vec<u8> {
        let mut snapshot = Vec::new();
        state.checkpoint().unwrap()(&mut snapshot).unwrap();
        snapshot
    }

    #[test]
    fn repeated_command_is_applied_once_even_across_a_snapshot() {
        let mut before = empty(0);
        assert_eq!(add(&mut before, 1, 1), Some(10));
        assert_eq!(add(&mut before, 2, 1), Some(20));
        let mut after = empty(0);
        after.restore(&mut &snapshot(&before)[..]).unwrap();
        assert_eq!(add(&mut after, 1, 1), Some(10));
        assert_eq!(add(&mut after, 3, 3), Some(30));
        // The client has acknowledged this response, so the table has dropped it.
        assert_eq!(add(&mut after, 2, 1), None);
        assert_eq!(after.get::<Sum>().unwrap().0, 30);
    }

    #[test]
    fn repeated_id_without_a_value_releases_the_earlier_responses() {
        let mut state = empty(0);
        assert_eq!(add(&mut state, 1, 1), Some(10));
        assert_eq!(add(&mut state, 2, 1), Some(20));
        state.apply(2, command(2, 2, 0, &[])).unwrap();
        assert_eq!(add(&mut state, 1, 1), None);
        assert_eq!(state.get::<Sum>().unwrap().0, 20);
    }

    #[test]
    fn small_commands_count_with_the_cost_of_their_entries() {
        let mut state = empty(0);
        add(&mut state, 1, 1);
        assert!(*state.published().applied_bytes.borrow() > ENTRY_COST_BYTES);
    }

    #[test]
    fn each_release_is_migrated_once_before_the_first_entry_that_names_it() {
        let mut before = empty(3);
        assert_eq!(add_in(&mut before, 2, 1, 1), Some(210));
        let mut after = empty(3);
        after.restore(&mut &snapshot(&before)[..]).unwrap();
        after.apply(2, Command::marker(2)).unwrap();
        assert_eq!(add_in(&mut after, 1, 2, 1), Some(220));
        after.apply(3, Command::marker(3)).unwrap();
        assert_eq!(after.get::<Sum>().unwrap().0, 320);
    }

    #[test]
    fn older_release_refuses_the_marker_and_the_snapshots_after_it() {
        let (mut old, mut new) = (empty(1), empty(2));
        assert!(!snapshot(&new).starts_with(&HAS_HEADER.to_le_bytes()));
        old.restore(&mut &snapshot(&new)[..]).unwrap();
        new.apply(1, Command::marker(2)).unwrap();
        let snapshot = snapshot(&new);
        let header = b"\xff\xff\xff\xff\xff\xff\xff\xff\x0a\0\0\0\0\0\0\0\x81\xa7release\x02";
        assert!(snapshot.starts_with(header));
        let applied = old.apply(1, Command::marker(2)).map(drop);
        for result in [applied, old.restore(&mut &snapshot[..])] {
            let error = result.unwrap_err().to_string();
            assert!(error.contains("start it with release 2"), "{error}");
        }
    }
}
