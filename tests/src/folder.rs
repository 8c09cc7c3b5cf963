//! Copies a node's directory while the node may still be writing, to simulate a crash or a clone.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use tempfile::TempDir;

/// The maximum number of attempts to copy a directory without a file disappearing meanwhile.
const TRIES: usize = 10;

/// Copies the current contents of a directory that has no subdirectories.
///
/// A thread may still be finishing one of the node's writes, and rename a file while the others are
/// being copied. A copy that has the file under neither name does not match any state of the disk,
/// so the copy is retried.
///
/// # Panics
///
/// If the directory cannot be read, or a file disappears during every attempt.
pub fn copied(folder: &TempDir) -> TempDir {
    for _ in 0..TRIES {
        match copy_once(folder.path()) {
            Ok(copy) => return copy,
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => panic!("{} cannot be copied: {error}", folder.path().display()),
        }
    }
    panic!(
        "a file disappeared during every attempt to copy {}",
        folder.path().display()
    );
}

fn copy_once(folder: &Path) -> io::Result<TempDir> {
    let copy = TempDir::with_prefix("quicraft-copy-")?;
    for file in fs::read_dir(folder)? {
        let file = file?;
        fs::copy(file.path(), copy.path().join(file.file_name()))?;
    }
    Ok(copy)
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn copy_includes_a_file_that_is_replaced_concurrently() {
        let folder = TempDir::new().expect("a temporary directory");
        let (partial, whole) = (folder.path().join("partial"), folder.path().join("whole"));
        fs::write(&whole, "old").expect("written");
        for other in 0..20 {
            fs::write(folder.path().join(other.to_string()), "other").expect("written");
        }
        for _ in 0..100 {
            thread::scope(|threads| {
                let writes = threads.spawn(|| {
                    for _ in 1..TRIES {
                        fs::write(&partial, "new").expect("written");
                        fs::rename(&partial, &whole).expect("renamed");
                    }
                });
                while !writes.is_finished() {
                    let copy = copied(&folder);
                    assert!(copy.path().join("whole").exists());
                }
            });
        }
    }
}
