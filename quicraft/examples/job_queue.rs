//! A job queue in which workers lease jobs. If a worker dies, its job goes to another worker once
//! the lease has expired, and the first worker can no longer complete the job.
//!
//! Run it with `cargo run -p quicraft --example job_queue`. The three nodes run in one process to
//! keep the example short. `Queue` would be the same in a real deployment.

#![expect(clippy::print_stdout, reason = "an example prints its results")]

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::future::try_join_all;
use quicraft::testing::TestCluster;
use quicraft::{Error, Node, Shard, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

const JOBS: usize = 20;
const LEASE: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default, Serialize, Deserialize)]
struct Queue {
    waiting: VecDeque<String>,
    /// The jobs that workers have leased, by token. A token is never reused.
    leased: BTreeMap<u64, Lease>,
    last_token: u64,
    completed: usize,
}

#[derive(Serialize, Deserialize)]
struct Lease {
    job: String,
    expires: Duration,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Submit { job: String },
    // The worker supplies the time, because every node must compute the same result.
    Lease { now: Duration },
    Complete { token: u64 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Response {
    Done,
    Leased { token: u64, job: String },
    NoJob,
    LeaseExpired,
}

impl StateMachine for Queue {
    type Command = Command;
    type Response = Response;

    fn apply(&mut self, command: Command) -> Response {
        match command {
            Command::Submit { job } => {
                self.waiting.push_back(job);
                Response::Done
            }
            Command::Lease { now } => self.lease(now),
            Command::Complete { token } => match self.leased.remove(&token) {
                Some(_) => {
                    self.completed += 1;
                    Response::Done
                }
                None => Response::LeaseExpired,
            },
        }
    }
}

impl Queue {
    fn lease(&mut self, now: Duration) -> Response {
        // All leases are equally long, so the oldest one expires first.
        let oldest = self.leased.first_entry();
        let expired = oldest.filter(|oldest| oldest.get().expires <= now);
        let expired = expired.map(|expired| expired.remove().job);
        let Some(job) = expired.or_else(|| self.waiting.pop_front()) else {
            return Response::NoJob;
        };
        self.last_token += 1;
        let lease = Lease {
            job: job.clone(),
            expires: now.saturating_add(LEASE),
        };
        let token = self.last_token;
        self.leased.insert(token, lease);
        Response::Leased { token, job }
    }
}

fn queue(node: &Node) -> Result<Shard<Queue>, Error> {
    Ok(node.shards::<Queue>("queues")?.for_key("thumbnails"))
}

/// Completes jobs until none is left. Separate processes would use the wall clock, not `epoch`.
async fn work(node: &Node, epoch: Instant) -> Result<(), Error> {
    let queue = queue(node)?;
    while queue.read(|queue| queue.completed).await? < JOBS {
        let now = epoch.elapsed();
        match queue.propose(Command::Lease { now }).await? {
            Response::Leased { token, job } => {
                let result = queue.propose(Command::Complete { token }).await?;
                println!("node {}: {job}: {result:?}", node.id());
            }
            _ => sleep(POLL_INTERVAL).await,
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let mut cluster = TestCluster::start(3, |node| node.shards::<Queue>("queues", 4)).await?;
    let (first, epoch) = (queue(cluster.node(1))?, Instant::now());
    for number in 1..=JOBS {
        let job = format!("resize image {number}");
        first.propose(Command::Submit { job }).await?;
    }

    let now = epoch.elapsed();
    let abandoned = first.propose(Command::Lease { now }).await?;
    cluster.kill(1).await?;
    println!("node 1 has died while it held {abandoned:?}");

    try_join_all(cluster.nodes().map(|node| work(node, epoch))).await?;
    let queue = queue(cluster.node(2))?;
    if let Response::Leased { token, .. } = abandoned {
        let result = queue.propose(Command::Complete { token }).await?;
        println!("completing the job with node 1's token: {result:?}");
    }
    let completed = queue.read(|queue| queue.completed).await?;
    println!("{completed} of {JOBS} jobs are complete");
    cluster.shutdown().await
}
