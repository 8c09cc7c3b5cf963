//! The disks of a node: one for the meta group and one for each group that it hosts.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quicraft_tests::managed::{MetaMachine, MetaTypes};
use quicraft_transport::GroupId;
use rand::RngExt as _;
use rand::rngs::SmallRng;

use crate::disk::{Disk, Power};
use crate::kv::{KvTypes, PricedTypes, Version, reread};

/// The treatment of unsynced writes when a node stops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tail {
    /// All of them survive, as when only the process dies.
    Kept,
    /// A prefix survives on each disk, as after a power loss.
    Torn,
    /// None of them survives.
    Lost,
}

/// The disk of a register group, typed by the application release that wrote it.
#[derive(Debug, Clone)]
pub(super) enum DataDisk {
    One(Disk<KvTypes>),
    Two(Disk<PricedTypes>),
}

impl DataDisk {
    fn new(number: u64, power: Power, version: Version) -> Self {
        match version {
            Version::One => Self::One(Disk::numbered(number, power)),
            Version::Two => Self::Two(Disk::numbered(number, power)),
        }
    }

    /// Returns this disk for the next incarnation, which may run the other release.
    fn powered(
        &self,
        power: &Power,
        version: Version,
        mut keep: impl FnMut(usize) -> usize,
    ) -> Self {
        let power = power.clone();
        match (self, version) {
            (Self::One(disk), Version::One) => {
                Self::One(disk.powered(power, keep(disk.unsynced())))
            }
            (Self::Two(disk), Version::Two) => {
                Self::Two(disk.powered(power, keep(disk.unsynced())))
            }
            (Self::One(disk), Version::Two) => {
                let disk = disk.powered(power, keep(disk.unsynced()));
                Self::Two(disk.reread(reread::<KvTypes, PricedTypes>))
            }
            (Self::Two(disk), Version::One) => {
                let disk = disk.powered(power, keep(disk.unsynced()));
                Self::One(disk.reread(reread::<PricedTypes, KvTypes>))
            }
        }
    }
}

/// The disks of one incarnation of a node. Clones share the same disks.
#[derive(Debug, Clone)]
pub(super) struct Disks {
    pub(super) power: Power,
    pub(super) meta: Disk<MetaTypes>,
    pub(super) meta_machine: MetaMachine,
    version: Version,
    data: Arc<Mutex<Data>>,
}

/// The disks of all groups except the meta group.
#[derive(Debug, Default)]
struct Data {
    /// The disks, keyed by group ID because names can be reused.
    disks: BTreeMap<GroupId, DataDisk>,
    /// The number of disks ever created.
    made: u64,
}

impl Disks {
    pub(super) fn new(power: Power, version: Version) -> Self {
        Self {
            meta: Disk::new(power.clone()),
            meta_machine: MetaMachine::default(),
            version,
            data: Arc::default(),
            power,
        }
    }

    /// Returns these disks for the next incarnation, which runs the release `version`.
    pub(super) fn powered(
        &self,
        power: &Power,
        version: Version,
        tail: Tail,
        rng: &mut SmallRng,
    ) -> Self {
        let mut keep = |unsynced: usize| match tail {
            Tail::Kept => unsynced,
            Tail::Torn => rng.random_range(0..=unsynced),
            Tail::Lost => 0,
        };
        let data = self.data();
        let disks = data.disks.iter();
        let disks = disks.map(|(&group, disk)| (group, disk.powered(power, version, &mut keep)));
        let data = Data {
            disks: disks.collect(),
            made: data.made,
        };
        Self {
            meta: self.meta.powered(power.clone(), keep(self.meta.unsynced())),
            meta_machine: self.meta_machine.copy(),
            version,
            data: Arc::new(Mutex::new(data)),
            power: power.clone(),
        }
    }

    /// Returns the disk of `group`, which is empty if the node does not host the group.
    pub(super) fn of(&self, group: GroupId) -> DataDisk {
        let mut data = self.data();
        let Data { disks, made } = &mut *data;
        let disk = disks.entry(group).or_insert_with(|| {
            *made += 1;
            DataDisk::new(*made, self.power.clone(), self.version)
        });
        disk.clone()
    }

    /// Deletes the disk of a group.
    pub(super) fn delete(&self, group: GroupId) {
        self.data().disks.remove(&group);
    }

    fn data(&self) -> MutexGuard<'_, Data> {
        self.data.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
