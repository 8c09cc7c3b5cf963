//! Errors that prevent a job from finishing. Problems that a job finds in the cluster go in its
//! report instead.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;
use std::{io, iter};

use quicraft_certs::{AuthorityError, InvalidClusterName, InvalidNodeId, WriteError};
use quicraft_manager::InvalidGroupName;
use tokio::task::JoinError;

/// The reason why a job ended early.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// `--kill-leader` was used with fewer than 3 nodes.
    #[error("--kill-leader needs at least 3 nodes: 2 nodes lose their majority if one dies")]
    TooFewNodes,
    /// A membership change or rolling restart was requested with openraft 0.9, which has no
    /// manager.
    #[error(
        "--grow, --shrink and --rolling-restart need the manager, which requires --openraft 0.10"
    )]
    NoManager,
    /// `--shrink` would leave fewer than 3 nodes.
    #[error("--shrink {shrink} would leave fewer than 3 of {nodes} nodes")]
    TooManyGone {
        /// The number of nodes to remove.
        shrink: u64,
        /// The number of nodes before the removal.
        nodes: u64,
    },
    /// An admin request or an external command failed.
    #[error("{what} failed: {answer}")]
    Refused {
        /// The request or command.
        what: String,
        /// The response or error output.
        answer: String,
    },
    /// The node index is out of range.
    #[error("there is no node at index {place}")]
    NoSuchNode {
        /// The zero-based index.
        place: usize,
    },
    /// No node has this ID.
    #[error("there is no node with ID {node}")]
    NoSuchId {
        /// The node ID.
        node: u64,
    },
    /// An operation on a file or directory failed.
    #[error("cannot {action} {}", path.display())]
    File {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// An operating system call failed, for example for ports, threads or signals.
    #[error("the operating system refused {what}")]
    System {
        /// The resource or operation that was requested.
        what: &'static str,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The cluster name is invalid.
    #[error("invalid cluster name")]
    ClusterName(#[from] InvalidClusterName),
    /// A node ID is invalid.
    #[error("invalid node ID")]
    NodeId(#[from] InvalidNodeId),
    /// A group name is invalid.
    #[error("invalid group name")]
    GroupName(#[from] InvalidGroupName),
    /// Creating the CA or issuing a certificate failed.
    #[error("cannot create the certificates")]
    Authority(#[from] AuthorityError),
    /// Writing a certificate failed.
    #[error("cannot write the certificates")]
    Certificate(#[from] WriteError),
    /// Serializing a node's configuration as TOML failed.
    #[error("cannot serialize a node's configuration")]
    Toml(#[from] toml::ser::Error),
    /// Creating the HTTP client failed.
    #[error("cannot create the HTTP client")]
    Http(#[from] reqwest::Error),
    /// Another process took one of the chosen ports on every attempt to start.
    #[error("other processes took the chosen ports in all {attempts} attempts; try again")]
    Ports {
        /// The number of attempts.
        attempts: usize,
    },
    /// A node exited unexpectedly.
    #[error("node {node} exited unexpectedly ({status}); see its log for the cause")]
    NodeEnded {
        /// The node ID.
        node: u64,
        /// The exit status.
        status: ExitStatus,
    },
    /// Waiting for a condition timed out.
    #[error("timed out after {} s waiting for {what}; missing: {missing}", limit.as_secs())]
    NotInTime {
        /// The condition that was awaited.
        what: &'static str,
        /// The timeout.
        limit: Duration,
        /// A description of what was missing at the last poll.
        missing: String,
    },
    /// A write was not acknowledged in time.
    #[error(
        "write {number} to group {group} was not acknowledged within {} s; last response: {last}",
        limit.as_secs()
    )]
    NotAcknowledged {
        /// The number of the write.
        number: u64,
        /// The group of the write.
        group: u64,
        /// The timeout.
        limit: Duration,
        /// The last response or error.
        last: String,
    },
    /// A request was not served in time.
    #[error("{what} was not served within {} s; last response: {last}", limit.as_secs())]
    NotServed {
        /// A description of the request.
        what: String,
        /// The timeout.
        limit: Duration,
        /// The last response or error.
        last: String,
    },
    /// One of the job's tasks panicked.
    #[error("a task panicked")]
    Panicked(#[from] JoinError),
    /// The job received Ctrl-C or SIGTERM.
    #[error("interrupted")]
    Interrupted,
}

/// Returns a function that wraps an I/O error with the failed action and the path.
pub(super) fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> ClusterError {
    let path = path.to_owned();
    move |source| ClusterError::File {
        action,
        path,
        source,
    }
}

/// Returns a function that wraps an I/O error with the resource or operation that was requested.
pub(super) fn system(what: &'static str) -> impl FnOnce(io::Error) -> ClusterError {
    move |source| ClusterError::System { what, source }
}

/// Formats an error and its sources on one line, skipping any source whose text is already
/// included.
pub(crate) fn one_line(error: &dyn Error) -> String {
    let reasons = iter::successors(error.source(), |&reason| reason.source());
    let line = reasons.fold(error.to_string(), |line, reason| {
        let text = reason.to_string();
        if line.contains(&text) {
            line
        } else {
            format!("{line}: {text}")
        }
    });
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}
