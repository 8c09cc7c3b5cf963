//! The subcommands that work on a backup or on a stopped node's data. They need the application's
//! types, so they run in the application's own program.
//!
//! Results go to standard output. Progress goes to standard error.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "these are commands"
)]

use std::error::Error;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use clap::{Args, Parser, Subcommand};
use quicraft_manager::backup::BackupProgress;
use quicraft_manager::recovery::{
    Recovery, RecoveryAction, RecoveryError, RecoveryPlan, RecoveryStep, StoppedNode,
};
use quicraft_manager::{ClusterSpec, GroupName};

use crate::backup::{FileError, Input, Output, describe, print_written};
use crate::text::confirm;

type ApplicationError = Box<dyn Error + Send + Sync>;

/// A subcommand that restores, recovers or exports a stopped node, or that reads a backup or a log.
///
/// A program that uses clap declares a field `#[command(subcommand)] task: Option<Task>`. Any other
/// program calls [`Task::split`].
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
#[command(about = None, long_about = None)]
#[non_exhaustive]
pub enum Task {
    /// Restore a backup as a new cluster. Run this only for the node with the lowest ID, and then
    /// start all nodes
    Restore {
        /// The backup, or - for standard input
        file: PathBuf,
        /// Name of the cluster that the backup comes from, if different from this node's
        #[arg(long, value_name = "NAME")]
        from_cluster: Option<String>,
        /// Group that a partial backup lacks, and that starts empty, or set of shards that this
        /// program no longer declares; repeat for each one
        #[arg(long, value_name = "GROUP")]
        discard: Vec<GroupName>,
    },
    /// Recover from the permanent loss of a majority, by turning this stopped node into a new
    /// cluster. See docs/runbook/lost-majority.md
    Recover {
        /// Export of another survivor, or backup of the same cluster; repeat for each file
        #[arg(long, value_name = "FILE")]
        with: Vec<PathBuf>,
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
        /// Group whose data on the survivors is given up and deleted; repeat for each group
        #[arg(long, value_name = "GROUP")]
        discard: Vec<GroupName>,
    },
    /// Write the data of this stopped node to a file, for `recover --with` on another survivor
    Export {
        /// File to create, or - for standard output
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// Group to leave out; repeat for each group
        #[arg(long, value_name = "GROUP")]
        discard: Vec<GroupName>,
    },
    /// Check that this program can load every shard of a backup. Starts no node, and needs no
    /// certificate
    CheckBackup {
        /// The backup, or - for standard input
        file: PathBuf,
        /// Group or set of shards that a restore would discard; repeat for each one
        #[arg(long, value_name = "GROUP")]
        discard: Vec<GroupName>,
    },
    /// Print one shard of a backup as JSON. Without a shard, list the backup's shards
    PrintBackup {
        /// The backup, or - for standard input
        file: PathBuf,
        /// The shard to print.
        #[command(flatten)]
        shard: ShardArguments,
    },
    /// Print the commands in this stopped node's log, as one line of JSON each. Without a shard,
    /// print those of all shards
    PrintLog {
        /// The shard to print.
        #[command(flatten)]
        shard: ShardArguments,
    },
}

/// The arguments with which a [`Task`] selects one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
#[command(about = None, long_about = None)]
#[non_exhaustive]
pub struct ShardArguments {
    /// SET/NUMBER, or only SET together with --key or --name
    pub shard: Option<GroupName>,
    /// Select the set's shard that is responsible for this key
    #[arg(
        long,
        requires = "shard",
        conflicts_with = "name",
        allow_hyphen_values = true
    )]
    pub key: Option<String>,
    /// Select the set's shard that has this name
    #[arg(long, requires = "shard", allow_hyphen_values = true)]
    pub name: Option<String>,
}

/// The reason why a [`Task`] has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TaskError {
    /// The application cannot open or close its data.
    #[error(transparent)]
    Application(ApplicationError),
    /// The node's data or a file does not fit the operation, or the storage has failed.
    #[error(transparent)]
    Recovery(#[from] RecoveryError),
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The operator has not confirmed a recovery.
    #[error("the recovery was not confirmed, and nothing was changed; type yes, or pass --yes")]
    NotConfirmed,
    /// The task reads the application's states or commands, so only `NodeBuilder::start_or_run` in the
    /// `quicraft` crate can run it.
    #[error(
        "this program stores its own data, so it cannot run this subcommand; `quicraft verify` \
         checks a backup"
    )]
    Unsupported,
}

/// The configuration and the data directory of a node that is not running.
pub trait StoppedApplication {
    /// Returns the node's cluster configuration.
    fn spec(&self) -> ClusterSpec;

    /// Returns the name of the node's cluster.
    fn cluster_name(&self) -> String;

    /// Opens the node's data. This is called at most once, after all files have been verified.
    fn open(&mut self) -> impl Future<Output = Result<StoppedNode, ApplicationError>>;

    /// Closes whatever [`open`](Self::open) has opened, even if that call has failed.
    fn close(&mut self) -> impl Future<Output = Result<(), ApplicationError>>;

    /// Returns a function that checks the application's snapshots in a backup. By default, only the
    /// backup's own checksums are verified.
    fn inspector(&self) -> impl FnMut(BackupProgress<'_>, &[u8]) -> io::Result<()> + Send {
        |_, _| Ok(())
    }

    /// Returns a function that is called after each step that changes the node's data.
    fn observer(&self) -> impl FnMut(RecoveryStep<'_>) + Send {
        |_| {}
    }
}

#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    task: Task,
}

impl Task {
    /// Splits a program's arguments at the first one that names a task. Returns the task, if there
    /// is one, and the arguments before it.
    ///
    /// If the task's arguments are invalid or ask for help, this prints a message and **exits the
    /// process**.
    pub fn split(
        arguments: impl IntoIterator<Item = String>,
    ) -> (Option<Self>, std::vec::IntoIter<String>) {
        let mut arguments: Vec<_> = arguments.into_iter().collect();
        let Some(start) = arguments
            .iter()
            .position(|argument| Self::has_subcommand(argument))
        else {
            return (None, arguments.into_iter());
        };
        let program = std::env::args_os().take(1);
        let task_arguments = arguments.drain(start..).map(OsString::from);
        let Arguments { task } = Arguments::parse_from(program.chain(task_arguments));
        (Some(task), arguments.into_iter())
    }

    /// Runs the task, and prints its progress and its result. A recovery asks for confirmation on
    /// standard input, which blocks the thread.
    ///
    /// # Errors
    ///
    /// Returns a [`TaskError`]. If the node's data was being changed, the node refuses to start
    /// until the same task has been run again.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped or the process is killed, run the same task again.
    pub async fn run(self, mut application: impl StoppedApplication) -> Result<(), TaskError> {
        let app = &mut application;
        match self {
            Self::Restore {
                file,
                from_cluster,
                discard,
            } => Box::pin(restore(app, &file, from_cluster, discard)).await,
            Self::Recover { with, yes, discard } => {
                Box::pin(recover(app, &with, yes, discard)).await
            }
            Self::Export { out, discard } => Box::pin(export(app, &out, discard)).await,
            Self::CheckBackup { .. } | Self::PrintBackup { .. } | Self::PrintLog { .. } => {
                Err(TaskError::Unsupported)
            }
        }
    }
}

/// The advice for an operator who has run `restore` or `recover` only to repair one broken node.
const REPLACE_INSTEAD: &str = "If the original cluster still serves and only this node was broken, do \
    not start it: leave the other nodes as they are, and run `quicraft replace` on one of them.";

/// Restores the backup at `path`. The backup is verified before the data directory is created.
async fn restore(
    app: &mut impl StoppedApplication,
    path: &Path,
    from_cluster: Option<String>,
    discard: Vec<GroupName>,
) -> Result<(), TaskError> {
    let input = Input::open(path, &mut app.inspector()).await?;
    let cluster = from_cluster.unwrap_or_else(|| app.cluster_name());
    let restore = Recovery::restore(app.spec(), input.file().clone(), &cluster)?;
    eprintln!("restoring {}", describe(input.file().summary()));
    let uid = with_node(app, discard, async |app, node| {
        run(app, restore.plan(node).await?).await
    })
    .await?;
    println!(
        "Restored as the new cluster {uid:032x}. Start node {}, and then the other members as new \
         nodes (docs/runbook/backup.md). {REPLACE_INSTEAD}",
        app.spec().me
    );
    Ok(())
}

/// Recovers the cluster from this node and the files at `paths`.
async fn recover(
    app: &mut impl StoppedApplication,
    paths: &[PathBuf],
    is_confirmed: bool,
    discard: Vec<GroupName>,
) -> Result<(), TaskError> {
    let me = app.spec().me;
    let mut inputs = Vec::new();
    for path in paths {
        inputs.push(Input::open(path, &mut app.inspector()).await?);
    }
    let files = inputs.iter().map(|input| input.file().clone()).collect();
    let recovery = Recovery::from_survivors(app.spec(), files)?;
    let uid = with_node(app, discard, async |app, node| {
        let plan = recovery.plan(node).await?;
        println!("{}\n", plan.report());
        println!(
            "Node {me} will become a new cluster, which refuses the lost nodes forever. This \
             cannot be undone."
        );
        if !is_confirmed && !confirm() {
            return Err(TaskError::NotConfirmed);
        }
        run(app, plan).await
    })
    .await?;
    println!(
        "Recovered as the new cluster {uid:032x}. Start node {me}, and then add the other survivors \
         and new nodes (docs/runbook/lost-majority.md). {REPLACE_INSTEAD}"
    );
    Ok(())
}

/// Writes this node's data to `path`.
async fn export(
    app: &mut impl StoppedApplication,
    path: &Path,
    discard: Vec<GroupName>,
) -> Result<(), TaskError> {
    let mut output = Output::create(path)?;
    let summary = with_node(app, discard, async |app, node| {
        Ok(node.export(&app.cluster_name(), output.writer()).await?)
    })
    .await?;
    output.finish().await?;
    print_written(path, &summary);
    Ok(())
}

async fn run(app: &impl StoppedApplication, plan: RecoveryPlan) -> Result<u128, TaskError> {
    let mut observe = app.observer();
    let progress = |step: RecoveryStep<'_>| {
        match (step.group, step.action) {
            (Some(group), RecoveryAction::CopyEntries) => eprintln!("{group}: copied"),
            (Some(group), RecoveryAction::PurgeLog) => eprintln!("{group}: done"),
            _ => {}
        }
        observe(step);
    };
    Ok(plan.run(progress).await?)
}

/// Opens the node's data, runs `work` on it, and closes it.
async fn with_node<A: StoppedApplication, T>(
    app: &mut A,
    discard: Vec<GroupName>,
    work: impl AsyncFnOnce(&A, StoppedNode) -> Result<T, TaskError>,
) -> Result<T, TaskError> {
    let result = match app.open().await {
        Ok(node) => work(app, node.discard(discard)).await,
        Err(error) => Err(TaskError::Application(error)),
    };
    let closed = app.close().await;
    let value = result?;
    closed.map_err(TaskError::Application)?;
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_is_split_off_the_end_of_the_arguments() {
        let split = |line: &str| {
            let (task, rest) = Task::split(line.split(' ').map(str::to_owned));
            (task, rest.collect::<Vec<_>>().join(" "))
        };
        assert_eq!(split("1 restore:7001"), (None, "1 restore:7001".to_owned()));
        let (out, discard) = ("-".into(), Vec::new());
        let export = Some(Task::Export { out, discard });
        assert_eq!(split("1 a:1 export --out -"), (export, "1 a:1".to_owned()));
    }
}
