//! Measures the load that one program carries. `make released-load` builds it, unchanged, against
//! earlier releases too, so it may use only what 0.1.4 has.
//!
//! Four nodes with default settings run in this process, on real sockets and files. Each shard has three
//! replicas. The arguments are the number of shards, and the duration of each workload in milliseconds.
//! Each line of the output has a workload, its calls per second and the highest number of threads.

#![expect(clippy::print_stdout, reason = "the output is the result")]

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quicraft::{Node, Queryable, Shard, StateMachine};
use quicraft_certs::{Authority, ClusterName, CredentialStore, NodeId};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

type AnyError = Box<dyn std::error::Error + Send + Sync>;

const NODES: u64 = 4;
const CLIENTS: u32 = 64;
const WATCHERS: u32 = 2_000;
const VALUE_BYTES: usize = 128;
const WARM_UP: Duration = Duration::from_millis(200);

#[derive(Default, Serialize, Deserialize)]
struct Store {
    values: BTreeMap<u32, String>,
    revision: u64,
}

impl StateMachine for Store {
    type Command = (u32, String);
    type Response = ();

    fn apply(&mut self, (key, value): (u32, String)) {
        self.values.insert(key, value);
        self.revision += 1;
    }
}

impl Queryable for Store {
    type Query = u32;
    type Output = Option<String>;

    fn query(&self, key: &u32) -> Option<String> {
        self.values.get(key).cloned()
    }
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Write,
    Read,
    Query,
}

/// The handles to one shard.
struct Handles {
    /// The handles of the nodes that have a replica.
    local: Vec<Shard<Store>>,
    /// The handle of the node that has none.
    remote: Shard<Store>,
}

/// The running clients of one workload.
#[derive(Default)]
struct Workload {
    clients: JoinSet<Result<(), AnyError>>,
    calls: Arc<AtomicU64>,
}

impl Workload {
    /// Starts clients that each make one call after another, with the handle that `shard_of` returns for
    /// their number.
    fn calling(call: Call, shard_of: impl Fn(u32) -> Shard<Store>) -> Self {
        let mut workload = Self::default();
        for key in 0..CLIENTS {
            let shard = shard_of(key);
            let calls = Arc::clone(&workload.calls);
            workload.clients.spawn(async move {
                loop {
                    match call {
                        Call::Write => shard.propose((key, "x".repeat(VALUE_BYTES))).await?,
                        Call::Read => drop(shard.read(|store| store.query(&key)).await?),
                        Call::Query => drop(shard.query(key).await?),
                    }
                    calls.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        workload
    }

    /// Starts the watchers, and a writer that changes every shard as soon as all watchers have seen the
    /// previous change.
    fn watching(shards: &[Handles]) -> Self {
        let mut workload = Self::default();
        let woken = Arc::new(Semaphore::new(0));
        for number in 0..WATCHERS {
            let shard = local(shards, number);
            let woken = Arc::clone(&woken);
            let calls = Arc::clone(&workload.calls);
            workload.clients.spawn(async move {
                let mut seen = 0;
                loop {
                    let newer = move |store: &Store| Some(store.revision).filter(|&now| now > seen);
                    seen = shard.wait_for(newer).await?;
                    calls.fetch_add(1, Ordering::Relaxed);
                    woken.add_permits(1);
                }
            });
        }
        let written: Vec<_> = shards.iter().map(|shard| shard.local[0].clone()).collect();
        workload.clients.spawn(async move {
            loop {
                woken.acquire_many(WATCHERS).await?.forget();
                let writes = written
                    .iter()
                    .map(|shard| shard.propose((0, String::new())));
                futures_util::future::try_join_all(writes).await?;
            }
        });
        workload
    }

    /// Lets the clients run for `duration`, stops them, and prints the result.
    async fn measure(mut self, name: &str, duration: Duration) -> Result<(), AnyError> {
        sleep(WARM_UP).await;
        let start = Instant::now();
        let calls_before = self.calls.load(Ordering::Relaxed);
        let mut threads = 0;
        while start.elapsed() < duration {
            sleep(Duration::from_millis(50)).await;
            threads = threads.max(std::fs::read_dir("/proc/self/task")?.count());
        }
        let calls = self.calls.load(Ordering::Relaxed) - calls_before;
        let rate = calls as f64 / start.elapsed().as_secs_f64();
        if let Some(ended) = self.clients.try_join_next() {
            ended??;
        }
        self.clients.shutdown().await;
        println!("{name} {rate:.0} {threads}");
        Ok(())
    }
}

/// Returns the handle for the client with this `number`, so that all replicas get equally many clients.
fn local(shards: &[Handles], number: u32) -> Shard<Store> {
    let number = number as usize;
    let replicas = &shards[number % shards.len()].local;
    replicas[number / shards.len() % replicas.len()].clone()
}

async fn start(directory: &Path, shards: u32) -> Result<Vec<Node>, AnyError> {
    let authority = Authority::new(ClusterName::new("load.example")?)?;
    let sockets = (0..NODES).map(|_| UdpSocket::bind("127.0.0.1:0"));
    let sockets = sockets.collect::<Result<Vec<_>, _>>()?;
    let addresses = sockets.into_iter().map(|socket| socket.local_addr());
    let addresses = addresses.collect::<Result<Vec<_>, _>>()?;
    let mut nodes = Vec::new();
    for id in 1..=NODES {
        let credentials = authority.issue(NodeId::new(id)?)?.credentials(&authority)?;
        let builder = Node::builder(directory.join(id.to_string()))
            .credential_store(CredentialStore::new(credentials))
            .members((1..).zip(&addresses))
            .shards::<Store>("store", shards)
            .replicas("store", 3)
            .queries::<Store>();
        nodes.push(builder.start().await?);
    }
    for node in &nodes {
        node.wait_until_ready(Duration::from_secs(60)).await?;
    }
    Ok(nodes)
}

fn handles(nodes: &[Node], number: u32) -> Result<Handles, AnyError> {
    let mut local = Vec::new();
    let mut remote = None;
    for node in nodes {
        let shard = node.shards("store")?.get(number).ok_or("no such shard")?;
        if shard.replicas().contains(&node.id()) {
            local.push(shard);
        } else {
            remote = Some(shard);
        }
    }
    let remote = remote.ok_or("every node has a replica")?;
    Ok(Handles { local, remote })
}

#[tokio::main]
async fn main() -> Result<(), AnyError> {
    let mut numbers = std::env::args().filter_map(|argument| argument.parse::<u32>().ok());
    let count = numbers.next().unwrap_or(1);
    let duration = Duration::from_millis(numbers.next().unwrap_or(1_000).into());

    let directory = tempfile::tempdir()?;
    let nodes = start(directory.path(), count).await?;
    let shards = (0..count).map(|number| handles(&nodes, number));
    let shards = shards.collect::<Result<Vec<_>, _>>()?;

    for (name, call) in [
        ("write", Call::Write),
        ("read", Call::Read),
        ("local-query", Call::Query),
    ] {
        let workload = Workload::calling(call, |client| local(&shards, client));
        workload.measure(name, duration).await?;
    }
    let remote = |client: u32| shards[(client % count) as usize].remote.clone();
    let workload = Workload::calling(Call::Query, remote);
    workload.measure("remote-query", duration).await?;
    let workload = Workload::watching(&shards);
    workload.measure("watchers", duration).await?;

    futures_util::future::try_join_all(nodes.iter().map(Node::shutdown)).await?;
    Ok(())
}
