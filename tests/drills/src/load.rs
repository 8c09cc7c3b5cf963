//! The write load: concurrent clients that each take the next write number until none is left.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use hdrhistogram::Histogram;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};

use crate::client::{Clients, Written};
use crate::error::ClusterError;
use crate::limits::{READ_EVERY, SERVED};

/// The write count of a load that runs until stopped. No run can reach it, and counting past it
/// does not overflow.
const ENDLESS: u64 = u64::MAX / 2;

/// Records when each group first accepted a write after a node was killed.
#[derive(Debug)]
pub struct Outage {
    /// The time just before the signal was sent.
    killed: Instant,
    /// The time by which the process had exited. Only attempts that began later count.
    gone: Instant,
    /// For each group, the time from the kill to the first acknowledged write.
    recovered: Vec<OnceLock<Duration>>,
}

impl Outage {
    fn saw(&self, group: u64, written: &Written) {
        let group = usize::try_from(group).ok();
        if let Some(recovered) = group.and_then(|group| self.recovered.get(group))
            && written.attempted >= self.gone
        {
            // Only the first write counts.
            recovered.get_or_init(|| written.acknowledged - self.killed);
        }
    }

    /// Returns the time from the kill to the first acknowledged write to `group`, if there was one.
    pub fn recovered(&self, group: u64) -> Option<Duration> {
        let group = usize::try_from(group).ok()?;
        self.recovered.get(group)?.get().copied()
    }
}

/// The state shared by the client tasks.
#[derive(Debug)]
struct Shared {
    clients: Arc<Clients>,
    writes: u64,
    next: AtomicU64,
    /// How long each client waits between two writes.
    pace: Option<Duration>,
    /// The interval at which each client starts writes, regardless of their latency. A client that
    /// falls behind catches up.
    period: Option<Duration>,
    acknowledged: watch::Sender<u64>,
    outage: OnceLock<Outage>,
    /// The phase being measured separately, if any.
    phase: Mutex<Option<Arc<Phase>>>,
    /// Whether some writes are read back immediately.
    reads: bool,
    bar: ProgressBar,
}

/// Statistics over all writes of a load.
#[derive(Debug)]
#[non_exhaustive]
pub struct Totals {
    /// Time from each write's first attempt to its acknowledgement, in microseconds.
    pub latency: Histogram<u64>,
    /// Number of acknowledged writes.
    pub acknowledged: u64,
    /// Number of attempts that were refused or got no response.
    pub retries: u64,
    /// Number of failed attempts whose outcome is unknown.
    pub unknown: u64,
    /// Number of reads made through another node immediately after a write.
    pub reads: u64,
    /// Descriptions of the reads that did not return the value written.
    pub reads_failed: Vec<String>,
}

impl Totals {
    fn new() -> Self {
        Self {
            latency: histogram(),
            acknowledged: 0,
            retries: 0,
            unknown: 0,
            reads: 0,
            reads_failed: Vec::new(),
        }
    }

    fn add(&mut self, written: &Written) {
        let micros = u64::try_from(written.took.as_micros()).unwrap_or(u64::MAX);
        self.latency.saturating_record(micros);
        self.acknowledged += 1;
        self.retries += written.retries;
        self.unknown += written.unknown;
    }

    fn merge(&mut self, other: &Self) {
        // Both histograms have the same bounds, so every value fits.
        self.latency += &other.latency;
        self.acknowledged += other.acknowledged;
        self.retries += other.retries;
        self.unknown += other.unknown;
        self.reads += other.reads;
        self.reads_failed.extend_from_slice(&other.reads_failed);
    }
}

/// Creates a latency histogram from 1 µs to 10 minutes, with three significant digits.
#[expect(clippy::expect_used, reason = "the bounds are valid constants")]
pub(crate) fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, 600_000_000, 3).expect("the histogram bounds are valid")
}

/// A running write load. Dropping it stops the clients.
#[derive(Debug)]
pub struct Load {
    shared: Arc<Shared>,
    tasks: JoinSet<Result<Totals, ClusterError>>,
    totals: Totals,
    started: Instant,
}

impl Load {
    /// Starts `number` clients that make `writes` writes in total.
    pub fn start(clients: &Arc<Clients>, number: usize, writes: u64) -> Self {
        Self::spawn(number, Shared::new(clients, writes))
    }

    /// Starts `number` clients that write until [`Load::enough`] is called. Write numbers start at
    /// `first`, and each client waits for `pace` between writes.
    pub fn endless(clients: &Arc<Clients>, number: usize, first: u64, pace: Duration) -> Self {
        let shared = Shared {
            next: AtomicU64::new(first),
            pace: Some(pace),
            bar: ProgressBar::hidden(),
            ..Shared::new(clients, ENDLESS)
        };
        Self::spawn(number, shared)
    }

    /// Starts `number` clients that each begin a write every `period` until [`Load::enough`] is
    /// called. Writes rotate through the nodes, and some are immediately read back through another
    /// node.
    pub fn anywhere(clients: &Arc<Clients>, number: usize, period: Duration) -> Self {
        clients.spread();
        let shared = Shared {
            period: Some(period),
            reads: true,
            bar: ProgressBar::hidden(),
            ..Shared::new(clients, ENDLESS)
        };
        Self::spawn(number, shared)
    }

    /// Starts collecting separate statistics for the writes made until [`Load::end_phase`].
    pub fn begin_phase(&self) {
        *self.shared.phase() = Some(Arc::new(Phase::new()));
    }

    /// Ends the phase and returns the statistics collected since [`Load::begin_phase`].
    pub fn end_phase(&self) -> Option<Arc<Phase>> {
        self.shared.phase().take()
    }

    fn spawn(number: usize, shared: Shared) -> Self {
        let shared = Arc::new(shared);
        let mut tasks = JoinSet::new();
        for _ in 0..number {
            tasks.spawn(client(Arc::clone(&shared)));
        }
        Self {
            shared,
            tasks,
            totals: Totals::new(),
            started: Instant::now(),
        }
    }

    /// Stops starting new writes and returns the next unused write number. All earlier writes are
    /// acknowledged by the time [`Load::finish`] returns.
    #[must_use = "the number of writes is needed to read them back"]
    pub fn enough(&self) -> u64 {
        // Every number taken from now on is past the limit, which stops the client that took it.
        let next = self.shared.next.swap(self.shared.writes, Ordering::Relaxed);
        next.min(self.shared.writes)
    }

    /// Waits until `number` writes are acknowledged. The wait is bounded because each write has a
    /// deadline.
    ///
    /// # Errors
    ///
    /// Fails if a write is not acknowledged in time.
    pub async fn reached(&mut self, number: u64) -> Result<(), ClusterError> {
        let mut acknowledged = self.shared.acknowledged.subscribe();
        loop {
            tokio::select! {
                // `self.shared` owns the sender, so the channel cannot close.
                _ = acknowledged.wait_for(|&now| now >= number) => return Ok(()),
                Some(ended) = self.tasks.join_next() => self.absorb(ended)?,
            }
        }
    }

    /// Starts recording, for each group, the time from `killed` to the first acknowledged attempt
    /// that began after `gone`.
    pub fn watch_outage(&self, groups: u64, killed: Instant, gone: Instant) {
        let recovered = (0..groups).map(|_| OnceLock::new()).collect();
        self.shared.outage.get_or_init(|| Outage {
            killed,
            gone,
            recovered,
        });
    }

    /// Waits for the last write and returns the statistics.
    ///
    /// If one of `groups` has had no write since the outage began, repeats an earlier write to that
    /// group in order to measure its failover.
    ///
    /// # Errors
    ///
    /// Fails if a write is not acknowledged in time.
    pub async fn finish(mut self, groups: &[u64]) -> Result<Finished, ClusterError> {
        while let Some(ended) = self.tasks.join_next().await {
            self.absorb(ended)?;
        }
        let took = self.started.elapsed();
        self.shared.bar.finish_and_clear();
        let mut failovers = Vec::new();
        if let Some(outage) = self.shared.outage.get() {
            for &group in groups {
                if outage.recovered(group).is_none() {
                    self.shared.write_again(group).await?;
                }
                failovers.extend(outage.recovered(group));
            }
        }
        Ok(Finished {
            totals: self.totals,
            took,
            failovers,
        })
    }

    fn absorb(
        &mut self,
        ended: Result<Result<Totals, ClusterError>, JoinError>,
    ) -> Result<(), ClusterError> {
        self.totals.merge(&ended??);
        Ok(())
    }
}

/// The results of a load whose writes have all been acknowledged.
#[derive(Debug)]
#[non_exhaustive]
pub struct Finished {
    /// Statistics over all writes.
    pub totals: Totals,
    /// Time from the first attempt to the last acknowledgement.
    pub took: Duration,
    /// For each group that the killed node led, the time from the kill to its next acknowledged
    /// write.
    pub failovers: Vec<Duration>,
}

impl Shared {
    fn new(clients: &Arc<Clients>, writes: u64) -> Self {
        Self {
            clients: Arc::clone(clients),
            writes,
            next: AtomicU64::new(0),
            pace: None,
            period: None,
            acknowledged: watch::Sender::new(0),
            outage: OnceLock::new(),
            phase: Mutex::default(),
            reads: false,
            bar: bar(writes, "writes"),
        }
    }

    /// Locks the phase. Poisoning is ignored because no code panics while holding the lock.
    fn phase(&self) -> MutexGuard<'_, Option<Arc<Phase>>> {
        self.phase.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn saw(&self, number: u64, written: &Written) {
        let phase = self.phase().clone();
        if let Some(phase) = phase {
            phase.saw(number, written);
        }
        if let Some(outage) = self.outage.get() {
            let workload = self.clients.workload();
            outage.saw(workload.group(&workload.key(number)), written);
        }
    }

    async fn write_again(&self, group: u64) -> Result<(), ClusterError> {
        let workload = self.clients.workload();
        let own = (0..self.writes).find(|&number| workload.group(&workload.key(number)) == group);
        if let Some(number) = own {
            self.saw(number, &self.clients.write(number).await?);
        }
        Ok(())
    }
}

async fn client(shared: Arc<Shared>) -> Result<Totals, ClusterError> {
    let mut totals = Totals::new();
    let mut due = Instant::now();
    loop {
        let number = shared.next.fetch_add(1, Ordering::Relaxed);
        if number >= shared.writes {
            return Ok(totals);
        }
        let written = shared.clients.write(number).await?;
        shared.saw(number, &written);
        totals.add(&written);
        if shared.reads && number.is_multiple_of(READ_EVERY) {
            totals.reads += 1;
            let read = shared.clients.read_anywhere(number).await;
            totals.reads_failed.extend(read.err());
        }
        shared.bar.inc(1);
        shared
            .acknowledged
            .send_modify(|acknowledged| *acknowledged += 1);
        if let Some(pace) = shared.pace {
            sleep(pace).await;
        }
        if let Some(period) = shared.period {
            due += period;
            sleep_until(due).await;
        }
    }
}

/// Creates a progress bar on standard error. It is hidden unless that is a terminal.
pub(crate) fn bar(length: u64, what: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg:>10} [{bar:40}] {pos}/{len} {per_sec} {eta}");
    let bar = ProgressBar::new(length).with_message(what);
    match style {
        Ok(style) => bar.with_style(style.progress_chars("=> ")),
        Err(_) => bar,
    }
}

/// The write statistics of one phase of a load, which show how an operation affected clients.
#[derive(Debug)]
pub struct Phase {
    counts: Mutex<Counts>,
}

#[derive(Debug)]
struct Counts {
    latency: Histogram<u64>,
    began: Instant,
    last: Instant,
    writes: u64,
    failed: Vec<String>,
}

impl Phase {
    fn new() -> Self {
        let began = Instant::now();
        let counts = Counts {
            latency: histogram(),
            began,
            last: began,
            writes: 0,
            failed: Vec::new(),
        };
        let counts = Mutex::new(counts);
        Self { counts }
    }

    /// Records an acknowledged write. It counts as failed if it was too slow or had an attempt with
    /// an unknown outcome, because an application would not have received a result.
    fn saw(&self, number: u64, written: &Written) {
        let mut counts = self.lock();
        let micros = u64::try_from(written.took.as_micros()).unwrap_or(u64::MAX);
        counts.latency.saturating_record(micros);
        counts.writes += 1;
        counts.last = Instant::now();
        if written.took > SERVED || written.unknown > 0 {
            let (took, unknown) = (written.took, written.unknown);
            let why = written.last.as_deref().unwrap_or("no attempt failed");
            counts.failed.push(format!(
                "write {number} took {took:?}, {unknown} attempts with unknown outcome ({why})"
            ));
        }
    }

    /// Returns the number of acknowledged writes.
    pub fn writes(&self) -> u64 {
        self.lock().writes
    }

    /// Returns the write rate between the start of the phase and the last acknowledgement.
    pub fn writes_per_second(&self) -> f64 {
        let counts = self.lock();
        counts.writes as f64 / (counts.last - counts.began).as_secs_f64().max(0.001)
    }

    /// Returns a description of each write that counts as failed.
    pub fn failed(&self) -> Vec<String> {
        self.lock().failed.clone()
    }

    /// Returns the 99th percentile write latency.
    pub fn p99(&self) -> Duration {
        Duration::from_micros(self.lock().latency.value_at_quantile(0.99))
    }

    /// Locks the counts. Poisoning is ignored because no code panics while holding the lock.
    fn lock(&self) -> std::sync::MutexGuard<'_, Counts> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_or_unknown_writes_count_as_failed() {
        let phase = Phase::new();
        let now = Instant::now();
        let written = |took, unknown| Written {
            attempted: now,
            acknowledged: now,
            took,
            retries: 1,
            unknown,
            last: None,
        };
        phase.saw(1, &written(SERVED, 0));
        assert_eq!((phase.writes(), phase.failed().len()), (1, 0));
        phase.saw(2, &written(SERVED + Duration::from_millis(1), 0));
        phase.saw(3, &written(Duration::ZERO, 1));
        assert_eq!((phase.writes(), phase.failed().len()), (3, 2));
        assert!(phase.p99() >= SERVED);
    }
}
