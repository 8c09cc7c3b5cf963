//! Clients that create, use and delete named shards through any node.
//!
//! - `calls`: makes one call, and passes its result to the checker.
//! - `racing`: chooses random calls on a few names.
//! - `events`: follows the events of each node.
//! - `losses`: checks the shards that survive a disaster or a mistake.
//! - `probes`: makes the calls that must succeed in a healthy cluster.

mod calls;
mod events;
mod losses;
mod probes;
mod racing;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use quicraft_checker::named::{NamedChecker, Promise, Span};
use quicraft_tests::cluster::ServingNodes;
use quicraft_tests::lock;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::calls::Handle;
use self::events::View;
use crate::cluster::{App, Cluster, OnlineBackup};
use crate::trace::Trace;

/// The text with which every name begins, so that names can be found in files.
pub(crate) const NAME_PREFIX: &str = "tenant name ";

/// The number of clients that race.
const CLIENTS: u64 = 4;

/// The clients of the named shards. They do nothing in a run without that feature.
#[derive(Debug)]
pub(crate) struct NamedClients {
    pub(crate) shared: Shared,
    is_enabled: bool,
    is_racing: watch::Sender<bool>,
    /// The task that owns the clients, unless they have been interrupted.
    task: JoinSet<()>,
    /// The facts that must survive the current interruption.
    promise: Promise,
}

/// The clients' access to the nodes and to the checker. Clones share the same state.
#[derive(Debug, Clone)]
pub(crate) struct Shared {
    seed: u64,
    began: Instant,
    serving: ServingNodes<App>,
    backups: Arc<Mutex<Vec<OnlineBackup>>>,
    problems: Arc<Mutex<Vec<String>>>,
    trace: Trace,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    checker: NamedChecker,
    /// The latest time that the checker was given.
    clock: Duration,
    /// The number of the latest record.
    records: u64,
    /// The latest handles, oldest first.
    handles: VecDeque<Handle>,
    /// The shards that each node's events have reported.
    views: BTreeMap<u64, View>,
    /// When the clients last learned which shards exist. It is `None` while they wait for that.
    surveyed: Option<Duration>,
    /// The facts that had to survive the previous interruption, if the clients have not checked them.
    unchecked: Option<Promise>,
    counts: BTreeMap<&'static str, usize>,
}

impl State {
    fn start_over(&mut self, surveyed: Option<Duration>) {
        self.handles.clear();
        self.views.clear();
        self.surveyed = surveyed;
    }
}

impl NamedClients {
    /// Starts the clients if the cluster has named shards.
    pub(crate) fn start(cluster: &Cluster, trace: &Trace) -> Self {
        let shared = Shared {
            seed: cluster.plan().seed,
            began: Instant::now(),
            serving: cluster.serving.clone(),
            backups: Arc::clone(&cluster.online_backups),
            problems: Arc::clone(&cluster.problems),
            trace: trace.clone(),
            state: Arc::default(),
        };
        let mut clients = Self {
            shared,
            is_enabled: cluster.plan().features.has_named_shards,
            is_racing: watch::Sender::new(true),
            task: JoinSet::new(),
            promise: Promise::default(),
        };
        clients.spawn(None);
        clients
    }

    /// Sets whether the clients make random calls. A pause drops the calls that are in flight.
    pub(crate) fn set_racing(&self, is_racing: bool) {
        self.is_racing.send_replace(is_racing);
    }

    /// Stops all clients, and drops their handles.
    pub(crate) fn stop(&mut self) {
        self.task = JoinSet::new();
        self.shared.check();
        self.shared.state().start_over(None);
    }

    /// Returns how often each notable result has occurred.
    pub(crate) fn counts(&self) -> BTreeMap<&'static str, usize> {
        self.shared.state().counts.clone()
    }

    /// Starts the clients, once they have checked that the shards keep `promise`.
    fn spawn(&mut self, promise: Option<Promise>) {
        if !self.is_enabled {
            return;
        }
        let shared = self.shared.clone();
        let is_racing = self.is_racing.subscribe();
        self.task.spawn(async move {
            if let Some(promise) = promise {
                shared.survey(&promise).await;
            }
            let now = shared.now();
            shared.state().start_over(Some(now));
            let mut clients = JoinSet::new();
            for client in 0..CLIENTS {
                let seed = (shared.seed << 32) + (now.as_secs() << 8) + client;
                let rng = SmallRng::seed_from_u64(seed);
                clients.spawn(shared.clone().race(rng, is_racing.clone()));
            }
            shared.follow_nodes().await;
        });
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Returns a time that is later than all earlier ones. The virtual clock stands still between the
    /// end of one call and the beginning of the next, which would make the calls look concurrent.
    fn now(&self) -> Duration {
        let mut state = self.state();
        let next = state.clock + Duration::from_nanos(1);
        state.clock = next.max(self.began.elapsed());
        state.clock
    }

    fn since(&self, began: Duration) -> Span {
        let ended = self.now();
        Span { began, ended }
    }

    fn next_record(&self) -> u64 {
        let mut state = self.state();
        state.records += 1;
        state.records
    }

    fn count(&self, result: &'static str) {
        *self.state().counts.entry(result).or_default() += 1;
    }

    fn violate(&self, problem: impl fmt::Display) {
        lock(&self.problems).push(format!("named shards: {problem}"));
    }

    /// Reports the checker's violations.
    fn check(&self) {
        let violations = self.state().checker.violations();
        for violation in violations {
            self.violate(violation);
        }
    }

    /// Returns whether `record` may be in the files of the shard with this `number`.
    pub(crate) fn may_have(&self, number: u32, record: u64) -> bool {
        self.state().checker.may_have(number, record)
    }
}
