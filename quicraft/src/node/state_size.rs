//! Reports the total size of this node's states as a metric.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quicraft_transport::internal::task::spawn_check;
use tokio::time::sleep;

use crate::shard::{Host, Kind, size_of_files};

const INTERVAL: Duration = Duration::from_secs(15);

/// Updates the metric until the node stops. The size of a state in memory is that of its latest
/// snapshot. The size of any other state is that of its files in `directory`.
pub(super) async fn report(host: Arc<Host>, directory: PathBuf) {
    let gauge = metrics::gauge!("quicraft_state_bytes");
    while !host.stopped.initialized() {
        let directory = directory.clone();
        let on_disk = spawn_check(move || size_of_files(&directory))
            .await
            .unwrap_or(0);
        let in_memory: u64 = host
            .families
            .running(Kind::InMemory)
            .into_iter()
            .map(|replica| replica.machine.snapshot_bytes())
            .sum();
        gauge.set((in_memory + on_disk) as f64);
        sleep(INTERVAL).await;
    }
}
