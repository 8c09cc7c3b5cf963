//! The commands that back up, restore and recover a cluster. `quicraft-admin` does the work.
//!
//! Results go to standard output. Progress goes to standard error, and so does the one line that
//! reports a failure.

mod check;
mod stopped;

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

use quicraft_admin::backup::{self, FileError};
use quicraft_admin::{Client, ClientError, Task as Offline};

use self::stopped::Stopped;
use super::DataFolder;
use super::config::{AddressError, ConfigError, check_address};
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
        /// File to create, or - for standard output
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Check a backup without restoring it, and list its contents
    Verify {
        /// The backup, or - for standard input
        file: PathBuf,
    },
    /// Restore a backup as a new cluster. Run this only for the node with the lowest ID, and then
    /// start all nodes
    Restore {
        /// The backup, or - for standard input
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
        /// File to create, or - for standard output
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
    Offline(#[from] quicraft_admin::TaskError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("the backup from {from} failed: --from is not a HOST:PORT: {reason}")]
    Address { from: String, reason: AddressError },
    #[error("{} is not a node's data directory; correct --data", path.display())]
    NoDirectory { path: PathBuf },
    #[error("cannot create threads; raise the operating system's limits")]
    System(#[source] io::Error),
}

impl Task {
    /// Runs the command. On failure, prints one line that says why and returns exit code 1.
    pub fn run(self) -> ExitCode {
        let log = start_log();
        let runtime = tokio::runtime::Runtime::new().map_err(TaskError::System);
        match runtime.and_then(|runtime| runtime.block_on(self.perform())) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                log.write_line(one_line(&error));
                ExitCode::FAILURE
            }
        }
    }

    async fn perform(self) -> Result<(), TaskError> {
        match self {
            Self::Backup { from, out } => {
                if let Err(reason) = check_address(&from) {
                    return Err(TaskError::Address { from, reason });
                }
                let client = Client::of_address(&from)?;
                let is_partial = false;
                let summary =
                    backup::download(&client, &out, is_partial, &mut check::snapshots()).await?;
                backup::print_written(&out, &summary);
                Ok(())
            }
            Self::Verify { file } => {
                let summary = backup::verify(&file, &mut check::snapshots()).await?;
                let table = backup::contents(&summary);
                let description = backup::describe(&summary);
                println!("{table}{} is intact: {description}", file.display());
                Ok(())
            }
            Self::Restore {
                file,
                from_cluster,
                node,
            } => {
                let task = Offline::Restore {
                    file,
                    from_cluster,
                    discard: Vec::new(),
                };
                node.run(task).await
            }
            Self::Recover { with, yes, node } => {
                let task = Offline::Recover {
                    with,
                    yes,
                    discard: Vec::new(),
                };
                node.run(task).await
            }
            Self::Export { out, node } => {
                let task = Offline::Export {
                    out,
                    discard: Vec::new(),
                };
                let arguments = OfflineArgs {
                    node,
                    die_after_steps: None,
                };
                arguments.run(task).await
            }
        }
    }
}

impl OfflineArgs {
    /// Runs `task` on the stopped node that these arguments describe.
    async fn run(self, task: Offline) -> Result<(), TaskError> {
        let config = self.node.into_config()?;
        // Only a restore creates a data directory.
        if !matches!(task, Offline::Restore { .. }) && !DataFolder::exists(&config.data) {
            return Err(TaskError::NoDirectory { path: config.data });
        }
        let stopped = Stopped::new(config, self.die_after_steps)?;
        Ok(task.run(stopped).await?)
    }
}
