//! A mixed load of reads and writes across all nodes that checks every read for linearizability.
//!
//! Each key is used by one client, which issues its operations sequentially. A key's history is
//! therefore linearizable if and only if every read returns the last acknowledged value, which can
//! be checked immediately in a run of any length. Histories with several clients per key need a
//! search and are not generated here.
//!
//! Keys are overwritten repeatedly so that the data does not grow during a long run. A key is
//! retired after a write attempt with an unknown outcome, because that attempt could still arrive
//! and overwrite a newer value. Its slot continues with a new key.

use std::mem;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::client::{Clients, Held};
use crate::draws::Draws;
use crate::error::ClusterError;
use crate::limits::{READERS, WRITE};
use crate::load::histogram;

/// Number of reads per ten operations.
const READS_IN_TEN: u64 = 4;

/// One in this many writes has a large value.
const LARGE_EVERY: u64 = 32;

/// Maximum number of incorrect reads kept as examples. The first few are enough for diagnosis.
const EXAMPLES: usize = 5;

/// The parameters of a mixed load.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mix {
    /// The seed for keys and values.
    pub(crate) seed: u64,
    /// Number of concurrent clients.
    pub(crate) clients: usize,
    /// The interval at which each client starts operations.
    pub(crate) period: Duration,
    /// Size of a small value, in bytes.
    pub(crate) value_bytes: usize,
    /// Size of a large value, in bytes.
    pub(crate) large_bytes: usize,
}

/// Statistics of the requests served since the last sample.
#[derive(Debug)]
pub(crate) struct Served {
    /// Time from the first attempt to the response for reads and writes, in microseconds.
    pub(crate) latency: Histogram<u64>,
    pub(crate) writes: u64,
    pub(crate) large: u64,
    pub(crate) reads: u64,
    /// Number of write attempts that were refused or got no response.
    pub(crate) retries: u64,
    /// Number of failed write attempts whose outcome is unknown.
    pub(crate) unknown: u64,
    /// Number of reads that did not return the last acknowledged value.
    pub(crate) wrong: u64,
    pub(crate) examples: Vec<String>,
}

impl Served {
    pub(crate) fn new() -> Self {
        Self {
            latency: histogram(),
            writes: 0,
            large: 0,
            reads: 0,
            retries: 0,
            unknown: 0,
            wrong: 0,
            examples: Vec::new(),
        }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        // Both histograms have the same bounds, so every value fits.
        self.latency += other.latency;
        self.writes += other.writes;
        self.large += other.large;
        self.reads += other.reads;
        self.retries += other.retries;
        self.unknown += other.unknown;
        self.wrong += other.wrong;
        self.examples.extend(other.examples);
        self.examples.truncate(EXAMPLES);
    }

    fn took(&mut self, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        self.latency.saturating_record(micros);
    }
}

/// The state shared by the client tasks.
struct Shared {
    clients: Arc<Clients>,
    mix: Mix,
    stop: AtomicBool,
    served: Mutex<Served>,
}

impl Shared {
    fn note(&self, note: impl FnOnce(&mut Served)) {
        // Poisoning is ignored because no code panics while holding the lock.
        note(&mut self.served.lock().unwrap_or_else(PoisonError::into_inner));
    }

    fn value(&self, expected: &Expected) -> Vec<u8> {
        let bytes = if expected.large {
            self.mix.large_bytes
        } else {
            self.mix.value_bytes
        };
        expected.value(self.mix.seed, bytes)
    }
}

/// A running mixed load. Dropping it stops the clients.
pub(crate) struct MixedLoad {
    shared: Arc<Shared>,
    tasks: JoinSet<Result<Vec<Expected>, ClusterError>>,
}

impl MixedLoad {
    pub(crate) fn start(mix: Mix, clients: &Arc<Clients>) -> Self {
        let shared = Arc::new(Shared {
            clients: Arc::clone(clients),
            mix,
            stop: AtomicBool::new(false),
            served: Mutex::new(Served::new()),
        });
        let mut tasks = JoinSet::new();
        for number in 0..mix.clients {
            tasks.spawn(client(Arc::clone(&shared), number));
        }
        Self { shared, tasks }
    }

    /// Returns the statistics collected since the last call, and resets them.
    pub(crate) fn take(&self) -> Served {
        let mut taken = Served::new();
        self.shared
            .note(|served| std::mem::swap(served, &mut taken));
        taken
    }

    /// Returns the error of a client that has given up, if any.
    pub(crate) fn check(&mut self) -> Result<(), ClusterError> {
        match self.tasks.try_join_next() {
            Some(ended) => ended?.map(drop),
            None => Ok(()),
        }
    }

    /// Stops the clients and waits for their last responses. Returns every key with its expected
    /// value.
    pub(crate) async fn finish(&mut self) -> Result<Vec<(Expected, Vec<u8>)>, ClusterError> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        while let Some(ended) = self.tasks.join_next().await {
            let expected = ended??.into_iter();
            all.extend(expected.map(|expected| {
                let value = self.shared.value(&expected);
                (expected, value)
            }));
        }
        Ok(all)
    }
}

async fn client(shared: Arc<Shared>, number: usize) -> Result<Vec<Expected>, ClusterError> {
    let mut draws = Draws::new(&format!("client {number} of a mixed load"), shared.mix.seed);
    let mut keys = Keys::new(number);
    let mut due = Instant::now();
    while !shared.stop.load(Ordering::Relaxed) {
        let (reads, large) = (
            draws.between((1, 10)) <= READS_IN_TEN,
            draws.one_in(LARGE_EVERY),
        );
        let slot = keys.slot(draws.one_of(usize::MAX), large);
        // Use a random node. Most are not the leader and will forward the request.
        let node = draws.one_of(shared.clients.nodes());
        match keys.held(slot).filter(|_| reads) {
            Some(held) => read(&shared, &held, node).await?,
            None => write(&shared, &mut keys, slot, node).await?,
        }
        due += shared.mix.period;
        // Catch up by at most one period, because a burst of requests would mask the next outage.
        due = due.max(Instant::now() - shared.mix.period);
        sleep_until(due).await;
    }
    Ok(keys.into_expected())
}

async fn write(
    shared: &Shared,
    keys: &mut Keys,
    slot: usize,
    node: usize,
) -> Result<(), ClusterError> {
    let next = keys.next(slot);
    let value = shared.value(&next);
    let written = shared.clients.put(&next.key, &value, node).await;
    let written = written.map_err(|last| not_served(format!("a write of {}", next.key), last))?;
    shared.note(|served| {
        served.took(written.took);
        served.writes += 1;
        served.large += u64::from(next.large);
        served.retries += written.retries;
        served.unknown += written.unknown;
    });
    keys.acknowledged(slot, next, written.unknown > 0);
    Ok(())
}

async fn read(shared: &Shared, held: &Expected, node: usize) -> Result<(), ClusterError> {
    let began = Instant::now();
    let found = shared.clients.get(&held.key, node, WRITE).await;
    let found = found.map_err(|last| not_served(format!("a read of {}", held.key), last))?;
    let took = began.elapsed();
    let right = found.as_deref() == Some(shared.value(held).as_slice());
    shared.note(|served| {
        served.took(took);
        served.reads += 1;
        if !right {
            served.wrong += 1;
            if served.examples.len() < EXAMPLES {
                let (key, version) = (&held.key, held.version);
                let bytes = found.map_or(0, |found| found.len());
                let example =
                    format!("read {bytes} bytes for {key} that are not version {version}");
                served.examples.push(example);
            }
        }
    });
    Ok(())
}

fn not_served(what: String, last: String) -> ClusterError {
    ClusterError::NotServed {
        what,
        limit: WRITE,
        last,
    }
}

/// Checks that every node has the last acknowledged value of every key. Returns a description of
/// each mismatch.
pub(crate) async fn read_back(
    clients: &Clients,
    nodes: usize,
    expected: &[(Expected, Vec<u8>)],
) -> Result<Vec<String>, ClusterError> {
    let all = expected
        .iter()
        .flat_map(|it| (0..nodes).map(move |node| (node, it)));
    let mut reads = stream::iter(all)
        .map(|(node, (expected, value))| async move {
            (
                node,
                expected,
                clients.held(node, &expected.key, value).await,
            )
        })
        .buffer_unordered(READERS);
    let mut lost = Vec::new();
    while let Some((node, expected, held)) = reads.next().await {
        if let Held::Other(what) = held? {
            let (url, key, version) = (clients.url(node), &expected.key, expected.version);
            lost.push(format!(
                "the node at {url} has {what} for {key} instead of version {version}"
            ));
        }
    }
    Ok(lost)
}

/// Number of keys per client that hold small values.
const SMALL: usize = 24;

/// Number of keys per client that hold large values.
const LARGE: usize = 2;

/// A key and the version of its last acknowledged value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Expected {
    pub(crate) key: String,
    pub(crate) version: u64,
    large: bool,
}

/// The keys of one client.
#[derive(Debug)]
struct Keys {
    client: usize,
    /// The number of keys that each slot has retired.
    slots: Vec<u32>,
    /// The expected version for each slot's key, if it has been written.
    held: Vec<Option<u64>>,
    retired: Vec<Expected>,
    next: u64,
}

impl Keys {
    fn new(client: usize) -> Self {
        Self {
            client,
            slots: vec![0; SMALL + LARGE],
            held: vec![None; SMALL + LARGE],
            retired: Vec::new(),
            next: 1,
        }
    }

    /// Maps the random number `draw` to a slot for a large or small value.
    const fn slot(&self, draw: usize, is_large: bool) -> usize {
        if is_large {
            SMALL + draw % LARGE
        } else {
            draw % SMALL
        }
    }

    /// Returns the slot's key with the next version to write.
    fn next(&mut self, slot: usize) -> Expected {
        let version = self.next;
        self.next += 1;
        self.expected(slot, version)
    }

    /// Returns the slot's key and expected version, if it has been written.
    fn held(&self, slot: usize) -> Option<Expected> {
        let version = self.held.get(slot).copied().flatten()?;
        Some(self.expected(slot, version))
    }

    /// Records an acknowledged write. If `unknown` is true, an earlier attempt had an unknown
    /// outcome and the key is retired.
    fn acknowledged(&mut self, slot: usize, written: Expected, unknown: bool) {
        if let (Some(held), Some(generation)) = (self.held.get_mut(slot), self.slots.get_mut(slot))
        {
            *held = Some(written.version);
            if unknown {
                *held = None;
                *generation += 1;
                self.retired.push(written);
            }
        }
    }

    /// Returns every written key with its expected version, including retired keys.
    fn into_expected(mut self) -> Vec<Expected> {
        let mut all = mem::take(&mut self.retired);
        all.extend((0..self.slots.len()).filter_map(|slot| self.held(slot)));
        all
    }

    fn expected(&self, slot: usize, version: u64) -> Expected {
        let generation = self.slots.get(slot).copied().unwrap_or(0);
        Expected {
            key: format!("mixed-{}-{slot}-{generation}", self.client),
            version,
            large: slot >= SMALL,
        }
    }
}

impl Expected {
    /// Derives a value of `bytes` bytes from the seed, the key and the version.
    fn value(&self, seed: u64, bytes: usize) -> Vec<u8> {
        let mut value = vec![0; bytes];
        blake3::Hasher::new()
            .update(&seed.to_le_bytes())
            .update(&self.version.to_le_bytes())
            .update(self.key.as_bytes())
            .finalize_xof()
            .fill(&mut value);
        value
    }
}
