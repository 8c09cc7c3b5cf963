//! Connects the in-memory disk to a power supply. Every change to the disk is a crash point.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quicraft_manager::health::DiskWatch;

use super::power::Power;
use super::{Disk, DiskFile};

/// Decides whether a change reaches the disk. Clones share the same state.
#[derive(Debug, Clone)]
pub(super) struct Supply {
    power: Power,
    until_sync: Arc<AtomicBool>,
    is_for_snapshots: bool,
}

impl Supply {
    pub(super) fn new(power: Power) -> Self {
        Self {
            power,
            until_sync: Arc::default(),
            is_for_snapshots: false,
        }
    }

    pub(super) fn for_snapshots(power: Power) -> Self {
        Self {
            is_for_snapshots: true,
            ..Self::new(power)
        }
    }

    /// Lets writes reach the disk up to the next sync, although the power is off.
    pub(super) fn allow_until_sync(&self) {
        self.until_sync.store(true, Ordering::Relaxed);
    }

    fn write(&self) -> io::Result<()> {
        if self.until_sync.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.power.pass(self.is_for_snapshots)
    }

    fn sync(&self) -> io::Result<()> {
        self.until_sync.store(false, Ordering::Relaxed);
        self.power.pass(self.is_for_snapshots)
    }
}

/// A disk or a file that cannot be changed once the power has failed.
#[derive(Debug)]
pub(super) struct Powered<T: ?Sized>(pub(super) Arc<T>, pub(super) Supply);

impl Disk for Powered<dyn Disk> {
    fn path(&self, name: &str) -> PathBuf {
        self.0.path(name)
    }

    fn watch(&self) -> DiskWatch {
        let power = self.1.power.clone();
        DiskWatch::measured_by(self.path(""), move || Ok(power.space()))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        self.0.names()
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.1.write()?;
        Ok(Arc::new(Powered(self.0.create(name)?, self.1.clone())))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Powered(self.0.open(name)?, self.1.clone())))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.1.write()?;
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.1.write()?;
        self.0.remove(name)
    }

    fn sync(&self) -> io::Result<()> {
        self.1.sync()?;
        self.0.sync()
    }
}

impl DiskFile for Powered<dyn DiskFile> {
    fn size(&self) -> io::Result<u64> {
        self.0.size()
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.0.read(offset, buffer)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.1.write()?;
        self.0.write(offset, bytes)
    }

    fn cut(&self, size: u64) -> io::Result<()> {
        self.1.write()?;
        self.0.cut(size)
    }

    fn sync(&self) -> io::Result<()> {
        self.1.sync()?;
        self.0.sync()
    }
}
