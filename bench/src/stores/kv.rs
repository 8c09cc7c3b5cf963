//! A three-node `kv` cluster whose nodes are child processes of this executable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quicraft_drills::client::Clients;
use quicraft_drills::layout::Layout;
use quicraft_drills::nodes::Nodes;
use quicraft_drills::workload::Workload;
use tokio::time::sleep;
use tonic::codegen::http::StatusCode;

use super::Client;
use super::http2::{Http2, get};
use crate::Failure;

/// How long the nodes may take to become ready.
const READY_LIMIT: Duration = Duration::from_secs(120);

/// The interval between readiness checks.
const POLL: Duration = Duration::from_millis(200);

/// The number of idle connections that [`KvCluster::write_anywhere`] keeps to each node.
const CONNECTIONS: usize = 32;

/// The running nodes. Dropping this kills them.
pub(crate) struct KvCluster {
    nodes: Nodes,
    clients: Clients,
}

impl KvCluster {
    /// Starts a new cluster and waits until it is ready.
    pub(crate) async fn start(groups: u64, value_bytes: usize) -> Result<Self, Failure> {
        let mut nodes = Nodes::laid_out(Layout::new(3, groups)?)?;
        let workload = Workload::new(1, groups, value_bytes);
        let clients = Clients::new(nodes.urls(), groups, CONNECTIONS, workload)?;
        nodes.start_all()?;
        let mut cluster = Self { nodes, clients };
        if let Err(error) = cluster.ready().await {
            cluster.nodes.kill_all().await;
            eprint!("{}", cluster.nodes.logs());
            return Err(error);
        }
        Ok(cluster)
    }

    /// Waits until every node has reported that it is ready.
    pub(crate) async fn ready(&mut self) -> Result<(), Failure> {
        let started = Instant::now();
        for url in self.nodes.urls() {
            loop {
                self.nodes.check()?;
                let last = match get(&url, "/readyz").await {
                    Ok(response) if response.status == StatusCode::OK => break,
                    Ok(response) => String::from_utf8_lossy(&response.body).into_owned(),
                    Err(error) => error.to_string(),
                };
                if started.elapsed() > READY_LIMIT {
                    return Err(format!("{url} is not ready after {READY_LIMIT:?}: {last}").into());
                }
                sleep(POLL).await;
            }
        }
        Ok(())
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        let nodes = 0..self.nodes.len();
        nodes.filter_map(|node| self.nodes.pid(node)).collect()
    }

    /// Returns the size of the largest `/metrics` page of any node.
    pub(crate) async fn metrics_bytes(&self) -> Result<usize, Failure> {
        let mut largest = 0;
        for url in self.nodes.urls() {
            let page = get(&url, "/metrics").await;
            largest = largest.max(page?.body.len());
        }
        Ok(largest)
    }

    /// Performs write `number` through any node, and retries until it is acknowledged.
    pub(crate) async fn write_anywhere(&self, number: u64) -> Result<(), Failure> {
        self.clients.write(number).await?;
        Ok(())
    }

    /// Kills the node that leads the group of write `number`, and returns the time of the signal.
    pub(crate) async fn kill_leader_of(&mut self, number: u64) -> Result<Instant, Failure> {
        let workload = self.clients.workload();
        let group = workload.group(&workload.key(number));
        for node in 0..self.nodes.len() {
            if self.clients.status(node).await?.led().contains(&group) {
                return Ok(self.nodes.kill(node).await?.into_std());
            }
        }
        Err(format!("group {group} has no leader").into())
    }

    /// Kills all nodes and starts them again. Returns the time at which the last node had exited.
    pub(crate) async fn restart(&mut self) -> Result<Instant, Failure> {
        self.nodes.kill_all().await;
        let killed = Instant::now();
        self.nodes.start_all()?;
        Ok(killed)
    }

    /// Creates a client for `requests` concurrent requests, which sends each write to the group's
    /// leader.
    pub(crate) async fn client_of_leaders(&self, requests: usize) -> Result<KvClient, Failure> {
        let (mut nodes, mut leaders) = (Vec::new(), BTreeMap::new());
        for (index, url) in self.nodes.urls().iter().enumerate() {
            let node = Http2::connect(url, requests).await?;
            for group in self.clients.status(index).await?.led() {
                leaders.insert(group, node.clone());
            }
            nodes.push(node);
        }
        Ok(KvClient {
            nodes: nodes.into(),
            leaders: Arc::new(leaders),
            workload: *self.clients.workload(),
        })
    }

    pub(crate) async fn stop(mut self) -> Result<(), Failure> {
        match self.nodes.stop().await.as_slice() {
            [] => Ok(()),
            faults => Err(faults.join("; ").into()),
        }
    }
}

#[derive(Clone)]
pub(crate) struct KvClient {
    nodes: Arc<[Http2]>,
    /// The connection to each group's leader, by group ID.
    leaders: Arc<BTreeMap<u64, Http2>>,
    workload: Workload,
}

impl KvClient {
    /// Returns the ID of the group that write `number` goes to.
    pub(crate) fn group_of(&self, number: u64) -> u64 {
        self.workload.group(&self.workload.key(number))
    }

    async fn send(
        &self,
        node: &Http2,
        method: &str,
        number: u64,
        key: &str,
        body: Bytes,
    ) -> Result<(), Failure> {
        let request = node.request(method, &format!("/kv/{key}")).body(())?;
        node.send(number, request, body).await?.expect_ok(key)
    }
}

impl Client for KvClient {
    async fn write(&self, number: u64) -> Result<(), Failure> {
        let key = self.workload.key(number);
        let leader = self.leaders.get(&self.workload.group(&key));
        let node = leader.unwrap_or(&self.nodes[usize::try_from(number)? % self.nodes.len()]);
        let value = self.workload.value(number).into();
        self.send(node, "PUT", number, &key, value).await
    }

    async fn read(&self, number: u64) -> Result<(), Failure> {
        let key = self.workload.key(number);
        let node = &self.nodes[usize::try_from(number)? % self.nodes.len()];
        self.send(node, "GET", number, &key, Bytes::new()).await
    }
}
