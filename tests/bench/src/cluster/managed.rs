//! Quicraft with the manager: clients propose to the group, which batches concurrent writes into
//! one commit.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use quicraft_manager::{
    Group, GroupName, GroupSpec, RaftManager, RaftManagerConfig, RequestOptions,
};
use quicraft_tests::raft::{Command, InMemory, Machine, MemLog, TypeConfig};
use quicraft_transport::openraft_010::MemorySnapshots;
use quicraft_transport::{GroupId, Transport};
use tokio::time::Instant;

use super::load::{LIMIT, Leader};
use super::network::{GroupRaft, NODES, lead, raft_config};
use super::quicraft::{introduce, meshed, start};
use crate::pair::Failure;
use crate::peers::PeerFailure;

/// The name of this variant in tables and JSON.
pub(crate) const NAME: &str = "propose";

/// A group's handle on the node that leads it.
pub(crate) type Led = Group<TypeConfig, Machine<InMemory>>;

impl Leader for Led {
    async fn write(&self, command: Command) -> Result<(), PeerFailure> {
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
    pub(crate) leaders: Vec<Led>,
}

impl Managed {
    /// Starts the cluster and waits until each group has a leader that accepts writes.
    pub(crate) async fn start(groups: u64) -> Result<Self, Failure> {
        let transports = start(&NODES, |_| Ipv4Addr::LOCALHOST)?;
        introduce(&transports)?;
        let mut config = RaftManagerConfig::default();
        // All nodes stop, so there is no point in waiting to transfer leadership.
        config.drain_timeout = Duration::ZERO;
        let managers = transports
            .values()
            .map(|node| RaftManager::new(node.handle(), config.clone()))
            .collect::<Result<Vec<_>, _>>()?;
        meshed(&transports).await?;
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
async fn open(manager: &RaftManager, group: u64) -> Result<Led, Failure> {
    let spec = GroupSpec::new(
        GroupName::parse(&format!("bench/{group}"))?,
        GroupId::new(group),
        Arc::new(raft_config()),
        MemLog::new(),
        Machine::new(InMemory),
        MemorySnapshots::new(),
    );
    Ok(manager.start_group(spec).await?)
}
