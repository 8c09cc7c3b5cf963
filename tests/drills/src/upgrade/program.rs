//! Builds and caches the `kv-cluster` executable of an older commit.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::options::UpgradeOptions;
use crate::error::{ClusterError, file};

/// The build directory, relative to the repository root.
const DIRECTORY: &str = "target/upgrade";

/// Returns the path of the `kv-cluster` executable to upgrade from, building it if necessary.
///
/// # Errors
///
/// Fails if the commit does not exist or does not build.
pub(crate) fn program(options: &UpgradeOptions) -> Result<PathBuf, ClusterError> {
    if let Some(program) = &options.from_program {
        return program.canonicalize().map_err(file("find", program));
    }
    let wanted = options.from.as_deref().unwrap_or("HEAD");
    let root = PathBuf::from(run("git", &["rev-parse", "--show-toplevel"])?);
    let commit = format!("{wanted}^{{commit}}");
    let commit = run("git", &["rev-parse", "--verify", "--quiet", &commit])?;
    let folder = root.join(DIRECTORY);
    let program = folder.join(format!("kv-cluster-{commit}"));
    if !program.exists() {
        eprintln!("building {wanted} in {}", folder.display());
        let source = folder.join(&commit);
        build(&root, &commit, &source, &folder.join("build"))?;
        let built = folder.join("build/release/kv-cluster");
        // Copy and then rename, so that the final path never holds a partial file.
        let part = folder.join(format!("{commit}.part"));
        fs::copy(&built, &part).map_err(file("copy", &built))?;
        fs::rename(&part, &program).map_err(file("write", &program))?;
        fs::remove_dir_all(&source).map_err(file("remove", &source))?;
    }
    Ok(program)
}

fn build(root: &Path, commit: &str, source: &Path, target: &Path) -> Result<(), ClusterError> {
    if source.exists() {
        // Left over from an interrupted run.
        fs::remove_dir_all(source).map_err(file("remove", source))?;
    }
    let clone = ["clone", "--quiet", "--shared", "--no-checkout"].map(OsStr::new);
    run(
        "git",
        &[&clone[..], &[root.as_os_str(), source.as_os_str()]].concat(),
    )?;
    let of_source = [OsStr::new("-C"), source.as_os_str()];
    let checkout = ["checkout", "--quiet", "--detach", commit].map(OsStr::new);
    run("git", &[&of_source[..], &checkout].concat())?;
    let manifest = source.join("Cargo.toml");
    let words = [
        "build",
        "--release",
        "--locked",
        "-p",
        "quicraft-examples",
        "--bin",
        "kv-cluster",
    ];
    let mut words = words.map(OsStr::new).to_vec();
    words.extend([OsStr::new("--manifest-path"), manifest.as_os_str()]);
    words.extend([OsStr::new("--target-dir"), target.as_os_str()]);
    run("cargo", &words).map(drop)
}

/// Runs a program to completion and returns its standard output.
fn run(program: &'static str, words: &[impl AsRef<OsStr>]) -> Result<String, ClusterError> {
    let ended = Command::new(program).args(words).output();
    let ended = ended.map_err(file("run", Path::new(program)))?;
    if ended.status.success() {
        return Ok(String::from_utf8_lossy(&ended.stdout).trim().to_owned());
    }
    let words: Vec<_> = words
        .iter()
        .map(|word| word.as_ref().to_string_lossy())
        .collect();
    Err(ClusterError::Refused {
        what: format!("{program} {}", words.join(" ")),
        answer: String::from_utf8_lossy(&ended.stderr).trim().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_command_is_named_in_the_error() {
        let error = run("git", &["no-such-command"]).unwrap_err().to_string();
        assert!(
            error.starts_with("git no-such-command failed: git: "),
            "{error}"
        );
    }
}
