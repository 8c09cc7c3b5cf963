//! A three-node `kv` cluster whose nodes are child processes of this executable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quicraft_drills::client::Clients;
use quicraft_drills::layout::Layout;
use quicraft_drills::nodes::Nodes;
use quicraft_drills::observed::Observed;
use quicraft_drills::start::start;
use quicraft_drills::workload::Workload;
use tonic::codegen::http::StatusCode;

use super::footprint::{Footprint, disk_mib, memory_mib};
use super::http2::Http2;
use super::load::Store;
use crate::pair::Failure;
use crate::peers::PeerFailure;

/// The running nodes. Dropping this kills them.
pub(super) struct KvCluster {
    nodes: Nodes,
    clients: Arc<Clients>,
}

impl KvCluster {
    pub(super) async fn start(
        groups: u64,
        value_bytes: usize,
        connections: usize,
    ) -> Result<Self, Failure> {
        let mut nodes = Nodes::laid_out(Layout::new(3, groups)?)?;
        let workload = Workload::new(1, groups, value_bytes);
        let started = start(&mut nodes, workload, connections, &mut Observed::default()).await;
        match started {
            Ok(clients) => Ok(Self { nodes, clients }),
            Err(error) => {
                nodes.kill_all().await;
                eprint!("{}", nodes.logs());
                Err(error.into())
            }
        }
    }

    /// Creates a client for `requests` concurrent requests. Writes go to the leader, and reads
    /// rotate through the nodes.
    pub(super) async fn client(&self, requests: usize) -> Result<KvClient, PeerFailure> {
        let (mut nodes, mut leaders) = (Vec::new(), BTreeMap::new());
        for (place, url) in self.nodes.urls().iter().enumerate() {
            let node = Http2::connect(url, requests).await?;
            for group in self.clients.status(place).await?.led() {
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

    /// Measures memory and disk usage, then kills and restarts all nodes to measure the restart
    /// time.
    pub(super) async fn footprint(&mut self) -> Result<Footprint, Failure> {
        let pids = (0..self.nodes.len()).filter_map(|node| self.nodes.pid(node));
        let memory_mib = memory_mib(pids)?;
        let disk_mib = disk_mib(self.nodes.folder())?;
        self.nodes.kill_all().await;
        let killed = Instant::now();
        self.nodes.start_all()?;
        self.clients.write(0).await?;
        Ok(Footprint {
            memory_mib,
            disk_mib,
            restart_s: killed.elapsed().as_secs_f64(),
        })
    }

    pub(super) async fn stop(mut self) -> Result<(), Failure> {
        match self.nodes.stop().await.as_slice() {
            [] => Ok(()),
            faults => Err(faults.join("; ").into()),
        }
    }
}

#[derive(Clone)]
pub(super) struct KvClient {
    nodes: Arc<[Http2]>,
    /// The connection to each group's leader, keyed by group ID.
    leaders: Arc<BTreeMap<u64, Http2>>,
    workload: Workload,
}

impl KvClient {
    async fn ask(
        &self,
        node: &Http2,
        method: &str,
        number: u64,
        key: &str,
        body: Bytes,
    ) -> Result<(), PeerFailure> {
        let request = node.request(method, &format!("/kv/{key}")).body(())?;
        let answer = node.ask(number, request, body).await?;
        if answer.status == StatusCode::OK {
            return Ok(());
        }
        let said = String::from_utf8_lossy(&answer.body);
        Err(format!("{} for {key}: {said}", answer.status).into())
    }
}

impl Store for KvClient {
    async fn write(&self, number: u64) -> Result<(), PeerFailure> {
        let key = self.workload.key(number);
        let leader = self.leaders.get(&self.workload.group(&key));
        let leader = leader.ok_or("the key's group has no leader")?;
        let value = self.workload.value(number).into();
        self.ask(leader, "PUT", number, &key, value).await
    }

    async fn read(&self, number: u64) -> Result<(), PeerFailure> {
        let key = self.workload.key(number);
        let node = &self.nodes[usize::try_from(number)? % self.nodes.len()];
        self.ask(node, "GET", number, &key, Bytes::new()).await
    }
}
