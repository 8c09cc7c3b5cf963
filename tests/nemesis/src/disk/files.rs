//! Reads a node's files, so that they can be searched for data that should be gone.

use std::path::Path;
use std::{fs, io};

use super::Disk;

/// A file or a directory on a node.
#[derive(Debug)]
pub struct StoredFile {
    /// The path, relative to the disk or the directory that was read.
    pub name: String,
    /// The size in bytes.
    pub bytes: usize,
    /// The contents, in which everything but valid UTF-8 has been replaced.
    pub text: String,
}

impl StoredFile {
    fn new(name: String, contents: &[u8]) -> Self {
        Self {
            name,
            bytes: contents.len(),
            text: String::from_utf8_lossy(contents).into_owned(),
        }
    }
}

/// Returns the files on a simulated disk.
pub(super) fn files_on(disk: &dyn Disk) -> Vec<StoredFile> {
    let read = |name: String| {
        let file = disk.open(&name)?;
        let mut contents = vec![0; usize::try_from(file.size()?).map_err(io::Error::other)?];
        file.read(0, &mut contents)?;
        Ok(StoredFile::new(name, &contents))
    };
    let files = disk
        .names()
        .and_then(|names| names.into_iter().map(read).collect());
    files.unwrap_or_else(|error: io::Error| panic!("cannot read a disk: {error}"))
}

/// Returns the files and the directories under a real directory, in the order of their names.
///
/// # Panics
///
/// If any of them cannot be read.
pub fn files_in(directory: &Path) -> Vec<StoredFile> {
    let mut files = Vec::new();
    if let Err(error) = collect(directory, "", &mut files) {
        panic!("cannot read {}: {error}", directory.display());
    }
    files.sort_by(|a, b| a.name.cmp(&b.name));
    files
}

fn collect(directory: &Path, prefix: &str, files: &mut Vec<StoredFile>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = format!("{prefix}{}", entry.file_name().display());
        if entry.file_type()?.is_dir() {
            collect(&entry.path(), &format!("{name}/"), files)?;
            files.push(StoredFile::new(name, &[]));
        } else {
            files.push(StoredFile::new(name, &fs::read(entry.path())?));
        }
    }
    Ok(())
}
