//! Lists the files that a node reads at startup, and checks periodically that they still exist.
//!
//! A running node rarely reads these files again, so it would not notice that a clean-up job has deleted
//! one. The code that reads a file during the start therefore adds a check for it. That check writes the file
//! again if it can, and otherwise reports the loss while the data is still in memory.
//!
//! This module is public only so that Quicraft's other crates can use it.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::OpenOptions;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use quicraft_transport::GroupId;
use quicraft_transport::internal::descriptors::{is_exhausted, with_reserve};
use quicraft_transport::internal::lock;

use crate::runner::catch_panic;

/// A file that would keep the node from starting, or from opening one of its groups.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} {problem}", path.display())]
#[non_exhaustive]
pub struct LostFile {
    /// The path of the file.
    pub path: PathBuf,
    /// The rest of a sentence that begins with the path, such as `is missing`.
    pub problem: String,
}

impl LostFile {
    /// Describes the file at `path`. `problem` completes a sentence that begins with the path.
    pub fn new(path: impl Into<PathBuf>, problem: impl Into<String>) -> Self {
        Self {
            path: path.into(),
            problem: problem.into(),
        }
    }
}

/// Checks that a file or a directory can be read and written, unless it is missing.
///
/// Use this only for Quicraft's own files. Closing a file releases the process's POSIX locks on it.
///
/// # Errors
///
/// Returns an error if the file exists, but cannot be opened.
pub fn check_access(path: &Path) -> Result<(), LostFile> {
    let opened = if path.is_dir() {
        check_directory(path)
    } else {
        with_reserve(|| OpenOptions::new().read(true).write(true).open(path)).map(drop)
    };
    let Err(error) = opened else {
        return Ok(());
    };
    if error.kind() == io::ErrorKind::NotFound || is_exhausted(&error) {
        return Ok(());
    }
    Err(LostFile::new(
        path,
        format!("cannot be read or written: {error}"),
    ))
}

#[cfg(unix)]
fn check_directory(path: &Path) -> io::Result<()> {
    use rustix::fs::{Access, access};

    Ok(access(
        path,
        Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK,
    )?)
}

#[cfg(not(unix))]
fn check_directory(path: &Path) -> io::Result<()> {
    std::fs::read_dir(path).map(drop)
}

type Check = Arc<dyn Fn() -> Result<(), LostFile> + Send + Sync>;

/// The checks of the files on one disk.
#[derive(Default)]
pub struct RestartChecks {
    state: Arc<Mutex<State>>,
    /// Held during a run, so that an older result never replaces a newer one.
    turn: Mutex<()>,
}

#[derive(Default)]
struct State {
    next_key: u64,
    checks: BTreeMap<u64, (Option<GroupId>, Check)>,
    /// The result of each check that has failed in its latest run.
    losses: BTreeMap<u64, (Option<GroupId>, LostFile)>,
}

impl fmt::Debug for RestartChecks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RestartChecks")
            .field(&self.losses())
            .finish()
    }
}

impl RestartChecks {
    /// Calls `check` periodically until the result is dropped. The check may block. `group` is the group that
    /// needs the files, or `None` if the whole node does.
    pub fn add(
        &self,
        group: Option<GroupId>,
        check: impl Fn() -> Result<(), LostFile> + Send + Sync + 'static,
    ) -> RestartCheck {
        let mut state = lock(&self.state);
        let key = state.next_key;
        state.next_key += 1;
        state.checks.insert(key, (group, Arc::new(check)));
        RestartCheck {
            state: Arc::downgrade(&self.state),
            key,
        }
    }

    /// Runs every check now. This function blocks.
    pub fn run(&self) {
        let _turn = lock(&self.turn);
        let checks = lock(&self.state).checks.clone();
        for (key, (group, check)) in checks {
            let result = match catch_panic(|| Ok(check())) {
                Ok(result) => result,
                Err(panic) => Err(LostFile::new(
                    "a file",
                    format!("cannot be checked, because {panic}"),
                )),
            };

            let mut state = lock(&self.state);
            // The check may have been removed while it was running.
            if let Err(lost) = result
                && state.checks.contains_key(&key)
            {
                state.losses.insert(key, (group, lost));
            } else {
                state.losses.remove(&key);
            }
        }
    }

    /// Returns the files that the latest run has found to be lost, each with the group that needs it.
    pub fn losses(&self) -> Vec<(Option<GroupId>, LostFile)> {
        lock(&self.state).losses.values().cloned().collect()
    }
}

/// Keeps a check in its [list](RestartChecks). Dropping it removes the check and its result.
#[must_use = "the check ends when this value is dropped"]
pub struct RestartCheck {
    state: Weak<Mutex<State>>,
    key: u64,
}

impl fmt::Debug for RestartCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RestartCheck").field(&self.key).finish()
    }
}

impl Drop for RestartCheck {
    fn drop(&mut self) {
        let Some(state) = self.state.upgrade() else {
            return;
        };
        let mut locked = lock(&state);
        locked.losses.remove(&self.key);
        let check = locked.checks.remove(&self.key);
        // Unlock before dropping the check. It may own other checks, whose destructors need the
        // lock.
        drop(locked);
        drop(check);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_and_panicking_checks_are_reported_until_they_are_dropped() {
        let checks = RestartChecks::default();
        let panicking = checks.add(None, || panic!("of a bug"));
        let failing = checks.add(Some(GroupId::new(7)), || {
            Err(LostFile::new("a", "is missing"))
        });
        let _passing = checks.add(None, || Ok(()));
        let losses = || -> Vec<_> {
            let losses = checks.losses().into_iter();
            losses.map(|(_, lost)| lost.to_string()).collect()
        };
        checks.run();
        let panicked =
            "a file cannot be checked, because it panicked (the node's log has the details)";
        assert_eq!(losses(), [panicked, "a is missing"]);
        drop((panicking, failing));
        assert!(losses().is_empty());
    }
}
