//! Measures heartbeat latency on a link that is saturated with snapshots or appends.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use futures_util::stream::FuturesUnordered;
use quicraft_transport::link::{CallLane, Request};
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, interval};

use super::{ECHO, LIMIT, Latencies, MS, STORE, SimCluster, SimNode, SimSpec, Sink, Terms};
use crate::switch::{Conditions, megabits};

/// The size of an append request: the maximum frame size, less space for the header.
const REQUEST_BYTES: u64 = (8 << 20) - 1_024;

/// The kind of traffic that saturates the link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Load {
    /// Snapshot transfers.
    Snapshots,
    /// Appends of almost 8 MiB each, on one stream per transfer.
    Appends,
}

/// A scenario that sends concurrent snapshots or appends over one link of a cluster with three
/// nodes and four groups.
///
/// Every path carries 100 Mbit/s with a 100 ms round trip. The receiver stores 5 MB/s across all
/// transfers, so it is slower than the link.
#[derive(Debug, Clone)]
pub struct Saturation {
    /// The kind of traffic.
    pub load: Load,
    /// The number of concurrent transfers.
    pub transfers: u64,
    /// The total size of all transfers in bytes.
    pub bytes: u64,
    /// The queue size at a path's bottleneck, in bytes. CUBIC fills the queue while it probes for
    /// bandwidth, and neither endpoint can avoid the resulting delay.
    pub queue_bytes: u64,
}

/// The results of a saturation run.
#[derive(Debug)]
pub struct Saturated {
    /// How long the transfers took.
    pub took: Duration,
    /// The latencies of small Control calls, sent every 50 ms, that started within
    /// [`Saturation::START`], while the link was probing for bandwidth.
    pub starting: Latencies,
    /// The latencies of the later calls.
    pub heartbeats: Latencies,
    /// The latencies of the same calls on an idle link, which show the test machine's own overhead.
    pub beside: Latencies,
    /// Whether any group had an election.
    pub elected: bool,
}

impl Saturation {
    /// The round-trip time of an idle path.
    pub const ROUND_TRIP: Duration = Duration::from_millis(100);
    /// The startup phase: ten round trips. A window that doubles each round trip fills the path in
    /// four.
    pub const START: Duration = Duration::from_secs(1);
    /// The rate at which the receiver stores data.
    pub const DISK_BYTES_PER_SECOND: u64 = 5_000_000;

    /// Runs the scenario.
    ///
    /// # Panics
    ///
    /// If a transfer or a heartbeat fails.
    pub async fn run(&self) -> Saturated {
        let conditions = Conditions {
            bandwidth: Some(megabits(100)),
            queue_bytes: Some(self.queue_bytes),
            ..Conditions::delayed(Self::ROUND_TRIP / 2)
        };
        let spec = SimSpec::new(3, 4, Self::ROUND_TRIP).on(conditions);
        let cluster = SimCluster::start(spec).await;
        let leader = cluster.leader(1).await;
        let followers: Vec<_> = cluster
            .nodes()
            .filter(|node| node.id != leader.id)
            .collect();
        let [other, beside] = followers[..] else {
            panic!("expected three nodes");
        };
        let _serving = [other, beside].map(|node| {
            let sink = Arc::new(Sink::new(Self::DISK_BYTES_PER_SECOND));
            let serving = node.transport.register(ECHO, sink);
            serving.unwrap_or_else(|error| panic!("{error}"))
        });
        let terms = Terms::of(&cluster);
        let start = Instant::now();
        let bytes = self.bytes / self.transfers;
        let transfers = join_all((0..self.transfers).map(async |_| match self.load {
            Load::Snapshots => snapshot_stream(leader, other.id, bytes).await,
            Load::Appends => append(leader, other.id, bytes).await,
        }));
        let mut on_busy = Vec::new();
        let busy = async { on_busy = heartbeats(leader, other.id, transfers).await };
        let beside = heartbeats(leader, beside.id, busy).await;
        let took = start.elapsed();
        let among = |starting| {
            let beats = on_busy.iter().filter(move |beat| beat.starting == starting);
            beats.map(|beat| beat.took).collect()
        };
        Saturated {
            took,
            starting: among(true),
            heartbeats: among(false),
            beside: beside.iter().map(|beat| beat.took).collect(),
            elected: Terms::of(&cluster) != terms,
        }
    }
}

struct Beat {
    /// Whether the call started within [`Saturation::START`].
    starting: bool,
    took: Duration,
}

/// Samples heartbeat latency until `until` completes. Makes a small Control call every 50 ms,
/// without waiting for the previous response.
async fn heartbeats(from: &SimNode, to: u64, until: impl Future) -> Vec<Beat> {
    let first = Instant::now();
    let beat = async || {
        let start = Instant::now();
        let answer = from.call(to, CallLane::Control, ECHO, 0, "beat", LIMIT);
        match answer.await {
            Ok(_) => Beat {
                starting: start - first < Saturation::START,
                took: start.elapsed(),
            },
            Err(error) => panic!("a heartbeat failed: {error}"),
        }
    };
    let mut ticks = interval(50 * MS);
    let mut beating = FuturesUnordered::new();
    let mut beats = Vec::new();
    let mut until = pin!(until);
    let mut ended = false;
    while !ended || !beating.is_empty() {
        tokio::select! {
            _ = &mut until, if !ended => ended = true,
            _ = ticks.tick(), if !ended => beating.push(beat()),
            Some(beat) = beating.next() => beats.push(beat),
        }
    }
    beats
}

/// Streams `bytes` zeros without buffering them, and returns once the receiver has stored them.
async fn snapshot_stream(from: &SimNode, to: u64, bytes: u64) {
    let request = Request::new(ECHO, 0, Bytes::new());
    let zeros = tokio::io::repeat(0).take(bytes);
    match from
        .peer(to)
        .snapshot_stream(request, bytes, zeros, LIMIT)
        .await
    {
        Ok(stored) => assert_eq!(stored, bytes.to_be_bytes()[..], "all bytes are stored"),
        Err(error) => panic!("a transfer failed: {error}"),
    }
}

/// Appends zeros in maximum-size requests, and returns once the receiver has stored them.
async fn append(from: &SimNode, to: u64, bytes: u64) {
    let (mut sender, mut receiver) = from.peer(to).append_stream(ECHO, STORE, LIMIT);
    let request = Bytes::from(vec![0; REQUEST_BYTES as usize]);
    let requests = bytes / REQUEST_BYTES;
    let send = async {
        for _ in 0..requests {
            if let Err(error) = sender.send(request.clone()).await {
                panic!("an append failed: {error}");
            }
        }
    };
    let answers = async {
        for _ in 0..requests {
            match receiver.next().await {
                Some(Ok(stored)) => assert_eq!(stored, REQUEST_BYTES.to_be_bytes()[..]),
                ended => panic!("an append failed: {ended:?}"),
            }
        }
    };
    join(send, answers).await;
}
