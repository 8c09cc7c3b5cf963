//! Stops the nodes of a simulated cluster, and injects faults into them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quicraft_tests::cluster::{self, Application as _, NodeConfig};
use quicraft_tests::directory::{copied, new_directory};
use quicraft_tests::lock;
use quicraft_tests::switch::{SocketOptions, address};
use quicraft_transport::Transport;
use quicraft_transport::internal::frame::Versions;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::app::App;
use super::commits::Commits;
use super::leaderships::Leaderships;
use super::plan::{Plan, Preset};
use super::recovery::OnlineBackup;
use super::state::{Directory, Next, NodeState, Protocol, fork, remembers, supersede};
use super::wall::WallClocks;
use crate::disk::{Image, Tail};
use crate::kv::Version;

/// How long the transport of a node that shuts down may take to close its links.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
use crate::ledger::Oracle;

/// The average number of ticks between two flushes of the meta state, which is about 15 s.
const FLUSH_TICKS: u32 = 200;
/// The capacity of the queue of power failures. Each incarnation fails at most once.
const FAILURES_MAX: usize = 64;

/// A power failure: the node ID and the number of the incarnation.
type Failed = (u64, u64);

/// A [`cluster::Cluster`] whose nodes run an [`App`], and are configured from a [`Plan`].
#[derive(Debug)]
pub struct Cluster {
    pub(super) base: cluster::Cluster<App>,
    pub(super) plan: Plan,
    pub(super) states: BTreeMap<u64, NodeState>,
    /// Whether clients currently send only reads.
    pub read_only: Arc<AtomicBool>,
    pub(super) rng: SmallRng,
    pub(super) failed: (mpsc::Sender<Failed>, mpsc::Receiver<Failed>),
    /// The ID of the node that replaced each lost node.
    pub(super) successors: BTreeMap<u64, u64>,
    /// The disk number of each incarnation, by boot ID.
    pub(super) boots: BTreeMap<u128, u64>,
    /// Each node's second process, its directory, and whether that is a copy of the node's own.
    duplicates: BTreeMap<u64, (Transport, TempDir, bool)>,
    /// Descriptions of failures in background tasks.
    pub(crate) problems: Arc<Mutex<Vec<String>>>,
    pub(crate) online_backups: Arc<Mutex<Vec<OnlineBackup>>>,
    /// The number of crashes that interrupted a snapshot file.
    pub interrupted_snapshots: usize,
    /// The clocks from which the nodes take the time of their commands.
    pub wall: WallClocks,
    /// The work that only leaders do.
    pub leaderships: Leaderships,
    /// The entries that nodes have committed through the `quicraft` crate.
    pub commits: Commits,
}

impl Deref for Cluster {
    type Target = cluster::Cluster<App>;

    fn deref(&self) -> &Self::Target {
        &self.base
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.base
    }
}

impl Cluster {
    /// Creates a cluster with a network but no nodes.
    pub fn new(plan: Plan) -> Self {
        let mut base = cluster::Cluster::new(plan.seed, plan.conditions.clone());
        base.uses_names = plan.has_names;
        let (wall, problems) = (WallClocks::new(), Arc::default());
        Oracle::install(wall.clone(), plan.features, Arc::clone(&problems));
        Self {
            base,
            rng: SmallRng::seed_from_u64(plan.seed ^ 0x0068_6f75_7365),
            plan,
            states: BTreeMap::new(),
            read_only: Arc::default(),
            failed: mpsc::channel(FAILURES_MAX),
            successors: BTreeMap::new(),
            boots: BTreeMap::new(),
            duplicates: BTreeMap::new(),
            problems,
            online_backups: Arc::default(),
            interrupted_snapshots: 0,
            wall,
            leaderships: Leaderships::default(),
            commits: Commits::default(),
        }
    }

    /// Returns the cluster's settings.
    pub const fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Returns the failures in background tasks since the last call.
    pub fn problems(&self) -> Vec<String> {
        std::mem::take(&mut *lock(&self.problems))
    }

    /// Advances the wall clocks to the current virtual time. Now and then, a node also flushes its
    /// meta state.
    pub fn tick(&mut self) {
        self.clocks.follow();
        for node in self.base.nodes() {
            if self.rng.random_ratio(1, FLUSH_TICKS) {
                node.storage.flush_meta();
            }
        }
        self.check_commits();
    }

    /// Records a problem for each entry that two nodes have committed differently. The observer does
    /// that for nodes that use the manager directly.
    pub fn check_commits(&mut self) {
        for node in self.base.nodes().filter(|_| self.plan.uses_api) {
            lock(&self.problems).extend(self.commits.check(node));
        }
    }

    /// Changes a node's configuration for its next start.
    pub fn prepare(&mut self, id: u64, next: Next) {
        if let Some(state) = self.states.get_mut(&id) {
            match next {
                Next::Version(version) => state.version = version,
                Next::Protocol(protocol) => state.protocol = protocol,
                Next::Preset(preset) => state.preset = preset,
                Next::Address(number) => self.base.host(id).bound = address(number),
                Next::Managed => state.managed = true,
                Next::ListsAllNodes => state.lists_all_nodes = true,
            }
        }
    }

    /// Returns the application release with which a node runs or will start next.
    pub fn version(&self, id: u64) -> Version {
        self.states
            .get(&id)
            .map_or_else(Version::default, |state| state.version)
    }

    /// Returns the protocol versions with which a node runs or will start next.
    pub fn protocol(&self, id: u64) -> Protocol {
        let state = self.states.get(&id);
        state.map_or_else(Protocol::default, |state| state.protocol)
    }

    /// Returns whether all nodes use adaptive timing.
    pub fn is_adaptive(&self) -> bool {
        let mut states = self.states.values();
        states.all(|state| state.preset == Preset::Adaptive)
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
            for node in self.base.nodes() {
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
            if self.running(id).is_some_and(|node| node.incarnation == run) {
                self.crash(id, tail);
                return id;
            }
        }
    }

    /// Crashes a running node like `kill -9` or a power loss: it sends and stores nothing more, and
    /// peers are not notified.
    pub fn crash(&mut self, id: u64, tail: Tail) {
        if let Some(image) = self.cut_power(id, tail) {
            self.base.kill(id, image);
            self.keep_first_directory(id);
        }
    }

    /// Stops the disk of a running node, and returns what its next incarnation finds there.
    fn cut_power(&mut self, id: u64, tail: Tail) -> Option<Image> {
        let node = self
            .base
            .running(id)
            .filter(|_| self.states.contains_key(&id))?;
        let image = node.storage.crash(tail, self.rng.random());
        self.interrupted_snapshots += usize::from(image.has_partial_snapshot());
        Some(image)
    }

    /// Keeps a copy of the directory of a node that has stopped, unless there is an earlier one.
    fn keep_first_directory(&mut self, id: u64) {
        let directory = &self.base.host(id).directory;
        if let Some(state) = self.states.get_mut(&id) {
            state.backup.get_or_insert_with(|| copied(directory));
        }
    }

    /// Shuts a running node down gracefully. Anything still running after `limit` is aborted.
    pub async fn stop(&mut self, id: u64, limit: Duration) {
        let Some(node) = self.running(id) else {
            return;
        };
        self.serving.close(id);
        if timeout(limit, node.shut_down(&node.manager)).await.is_err() {
            return self.crash(id, Tail::Kept);
        }
        node.storage.close();
        // The peers and the status treat a node that has announced its shutdown differently.
        if let Some(image) = self.cut_power(id, Tail::Kept) {
            self.base.exit(id, image, CLOSE_TIMEOUT).await;
            self.keep_first_directory(id);
        }
    }

    /// Pauses a node like SIGSTOP, if it is running.
    pub fn pause_if_running(&self, id: u64) {
        if self.running(id).is_some() {
            self.switch.pause(self.seen(id));
        }
    }

    /// Crashes two nodes, and gives them each other's addresses for their next starts.
    pub fn swap_addresses(&mut self, a: u64, b: u64) {
        for (node, address) in [(a, self.address(b)), (b, self.address(a))] {
            self.crash(node, Tail::Kept);
            self.base.host(node).bound = address;
        }
    }

    /// Starts a second process with a node's identity at another address. Does nothing if it needs
    /// a backup that does not exist yet.
    pub fn duplicate(&mut self, id: u64, number: u8, source: Directory) {
        self.start_duplicate(id, address(number), source);
    }

    /// Crashes a running node, and starts a copy from a restore drill at its address.
    pub fn start_drill_copy(&mut self, id: u64) {
        if self.running(id).is_some() {
            self.crash(id, Tail::Kept);
            self.start_duplicate(id, self.address(id), Directory::Drill);
        }
    }

    fn start_duplicate(&mut self, id: u64, address: SocketAddr, source: Directory) {
        let Some(state) = self.states.get(&id) else {
            return;
        };
        if self.duplicates.contains_key(&id) {
            return;
        }
        let directory = match (source, &state.backup) {
            (Directory::Empty, _) => new_directory(),
            (Directory::Copy, _) => copied(&self.base.host(id).directory),
            (Directory::Backup, Some(backup)) => copied(backup),
            (Directory::Backup, None) => return,
            (Directory::Drill, _) => {
                // A peer without a record of the node cannot tell the copy from the original.
                let mut peers: Vec<_> = self.states.keys().copied().collect();
                peers.retain(|&peer| remembers(&self.base.host(peer).directory, id));
                let copy = copied(&self.base.host(id).directory);
                fork(&copy, &peers);
                copy
            }
        };
        let config = NodeConfig {
            versions: Versions::SPOKEN,
            release: 0,
            ..self.node_config(id, SocketOptions::default())
        };
        let transport = self.start_transport(id, &directory, address, &config);
        self.boots.insert(transport.boot(), self.states[&id].disk);
        let cloned = source == Directory::Copy;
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
        if transport.local_addr() == Some(self.address(id)) {
            self.switch.crash(self.address(id));
        }
        drop(transport);
        let runs = self.running(id).is_some();
        if runs && !cloned && !linked {
            return;
        }
        self.crash(id, Tail::Kept);
        supersede(&directory, &self.host(id).directory);
        if runs {
            self.start(id);
        }
    }

    /// Stops all nodes.
    pub async fn close(&mut self) {
        self.duplicates.clear();
        for id in self.nodes().map(|node| node.id).collect::<Vec<_>>() {
            self.crash(id, Tail::Kept);
        }
        self.join_leftovers().await;
    }
}
