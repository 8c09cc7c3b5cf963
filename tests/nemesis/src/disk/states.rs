//! The files of a node's durable states, which lose their latest commits in a power failure.
//!
//! The product creates and deletes the states' directories itself, so those are real. Each holds one
//! small file, which names the state's list of commits in memory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fs, io};

use quicraft_tests::directory::new_directory;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use tempfile::TempDir;

use super::lock;
use super::power::Power;
use crate::ledger::Ledger;

/// The data of a state, and its bookmarks.
type Stored = (Ledger, Vec<Arc<[u8]>>);

/// The states of one incarnation or one image. Clones share the same files.
#[derive(Debug, Clone, Default)]
pub struct StateFiles(Arc<Mutex<Files>>);

#[derive(Debug, Default)]
struct Files {
    directory: Option<TempDir>,
    /// The versions that each state may have after a crash. Only the first one is synced.
    versions: BTreeMap<u64, Vec<Stored>>,
}

impl StateFiles {
    /// Returns the node's data directory.
    pub fn directory(&self) -> PathBuf {
        let mut files = lock(&self.0);
        let directory = files.directory.get_or_insert_with(new_directory);
        directory.path().to_owned()
    }

    /// Returns an independent copy. With `power_failure`, it lacks some of the unsynced commits.
    pub(super) fn copy(&self, mut power_failure: Option<SmallRng>) -> Self {
        let files = lock(&self.0);
        let directory = files.directory.as_ref().map(|original| {
            let copy = new_directory();
            let copied = copy_tree(original.path(), copy.path());
            copied.unwrap_or_else(|error| panic!("cannot copy the states: {error}"));
            copy
        });
        let mut versions = files.versions.clone();
        for versions in versions.values_mut() {
            let all = versions.len();
            versions.truncate(
                power_failure
                    .as_mut()
                    .map_or(all, |it| it.random_range(1..=all)),
            );
        }
        Self(Arc::new(Mutex::new(Files {
            directory,
            versions,
        })))
    }

    /// Opens or creates the file of the state in `directory`.
    ///
    /// # Errors
    ///
    /// If the power is off.
    pub fn open(&self, directory: &Path, power: &Power) -> io::Result<StateFile> {
        power.pass(true)?;
        let (path, mut files) = (directory.join("number"), lock(&self.0));
        if !path.exists() {
            fs::write(&path, files.versions.len().to_string())?;
        }
        let number = fs::read_to_string(path)?
            .parse()
            .map_err(io::Error::other)?;
        let empty = || vec![Stored::default()];
        files.versions.entry(number).or_insert_with(empty);
        Ok(self.file(number, power))
    }

    pub(crate) fn file(&self, number: u64, power: &Power) -> StateFile {
        StateFile {
            files: self.clone(),
            number,
            power: power.clone(),
        }
    }
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            fs::create_dir(&to)?;
            copy_tree(&from, &to)?;
        } else {
            fs::copy(from, to)?;
        }
    }
    Ok(())
}

/// A file whose contents are replaced atomically. Each change is a crash point, and fails if the
/// power is off.
#[derive(Debug)]
pub struct StateFile {
    files: StateFiles,
    number: u64,
    power: Power,
}

impl StateFile {
    fn versions<T>(&self, access: impl FnOnce(&mut Vec<Stored>) -> T) -> T {
        let mut files = lock(&self.files.0);
        access(files.versions.entry(self.number).or_default())
    }

    pub(crate) fn read(&self) -> Stored {
        self.versions(|it| it.last().cloned().unwrap_or_default())
    }

    pub(crate) fn write(&self, contents: Stored) -> io::Result<()> {
        self.power.tick()?;
        self.versions(|it| it.push(contents));
        Ok(())
    }

    pub(crate) fn sync(&self) -> io::Result<()> {
        self.power.pass(true)?;
        self.versions(|it| drop(it.drain(..it.len() - 1)));
        Ok(())
    }
}
