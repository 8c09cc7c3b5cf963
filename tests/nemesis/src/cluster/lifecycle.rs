//! Stops the nodes of a simulated cluster, and injects faults into them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quicraft_manager::{NodeRecord, RaftManager};
use quicraft_tests::switch::{Switch, address};
use quicraft_transport::{Incarnation, Transport};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::clocks::Clocks;
use super::credentials::Issuer;
use super::names::Names;
use super::node::Node;
use super::plan::Plan;
use super::serving::ServingNodes;
use super::state::{Directory, Next, NodeState, supersede};
use crate::disk::Tail;
use crate::kv::Version;

/// How long the manager of a crashed node keeps running. By then everything it had started has
/// failed, and any side effects would be visible.
const LEFTOVER_LIFETIME: Duration = Duration::from_secs(1);
/// The average number of ticks between two flushes of the meta state, which is about 15 s.
const FLUSH_TICKS: u32 = 200;
/// The capacity of the queue of power failures. Each incarnation fails at most once.
const FAILURES_MAX: usize = 64;

/// A power failure: the node ID and the number of the incarnation.
type Failed = (u64, u64);

/// All nodes of a cluster on a switch.
#[derive(Debug)]
pub struct Cluster {
    /// The simulated network.
    pub switch: Switch,
    pub(super) plan: Plan,
    pub(super) issuer: Issuer,
    pub(super) clocks: Clocks,
    pub(super) names: Names,
    pub(super) states: BTreeMap<u64, NodeState>,
    pub(super) nodes: BTreeMap<u64, Node>,
    pub(super) serving: ServingNodes,
    pub(super) rng: SmallRng,
    pub(super) failed: (mpsc::Sender<Failed>, mpsc::Receiver<Failed>),
    /// The ID of the node that replaced each lost node.
    pub(super) successors: BTreeMap<u64, u64>,
    /// The disk number of each incarnation, by boot ID.
    pub(super) boots: BTreeMap<u128, u64>,
    /// Each node's second process, its directory, and whether that is a copy of the node's own.
    duplicates: BTreeMap<u64, (Transport, TempDir, bool)>,
    /// Descriptions of failures in background tasks.
    pub(super) problems: Arc<Mutex<Vec<String>>>,
    /// The number of crashes that interrupted a snapshot file.
    pub interrupted_snapshots: usize,
    /// Tasks that shut down the managers of crashed nodes.
    leftovers: JoinSet<()>,
}

impl Cluster {
    /// Creates a cluster with a network but no nodes.
    pub fn new(plan: Plan) -> Self {
        let switch = Switch::new(plan.seed);
        switch.set_default(plan.conditions.clone());
        let clocks = Clocks::new();
        Self {
            switch,
            rng: SmallRng::seed_from_u64(plan.seed ^ 0x0068_6f75_7365),
            plan,
            issuer: Issuer::new(clocks.reference()),
            clocks,
            names: Names::default(),
            states: BTreeMap::new(),
            nodes: BTreeMap::new(),
            serving: ServingNodes::default(),
            failed: mpsc::channel(FAILURES_MAX),
            successors: BTreeMap::new(),
            boots: BTreeMap::new(),
            duplicates: BTreeMap::new(),
            problems: Arc::default(),
            interrupted_snapshots: 0,
            leftovers: JoinSet::new(),
        }
    }

    /// Returns the cluster's settings.
    pub const fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns the nodes that clients can reach.
    pub const fn serving(&self) -> &ServingNodes {
        &self.serving
    }

    /// Returns node `id` if it is running.
    pub fn node(&self, id: u64) -> Option<&Node> {
        self.nodes.get(&id)
    }

    /// Returns node `id` mutably if it is running, so that tasks can be spawned on it.
    pub fn node_mut(&mut self, id: u64) -> Option<&mut Node> {
        self.nodes.get_mut(&id)
    }

    /// Returns whether any running node still has a request in progress.
    pub fn is_busy(&mut self) -> bool {
        // Visit every node, so that each one reaps its finished tasks.
        let busy = self
            .nodes
            .values_mut()
            .filter_map(|node| node.is_busy().then_some(()));
        busy.count() > 0
    }

    /// Returns the running nodes, ordered by ID.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> + Clone {
        self.nodes.values()
    }

    /// Returns the address at which the network sees `node`, or would see it if it were running.
    pub fn seen(&self, node: u64) -> SocketAddr {
        let state = self.states.get(&node);
        state.map_or_else(|| address_of(node), NodeState::seen)
    }

    /// Returns the failures in background tasks since the last call.
    pub fn problems(&self) -> Vec<String> {
        std::mem::take(&mut *self.problems.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Advances the wall clocks to the current virtual time. Now and then, a node also flushes its
    /// meta state.
    pub fn tick(&mut self) {
        self.clocks.follow();
        for node in self.nodes.values() {
            if self.rng.random_ratio(1, FLUSH_TICKS) {
                node.storage.flush_meta();
            }
        }
    }

    /// Skews the wall clock of `node` by `seconds`.
    pub fn skew(&mut self, node: u64, seconds: i64) {
        self.clocks.skew(node, seconds);
    }

    /// Sets whether name lookups fail.
    pub fn set_names_fail(&self, fail: bool) {
        self.names.set_fail(fail);
    }

    /// Returns the record of `node`, which contains either its host name or its bound address.
    pub fn record(&self, node: u64) -> NodeRecord {
        let state = self.states.get(&node);
        let bound = state.map_or_else(|| address_of(node), |state| state.bound);
        let address = if self.plan.has_names {
            format!("{}:{}", Names::of(node), bound.port())
        } else {
            bound.to_string()
        };
        NodeRecord::new(node, [address])
    }

    /// Changes a node's configuration for its next start.
    pub fn prepare(&mut self, id: u64, next: Next) {
        if let Some(state) = self.states.get_mut(&id) {
            state.prepare(next);
        }
    }

    /// Returns the application release with which a node runs or will start next.
    pub fn version(&self, id: u64) -> Version {
        self.states
            .get(&id)
            .map_or_else(Version::default, |state| state.version)
    }

    /// Makes an unmanaged node join the cluster at its next start, and crashes it if it is running.
    pub fn manage(&mut self, id: u64) {
        if self.states.get(&id).is_some_and(|state| !state.managed) {
            self.crash(id, Tail::Kept);
            self.prepare(id, Next::Managed);
        }
    }

    /// Waits until every running node reports that the cluster has formed. Returns `false` on
    /// timeout.
    pub async fn formed(&self, limit: Duration) -> bool {
        let waiting = async {
            for node in self.nodes.values() {
                while node.manager.formation().is_err() {
                    sleep(Duration::from_millis(10)).await;
                }
                if node
                    .manager
                    .wait_for_cluster_formation(limit)
                    .await
                    .is_err()
                {
                    return false;
                }
            }
            true
        };
        timeout(limit, waiting).await.unwrap_or(false)
    }

    /// Waits until a node loses power, cleans it up, and returns its ID.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn failure(&mut self, tail: Tail) -> u64 {
        loop {
            let Some((id, run)) = self.failed.1.recv().await else {
                return std::future::pending().await;
            };
            if self.nodes.get(&id).is_some_and(|node| node.run == run) {
                self.crash(id, tail);
                return id;
            }
        }
    }

    /// Crashes a running node like `kill -9` or a power loss: it sends and stores nothing more, and
    /// peers are not notified.
    pub fn crash(&mut self, id: u64, tail: Tail) {
        let (Some(node), Some(state)) = (self.nodes.remove(&id), self.states.get_mut(&id)) else {
            return;
        };
        self.serving.close(id);
        state.image = node.storage.crash(tail, self.rng.random());
        state.cut_off();
        self.interrupted_snapshots += usize::from(state.image.has_partial_snapshot());
        let api = node.api().cloned();
        let Node {
            transport,
            manager,
            mut tasks,
            ..
        } = node;
        tasks.abort_all();
        drop(transport);
        while self.leftovers.try_join_next().is_some() {}
        self.leftovers.spawn(async move {
            sleep(LEFTOVER_LIFETIME).await;
            shut_down(&manager, api.as_ref()).await;
        });
    }

    /// Shuts a running node down gracefully. Anything still running after `limit` is aborted.
    pub async fn stop(&mut self, id: u64, limit: Duration) {
        let Some(node) = self.nodes.get(&id) else {
            return;
        };
        self.serving.close(id);
        if timeout(limit, shut_down(&node.manager, node.api()))
            .await
            .is_ok()
        {
            node.storage.close();
        }
        self.crash(id, Tail::Kept);
    }

    /// Pauses a node like SIGSTOP. Returns `false` if it is not running.
    pub fn pause(&self, id: u64) -> bool {
        self.nodes.contains_key(&id) && self.switch.pause(self.seen(id))
    }

    /// Resumes a paused node.
    pub fn resume(&self, id: u64) {
        self.switch.resume(self.seen(id));
    }

    /// Changes a running node's address while its socket stays open, as a NAT does. No node is
    /// notified.
    pub fn rebind(&mut self, id: u64, number: u8) {
        let Some(state) = self
            .states
            .get(&id)
            .filter(|_| self.nodes.contains_key(&id))
        else {
            return;
        };
        let to = address(number);
        if self.switch.rebind(state.seen(), to).is_ok() {
            state.set_seen(to);
        }
    }

    /// Moves a running node back to its bound address.
    pub fn rebind_back(&mut self, id: u64) {
        let Some(state) = self
            .states
            .get(&id)
            .filter(|_| self.nodes.contains_key(&id))
        else {
            return;
        };
        if state.seen() != state.bound && self.switch.rebind(state.seen(), state.bound).is_ok() {
            state.set_seen(state.bound);
        }
    }

    /// Gives a node a new certificate and key, valid for `valid` or for the default lifetime.
    pub fn renew(&mut self, id: u64, valid: Option<Duration>) {
        let issued = self.issuer.issue(id, valid);
        if let Some(state) = self.states.get_mut(&id) {
            state.issued = issued;
        }
        self.load_credentials(id);
    }

    /// Revokes a node's certificate and distributes the new CRL.
    pub fn revoke(&mut self, id: u64) {
        let Some(state) = self.states.get(&id) else {
            return;
        };
        self.issuer.revoke(&state.issued);
        for other in self.states.keys().copied().collect::<Vec<_>>() {
            self.load_credentials(other);
        }
    }

    /// Loads a node's current certificate and CRL, unless its own clock makes them appear invalid.
    fn load_credentials(&mut self, id: u64) {
        let clock = self.clocks.of(id);
        let Some(state) = self.states.get(&id) else {
            return;
        };
        if let Some(credentials) = self.issuer.credentials(&state.issued, &clock)
            && let Err(error) = state.credentials.replace(credentials)
        {
            panic!("node {id}: {error}");
        }
    }

    /// Starts a second process with a node's identity at another address.
    pub fn duplicate(&mut self, id: u64, number: u8, directory: Directory) {
        let Some(state) = self.states.get(&id) else {
            return;
        };
        if self.duplicates.contains_key(&id) {
            return;
        }
        let cloned = directory == Directory::Copy;
        let Some(directory) = state.second(directory) else {
            return;
        };
        let incarnation = Incarnation::persisted(directory.path());
        let incarnation = incarnation.unwrap_or_else(|error| panic!("a clone of {id}: {error}"));
        let started = Transport::builder(Arc::clone(&state.credentials))
            .incarnation(incarnation)
            .config(state.preset().transport())
            .roster(self.roster(id))
            .resolver(Arc::new(self.names.clone()))
            .abstract_socket(self.switch.socket(address(number)), self.switch.runtime())
            .start();
        let transport = started.unwrap_or_else(|error| panic!("a clone of {id}: {error}"));
        self.duplicates.insert(id, (transport, directory, cloned));
    }

    /// Stops a node's second process. If a peer may have admitted that process, also restarts the
    /// original as its successor. The process ran no groups, so the original has lost nothing.
    pub fn end_duplicate(&mut self, id: u64) {
        let Some((transport, directory, cloned)) = self.duplicates.remove(&id) else {
            return;
        };
        let mut links = transport.status().into_iter();
        let linked = links.any(|link| link.boot.is_some() || link.last_close.is_some());
        drop(transport);
        let runs = self.nodes.contains_key(&id);
        if runs && !cloned && !linked {
            return;
        }
        self.crash(id, Tail::Kept);
        if let Some(state) = self.states.get(&id) {
            supersede(&directory, &state.directory);
        }
        if runs {
            self.start(id);
        }
    }

    /// Stops all nodes.
    pub async fn close(&mut self) {
        for id in self.duplicates.keys().copied().collect::<Vec<_>>() {
            self.duplicates.remove(&id);
        }
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.crash(id, Tail::Kept);
        }
        while self.leftovers.join_next().await.is_some() {}
    }
}

async fn shut_down(manager: &RaftManager, api: Option<&quicraft::Node>) {
    match api {
        Some(node) => drop(node.shutdown().await),
        None => drop(manager.shutdown().await),
    }
}

/// Returns the initial address of `node`.
pub(super) fn address_of(node: u64) -> SocketAddr {
    match u8::try_from(node) {
        Ok(number) if number < 255 => address(number),
        _ => panic!("node {node} has no address on the switch"),
    }
}
