//! Creates a named shard on behalf of a caller on this node.
//!
//! An attempt that fails leaves only a pending shard, which is abandoned. A node that dies halfway
//! therefore blocks no name, and the next attempt can choose other members.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use quicraft_transport::GroupId;
use quicraft_transport::internal::limits::WAIT_MAX;
use quicraft_transport::internal::{chance, lock};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use crate::cluster::Cluster;
use crate::cluster::evidence::check_creation;
use crate::cluster::join::await_second_copy;
use crate::cluster::settings::factors;
use crate::data::config::RETRY_MAX;
use crate::data::meta::named::{Attempt, NAMED_SINCE, NamedCommand, check_name, named_number};
use crate::data::meta::{MetaCommand, MetaRefusal, MetaState, NewGroup};
use crate::node::directory::Subject;
use crate::plan::voters::{Inputs, place_named};
use crate::requests::control::halfway_to;
use crate::{ClusterError, FactoryError, GroupName, NodeRecord};

/// The number of shards that a node creates concurrently. Further callers wait for a permit.
const CONCURRENT_MAX: usize = 32;

/// How long the first attempt waits for its bootstrap node, at least. Each further attempt waits twice as
/// long, so that one succeeds however slow that node is.
const FIRST_PATIENCE: Duration = Duration::from_secs(2);

/// How long a bootstrap may take, as a multiple of the time that the meta group needed to record the
/// attempt. It has about ten syncs in a row, and on slow disks, another attempt would be no faster.
const COMMITS_PER_BOOTSTRAP: u32 = 16;

/// Stores the first state of a new group on this node, before the group is opened. It receives the
/// group's ID and its voters, and may be called again for another attempt.
pub type Seed = Arc<
    dyn Fn(GroupId, Vec<NodeRecord>) -> BoxFuture<'static, Result<(), FactoryError>> + Send + Sync,
>;

/// The result of creating a named shard.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Creation {
    /// The group that has the name.
    pub group: GroupName,
    /// Whether this call has created the group.
    pub is_new: bool,
}

/// The attempts that are in progress on this node.
pub(in crate::cluster) struct Attempts {
    permits: Semaphore,
    /// The set and name of each [`Turn`], with a channel that closes when the turn ends.
    turns: Mutex<HashMap<(GroupName, String), watch::Sender<()>>>,
    /// The seed of each attempt, by its token.
    seeds: Mutex<HashMap<u64, Option<Seed>>>,
}

impl Attempts {
    pub(in crate::cluster) fn new() -> Self {
        Self {
            permits: Semaphore::new(CONCURRENT_MAX),
            turns: Mutex::default(),
            seeds: Mutex::default(),
        }
    }

    /// Takes the turn to create the shard `name` in `set`. If another caller has it, returns a channel
    /// that closes when that caller is done.
    fn take_turn(&self, set: &GroupName, name: &str) -> Result<Turn<'_>, watch::Receiver<()>> {
        let key = (set.clone(), name.to_owned());
        let mut turns = lock(&self.turns);
        if let Some(turn) = turns.get(&key) {
            return Err(turn.subscribe());
        }
        turns.insert(key.clone(), watch::Sender::default());
        Ok(Turn {
            attempts: self,
            key,
        })
    }

    pub(super) fn is_running(&self, attempt: Attempt) -> bool {
        lock(&self.seeds).contains_key(&attempt.token)
    }

    /// Returns the seed and the voters of the group `id`, if that is a pending shard that this node
    /// creates from a seed.
    pub(in crate::cluster) fn seed<'a>(
        &self,
        state: &'a MetaState,
        id: u64,
    ) -> Option<(Seed, &'a BTreeSet<u64>)> {
        let shard = state.named.pending().get(&named_number(id)?)?;
        let seed = lock(&self.seeds).get(&shard.attempt.token)?.clone()?;
        Some((seed, &shard.record.voters))
    }
}

/// Makes this node's other callers with the same name wait until it is dropped. Each of them would
/// otherwise bootstrap a group, although only one group can get the name.
struct Turn<'a> {
    attempts: &'a Attempts,
    key: (GroupName, String),
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        lock(&self.attempts.turns).remove(&self.key);
    }
}

/// Keeps an attempt in progress until it is dropped.
struct Running<'a> {
    attempts: &'a Attempts,
    attempt: Attempt,
    /// The number of this node's attempts that were already in progress.
    earlier: usize,
}

impl<'a> Running<'a> {
    fn start(cluster: &'a Cluster, seed: Option<Seed>) -> Self {
        let attempt = Attempt {
            creator: cluster.me(),
            token: chance::random(),
        };
        let mut seeds = lock(&cluster.attempts.seeds);
        let earlier = seeds.len();
        seeds.insert(attempt.token, seed);
        Self {
            attempts: &cluster.attempts,
            attempt,
            earlier,
        }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        lock(&self.attempts.seeds).remove(&self.attempt.token);
    }
}

/// The reason why an attempt has failed, although a later one may succeed.
#[derive(Debug, thiserror::Error)]
enum Setback {
    #[error("this node is busy with other new shards; try again")]
    Busy,
    #[error("another call on this node is still creating it; try again")]
    Concurrent,
    #[error(
        "the cluster has not switched to protocol version {NAMED_SINCE}; upgrade all nodes, and run \
         `quicraft upgrade activate`"
    )]
    OldProtocol,
    #[error(
        "it would have no majority without the nodes {0:?}; start or remove those nodes, or wait until \
         they have joined"
    )]
    NoMajority(Vec<u64>),
    #[error("a change to the cluster has interrupted it; try again")]
    Outdated,
    #[error("node {0} has not bootstrapped it in time; check `quicraft status`, and try again")]
    NotFounded(u64),
}

/// Creates the shard `name` in `set`, unless it exists. The time in which a `seed` is being stored or
/// copied does not count towards `deadline`.
pub(crate) fn create(
    cluster: &Arc<Cluster>,
    set: GroupName,
    name: &str,
    seed: Option<Seed>,
    deadline: Instant,
) -> BoxFuture<'static, Result<Creation, ClusterError>> {
    if let Err(refusal) = check_name(name) {
        return Box::pin(std::future::ready(Err(refusal.into())));
    }
    let mut creator = Creator {
        cluster: Arc::clone(cluster),
        set,
        name: name.to_owned(),
        seed,
        deadline,
        timeout: deadline.saturating_duration_since(Instant::now()),
    };
    // Use a task, so that a caller that stops polling does not keep its permit.
    let (mut sender, receiver) = oneshot::channel();
    cluster.spawn(async move {
        tokio::select! {
            biased;
            () = sender.closed() => {}
            result = Box::pin(creator.run()) => drop(sender.send(result)),
        }
    });
    Box::pin(async move { receiver.await.unwrap_or(Err(ClusterError::ShuttingDown)) })
}

/// How long the attempts of one creation wait for their bootstrap nodes.
struct Patience(Duration);

impl Patience {
    /// Returns the time for an attempt that the meta group has recorded within `commit`. That may have
    /// been an outlier, so it claims at most half of the `remaining` time.
    fn begin_attempt(&mut self, commit: Duration, remaining: Duration) -> Duration {
        let estimate = (commit * COMMITS_PER_BOOTSTRAP).min(remaining / 2);
        self.0 = self.0.max(estimate);
        self.0
    }

    /// Gives the next attempt twice the time of the last one.
    fn double(&mut self) {
        self.0 = WAIT_MAX.min(self.0 * 2);
    }
}

struct Creator {
    cluster: Arc<Cluster>,
    set: GroupName,
    name: String,
    seed: Option<Seed>,
    deadline: Instant,
    /// The time that is allowed again whenever the copy of the seed has made progress.
    timeout: Duration,
}

impl Creator {
    async fn run(&mut self) -> Result<Creation, ClusterError> {
        let cluster = &Arc::clone(&self.cluster);
        drop(cluster.current_state(self.deadline).await?);
        let _turn = loop {
            if let Some(existing) = self.outcome(None) {
                return Ok(existing);
            }
            // The copy of a seed can take longer than another caller would wait.
            if self.seed.is_some() {
                break None;
            }
            let mut other_turn = match cluster.attempts.take_turn(&self.set, &self.name) {
                Ok(turn) => break Some(turn),
                Err(other_turn) => other_turn,
            };
            let ended = timeout_at(self.deadline, other_turn.changed()).await;
            if ended.is_err() {
                return Err(self.not_created(Setback::Concurrent));
            }
        };
        await_second_copy(cluster, self.deadline).await?;
        let Ok(_permit) = timeout_at(self.deadline, cluster.attempts.permits.acquire()).await
        else {
            return Err(self.not_created(Setback::Busy));
        };
        self.prepare_set().await?;

        let mut patience = Patience(FIRST_PATIENCE);
        loop {
            let setback = match self.attempt(&mut patience).await? {
                Ok(creation) => return Ok(creation),
                Err(setback) => setback,
            };
            if matches!(setback, Setback::NotFounded(_)) {
                patience.double();
            }
            if Instant::now() + RETRY_MAX >= self.deadline {
                return Err(self.not_created(setback));
            }
            cluster.pause().await;
        }
    }

    /// Checks that the cluster can have shards in the set, and records the set's replication factor.
    async fn prepare_set(&self) -> Result<(), ClusterError> {
        let cluster = &self.cluster;
        let set = self.set.family();
        if cluster.meta.state().named.has_set(set) {
            return Ok(());
        }
        // The cluster may be about to switch by itself.
        let has_switched = |state: &MetaState| state.protocol >= Some(NAMED_SINCE);
        let switched = cluster.wait_until(self.deadline, has_switched).await;
        if switched.map(drop).is_none() {
            return Err(self.not_created(Setback::OldProtocol));
        }
        if cluster.spec.replication.contains_key(set) {
            factors::declare(cluster).await?;
        }
        check_creation(cluster, set, None, self.deadline).await
    }

    /// Creates a pending shard, waits until it is bootstrapped, and publishes it.
    async fn attempt(
        &mut self,
        patience: &mut Patience,
    ) -> Result<Result<Creation, Setback>, ClusterError> {
        let cluster = &Arc::clone(&self.cluster);
        if let Some(existing) = self.outcome(None) {
            return Ok(Ok(existing));
        }
        // A node that has just started would get no replicas until its next report.
        let absent = cluster.peers().table().out_of_service();
        if !absent.is_empty() {
            let deadline = halfway_to(self.deadline);
            cluster.monitor.refresh(absent, deadline).await;
        }
        let running = Running::start(cluster, self.seed.clone());
        let attempt = running.attempt;
        let group = match self.choose_members(running.earlier)? {
            Ok(group) => group,
            Err(setback) => return Ok(Err(setback)),
        };
        let begin = MetaCommand::Named(NamedCommand::Begin { group, attempt });
        let began = Instant::now();
        cluster.record_and_apply(begin, self.deadline).await?;
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        let patience = patience.begin_attempt(began.elapsed(), remaining);
        let Some(number) = cluster.meta.state().named.number_of(attempt) else {
            return Ok(Err(Setback::Outdated));
        };

        if let Err(setback) = self.await_bootstrap(number, patience).await? {
            return Ok(Err(setback));
        }

        let name = self.name.clone();
        let publish = MetaCommand::Named(NamedCommand::Publish { number, name });
        let deadline = self.deadline.max(cluster.ask_deadline());
        cluster.record_and_apply(publish, deadline).await?;
        Ok(self.outcome(Some(number)).ok_or(Setback::Outdated))
    }

    fn choose_members(&self, earlier: usize) -> Result<Result<NewGroup, Setback>, ClusterError> {
        let cluster = &self.cluster;
        let state = cluster.meta.state();
        let table = cluster.peers().table();
        // Only this node has the seed.
        let founder = self.seed.is_some().then(|| cluster.me());
        if founder.is_some_and(|me| !state.joins_new_groups(me)) {
            return Err(ClusterError::Refused(MetaRefusal::Invalid(format!(
                "node {} cannot create a shard from a state, because it may not vote in new \
                 shards; use a node that is no read replica and is not being removed",
                cluster.me()
            ))));
        }
        let turn = state.named.last_number() as usize + earlier;
        let placed = place_named(Inputs::new(&state, &table), &self.set, founder, turn);
        Ok(placed.map_err(Setback::NoMajority))
    }

    /// Waits until the pending shard `number` can commit, or has no prospect of that.
    async fn await_bootstrap(
        &mut self,
        number: u32,
        patience: Duration,
    ) -> Result<Result<(), Setback>, ClusterError> {
        let cluster = &Arc::clone(&self.cluster);
        // Only this node can bootstrap from a seed, so another attempt would fare no better.
        let mut until = match self.seed {
            Some(_) => self.deadline,
            None => self.deadline.min(Instant::now() + patience),
        };
        let mut copied = None;
        let has_ended = |state: &MetaState| {
            let shard = state.named.pending().get(&number);
            shard.is_none_or(|shard| shard.record.founded)
        };
        loop {
            let next_check = until.min(Instant::now() + RETRY_MAX);
            drop(cluster.wait_until(next_check, has_ended).await);
            let Some(shard) = cluster.meta.state().named.pending().get(&number).cloned() else {
                return Ok(Err(Setback::Outdated));
            };
            let record = &shard.record;
            if record.founded {
                return Ok(Ok(()));
            }

            // Another attempt would fail in the same way.
            if cluster.peers().has_failed_to_open(record.id) {
                let problem = cluster
                    .progress
                    .problem(&Subject::Group(shard.group.clone()));
                if let Some(reason) = problem {
                    return Err(cluster.factory_error(&shard.group, reason));
                }
            }
            let table = cluster.peers().table();
            if self.seed.is_some() {
                let is_storing = cluster.local.operations(&shard.group).is_err();
                let furthest = table.furthest_copy(record.id, |_, _| true);
                if is_storing || furthest != copied {
                    self.deadline = Instant::now() + self.timeout;
                    until = self.deadline;
                }
                copied = furthest;
            }
            let verdict = table.verdict(record.id, record.voters.iter().copied());
            if !verdict.can_commit() || !table.is_up(record.founder) || Instant::now() >= until {
                return Ok(Err(Setback::NotFounded(record.founder)));
            }
        }
    }

    /// Returns the shard that has the name now. `own` is the number that this call has published.
    fn outcome(&self, own: Option<u32>) -> Option<Creation> {
        let state = self.cluster.meta.state();
        let group = state.named_shard(self.set.family(), &self.name)?;
        Some(Creation {
            is_new: group.shard() == own,
            group,
        })
    }

    fn not_created(&self, setback: Setback) -> ClusterError {
        ClusterError::NotCreated {
            node: self.cluster.me(),
            set: self.set.family().to_owned(),
            reason: setback.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_commit_extends_an_attempt_but_leaves_time_for_another() {
        let seconds = Duration::from_secs;
        let first = |remaining| Patience(FIRST_PATIENCE).begin_attempt(seconds(1), remaining);
        assert_eq!(first(seconds(60)), seconds(16));
        assert_eq!(first(seconds(10)), seconds(5));
    }

    #[test]
    fn attempt_after_an_extended_one_waits_twice_as_long() {
        let seconds = Duration::from_secs;
        let mut patience = Patience(FIRST_PATIENCE);
        assert_eq!(patience.begin_attempt(seconds(1), seconds(60)), seconds(16));
        patience.double();
        assert_eq!(patience.begin_attempt(seconds(1), seconds(40)), seconds(32));
    }
}
