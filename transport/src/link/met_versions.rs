//! Persists the protocol version last seen from each peer. Data that every node must read has to be
//! encodable in the lowest of these versions, even while some peers are down.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use quicraft_identity::NodeId;

use crate::Incarnation;
use crate::frame::Versions;
use crate::incarnation::KeptFiles;
use crate::lock::lock;

/// The name of the file in the incarnation's directory.
const FILE: &str = "versions";

/// The protocol version of each peer that this node has connected to, including before this node's
/// last restart.
#[derive(Debug)]
pub(crate) struct MetVersions {
    files: Option<Arc<KeptFiles>>,
    epoch: u64,
    known: Mutex<Known>,
    /// Serializes writes. It is a separate lock so that readers never wait for the disk.
    writes: Mutex<()>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Known {
    /// The version assumed for a peer that has never been seen.
    unmet: u16,
    met: BTreeMap<NodeId, u16>,
}

impl MetVersions {
    /// Loads the peers' protocol versions that this node stored during its previous run. If the
    /// previous run stored no versions, as is the case for version 0.1.0, peers are assumed to
    /// use the lowest supported version.
    pub(crate) fn open(incarnation: &Incarnation, supported: Versions) -> Self {
        let files = incarnation.files().ok().flatten();
        let epoch = incarnation.epoch();
        let text = match &files {
            // A file that cannot be read counts as missing.
            Some(files) => files.read(FILE).unwrap_or_default(),
            None => None,
        };

        let known = match text.and_then(|text| parse(&text)) {
            Some((stored_epoch, known)) if stored_epoch.saturating_add(1) == epoch => known,
            _ => {
                let is_first = files.is_none() || epoch <= 1;
                Known {
                    unmet: if is_first {
                        supported.max()
                    } else {
                        supported.min()
                    },
                    met: BTreeMap::new(),
                }
            }
        };

        let versions = Self {
            files,
            epoch,
            known: Mutex::new(known),
            writes: Mutex::default(),
        };
        versions.write();
        versions
    }

    /// Returns the lowest protocol version that any peer might be using. This estimate is used at
    /// startup, until the set of peers is known.
    pub(crate) fn lowest(&self) -> u16 {
        let known = lock(&self.known);
        known.met.values().copied().fold(known.unmet, u16::min)
    }

    /// Records a peer's protocol version. Returns whether it differs from the version recorded
    /// before.
    pub(crate) fn meet(&self, node: NodeId, version: u16) -> bool {
        let previous = lock(&self.known).met.insert(node, version);
        previous != Some(version)
    }

    /// Returns the lowest protocol version among the given peers and this node's version (`own`).
    /// The returned flag is `true` if the versions file needs to be rewritten.
    ///
    /// Once the versions of all given peers are known, any peer that joins later is assumed to use
    /// this node's version.
    pub(crate) fn lowest_of(&self, peers: &[NodeId], own: u16) -> (u16, bool) {
        let mut known = lock(&self.known);
        let lowest = peers
            .iter()
            .map(|peer| known.met.get(peer).copied().unwrap_or(known.unmet))
            .fold(own, u16::min);

        let all_met = !peers.is_empty() && peers.iter().all(|peer| known.met.contains_key(peer));
        let changed = all_met && known.unmet != own;
        if changed {
            known.unmet = own;
        }
        (lowest, changed)
    }

    /// Formats the versions file. The first line holds this node's epoch and the version assumed
    /// for peers that have never been seen. Each further line holds one peer's ID and version.
    fn text(&self) -> String {
        let known = lock(&self.known);
        let mut lines = vec![format!("{} {}", self.epoch, known.unmet)];
        for (node, version) in &known.met {
            lines.push(format!("{node} {version}"));
        }
        lines.join("\n")
    }

    /// Writes the file, blocking until it is synced to disk.
    pub(crate) fn write(&self) {
        let Some(files) = &self.files else {
            return;
        };
        // Format under the write lock, so that stale contents never overwrite newer ones.
        let _writing = lock(&self.writes);
        let text = self.text();
        if let Err(error) = files.replace(FILE, &text) {
            // The next incarnation will assume that peers use the lowest version until it sees
            // them.
            tracing::warn!(target: "quicraft::link", %error, "cannot store the peers' versions");
        }
    }
}

/// Parses the file into the epoch that wrote it and the stored versions.
fn parse(text: &str) -> Option<(u64, Known)> {
    let mut lines = text.lines();
    let (epoch, unmet) = parse_line(lines.next()?)?;

    let mut met = BTreeMap::new();
    for line in lines {
        let (node, version) = parse_line(line)?;
        met.insert(NodeId::new(node).ok()?, version);
    }
    Some((epoch, Known { unmet, met }))
}

/// Parses a line that holds an epoch or a node ID, and a protocol version.
fn parse_line(line: &str) -> Option<(u64, u16)> {
    let (number, version) = line.split_once(' ')?;
    Some((number.parse().ok()?, version.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn run(directory: &TempDir) -> MetVersions {
        let incarnation = Incarnation::persisted(directory.path()).unwrap();
        MetVersions::open(&incarnation, Versions::SPOKEN)
    }

    #[test]
    fn peer_versions_survive_a_restart() {
        let (directory, node) = (TempDir::new().unwrap(), NodeId::new(2).unwrap());
        let (min, max) = (Versions::SPOKEN.min(), Versions::SPOKEN.max());
        let first = run(&directory);
        assert_eq!(first.lowest(), max);
        assert!(first.meet(node, min) && !first.meet(node, min));
        first.write();
        assert_eq!(run(&directory).lowest(), min);
        let third = run(&directory);
        assert!(third.meet(node, max));
        third.write();
        assert_eq!(run(&directory).lowest(), max);
    }

    /// Version 0.1.0 writes no versions file. After an upgrade from that version, a node
    /// assumes that its peers use the lowest supported version until it has seen all of them.
    #[test]
    fn peers_are_assumed_older_if_no_versions_were_stored() {
        let directory = TempDir::new().unwrap();
        let peers = [2, 3].map(|id| NodeId::new(id).unwrap());
        let (min, max) = (Versions::SPOKEN.min(), Versions::SPOKEN.max());
        drop(Incarnation::persisted(directory.path()).unwrap());
        assert_eq!(run(&directory).lowest(), min);
        let third = run(&directory);
        assert_eq!(third.lowest_of(&peers, max), (min, false));
        assert!(third.meet(peers[0], max));
        assert_eq!(third.lowest_of(&peers, max), (min, false));
        assert!(third.meet(peers[1], max));
        assert_eq!(third.lowest_of(&peers, max), (max, true));
        third.write();
        assert_eq!(run(&directory).lowest(), max);
    }
}
