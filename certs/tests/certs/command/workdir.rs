//! A temporary working directory with helpers for running the command in it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use quicraft_certs::{
    Authority, ClusterName, IssueOptions, IssuedNode, NodeId, UnixTime, WallClock,
};
use serde_json::Value;
use tempfile::TempDir;

pub(crate) const DAY: u64 = 24 * 60 * 60;

/// The arguments that select the default test CA.
pub(crate) const CA: &str = "--ca certs --ca-key safe/ca.key";

/// The arguments that select the new CA in a rotation.
pub(crate) const NEW_CA: &str = "--ca certs-new --ca-key safe/ca-new.key";

/// Returns the path of the `quicraft-certs` binary.
pub(crate) fn command() -> PathBuf {
    PathBuf::from(env!("CARGO_BIN_EXE_quicraft-certs"))
}

/// A temporary directory in which commands run.
pub(crate) struct Workdir(TempDir);

/// The exit code and output of a command.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) exit: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl From<Output> for Outcome {
    fn from(output: Output) -> Self {
        Self {
            exit: output.status.code(),
            out: String::from_utf8(output.stdout).unwrap(),
            err: String::from_utf8(output.stderr).unwrap(),
        }
    }
}

impl Workdir {
    pub(crate) fn empty() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Creates a directory with a CA for `prod.example` in `certs`, and its key in `safe`.
    pub(crate) fn with_ca() -> Self {
        let dir = Self::empty();
        dir.ok("ca init --cluster prod.example --out certs --ca-key safe/ca.key");
        dir
    }

    /// Creates a directory with a CA, and with node 1's files in `one`.
    pub(crate) fn with_node() -> Self {
        let dir = Self::with_ca();
        dir.ok(&format!(
            "node issue --cluster prod.example --id 1 {CA} --out one"
        ));
        dir
    }

    /// Creates a directory in the middle of a CA rotation. Node 1 in `one` has a certificate from
    /// the old CA, and trusts both CAs with their CRLs.
    pub(crate) fn in_rotation() -> Self {
        let dir = Self::with_node();
        dir.ok("ca init --cluster prod.example --out certs-new --ca-key safe/ca-new.key");
        for ca in [CA, NEW_CA] {
            dir.ok(&format!("crl {ca}"));
        }
        dir.bring_both_lists();
        dir
    }

    pub(crate) fn bring_both_lists(&self) {
        self.ok(
            "bundle --ca certs/ca.crt --ca certs-new/ca.crt --crl certs/crl.pem \
             --crl certs-new/crl.pem --out one --overwrite",
        );
    }

    pub(crate) fn copy(&self, from: &str, to: &str) {
        fs::copy(self.path(from), self.path(to)).unwrap();
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn root(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    /// Returns the sorted file names in a directory.
    pub(crate) fn names(&self, folder: &str) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(self.path(folder))
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[cfg(unix)]
    pub(crate) fn mode(&self, name: &str) -> u32 {
        use std::os::unix::fs::PermissionsExt;
        fs::metadata(self.path(name)).unwrap().permissions().mode() & 0o777
    }

    #[cfg(unix)]
    pub(crate) fn set_mode(&self, name: &str, mode: u32) {
        use std::os::unix::fs::PermissionsExt;
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(mode)).unwrap();
    }

    /// Runs the command with whitespace-separated arguments.
    pub(crate) fn run(&self, words: &str) -> Outcome {
        Command::new(command())
            .args(words.split_whitespace())
            .current_dir(self.root())
            .output()
            .unwrap()
            .into()
    }

    /// Runs the command, asserts that it succeeds without warnings, and returns its stdout.
    #[track_caller]
    pub(crate) fn ok(&self, words: &str) -> String {
        let outcome = self.run(words);
        assert_eq!(
            (outcome.exit, outcome.err.as_str()),
            (Some(0), ""),
            "{words}: {outcome:?}"
        );
        outcome.out
    }

    /// Runs the command and asserts that it succeeds with exactly one warning, which contains
    /// `text`.
    #[track_caller]
    pub(crate) fn warned(&self, words: &str, text: &str) -> String {
        let outcome = self.run(words);
        assert_eq!(outcome.exit, Some(0), "{words}: {outcome:?}");
        let lines: Vec<&str> = outcome.err.lines().collect();
        assert!(
            matches!(lines[..], [line] if line.starts_with("quicraft-certs: warning: ") && line.contains(text)),
            "{words}: {outcome:?}"
        );
        outcome.out
    }

    /// Runs the command and asserts that it exits with `exit` and prints one line on stderr, which
    /// contains `text`.
    #[track_caller]
    pub(crate) fn fails(&self, words: &str, exit: i32, text: &str) {
        let outcome = self.run(words);
        assert_eq!(
            (outcome.exit, outcome.out.as_str()),
            (Some(exit), ""),
            "{words}: {outcome:?}"
        );
        let lines: Vec<&str> = outcome.err.lines().collect();
        assert!(
            matches!(lines[..], [line] if line.starts_with("quicraft-certs: ") && line.contains(text)),
            "{words}: {outcome:?}"
        );
    }

    /// Runs the command with `--json`, and returns its exit code and the single object that it
    /// prints.
    #[track_caller]
    pub(crate) fn json(&self, words: &str) -> (i32, Value) {
        let outcome = self.run(&format!("{words} --json"));
        assert_eq!(outcome.err, "", "{words}");
        assert_eq!(outcome.out.lines().count(), 1, "{words}: {outcome:?}");
        let object: Value = serde_json::from_str(&outcome.out).unwrap();
        assert!(object.is_object(), "{words}: {outcome:?}");
        (outcome.exit.unwrap(), object)
    }

    /// Loads the default test CA with the library.
    pub(crate) fn authority(&self) -> Authority {
        Authority::load(&self.path("certs/ca.crt"), &self.path("safe/ca.key")).unwrap()
    }

    /// Writes a CA created with the library to the paths that [`CA`] selects.
    pub(crate) fn put_authority(&self, authority: &Authority) {
        self.write("certs/ca.crt", &authority.certificate_pem());
        self.write("safe/ca.key", authority.key_pem());
        #[cfg(unix)]
        self.set_mode("safe/ca.key", 0o600);
    }
}

pub(crate) fn prod() -> ClusterName {
    ClusterName::new("prod.example").unwrap()
}

pub(crate) fn now() -> u64 {
    WallClock::system().now().as_secs()
}

pub(crate) fn at(seconds: u64) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(seconds))
}

/// Creates a CA for `prod.example` whose clock is fixed at `time`.
pub(crate) fn authority_of(time: u64) -> Authority {
    Authority::with_clock(prod(), WallClock::manual(at(time))).unwrap()
}

/// Issues a certificate for node 1 with the given validity period.
pub(crate) fn issued(authority: &Authority, not_before: u64, not_after: u64) -> IssuedNode {
    let mut options = IssueOptions::default();
    options.not_before = Some(at(not_before));
    options.not_after = Some(at(not_after));
    authority
        .issue_with(NodeId::new(1).unwrap(), &options)
        .unwrap()
}
