//! A client that writes as fast as one node acknowledges, and measures the longest wait.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{Hosted, ManagedCluster, once};
use crate::cluster::{MS, timed};
use crate::until;

/// A task that makes sequential writes to `orders/0`, each of which must be acknowledged.
#[derive(Debug)]
pub struct Writer {
    stop: watch::Sender<bool>,
    running: JoinHandle<(Vec<String>, Duration)>,
}

impl ManagedCluster {
    /// Starts writing through `node`, with a pause of a millisecond after each write.
    pub fn writer(&self, node: u64) -> Writer {
        let (stop, stopped) = watch::channel(false);
        let running = tokio::spawn(write(self.replica(node), node, stopped));
        Writer { stop, running }
    }

    /// Stops `writer`, and waits until `nodes` have applied every acknowledged write. Returns the
    /// latency of the slowest write.
    pub async fn finish(&self, writer: Writer, nodes: &[u64]) -> Duration {
        writer.stop.send_replace(true);
        let (bodies, longest) = writer.running.await.unwrap();
        assert!(!bodies.is_empty());
        let bodies: BTreeSet<_> = bodies.into_iter().collect();
        for &node in nodes {
            until!(bodies.is_subset(&self.applied(node).into_iter().collect()));
        }
        longest
    }
}

async fn write(to: Hosted, node: u64, stopped: watch::Receiver<bool>) -> (Vec<String>, Duration) {
    let mut bodies = Vec::new();
    let mut longest = Duration::ZERO;
    while !*stopped.borrow() {
        let body = format!("{node}/{}", bodies.len());
        // Losing a link can interrupt a write, so allow retries.
        let (written, took) = timed(to.submit(body.clone(), once().idempotent())).await;
        written.unwrap_or_else(|error| panic!("{body}: {error}"));
        longest = longest.max(took);
        bodies.push(body);
        sleep(MS).await;
    }
    (bodies, longest)
}
