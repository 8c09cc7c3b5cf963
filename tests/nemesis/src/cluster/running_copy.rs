//! Copies the disk of a running node, as a snapshot of a virtual machine does.

use std::fs;
use std::mem;

use quicraft_tests::cluster::Backup;

use super::app::App;
use super::lifecycle::Cluster;

/// A copy of all the data of a node, taken while it was running.
#[derive(Debug)]
pub struct RunningCopy {
    node: u64,
    stored: StoredAge,
    data: Backup<App>,
}

/// A line in a node's file of ages.
#[derive(Debug, Clone, Copy)]
struct StoredAge {
    boot: u64,
    age: u64,
}

impl Cluster {
    /// Copies the data of a node without disturbing it. Returns `None` unless the node is running.
    pub fn copy_running(&mut self, node: u64) -> Option<RunningCopy> {
        let storage = &self.running(node)?.storage;
        let image = storage.power.is_on().then(|| storage.image())?;
        // A node lists its own incarnations under the ID 0, the current one first.
        let stored = self.stored_age(node, 0)?;

        let host = self.base.host(node);
        let at_start = mem::replace(&mut host.disk, image);
        let data = host.back_up();
        host.disk = at_start;
        Some(RunningCopy { node, stored, data })
    }

    /// Returns whether `peer` has been connected to the copied node for long enough since the copy
    /// was taken, so that it has stored a later age.
    pub fn has_outlived(&mut self, peer: u64, copy: &RunningCopy) -> bool {
        self.stored_age(peer, copy.node)
            .is_some_and(|known| known.boot == copy.stored.boot && known.age > copy.stored.age)
    }

    /// Makes `copy` the backup that [`Damage::RolledBack`](super::Damage::RolledBack) restores.
    pub fn keep_as_backup(&mut self, copy: RunningCopy) {
        if let Some(state) = self.states.get_mut(&copy.node) {
            state.full_backup = Some(copy.data);
        }
    }

    /// Returns the first age that `owner` has stored for `node`.
    fn stored_age(&mut self, owner: u64, node: u64) -> Option<StoredAge> {
        let path = self.base.host(owner).directory.path().join("ages");
        let text = fs::read_to_string(path).ok()?;
        let prefix = format!("{node} ");
        let line = text.lines().find_map(|line| line.strip_prefix(&prefix))?;
        let (boot, age) = line.split_once(' ')?;
        Some(StoredAge {
            boot: boot.parse().ok()?,
            age: age.parse().ok()?,
        })
    }
}
