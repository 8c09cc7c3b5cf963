//! The threads that a node keeps.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use tokio::runtime::Builder;
use tokio::task::JoinSet;

use crate::{cluster, eventually};

/// Each thread keeps its allocator's cache, so a pool that never shrinks holds on to memory.
#[test]
fn periodic_checks_let_the_blocking_pool_shrink_after_a_burst() {
    const WORKERS: usize = 2;
    const BURST: usize = 32;
    static THREADS: AtomicUsize = AtomicUsize::new(0);

    let runtime = Builder::new_multi_thread()
        .enable_all()
        .worker_threads(WORKERS)
        .thread_keep_alive(Duration::from_secs(4))
        .on_thread_start(|| _ = THREADS.fetch_add(1, Ordering::Relaxed))
        .on_thread_stop(|| _ = THREADS.fetch_sub(1, Ordering::Relaxed))
        .build()
        .unwrap();
    runtime.block_on(async {
        let cluster = cluster(1).await;
        let barrier = Arc::new(Barrier::new(BURST));
        let mut burst = JoinSet::new();
        for _ in 0..BURST {
            let barrier = Arc::clone(&barrier);
            burst.spawn_blocking(move || barrier.wait());
        }
        burst.join_all().await;

        eventually(|| THREADS.load(Ordering::Relaxed) <= WORKERS + 2).await;
        cluster.shutdown().await.unwrap();
    });
}
