//! Background writes that run during a test and must all be present at the end.

use std::collections::BTreeSet;
use std::time::Duration;

use quicraft_manager::RequestOptions;
use quicraft_tests::raft::Command;
use quicraft_tests::sim::{LIMIT, MS};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Managed, Member, TestGroup};

/// A task that issues sequential writes, each of which must be acknowledged.
pub(crate) struct Load {
    stop: watch::Sender<bool>,
    running: JoinHandle<Acked>,
}

/// The acknowledged writes, and the latency of the slowest one.
pub(crate) struct Acked {
    pub(crate) bodies: Vec<Vec<u8>>,
    pub(crate) longest: Duration,
}

impl Load {
    /// Starts writing on node `on`, pausing for a millisecond after each write.
    pub(crate) fn start(managed: &Managed, on: u64) -> Self {
        let (stop, stopped) = watch::channel(false);
        let running = tokio::spawn(write(managed.group(on).clone(), on, stopped));
        Self { stop, running }
    }

    /// Stops after the write in flight, and returns the acknowledged writes.
    pub(crate) async fn stop(self) -> Acked {
        self.stop.send_replace(true);
        self.running.await.expect("all writes are acknowledged")
    }
}

async fn write(group: TestGroup, on: u64, stopped: watch::Receiver<bool>) -> Acked {
    let mut acked = Acked {
        bodies: Vec::new(),
        longest: Duration::ZERO,
    };
    while !*stopped.borrow() {
        let body = format!("{on}/{}", acked.bodies.len());
        let start = Instant::now();
        // Losing a link can interrupt a write, so allow retries.
        let options = RequestOptions::until(start + LIMIT).idempotent();
        let written = group.propose(Command::new(body.clone()), options).await;
        written.unwrap_or_else(|error| panic!("{body}: {error}"));
        acked.longest = acked.longest.max(start.elapsed());
        acked.bodies.push(body.into_bytes());
        sleep(MS).await;
    }
    acked
}

impl Acked {
    /// Waits until `member` has applied every acknowledged write.
    pub(crate) async fn are_on(&self, node: u64, member: &Member) {
        assert!(!self.bodies.is_empty());
        let applied = async {
            loop {
                let applied: BTreeSet<_> = member.applied().into_iter().collect();
                if self.bodies.iter().all(|body| applied.contains(body)) {
                    return;
                }
                sleep(10 * MS).await;
            }
        };
        let all = timeout(LIMIT, applied).await;
        all.unwrap_or_else(|_| panic!("node {node} lacks writes that were acknowledged"));
    }
}
