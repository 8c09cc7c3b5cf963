//! Command failures, each reported as one line that explains how to fix the problem.

use std::error::Error;
use std::fmt::Display;
use std::path::Path;
use std::process::ExitCode;

use quicraft_certs::{
    AuthorityError, CertificateRefusal, CredentialError, InvalidTrust, WriteError,
};
use serde_json::json;

use crate::report::write_both;

/// The reason a command failed.
#[derive(Debug)]
pub(crate) struct Failure {
    /// A short, stable name for the kind of failure, which scripts can match on.
    reason: &'static str,
    text: String,
    exit: u8,
}

impl Failure {
    /// Creates a failure with exit code 1.
    pub(crate) fn new(reason: &'static str, text: impl Into<String>) -> Self {
        Self {
            reason,
            text: text.into(),
            exit: 1,
        }
    }

    /// Creates a failure about a file or directory. The message is the path followed by `what`.
    pub(crate) fn at(reason: &'static str, path: &Path, what: impl Display) -> Self {
        Self::new(reason, format!("{} {what}", path.display()))
    }

    /// Creates a failure for an invalid command line, with exit code 2.
    pub(crate) fn usage(text: impl Into<String>) -> Self {
        Self {
            reason: "usage",
            text: text.into(),
            exit: 2,
        }
    }

    /// Adds another clause to the message.
    pub(crate) fn append(&mut self, clause: &str) {
        self.text = format!("{}; {clause}", self.text);
    }

    /// Overrides the exit code.
    pub(crate) const fn exiting_with(mut self, code: u8) -> Self {
        self.exit = code;
        self
    }

    pub(crate) fn print(self, command: &str, json: bool) -> ExitCode {
        let words: Vec<&str> = self.text.split_whitespace().collect();
        let line = words.join(" ");
        if json {
            let object = json!({
                "ok": false,
                "command": command,
                "reason": self.reason,
                "error": line,
                "exit": self.exit,
            });
            return write_both(&format!("{object}\n"), "", self.exit, self.exit);
        }
        let line = format!("quicraft-certs: {line}\n");
        write_both("", &line, self.exit, self.exit)
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

/// Formats an error and its chain of sources. A source is skipped if the message already contains
/// its text.
pub(crate) fn explain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let own = error.to_string();
        if !text.contains(&own) {
            text = format!("{text}: {own}");
        }
        cause = error.source();
    }
    text
}

impl From<WriteError> for Failure {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Exists { file } => Self::at(
                "path_exists",
                &file,
                "exists; use a different --out, or add --overwrite to replace it",
            ),
            error => Self::new("write", explain(&error)),
        }
    }
}

impl From<CredentialError> for Failure {
    fn from(error: CredentialError) -> Self {
        let reason = match &error {
            CredentialError::Read { .. }
            | CredentialError::NotAFile { .. }
            | CredentialError::FileTooLarge { .. } => "read",
            CredentialError::ExposedKey { .. } => "exposed_key",
            CredentialError::KeyMismatch { .. } => "key_mismatch",
            CredentialError::OtherCluster { .. } => "wrong_cluster",
            CredentialError::OtherNode { .. } => "wrong_node",
            CredentialError::Trust { .. } => "trust",
            CredentialError::Refused { refusal, .. } => refusal.label(),
            _ => "bad_file",
        };
        Self::new(reason, explain(&error))
    }
}

impl From<AuthorityError> for Failure {
    fn from(error: AuthorityError) -> Self {
        let reason = match error {
            AuthorityError::File(error) => return error.into(),
            AuthorityError::KeyMismatch => "key_mismatch",
            AuthorityError::BadRequest { .. } => "bad_request",
            AuthorityError::NotIssuedHere => "not_issued_here",
            AuthorityError::Name { .. } => "bad_name",
            AuthorityError::Date { .. } | AuthorityError::Dates { .. } => "bad_date",
            AuthorityError::Crypto { .. } => "crypto",
            _ => "bad_file",
        };
        Self::new(reason, explain(&error))
    }
}

impl From<CertificateRefusal> for Failure {
    fn from(refusal: CertificateRefusal) -> Self {
        Self::new(refusal.label(), explain(&refusal))
    }
}

impl From<InvalidTrust> for Failure {
    fn from(error: InvalidTrust) -> Self {
        Self::new("trust", explain(&error))
    }
}
