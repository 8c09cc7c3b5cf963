//! The commands that back up, restore and recover a cluster. The manager does the work.
//!
//! Results go to standard output. Progress goes to standard error, and so does the one line that
//! reports a failure.

mod check;
mod download;
mod offline;
mod output;
mod serve;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use quicraft_manager::backup::BackupError;
use quicraft_manager::recovery::RecoveryError;

pub(super) use self::serve::routes;
use super::config::ConfigError;
use super::node::NodeError;
use super::process::{NodeArgs, one_line, start_log};

/// A maintenance command of `kv`.
#[derive(Debug, Clone, clap::Subcommand)]
#[non_exhaustive]
pub enum Task {
    /// Write a backup of a running cluster to a file
    Backup {
        /// HTTP address of any node
        #[arg(long, value_name = "HOST:PORT")]
        from: String,
        /// File to create
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Check a backup without restoring it, and list its contents
    Verify {
        /// The backup
        file: PathBuf,
    },
    /// Restore a backup as a new cluster. Run this only for the node with the lowest ID, and then
    /// start all nodes
    Restore {
        /// The backup
        file: PathBuf,
        /// Name of the cluster that the backup comes from, if different from --cluster
        #[arg(long, value_name = "NAME")]
        from_cluster: Option<String>,
        /// The node to restore.
        #[command(flatten)]
        node: OfflineArgs,
    },
    /// Recover from the permanent loss of a majority, by turning a stopped surviving node into a
    /// new cluster. See docs/runbook/lost-majority.md
    Recover {
        /// Export of another survivor, or backup of the same cluster; repeat for each file
        #[arg(long, value_name = "FILE")]
        with: Vec<PathBuf>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// The node to recover.
        #[command(flatten)]
        node: OfflineArgs,
    },
    /// Write the data of a stopped surviving node to a file, for `recover --with` on another
    /// survivor
    Export {
        /// File to create
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// The node to export.
        #[command(flatten)]
        node: Box<NodeArgs>,
    },
}

/// The arguments of a command that changes a stopped node.
#[derive(Debug, Clone, clap::Args)]
pub struct OfflineArgs {
    #[command(flatten)]
    node: Box<NodeArgs>,
    /// Exit without any cleanup after this many steps, for fault-injection tests
    #[arg(long, value_name = "NUMBER", hide = true)]
    die_after_steps: Option<u64>,
}

/// The reason why a command failed.
#[derive(Debug, thiserror::Error)]
enum TaskError {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    #[error("cannot use {}", path.display())]
    File {
        path: PathBuf,
        #[source]
        source: BackupError,
    },
    #[error("the backup from {from} failed")]
    Download {
        from: String,
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("cannot create {}", path.display())]
    Output {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{} is not a node's data directory; correct --data", path.display())]
    NoDirectory { path: PathBuf },
    #[error("the recovery was not confirmed, and nothing was changed")]
    NotConfirmed,
    #[error("cannot create threads; raise the operating system's limits")]
    System(#[source] io::Error),
}

impl Task {
    /// Runs the command. On failure, prints one line that says why and returns exit code 1.
    pub fn run(self) -> ExitCode {
        start_log(io::stderr);
        let runtime = tokio::runtime::Runtime::new().map_err(TaskError::System);
        match runtime.and_then(|runtime| runtime.block_on(self.perform())) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                eprintln!("{}", one_line(&error));
                ExitCode::FAILURE
            }
        }
    }

    async fn perform(self) -> Result<(), TaskError> {
        match self {
            Self::Backup { from, out } => download::backup(&from, &out).await,
            Self::Verify { file } => check::verify(&file).await,
            Self::Restore {
                file,
                from_cluster,
                node,
            } => offline::restore(node, &file, from_cluster).await,
            Self::Recover { with, yes, node } => offline::recover(node, &with, yes).await,
            Self::Export { out, node } => offline::export(*node, &out).await,
        }
    }
}
