//! Clients that read, write and compare-and-swap the registers of every group through any live
//! node, and record the outcomes in a history.

mod client;
mod failover;
mod lapse;
mod named;
mod proposals;
mod timers;

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::ReadPolicy;
use quicraft_checker::history::{Action, History, Key, Outcome};
use quicraft_manager::GroupName;
use quicraft_tests::cluster::ServingNodes;
use quicraft_tests::lock;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use self::client::Client;
use self::failover::follow_failovers;
pub(crate) use self::named::{NAME_PREFIX, NamedClients, Shared as NamedShared};
pub(crate) use self::proposals::{Proposal, Proposals};
pub(crate) use self::timers::TimerClients;
use crate::cluster::{App, Cluster, Contents, Proposer};
use crate::kv::Encoding;
use crate::ledger::REQUEST_TIMEOUT;
use crate::trace::Trace;

/// The number of clients per group. With three, a read and two writes can overlap.
const CLIENTS: u64 = 3;
/// The ID of the first client that follows failovers. Each group has one in addition.
const FAILOVER_IDS: u64 = 1_000;
/// The ID of the first client that checks a node during an outage.
const OUTAGE_IDS: u64 = 2_000;
/// The maximum number of registers that clients use in one group.
const REGISTERS_MAX: u64 = 4;

/// The interval at which all clients start a rush together. Nodes batch the work of their groups,
/// and delay commit updates, only under such a load.
const RUSH_INTERVAL: Duration = Duration::from_secs(7);
/// The duration of a rush.
const RUSH: Duration = Duration::from_millis(150);
/// The longest pause between two requests during a rush.
const RUSH_REST: Duration = Duration::from_millis(10);

/// How much load the clients generate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    /// The longest pause between two requests. Requests cost the simulation as much CPU time as
    /// they cost a real cluster.
    rest: Duration,
    /// The number of registers per group. It is small so that clients contend for each one.
    registers: u64,
}

impl Pace {
    /// The pace for a run with eight groups: about 2,000 requests a minute.
    pub(crate) const CALM: Self = Self {
        rest: Duration::from_millis(1_100),
        registers: REGISTERS_MAX,
    };
    /// The pace for a short run with few groups. A read follows each write within a second, while a
    /// deposed leader may not yet know that it was replaced.
    pub(crate) const BUSY: Self = Self {
        rest: Duration::from_millis(200),
        registers: 2,
    };

    /// Returns the pause before a client's next request, at the time `now` since the start.
    fn rest(&self, now: Duration, rng: &mut SmallRng) -> Duration {
        let since_rush = now.as_millis() % RUSH_INTERVAL.as_millis();
        let since_rush = Duration::from_millis(since_rush as u64);
        if since_rush < RUSH {
            return rng.random_range(Duration::ZERO..RUSH_REST);
        }
        let rest = rng.random_range(Duration::ZERO..self.rest);
        rest.min(RUSH_INTERVAL - since_rush)
    }
}

/// The rate and the kind of client requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Workload {
    pub(crate) pace: Pace,
    /// The command encodings, which clients use in turn.
    pub(crate) encodings: &'static [Encoding],
    /// Whether one client of each group uses a session.
    pub(crate) has_sessions: bool,
    /// Whether clients also read with queries, on nodes that may have no replica.
    pub(crate) has_queries: bool,
    /// Whether clients send [`Encoding::Newer`] only once every node can decode it.
    pub(crate) waits_for_upgrade: bool,
}

/// State shared by all clients.
#[derive(Debug, Clone)]
struct Shared {
    serving: ServingNodes<App>,
    read_only: Arc<AtomicBool>,
    history: Arc<Mutex<History>>,
    proposals: Arc<Mutex<Proposals>>,
    operations: Arc<AtomicU64>,
    started: Instant,
    trace: Trace,
}

/// The running clients.
#[derive(Debug)]
pub(crate) struct Clients {
    shared: Shared,
    workload: Workload,
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl Clients {
    /// Starts the clients of all groups.
    pub(crate) fn start(cluster: &Cluster, workload: Workload, trace: &Trace) -> Self {
        let shared = Shared {
            serving: cluster.serving.clone(),
            read_only: Arc::clone(&cluster.read_only),
            history: Arc::default(),
            proposals: Arc::default(),
            operations: Arc::default(),
            started: Instant::now(),
            trace: trace.clone(),
        };
        let mut clients = Self {
            shared,
            workload,
            stop: watch::Sender::new(false),
            tasks: Vec::new(),
        };
        clients.resume(cluster, &Contents::new());
        clients
    }

    /// Starts the clients with a new history, in which the registers begin with `contents`.
    pub(crate) fn resume(&mut self, cluster: &Cluster, contents: &Contents) {
        let mut history = History::new();
        for (&group, content) in contents {
            for number in 0..REGISTERS_MAX {
                if let Some(value) = content.value(number) {
                    let ticket = history.begin(0, 0, Key { group, number }, Action::Write(value));
                    history.end(ticket, Outcome::Written);
                }
            }
        }
        *lock(&self.shared.history) = history;
        self.stop.send_replace(false);
        let (groups, seed) = (&cluster.plan().groups, cluster.plan().seed);
        let transient = cluster.plan().transient_groups();
        for (number, group) in (0..).zip(groups.iter().chain(&transient)) {
            let shared = &self.shared;
            let client = |id| Client::new(id, group.clone(), seed, self.workload, shared.clone());
            for id in number * CLIENTS..(number + 1) * CLIENTS {
                let running = client(id).run(self.stop.subscribe());
                self.tasks.push(tokio::spawn(running));
            }
            let following = follow_failovers(client(FAILOVER_IDS + number), self.stop.subscribe());
            self.tasks.push(tokio::spawn(following));
        }
    }

    /// Writes and then reads a register of `group` at `node`. Returns whether both succeeded. `sync` is the
    /// duration of a sync if the disks are slow, and otherwise zero.
    pub(crate) fn write_and_read(
        &self,
        group: &GroupName,
        node: u64,
        sync: Duration,
    ) -> impl Future<Output = bool> + use<> {
        let workload = Workload {
            encodings: &[Encoding::Plain],
            ..self.workload
        };
        let mut replicas = self.shared.serving.hosting(group).into_iter();
        let replica = replicas.find(|(_, access)| access.node == node);
        let id = OUTAGE_IDS + node;
        let mut client = Client::new(id, group.clone(), 0, workload, self.shared.clone());
        let remote = self
            .shared
            .serving
            .of(node)
            .filter(|_| workload.has_queries);
        let remote = remote.map(|access| Proposer::remote(group, access));
        async move {
            if let Some(proposer) = remote {
                let Some(proposer) = proposer else {
                    return false;
                };
                let written = client.change_through(proposer.clone(), 0, false).await;
                // If a timer is due, a query waits for up to two commits, of two syncs each.
                let patient = proposer.with_timeout(REQUEST_TIMEOUT + 4 * sync);
                let read = client.query_at(&patient, 0).await;
                return matches!((written, read), (Outcome::Written, Outcome::Read(_)));
            }
            let Some((hosted, access)) = replica else {
                return false;
            };
            let proposer = Proposer::local(&hosted, access.clone());
            let written = client.change_through(proposer, 0, false).await;
            let read = client.read_at(&hosted, &access, 0, ReadPolicy::ReadIndex);
            matches!((written, read.await), (Outcome::Written, Outcome::Read(_)))
        }
    }

    /// Returns the number of requests started so far.
    pub(crate) fn started(&self) -> usize {
        lock(&self.shared.history).operations().len()
    }

    /// Stops the clients and waits for requests in flight. Returns the history and the outcomes of
    /// all proposals.
    ///
    /// # Panics
    ///
    /// If a client panicked.
    pub(crate) async fn finish(&mut self) -> (History, Proposals) {
        self.stop.send_replace(true);
        for ended in join_all(self.tasks.drain(..)).await {
            if let Err(error) = ended {
                panic!("a client panicked: {error}");
            }
        }
        let history = lock(&self.shared.history).clone();
        let proposals = std::mem::take(&mut *lock(&self.shared.proposals));
        (history, proposals)
    }
}
