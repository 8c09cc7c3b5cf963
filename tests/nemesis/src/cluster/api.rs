//! Runs a simulated node through the `quicraft` crate, with that crate's storage and sessions.

use std::fmt;
use std::sync::Arc;

use quicraft::NodeBuilder;
use quicraft::internal::Simulation;
use quicraft_manager::{FactoryError, GroupName, GroupOperations, RaftManager, SessionLimits};

use super::app::App;
use super::features::Durability;
use super::leaderships::Leaderships;
use super::lifecycle::Cluster;
use super::plan::{CREATED, FAMILY, REPLICAS, RETIRED, TENANTS};
use crate::disk::Storage;
use crate::kv::Version;
use crate::ledger::{AnyShard, InMemory, Incompatible, OnDisk, OnDiskSettings};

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

impl Cluster {
    /// Sets whether the node `id` next starts with a faulty build, which cannot load the shards.
    pub fn set_faulty(&mut self, id: u64, cannot_load: bool) {
        if let Some(state) = self.states.get_mut(&id) {
            state.cannot_load = cannot_load;
        }
    }

    /// Returns the settings with which the node `id` starts on `storage`.
    pub(super) fn builder(&self, id: u64, storage: &Storage) -> NodeBuilder {
        let (spec, features, version) =
            (self.cluster_spec(id), self.plan.features, self.version(id));
        let members = spec.members.iter();
        let (retention, bytes_max) = features.request_limits();
        let directory = features.is_durable(id).then(|| storage.states.directory());
        let mut builder = quicraft::Node::builder(directory.unwrap_or_default())
            .members(members.map(|member| (member.node, &member.addresses[0])))
            .release(version.number())
            .session_limits(features.session_limits())
            .remember_requests(retention, bytes_max);
        let cannot_load = self.states.get(&id).is_some_and(|state| state.cannot_load);
        let settings = OnDiskSettings {
            files: storage.states.clone(),
            power: storage.power.clone(),
            version,
            cannot_load,
            streams_digests: features.durability == Durability::Everywhere,
        };
        let other = if version == Version::One {
            RETIRED
        } else {
            CREATED
        };
        let other = features.changes_shards.then_some((other, 1));
        let count = u32::try_from(self.plan.groups.len()).unwrap_or(u32::MAX);
        for (name, count) in other.into_iter().chain([(FAMILY, count)]) {
            builder = match (features.is_durable(id), version) {
                (true, _) => builder.durable_shards::<OnDisk>(name, count, settings.clone()),
                (false, _) if cannot_load => builder.shards::<Incompatible>(name, count),
                (false, Version::One) => builder.shards::<InMemory<false>>(name, count),
                (false, Version::Two) => builder.shards::<InMemory<true>>(name, count),
            };
        }
        if features.has_named_shards {
            builder = match (features.is_durable(id), version) {
                (true, _) => builder.durable_named_shards::<OnDisk>(TENANTS, settings),
                (false, _) if cannot_load => builder.named_shards::<Incompatible>(TENANTS),
                (false, Version::One) => builder.named_shards::<InMemory<false>>(TENANTS),
                (false, Version::Two) => builder.named_shards::<InMemory<true>>(TENANTS),
            };
        }
        if features.has_factor {
            builder = builder.replicas(FAMILY, REPLICAS);
            if features.has_named_shards {
                builder = builder.replicas(TENANTS, REPLICAS);
            }
            if other == Some((RETIRED, 1)) {
                builder = builder.replicas(RETIRED, REPLICAS);
            }
        }
        if !features.has_rare_snapshots {
            builder = builder.snapshot_after_bytes(4 << 10);
        }
        if let Some(zone) = spec.zone {
            builder = builder.zone(zone);
        }
        let builder = builder.queries::<InMemory<false>>();
        builder.queries::<InMemory<true>>().queries::<OnDisk>()
    }
}

/// Starts a node, which then does work whenever it leads one of `groups`.
pub(super) async fn start(
    builder: NodeBuilder,
    manager: RaftManager,
    app: &App,
    groups: Vec<GroupName>,
    sessions: SessionLimits,
    leaderships: &Leaderships,
) -> Result<(), FactoryError> {
    let started = builder.simulate(Simulation {
        manager,
        storage: app.storage.with_snapshot_files()?,
        entries_kept: 20,
        sessions,
    });
    let node = started.await?;
    for name in groups {
        if let Some(shard) = AnyShard::of(&node, &name) {
            tokio::spawn(
                leaderships
                    .clone()
                    .work(name, shard, node.manager().clone()),
            );
        }
    }
    drop(app.opened.api.set(node));
    Ok(())
}

/// Returns the shard `name` if it runs on `node`.
pub(super) fn hosted(node: &quicraft::Node, name: &GroupName) -> Option<ApiShard> {
    Some(ApiShard {
        shard: AnyShard::of(node, name)?,
        group: node.manager().operations(name).ok()?,
    })
}
