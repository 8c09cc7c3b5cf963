//! The crate's error type, which classifies the errors of all lower levels.

use std::error::Error as StdError;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use quicraft_identity::CredentialError;
use quicraft_manager::backup::BackupError;
use quicraft_manager::health::LowDiskSpace;
use quicraft_manager::recovery::RecoveryError;
use quicraft_manager::{ClusterError, GroupName, InvalidConfig, NewFamilyError, RequestError};
use quicraft_storage::StorageError;
use quicraft_transport::internal::redacted::escape;
use quicraft_transport::internal::{ValueForm, decode_value};
use quicraft_transport::openraft_010::CodecError;
use quicraft_transport::{IncarnationError, Redacted, StartError};
use serde::de::DeserializeOwned;

/// See [`Error::exit_code`]. Neither systemd nor `sysexits.h` gives this code a meaning.
const REMOVED_EXIT_CODE: u8 = 10;

/// The category of an [`Error`], which tells the caller what to do next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// **The command may or may not have been applied**, and may still be applied later. If you
    /// propose it again, it may be applied twice, even if a read has just shown that it is missing.
    /// Only a [`Proposal`](crate::Proposal) can safely be sent again.
    ///
    /// After every other kind of error, a command has no effect on any shard that still exists, and never
    /// will have.
    OutcomeUnknown,
    /// The request cannot be served now, for example because a majority of the nodes is down or a
    /// disk is full. It is safe to try again.
    Unavailable,
    /// The request is invalid or was refused. Repeating it will not help.
    Rejected,
    /// The node's settings or certificates are invalid, or do not match its data or its cluster.
    Config,
    /// A file cannot be read or written, or is damaged.
    Storage,
    /// A shard has stopped on this node, for example because its state machine panicked.
    ShardFailed,
    /// This node has been shut down, or is no longer part of its cluster.
    Stopped,
    /// The read needs a replica of the shard, but this node has none. Use a
    /// [query](crate::Shard::query), or one of the [nodes that have one](crate::Shard::replicas).
    NoReplica,
    /// The shard has applied a different command with the same
    /// [request ID](crate::Shard::propose_once). See [`Error::first_response`].
    RequestIdReused,
    /// The [named shard](crate::NamedShards) has been deleted. A command may have been applied before
    /// that. Look the name up again to find out whether it has a new shard.
    ShardDeleted,
    /// A shard cannot be [created from a state](crate::NamedShards::create_from), because its name is
    /// taken.
    ShardExists,
}

/// An error from a node or a shard.
///
/// `Display` shows the cause and the remedy. `Debug` and the alternate format `{:#}` show the details
/// and the sources. Only those two show the text of a state machine's error or panic, which may quote
/// your data. Every format has one line.
#[derive(Clone)]
pub struct Error {
    kind: ErrorKind,
    inner: Arc<dyn StdError + Send + Sync>,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, inner: impl StdError + Send + Sync + 'static) -> Self {
        Self {
            kind,
            inner: Arc::new(inner),
        }
    }

    /// Returns the category of the error.
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns whether the command may have been applied despite the error.
    pub fn is_outcome_unknown(&self) -> bool {
        self.kind == ErrorKind::OutcomeUnknown
    }

    /// Returns whether the request may succeed later, and repeating it cannot apply it twice.
    pub fn is_retryable(&self) -> bool {
        self.kind == ErrorKind::Unavailable
    }

    /// Returns the response to the command that has first used the request ID, if this error has the
    /// kind [`RequestIdReused`](ErrorKind::RequestIdReused). `R` is the state machine's `Response`.
    /// Returns `None` for any other error, and if the response cannot be decoded as an `R`.
    ///
    /// ```
    /// use quicraft::{Error, Shard, StateMachine};
    ///
    /// /// Treats all commands with the same ID as retries of the first one.
    /// async fn first_wins<S: StateMachine>(
    ///     shard: &Shard<S>,
    ///     id: &str,
    ///     command: S::Command,
    /// ) -> Result<S::Response, Error> {
    ///     let result = shard.propose_once(id, command).await;
    ///     result.or_else(|error| error.first_response().ok_or(error))
    /// }
    /// ```
    pub fn first_response<R: DeserializeOwned>(&self) -> Option<R> {
        let (_fingerprint, response) = self.first_use()?;
        decode_value(ValueForm::Named, response?).ok()
    }

    /// Returns the fingerprint of the command that has first used the request ID if that command is
    /// from an earlier release, and its response.
    pub(crate) fn first_use(&self) -> Option<(Option<u64>, Option<&[u8]>)> {
        match self.downcast_ref()? {
            Problem::RequestIdReused {
                older_fingerprint,
                response,
                ..
            } => Some((*older_fingerprint, response.as_deref())),
            _ => None,
        }
    }

    /// Returns the code with which a process should exit if its node has stopped with this error.
    ///
    /// The code is 10 if the node was removed from its cluster, so that a service manager can stop
    /// restarting it. It is 1 for every other error.
    pub fn exit_code(&self) -> ExitCode {
        match self.downcast_ref() {
            Some(ClusterError::Gone { .. }) => ExitCode::from(REMOVED_EXIT_CODE),
            _ => ExitCode::FAILURE,
        }
    }

    /// Returns the underlying error, such as a [`RequestError`], if it has the type `E`.
    pub fn downcast_ref<E: StdError + 'static>(&self) -> Option<&E> {
        self.inner.downcast_ref()
    }

    /// Formats the error and its sources for peers and the status, without their private details.
    pub(crate) fn redacted(&self) -> String {
        let mut text = self.to_string();
        let mut next = self.source();
        while let Some(source) = next {
            text = format!("{text}: {source}");
            next = source.source();
        }
        text
    }

    /// Returns a function that wraps an I/O error with the operation and the path.
    pub(crate) fn io(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| {
            Self::from(Problem::Io {
                action,
                path,
                source,
            })
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            f.write_str(&Redacted::reveal(&*self.inner))
        } else {
            f.write_str(&escape(&self.inner.to_string()))
        }
    }
}

/// A `main` function that returns an error prints it with `Debug`, so this format is for people.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self:#} ({:?})", self.kind)
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.inner.source()
    }
}

/// The errors that originate in this crate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Problem {
    #[error("the node has no certificate; call credentials() on its builder")]
    NoCredentials,
    #[error("the certificate is for node {node}, which is not in the list passed to members()")]
    NotListed { node: u64 },
    #[error("cannot bind {address} (UDP); stop the program that uses it, or use another address")]
    Bind {
        address: SocketAddr,
        source: io::Error,
    },
    #[error(
        "{} belongs to {owner}, but the certificate is for {own}; use another data directory or \
         certificate, or if the file incarnation/owner is damaged, call replace_node",
        directory.display()
    )]
    OtherNode {
        directory: PathBuf,
        owner: String,
        own: String,
    },
    #[error("the name {name:?} is already in use; give each set of shards its own name")]
    NameTaken { name: String },
    #[error("this node has no shards named {name:?}; declare them on its builder")]
    Undeclared { name: String },
    #[error("the shards {name:?} hold a {declared}, not a {requested}")]
    OtherType {
        name: String,
        declared: &'static str,
        requested: &'static str,
    },
    #[error(
        "the cluster has {actual} shards named {name:?}, but this node declares {declared}; the \
         number cannot change, because keys would move to other shards"
    )]
    OtherCount {
        name: String,
        declared: u32,
        actual: u32,
    },
    #[error("the shards {name:?} are named; call named_shards(), and create each by its name")]
    NotNumbered { name: String },
    #[error("the shards {name:?} are numbered; call shards()")]
    NotNamed { name: String },
    #[error(
        "the cluster and this node disagree on whether the shards {name:?} are named or numbered; \
         that cannot change, so declare them as before, or choose another name for the new set"
    )]
    OtherKind { name: String },
    #[error("shard {shard} has been deleted")]
    ShardDeleted { shard: GroupName },
    #[error("shard {shard} already has this name; delete it first, or choose another name")]
    ShardExists { shard: GroupName },
    #[error(
        "node {node} cannot create a shard from a state, because the cluster has not switched to \
         release {release} yet; try again once active_release has reached it"
    )]
    ReleaseNotActive { node: u64, release: u64 },
    #[error("shard {shard} is not available after {waited:.1?}, because {reason}")]
    NotOpen {
        shard: GroupName,
        waited: Duration,
        reason: String,
    },
    #[error(
        "node {node} has no replica of shard {shard}; read it on one of the nodes {replicas:?}, or \
         use query(), which works on every node"
    )]
    NoReplica {
        shard: GroupName,
        node: u64,
        replicas: Vec<u64>,
    },
    #[error("this node does not serve queries; call queries::<{state}>() on its builder")]
    NoQueries { state: &'static str },
    #[error("shard {shard} cannot serve the query from another node: {reason}")]
    BadQuery { shard: GroupName, reason: String },
    #[error("shard {shard} has stopped on this node")]
    ShardFailed {
        shard: GroupName,
        source: Box<dyn StdError + Send + Sync>,
    },
    #[error("shard {shard}: the command cannot be encoded")]
    Unencodable {
        shard: GroupName,
        source: CodecError,
    },
    #[error(
        "shard {shard}: the command has {size} bytes with its field names and headers, but the \
         limit for a log entry is {limit} bytes; split it into smaller commands"
    )]
    TooLarge {
        shard: GroupName,
        size: usize,
        limit: usize,
    },
    #[error("shard {shard} applied the command, but its response cannot be returned: {reason}")]
    NoResponse { shard: GroupName, reason: String },
    #[error("shard {shard} has forgotten this node's session, and may have applied the command")]
    SessionExpired { shard: GroupName },
    #[error("shard {shard} may have applied the command during an earlier attempt")]
    StillUnknown { shard: GroupName, source: Error },
    #[error(
        "shard {shard} has reached its limit of {limit} bytes of request IDs; try again when some \
         have expired, or change the limits with remember_requests()"
    )]
    TooManyIds { shard: GroupName, limit: u64 },
    #[error(
        "shard {shard} has applied a different command with this request ID; use a new ID for each \
         command, and repeat the command exactly in a retry"
    )]
    RequestIdReused {
        shard: GroupName,
        older_fingerprint: Option<u64>,
        response: Option<Bytes>,
    },
    #[error(
        "shard {shard}: node {node} runs an older release that lacks a variant or a field of the \
         command; propose it once active_release has reached {release}"
    )]
    TooNew {
        shard: GroupName,
        node: u64,
        release: u64,
    },
    #[error(
        "shard {shard} is still firing overdue timers; try again, and check that on_timer removes \
         or postpones its timer"
    )]
    Overdue { shard: GroupName },
    #[error("shard {shard} already has {limit} waiters on this node; wait for fewer conditions")]
    TooManyWaiters { shard: GroupName, limit: usize },
    #[error(
        "node {node} is cut off from the majority, and sees no changes to shard {shard}; wait on \
         another node"
    )]
    CutOff { shard: GroupName, node: u64 },
    #[error(
        "this node's copy of shard {shard} has reached only index {reached} instead of {index}; \
         try another node, and check that the index is from this shard and not from before a restore"
    )]
    Behind {
        shard: GroupName,
        reached: u64,
        index: u64,
    },
    #[error(
        "the cluster has shards named {name:?}, which this node does not declare; declare them \
         again, or see whether `quicraft status` advises deleting them"
    )]
    Unused { name: String },
    #[error("cannot retire the shards {name:?}, because {reason}")]
    NotRetired { name: String, reason: &'static str },
    #[error("node {node} has been shut down")]
    Stopped { node: u64 },
    #[error("the recovery was not confirmed, so nothing was changed")]
    NotConfirmed,
    #[error("cannot {action} {}", path.display())]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        let kind = match problem {
            Problem::NoCredentials
            | Problem::NotListed { .. }
            | Problem::Bind { .. }
            | Problem::OtherNode { .. }
            | Problem::NameTaken { .. }
            | Problem::Undeclared { .. }
            | Problem::Unused { .. }
            | Problem::NoQueries { .. }
            | Problem::OtherType { .. }
            | Problem::NotNumbered { .. }
            | Problem::NotNamed { .. }
            | Problem::OtherKind { .. }
            | Problem::OtherCount { .. } => ErrorKind::Config,
            Problem::NotOpen { .. }
            | Problem::TooManyIds { .. }
            | Problem::Overdue { .. }
            | Problem::ReleaseNotActive { .. }
            | Problem::TooManyWaiters { .. }
            | Problem::CutOff { .. }
            | Problem::Behind { .. } => ErrorKind::Unavailable,
            Problem::ShardFailed { .. } => ErrorKind::ShardFailed,
            Problem::Unencodable { .. }
            | Problem::TooLarge { .. }
            | Problem::TooNew { .. }
            | Problem::BadQuery { .. }
            | Problem::NotRetired { .. }
            | Problem::NotConfirmed => ErrorKind::Rejected,
            Problem::NoResponse { .. }
            | Problem::SessionExpired { .. }
            | Problem::StillUnknown { .. } => ErrorKind::OutcomeUnknown,
            Problem::RequestIdReused { .. } => ErrorKind::RequestIdReused,
            Problem::ShardDeleted { .. } => ErrorKind::ShardDeleted,
            Problem::ShardExists { .. } => ErrorKind::ShardExists,
            Problem::NoReplica { .. } => ErrorKind::NoReplica,
            Problem::Stopped { .. } => ErrorKind::Stopped,
            Problem::Io { .. } => ErrorKind::Storage,
        };
        Self::new(kind, problem)
    }
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        if error.is_unknown() {
            return Self::new(ErrorKind::OutcomeUnknown, error);
        }

        let kind = match error {
            RequestError::TooLarge { .. } | RequestError::Unsendable { .. } => ErrorKind::Rejected,
            // A replica that has stopped may be reopened, or may have moved to another node.
            _ => ErrorKind::Unavailable,
        };
        Self::new(kind, error)
    }
}

impl From<ClusterError> for Error {
    fn from(error: ClusterError) -> Self {
        if error.is_retryable() {
            return Self::new(ErrorKind::Unavailable, error);
        }

        let kind = match error {
            ClusterError::Refused(_)
            | ClusterError::NotUpgraded { .. }
            | ClusterError::OtherDeclaration { .. }
            | ClusterError::NotRebuilt { .. }
            | ClusterError::NotRepaired { .. }
            | ClusterError::Aborted { .. }
            | ClusterError::UnknownOperation { .. }
            | ClusterError::Indispensable { .. }
            | ClusterError::NoMajority { .. } => ErrorKind::Rejected,
            ClusterError::NotStarted | ClusterError::ShuttingDown | ClusterError::Gone { .. } => {
                ErrorKind::Stopped
            }
            ClusterError::LostIdentity { .. }
            | ClusterError::MetaGroup(_)
            | ClusterError::Uid(_)
            | ClusterError::GroupNotes(_)
            | ClusterError::RecoveryUnfinished { .. } => ErrorKind::Storage,
            _ => ErrorKind::Config,
        };
        Self::new(kind, error)
    }
}

impl From<BackupError> for Error {
    fn from(error: BackupError) -> Self {
        let kind = match error {
            BackupError::Cluster(_) | BackupError::Group { .. } => ErrorKind::Unavailable,
            _ => ErrorKind::Storage,
        };
        Self::new(kind, error)
    }
}

impl From<RecoveryError> for Error {
    fn from(error: RecoveryError) -> Self {
        let kind = match error {
            RecoveryError::Group { .. }
            | RecoveryError::Unusable { .. }
            | RecoveryError::Backup(_)
            | RecoveryError::Incarnation(_) => ErrorKind::Storage,
            _ => ErrorKind::Rejected,
        };
        Self::new(kind, error)
    }
}

/// Implements `From` for errors that always have the same kind.
macro_rules! classify {
    ($($error:ty => $kind:ident,)*) => {$(
        impl From<$error> for Error {
            fn from(error: $error) -> Self {
                Self::new(ErrorKind::$kind, error)
            }
        }
    )*};
}

classify! {
    CredentialError => Config,
    InvalidConfig => Config,
    NewFamilyError => Config,
    StartError => Config,
    IncarnationError => Storage,
    StorageError => Storage,
    LowDiskSpace => Unavailable,
}
