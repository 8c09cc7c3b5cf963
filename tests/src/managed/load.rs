//! Clients that write to and read from every group through any live node, and record the outcomes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::ReadPolicy;
use quicraft_manager::{GroupName, RequestError, RequestOptions};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

use super::app::{Hosted, TestApp};
use crate::cluster::{ClientAccess, ServingNodes};
use crate::lock;
use crate::raft::Command;
use crate::sim::MS;

/// The outcomes of all requests.
#[derive(Debug, Clone, Default)]
pub struct Requests {
    /// The bodies of each group's acknowledged writes, in the order of acknowledgement.
    pub acknowledged: BTreeMap<GroupName, Vec<String>>,
    /// Descriptions of writes that failed although the node stayed alive, including `Unknown`
    /// errors.
    pub failed_writes: Vec<String>,
    /// The number of requests whose node crashed, and of reads whose node left the group, while they
    /// were in flight. Any outcome is valid.
    pub cut: u64,
    /// The number of reads that saw all previously acknowledged writes.
    pub reads: u64,
    /// Descriptions of reads that failed although the node stayed alive.
    pub failed_reads: Vec<String>,
    /// Descriptions of reads that missed a previously acknowledged write.
    pub stale_reads: Vec<String>,
}

impl Requests {
    /// Returns the number of acknowledged writes.
    pub fn count(&self) -> usize {
        self.acknowledged.values().map(Vec::len).sum()
    }
}

/// One writer and one reader for each group. Each sends one request at a time, to a randomly chosen
/// live node that hosts the group.
#[derive(Debug)]
pub struct Load {
    requests: Arc<Mutex<Requests>>,
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

/// The pause between a client's requests. Ten requests a second cover every step of a membership
/// change, while keeping a minute of virtual time cheap.
const PERIOD: Duration = Duration::from_millis(100);

impl Load {
    pub(super) fn start(
        serving: &ServingNodes<TestApp>,
        groups: &[GroupName],
        seed: u64,
        limit: Duration,
    ) -> Self {
        let requests = Arc::default();
        let (stop, _) = watch::channel(false);
        let mut tasks = Vec::new();
        for (number, group) in (0..).zip(groups) {
            let client = |role: u64| Client {
                serving: serving.clone(),
                group: group.clone(),
                rng: SmallRng::seed_from_u64(seed ^ (number << 8) ^ role),
                requests: Arc::clone(&requests),
                limit,
            };
            tasks.push(tokio::spawn(client(0).write(stop.subscribe())));
            tasks.push(tokio::spawn(client(1).read(stop.subscribe())));
        }
        Self {
            requests,
            stop,
            tasks,
        }
    }

    /// Returns the number of writes acknowledged so far.
    pub fn acknowledged(&self) -> usize {
        lock(&self.requests).count()
    }

    /// Waits until `count` more writes have been acknowledged.
    ///
    /// # Panics
    ///
    /// If that takes longer than `limit`.
    pub async fn more(&self, count: usize, limit: Duration) {
        let (wanted, deadline) = (self.acknowledged() + count, Instant::now() + limit);
        while self.acknowledged() < wanted {
            assert!(
                Instant::now() < deadline,
                "fewer than {count} further writes within {limit:?}: {:?}",
                lock(&self.requests).failed_writes
            );
            sleep(10 * MS).await;
        }
    }

    /// Stops the load, waits for requests in flight, and returns the outcomes of all requests.
    ///
    /// # Panics
    ///
    /// If a client panicked.
    pub async fn finish(self) -> Requests {
        self.stop.send_replace(true);
        for ended in join_all(self.tasks).await {
            if let Err(error) = ended {
                panic!("a client panicked: {error}");
            }
        }
        lock(&self.requests).clone()
    }
}

struct Client {
    serving: ServingNodes<TestApp>,
    group: GroupName,
    rng: SmallRng,
    requests: Arc<Mutex<Requests>>,
    limit: Duration,
}

impl Client {
    async fn write(mut self, stopped: watch::Receiver<bool>) {
        for number in 0_u64.. {
            if *stopped.borrow() {
                return;
            }
            sleep(PERIOD).await;
            let Some((hosted, mut access)) = self.serving.choose(&self.group, &mut self.rng) else {
                continue;
            };
            let body = format!("{} {number}", self.group);
            let options = RequestOptions::until(Instant::now() + self.limit);
            let command = Command::new(body.clone());
            let result = tokio::select! {
                _ = access.down.wait_for(|&down| down) => None,
                result = hosted.group.propose(command, options) => Some(result),
            };
            let mut requests = lock(&self.requests);
            match result {
                None => requests.cut += 1,
                Some(Ok(_)) => {
                    let group = self.group.clone();
                    requests.acknowledged.entry(group).or_default().push(body);
                }
                Some(Err(error)) => requests.failed_writes.push(describe(&body, &error)),
            }
        }
    }

    async fn read(mut self, stopped: watch::Receiver<bool>) {
        while !*stopped.borrow() {
            sleep(PERIOD).await;
            let Some((hosted, mut access)) = self.serving.choose(&self.group, &mut self.rng) else {
                continue;
            };
            let last = {
                let requests = lock(&self.requests);
                let acknowledged = requests.acknowledged.get(&self.group);
                acknowledged.and_then(|bodies| bodies.last().cloned())
            };
            let deadline = Instant::now() + self.limit;
            let result = tokio::select! {
                _ = access.down.wait_for(|&down| down) => None,
                result = hosted.group.read(ReadPolicy::ReadIndex, deadline) => Some(result),
            };
            let mut requests = lock(&self.requests);
            match result {
                None => requests.cut += 1,
                Some(Ok(_)) if last.as_ref().is_none_or(|body| hosted.has(body)) => {
                    requests.reads += 1;
                }
                Some(Ok(at)) => {
                    let stale = format!("{}: no {last:?} at {at}", self.group);
                    requests.stale_reads.push(stale);
                }
                Some(Err(RequestError::Stopped { .. })) if self.has_left(&access) => {
                    requests.cut += 1;
                }
                Some(Err(error)) => requests.failed_reads.push(describe("a read", &error)),
            }
        }
    }

    /// Returns whether the cluster state no longer assigns the group to the node.
    fn has_left(&self, access: &ClientAccess<TestApp>) -> bool {
        let state = access.app.state();
        let group = state.groups.get(&self.group);
        group.is_some_and(|group| group.role(access.node).is_none())
    }
}

impl Hosted {
    fn has(&self, body: &str) -> bool {
        let applied = self.machine.applied();
        let mut newest_first = applied.iter().rev();
        newest_first.any(|entry| entry.command == body.as_bytes())
    }

    /// Returns the bodies of all commands applied on this node, in order.
    pub fn bodies(&self) -> Vec<String> {
        let applied = self.machine.applied();
        let bodies = applied
            .iter()
            .map(|entry| String::from_utf8_lossy(&entry.command));
        bodies.map(Into::into).collect()
    }
}

fn describe(what: &str, error: &RequestError) -> String {
    format!("{:?} {what}: {error}", Instant::now())
}

/// Waits until `members` have applied the same entries, then checks that no acknowledged write is
/// missing and no write was applied twice.
pub(super) async fn assert_kept(
    group: &GroupName,
    members: &BTreeMap<u64, Hosted>,
    acknowledged: &[String],
    deadline: Instant,
) {
    let same = async {
        loop {
            let all: Vec<_> = members.values().map(Hosted::bodies).collect();
            if all.windows(2).all(|pair| pair[0] == pair[1]) {
                return all.into_iter().next().unwrap_or_default();
            }
            sleep(10 * MS).await;
        }
    };
    let Ok(applied) = timeout_at(deadline, same).await else {
        let counts = members
            .iter()
            .map(|(node, hosted)| (node, hosted.bodies().len()));
        panic!("{group}: members differ: {:?}", counts.collect::<Vec<_>>());
    };
    let once: BTreeSet<_> = applied.iter().collect();
    assert_eq!(
        once.len(),
        applied.len(),
        "{group}: a write was applied twice"
    );
    let lost: Vec<_> = acknowledged
        .iter()
        .filter(|body| !once.contains(body))
        .collect();
    assert!(
        lost.is_empty(),
        "{group} lost acknowledged writes: {lost:?}"
    );
}
