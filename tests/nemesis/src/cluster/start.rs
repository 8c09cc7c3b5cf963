//! Configures and starts the nodes of a simulated cluster.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quicraft_manager::{ClusterSpec, NewGroup};
use quicraft_tests::cluster::address_of;
use quicraft_tests::cluster::{NodeConfig, Process};
use quicraft_tests::lock;
use quicraft_tests::switch::SocketOptions;
use quicraft_transport::GroupId;
use rand::RngExt as _;

use super::api;
use super::app::{App, META, Opened};
use super::lifecycle::Cluster;
use super::plan::{begins_alone, zone_of};
use super::state::{NodeState, Protocol};
use crate::disk::{Power, Storage, SyncTime};
use crate::kv::{Version, demands_release_two};

/// The ID of the first group in runs that start without a managed cluster.
const FIRST_GROUP: u64 = 2;

/// The pause between comparisons of replicas. It is short, so that faults hit some of them.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);

/// The delay of rebalancing. It is short, so that replicas and leaders move during the faults.
const REBALANCE_DELAY: Duration = Duration::from_secs(2);

impl Cluster {
    /// Returns the cluster configuration of `node`. Operators keep the member list up to date when
    /// they replace a node or move one.
    pub(super) fn cluster_spec(&self, node: u64) -> ClusterSpec {
        let first = 1..=self.plan.nodes;
        let mut members: BTreeSet<_> = first.map(|it| self.current(it)).chain([node]).collect();
        let lists_all = self.states.get(&node).is_some_and(|it| it.lists_all_nodes);
        // A node that has moved may be a copy, so it may refuse to dial peers that it does not list.
        if lists_all || self.address(node) != address_of(node) {
            members.extend(self.states.keys().map(|&it| self.current(it)));
        }
        let records = members.iter().map(|&member| self.record(member));
        // A replacement is in the zone of the node that it replaces.
        let first = (1..node).find(|&it| self.current(it) == node);
        let zone = self.plan.has_zones.then(|| zone_of(first.unwrap_or(node)));
        let spec = ClusterSpec::new(node, records).in_zone(zone);
        if !self.plan.managed {
            let groups = (FIRST_GROUP..).zip(&self.plan.groups);
            return groups.fold(spec, |spec, (id, name)| {
                let voters = members.range(..=self.plan.nodes).copied();
                spec.taking_over(NewGroup::new(name.clone(), voters), GroupId::new(id))
            });
        }
        let groups = self.plan.groups.iter().zip(members.iter().cycle());
        let groups = (0..).zip(groups).map(|(number, (name, &founder))| {
            let has_one_voter = self.plan.grows && begins_alone(number);
            let voters = members.iter().copied();
            let voters = voters.filter(|&node| node == founder || !has_one_voter);
            NewGroup::new(name.clone(), voters).bootstrapped_by(founder)
        });
        spec.with_groups(groups.collect::<Vec<_>>())
    }

    /// Returns the settings for the next start of a node.
    pub(super) fn node_config(&self, id: u64, socket: SocketOptions) -> NodeConfig {
        let state = &self.states[&id];
        let mut manager = state.preset.manager();
        manager.activates_releases = self.plan.uses_api || self.plan.switches_protocol;
        manager.balances_leaders = self.plan.uses_api;
        if !self.plan.has_defaults {
            manager.compare_interval = self.plan.uses_api.then_some(COMPARE_INTERVAL);
            manager.rebalance_delay = REBALANCE_DELAY;
            manager.backlog_bytes_max = 256 << 10;
            // The states are small, so snapshots would otherwise rarely be sent or replaced.
            if id % 2 == 1 {
                (manager.log_retention_bytes, manager.catch_up_bytes_max) = (0, 256 << 10);
            }
            manager.rebuild_after = self.plan.rebuilds_lost_nodes().then_some(REBALANCE_DELAY);
        }
        let mut transport = state.preset.transport();
        if self.plan.features.has_named_shards {
            transport.entry_bytes_max = super::COMMAND_BYTES_MAX;
        }
        NodeConfig {
            members: self.cluster_spec(id).members,
            dial: quicraft_transport::Dial::Eager,
            transport,
            manager,
            versions: state.protocol.versions(),
            release: state.version.number(),
            socket,
            persisted: true,
        }
    }

    /// Starts a new or stopped node with the data on its disk, and initializes its cluster
    /// membership. Does nothing if the node is running or was replaced. If the log store refuses
    /// the data, the node stays down and [`Cluster::refusal`] returns the error.
    ///
    /// # Panics
    ///
    /// If the node fails to start for another reason.
    pub fn start(&mut self, id: u64) {
        if self.running(id).is_some() || self.successors.contains_key(&id) {
            return;
        }
        self.states.entry(id).or_insert_with(|| NodeState {
            preset: self.plan.preset,
            // An old node could not join once the cluster has switched.
            protocol: match self.plan.protocol {
                _ if id > self.plan.nodes && self.plan.features.has_old_protocol => {
                    Protocol::Current
                }
                protocol => protocol,
            },
            managed: self.plan.managed || id > self.plan.nodes,
            ..NodeState::default()
        });
        let process = self.new_process(id);
        let Some(storage) = self.open_storage(id, process.clone()) else {
            return;
        };
        let config = self.node_config(id, self.plan.socket(id, process.incarnation()));
        let (spec, state) = (self.cluster_spec(id), &self.states[&id]);
        let app = App {
            disk: state.disk,
            opened: Opened::default(),
            meta_disk: storage.disk(META),
            storage,
            raft: Arc::new(state.preset.raft()),
            version: state.version,
            cannot_load: state.cannot_load,
            hides_committed: self.rng.random_ratio(3, 4),
        };
        let builder = self.plan.uses_api.then(|| self.builder(id, &app.storage));
        let node = self.base.launch(process, &config, app.clone());
        node.manager.watch_disk(app.storage.watch());
        // The clients' rushes are too short and too light to make a leader defer its work.
        if id % 2 == 1 {
            quicraft_transport::internal::assume_busy(node.manager.transport());
        }
        self.boots.insert(node.transport.boot(), state.disk);
        let (managed, groups) = (state.managed, self.plan.groups.clone());
        let problems = Arc::clone(&self.problems);
        let (wall, leaderships) = (self.wall.clone(), self.leaderships.clone());
        node.manager.clock().set_source(move || wall.of(id));
        let sessions = self.plan.features.session_limits();
        node.run(|manager| async move {
            let begun = if let Some(builder) = builder {
                api::start(builder, manager, &app, groups, sessions, &leaderships).await
            } else if managed {
                app.begin(&manager, spec).await
            } else {
                app.begin_alone(&manager, spec).await
            };
            if let Err(error) = begun
                && app.storage.power.is_on()
                && app.storage.failure().is_none()
                && !(app.version == Version::One && demands_release_two(&error.to_string()))
            {
                lock(&problems).push(format!("node {id} failed to initialize: {error}"));
            }
        });
    }

    /// Opens the storage for a new incarnation, which is disconnected when its power fails.
    fn open_storage(&mut self, id: u64, process: Process) -> Option<Storage> {
        let failed = self.failed.0.clone();
        let power = Power::new(self.rng.random(), SyncTime::HEALTHY, move || {
            process.disconnect();
            // If the receiver is gone, the simulation run is over.
            let (Ok(()) | Err(_)) = failed.try_send((id, process.incarnation()));
        });
        let image = &mut self.base.host(id).disk;
        if self.rng.random() {
            image.rewind_meta();
        }
        let opened = Storage::open(image, power, self.plan.log);
        self.states.get_mut(&id)?.refusal = opened.as_ref().err().map(ToString::to_string);
        opened.ok()
    }
}
