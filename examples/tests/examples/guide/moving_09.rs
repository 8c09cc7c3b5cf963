//! A running openraft 0.9 cluster migrates from HTTP to Quicraft one node at a time, while a client
//! writes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::extract::State;
use axum::routing::post;
use axum::{Json, Router};
use openraft_memstore09::{ClientRequest, MemStore, TypeConfig};
use openraft09::error::{InstallSnapshotError, RemoteError, Unreachable};
use openraft09::network::RPCOption;
use openraft09::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft09::storage::Adaptor;
use openraft09::{Config, RaftNetwork, RaftNetworkFactory};
use quicraft_transport::openraft_09::{RaftFactory, StateMachineSnapshots, serve, timing};
use quicraft_transport::{Registration, Transport};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::moving::{DEADLINE, GROUP, Home, LIMIT, Release, homes, transport};
use super::network_09::{Failure, Network};

type Raft = openraft09::Raft<TypeConfig>;
type Rafts = Arc<Mutex<BTreeMap<u64, Raft>>>;

/// The application's own network: JSON over HTTP.
#[derive(Clone)]
struct Http {
    addresses: BTreeMap<u64, SocketAddr>,
    client: reqwest::Client,
    /// The number of requests that peers have responded to, in the whole cluster.
    responses: Arc<AtomicU64>,
    target: u64,
}

impl Http {
    async fn post<T, E>(&self, route: &str, request: impl Serialize) -> Result<T, Failure<E>>
    where
        T: DeserializeOwned,
        E: std::error::Error + DeserializeOwned,
    {
        let url = format!("http://{}/{route}", self.addresses[&self.target]);
        let sent = async {
            self.client
                .post(url)
                .json(&request)
                .send()
                .await?
                .json()
                .await
        };
        let response: Result<T, _> = sent.await.map_err(|error| Unreachable::new(&error))?;
        self.responses.fetch_add(1, Ordering::Relaxed);
        response.map_err(|error| RemoteError::new(self.target, error).into())
    }
}

impl RaftNetworkFactory<TypeConfig> for Http {
    type Network = Self;

    async fn new_client(&mut self, target: u64, (): &()) -> Self {
        Self {
            target,
            ..self.clone()
        }
    }
}

impl RaftNetwork<TypeConfig> for Http {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, Failure> {
        self.post("append", request).await
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, Failure<InstallSnapshotError>> {
        self.post("snapshot", request).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _: RPCOption,
    ) -> Result<VoteResponse<u64>, Failure> {
        self.post("vote", request).await
    }
}

fn routes(raft: Raft) -> Router {
    let append = async |State::<Raft>(raft), Json(rpc)| Json(raft.append_entries(rpc).await);
    let snapshot = async |State::<Raft>(raft), Json(rpc)| Json(raft.install_snapshot(rpc).await);
    let vote = async |State::<Raft>(raft), Json(rpc)| Json(raft.vote(rpc).await);
    Router::new()
        .route("/append", post(append))
        .route("/snapshot", post(snapshot))
        .route("/vote", post(vote))
        .with_state(raft)
}

struct Node {
    raft: Raft,
    server: Option<JoinHandle<()>>,
    transport: Option<(Transport, Registration)>,
}

impl Node {
    async fn stop(self) {
        self.raft.shutdown().await.unwrap();
        if let Some(server) = self.server {
            server.abort();
            drop(server.await);
        }
        if let Some((transport, _)) = self.transport {
            assert!(transport.shutdown(DEADLINE).await.tasks_ended);
        }
    }
}

struct Cluster {
    homes: BTreeMap<u64, Home>,
    stores: BTreeMap<u64, Arc<MemStore>>,
    http: Http,
    rafts: Rafts,
}

impl Cluster {
    fn new() -> Self {
        let homes = homes(1..=3);
        // A pooled connection would keep reaching a node that has been stopped.
        let client = reqwest::Client::builder().pool_max_idle_per_host(0);
        Self {
            stores: homes.keys().map(|&id| (id, Arc::default())).collect(),
            http: Http {
                addresses: homes
                    .iter()
                    .map(|(&id, home)| (id, home.http_address()))
                    .collect(),
                client: client.build().unwrap(),
                responses: Arc::default(),
                target: 0,
            },
            homes,
            rafts: Rafts::default(),
        }
    }

    async fn start(&self, id: u64, release: Release) -> Node {
        let config = Arc::new(Config {
            heartbeat_interval: 100,
            election_timeout_min: 500,
            election_timeout_max: 1_000,
            ..Config::default()
        });
        let (log, machine) = Adaptor::new(Arc::clone(&self.stores[&id]));
        let start = || transport(&self.homes, id, timing(&config));
        let transport = (release != Release::Http).then(start);
        let network = if let Some(transport) = &transport {
            let snapshots = StateMachineSnapshots::<TypeConfig>::sending();
            let network = RaftFactory::new(&transport.handle(), GROUP, snapshots);
            if release == Release::Both {
                Network::Both(network.beside(self.http.clone()))
            } else {
                Network::Quicraft(network)
            }
        } else {
            Network::Http(self.http.clone())
        };
        let raft = Raft::new(id, config, network, log, machine).await.unwrap();
        let transport = transport.map(|transport| {
            let snapshots = StateMachineSnapshots::receiving(raft.clone());
            let serving = serve(&transport.handle(), GROUP, raft.clone(), snapshots).unwrap();
            (transport, serving)
        });
        let mut server = None;
        if release != Release::Quicraft {
            let listener = self.homes[&id].http_listener();
            let serving = axum::serve(listener, routes(raft.clone()));
            server = Some(tokio::spawn(async move { serving.await.unwrap() }));
        }
        self.rafts.lock().unwrap().insert(id, raft.clone());
        Node {
            raft,
            server,
            transport,
        }
    }
}

/// Writes through whichever node leads, and returns the log index of the write.
async fn write(rafts: &Rafts, number: u64) -> u64 {
    let request = ClientRequest {
        client: number.to_string(),
        serial: 1,
        status: "kept".to_owned(),
    };
    let written = async {
        loop {
            let running: Vec<_> = rafts.lock().unwrap().values().cloned().collect();
            for raft in running {
                if let Ok(written) = raft.client_write(request.clone()).await {
                    return written.log_id.index;
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    let written = timeout(DEADLINE, written).await;
    written.unwrap_or_else(|_| panic!("write {number} failed"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn openraft_09_cluster_migrates_one_node_at_a_time_under_load() {
    let cluster = Cluster::new();
    let mut nodes = BTreeMap::new();
    for id in 1..=3 {
        nodes.insert(id, cluster.start(id, Release::Http).await);
    }
    nodes[&1]
        .raft
        .initialize(BTreeSet::from([1, 2, 3]))
        .await
        .unwrap();

    // The number of acknowledged writes and the log index of the last one.
    let (progress, mut written) = watch::channel((0, 0));
    let rafts = Arc::clone(&cluster.rafts);
    let client = tokio::spawn(async move {
        let mut count = 0;
        while progress
            .send((count + 1, write(&rafts, count).await))
            .is_ok()
        {
            count += 1;
        }
        count + 1
    });
    let mut replicate_more = async |nodes: &BTreeMap<u64, Node>| {
        let wanted = written.borrow().0 + 20;
        let (_, index) = *written.wait_for(|now| now.0 >= wanted).await.unwrap();
        for node in nodes.values() {
            let applied = node.raft.wait(Some(LIMIT));
            applied
                .applied_index_at_least(Some(index), "")
                .await
                .unwrap();
        }
    };
    let responses = || cluster.http.responses.load(Ordering::Relaxed);
    for release in [Release::Both, Release::Quicraft] {
        for id in 1..=3 {
            replicate_more(&nodes).await;
            cluster.rafts.lock().unwrap().remove(&id);
            nodes.remove(&id).unwrap().stop().await;
            nodes.insert(id, cluster.start(id, release).await);
        }
        // Once all links are up, HTTP falls silent although it is still available.
        let silent = async {
            let mut before = None;
            while before.replace(responses()) != Some(responses()) {
                replicate_more(&nodes).await;
            }
        };
        timeout(LIMIT, silent)
            .await
            .expect("HTTP is no longer used");
    }
    drop(written);
    let count = client.await.unwrap();
    let last = write(&cluster.rafts, count).await;
    for (id, node) in &nodes {
        let applied = node.raft.wait(Some(LIMIT));
        applied
            .applied_index_at_least(Some(last), "")
            .await
            .unwrap();
        let stored = cluster.stores[id].get_state_machine().await.client_status;
        let lost = (0..=count).find(|number| !stored.contains_key(&number.to_string()));
        assert_eq!(lost, None, "node {id}");
    }
    for node in nodes.into_values() {
        node.stop().await;
    }
}
