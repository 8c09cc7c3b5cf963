//! Samples all nodes: memory and file descriptors from the operating system, and the rest from each
//! node's status.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde::Serialize;
use tokio::time::{Duration, Instant, timeout};

use crate::cluster::Cluster;
use crate::limits::LAST_WORDS;
use crate::mixed::Served;
use crate::seen::{descriptors, resident};
use crate::status::Status;

/// One sample of all nodes.
#[derive(Debug, Clone, Default, Serialize)]
#[non_exhaustive]
pub struct Sample {
    /// Seconds since the load began.
    pub at: f64,
    /// The nodes that were running and responded.
    pub nodes: Vec<NodeSample>,
    /// Acknowledged writes per second since the previous sample.
    pub writes_per_second: f64,
    /// Completed reads per second since the previous sample.
    pub reads_per_second: f64,
    /// Median latency of reads and writes.
    pub p50_ms: f64,
    /// 99th percentile latency of reads and writes.
    pub p99_ms: f64,
    /// Number of write attempts with an unknown outcome.
    pub unknown: u64,
}

/// One sample of one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct NodeSample {
    /// The node ID.
    pub node: u64,
    /// Seconds since the node's process was first sampled.
    pub age: f64,
    /// Resident memory (VmRSS), in MiB.
    pub memory_mib: f64,
    /// Number of open file descriptors.
    pub descriptors: u64,
    /// Number of live tasks, excluding those for peer streams.
    pub tasks: u64,
    /// Number of connections to peers, including draining ones.
    pub links: u64,
    /// Number of open streams initiated by peers.
    pub streams: u64,
    /// Number of groups that the node leads.
    pub leads: u64,
}

/// Takes samples and tracks the age of each process.
#[derive(Debug)]
pub(super) struct Sampler {
    began: Instant,
    last: Instant,
    born: BTreeMap<u32, Instant>,
    /// The index of the last snapshot of each group on each node.
    snapshots: BTreeMap<(u64, u64), u64>,
    snapshots_seen: u64,
}

impl Sampler {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self {
            began: now,
            last: now,
            born: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            snapshots_seen: 0,
        }
    }

    /// Returns the number of new snapshots observed, which is a lower bound on the number taken.
    pub(super) const fn snapshots(&self) -> u64 {
        self.snapshots_seen
    }

    /// Takes one sample. It omits nodes that are down, paused, or do not respond within a second.
    pub(super) async fn look(&mut self, cluster: &mut Cluster<'_>, served: &Served) -> Sample {
        let (nodes, clients) = (&*cluster.nodes, cluster.clients);
        let now = Instant::now();
        let ask = |place: usize| async move {
            let pid = nodes.pid(place).filter(|_| !nodes.is_paused(place))?;
            // Read `/proc` first, while no status request is open.
            let (memory, open) = (resident(pid).ok()?, descriptors(pid).ok()?);
            let status = timeout(LAST_WORDS, clients.status(place)).await;
            Some((pid, memory, open, status.ok()?.ok()?))
        };
        let mut all = Vec::new();
        for (pid, memory, open, status) in join_all((0..nodes.len()).map(ask))
            .await
            .into_iter()
            .flatten()
        {
            cluster.observed.note(&status);
            self.note_snapshots(&status);
            let born = *self.born.entry(pid).or_insert(now);
            all.push(NodeSample {
                age: (now - born).as_secs_f64(),
                memory_mib: memory as f64 / f64::from(1 << 20),
                descriptors: open,
                ..of(&status)
            });
        }
        let seconds = (now - self.last).as_secs_f64().max(0.001);
        self.last = now;
        let millis = |quantile| served.latency.value_at_quantile(quantile) as f64 / 1e3;
        Sample {
            at: (now - self.began).as_secs_f64(),
            nodes: all,
            writes_per_second: served.writes as f64 / seconds,
            reads_per_second: served.reads as f64 / seconds,
            p50_ms: millis(0.5),
            p99_ms: millis(0.99),
            unknown: served.unknown,
        }
    }

    fn note_snapshots(&mut self, status: &Status) {
        for group in &status.groups {
            if let Some(index) = group.snapshot {
                let last = self.snapshots.insert((status.node, group.group), index);
                self.snapshots_seen += u64::from(last.is_none_or(|last| last < index));
            }
        }
    }

    /// Returns the time since the load began.
    pub(super) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }
}

/// Creates a sample with the fields that come from a node's status.
fn of(status: &Status) -> NodeSample {
    let links = &status.links;
    NodeSample {
        node: status.node,
        tasks: status.tasks,
        links: links.iter().map(|link| link.links + link.draining).sum(),
        streams: links.iter().map(|link| link.peer_streams).sum(),
        leads: status.led().len() as u64,
        ..NodeSample::default()
    }
}
