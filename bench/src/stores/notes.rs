//! A three-node cluster of the `notes` example, with default settings.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quicraft_certs::{Authority, ClusterName, NodeId};
use quicraft_drills::workload::Workload;
use quicraft_manager::ShardFamily;
use serde::Deserialize;
use tokio::process::Command;
use tokio::time::sleep;

use super::http2::{Http2, get};
use super::processes::{Member, Processes};
use super::{Client, Routing, text_value};
use crate::Failure;

/// How long the cluster may take to accept a write, or to become ready.
const START: Duration = Duration::from_secs(120);

/// A node copies its links' counters to its metrics once per second.
const METRICS_AGE_MAX: Duration = Duration::from_millis(1_200);

/// Returns the path at which cargo puts the example's production build, if that exists.
pub(crate) fn default_program() -> Result<PathBuf, Failure> {
    let program = std::env::current_exe()?.with_file_name("../production/examples/notes");
    if !program.try_exists()? {
        let build = "cargo build --profile production -p quicraft --example notes";
        return Err(format!("run `{build}` first, or pass --notes").into());
    }
    Ok(program)
}

/// The running nodes. Dropping this kills them.
pub(crate) struct NotesCluster {
    program: PathBuf,
    pub(crate) nodes: Processes,
    shards: ShardFamily,
    workload: Workload,
}

impl NotesCluster {
    /// Starts a new cluster and waits until it is ready.
    pub(crate) async fn start(
        program: &Path,
        shards: u32,
        value_bytes: usize,
    ) -> Result<Self, Failure> {
        let mut cluster = Self {
            program: program.to_owned(),
            nodes: Processes::new()?,
            shards: ShardFamily::new("notes", shards)?,
            workload: Workload::new(1, 1, value_bytes),
        };
        let authority = Authority::new(ClusterName::new("notes.test")?)?;
        for id in 1..=3 {
            let credentials = cluster.nodes.directory().join(format!("credentials-{id}"));
            fs::create_dir(&credentials)?;
            authority.issue(NodeId::new(id)?)?.write(&credentials)?;
        }
        cluster.nodes.start(cluster.commands())?;
        cluster.nodes.retry(START, check_ready).await?;
        Ok(cluster)
    }

    fn commands(&self) -> Vec<Command> {
        let members = || (1..).zip(&self.nodes.members);
        let all: Vec<_> = members()
            .map(|(id, member)| format!("--member={id}=127.0.0.1:{}", member.peers))
            .collect();
        let commands = members().map(|(id, member)| {
            let path = |name: &str| self.nodes.directory().join(format!("{name}-{id}"));
            let mut command = Command::new(&self.program);
            command.arg("--data").arg(path("data")).args(&all);
            command.arg("--credentials").arg(path("credentials"));
            command.arg(format!("--http=127.0.0.1:{}", member.clients));
            command.arg(format!("--shards={}", self.shards.shards()));
            command
        });
        commands.collect()
    }

    /// Creates a client for `requests` concurrent requests.
    pub(crate) async fn client(
        &self,
        requests: usize,
        routing: Routing,
    ) -> Result<NotesClient, Failure> {
        let leaders = match routing {
            Routing::Spread => None,
            Routing::Leaders => Some(self.leaders().await?.into()),
        };
        Ok(NotesClient {
            nodes: Http2::connect_all(&self.nodes.members, requests).await?,
            leaders,
            shards: self.shards.clone(),
            workload: self.workload,
        })
    }

    /// Returns the index of each shard's leader among the members.
    async fn leaders(&self) -> Result<Vec<usize>, Failure> {
        #[derive(Deserialize)]
        struct Status {
            groups: Vec<Group>,
        }
        #[derive(Deserialize)]
        struct Group {
            name: String,
            leader: Option<usize>,
        }

        let status = get(&self.nodes.members[0].url(), "/admin/status").await?;
        let Status { groups } = serde_json::from_slice(&status.body)?;
        let leader_of = |shard| {
            let name = format!("notes/{shard}");
            let leader = groups.iter().find(|it| it.name == name);
            let index = leader.and_then(|it| it.leader?.checked_sub(1));
            index.ok_or_else(|| format!("{name} has no leader").into())
        };
        (0..self.shards.shards()).map(leader_of).collect()
    }

    /// Returns the number of append requests that the nodes have received.
    pub(crate) async fn appends(&self) -> Result<f64, Failure> {
        sleep(METRICS_AGE_MAX).await;
        let mut total = 0.0;
        for member in &self.nodes.members {
            let page = get(&member.url(), "/metrics").await?.body;
            for line in str::from_utf8(&page)?.lines() {
                if let Some((series, value)) = line.rsplit_once(' ')
                    && series.starts_with("quicraft_lane_served_total{")
                    && series.contains("lane=\"append\"")
                {
                    total += value.parse::<f64>()?;
                }
            }
        }
        Ok(total)
    }

    /// Kills all nodes, starts them again and waits for a write. Returns the time at which the last
    /// node had exited.
    pub(crate) async fn restart(&mut self) -> Result<Instant, Failure> {
        let killed = self.nodes.kill().await?;
        self.nodes.start(self.commands())?;
        let write = async |members: &[Member]| {
            let client = NotesClient {
                nodes: Http2::connect_all(members, 1).await?,
                leaders: None,
                shards: self.shards.clone(),
                workload: self.workload,
            };
            client.write(0).await
        };
        self.nodes.retry(START, write).await?;
        Ok(killed)
    }
}

async fn check_ready(members: &[Member]) -> Result<(), Failure> {
    for member in members {
        get(&member.url(), "/readyz").await?.expect_ok("/readyz")?;
    }
    Ok(())
}

#[derive(Clone)]
pub(crate) struct NotesClient {
    nodes: Arc<[Http2]>,
    /// The index of each shard's leader in `nodes`, if requests are sent there.
    leaders: Option<Arc<[usize]>>,
    shards: ShardFamily,
    workload: Workload,
}

impl NotesClient {
    async fn send(&self, method: &str, number: u64, body: Bytes) -> Result<(), Failure> {
        let key = self.workload.key(number);
        let node = &self.nodes[match &self.leaders {
            Some(leaders) => leaders[self.shards.shard_of(key.as_bytes()) as usize],
            None => usize::try_from(number)? % self.nodes.len(),
        }];
        let request = node.request(method, &format!("/notes/{key}")).body(())?;
        node.send(number, request, body).await?.expect_ok(&key)
    }
}

impl Client for NotesClient {
    async fn write(&self, number: u64) -> Result<(), Failure> {
        let value = text_value(&self.workload, number);
        self.send("PUT", number, value.into()).await
    }

    async fn read(&self, number: u64) -> Result<(), Failure> {
        self.send("GET", number, Bytes::new()).await
    }
}
