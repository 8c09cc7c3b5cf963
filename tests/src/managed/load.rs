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
use tokio::time::{Instant, sleep};

use super::{Hosted, ManagedCluster, TestApp};
use crate::cluster::{ClientAccess, LIMIT, ServingNodes};
use crate::raft::Command;
use crate::{lock, until};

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

    /// Asserts that no request failed on a node that stayed alive.
    #[track_caller]
    pub fn assert_none_failed(&self) {
        assert_eq!(self.failed_writes, [""; 0]);
        assert_eq!(self.failed_reads, [""; 0]);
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
    fn start(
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
    pub async fn more(&self, count: usize) {
        let wanted = self.acknowledged() + count;
        until!(self.acknowledged() >= wanted);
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
        applied
            .iter()
            .rev()
            .any(|entry| entry.command == body.as_bytes())
    }
}

fn describe(what: &str, error: &RequestError) -> String {
    format!("{:?} {what}: {error}", Instant::now())
}

impl ManagedCluster {
    /// Starts a load on all initial groups. Each request times out after [`LIMIT`].
    pub fn load(&self) -> Load {
        self.load_within(LIMIT)
    }

    /// Starts a load on all initial groups. Each request times out after `limit`.
    pub fn load_within(&self, limit: Duration) -> Load {
        Load::start(&self.serving, &self.spec.groups, self.spec.seed, limit)
    }

    /// Stops `load`, checks its requests with [`Self::assert_kept`], and returns them.
    pub async fn verify(&self, load: Load) -> Requests {
        let requests = load.finish().await;
        self.assert_kept(&requests).await;
        requests
    }

    /// Checks that every running voter has applied each acknowledged write exactly once and in the
    /// same order, and that no read was stale.
    pub async fn assert_kept(&self, requests: &Requests) {
        assert_eq!(requests.stale_reads, [""; 0]);
        for (group, acknowledged) in &requests.acknowledged {
            let voters = self.desired_voters(group);
            let replicas: Vec<_> = voters
                .iter()
                .filter_map(|&node| self.running(node)?.opened.get(group))
                .collect();
            assert!(replicas.len() * 2 > voters.len(), "{group} has no majority");
            until!(
                replicas
                    .iter()
                    .all(|replica| replica.bodies() == replicas[0].bodies())
            );

            let applied = replicas[0].bodies();
            let distinct: BTreeSet<_> = applied.iter().collect();
            assert_eq!(
                distinct.len(),
                applied.len(),
                "{group} applied a write twice"
            );
            let lost: Vec<_> = acknowledged
                .iter()
                .filter(|body| !distinct.contains(body))
                .collect();
            assert!(lost.is_empty(), "{group} lost the writes {lost:?}");
        }
    }

    /// Returns the desired voters of `group`, according to the most up-to-date node.
    fn desired_voters(&self, group: &GroupName) -> BTreeSet<u64> {
        let newest = self
            .nodes()
            .max_by_key(|node| node.meta.applied_id().map(|id| id.index))
            .unwrap();
        newest.state().groups[group].voters.clone()
    }
}
