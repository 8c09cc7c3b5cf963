//! Checks that no two nodes commit different entries at one index of a group.
//!
//! The types of the `quicraft` crate's entries are private, so the check compares their encodings.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quicraft_transport::GroupId;

use super::app::Node;

/// The committed entries that have been observed.
#[derive(Debug, Default)]
pub struct Commits {
    /// The first node that was seen to commit an entry at each index of each group, and that entry.
    entries: BTreeMap<(GroupId, u64), (u64, Bytes)>,
    /// The next index to check, by boot ID and group.
    next: BTreeMap<(u128, GroupId), u64>,
    /// The nodes whose entries a repair has given up.
    lost: BTreeSet<u64>,
    is_suspended: bool,
}

impl Commits {
    /// Forgets the entries that only the `lost` nodes may have had. The logs of all other nodes are
    /// checked again, so they must also agree with what is committed after a repair.
    pub fn start_over(&mut self, lost: BTreeSet<u64>) {
        *self = Self {
            lost,
            ..Self::default()
        };
    }

    /// Checks nothing until the next call of [`Self::start_over`], because the nodes may be running
    /// different histories.
    pub const fn suspend(&mut self) {
        self.is_suspended = true;
    }

    /// Describes the entries that `node` has applied since the last call, and that differ from those
    /// of another node.
    pub(super) fn check(&mut self, node: &Node) -> Vec<String> {
        let mut problems = Vec::new();
        if self.is_suspended || self.lost.contains(&node.id) {
            return problems;
        }
        for group in node.manager.group_status() {
            let end = group.applied_index.map_or(0, |it| it + 1);
            let next = self.next.insert((node.transport.boot(), group.id), end);
            let applied = next.unwrap_or(0)..end;
            for (index, entry) in node.storage.cached_entries(group.id, applied) {
                let first = self.entries.entry((group.id, index));
                let (other, expected) = first.or_insert_with(|| (node.id, entry.clone()));
                if *expected != entry {
                    problems.push(format!(
                        "{}: nodes {other} and {} have committed different entries at index {index}",
                        group.name, node.id
                    ));
                }
            }
        }
        problems
    }
}
