//! Closed-loop clients that wait for each response before sending the next request.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::pair::Failure;
use crate::peers::PeerFailure;
use crate::report::Latencies;

/// Number of clients that load the initial keys.
pub(crate) const STORING: usize = 256;

/// A client's handle to a key-value store.
pub(crate) trait Store: Clone + Send + Sync + 'static {
    /// Performs write `number` and waits until it is committed.
    fn write(&self, number: u64) -> impl Future<Output = Result<(), PeerFailure>> + Send;
    /// Performs a linearizable read of the key of write `number`.
    fn read(&self, number: u64) -> impl Future<Output = Result<(), PeerFailure>> + Send;
}

/// The kind of request that the clients send.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Asked {
    Writes,
    Reads,
}

impl Asked {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Writes => "writes",
            Self::Reads => "reads",
        }
    }
}

/// The duration of a measurement and the keys that it uses.
#[derive(Debug)]
pub(crate) struct Plan {
    warm_up: Duration,
    measured: Duration,
    /// Number of stored keys, at least 1.
    stored: u64,
}

impl Plan {
    pub(crate) fn new(measured: Duration, stored: u64) -> Self {
        Self {
            warm_up: measured / 5,
            measured,
            stored,
        }
    }
}

/// The results of one measurement.
#[derive(Debug)]
pub(crate) struct Window {
    pub(crate) per_second: f64,
    pub(crate) latencies: Latencies,
}

const WARMS_UP: u8 = 0;
const MEASURES: u8 = 1;
const IS_OVER: u8 = 2;

/// Writes the first `number` keys.
pub(crate) async fn store_first(store: &impl Store, number: u64) -> Result<(), Failure> {
    let next = Arc::new(AtomicU64::new(0));
    let mut clients = JoinSet::new();
    for _ in 0..STORING {
        let (store, next) = (store.clone(), Arc::clone(&next));
        clients.spawn(async move {
            loop {
                let key = next.fetch_add(1, Ordering::Relaxed);
                if key >= number {
                    return Ok(());
                }
                store.write(key).await?;
            }
        });
    }
    while let Some(ended) = clients.join_next().await {
        ended?.map_err(|error: PeerFailure| -> Failure { error })?;
    }
    Ok(())
}

/// Runs `clients` clients for the planned time. Any failed request fails the measurement.
pub(crate) async fn window(
    store: impl Store,
    asked: Asked,
    clients: usize,
    plan: &Plan,
) -> Result<Window, Failure> {
    let phase = Arc::new(AtomicU8::new(WARMS_UP));
    let mut running = JoinSet::new();
    for client in 0..clients {
        let (store, phase) = (store.clone(), Arc::clone(&phase));
        let stored = plan.stored;
        let keys = (client as u64..)
            .step_by(clients)
            .map(move |key| key % stored);
        running.spawn(ask(store, asked, keys, phase));
    }
    sleep(plan.warm_up).await;
    let started = Instant::now();
    phase.store(MEASURES, Ordering::Relaxed);
    sleep(plan.measured).await;
    phase.store(IS_OVER, Ordering::Relaxed);
    let elapsed = started.elapsed();
    let mut latencies = Latencies::new()?;
    while let Some(ended) = running.join_next().await {
        for latency in ended?.map_err(|error| -> Failure { error })? {
            latencies.add(latency);
        }
    }
    Ok(Window {
        per_second: latencies.count() as f64 / elapsed.as_secs_f64(),
        latencies,
    })
}

/// Runs one client, and returns the latencies of the requests that completed during the
/// measurement.
async fn ask(
    store: impl Store,
    asked: Asked,
    keys: impl Iterator<Item = u64>,
    phase: Arc<AtomicU8>,
) -> Result<Vec<Duration>, PeerFailure> {
    let mut latencies = Vec::new();
    for key in keys {
        let begun = Instant::now();
        match asked {
            Asked::Writes => store.write(key).await?,
            Asked::Reads => store.read(key).await?,
        }
        let latency = begun.elapsed();
        match phase.load(Ordering::Relaxed) {
            WARMS_UP => {}
            MEASURES => latencies.push(latency),
            _ => break,
        }
    }
    Ok(latencies)
}
