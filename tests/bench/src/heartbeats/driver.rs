//! Drives heartbeats with one task per group, as openraft does for each follower. The tasks are
//! staggered in time.

use std::convert::Infallible;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout};

use crate::pair::Failure;
use crate::peers::PeerFailure;
use crate::report::processor_time;

/// The heartbeat interval of each group. Slow responses reduce the rate.
pub(super) const INTERVAL: Duration = Duration::from_millis(100);

/// Timeout for the first response to every group. Ten thousand gRPC responses take under a second,
/// or ten times that in a debug build.
const WARM_UP_LIMIT: Duration = Duration::from_secs(120);

/// A sender of heartbeats.
pub(super) trait Beats: Send + 'static {
    /// Sends one heartbeat and waits for the response.
    fn beat(&mut self) -> impl Future<Output = Result<(), PeerFailure>> + Send;
}

/// The tasks of all groups.
type Groups = JoinSet<Result<Infallible, PeerFailure>>;

/// The results of one measurement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    pub(super) heartbeats_per_second: f64,
    pub(super) cpu_us_per_heartbeat: f64,
    /// Milliseconds of CPU time per second, for both ends together.
    pub(super) cpu_ms_per_second: f64,
    /// The increase of `count` per second.
    pub(super) counted_per_second: f64,
}

/// Sends heartbeats for all groups and, once each has had a response, measures for `measured`.
/// `count` reads an additional monotonic counter.
pub(super) async fn drive<B: Beats>(
    groups: Vec<B>,
    measured: Duration,
    count: impl Fn() -> Result<u64, Failure>,
) -> Result<Window, Failure> {
    let answered = Arc::new(AtomicU64::new(0));
    let warm = Arc::new(Semaphore::new(0));
    let mut tasks = Groups::new();
    let many = u32::try_from(groups.len())?;
    let start = Instant::now() + Duration::from_millis(10);
    for (number, group) in (0..).zip(groups) {
        let phase = INTERVAL * number / many;
        let (answered, warm) = (Arc::clone(&answered), Arc::clone(&warm));
        tasks.spawn(keep_beating(group, start + phase, answered, warm));
    }
    warm_up(&mut tasks, &warm, many).await?;
    sleep(INTERVAL.max(measured / 5)).await;
    let read = || {
        Ok::<_, Failure>((
            answered.load(Ordering::Relaxed),
            processor_time()?,
            count()?,
        ))
    };
    let (began, before) = (Instant::now(), read()?);
    sleep(measured).await;
    let (after, seconds) = (read()?, began.elapsed().as_secs_f64());
    if let Some(ended) = tasks.try_join_next() {
        return Err(failure(ended));
    }
    tasks.shutdown().await;
    let heartbeats = (after.0 - before.0) as f64;
    let cpu = (after.1 - before.1).as_secs_f64();
    Ok(Window {
        heartbeats_per_second: heartbeats / seconds,
        cpu_us_per_heartbeat: cpu * 1e6 / heartbeats,
        cpu_ms_per_second: cpu * 1e3 / seconds,
        counted_per_second: (after.2 - before.2) as f64 / seconds,
    })
}

/// Waits until every group has had a response, because the initial burst does not reflect the
/// steady state.
async fn warm_up(tasks: &mut Groups, warm: &Semaphore, groups: u32) -> Result<(), Failure> {
    tokio::select! {
        all = timeout(WARM_UP_LIMIT, warm.acquire_many(groups)) => {
            all.map_err(|_| format!("some groups got no response in {WARM_UP_LIMIT:?}"))??.forget();
            Ok(())
        }
        Some(ended) = tasks.join_next() => Err(failure(ended)),
    }
}

/// Converts the result of a group's task to an error. The task ends only by failing.
fn failure(ended: Result<Result<Infallible, PeerFailure>, JoinError>) -> Failure {
    match ended {
        Ok(Ok(never)) => match never {},
        Ok(Err(failure)) => failure,
        Err(error) => error.into(),
    }
}

async fn keep_beating<B: Beats>(
    mut group: B,
    start: Instant,
    answered: Arc<AtomicU64>,
    warm: Arc<Semaphore>,
) -> Result<Infallible, PeerFailure> {
    let mut ticks = interval_at(start, INTERVAL);
    // Like openraft, do not catch up on missed heartbeats.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks.tick().await;
    group.beat().await?;
    warm.add_permits(1);
    loop {
        ticks.tick().await;
        group.beat().await?;
        answered.fetch_add(1, Ordering::Relaxed);
    }
}
