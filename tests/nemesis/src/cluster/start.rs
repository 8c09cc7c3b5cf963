//! Configures and starts the nodes of a simulated cluster.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use quicraft_manager::{ClusterSpec, NewGroup, RaftManager};
use quicraft_transport::{GroupId, Incarnation, Roster, RosterEntry, Transport};
use rand::RngExt as _;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::api;
use super::credentials::store;
use super::lifecycle::{Cluster, address_of};
use super::node::{META, Node, Opened, Opener};
use super::plan::{begins_alone, zone_of};
use super::serving::ClientAccess;
use super::state::{NodeState, new_directory, node_id};
use crate::disk::{Image, Power, Storage, SyncTime};
use crate::kv::Version;

/// The ID of the first group in runs that start without a managed cluster.
const FIRST_GROUP: u64 = 2;

impl Cluster {
    /// Returns the cluster configuration of `node`. Operators keep the member list up to date when
    /// they replace a node or move one.
    fn cluster_spec(&self, node: u64) -> ClusterSpec {
        let is_alone = self.states.get(&node).is_some_and(|state| state.is_alone);
        let first = (1..=self.plan.nodes).filter(|_| !is_alone);
        let mut members: BTreeSet<_> = first.map(|it| self.current(it)).chain([node]).collect();
        if self
            .states
            .get(&node)
            .is_some_and(|it| it.bound != address_of(node))
        {
            // A node that has moved may be a copy, so it may refuse to dial peers that it does not
            // list.
            members.extend(self.states.keys().map(|&it| self.current(it)));
        }
        let records = members.iter().map(|&member| self.record(member));
        // A replacement is in the zone of the node that it replaces.
        let first = (1..node).find(|&it| self.current(it) == node);
        let zone = self.plan.has_zones.then(|| zone_of(first.unwrap_or(node)));
        let spec = ClusterSpec::new(node, records).in_zone(zone);
        if !self.plan.managed && !is_alone {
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

    /// Returns a roster of the configured members, which `node` may contact before it knows the
    /// cluster.
    pub(super) fn roster(&self, node: u64) -> Roster {
        let roster = Roster::closed();
        for record in self.cluster_spec(node).members {
            let entry = RosterEntry::new(node_id(record.node), record.peer_addresses());
            if let Err(error) = roster.insert(entry) {
                panic!("node {} does not fit the roster: {error}", record.node);
            }
        }
        roster
    }

    fn ensure_state(&mut self, id: u64) {
        if self.states.contains_key(&id) {
            return;
        }
        let issued = self.issuer.issue(id, None);
        let clock = self.clocks.of(id);
        let Some(credentials) = self.issuer.credentials(&issued, &clock) else {
            panic!("node {id}: the new credentials are invalid");
        };
        let bound = address_of(id);
        let state = NodeState {
            directory: new_directory(),
            backup: None,
            issued,
            credentials: store(credentials),
            image: Image::default(),
            full_backup: None,
            disk: 0,
            refusal: None,
            is_alone: false,
            bound,
            seen: Arc::new(Mutex::new(bound)),
            preset: self.plan.preset,
            version: Version::default(),
            protocol: self.plan.protocol,
            managed: self.plan.managed || id > self.plan.nodes,
            runs: 0,
        };
        self.states.insert(id, state);
    }

    /// Starts a new or stopped node with the data on its disk, and initializes its cluster
    /// membership. Does nothing if the node is running or was replaced. If the log store refuses
    /// the data, the node stays down and [`Cluster::refusal`] returns the error.
    ///
    /// # Panics
    ///
    /// If the node fails to start for another reason.
    pub fn start(&mut self, id: u64) {
        if self.nodes.contains_key(&id) || self.successors.contains_key(&id) {
            return;
        }
        self.ensure_state(id);
        let (down, _) = watch::channel(false);
        let Some(storage) = self.open_storage(id, &down) else {
            return;
        };
        let (transport, spec) = (self.start_transport(id), self.cluster_spec(id));
        let state = &self.states[&id];
        self.boots.insert(transport.boot(), state.disk);
        let manager = RaftManager::new(transport.handle(), state.preset().manager());
        let manager = manager.unwrap_or_else(|error| panic!("node {id}: {error}"));
        let opener = Opener {
            raft: Arc::new(state.preset().raft()),
            storage: storage.clone(),
            version: state.version,
            hides_committed: self.rng.random_ratio(3, 4),
            opened: Opened::default(),
        };
        let mut node = Node {
            id,
            run: state.runs,
            begun: Instant::now(),
            transport,
            manager: manager.clone(),
            disk: state.disk,
            is_alone: state.is_alone,
            opened: opener.opened.clone(),
            meta_disk: storage.disk(META),
            storage,
            down,
            tasks: JoinSet::new(),
        };
        // SECURITY.md documents that writes to a second cluster are lost.
        if !node.is_alone {
            self.serving.open(ClientAccess {
                node: id,
                manager,
                version: state.version,
                opened: node.opened.clone(),
                down: node.down.subscribe(),
            });
        }
        let (managed, meta_disk) = (state.managed, node.meta_disk.clone());
        let (problems, uses_api) = (Arc::clone(&self.problems), self.plan.uses_api);
        node.run(|manager| async move {
            let begun = if uses_api {
                let started = api::start(manager, spec, &opener.storage).await;
                started.map(|node| drop(opener.opened.api.set(node)))
            } else if managed {
                opener.begin(&manager, spec, meta_disk).await
            } else {
                opener.begin_alone(&manager, spec).await
            };
            if let Err(error) = begun
                && opener.storage.power.is_on()
                && opener.storage.failure().is_none()
            {
                let mut problems = problems.lock().unwrap_or_else(PoisonError::into_inner);
                problems.push(format!("node {id} failed to initialize: {error}"));
            }
        });
        self.nodes.insert(id, node);
    }

    /// Opens the storage for a new incarnation. `down` is set when its power fails.
    fn open_storage(&mut self, id: u64, down: &watch::Sender<bool>) -> Option<Storage> {
        let state = self.states.get_mut(&id)?;
        state.runs += 1;
        state.set_seen(state.bound);
        self.names.set(id, state.bound);
        let (switch, seen, down) = (self.switch.clone(), Arc::clone(&state.seen), down.clone());
        let (failed, run) = (self.failed.0.clone(), state.runs);
        let power = Power::new(self.rng.random(), SyncTime::HEALTHY, move || {
            let seen = *seen.lock().unwrap_or_else(PoisonError::into_inner);
            switch.crash(seen);
            down.send_replace(true);
            // If the receiver is gone, the simulation run is over.
            let (Ok(()) | Err(_)) = failed.try_send((id, run));
        });
        if self.rng.random() {
            state.image.rewind_meta();
        }
        let opened = Storage::open(&state.image, power, self.plan.log);
        state.refusal = opened.as_ref().err().map(ToString::to_string);
        opened.ok()
    }

    fn start_transport(&self, id: u64) -> Transport {
        let state = &self.states[&id];
        let incarnation = Incarnation::persisted(state.directory.path());
        let incarnation = incarnation.unwrap_or_else(|error| panic!("node {id}: {error}"));
        let socket = self
            .switch
            .bind(state.bound, self.plan.socket(id, state.runs));
        let socket = socket.unwrap_or_else(|error| panic!("node {id} cannot bind: {error}"));
        let started = Transport::builder(Arc::clone(&state.credentials))
            .incarnation(incarnation)
            .config(state.preset().transport())
            .release(state.version.number())
            .roster(self.roster(id))
            .resolver(Arc::new(self.names.clone()))
            .abstract_socket(socket, self.switch.runtime())
            .speaking(state.protocol.versions())
            .start();
        started.unwrap_or_else(|error| panic!("node {id} failed to start: {error}"))
    }
}
