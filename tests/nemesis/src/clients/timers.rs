//! Clients that set timers under request IDs and wait for them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use quicraft::Shard;
use quicraft_manager::GroupName;
use quicraft_tests::cluster::ServingNodes;
use quicraft_tests::lock;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout_at};

use super::client::while_up;
use crate::cluster::{AnyShard, App, ClientAccess, Cluster, Hosted};
use crate::kv::{DurableCommand, DurableRegisters};

/// The longest pause between two timers of a group, and the pause before a retry.
const REST: Duration = Duration::from_millis(600);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The longest delay of most timers, and of those that fire when no client writes any more.
const SHORT: Duration = Duration::from_secs(3);
const LONG: Duration = Duration::from_secs(20);
/// How long after the last timer is due all waiters must have seen it. Nodes may need 10 s to
/// notice that a clock has been corrected.
const LATE_MAX: Duration = Duration::from_secs(11);

/// The clients of all groups.
#[derive(Debug)]
pub(crate) struct TimerClients {
    stop: watch::Sender<bool>,
    clients: Vec<(Client, JoinHandle<Waiters>)>,
}

/// The tasks that each follow one timer until it has fired.
type Waiters = JoinSet<()>;

#[derive(Debug, Clone)]
struct Client {
    group: GroupName,
    serving: ServingNodes<App>,
    problems: Arc<Mutex<Vec<String>>>,
    /// The timers that have been acknowledged, and whether a waiter has seen each of them fire.
    timers: Arc<Mutex<BTreeMap<u64, bool>>>,
}

impl TimerClients {
    pub(crate) fn start(cluster: &Cluster) -> Self {
        let stop = watch::Sender::new(false);
        let groups = (cluster.plan().seed << 8..).zip(&cluster.plan().groups);
        let clients = groups.map(|(seed, group)| {
            let client = Client {
                group: group.clone(),
                serving: cluster.serving.clone(),
                problems: Arc::default(),
                timers: Arc::default(),
            };
            let running = client
                .clone()
                .run(SmallRng::seed_from_u64(seed), stop.subscribe());
            (client, tokio::spawn(running))
        });
        let clients = clients.collect();
        Self { stop, clients }
    }

    /// Stops setting timers, and waits until all have fired. Returns the violations, and the number
    /// of timers.
    pub(crate) async fn finish(self, cluster: &Cluster) -> (Vec<String>, usize) {
        self.stop.send_replace(true);
        let finish = async |(client, task): (Client, JoinHandle<Waiters>)| {
            let mut waiters = task.await.unwrap_or_else(|error| panic!("{error}"));
            let deadline = Instant::now() + LONG + LATE_MAX;
            while let Ok(Some(_)) = timeout_at(deadline, waiters.join_next()).await {}
            client.check(cluster).await;
            let problems = std::mem::take(&mut *lock(&client.problems));
            (problems, lock(&client.timers).len())
        };
        let results = join_all(self.clients.into_iter().map(finish)).await;
        let (problems, timers): (Vec<_>, Vec<_>) = results.into_iter().unzip();
        (problems.concat(), timers.iter().sum())
    }
}

impl Client {
    fn violate(&self, problem: String) {
        lock(&self.problems).push(format!("{}: {problem}", self.group));
    }

    async fn run(self, mut rng: SmallRng, stopped: watch::Receiver<bool>) -> Waiters {
        let mut waiters = JoinSet::new();
        for number in (1..).take_while(|_| !*stopped.borrow()) {
            let longest = if rng.random_ratio(1, 8) { LONG } else { SHORT };
            let delay = rng.random_range(Duration::ZERO..longest);
            let rng_of_timer = SmallRng::seed_from_u64(rng.random());
            waiters.spawn(self.clone().follow(number, delay, rng_of_timer));
            sleep(rng.random_range(Duration::ZERO..REST)).await;
        }
        waiters
    }

    /// Sets a timer twice under the same request ID, reads it back, and waits until it has fired.
    /// Each step uses any node.
    async fn follow(self, number: u64, delay: Duration, mut rng: SmallRng) {
        let set = |shard: Shard<DurableRegisters>| async move {
            let command = DurableCommand::Set(number, delay);
            let response = shard.propose_once(number.to_le_bytes(), command).await?;
            Ok((response, shard.acknowledged_index()))
        };
        let (first, index) = self.persist(&mut rng, set).await;
        lock(&self.timers).insert(number, false);
        let is_set = move |it: &DurableRegisters| it.data.counts.contains_key(&number);
        let read = |shard: Shard<_>| async move { shard.read_local(index, is_set).await };
        let (is_set, reached) = self.persist(&mut rng, read).await;
        if !is_set || reached < index {
            self.violate(format!(
                "a local read at {reached} has missed the write at {index}"
            ));
        }
        sleep(rng.random_range(Duration::ZERO..=delay.min(SHORT))).await;
        let (second, _) = self.persist(&mut rng, set).await;
        if second != first {
            self.violate(format!(
                "request {number} got {first:?}, and then {second:?}"
            ));
        }
        let fired = move |it: &DurableRegisters| (it.data.counts.get(&number)?.1 > 0).then_some(());
        let wait = |shard: Shard<_>| async move { shard.wait_for(fired).await };
        self.persist(&mut rng, wait).await;
        lock(&self.timers).insert(number, true);
    }

    /// Tries `request` on random nodes until it succeeds.
    async fn persist<T, F: Future<Output = Result<T, quicraft::Error>>>(
        &self,
        rng: &mut SmallRng,
        request: impl Fn(Shard<DurableRegisters>) -> F,
    ) -> T {
        loop {
            if let Some((hosted, access)) = self.serving.choose(&self.group, rng)
                && let Some(shard) = durable(hosted)
                && let Some(Ok(value)) = while_up(&access, request(shard)).await
            {
                return value;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Checks that every timer was set once, has fired once, and was seen by its waiter.
    async fn check(&self, cluster: &Cluster) {
        let replicas = self.serving.hosting(&self.group);
        let shard = replicas.first().and_then(|it| durable(it.0.clone()));
        let Some(shard) = shard else {
            return self.violate("no node runs the shard".to_owned());
        };
        let counts = shard
            .read(|it| it.data.counts.clone())
            .await
            .unwrap_or_default();
        let timers = lock(&self.timers).clone();
        for number in timers.keys().chain(counts.keys()) {
            let (is_seen, (set, fired)) = (
                timers.get(number),
                counts.get(number).copied().unwrap_or_default(),
            );
            if (is_seen, set, fired) != (Some(&true), 1, 1) {
                return self.violate(format!(
                    "timer {number} was set {set} times and fired {fired} times; seen: {is_seen:?}"
                ));
            }
        }
        let leads = |(hosted, access): &&(Hosted, ClientAccess)| hosted.leads(access.node);
        let leaders: Vec<_> = replicas.iter().filter(leads).map(|it| it.1.node).collect();
        if let Some(problem) = cluster.leaderships.problem(&self.group, &leaders) {
            self.violate(problem);
        }
    }
}

fn durable(hosted: Hosted) -> Option<Shard<DurableRegisters>> {
    match hosted {
        Hosted::Api(it) => match it.shard {
            AnyShard::Durable(shard) => Some(shard),
            AnyShard::One(_) | AnyShard::Two(_) => None,
        },
        Hosted::One(_) | Hosted::Two(_) => None,
    }
}
