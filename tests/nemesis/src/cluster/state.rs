//! The configuration and history of a node, which survive its restarts.

use std::collections::BTreeSet;
use std::fs;

use quicraft_tests::cluster::Backup;
use quicraft_transport::internal::frame::Versions;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::app::App;
use super::plan::Preset;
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
    /// A copy that has run in a restore drill, next to copies of the other nodes.
    Drill,
}

/// The protocol versions that a node supports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Protocol {
    /// All versions that this build supports.
    #[default]
    Current,
    /// Only the version of the previous release.
    Previous,
}

impl Protocol {
    pub(super) fn versions(self) -> Versions {
        let spoken = Versions::SPOKEN;
        match self {
            Self::Current => spoken,
            Self::Previous => Versions::new(spoken.min(), spoken.min()).unwrap_or(spoken),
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
    /// Adds all nodes to the node's member list.
    ListsAllNodes,
}

/// A copy of all the data of a node.
#[derive(Debug)]
pub struct NodeCopy {
    /// The members of the cluster when the copy was taken.
    pub members: BTreeSet<u64>,
    pub(super) data: Backup<App>,
}

/// The configuration and history of a node.
#[derive(Debug, Default)]
pub(super) struct NodeState {
    /// A copy of the directory as the first incarnation left it.
    pub(super) backup: Option<TempDir>,
    /// The operator's copy of all the node's data.
    pub(super) full_backup: Option<Backup<App>>,
    /// The copies that a careless operator has kept, oldest first.
    pub(super) copies: Vec<NodeCopy>,
    /// The node's data while it is not mounted.
    pub(super) volume: Option<Backup<App>>,
    /// How often the node's data has been wiped or replaced.
    pub(super) disk: u64,
    /// The error with which the log store refused the last start.
    pub(super) refusal: Option<String>,
    /// Whether the node's member list also contains the nodes that were added later.
    pub(super) lists_all_nodes: bool,
    /// The timeouts for the next start.
    pub(super) preset: Preset,
    /// The application release for the next start.
    pub(super) version: Version,
    /// Whether that release is a faulty build.
    pub(super) cannot_load: bool,
    /// The protocol versions for the next start.
    pub(super) protocol: Protocol,
    /// Whether the node joins the managed cluster at its next start.
    pub(super) managed: bool,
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
    // The times of restores are part of the history, although they have a file of their own.
    let cleared = written
        .and_then(|()| fs::write(to.path().join("lineage"), "0 0\n"))
        .and_then(|()| fs::write(to.path().join("restore-times"), ""));
    if let Err(error) = cleared {
        panic!("the directory cannot be changed: {error}");
    }
}

/// Returns the lines of the history in an incarnation's directory. The first holds the node's own
/// epoch, a flag and its boot IDs. The others hold a peer's ID, epoch, boot ID and two flags.
fn lineage(directory: &TempDir) -> Vec<Vec<u64>> {
    let text = fs::read_to_string(directory.path().join("lineage")).unwrap_or_default();
    let numbers = |line: &str| line.split(' ').flat_map(str::parse).collect();
    text.lines().map(numbers).collect()
}

/// Returns whether the node with this directory would notice an outdated copy of `peer`.
pub(super) fn remembers(directory: &TempDir, peer: u64) -> bool {
    let is_record = |line: &Vec<u64>| matches!(**line, [id, _, _, 1, 0] if id == peer);
    lineage(directory).iter().skip(1).any(is_record)
}

/// Rewrites a history as if all of it had happened in a drill, where every boot ID was different.
/// Only the records of `peers` are kept.
pub(super) fn fork(directory: &TempDir, peers: &[u64]) {
    let mut lines = lineage(directory).into_iter();
    let mut own = lines.next().unwrap_or_default();
    own.iter_mut().skip(2).for_each(|boot| *boot ^= 2);
    let records = lines.filter(|line| peers.contains(&line[0]));
    let records = records.map(|line| vec![line[0], line[1], line[2] ^ 2, 1, 0]);
    let text = [own].into_iter().chain(records).map(|line| {
        let words: Vec<_> = line.iter().map(u64::to_string).collect();
        words.join(" ") + "\n"
    });
    if let Err(error) = fs::write(directory.path().join("lineage"), text.collect::<String>()) {
        panic!("the directory cannot be changed: {error}");
    }
}
