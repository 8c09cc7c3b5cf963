//! Clients that set timers under request IDs and wait for them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::future::{join, join_all};
use quicraft::ErrorKind;
use quicraft_manager::GroupName;
use quicraft_tests::cluster::ServingNodes;
use quicraft_tests::lock;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout_at};

use super::client::while_up;
use crate::cluster::{App, Cluster};
use crate::ledger::{Action, AnyShard, Command, Ledger, Outcome, Query, Response};

/// The longest pause between two timers of a group, and the pause before a retry.
const REST: Duration = Duration::from_millis(600);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The longest delay of most timers, and of those that fire when no client writes any more.
const SHORT: Duration = Duration::from_secs(3);
const LONG: Duration = Duration::from_secs(20);
/// How long after the last timer is due all waiters must have seen it. Nodes may need 10 s to
/// notice that a clock has been corrected.
const LATE_MAX: Duration = Duration::from_secs(11);
/// The number of timers in a backlog, and of the commands that are sent at the same moment.
const BACKLOG: (u32, usize) = (30_000, 30);
/// The number of timers that a client follows concurrently. During a long outage, their retries would
/// otherwise pile up, and the run would take very long.
const WAITERS_MAX: usize = 150;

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
    /// The number of the first timer. Lower ones belong to an earlier cluster.
    first: u64,
    /// The highest index that a surviving node had acknowledged before a repair, which may have lost it.
    lost_index: u64,
    /// Whether the shard has compared the commands of request IDs from the start.
    compares_commands: bool,
    /// The timers that have been acknowledged, and whether a waiter has seen each of them fire.
    timers: Arc<Mutex<BTreeMap<u64, bool>>>,
    /// When the latest timer was acknowledged.
    last_set: Arc<Mutex<Instant>>,
    /// When the faults and all other writes had ended.
    calm_since: Arc<OnceLock<Instant>>,
}

impl TimerClients {
    /// Starts the clients of the cluster that has followed `disasters` earlier ones.
    pub(crate) fn start(cluster: &Cluster, disasters: u64) -> Self {
        let stop = watch::Sender::new(false);
        let groups = (cluster.plan().seed << 8..).zip(&cluster.plan().groups);
        let clients = groups.map(|(seed, group)| {
            let shards = cluster.nodes().filter_map(|it| it.shard(group));
            let acknowledged = shards.map(|it| it.acknowledged_index()).max();
            let client = Client {
                group: group.clone(),
                serving: cluster.serving.clone(),
                problems: Arc::default(),
                first: 1 + (disasters << 20),
                lost_index: acknowledged.filter(|_| disasters > 0).unwrap_or(0),
                compares_commands: !cluster.plan().features.has_old_protocol,
                timers: Arc::default(),
                last_set: Arc::new(Mutex::new(Instant::now())),
                calm_since: Arc::default(),
            };
            let running = client
                .clone()
                .run(SmallRng::seed_from_u64(seed), stop.subscribe());
            (client, tokio::spawn(running))
        });
        let clients = clients.collect();
        Self { stop, clients }
    }

    /// Stops the clients, because their cluster is lost. Returns the violations.
    pub(crate) fn abort(self) -> Vec<String> {
        let abort = |(client, task): (Client, JoinHandle<Waiters>)| {
            task.abort();
            std::mem::take(&mut *lock(&client.problems))
        };
        self.clients.into_iter().flat_map(abort).collect()
    }

    /// Stops setting timers, and waits until all have fired. Returns the violations, and the number
    /// of timers.
    pub(crate) async fn finish(self) -> (Vec<String>, usize) {
        self.stop.send_replace(true);
        let finish = |(client, task): (Client, JoinHandle<Waiters>)| async move {
            let mut waiters = task.await.unwrap_or_else(|error| panic!("{error}"));
            let stopped = *client.calm_since.get_or_init(Instant::now);
            // A full table of request IDs may refuse a timer until long after the clients stopped.
            let deadline = || stopped.max(*lock(&client.last_set)) + LONG + LATE_MAX;
            while !waiters.is_empty() && Instant::now() < deadline() {
                drop(timeout_at(deadline(), waiters.join_next()).await);
            }
            client.check().await;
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
        for number in (self.first..).take_while(|_| !*stopped.borrow()) {
            while waiters.try_join_next().is_some() {}
            if waiters.len() >= WAITERS_MAX {
                sleep(REST).await;
                continue;
            }
            let longest = if rng.random_ratio(1, 8) { LONG } else { SHORT };
            let delay = rng.random_range(Duration::ZERO..longest);
            let rng_of_timer = SmallRng::seed_from_u64(rng.random());
            waiters.spawn(self.clone().follow(number, delay, rng_of_timer));
            if rng.random_ratio(1, 100) {
                let rng_of_backlog = SmallRng::seed_from_u64(rng.random());
                waiters.spawn(self.clone().add_backlog(rng_of_backlog));
            }
            sleep(rng.random_range(Duration::ZERO..REST)).await;
        }
        waiters
    }

    /// Adds many timers that are due, and the commands that make them fire as fast as possible.
    /// Meanwhile checks that a query on any node waits for those timers.
    async fn add_backlog(self, mut rng: SmallRng) {
        let reader = self.serving.any(&mut rng);
        let (client, reader) = (&self, &reader);
        let add = |shard: AnyShard| async move {
            let add_and_query = async {
                if let Ok(Outcome::Backlog(total)) = shard.propose(Action::Backlog(BACKLOG.0)).await
                    && let Some(access) = reader
                    && let Some(shard) = access.app.shard(&client.group)
                    && let Some(Ok(fired)) = while_up(access, shard.fired_in_backlogs()).await
                    && fired < total
                {
                    client.violate(format!("a query has seen {} overdue timers", total - fired));
                }
            };
            let others = (0..BACKLOG.1).map(|_| shard.propose(Action::Backlog(0)));
            join(add_and_query, join_all(others)).await;
            Ok(())
        };
        self.persist(&mut rng, add).await;
    }

    /// Proposes another command under the ID `number`, whose command has had the outcome `first`.
    async fn reuse_id(&self, number: u64, first: &Outcome, rng: &mut SmallRng) {
        let reuse = |shard: AnyShard| async move {
            let command = Command::new(Action::Reuse(number));
            Ok(shard.propose_once(number, command).await)
        };
        match self.persist(rng, reuse).await {
            // The state machine has checked that the ID had expired.
            Ok(Outcome::Unchanged) => {}
            Ok(outcome) if outcome == *first && !self.compares_commands => {}
            Ok(outcome) => self.violate(format!(
                "another command with the ID {number} was acknowledged with {outcome:?}"
            )),
            Err(error) if error.kind() == ErrorKind::RequestIdReused => {
                let response = error.first_response::<Response>();
                let outcome = response.map(|response| response.outcome);
                if outcome.as_ref() != Some(first) {
                    self.violate(format!(
                        "request {number} got {first:?}, but its reuse got {outcome:?}"
                    ));
                }
            }
            Err(_) => {}
        }
    }

    /// Sets a timer twice under the same request ID, reads it back, sometimes reuses the ID, and waits
    /// until the timer has fired. Each step uses any node.
    async fn follow(self, number: u64, delay: Duration, mut rng: SmallRng) {
        let (client, command) = (&self, &Command::new(Action::Set(number, delay)));
        let set = |shard: AnyShard| async move {
            let outcome = shard.propose_once(number, command.clone()).await;
            if let Err(error) = &outcome
                && error.kind() == ErrorKind::RequestIdReused
            {
                client.violate(format!("a retry of request {number} was refused"));
            }
            Ok((outcome?, shard.acknowledged_index()))
        };
        let (first, index) = self.persist(&mut rng, set).await;
        lock(&self.timers).insert(number, false);
        *lock(&self.last_set) = Instant::now();
        let is_set = move |it: &Ledger| it.timers.contains_key(&number);
        let read = |shard: AnyShard| async move { shard.read_local(index, is_set).await };
        let (is_set, reached) = self.persist(&mut rng, read).await;
        if !is_set {
            self.violate(format!(
                "a local read at {reached} has missed the write at {index}"
            ));
        } else if reached < index && index > self.lost_index {
            self.violate(format!(
                "a local read at {reached} did not wait for {index}"
            ));
        }
        sleep(rng.random_range(Duration::ZERO..=delay.min(SHORT))).await;
        let (second, _) = self.persist(&mut rng, set).await;
        if second != first {
            self.violate(format!(
                "request {number} got {first:?}, and then {second:?}"
            ));
        }
        if number.is_multiple_of(3) {
            self.reuse_id(number, &first, &mut rng).await;
        }
        let has_fired = move |it: &Ledger| it.timers.get(&number).is_some_and(|it| it.fired > 0);
        let wait = |shard: AnyShard| async move {
            match number % 2 {
                0 => shard.wait_for(has_fired).await.map(|()| true),
                _ => Ok(shard.wait_for_answer(Query::Fired(number)).await?.is_some()),
            }
        };
        let began = Instant::now();
        let is_seen = self.persist(&mut rng, wait).await;
        // Any later entry would fire a timer that its leader has forgotten, so check the time too.
        if let Some(&calm_since) = self.calm_since.get()
            && let Some(late) = began.max(calm_since).elapsed().checked_sub(delay)
            && late > LATE_MAX
        {
            self.violate(format!("timer {number} has fired at least {late:?} late"));
        }
        lock(&self.timers).insert(number, is_seen);
    }

    /// Tries `request` on random nodes until it succeeds.
    async fn persist<T, F: Future<Output = Result<T, quicraft::Error>>>(
        &self,
        rng: &mut SmallRng,
        request: impl Fn(AnyShard) -> F,
    ) -> T {
        loop {
            if let Some(access) = self.serving.any(rng)
                && let Some(shard) = access.app.shard(&self.group)
                && let Some(Ok(value)) = while_up(&access, request(shard)).await
            {
                return value;
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Checks that every timer has fired once, and was seen by its waiter.
    async fn check(&self) {
        let replicas = self.serving.hosting(&self.group);
        let Some(shard) = replicas.first().and_then(|it| it.1.app.shard(&self.group)) else {
            return self.violate("no node runs the shard".to_owned());
        };
        let stored = match shard.read(|it| it.timers.clone()).await {
            Ok(stored) => stored,
            Err(error) => return self.violate(format!("the timers cannot be read: {error}")),
        };
        let timers = lock(&self.timers).clone();
        let own = stored.range(self.first..).map(|(number, _)| number);
        for number in timers.keys().chain(own) {
            let (is_seen, fired) = (timers.get(number), stored.get(number).map(|it| it.fired));
            if (is_seen, fired) != (Some(&true), Some(1)) {
                return self.violate(format!(
                    "timer {number} has fired {fired:?} times; seen: {is_seen:?}"
                ));
            }
        }
    }
}
