//! Decides how quickly extra threads are started for the slow reads of one state.
//!
//! Reads that wait, for example for a disk, finish sooner with more threads. Reads that compute
//! benefit from more threads only until the CPUs are busy, and further threads then take CPU time
//! from the runtime's workers. A thread that is slow to start shows that this point has been
//! reached.

use std::time::Duration;

#[cfg(target_os = "linux")]
use procfs::{Current as _, FromRead as _, LoadAverage, process::Schedstat};
use tokio::time::Instant;

/// The number of threads that may be starting concurrently if the reads wait rather than compute.
pub(super) const STARTING_MAX: u32 = 16;

/// If the reads compute, the CPUs count as busy when a thread takes longer than this to start.
const BUSY_DELAY: Duration = Duration::from_millis(5);

/// Replaces `BUSY_DELAY` if the recent reads have waited rather than computed. A limit is still
/// needed, because the next reads may compute.
const BUSY_DELAY_IF_WAITING: Duration = Duration::from_millis(50);

/// If the recent reads have waited rather than computed, a slow start causes a pause only if more
/// threads than this may be runnable. The value allows for the threads that are starting, and for
/// other work on the machine.
const RUNNABLE_MAX: u32 = 3 * STARTING_MAX;

/// While the CPUs are busy, the pause after a start is this many times its delay.
const PAUSE_FACTOR: u32 = 16;

/// The time after which a thread that computes ends, so that the number of threads can fall under load. It is
/// also the longest pause.
pub(super) const COMPUTING_TIME_MAX: Duration = Duration::from_millis(500);

/// The reads of a turn count as computing if the turn has used at least this much CPU time.
const COMPUTING_CPU_TIME: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub(super) struct Starts {
    /// Whether the latest slow turn is known to have used hardly any CPU time.
    are_reads_waiting: bool,
    paused_until: Option<Instant>,
}

impl Starts {
    pub(super) const fn are_reads_waiting(&self) -> bool {
        self.are_reads_waiting
    }

    /// Returns the end of the current pause, if there is one.
    pub(super) fn pause(&self, now: Instant) -> Option<Instant> {
        self.paused_until.filter(|&until| until > now)
    }

    /// Records that a thread has started at the time `now`, after this `delay`. `runnable` returns the
    /// number of threads that want a CPU, if that is known.
    pub(super) fn record_start(
        &mut self,
        delay: Duration,
        runnable: impl FnOnce() -> Option<u32>,
        now: Instant,
    ) {
        let may_have_many_runnable = || match runnable() {
            Some(count) => count > RUNNABLE_MAX,
            None => true,
        };
        let are_cpus_busy = if self.are_reads_waiting {
            delay > BUSY_DELAY_IF_WAITING && may_have_many_runnable()
        } else {
            delay > BUSY_DELAY
        };
        let pause = COMPUTING_TIME_MAX.min(delay * PAUSE_FACTOR);
        self.paused_until = if are_cpus_busy {
            Some(now + pause)
        } else {
            None
        };
    }

    /// Records a turn that ran until its time limit. `cpu_time` is the CPU time that it used, if
    /// known.
    pub(super) fn record_slow_turn(&mut self, cpu_time: Option<Duration>) {
        let are_reads_waiting = cpu_time.is_some_and(|time| time < COMPUTING_CPU_TIME);
        if are_reads_waiting && !self.are_reads_waiting {
            self.paused_until = None;
        }
        self.are_reads_waiting = are_reads_waiting;
    }
}

/// Returns the CPU time that this thread has used.
#[cfg(target_os = "linux")]
pub(super) fn thread_cpu_time() -> Option<Duration> {
    let statistics = Schedstat::from_file("/proc/thread-self/schedstat").ok()?;
    Some(Duration::from_nanos(statistics.sum_exec_runtime))
}

/// Returns the number of the machine's threads that are running or want to.
#[cfg(target_os = "linux")]
pub(super) fn runnable_threads() -> Option<u32> {
    Some(LoadAverage::current().ok()?.cur)
}

#[cfg(not(target_os = "linux"))]
pub(super) const fn thread_cpu_time() -> Option<Duration> {
    None
}

#[cfg(not(target_os = "linux"))]
pub(super) const fn runnable_threads() -> Option<u32> {
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn late_start_pauses_the_next_one_unless_the_reads_are_known_to_wait() {
        let now = Instant::now();
        let pause_millis = |cpu_time, delay| {
            let mut starts = Starts::default();
            starts.record_slow_turn(cpu_time);
            starts.record_start(delay, || Some(RUNNABLE_MAX + 1), now);
            starts.pause(now).map(|until| (until - now).as_millis())
        };
        for cpu_time in [None, Some(COMPUTING_CPU_TIME)] {
            assert_eq!(pause_millis(cpu_time, BUSY_DELAY), None);
            assert_eq!(pause_millis(cpu_time, 10 * MS), Some(160));
        }
        assert_eq!(pause_millis(Some(MS / 10), 50 * MS), None);
        assert_eq!(pause_millis(Some(MS / 10), 51 * MS), Some(500));
    }

    #[test]
    fn other_work_on_the_machine_does_not_hold_back_reads_that_wait() {
        let now = Instant::now();
        let mut starts = Starts::default();
        starts.record_slow_turn(Some(MS / 10));
        starts.record_start(200 * MS, || Some(RUNNABLE_MAX), now);
        assert_eq!(starts.pause(now), None);
    }
}
