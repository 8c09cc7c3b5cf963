//! Queries and proposals with request IDs, next to plain reads and proposals.

use std::time::Duration;

use futures_util::future::try_join_all;
use quicraft::{Error, Shard};
use tokio::time::sleep;

use super::accounts::{Accounts, Command};
use super::{Cluster, Run, time};
use crate::Failure;
use crate::load::{self, Timing};
use crate::report::number;

const CLIENTS: usize = 64;

/// The time after which the shards are asleep.
const IDLE: Duration = Duration::from_secs(3);

/// Measures a query of all shards, when they are asleep.
pub(super) async fn query_all(run: &mut Run) -> Result<(), Failure> {
    for count in run.sizes(&[16, 256, 1_024]) {
        let cluster = Cluster::start(count).await?;
        let shards = &cluster.shards[0];
        let case = format!("`query_all`, {} idle shards", number(count.into(), 0));
        for _ in run.rounds() {
            sleep(IDLE).await;
            let all = async {
                let results = shards.query_all(0).await;
                results.into_iter().collect::<Result<Vec<_>, _>>()
            };
            let took = time(all).await?;
            let each = shards.iter().map(async |shard| shard.query(0).await);
            let floor = time(try_join_all(each)).await?;
            run.record(&case, took, "One query each, awake", floor)?;
        }
        cluster.stop().await?;
    }
    Ok(())
}

/// Measures queries that are not declared quick, and therefore run on another thread.
pub(super) async fn queries(run: &mut Run) -> Result<(), Failure> {
    for count in run.sizes(&[1, 16]) {
        let cluster = Cluster::start(count).await?;
        let case = format!("1,000 times `query`, {count} shard{}", plural(count));
        for _ in run.rounds() {
            let query = async |shard: Shard<Accounts>, number| shard.query(number).await;
            let took = per_thousand(&cluster, query).await?;
            let read = async |shard: Shard<Accounts>, number| {
                shard.read(move |state| state.balance(number)).await
            };
            let floor = per_thousand(&cluster, read).await?;
            run.record(&case, took, "`read`", floor)?;
        }
        cluster.stop().await?;
    }
    Ok(())
}

/// Measures proposals with a request ID.
pub(super) async fn request_ids(run: &mut Run) -> Result<(), Failure> {
    for count in run.sizes(&[1, 16]) {
        let case = format!("1,000 times `propose_once`, {count} shard{}", plural(count));
        for _ in run.rounds() {
            // Each round has a new cluster, because a shard remembers only so many IDs.
            let cluster = Cluster::start(count).await?;
            let plain = async |shard: Shard<Accounts>, number: u64| {
                shard.propose(Command::deposit(number % 1_000)).await
            };
            let floor = per_thousand(&cluster, plain).await?;
            let once = async |shard: Shard<Accounts>, number: u64| {
                let command = Command::deposit(number % 1_000);
                shard.propose_once(number.to_le_bytes(), command).await
            };
            let took = per_thousand(&cluster, once).await?;
            run.record(&case, took, "`propose`", floor)?;
            cluster.stop().await?;
        }
    }
    Ok(())
}

const fn plural(count: u32) -> &'static str {
    if count == 1 { "" } else { "s" }
}

/// Returns the time for 1,000 requests by [`CLIENTS`] clients, which are spread over the nodes.
async fn per_thousand<T, F>(
    cluster: &Cluster,
    request: impl Fn(Shard<Accounts>, u64) -> F + Copy + Send + 'static,
) -> Result<Duration, Failure>
where
    F: Future<Output = Result<T, Error>> + Send,
{
    let measured = load::measure(CLIENTS, Timing::new(0.5)?, |client, mut requests| {
        let shards = cluster.shards[client % cluster.shards.len()].clone();
        async move {
            for number in &mut requests {
                request(shards.for_key(number.to_le_bytes()), number).await?;
            }
            Ok(requests)
        }
    });
    Ok(Duration::from_secs_f64(1e3 / measured.await?.per_second))
}
