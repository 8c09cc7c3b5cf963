//! Runs `notes`, `kv` and etcd as three processes on loopback, and puts them under load.

pub(crate) mod etcd;
mod http2;
pub(crate) mod kv;
pub(crate) mod notes;
mod processes;

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use quicraft_drills::workload::Workload;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};

use crate::Failure;
use crate::load::{self, Latencies, Measured, Timing};

/// The number of concurrent writes in [`preload`].
pub(crate) const PRELOADING_CLIENTS: usize = 256;

/// A client's handle to a key-value store.
pub(crate) trait Client: Clone + Send + Sync + 'static {
    /// Performs write `number` and waits until it is committed.
    fn write(&self, number: u64) -> impl Future<Output = Result<(), Failure>> + Send;
    /// Performs a linearizable read of the key of write `number`.
    fn read(&self, number: u64) -> impl Future<Output = Result<(), Failure>> + Send;
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    Write,
    Read,
}

/// The nodes to which a client sends its requests.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Routing {
    /// All nodes in turn, as a load balancer does.
    Spread,
    /// The leader that is responsible for the key.
    Leaders,
}

/// Returns the value of write `number` as lowercase letters, because a note must be text.
fn text_value(workload: &Workload, number: u64) -> Vec<u8> {
    let bytes = workload.value(number).into_iter();
    bytes.map(|byte| b'a' + byte % 26).collect()
}

/// Writes each of `numbers`, starting one write every `period` whether or not the earlier ones have
/// finished.
pub(crate) async fn write_steadily(
    client: impl Client,
    numbers: impl Iterator<Item = u64>,
    period: Duration,
) -> Result<Latencies, Failure> {
    let (mut ticks, mut writes) = (interval(period), JoinSet::new());
    for number in numbers {
        ticks.tick().await;
        let (client, started) = (client.clone(), Instant::now());
        writes.spawn(async move { client.write(number).await.map(|()| started.elapsed()) });
    }
    let latencies: Result<Vec<_>, _> = writes.join_all().await.into_iter().collect();
    Latencies::new(latencies?)
}

/// Writes the first `keys` keys.
pub(crate) async fn preload(client: impl Client, keys: u64) -> Result<(), Failure> {
    let writes = stream::iter(0..keys).map(|key| client.write(key));
    writes
        .buffer_unordered(PRELOADING_CLIENTS)
        .try_collect()
        .await
}

/// Closed-loop clients that cycle through the first `keys` keys.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) operation: Operation,
    pub(crate) clients: usize,
    pub(crate) keys: u64,
    pub(crate) timing: Timing,
}

impl Load {
    pub(crate) async fn measure(self, client: impl Client) -> Result<Measured, Failure> {
        let measured = load::measure(self.clients, self.timing, |_, mut requests| {
            let client = client.clone();
            async move {
                for number in &mut requests {
                    match self.operation {
                        Operation::Write => client.write(number % self.keys).await?,
                        Operation::Read => client.read(number % self.keys).await?,
                    }
                }
                Ok(requests)
            }
        });
        measured.await
    }
}
