//! A job queue in which workers lease jobs. If a worker dies, its job goes to another worker once
//! the lease has expired, and the first worker can no longer complete the job.
//!
//! Run it with `cargo run -p quicraft --example job_queue`. The three nodes run in one process to
//! keep the example short. `Queue` would be the same in a real deployment.

#![expect(clippy::print_stdout, reason = "an example prints its results")]

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime};

use futures_util::future::try_join_all;
use quicraft::testing::TestCluster;
use quicraft::{Context, Error, Node, Shard, StateMachine};
use serde::{Deserialize, Serialize};

const JOBS: usize = 20;
const LEASE: Duration = Duration::from_secs(30);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Queue {
    waiting: VecDeque<String>,
    /// The jobs that workers have leased, by token. A token is never reused.
    leased: BTreeMap<u64, Lease>,
    completed: usize,
}

#[derive(Serialize, Deserialize)]
struct Lease {
    job: String,
    expires: SystemTime,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Submit { job: String },
    Lease,
    Complete { token: u64 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Response {
    Done,
    Leased { token: u64, job: String },
    NoJob,
    LeaseExpired,
}

impl StateMachine for Queue {
    type Command = Command;
    type Response = Response;

    fn apply_with_context(&mut self, command: Command, context: &Context) -> Response {
        match command {
            Command::Submit { job } => {
                self.waiting.push_back(job);
                Response::Done
            }
            Command::Lease => self.lease(context),
            Command::Complete { token } => match self.leased.remove(&token) {
                Some(_) => {
                    self.completed += 1;
                    Response::Done
                }
                None => Response::LeaseExpired,
            },
        }
    }

    /// Workers must be able to drain the queue while a disk is low on space.
    fn frees_space(command: &Command) -> bool {
        matches!(command, Command::Lease | Command::Complete { .. })
    }

    fn next_timer(&self) -> Option<SystemTime> {
        // All leases are equally long, so the oldest one expires first.
        self.leased.values().next().map(|lease| lease.expires)
    }

    fn on_timer(&mut self, _: &Context) {
        if let Some((_, lease)) = self.leased.pop_first() {
            self.waiting.push_front(lease.job);
        }
    }
}

impl Queue {
    fn lease(&mut self, context: &Context) -> Response {
        let Some(job) = self.waiting.pop_front() else {
            return Response::NoJob;
        };
        let lease = Lease {
            job: job.clone(),
            expires: context.time() + LEASE,
        };
        let token = context.fencing_token();
        self.leased.insert(token, lease);
        Response::Leased { token, job }
    }
}

fn queue(node: &Node) -> Result<Shard<Queue>, Error> {
    Ok(node.shards::<Queue>("queues")?.for_key("thumbnails"))
}

/// Completes jobs until none is left.
async fn work(node: &Node) -> Result<(), Error> {
    let queue = queue(node)?;
    // The wait ends with `false` once all jobs are complete, and with `true` once one can be leased.
    let has_work = |queue: &Queue| {
        if queue.completed == JOBS {
            Some(false)
        } else if !queue.waiting.is_empty() {
            Some(true)
        } else {
            None
        }
    };
    while queue.wait_for(has_work).await? {
        if let Response::Leased { token, job } = queue.propose(Command::Lease).await? {
            let result = queue.propose(Command::Complete { token }).await?;
            println!("node {}: {job}: {result:?}", node.id());
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let mut cluster = TestCluster::start(3, |node| node.shards::<Queue>("queues", 4)).await?;
    let first = queue(cluster.node(1))?;
    for number in 1..=JOBS {
        let job = format!("resize image {number}");
        first.propose(Command::Submit { job }).await?;
    }

    let abandoned = first.propose(Command::Lease).await?;
    cluster.kill(1).await?;
    println!("node 1 has died while it held {abandoned:?}");

    cluster.advance_time(LEASE).await;
    try_join_all(cluster.nodes().map(work)).await?;
    let queue = queue(cluster.node(2))?;
    if let Response::Leased { token, .. } = abandoned {
        let result = queue.propose(Command::Complete { token }).await?;
        println!("completing the job with node 1's token: {result:?}");
        assert_eq!(result, Response::LeaseExpired);
    }
    let completed = queue.read(|queue| queue.completed).await?;
    println!("{completed} of {JOBS} jobs are complete");
    cluster.shutdown().await
}
