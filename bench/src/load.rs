//! Closed-loop clients, which wait for each response before they send the next request.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::peers::CALL_LIMIT;
use crate::resources::own_cpu_time;
use crate::{Failure, LIMIT};

/// A histogram of latencies, with a precision of 0.1%.
#[derive(Debug)]
pub(crate) struct Latencies(Histogram<u64>);

impl Latencies {
    pub(crate) fn new(latencies: impl IntoIterator<Item = Duration>) -> Result<Self, Failure> {
        let mut histogram = Histogram::new(3)?;
        for latency in latencies {
            histogram.record(latency.as_nanos().try_into()?)?;
        }
        if histogram.is_empty() {
            return Err("no request completed during the measurement".into());
        }
        Ok(Self(histogram))
    }

    /// Returns the latency at `quantile` (0 to 1), in microseconds.
    pub(crate) fn micros(&self, quantile: f64) -> f64 {
        self.0.value_at_quantile(quantile) as f64 / 1e3
    }

    pub(crate) fn millis(&self, quantile: f64) -> f64 {
        self.micros(quantile) / 1e3
    }
}

/// The duration of a measurement, and of the warm-up before it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) warm_up: Duration,
    pub(crate) measured: Duration,
}

impl Timing {
    /// Measures for `seconds`, after a warm-up one fifth as long.
    pub(crate) fn new(seconds: f64) -> Result<Self, Failure> {
        if !(0.001..=3_600.0).contains(&seconds) {
            return Err(format!("--seconds is {seconds}, but must be from 0.001 to 3600").into());
        }
        let measured = Duration::from_secs_f64(seconds);
        Ok(Self {
            warm_up: measured / 5,
            measured,
        })
    }
}

/// The results of one measurement.
#[derive(Debug)]
pub(crate) struct Measured {
    pub(crate) per_second: f64,
    pub(crate) latencies: Latencies,
    /// The CPU time of this whole process per request, in microseconds.
    pub(crate) cpu_us: f64,
}

const WARMING_UP: u8 = 0;
const MEASURING: u8 = 1;
const FINISHED: u8 = 2;

/// The state that all clients check after each request.
#[derive(Debug, Default)]
struct Progress {
    phase: AtomicU8,
    /// Whether any request has completed during the measurement.
    counted: AtomicBool,
}

/// Yields the numbers of one client's requests until the measurement ends, and records the time
/// between them as their latency. No two clients get the same number.
#[derive(Debug)]
pub(crate) struct Requests {
    progress: Arc<Progress>,
    numbers: std::iter::StepBy<std::ops::RangeFrom<u64>>,
    sent: Option<Instant>,
    latencies: Vec<Duration>,
}

impl Iterator for Requests {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        let now = Instant::now();
        let Progress { phase, counted } = &*self.progress;
        match (phase.load(Ordering::Relaxed), self.sent.replace(now)) {
            (FINISHED, _) => return None,
            (MEASURING, Some(sent)) => {
                // Each store invalidates the other worker's cache line, so store only once.
                if self.latencies.is_empty() {
                    counted.store(true, Ordering::Relaxed);
                }
                self.latencies.push(now - sent);
            }
            _ => {}
        }
        self.numbers.next()
    }
}

/// Runs `clients` clients, each in its own task. `client` is called with the client's index, and
/// must make one request for each item of the [`Requests`]. Any failure fails the measurement.
pub(crate) async fn measure<F>(
    clients: usize,
    timing: Timing,
    client: impl Fn(usize, Requests) -> F,
) -> Result<Measured, Failure>
where
    F: Future<Output = Result<Requests, Failure>> + Send + 'static,
{
    if clients == 0 {
        return Err("the number of clients must be at least 1".into());
    }
    let progress = Arc::new(Progress {
        phase: WARMING_UP.into(),
        ..Progress::default()
    });
    let mut tasks = JoinSet::new();
    for index in 0..clients {
        let requests = Requests {
            progress: Arc::clone(&progress),
            numbers: (index as u64..).step_by(clients),
            sent: None,
            latencies: Vec::new(),
        };
        tasks.spawn(client(index, requests));
    }
    sleep(timing.warm_up).await;
    let (cpu, started) = (own_cpu_time()?, Instant::now());
    progress.phase.store(MEASURING, Ordering::Relaxed);
    sleep(timing.measured).await;
    // On a very busy machine, extend the measurement until at least one request has completed.
    while !progress.counted.load(Ordering::Relaxed) && started.elapsed() < CALL_LIMIT {
        sleep(timing.measured).await;
    }
    progress.phase.store(FINISHED, Ordering::Relaxed);
    let (elapsed, cpu) = (started.elapsed(), own_cpu_time()? - cpu);
    let mut latencies = Vec::new();
    while let Some(finished) = timeout(LIMIT, tasks.join_next()).await? {
        latencies.extend(finished??.latencies);
    }
    let count = latencies.len() as f64;
    Ok(Measured {
        per_second: count / elapsed.as_secs_f64(),
        latencies: Latencies::new(latencies)?,
        cpu_us: cpu.as_secs_f64() * 1e6 / count,
    })
}
