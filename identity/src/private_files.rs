//! Keeps the keys and the data that our programs write away from other users, and out of git.
//!
//! A new directory that has no other purpose ignores its own contents, wherever it is moved later.
//! Anything that is put into one of the user's directories is named in that directory's
//! `.gitignore`, but only within a git work tree, so that a server gets no such files.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::path::Path;

const GITIGNORE: &str = ".gitignore";

/// The contents of a `.gitignore` that covers its whole directory, including itself.
const IGNORE_ALL: &str = "*\n";

/// Creates a directory that only its owner can use.
///
/// # Errors
///
/// Returns an error if `path` exists, or if its parent does not.
pub fn create_private(path: &Path) -> io::Result<()> {
    let mut builder = DirBuilder::new();
    builder.recursive(false);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(path)
}

/// Creates a [private directory](create_private) and its missing parents durably. Returns whether
/// the directory is new. An existing directory keeps the permissions that the operator has chosen.
///
/// # Errors
///
/// Returns an error if a directory cannot be created or synced.
pub fn create_private_all(path: &Path) -> io::Result<bool> {
    let missing: Vec<&Path> = path
        .ancestors()
        .take_while(|ancestor| !ancestor.as_os_str().is_empty() && !ancestor.is_dir())
        .collect();
    for directory in missing.iter().rev() {
        match create_private(directory) {
            // Another process may be creating the same parent.
            Err(_) if directory.is_dir() => {}
            created => created?,
        }
        sync_parent(directory)?;
    }
    Ok(!missing.is_empty())
}

/// Makes the name `path` durable, as far as its file system can. Some network shares and FUSE file
/// systems cannot sync a directory, which is not an error.
///
/// # Errors
///
/// Returns an error if the directory that contains `path` cannot be opened, or if the sync fails.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, Unsupported};

    // A directory can be synced only on systems that can open it as a file.
    if !cfg!(unix) {
        return Ok(());
    }
    match File::open(parent_of(path))?.sync_all() {
        Err(error) if matches!(error.kind(), InvalidInput | Unsupported) => Ok(()),
        synced => synced,
    }
}

/// Makes git ignore everything in `directory`, which the caller has just created.
///
/// # Errors
///
/// Returns an error if the directory's `.gitignore` cannot be written.
pub fn ignore_all_in(directory: &Path) -> io::Result<()> {
    fs::write(directory.join(GITIGNORE), IGNORE_ALL)
}

/// Makes git ignore the file or directory `path`, if it is in a work tree. A failure is only
/// logged, because the user's `.gitignore` must not stop a node or a backup.
pub fn ignore_in_git(path: &Path) {
    if let Err(error) = add_to_gitignore(path) {
        tracing::warn!(
            target: "quicraft::node", path = %path.display(), %error,
            "cannot add the path to a .gitignore, so keep it out of version control yourself"
        );
    }
}

fn add_to_gitignore(path: &Path) -> io::Result<()> {
    let Some(name) = path.file_name() else {
        return Ok(());
    };
    let directory = parent_of(path).canonicalize()?;
    if !is_seen_by_git(&directory) {
        return Ok(());
    }

    let gitignore = directory.join(GITIGNORE);
    if gitignore.is_symlink() {
        return Err(io::Error::other("git does not follow a symbolic link"));
    }
    let present = match fs::read(&gitignore) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        read => read?,
    };
    let present = String::from_utf8_lossy(&present);
    let pattern = pattern_of(&name.to_string_lossy());
    if present.lines().any(|line| line == pattern) {
        return Ok(());
    }

    let has_open_line = !present.is_empty() && !present.ends_with('\n');
    let separator = if has_open_line { "\n" } else { "" };
    let mut file = File::options().append(true).create(true).open(gitignore)?;
    file.write_all(format!("{separator}{pattern}\n").as_bytes())
}

/// Returns whether `directory` is in a work tree, and not below one that [`ignore_all_in`] covers.
fn is_seen_by_git(directory: &Path) -> bool {
    let Some(root) = directory
        .ancestors()
        .position(|ancestor| ancestor.join(".git").exists())
    else {
        return false;
    };
    let ignores_all = |ancestor: &Path| {
        fs::read(ancestor.join(GITIGNORE)).is_ok_and(|text| text == IGNORE_ALL.as_bytes())
    };
    !directory.ancestors().take(root + 1).any(ignores_all)
}

/// Returns a pattern for the entry `name`, with a wildcard for each character that git interprets.
fn pattern_of(name: &str) -> String {
    let is_special = |character: char| character.is_ascii_control() || " *[\\".contains(character);
    format!("/{}", name.replace(is_special, "?"))
}

/// Returns the directory that contains `path`, which is `.` for a bare name.
fn parent_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}
