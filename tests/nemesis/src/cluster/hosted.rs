//! A register group on a node, in either release of the application.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::async_runtime::WatchReceiver as _;
use openraft::{Config, ReadPolicy};
use quicraft_manager::{
    Group, GroupName, GroupSpec, RaftManager, RequestError, RequestOptions, StartGroupError,
};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::{MemorySnapshots, NodeIds};
use tokio::time::Instant;

use super::plan::node_ids;
use crate::disk::Disk;
use crate::kv::{
    Command as _, Encoding, KvCommand, KvMachine, KvResponse, KvTypes, PricedTypes, Registers,
    Release, Request,
};

/// A register group on a node that runs the release `C`.
#[derive(Debug, Clone)]
pub struct HostedIn<C: Release> {
    /// The group.
    pub group: Group<C, KvMachine<C>>,
    /// The group's state machine.
    pub machine: KvMachine<C>,
    /// The mapping to openraft's node IDs.
    pub ids: NodeIds<u64>,
}

/// A register group on a node.
#[derive(Debug, Clone)]
pub enum Hosted {
    /// A group in release 1.
    One(HostedIn<KvTypes>),
    /// A group in release 2.
    Two(HostedIn<PricedTypes>),
}

/// Evaluates an expression on a group of either release.
macro_rules! in_either {
    ($hosted:expr, $group:ident => $does:expr) => {
        match $hosted {
            Hosted::One($group) => $does,
            Hosted::Two($group) => $does,
        }
    };
}

impl<C: Release> HostedIn<C> {
    /// Starts a group from the data on its disk.
    pub(super) async fn start(
        manager: &RaftManager,
        name: GroupName,
        id: GroupId,
        raft: &Arc<Config>,
        disk: Disk<C>,
    ) -> Result<Self, StartGroupError> {
        let machine = KvMachine::new(disk.clone());
        let (raft, snapshots) = (Arc::clone(raft), MemorySnapshots::new());
        let spec = GroupSpec::new(name, id, raft, disk, machine.clone(), snapshots);
        let ids = node_ids(id);
        let group = manager.start_group_with_ids(spec, ids.clone()).await?;
        Ok(Self {
            group,
            machine,
            ids,
        })
    }

    async fn propose(
        &self,
        request: Request,
        encoding: Encoding,
        options: RequestOptions,
    ) -> Result<KvResponse, RequestError> {
        let command = C::D::of(KvCommand::new(request, encoding));
        let proposed = self.group.propose(command, options).await?;
        Ok(proposed.response)
    }
}

impl Hosted {
    /// Returns the registers of the group's state machine.
    pub const fn registers(&self) -> &Registers {
        in_either!(self, it => it.machine.registers())
    }

    /// Proposes a command through the leader.
    ///
    /// # Errors
    ///
    /// See [`Group::propose`].
    pub async fn propose(
        &self,
        request: Request,
        encoding: Encoding,
        options: RequestOptions,
    ) -> Result<KvResponse, RequestError> {
        in_either!(self, it => it.propose(request, encoding, options).await)
    }

    /// Waits until the local registers reflect all previously acknowledged writes.
    ///
    /// # Errors
    ///
    /// See [`Group::read`].
    pub async fn read(&self, policy: ReadPolicy, deadline: Instant) -> Result<u64, RequestError> {
        in_either!(self, it => it.group.read(policy, deadline).await)
    }

    /// Returns the group's voters as known to this node.
    pub fn voters(&self) -> BTreeSet<u64> {
        in_either!(self, it => {
            let metrics = it.group.raft().metrics();
            let metrics = metrics.borrow_watched();
            let voters = metrics.membership_config.voter_ids();
            voters.map(|node| it.ids.number(&node)).collect()
        })
    }

    /// Returns whether this node considers itself the leader.
    pub fn leads(&self) -> bool {
        in_either!(self, it => it.group.raft().metrics().borrow_watched().state.is_leader())
    }
}
