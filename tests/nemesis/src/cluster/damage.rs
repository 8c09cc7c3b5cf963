//! Damages, backs up and restores the data of a node, and reports why a node refuses to run.

use std::collections::BTreeSet;

use futures_util::FutureExt as _;
use quicraft::ErrorKind;
use quicraft_manager::ClusterError;
use quicraft_tests::directory::new_directory;
use serde::{Deserialize, Serialize};

use super::lifecycle::Cluster;
use super::state::NodeCopy;
use crate::disk::{FileDamage, Tail};

/// A loss of stored data that a crash cannot cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Damage {
    /// The process is killed, and its log files are damaged.
    Files(FileDamage),
    /// Bits flip in the log files while the node keeps running.
    BitFlipInUse,
    /// The node loses the directory of its incarnation, but keeps its logs and snapshots.
    IncarnationLost,
    /// The node loses its whole disk.
    Wiped,
    /// The node's data is replaced with its backup.
    Restored,
    /// The node's data is replaced with a copy that was taken while it ran.
    RolledBack,
    /// The node starts on an empty directory until its volume is [mounted](Cluster::mount) again.
    Unmounted,
}

impl Cluster {
    /// Copies the data of a stopped node.
    pub fn back_up(&mut self, id: u64) {
        if let Some(state) = self.states.get_mut(&id) {
            state.full_backup = Some(self.base.host(id).back_up());
        }
    }

    /// Returns the number of the last incarnation in a node's backup, if it has one.
    pub fn backed_up_run(&self, id: u64) -> Option<u64> {
        Some(self.states.get(&id)?.full_backup.as_ref()?.incarnation)
    }

    /// Adds a copy of a stopped node's data to its [copies](Self::copies).
    pub fn keep_copy(&mut self, id: u64, members: BTreeSet<u64>) {
        if let Some(state) = self.states.get_mut(&id) {
            let data = self.base.host(id).back_up();
            state.copies.push(NodeCopy { members, data });
        }
    }

    /// Returns the copies that have been kept of a node, oldest first.
    pub fn copies(&self, id: u64) -> &[NodeCopy] {
        self.states.get(&id).map_or(&[], |state| &state.copies)
    }

    /// Replaces the data of a stopped node with one of its [copies](Self::copies).
    pub fn restore_copy(&mut self, id: u64, number: usize) {
        if let Some(state) = self.states.get_mut(&id) {
            self.base.host(id).restore(&state.copies[number].data);
            state.disk += 1;
        }
    }

    /// Kills a node that runs on an empty directory, and gives it its own data back.
    pub fn mount(&mut self, id: u64) {
        self.crash(id, Tail::Kept);
        if let Some(state) = self.states.get_mut(&id)
            && let Some(volume) = state.volume.take()
        {
            self.base.host(id).restore(&volume);
            state.disk += 1;
        }
    }

    /// Damages the data of a running node.
    pub fn damage(&mut self, id: u64, damage: Damage) {
        if damage != Damage::BitFlipInUse {
            // After a power failure, the watermark may lag and cannot reveal a lost end of the log.
            self.crash(id, Tail::Kept);
        }
        let Some(state) = self.states.get_mut(&id) else {
            return;
        };
        match damage {
            Damage::Files(damage) => self.base.host(id).disk.damage(damage, &mut self.rng),
            Damage::BitFlipInUse => self.base.node(id).storage.flip_bits(&mut self.rng),
            Damage::IncarnationLost => {
                (self.base.host(id).directory, state.full_backup) = (new_directory(), None);
                state.disk += 1;
            }
            Damage::Wiped => {
                self.base.host(id).wipe();
                state.disk += 1;
            }
            Damage::Unmounted => {
                state.volume = Some(self.base.host(id).back_up());
                self.base.host(id).wipe();
                state.disk += 1;
            }
            Damage::Restored | Damage::RolledBack => {
                if let Some(backup) = state.full_backup.take() {
                    self.base.host(id).restore(&backup);
                    state.disk += 1;
                }
            }
        }
    }

    /// Crashes a node and erases its data.
    pub fn erase(&mut self, id: u64) {
        self.damage(id, Damage::Wiped);
    }

    /// Returns the error with which a node refused to start or stopped working. The removal of a
    /// node is not such an error.
    pub fn refusal(&self, id: u64) -> Option<String> {
        let Some(node) = self.running(id) else {
            return self.states.get(&id)?.refusal.clone();
        };
        if let Some(error) = node.storage.failure() {
            return Some(error.to_string());
        }
        if let Some(api) = node.api().filter(|_| node.storage.power.is_on()) {
            let failure = api.failed().now_or_never();
            let failure = failure.filter(|error| error.kind() != ErrorKind::Stopped);
            let failure = failure.or_else(|| api.snapshot_errors().pop());
            return failure.map(|error| format!("{error:?}"));
        }
        match node.manager.excluded().now_or_never()?.ok()? {
            ClusterError::Gone { .. } | ClusterError::ShuttingDown => None,
            error => node.storage.power.is_on().then(|| error.to_string()),
        }
    }

    /// Stops the node `old` permanently, and starts the node `new` in its place.
    pub fn replace(&mut self, old: u64, new: u64) {
        self.crash(old, Tail::Kept);
        self.successors.insert(old, new);
        for state in self.states.values_mut() {
            // A copy from before its peers joined is one of the restores that are not detected.
            state.full_backup = None;
        }
        self.start(new);
    }

    /// Returns the node that has taken the place of `id`, which is `id` unless it was replaced.
    pub fn current(&self, id: u64) -> u64 {
        self.successors
            .get(&id)
            .map_or(id, |&new| self.current(new))
    }

    /// Returns how often a node's data had been wiped or replaced when it started with this boot ID.
    pub fn disk_of(&self, boot: u128) -> u64 {
        self.boots.get(&boot).copied().unwrap_or(0)
    }
}
