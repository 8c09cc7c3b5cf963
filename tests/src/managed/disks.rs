//! The in-memory disks of a node's groups.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use openraft::storage::RaftLogStorage as _;
use quicraft_transport::GroupId;

use super::meta::{MetaMachine, MetaTypes};
use crate::lock;
use crate::raft::{Disk, MemLog};

/// The disk of the meta group.
#[derive(Debug, Clone, Default)]
pub(super) struct MetaDisk {
    pub(super) log: MemLog<MetaTypes>,
    pub(super) machine: MetaMachine,
}

/// The disks of all groups on a node, keyed by group ID because names can be reused. Clones share
/// the same disks.
#[derive(Debug, Clone, Default)]
pub struct Disks {
    pub(super) meta: MetaDisk,
    data: Arc<Mutex<BTreeMap<GroupId, Disk>>>,
}

impl Disks {
    /// Returns the disk of `group`, which is empty if the node never hosted the group.
    pub(super) fn of(&self, group: GroupId) -> Disk {
        lock(&self.data).entry(group).or_default().clone()
    }

    /// Returns the number of data groups that have a disk.
    pub(super) fn len(&self) -> usize {
        lock(&self.data).len()
    }

    /// Deletes the disk of a group.
    pub fn delete(&self, group: GroupId) {
        lock(&self.data).remove(&group);
    }

    /// Replaces the meta group's state machine with an earlier one, and makes its log forget what
    /// was committed.
    pub async fn set_meta_back(&mut self, machine: MetaMachine) {
        self.meta.machine = machine;
        self.meta.log.save_committed(None).await.unwrap();
    }

    /// Returns an independent copy, which later writes to the original do not affect.
    pub(super) fn copy(&self) -> Self {
        let data = lock(&self.data);
        let copied = data.iter().map(|(&group, disk)| (group, disk.copy()));
        Self {
            meta: MetaDisk {
                log: self.meta.log.copy(),
                machine: self.meta.machine.copy(),
            },
            data: Arc::new(Mutex::new(copied.collect())),
        }
    }
}
