//! Quicraft with the manager: clients propose to the group, which batches concurrent writes into
//! one commit.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use quicraft_manager::{
    Group, GroupName, GroupSpec, RaftManager, RaftManagerConfig, RequestOptions,
};
use quicraft_tests::raft::{Command, Machine, MemLog, TypeConfig};
use quicraft_transport::openraft_010::MemorySnapshots;
use quicraft_transport::{GroupId, Transport};
use tokio::time::Instant;

use super::Leader;
use super::network::{GroupRaft, NODES, lead, raft_config};
use super::quicraft::{connect_all, start};
use crate::{Failure, LIMIT};

/// A group's handle on the node that leads it.
pub(crate) type LeaderGroup = Group<TypeConfig, Machine>;

impl Leader for LeaderGroup {
    async fn write(&self, command: Command) -> Result<(), Failure> {
        let options = RequestOptions::until(Instant::now() + LIMIT);
        self.propose(command, options).await?;
        Ok(())
    }

    fn raft(&self) -> &GroupRaft {
        Self::raft(self)
    }
}

/// A cluster of three-voter groups with one manager per node. The leaders are spread across the
/// nodes.
pub(crate) struct Managed {
    transports: BTreeMap<u64, Transport>,
    managers: Vec<RaftManager>,
    pub(crate) leaders: Vec<LeaderGroup>,
}

impl Managed {
    /// Starts the cluster and waits until each group has a leader that accepts writes.
    pub(crate) async fn start(groups: u64) -> Result<Self, Failure> {
        let transports = start(&NODES, |_| Ipv4Addr::LOCALHOST)?;
        let mut config = RaftManagerConfig::default();
        // All nodes stop, so there is no point in waiting to transfer leadership.
        config.drain_timeout = Duration::ZERO;
        let managers = transports
            .values()
            .map(|node| RaftManager::new(node.handle(), config.clone()))
            .collect::<Result<Vec<_>, _>>()?;
        connect_all(&transports).await?;
        let mut leaders = Vec::new();
        for group in 1..=groups {
            let mut members = Vec::new();
            for manager in &managers {
                members.push(open(manager, group).await?);
            }
            let leader = members.swap_remove(group as usize % NODES.len());
            lead(leader.raft()).await?;
            leaders.push(leader);
        }
        Ok(Self {
            transports,
            managers,
            leaders,
        })
    }

    pub(crate) async fn stop(self) -> Result<(), Failure> {
        for manager in self.managers {
            manager.shutdown().await;
        }
        for transport in self.transports.into_values() {
            transport.shutdown(Duration::from_secs(5)).await;
        }
        Ok(())
    }
}

/// Starts a group on one node.
async fn open(manager: &RaftManager, group: u64) -> Result<LeaderGroup, Failure> {
    let spec = GroupSpec::new(
        GroupName::parse(&format!("bench/{group}"))?,
        GroupId::new(group),
        Arc::new(raft_config()),
        MemLog::new(),
        Machine::new(),
        MemorySnapshots::new(),
    );
    Ok(manager.start_group(spec).await?)
}
