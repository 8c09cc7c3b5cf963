//! Loads a snapshot with the code that a node uses, but into a temporary directory.

use std::io::{self, Read, Write};

use quicraft_manager::GroupName;
use quicraft_storage::State as _;
use tempfile::TempDir;

use crate::shard::application::{Constructor, Kind};
use crate::shard::files::Files;
use crate::shard::state::{Settings, ShardState};

/// A shard's state, whose files are deleted when it is dropped.
pub(crate) struct TrialState {
    state: ShardState,
    /// This is dropped last, because the state has to close its files first.
    _directory: Option<TempDir>,
}

impl TrialState {
    /// Loads the snapshot in `input`. This function blocks.
    pub(crate) fn load(
        shard: &GroupName,
        constructor: &Constructor,
        settings: Settings,
        input: &mut dyn Read,
    ) -> io::Result<Self> {
        let directory = match constructor.kind {
            Kind::InMemory => None,
            Kind::Streaming | Kind::Durable => Some(TempDir::with_prefix("quicraft-state-")?),
        };
        // `Files` creates the parent of its directory, and lets no other user read it.
        let base = directory
            .as_ref()
            .map(|top| top.path().join("private/state"));
        let files = Files::new(base.unwrap_or_default());

        let mut state = ShardState::new(shard.clone(), constructor.clone(), files, settings);
        state.restore(input)?;
        if let Some(durable) = state.durable() {
            durable.commit(&[])?;
        }
        Ok(Self {
            state,
            _directory: directory,
        })
    }

    /// Takes a snapshot, and discards it.
    pub(crate) fn save(&self) -> io::Result<()> {
        self.state.checkpoint()?(&mut io::sink())
    }

    pub(crate) fn write_json(&self, output: &mut dyn Write) -> io::Result<()> {
        self.state.write_json(output)
    }
}
