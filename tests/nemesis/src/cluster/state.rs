//! The state that survives a node's restart: its directory, its certificate and its disks.

use std::fs;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};

use quicraft_certs::{CredentialStore, NodeId};
use quicraft_tests::folder::copied;
use quicraft_tests::switch::address;
use quicraft_transport::frame::Versions;
use tempfile::TempDir;

use super::credentials::Issued;
use super::damage::Backup;
use super::plan::Preset;
use crate::disk::Image;
use crate::kv::Version;

/// The directory that a node's second process starts with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Directory {
    /// An empty directory.
    Empty,
    /// A full copy, as on a cloned machine.
    Copy,
    /// A backup taken after the node's first incarnation.
    Backup,
}

/// The protocol versions that a node supports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Protocol {
    /// All versions that this build supports.
    #[default]
    Current,
    /// Only the oldest version that this build supports.
    Oldest,
}

impl Protocol {
    pub(super) fn versions(self) -> Versions {
        let spoken = Versions::SPOKEN;
        match self {
            Self::Current => spoken,
            Self::Oldest => Versions::new(spoken.min(), spoken.min()).unwrap_or(spoken),
        }
    }
}

/// A configuration change that takes effect at a node's next start.
#[derive(Debug, Clone, Copy)]
pub enum Next {
    /// Sets the application release.
    Version(Version),
    /// Sets the protocol versions.
    Protocol(Protocol),
    /// Sets the timeouts.
    Preset(Preset),
    /// Sets the bound address, given by its number on the switch.
    Address(u8),
    /// Makes the node join the managed cluster.
    Managed,
}

/// The state that survives a node's restart.
#[derive(Debug)]
pub(super) struct NodeState {
    pub(super) directory: TempDir,
    /// A copy of the directory as the first incarnation left it.
    pub(super) backup: Option<TempDir>,
    pub(super) issued: Issued,
    pub(super) credentials: Arc<CredentialStore>,
    /// The stored data as the most recent incarnation left it.
    pub(super) image: Image,
    /// The operator's copy of all the node's data.
    pub(super) full_backup: Option<Backup>,
    /// How often the node's data has been wiped or replaced.
    pub(super) disk: u64,
    /// The error with which the log store refused the last start.
    pub(super) refusal: Option<String>,
    /// Whether the node's member list contains only the node itself.
    pub(super) is_alone: bool,
    /// The address that the node binds to.
    pub(super) bound: SocketAddr,
    /// The address at which the network sees the node. A power failure disconnects this address.
    pub(super) seen: Arc<Mutex<SocketAddr>>,
    /// The timeouts for the next start.
    pub(super) preset: Preset,
    /// The application release for the next start.
    pub(super) version: Version,
    /// The protocol versions for the next start.
    pub(super) protocol: Protocol,
    /// Whether the node joins the managed cluster at its next start.
    pub(super) managed: bool,
    pub(super) runs: u64,
}

impl NodeState {
    pub(super) fn prepare(&mut self, next: Next) {
        match next {
            Next::Version(version) => self.version = version,
            Next::Protocol(protocol) => self.protocol = protocol,
            Next::Preset(preset) => self.preset = preset,
            Next::Address(number) => self.bound = address(number),
            Next::Managed => self.managed = true,
        }
    }

    /// Returns the timeouts for the next start. Releases with the oldest protocol version have no
    /// adaptive timing.
    pub(super) fn preset(&self) -> Preset {
        match (self.preset, self.protocol) {
            (Preset::Adaptive, Protocol::Oldest) => Preset::Fast,
            (preset, _) => preset,
        }
    }

    /// Replaces the directory with a copy, so that leftover tasks can no longer change it.
    pub(super) fn cut_off(&mut self) {
        self.directory = copied(&self.directory);
        self.backup.get_or_insert_with(|| copied(&self.directory));
    }

    /// Returns a directory for a second process, or `None` if it needs a backup that does not exist
    /// yet.
    pub(super) fn second(&self, directory: Directory) -> Option<TempDir> {
        match directory {
            Directory::Empty => Some(new_directory()),
            Directory::Copy => Some(copied(&self.directory)),
            Directory::Backup => self.backup.as_ref().map(copied),
        }
    }

    pub(super) fn seen(&self) -> SocketAddr {
        *self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_seen(&self, address: SocketAddr) {
        *self.seen.lock().unwrap_or_else(PoisonError::into_inner) = address;
    }
}

/// Makes the next incarnation in `to` acceptable to peers that have admitted the one in `from`: it
/// gets a higher epoch, and no record of its ancestors.
pub(super) fn supersede(from: &TempDir, to: &TempDir) {
    let path = |directory: &TempDir| directory.path().join("epoch");
    let epoch = |directory| {
        fs::read_to_string(path(directory))
            .ok()?
            .trim()
            .parse::<u64>()
            .ok()
    };
    let highest = epoch(from).max(epoch(to)).unwrap_or(0);
    let written = fs::write(path(to), highest.to_string());
    if let Err(error) = written.and_then(|()| fs::write(to.path().join("lineage"), "0 0\n")) {
        panic!("the directory cannot be changed: {error}");
    }
}

pub(super) fn new_directory() -> TempDir {
    let directory = TempDir::with_prefix("quicraft-nemesis-");
    directory.unwrap_or_else(|error| panic!("no temporary directory: {error}"))
}

/// Converts a number into a node ID.
pub fn node_id(node: u64) -> NodeId {
    NodeId::new(node).unwrap_or_else(|error| panic!("{error}"))
}
