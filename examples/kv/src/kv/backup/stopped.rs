//! Opens the data directory of a stopped node, for `kv restore`, `kv recover` and `kv export`.

use std::io;
use std::sync::Arc;

use quicraft_admin::StoppedApplication;
use quicraft_manager::backup::BackupProgress;
use quicraft_manager::recovery::{RecoveryStep, StoppedGroup, StoppedNode};
use quicraft_manager::{ClusterSpec, FactoryError};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::FileSnapshots;

use super::check;
use crate::kv::groups::{Groups, family};
use crate::kv::host::{cluster_spec, raft_config};
use crate::kv::node::{RECEIVED, RUNS, open_store};
use crate::kv::{Config, HostError, NodeError, Store, TypeConfig};

/// The exit code after `--die-after-steps`. A shell reports the same code for `kill -9`.
const KILLED: i32 = 137;

pub(super) struct Stopped {
    config: Config,
    spec: ClusterSpec,
    die_after_steps: Option<u64>,
    store: Option<Store>,
}

impl Stopped {
    pub(super) fn new(config: Config, die_after_steps: Option<u64>) -> Result<Self, NodeError> {
        let family = family(config.groups).map_err(HostError::from)?;
        Ok(Self {
            spec: cluster_spec(&config, &family),
            config,
            die_after_steps,
            store: None,
        })
    }
}

impl StoppedApplication for Stopped {
    fn spec(&self) -> ClusterSpec {
        self.spec.clone()
    }

    fn cluster_name(&self) -> String {
        self.config.cluster.clone()
    }

    async fn open(&mut self) -> Result<StoppedNode, FactoryError> {
        let config = &self.config;
        // No other task is running yet, so this may block.
        let store = self.store.insert(open_store(config)?);
        let path = config.data.join(RECEIVED);
        let snapshots = FileSnapshots::new(&path);
        std::fs::create_dir_all(&path).map_err(|source| NodeError::Received { path, source })?;
        let raft = Arc::new(raft_config(config)?);
        let groups = Groups::new(
            store.clone(),
            Arc::clone(&raft),
            config.raft.snapshot_every,
            snapshots,
        );
        let (group, meta) = groups.meta().await.map_err(HostError::from)?;
        let open = move |name, id: GroupId| {
            let groups = groups.clone();
            let raft = Arc::clone(&raft);
            async move {
                let spec = groups.spec(name, id.get(), raft).await?;
                Ok::<_, FactoryError>(StoppedGroup::new::<TypeConfig, _, _, _>(spec))
            }
        };
        let runs = config.data.join(RUNS);
        let node =
            StoppedNode::open::<TypeConfig, _, _, _, _>(config.node, &runs, meta, group, open)
                .await?;
        Ok(node)
    }

    async fn close(&mut self) -> Result<(), FactoryError> {
        match self.store.take() {
            Some(store) => Ok(store.close().await.map_err(NodeError::from)?),
            None => Ok(()),
        }
    }

    fn inspector(&self) -> impl FnMut(BackupProgress<'_>, &[u8]) -> io::Result<()> + Send {
        check::snapshots()
    }

    fn observer(&self) -> impl FnMut(RecoveryStep<'_>) + Send {
        let die_after_steps = self.die_after_steps;
        let mut steps = 0;
        move |_| {
            steps += 1;
            if die_after_steps == Some(steps) {
                std::process::exit(KILLED);
            }
        }
    }
}
