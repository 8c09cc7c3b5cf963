//! The power supply of one incarnation of a node. Once it fails, the incarnation can neither write
//! nor acknowledge anything.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quicraft_manager::internal::DiskSpace;
use quicraft_manager::storage::internal::SimulatedWork;
use quicraft_tests::lock;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep, sleep_until};

/// The duration of a disk sync, uniformly distributed between two bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyncTime {
    /// The minimum duration.
    pub min: Duration,
    /// The maximum duration.
    pub max: Duration,
}

impl SyncTime {
    /// The sync time of a healthy disk: up to two milliseconds, like a data centre SSD.
    pub const HEALTHY: Self = Self {
        min: Duration::ZERO,
        max: Duration::from_millis(2),
    };
}

/// The power supply of one incarnation. Clones share the same state.
#[derive(Clone)]
pub struct Power {
    state: Arc<Mutex<State>>,
}

struct State {
    on: bool,
    /// The number of crash points left before the power fails.
    fails_after: Option<u32>,
    /// Whether only changes to snapshot files count towards `fails_after`.
    fails_in_snapshot: bool,
    /// A callback that runs at the moment the power fails.
    cut: Option<Box<dyn FnOnce() + Send>>,
    sync: SyncTime,
    stalled_until: Option<Instant>,
    /// The time that a slow state machine takes for some work, and until when it stays slow.
    slow_work: BTreeMap<SimulatedWork, (Duration, Instant)>,
    /// The time by which all syncs and stalls so far have ended.
    busy_until: Instant,
    is_low_on_space: bool,
    rng: SmallRng,
}

impl fmt::Debug for Power {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Power")
            .field("on", &self.is_on())
            .finish_non_exhaustive()
    }
}

impl Power {
    /// Creates the power supply for a new incarnation. `cut` is called once, when it fails.
    pub fn new(seed: u64, sync: SyncTime, cut: impl FnOnce() + Send + 'static) -> Self {
        Self {
            state: Arc::new(Mutex::new(State {
                on: true,
                fails_after: None,
                fails_in_snapshot: false,
                cut: Some(Box::new(cut)),
                sync,
                stalled_until: None,
                slow_work: BTreeMap::new(),
                busy_until: Instant::now(),
                is_low_on_space: false,
                rng: SmallRng::seed_from_u64(seed),
            })),
        }
    }

    /// Returns whether the power is still on.
    pub fn is_on(&self) -> bool {
        lock(&self.state).on
    }

    /// Cuts the power now, unless it is already off.
    pub fn fail(&self) {
        let cut = {
            let mut state = lock(&self.state);
            state.on = false;
            state.cut.take()
        };
        if let Some(cut) = cut {
            cut();
        }
    }

    /// Schedules a failure after `points` more crash points. With 0, it fails at the next one.
    pub fn fail_after(&self, points: u32) {
        let mut state = lock(&self.state);
        (state.fails_after, state.fails_in_snapshot) = (Some(points), false);
    }

    /// Schedules a failure after `changes` more changes to snapshot files.
    pub fn fail_in_snapshot(&self, changes: u32) {
        let mut state = lock(&self.state);
        (state.fails_after, state.fails_in_snapshot) = (Some(changes), true);
    }

    /// Cancels a scheduled failure.
    pub fn never_fail(&self) {
        lock(&self.state).fails_after = None;
    }

    /// Sets the duration of future syncs.
    pub fn set_sync(&self, sync: SyncTime) {
        lock(&self.state).sync = sync;
    }

    /// Blocks all reads and writes until `until`.
    pub fn stall_until(&self, until: Instant) {
        let mut state = lock(&self.state);
        state.stalled_until = Some(until);
        state.busy_until = state.busy_until.max(until);
    }

    /// Makes a state machine take the time `each` whenever it does `work`, until `until`.
    pub fn slow_down(&self, work: SimulatedWork, each: Duration, until: Instant) {
        let mut state = lock(&self.state);
        state.slow_work.insert(work, (each, until));
        state.busy_until = state.busy_until.max(until);
    }

    /// Waits for as long as a state machine takes for `work`.
    pub(super) async fn work(&self, work: SimulatedWork) {
        let (slow, now) = (
            lock(&self.state).slow_work.get(&work).copied(),
            Instant::now(),
        );
        if let Some((each, until)) = slow.filter(|it| it.1 > now) {
            sleep_until(until.min(now + each)).await;
        }
    }

    /// Returns the time by which all syncs and stalls so far have ended.
    pub fn busy_until(&self) -> Instant {
        lock(&self.state).busy_until
    }

    /// Sets whether the free space is below half of the reserve, so that the node stops storing
    /// entries where it can. The disk never runs out of space.
    pub fn set_low_on_space(&self, is_low: bool) {
        lock(&self.state).is_low_on_space = is_low;
    }

    /// Returns the space of a disk whose reserve is 100 MiB. Both levels are close to the reserve,
    /// because the node then measures often.
    pub(super) fn space(&self) -> DiskSpace {
        let is_low = lock(&self.state).is_low_on_space;
        DiskSpace::new(if is_low { 40 << 20 } else { 200 << 20 }, 300 << 20)
    }

    /// Passes a crash point between two steps of a write. The power may fail here.
    pub(super) fn tick(&self) -> io::Result<()> {
        self.pass(false)
    }

    /// Passes a crash point, which precedes a change to a snapshot file if `is_snapshot` is set.
    pub(super) fn pass(&self, is_snapshot: bool) -> io::Result<()> {
        let fails = {
            let mut state = lock(&self.state);
            if !state.on {
                return Err(off());
            }
            match state.fails_after {
                _ if state.fails_in_snapshot && !is_snapshot => false,
                Some(0) => true,
                Some(points) => {
                    state.fails_after = Some(points - 1);
                    false
                }
                None => false,
            }
        };
        if fails {
            self.fail();
            return Err(off());
        }
        Ok(())
    }

    /// Passes a crash point between two operations, and waits if the disk is stalled.
    pub(super) async fn point(&self) -> io::Result<()> {
        self.tick()?;
        let stalled_until = lock(&self.state).stalled_until;
        if let Some(until) = stalled_until.filter(|&until| until > Instant::now()) {
            sleep_until(until).await;
            self.tick()?;
        }
        Ok(())
    }

    /// Waits for as long as a sync takes, and then passes a crash point.
    pub(super) async fn sync(&self) -> io::Result<()> {
        let took = {
            let mut state = lock(&self.state);
            let SyncTime { min, max } = state.sync;
            let took = state.rng.random_range(min..=max);
            state.busy_until = state.busy_until.max(Instant::now() + took);
            took
        };
        // Even a sleep of zero would wait for the end of the current millisecond.
        if !took.is_zero() {
            sleep(took).await;
        }
        self.point().await
    }
}

/// Returns the error that leftover tasks get after the power has failed.
fn off() -> io::Error {
    io::Error::other("the power is off")
}
