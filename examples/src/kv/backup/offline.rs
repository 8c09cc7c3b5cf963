//! Runs `kv restore`, `kv recover` and `kv export`, which work on the data directory of a stopped
//! node.

use std::io::{self, BufRead as _, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quicraft_manager::recovery::{
    Recovery, RecoveryAction, RecoveryPlan, RecoveryStep, StoppedGroup, StoppedNode,
};
use quicraft_manager::{ClusterSpec, FactoryError};
use quicraft_transport::openraft_010::FileSnapshots;

use super::output::Output;
use super::{OfflineArgs, TaskError, check};
use crate::kv::groups::{Groups, family};
use crate::kv::host::{cluster_spec, raft_config};
use crate::kv::node::{RECEIVED, RUNS, open_store};
use crate::kv::process::NodeArgs;
use crate::kv::{Config, DataFolder, HostError, NodeError, Store, TypeConfig};

/// The exit code after `--die-after-steps`. A shell reports the same code for `kill -9`.
const KILLED: i32 = 137;

/// Restores the backup at `path`. The backup is verified before the data directory is created.
pub(super) async fn restore(
    args: OfflineArgs,
    path: &Path,
    from_cluster: Option<String>,
) -> Result<(), TaskError> {
    let config = args.node.into_config()?;
    let file = check::open(path).await?;
    let contents = check::describe(file.summary());
    let cluster = from_cluster.as_ref().unwrap_or(&config.cluster);
    let restore = Recovery::restore(spec(&config)?, file, cluster)?;
    eprintln!("restoring {contents}");
    let uid = with_node(&config, async |node| {
        run(restore.plan(node).await?, args.die_after_steps).await
    });
    println!(
        "Restored as the new cluster {:032x}. Start node {}, and start the other nodes with empty \
         data directories.",
        uid.await?,
        config.node
    );
    Ok(())
}

/// Recovers the cluster from this node and the files at `paths`.
pub(super) async fn recover(
    args: OfflineArgs,
    paths: &[PathBuf],
    is_confirmed: bool,
) -> Result<(), TaskError> {
    let config = existing(*args.node)?;
    let mut files = Vec::new();
    for path in paths {
        files.push(check::open(path).await?);
    }
    let recovery = Recovery::from_survivors(spec(&config)?, files)?;
    let uid = with_node(&config, async |node| {
        let plan = recovery.plan(node).await?;
        println!("{}\n", plan.report());
        println!(
            "Node {} will become a new cluster, which refuses the lost nodes forever. This cannot \
             be undone.",
            config.node
        );
        if !is_confirmed && !confirm() {
            return Err(TaskError::NotConfirmed);
        }
        run(plan, args.die_after_steps).await
    });
    println!(
        "Recovered as the new cluster {:032x}. Start node {}, start any other survivor with an \
         empty data directory, and add new nodes.",
        uid.await?,
        config.node
    );
    Ok(())
}

/// Writes this node's data to the file `path`.
pub(super) async fn export(args: NodeArgs, path: &Path) -> Result<(), TaskError> {
    let config = existing(args)?;
    let mut output = Output::create(path)?;
    let summary = with_node(&config, async |node| {
        Ok(node.export(&config.cluster, &mut output.file).await?)
    });
    let summary = summary.await?;
    output.finish().await?;
    println!("wrote {}: {}", path.display(), check::describe(&summary));
    Ok(())
}

/// Asks the operator for confirmation. The end of the input counts as a refusal.
fn confirm() -> bool {
    println!("Type yes to continue:");
    let mut line = String::new();
    let read = io::stdin().lock().take(64).read_line(&mut line);
    read.is_ok() && line.trim() == "yes"
}

async fn run(plan: RecoveryPlan, die_after_steps: Option<u64>) -> Result<u128, TaskError> {
    let mut steps = 0;
    let progress = |step: RecoveryStep<'_>| {
        match (step.group, step.action) {
            (Some(group), RecoveryAction::CopyEntries) => eprintln!("{group}: copied"),
            (Some(group), RecoveryAction::PurgeLog) => eprintln!("{group}: done"),
            _ => {}
        }
        steps += 1;
        if die_after_steps == Some(steps) {
            std::process::exit(KILLED);
        }
    };
    Ok(plan.run(progress).await?)
}

/// Returns the configuration of a node that must already have a data directory.
fn existing(args: NodeArgs) -> Result<Config, TaskError> {
    let config = args.into_config()?;
    match DataFolder::exists(&config.data) {
        true => Ok(config),
        false => Err(TaskError::NoDirectory { path: config.data }),
    }
}

fn spec(config: &Config) -> Result<ClusterSpec, NodeError> {
    let family = family(config.groups).map_err(HostError::from)?;
    Ok(cluster_spec(config, &family))
}

/// Opens the node's data directory, runs `work` on it, and closes the store.
async fn with_node<T>(
    config: &Config,
    work: impl AsyncFnOnce(StoppedNode) -> Result<T, TaskError>,
) -> Result<T, TaskError> {
    // No other task is running yet, so this may block.
    let store = open_store(config)?;
    let result = async { work(stopped(config, &store).await?).await }.await;
    let closed = store.close().await.map_err(NodeError::from);
    let value = result?;
    closed?;
    Ok(value)
}

async fn stopped(config: &Config, store: &Store) -> Result<StoppedNode, TaskError> {
    let path = config.data.join(RECEIVED);
    let snapshots = FileSnapshots::new(&path);
    let created = std::fs::create_dir_all(&path);
    created.map_err(|source| NodeError::Received { path, source })?;
    let raft = Arc::new(raft_config(config).map_err(NodeError::from)?);
    let every = config.raft.snapshot_every;
    let groups = Groups::new(store.clone(), Arc::clone(&raft), every, snapshots);
    let meta = groups.meta().await.map_err(HostError::from);
    let (group, meta) = meta.map_err(NodeError::from)?;
    let open = move |name, id: quicraft_transport::GroupId| {
        let (groups, raft) = (groups.clone(), Arc::clone(&raft));
        async move {
            let spec = groups.spec(name, id.get(), raft).await?;
            Ok::<_, FactoryError>(StoppedGroup::new::<TypeConfig, _, _, _>(spec))
        }
    };
    let runs = config.data.join(RUNS);
    let node = StoppedNode::open::<TypeConfig, _, _, _, _>(config.node, &runs, meta, group, open);
    Ok(node.await?)
}
