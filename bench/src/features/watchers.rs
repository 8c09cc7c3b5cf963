//! The time from a write to the caller that waits for it, next to many callers that keep waiting.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quicraft::{Error, Shard};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::accounts::{Accounts, Command};
use super::{Cluster, Run, median_of};
use crate::Failure;
use crate::report::number;

/// The number of writes in a burst, and the pause before it.
const BURST: usize = 10;
const PAUSE: Duration = Duration::from_secs(1);

/// The time after which a load counts as steady.
const UNTIL_STEADY: Duration = Duration::from_secs(1);

pub(super) async fn measure(run: &mut Run) -> Result<(), Failure> {
    let cluster = Cluster::start(1).await?;
    let shard = cluster.leader()?;
    for idle in run.sizes(&[1_000, 10_000]) {
        let case = format!("Write to its watcher, {} idle ones", number(idle.into(), 0));
        for _ in run.rounds() {
            let floor = steady(&shard).await?;
            let mut idle = watch(&shard, 1..=idle).await?;
            sleep(PAUSE).await;
            let burst = burst(&shard).await?;
            let steady = steady(&shard).await?;
            idle.shutdown().await;

            run.record(&format!("{case}, burst"), burst, "No idle ones", floor)?;
            run.record(&format!("{case}, steady"), steady, "No idle ones", floor)?;
            sleep(PAUSE).await;
        }
    }
    cluster.stop().await?;
    Ok(())
}

/// Starts a watcher for a change to each of `accounts`, and waits until each has made its first check.
async fn watch(
    shard: &Shard<Accounts>,
    accounts: impl Iterator<Item = u32>,
) -> Result<JoinSet<Result<(), Error>>, Failure> {
    let started = Arc::new(Semaphore::new(0));
    let mut watchers = JoinSet::new();
    for account in accounts {
        let shard = shard.clone();
        let started = Arc::clone(&started);
        let mut first = None;
        let has_changed = move |state: &Accounts| {
            let balance = state.balance(account.into());
            if first.is_none() {
                started.add_permits(1);
            }
            (*first.get_or_insert(balance) != balance).then_some(())
        };
        watchers.spawn(async move { shard.wait_for(has_changed).await });
    }
    drop(started.acquire_many(watchers.len().try_into()?).await?);
    Ok(watchers)
}

/// Works like [`burst`], after it has written for a while.
async fn steady(shard: &Shard<Accounts>) -> Result<Duration, Failure> {
    let began = Instant::now();
    while began.elapsed() < UNTIL_STEADY {
        burst(shard).await?;
    }
    burst(shard).await
}

/// Makes a few writes one after another, and returns the median time until their watcher ends.
async fn burst(shard: &Shard<Accounts>) -> Result<Duration, Failure> {
    let mut times = Vec::new();
    for _ in 0..BURST {
        let mut watcher = watch(shard, 0..=0).await?;
        let began = Instant::now();
        shard.propose(Command::deposit(0)).await?;
        watcher.join_next().await.ok_or("no watcher")???;
        times.push(began.elapsed());
    }
    Ok(median_of(&times))
}
