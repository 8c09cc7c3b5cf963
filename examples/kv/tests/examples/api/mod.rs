//! Tests of `kv`'s HTTP API with a real client, against nodes that run in this process.

mod admin;
mod cluster;
mod keys;
mod network;
mod page;

use std::sync::Arc;
use std::time::Duration;

use openraft::RaftMetrics;
use quicraft_examples::kv::http::{Network, router, serve};
use quicraft_examples::kv::{
    Config, DataFolder, KvGroup, KvHost, LinkStatus, NetworkStatus, Settings, Store, StoreOptions,
    TypeConfig,
};
use quicraft_transport::openraft_010::FileSnapshots;
use redb::backends::InMemoryBackend;
use reqwest::{Method, Response};
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use self::network::Wires;
use crate::support::{CLUSTER, LONG};

const GROUPS: u64 = 2;
const REQUESTS: usize = 2;
const WAIT: Option<Duration> = Some(LONG);

/// A network with one peer.
struct OnePeer;

impl Network for OnePeer {
    fn status(&self) -> NetworkStatus {
        NetworkStatus::new(vec![LinkStatus::new(9)])
    }

    fn forget(&self, peer: u64) -> bool {
        peer == 9
    }
}

/// A node and its HTTP server.
struct Front {
    host: Arc<KvHost>,
    url: String,
    client: reqwest::Client,
    stop: oneshot::Sender<()>,
    server: JoinHandle<std::io::Result<()>>,
    _folder: TempDir,
    /// Set only for a node that was started on its own.
    _wires: Option<Wires>,
}

impl Front {
    /// Starts node 1 with the given peers, none of which is running.
    async fn start(peers: &[u64], request_timeout_ms: u64) -> Self {
        let wires = Wires::new(1);
        let peers: Vec<_> = peers
            .iter()
            .map(|id| format!("{id}=n{id}:1@n{id}:2"))
            .collect();
        let front = Self::on(&wires, 1, &peers, 1_000, request_timeout_ms).await;
        Self {
            _wires: Some(wires),
            ..front
        }
    }

    /// Starts nodes 1 and 2 as a cluster.
    async fn two(wires: &Wires, election_ms: u64, request_timeout_ms: u64) -> (Self, Self) {
        let on = async |node: u64, other: u64| {
            let peer = format!("{other}={}@n{other}:2", wires.address(other));
            Self::on(wires, node, &[peer], election_ms, request_timeout_ms).await
        };
        let (one, two) = (on(1, 2).await, on(2, 1).await);
        for front in [&one, &two] {
            front.formed().await;
        }
        (one, two)
    }

    async fn on(
        wires: &Wires,
        node: u64,
        peers: &[String],
        election_ms: u64,
        request_timeout_ms: u64,
    ) -> Self {
        let parent = tempfile::tempdir().unwrap();
        let folder = DataFolder::open(parent.path(), CLUSTER, node).unwrap();
        let settings = Settings::from_toml(&format!(
            "cluster = {CLUSTER:?}
            node = {node}
            data = {:?}
            listen = '{}'
            http = '127.0.0.1:2'
            peers = {peers:?}
            ca = 'ca.pem'
            cert = 'cert.pem'
            key = 'key.pem'
            groups = {GROUPS}
            read-only-admin = false
            election-min-ms = {election_ms}
            election-max-ms = {}
            max-requests = {REQUESTS}
            request-timeout-ms = {request_timeout_ms}",
            folder.path(),
            wires.address(node),
            2 * election_ms,
        ));
        let config = Config::new(settings.unwrap()).unwrap();
        let snapshots = FileSnapshots::new(folder.path());
        let backend = InMemoryBackend::new();
        let store = Store::open_on(folder, backend, StoreOptions::default()).unwrap();
        let host = KvHost::start(config, store, wires.handle(node), snapshots)
            .await
            .unwrap();
        let host = Arc::new(host);

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let (stop, stopped) = oneshot::channel::<()>();
        let stopped = async move { drop(stopped.await) };
        let server = tokio::spawn(serve(
            listener,
            router(Arc::clone(&host), Box::new(OnePeer)),
            stopped,
        ));
        let redirect = reqwest::redirect::Policy::none();
        let client = reqwest::Client::builder()
            .redirect(redirect)
            .no_proxy()
            .build()
            .unwrap();
        Self {
            host,
            url,
            client,
            stop,
            server,
            _folder: parent,
            _wires: None,
        }
    }

    async fn formed(&self) {
        let formed = self.host.manager().wait_for_cluster_formation(LONG);
        formed.await.unwrap();
    }

    /// Waits until `/readyz` succeeds. The cluster can form a moment earlier, while the meta group
    /// still applies its first entries.
    async fn ready(&self) {
        let ready = async { while !self.get("/readyz").await.status().is_success() {} };
        tokio::time::timeout(LONG, ready).await.unwrap();
    }

    async fn with_leaders(self) -> Self {
        self.formed().await;
        for group in self.host.groups().values() {
            settle(group).await;
        }
        self
    }

    async fn ask(&self, method: Method, path: &str, body: impl Into<reqwest::Body>) -> Response {
        let url = format!("{}{path}", self.url);
        self.client
            .request(method, url)
            .body(body)
            .send()
            .await
            .unwrap()
    }

    async fn get(&self, path: &str) -> Response {
        self.ask(Method::GET, path, "").await
    }

    async fn post(&self, path: &str, body: Value) -> Response {
        let request = self.client.post(format!("{}{path}", self.url));
        request.json(&body).send().await.unwrap()
    }

    async fn stop(self) {
        self.host.shutdown().await.unwrap();
        self.stop.send(()).unwrap();
        self.server.await.unwrap().unwrap();
    }

    /// Stops both nodes concurrently. Otherwise the second would wait in vain to transfer its
    /// leaderships.
    async fn stop_both(one: Self, two: Self) {
        tokio::join!(one.stop(), two.stop());
    }
}

async fn json(response: Response) -> Value {
    response.json().await.unwrap()
}

/// Checks the JSON body that every error response has.
async fn check_error(response: Response, group: Option<u64>, leader: Option<u64>) {
    let body = json(response).await;
    assert!(!body["error"].as_str().unwrap().is_empty());
    assert_eq!(body["group"].as_u64(), group, "{body}");
    assert_eq!(body["leader"].as_u64(), leader, "{body}");
    let unknown = body["error"] == "unknown";
    assert_eq!(body["reason"].is_string(), unknown, "{body}");
    assert_eq!(body.as_object().unwrap().len(), 3 + usize::from(unknown));
}

/// Waits until this node leads, holds a lease and has committed its first entry. Returns the last
/// log index.
async fn settle(group: &KvGroup) -> u64 {
    let settled = |m: &RaftMetrics<TypeConfig>| {
        let applied = m.last_applied.map(|id| id.index);
        m.last_quorum_acked.is_some() && applied.is_some() && applied == m.last_log_index
    };
    let raft = group.raft();
    let metrics = raft.wait(WAIT).metrics(settled, "this node leads").await;
    metrics.unwrap().last_log_index.unwrap()
}
