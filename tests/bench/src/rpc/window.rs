//! Runs one measurement with closed-loop callers, which wait for each reply before calling again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::pair::Failure;
use crate::peers::{CALL_LIMIT, Caller, PeerFailure, REPLY, REQUEST};
use crate::report::{Latencies, processor_time};

/// The durations of the warm-up and the measurement.
#[derive(Debug)]
pub(crate) struct Plan {
    warm_up: Duration,
    measured: Duration,
}

impl Plan {
    /// Creates a plan that measures for `measured`, after a warm-up one fifth as long.
    pub(crate) fn new(measured: Duration) -> Self {
        Self {
            warm_up: measured / 5,
            measured,
        }
    }
}

/// The results of one measurement.
#[derive(Debug)]
pub(crate) struct Window {
    pub(crate) calls_per_second: f64,
    pub(crate) latencies: Latencies,
    /// CPU time per call for the whole process, which includes both ends.
    pub(crate) cpu_us_per_call: f64,
}

const WARMS_UP: u8 = 0;
const MEASURES: u8 = 1;
const IS_OVER: u8 = 2;

/// The shared state that callers check after each call.
#[derive(Debug, Default)]
struct Course {
    phase: AtomicU8,
    /// Whether any call has completed during the measurement.
    counted: AtomicBool,
}

/// Runs `in_flight` callers for the planned time. A failed call or an incorrect reply fails the
/// measurement.
pub(crate) async fn window<C: Caller>(
    caller: C,
    in_flight: usize,
    plan: &Plan,
) -> Result<Window, Failure> {
    let course = Arc::new(Course::default());
    let mut callers = JoinSet::new();
    for number in 0..in_flight {
        callers.spawn(calls(caller.numbered(number), Arc::clone(&course)));
    }
    sleep(plan.warm_up).await;
    let (cpu, started) = (processor_time()?, Instant::now());
    course.phase.store(MEASURES, Ordering::Relaxed);
    sleep(plan.measured).await;
    // On a very busy machine, extend the measurement until at least one call has completed.
    while !course.counted.load(Ordering::Relaxed) && started.elapsed() < CALL_LIMIT {
        sleep(plan.measured).await;
    }
    course.phase.store(IS_OVER, Ordering::Relaxed);
    let (elapsed, cpu) = (started.elapsed(), processor_time()? - cpu);
    let mut latencies = Latencies::new()?;
    while let Some(ended) = timeout(CALL_LIMIT, callers.join_next()).await? {
        for latency in ended?.map_err(|error| -> Failure { error })? {
            latencies.add(latency);
        }
    }
    let count = latencies.count() as f64;
    if latencies.count() == 0 {
        return Err("no call completed during the measurement".into());
    }
    Ok(Window {
        calls_per_second: count / elapsed.as_secs_f64(),
        latencies,
        cpu_us_per_call: cpu.as_secs_f64() * 1e6 / count,
    })
}

/// Runs one caller, and returns the latencies of the calls that completed during the measurement.
async fn calls<C: Caller>(
    mut caller: C,
    course: Arc<Course>,
) -> Result<Vec<Duration>, PeerFailure> {
    let mut latencies = Vec::new();
    loop {
        let called = Instant::now();
        let reply = caller.call(REQUEST).await?;
        let latency = called.elapsed();
        if reply != REPLY {
            return Err("the reply has unexpected contents".into());
        }
        match course.phase.load(Ordering::Relaxed) {
            WARMS_UP => {}
            MEASURES => {
                latencies.push(latency);
                // Store only once, because each store would invalidate the other worker's cache
                // line.
                if !course.counted.load(Ordering::Relaxed) {
                    course.counted.store(true, Ordering::Relaxed);
                }
            }
            _ => return Ok(latencies),
        }
    }
}
