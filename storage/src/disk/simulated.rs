//! An in-memory disk that fails on demand, and loses an arbitrary part of its unsynced data in a
//! crash.
//!
//! As on Linux, data that a failed sync should have written never reaches the disk, and later syncs
//! do not report the loss. The data stays in the page cache, marked as clean.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{Disk, DiskFile};

/// The kind of crash, which determines how much unsynced data survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Crash {
    /// Only the process dies, so all data survives.
    Process,
    /// The power fails, so only an arbitrary part of the unsynced data survives.
    Power,
}

#[derive(Clone, Debug)]
enum Change {
    Write(usize, Vec<u8>),
    Cut(usize),
}

impl Change {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Write(offset, written) => {
                let end = offset + written.len();
                bytes.resize(bytes.len().max(end), 0);
                bytes[*offset..end].copy_from_slice(written);
            }
            Self::Cut(size) => bytes.resize(*size, 0),
        }
    }
}

#[derive(Debug, Default)]
struct Contents {
    /// The contents as the process sees them.
    now: Vec<u8>,
    synced: Vec<u8>,
    /// The changes since the last sync.
    pending: Vec<Change>,
}

/// The fault injection state and the sync counter.
#[derive(Debug, Default)]
struct Health {
    /// The number of operations up to and including the one that fails, or 0 if none fails.
    left: AtomicU64,
    syncs: AtomicU64,
}

impl Health {
    fn change(&self) -> io::Result<()> {
        let left = self.left.load(Ordering::Relaxed);
        self.left.store(left.saturating_sub(1), Ordering::Relaxed);
        if left == 1 {
            return Err(io::Error::other("simulated disk failure"));
        }
        Ok(())
    }
}

#[derive(Debug)]
struct SimulatedFile {
    contents: Mutex<Contents>,
    health: Arc<Health>,
}

type Names = BTreeMap<String, Arc<SimulatedFile>>;

#[derive(Debug, Default)]
struct Listings {
    now: Names,
    /// The directory listings since the last sync, oldest first. The first one is the synced state.
    former: Vec<Names>,
}

/// The simulated disk.
#[derive(Debug, Default)]
pub(crate) struct Simulated {
    listings: Mutex<Listings>,
    health: Arc<Health>,
}

impl SimulatedFile {
    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap()
    }

    fn change(&self, change: Change) -> io::Result<()> {
        let failed = self.health.change();
        let mut contents = self.contents();
        // A failed write may be partially applied.
        let change = match (change, &failed) {
            (Change::Write(offset, bytes), Err(_)) => {
                Change::Write(offset, bytes[..bytes.len() / 2].to_vec())
            }
            (change, _) => change,
        };
        change.apply(&mut contents.now);
        contents.pending.push(change);
        failed
    }
}

impl DiskFile for SimulatedFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.contents().now.len() as u64)
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let start = usize::try_from(offset).unwrap();
        let contents = self.contents();
        let bytes = contents.now.get(start..start + buffer.len());
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).unwrap();
        self.change(Change::Write(offset, bytes.to_vec()))
    }

    fn cut(&self, size: u64) -> io::Result<()> {
        self.change(Change::Cut(usize::try_from(size).unwrap()))
    }

    fn sync(&self) -> io::Result<()> {
        self.health.syncs.fetch_add(1, Ordering::Relaxed);
        let failed = self.health.change();
        let mut contents = self.contents();
        let pending = std::mem::take(&mut contents.pending);
        if failed.is_ok() {
            for change in pending {
                change.apply(&mut contents.synced);
            }
        }
        failed
    }
}

impl Simulated {
    fn listings(&self) -> MutexGuard<'_, Listings> {
        self.listings.lock().unwrap()
    }

    fn change(&self, change: impl FnOnce(&mut Names) -> io::Result<()>) -> io::Result<()> {
        self.health.change()?;
        let mut listings = self.listings();
        let former = listings.now.clone();
        listings.former.push(former);
        change(&mut listings.now)
    }

    /// Makes a future disk operation fail. `change` counts operations from now, so 1 means the next
    /// operation. 0 disables the failure.
    pub(crate) fn fail_at(&self, change: u64) {
        self.health.left.store(change, Ordering::Relaxed);
    }

    /// Returns the number of file syncs so far.
    pub(crate) fn syncs(&self) -> u64 {
        self.health.syncs.load(Ordering::Relaxed)
    }

    /// Silently corrupts one byte of a file.
    pub(crate) fn damage(&self, name: &str, offset: usize, change: u8) {
        let file = Arc::clone(&self.listings().now[name]);
        file.contents().now[offset] ^= change;
    }

    /// Simulates a crash, and returns the disk that the next process finds.
    pub(crate) fn crash(&self, crash: Crash, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let listings = self.listings();
        let mut names = &listings.now;
        if crash == Crash::Power && !listings.former.is_empty() {
            let changes = listings.former.len();
            let surviving_changes = random.random_range(0..=changes);
            if surviving_changes < changes {
                names = &listings.former[surviving_changes];
            }
        }
        let left = Self::default();
        let files = names.iter().map(|(name, file)| {
            let contents = file.contents();
            let contents = match crash {
                // Data lost by a failed sync is still not on the disk.
                Crash::Process => Contents {
                    now: contents.now.clone(),
                    synced: contents.synced.clone(),
                    pending: contents.pending.clone(),
                },
                Crash::Power => torn(&contents, &mut random),
            };
            let file = SimulatedFile {
                contents: Mutex::new(contents),
                health: Arc::clone(&left.health),
            };
            (name.clone(), Arc::new(file))
        });
        let now: Names = files.collect();
        // After a process crash, unsynced directory changes can still be lost in a later power
        // failure.
        let former = match crash {
            Crash::Process => listings
                .former
                .iter()
                .map(|listing| relink(listing, &now))
                .collect(),
            Crash::Power => Vec::new(),
        };
        *left.listings() = Listings { now, former };
        left
    }
}

/// Points each name of an earlier `listing` at its entry in `files`, and drops the names that have none.
fn relink(listing: &Names, files: &Names) -> Names {
    let mut relinked = Names::new();
    for name in listing.keys() {
        if let Some(file) = files.get(name) {
            relinked.insert(name.clone(), Arc::clone(file));
        }
    }
    relinked
}

/// Returns the contents of a file after a power failure. The result has all synced data and a
/// random subset of the unsynced writes, which are split into pieces of random size.
fn torn(contents: &Contents, random: &mut StdRng) -> Contents {
    let mut bytes = contents.synced.clone();
    // Each change survives with a probability of this many quarters.
    let surviving_quarters = random.random_range(0..=4);
    let piece = random.random_range(1..200);
    for change in &contents.pending {
        match change {
            Change::Write(offset, written) => {
                let offsets = (*offset..).step_by(piece);
                for (offset, written) in offsets.zip(written.chunks(piece)) {
                    if random.random_range(0..4) < surviving_quarters {
                        Change::Write(offset, written.to_vec()).apply(&mut bytes);
                    }
                }
            }
            Change::Cut(_) if random.random_range(0..4) < surviving_quarters => {
                change.apply(&mut bytes)
            }
            Change::Cut(_) => {}
        }
    }
    Contents {
        now: bytes.clone(),
        synced: bytes,
        pending: Vec::new(),
    }
}

impl Disk for Simulated {
    fn path(&self, name: &str) -> PathBuf {
        PathBuf::from(name)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.listings().now.keys().cloned().collect())
    }

    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = Arc::new(SimulatedFile {
            contents: Mutex::default(),
            health: Arc::clone(&self.health),
        });
        let made: Arc<SimulatedFile> = Arc::clone(&file);
        self.change(|names| {
            names.insert(name.to_owned(), made);
            Ok(())
        })?;
        Ok(file)
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.listings().now.get(name).cloned();
        Ok(file.ok_or(io::ErrorKind::NotFound)?)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.change(|names| {
            let file = names.remove(from).ok_or(io::ErrorKind::NotFound)?;
            names.insert(to.to_owned(), file);
            Ok(())
        })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.change(|names| {
            names.remove(name).ok_or(io::ErrorKind::NotFound)?;
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.health.change()?;
        self.listings().former.clear();
        Ok(())
    }
}
