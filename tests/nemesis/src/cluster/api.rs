//! Runs a simulated node through the `quicraft` crate, with that crate's storage and sessions.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quicraft::{Error, Shard, Simulation, StreamingStateMachine};
use quicraft_manager::{
    ClusterSpec, FactoryError, GroupName, GroupOperations, RaftManager, SessionLimits,
};

use super::app::App;
use super::leaderships::Leaderships;
use super::plan::FAMILY;
use crate::kv::{
    ApiRegisters, AuditedRegisters, Content, DurableCommand, DurableRegisters, DurableResponse,
    KvCommand, KvResponse, Order, Surroundings, Version,
};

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
    /// A shard whose state is on disk.
    Durable(Shard<DurableRegisters>),
}

impl AnyShard {
    pub(super) async fn propose(&self, command: KvCommand<Order>) -> Result<KvResponse, Error> {
        match self {
            Self::One(shard) => shard.propose(command).await,
            Self::Two(shard) => shard.propose(command).await,
            Self::Durable(shard) => match shard.propose(DurableCommand::Change(command)).await? {
                DurableResponse::Changed(response) => Ok(response),
                other => panic!("a change got the response {other:?}"),
            },
        }
    }

    pub(super) async fn read<T>(&self, read: impl FnOnce(&Content) -> T) -> Result<T, Error> {
        match self {
            Self::One(shard) => shard.read(|state| read(&state.content)).await,
            Self::Two(shard) => shard.read(|state| read(&state.content)).await,
            Self::Durable(shard) => shard.read(|state| read(&state.data.content)).await,
        }
    }

    /// Returns whether a read finds that the state has been migrated to release 2.
    pub async fn is_migrated(&self) -> bool {
        match self {
            Self::One(_) | Self::Durable(_) => false,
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

/// Starts the node that `cluster` describes. With `surroundings`, its states are durable, and it
/// does work while it leads them.
pub(super) async fn start(
    manager: RaftManager,
    cluster: ClusterSpec,
    app: &App,
    surroundings: Option<Surroundings>,
    leaderships: &Leaderships,
) -> Result<(), FactoryError> {
    let members = cluster.members.iter();
    let directory = surroundings.as_ref().map(|it| it.files.directory());
    let builder = quicraft::Node::builder(directory.unwrap_or_default())
        .members(members.map(|member| (member.node, &member.addresses[0])))
        .snapshot_after_bytes(2 << 10);
    let count = u32::try_from(cluster.groups.len())?;
    let mut builder = match (surroundings, app.version) {
        (Some(it), _) => builder.durable_shards::<DurableRegisters>(FAMILY, count, it),
        (None, Version::One) => builder.shards::<ApiRegisters>(FAMILY, count),
        (None, Version::Two) => builder.shards::<AuditedRegisters>(FAMILY, count),
    };
    for (name, &replicas) in &cluster.replication {
        builder = builder.replicas(name, replicas).queries::<ApiRegisters>();
    }
    if let Some(zone) = cluster.zone {
        builder = builder.zone(zone);
    }
    let started = builder.simulate(Simulation {
        manager,
        storage: app.storage.with_snapshot_files()?,
        entries_kept: 20,
        sessions: SESSIONS,
    });
    let node = started.await?;
    if let Ok(shards) = node.shards::<DurableRegisters>(FAMILY) {
        for shard in shards.iter() {
            tokio::spawn(leaderships.clone().work(shard, node.manager().clone()));
        }
    }
    drop(app.opened.api.set(node));
    Ok(())
}

/// Returns a node's handle to the shard `name`, whether or not the node has a replica of it.
pub(super) fn shard(node: &quicraft::Node, name: &GroupName) -> Option<AnyShard> {
    let one = typed_shard(node, name).map(AnyShard::One);
    one.or_else(|| typed_shard(node, name).map(AnyShard::Two))
        .or_else(|| typed_shard(node, name).map(AnyShard::Durable))
}

fn typed_shard<S: StreamingStateMachine>(
    node: &quicraft::Node,
    name: &GroupName,
) -> Option<Shard<S>> {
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
