//! Continuous calls between all nodes of a cluster, with the outcome of each.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use quicraft_transport::link::{CallLane, Request};
use quicraft_transport::{CallError, NodeId, TransportHandle};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, interval};

use super::cluster::SimCluster;
use super::sink::ECHO;
use crate::cluster::MS;
use crate::lock;

/// One call and its outcome.
#[derive(Debug, Clone)]
pub struct Called {
    /// The calling node.
    pub from: u64,
    /// The called node.
    pub to: u64,
    /// The lane that carried the call.
    pub lane: CallLane,
    /// The request body, which is unique to this call.
    pub body: Bytes,
    /// When the call started.
    pub at: Instant,
    /// How long the caller waited.
    pub took: Duration,
    /// The response or the error.
    pub answer: Result<Bytes, CallError>,
}

/// The nodes that can currently make calls.
type Running = Arc<Mutex<BTreeMap<u64, TransportHandle>>>;

/// A caller for every ordered pair of nodes.
///
/// Each makes one call per period, alternating between Control and Call, without waiting for the
/// previous call. A caller only holds a node's handle while a call is in flight, so it does not
/// keep a crashed node alive.
#[derive(Debug)]
pub struct Callers {
    running: Running,
    limit: Duration,
    stop: watch::Sender<bool>,
    tasks: Vec<JoinHandle<Vec<Called>>>,
}

impl Callers {
    /// Starts calling between the nodes of `cluster`, which must serve sinks. Each call times out
    /// after `limit`.
    pub fn start(cluster: &SimCluster, period: Duration, limit: Duration) -> Self {
        let running = Running::default();
        let (stop, stopped) = watch::channel(false);

        let mut tasks = Vec::new();
        for from in 1..=cluster.spec.nodes {
            for to in (1..=cluster.spec.nodes).filter(|&to| to != from) {
                let caller = Caller {
                    running: Arc::clone(&running),
                    from,
                    to,
                    limit,
                };
                tasks.push(tokio::spawn(caller.call_until(period, stopped.clone())));
            }
        }

        let callers = Self {
            tasks,
            running,
            limit,
            stop,
        };
        callers.follow(cluster);
        callers
    }

    /// Updates the set of calling nodes to those that are running now.
    pub fn follow(&self, cluster: &SimCluster) {
        let mut running = lock(&self.running);
        running.clear();
        for node in cluster.nodes() {
            running.insert(node.id, node.transport.handle());
        }
    }

    /// Stops calling from a node that is about to stop.
    pub fn leave(&self, node: u64) {
        lock(&self.running).remove(&node);
    }

    /// Stops all callers, waits for their last calls, and returns every call made.
    ///
    /// # Panics
    ///
    /// If a caller panicked.
    pub async fn finish(self) -> Calls {
        self.stop.send_replace(true);
        let mut all = Vec::new();
        for ended in join_all(self.tasks).await {
            match ended {
                Ok(called) => all.extend(called),
                Err(error) => panic!("a caller panicked: {error}"),
            }
        }
        all.sort_by_key(|called| called.at);
        Calls {
            all,
            limit: self.limit,
        }
    }
}

struct Caller {
    running: Running,
    from: u64,
    to: u64,
    limit: Duration,
}

impl Caller {
    async fn call_until(self, period: Duration, mut stopped: watch::Receiver<bool>) -> Vec<Called> {
        let mut ticks = interval(period);
        let mut in_flight = FuturesUnordered::new();
        let mut all = Vec::new();
        for number in 0.. {
            loop {
                tokio::select! {
                    biased;
                    Some(called) = in_flight.next() => all.push(called),
                    _ = stopped.changed() => {
                        all.extend(in_flight.collect::<Vec<_>>().await);
                        return all;
                    }
                    _ = ticks.tick() => break,
                }
            }
            let handle = lock(&self.running).get(&self.from).cloned();
            if let Some(handle) = handle {
                in_flight.push(self.call(handle, number));
            }
        }
        all
    }

    async fn call(&self, handle: TransportHandle, number: u32) -> Called {
        let Self { from, to, .. } = *self;
        let at = Instant::now();
        let body = Bytes::from(format!("{from} to {to}: {number}"));
        let lane = if number.is_multiple_of(2) {
            CallLane::Control
        } else {
            CallLane::Call
        };
        let node = NodeId::new(to).unwrap_or_else(|error| panic!("{error}"));
        let request = Request::new(ECHO, 0, body.clone());
        let answer = handle.peer(node).call(lane, request, at + self.limit).await;
        Called {
            from,
            to,
            lane,
            body,
            at,
            took: at.elapsed(),
            answer,
        }
    }
}

/// Every call that was made.
#[derive(Debug, Clone)]
pub struct Calls {
    all: Vec<Called>,
    limit: Duration,
}

impl Calls {
    /// Returns all calls in the order in which they started.
    pub fn all(&self) -> &[Called] {
        &self.all
    }

    /// Returns the calls that failed.
    pub fn failed(&self) -> Vec<&Called> {
        self.all
            .iter()
            .filter(|called| called.answer.is_err())
            .collect()
    }

    /// Describes the first call that violated a guarantee, if any. A call must either get its
    /// peer's response or fail, must not run twice, and must not outlast its deadline.
    pub fn broken(&self, cluster: &SimCluster) -> Option<String> {
        self.all.iter().find_map(|called| {
            let given = cluster.sink(called.to).given(&called.body);
            let wrong = match &called.answer {
                _ if given > 1 => format!("ran {given} times"),
                Ok(answer) if *answer != called.body => format!("got {answer:?}"),
                Ok(_) if given == 0 => "got a response without running".to_owned(),
                // A tokio timer can fire up to a millisecond late.
                _ if called.took > self.limit + MS => format!("took {:?}", called.took),
                _ => return None,
            };
            Some(format!("{called:?} {wrong}"))
        })
    }
}
