//! A meta group that replicates the application's notes alongside the cluster state.
//!
//! `Meta::open` cannot replace it. Tests need application data in the group, seeded election
//! timeouts, and a state machine that they can set back to an earlier state.

use std::fmt;
use std::io::{self, Read, Write};

use bytes::BytesMut;
use quicraft_manager::{Meta, MetaCommand, MetaReply, MetaState};
use quicraft_storage::{Checkpoint, State};
use quicraft_transport::internal::{Codec as _, RaftCodec};
use serde::{Deserialize, Serialize};

use crate::raft::Machine;

openraft::declare_raft_types!(
    /// Raft types for a meta group that stores application notes alongside the cluster state.
    pub MetaTypes:
        D = MetaEntry,
        R = MetaResponse,
        NodeId = u64,
        Node = openraft::BasicNode,
);

/// A command of the meta group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaEntry {
    /// A change to the cluster.
    Cluster(Box<MetaCommand>),
    /// An application note.
    Note(String),
}

impl From<MetaCommand> for MetaEntry {
    fn from(command: MetaCommand) -> Self {
        Self::Cluster(Box::new(command))
    }
}

impl fmt::Display for MetaEntry {
    /// Prints only the kind of entry, because logs must not contain payloads.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cluster(_) => "a change of the cluster",
            Self::Note(_) => "a note",
        })
    }
}

/// The result of applying a [`MetaEntry`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetaResponse {
    /// The response to a cluster change.
    Cluster(MetaReply),
    /// The response to a note or to one of openraft's own entries.
    #[default]
    Noted,
}

impl TryFrom<MetaResponse> for MetaReply {
    type Error = MetaResponse;

    fn try_from(response: MetaResponse) -> Result<Self, MetaResponse> {
        match response {
            MetaResponse::Cluster(reply) => Ok(reply),
            other @ MetaResponse::Noted => Err(other),
        }
    }
}

/// The meta group's state machine on one node.
pub type MetaMachine = Machine<MetaWithNotes, MetaTypes>;

/// The state of the meta group. A clone is independent of the original.
#[derive(Debug, Default)]
pub struct MetaWithNotes {
    meta: Meta,
    notes: Vec<String>,
}

impl Clone for MetaWithNotes {
    fn clone(&self) -> Self {
        Self {
            meta: Meta::restored(MetaState::clone(&self.meta.state())),
            notes: self.notes.clone(),
        }
    }
}

impl MetaMachine {
    /// Returns the manager's part of the state.
    pub fn meta(&self) -> Meta {
        self.read(|state| state.meta.clone())
    }

    /// Returns the application's notes in log order.
    pub fn notes(&self) -> Vec<String> {
        self.read(|state| state.notes.clone())
    }
}

impl State for MetaWithNotes {
    type Command = MetaEntry;
    type Response = MetaResponse;

    fn apply(&mut self, _index: u64, entry: MetaEntry) -> io::Result<MetaResponse> {
        Ok(match entry {
            MetaEntry::Cluster(command) => MetaResponse::Cluster(Meta::apply(&self.meta, &command)),
            MetaEntry::Note(note) => {
                self.notes.push(note);
                MetaResponse::Noted
            }
        })
    }

    fn checkpoint(&self) -> io::Result<Checkpoint> {
        let cluster = self.meta.state();
        let mut bytes = BytesMut::new();
        RaftCodec::encode(&(&*cluster, &self.notes), &mut bytes).map_err(io::Error::other)?;
        Ok(Box::new(move |output: &mut dyn Write| {
            output.write_all(&bytes)
        }))
    }

    fn restore(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        input.read_to_end(&mut bytes)?;
        let (cluster, notes): (MetaState, _) =
            RaftCodec::decode(&bytes).map_err(io::Error::other)?;
        self.meta.install(cluster);
        self.notes = notes;
        Ok(())
    }
}
