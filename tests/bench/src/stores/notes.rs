//! A three-node cluster of the `notes` example, with default settings.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quicraft_certs::{Authority, ClusterName, NodeId};
use quicraft_drills::ports::Ports;
use quicraft_drills::workload::Workload;
use quicraft_manager::ShardFamily;
use serde::Deserialize;
use tokio::process::{Child, Command};
use tokio::time::sleep;
use tonic::codegen::http::StatusCode;

use super::http2::{Http2, get};
use super::{Client, Routing, text_value};
use crate::Failure;

/// How long the cluster may take to accept a write, or to become ready.
const START: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(20);

/// A node copies its links' counters to its metrics once per second.
const METRICS_AGE_MAX: Duration = Duration::from_millis(1_200);

/// Returns the path at which cargo puts the example, if it has built this executable.
pub(crate) fn default_program() -> Result<PathBuf, Failure> {
    let program = std::env::current_exe()?.with_file_name("examples/notes");
    match program.try_exists()? {
        true => Ok(program),
        false => Err("run `cargo build --release --example notes` first, or pass --notes".into()),
    }
}

/// The peer and client ports of a node.
struct Member {
    peers: u16,
    clients: u16,
}

impl Member {
    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.clients)
    }
}

/// The running nodes. Dropping this kills them.
pub(crate) struct NotesCluster {
    program: PathBuf,
    directory: tempfile::TempDir,
    members: Vec<Member>,
    children: Vec<Child>,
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
        let directory = tempfile::tempdir()?;
        let authority = Authority::new(ClusterName::new("notes.test")?)?;
        let (mut ports, mut members) = (Ports::default(), Vec::new());
        for id in 1..=3 {
            let credentials = directory.path().join(format!("credentials-{id}"));
            fs::create_dir(&credentials)?;
            authority.issue(NodeId::new(id)?)?.write(&credentials)?;
            let (peers, clients) = (ports.take()?, ports.take()?);
            members.push(Member { peers, clients });
        }
        let mut cluster = Self {
            program: program.to_owned(),
            directory,
            members,
            children: Vec::new(),
            shards: ShardFamily::new("notes", shards)?,
            workload: Workload::new(1, 1, value_bytes),
        };
        cluster.start_all()?;
        cluster.retry(Self::check_ready).await?;
        Ok(cluster)
    }

    fn start_all(&mut self) -> Result<(), Failure> {
        let all: Vec<_> = (1..)
            .zip(&self.members)
            .map(|(id, member)| format!("--member={id}=127.0.0.1:{}", member.peers))
            .collect();
        for (id, member) in (1..).zip(&self.members) {
            let path = |name: &str| self.directory.path().join(format!("{name}-{id}"));
            let mut log = fs::File::options();
            let log = log.create(true).append(true).open(path("log"))?;
            let mut command = Command::new(&self.program);
            command.arg("--data").arg(path("data")).args(&all);
            command.arg("--credentials").arg(path("credentials"));
            command.arg(format!("--http=127.0.0.1:{}", member.clients));
            command.arg(format!("--shards={}", self.shards.shards()));
            command.stdout(Stdio::null()).stderr(log).kill_on_drop(true);
            self.children.push(command.spawn()?);
        }
        Ok(())
    }

    async fn check_ready(&self) -> Result<(), Failure> {
        for member in &self.members {
            let response = get(&member.url(), "/readyz").await?;
            if response.status != StatusCode::OK {
                return Err(String::from_utf8_lossy(&response.body).into());
            }
        }
        Ok(())
    }

    /// Repeats `attempt` until it succeeds, a node exits, or [`START`] has passed.
    async fn retry(
        &mut self,
        attempt: impl AsyncFn(&Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let started = Instant::now();
        while let Err(error) = attempt(self).await {
            let has_exited = |child: &mut Child| !matches!(child.try_wait(), Ok(None));
            if self.children.iter_mut().any(has_exited) || started.elapsed() > START {
                let log = fs::read_to_string(self.directory.path().join("log-1"))?;
                return Err(format!("notes did not start: {error}; node 1 logged:\n{log}").into());
            }
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Creates a client for `requests` concurrent requests.
    pub(crate) async fn client(
        &self,
        requests: usize,
        routing: Routing,
    ) -> Result<NotesClient, Failure> {
        let mut nodes = Vec::new();
        for member in &self.members {
            nodes.push(Http2::connect(&member.url(), requests).await?);
        }
        let leaders = match routing {
            Routing::Spread => None,
            Routing::Leaders => Some(self.leaders().await?.into()),
        };
        Ok(NotesClient {
            nodes: nodes.into(),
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

        let status = get(&self.members[0].url(), "/admin/status").await?;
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
        for member in &self.members {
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

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.children.iter().filter_map(Child::id).collect()
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Kills all nodes, starts them again and waits for a write. Returns the time at which the last
    /// node had exited.
    pub(crate) async fn restart(&mut self) -> Result<Instant, Failure> {
        for mut child in self.children.drain(..) {
            child.kill().await?;
        }
        let killed = Instant::now();
        self.start_all()?;
        let write = async |it: &Self| it.client(1, Routing::Spread).await?.write(0).await;
        self.retry(write).await?;
        Ok(killed)
    }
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
