//! Runs a simulated node through the `quicraft` crate, with that crate's storage and sessions.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quicraft::{Error, Shard, Simulation, StateMachine};
use quicraft_manager::{
    ClusterSpec, FactoryError, GroupName, GroupOperations, RaftManager, SessionLimits,
};

use crate::disk::Storage;
use crate::kv::{ApiRegisters, AuditedRegisters, Content, KvCommand, KvResponse, Order, Version};

/// The name of the shards, which matches the names of the groups in other runs.
const FAMILY: &str = "orders";
/// The limits of the session tables. They are low, so that sessions are evicted in most runs.
const SESSIONS: SessionLimits = SessionLimits::new(4, 1 << 16);
/// The request timeout. It is longer than an election and shorter than many faults.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// A node's handle to a shard, in either release of the application.
#[derive(Debug, Clone)]
pub enum AnyShard {
    /// A shard in release 1.
    One(Shard<ApiRegisters>),
    /// A shard in release 2.
    Two(Shard<AuditedRegisters>),
}

impl AnyShard {
    pub(super) async fn propose(&self, command: KvCommand<Order>) -> Result<KvResponse, Error> {
        match self {
            Self::One(shard) => shard.propose(command).await,
            Self::Two(shard) => shard.propose(command).await,
        }
    }

    pub(super) async fn read<T>(&self, read: impl FnOnce(&Content) -> T) -> Result<T, Error> {
        match self {
            Self::One(shard) => shard.read(|state| read(&state.content)).await,
            Self::Two(shard) => shard.read(|state| read(&state.content)).await,
        }
    }

    /// Returns whether a read finds that the state has been migrated to release 2.
    pub async fn is_migrated(&self) -> bool {
        match self {
            Self::One(_) => false,
            Self::Two(shard) => shard.read(|it| it.audit != 0).await.unwrap_or(false),
        }
    }
}

/// A shard that runs on a node.
#[derive(Clone)]
pub struct ApiShard {
    /// The application's handle.
    pub shard: AnyShard,
    /// The manager's handle.
    pub group: Arc<dyn GroupOperations>,
}

impl fmt::Debug for ApiShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.shard.fmt(f)
    }
}

/// Starts the node that `cluster` describes.
pub(super) async fn start(
    manager: RaftManager,
    cluster: ClusterSpec,
    storage: &Storage,
    version: Version,
) -> Result<quicraft::Node, FactoryError> {
    let members = cluster.members.iter();
    let builder = quicraft::Node::builder("")
        .members(members.map(|member| (member.node, &member.addresses[0])))
        .snapshot_after_bytes(2 << 10);
    let count = u32::try_from(cluster.groups.len())?;
    let mut builder = match version {
        Version::One => builder.shards::<ApiRegisters>(FAMILY, count),
        Version::Two => builder.shards::<AuditedRegisters>(FAMILY, count),
    };
    if let Some(zone) = cluster.zone {
        builder = builder.zone(zone);
    }
    let started = builder.simulate(Simulation {
        manager,
        storage: storage.with_snapshot_files()?,
        entries_kept: 20,
        sessions: SESSIONS,
    });
    Ok(started.await?)
}

/// Returns a node's handle to the shard `name`, whether or not the node has a replica of it.
pub(super) fn shard(node: &quicraft::Node, name: &GroupName) -> Option<AnyShard> {
    let one = typed_shard(node, name).map(AnyShard::One);
    one.or_else(|| typed_shard(node, name).map(AnyShard::Two))
}

fn typed_shard<S: StateMachine>(node: &quicraft::Node, name: &GroupName) -> Option<Shard<S>> {
    let shard = node.shards(name.family()).ok()?.get(name.shard()?)?;
    Some(shard.with_timeout(REQUEST_TIMEOUT))
}

/// Returns the shard `name` if it runs on `node`.
pub(super) fn hosted(node: &quicraft::Node, name: &GroupName) -> Option<ApiShard> {
    Some(ApiShard {
        shard: shard(node, name)?,
        group: node.manager().operations(name).ok()?,
    })
}
