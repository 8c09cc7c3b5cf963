//! A register group on a node, in either release of the application.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::{Config, ReadPolicy};
use quicraft_manager::{FactoryError, Group, GroupName, GroupSpec, GroupStatus, RaftManager};
use quicraft_transport::GroupId;
use quicraft_transport::openraft_010::{MemorySnapshots, NodeIds};
use tokio::time::Instant;

use super::api::ApiShard;
use super::plan::node_ids;
use crate::disk::{GroupDisk, ObservedLog, Storage};
use crate::kv::{Content, KvMachine, KvTypes, PricedTypes, Registers, Release, payload_hash};

/// A register group on a node that runs the release `C`.
#[derive(Debug, Clone)]
pub struct HostedIn<C: Release> {
    /// The group.
    pub group: Group<C, KvMachine<C>>,
    /// The group's state machine.
    pub machine: KvMachine<C>,
    /// The mapping to openraft's node IDs.
    pub ids: NodeIds<u64>,
    /// A number that no other start of a group has.
    pub opening: u64,
}

/// Counts the groups that this process has started.
static OPENINGS: AtomicU64 = AtomicU64::new(0);

/// A register group on a node.
#[derive(Debug, Clone)]
pub enum Hosted {
    /// A group in release 1.
    One(HostedIn<KvTypes>),
    /// A group in release 2.
    Two(HostedIn<PricedTypes>),
    /// A shard of a node that runs through the `quicraft` crate.
    Api(ApiShard),
}

/// Evaluates an expression on a group of either release, or another one on a shard.
macro_rules! in_either {
    ($hosted:expr, $group:ident => $does:expr, $shard:pat => $or:expr) => {
        match $hosted {
            Hosted::One($group) => $does,
            Hosted::Two($group) => $does,
            Hosted::Api($shard) => $or,
        }
    };
}

impl<C: Release> HostedIn<C> {
    /// Starts a group from the data in `storage`.
    pub(super) async fn start(
        manager: &RaftManager,
        name: GroupName,
        id: GroupId,
        raft: &Arc<Config>,
        storage: &Storage,
    ) -> Result<Self, FactoryError> {
        let disk = storage.disk(id);
        let log = ObservedLog::open(storage.log(id)?, disk.clone(), payload_hash::<C>).await?;
        let machine = KvMachine::new(disk);
        let (raft, snapshots) = (Arc::clone(raft), MemorySnapshots::new());
        let spec = GroupSpec::new(name, id, raft, log, machine.clone(), snapshots);
        let ids = node_ids(id);
        let group = manager.start_group_with_ids(spec, ids.clone()).await?;
        Ok(Self {
            group,
            machine,
            ids,
            opening: OPENINGS.fetch_add(1, Ordering::Relaxed),
        })
    }
}

/// Returns the error with which a shard has failed, unless it was simply stopped.
pub fn failure_of(status: &GroupStatus) -> Option<String> {
    let stopped = Fatal::<KvTypes>::Stopped.to_string();
    status.failure.clone().filter(|error| *error != stopped)
}

impl Hosted {
    /// Returns the group's registers and its disk, unless the `quicraft` crate owns them.
    pub const fn internals(&self) -> Option<(&Registers, &GroupDisk)> {
        in_either!(self, it => Some((it.machine.registers(), it.machine.disk())), _ => None)
    }

    /// Returns the group ID.
    pub fn id(&self) -> u64 {
        in_either!(self, it => it.group.id().get(), it => it.group.id().get())
    }

    /// Converts openraft's ID of a node to the ID in its certificate.
    pub fn node(&self, raft_id: u64) -> u64 {
        in_either!(self, it => it.ids.number(&raft_id), _ => raft_id)
    }

    /// Makes a linearizable read. Returns `None` if it fails. A shard has its own read policy and
    /// timeout.
    pub async fn read<T>(
        &self,
        policy: ReadPolicy,
        deadline: Instant,
        read: impl FnOnce(&Content) -> T,
    ) -> Option<T> {
        in_either!(
            self,
            it => {
                it.group.read(policy, deadline).await.ok()?;
                Some(it.machine.registers().read(read))
            },
            it => it.shard.read(|it| read(&it.content)).await.ok()
        )
    }

    /// Returns this node's data, without waking the group if that is possible.
    pub async fn content(&self) -> Option<Content> {
        in_either!(
            self,
            it => Some(it.machine.registers().read(Content::clone)),
            it => it.shard.read(|it| it.content.clone()).await.ok()
        )
    }

    /// Returns the data that this node has applied, even if the group has no majority.
    pub async fn local_content(&self) -> Option<Content> {
        match self {
            Self::Api(it) => Some(
                it.shard
                    .read_local(0, |it| it.content.clone())
                    .await
                    .ok()?
                    .0,
            ),
            Self::One(_) | Self::Two(_) => self.content().await,
        }
    }

    /// Returns the group's voters as known to this node.
    pub fn voters(&self) -> BTreeSet<u64> {
        in_either!(
            self,
            it => {
                let metrics = it.group.raft().metrics();
                let metrics = metrics.borrow_watched();
                let voters = metrics.membership_config.voter_ids();
                voters.map(|node| it.ids.number(&node)).collect()
            },
            it => it.group.status().voters.into_iter().collect()
        )
    }

    /// Returns the error with which the Raft has failed, unless it was simply stopped.
    pub fn failure(&self) -> Option<String> {
        in_either!(
            self,
            it => match &it.group.raft().metrics().borrow_watched().running_state {
                Ok(()) | Err(Fatal::Stopped) => None,
                Err(error) => Some(error.to_string()),
            },
            it => failure_of(&it.group.status())
        )
    }

    /// Returns whether the node `me`, which hosts the group, considers itself the leader.
    pub fn leads(&self, me: u64) -> bool {
        in_either!(
            self,
            it => it.group.raft().metrics().borrow_watched().state.is_leader(),
            it => it.group.status().leader == Some(me)
        )
    }
}
