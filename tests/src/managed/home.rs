//! The state that survives a managed node's restart: its directory, credentials and group disks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quicraft_certs::{Authority, CredentialStore};
use quicraft_transport::GroupId;
use tempfile::TempDir;

use super::meta::{MetaMachine, MetaTypes};
use crate::folder::copied;
use crate::raft::MemLog;
use crate::sim::{Disk, address_of, issue};

/// The disk of the meta group.
#[derive(Debug, Clone, Default)]
pub(super) struct MetaDisk {
    pub(super) log: MemLog<MetaTypes>,
    pub(super) machine: MetaMachine,
}

/// The disks of all groups on a node, keyed by group ID because names can be reused. Clones share
/// the same disks.
#[derive(Debug, Clone, Default)]
pub(super) struct Disks {
    pub(super) meta: MetaDisk,
    data: Arc<Mutex<BTreeMap<GroupId, Disk>>>,
}

impl Disks {
    /// Returns the disk of `group`, which is empty if the node never hosted the group.
    pub(super) fn of(&self, group: GroupId) -> Disk {
        let mut data = self.data();
        let disk = data.entry(group).or_insert_with(Disk::new);
        disk.clone()
    }

    /// Returns the number of data groups that have a disk.
    pub(super) fn len(&self) -> usize {
        self.data().len()
    }

    /// Deletes the disk of a group.
    pub(super) fn delete(&self, group: GroupId) {
        self.data().remove(&group);
    }

    /// Returns an independent copy, which later writes to the original do not affect.
    fn copy(&self) -> Self {
        let data = self.data();
        let copied = data.iter().map(|(&group, disk)| (group, disk.copy()));
        Self {
            meta: MetaDisk {
                log: self.meta.log.copy(),
                machine: self.meta.machine.copy(),
            },
            data: Arc::new(Mutex::new(copied.collect())),
        }
    }

    fn data(&self) -> MutexGuard<'_, BTreeMap<GroupId, Disk>> {
        self.data.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The state that survives a node's crash.
#[derive(Debug)]
pub(super) struct Home {
    pub(super) directory: TempDir,
    pub(super) credentials: Arc<CredentialStore>,
    pub(super) disks: Disks,
    /// The address that the node binds to.
    pub(super) address: SocketAddr,
}

/// A copy of a node's directory and disks.
#[derive(Debug)]
pub struct Backup {
    directory: TempDir,
    disks: Disks,
}

impl Home {
    pub(super) fn new(authority: &Authority, id: u64) -> Self {
        Self {
            address: address_of(id),
            directory: new_directory(),
            credentials: CredentialStore::new(issue(authority, id)),
            disks: Disks::default(),
        }
    }

    /// Replaces the disks with copies, so that tasks that are still running can no longer change
    /// them.
    pub(super) fn cut_off(&mut self) {
        self.directory = copied(&self.directory);
        self.disks = self.disks.copy();
    }

    pub(super) fn back_up(&self) -> Backup {
        Backup {
            directory: copied(&self.directory),
            disks: self.disks.copy(),
        }
    }

    pub(super) fn restore(&mut self, backup: &Backup) {
        self.directory = copied(&backup.directory);
        self.disks = backup.disks.copy();
    }

    /// Erases everything except the credentials.
    pub(super) fn lose(&mut self) {
        self.directory = new_directory();
        self.disks = Disks::default();
    }
}

fn new_directory() -> TempDir {
    let directory = TempDir::with_prefix("quicraft-managed-");
    directory.unwrap_or_else(|error| panic!("cannot create a directory: {error}"))
}
