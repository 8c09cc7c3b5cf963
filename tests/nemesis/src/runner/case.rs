//! Describes one simulation run as plain data, and plays it deterministically.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};

use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;

use crate::cluster::{Plan, Preset, Protocol};
use crate::simulation::{Kind, Report, Schedule, Simulation, SimulationSpec, round};

/// Overrides that apply to all runs. The seed determines anything that is not set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Settings {
    /// The focus of every run.
    pub kind: Option<Kind>,
    /// The number of nodes.
    pub nodes: Option<u64>,
    /// The number of register groups.
    pub groups: Option<u32>,
    /// The duration of the fault phase, in virtual seconds.
    pub seconds: Option<u64>,
}

impl Settings {
    /// Returns the size and focus of the run for `seed`.
    pub fn spec(&self, seed: u64) -> SimulationSpec {
        let default = SimulationSpec::of(self.kind.unwrap_or_else(|| Kind::of(seed)), seed);
        SimulationSpec {
            nodes: self.nodes.unwrap_or(default.nodes),
            groups: self.groups.unwrap_or(default.groups),
            seconds: self.seconds.unwrap_or(default.seconds),
            ..default
        }
    }

    /// Returns the run for `seed`, with all of its faults.
    pub fn case(&self, seed: u64) -> Case {
        let spec = self.spec(seed);
        // The `quicraft` crate always uses adaptive timing. So do three in five runs of most kinds.
        let is_adaptive = match spec.kind {
            Kind::Node | Kind::Careless => true,
            Kind::Presets => false,
            _ => (seed / 2 + round(seed)) % 5 < 3,
        };
        Case {
            seed,
            spec,
            preset: match is_adaptive {
                true => Preset::Adaptive,
                false => Preset::Slow,
            },
            schedule: spec.schedule(seed),
            is_traced: false,
        }
    }
}

/// Everything that determines a simulation run.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Case {
    /// The seed for the workload and for all random numbers in the nodes.
    pub seed: u64,
    /// The size and focus of the run.
    pub spec: SimulationSpec,
    /// The timeouts that nodes first start with.
    pub preset: Preset,
    /// The faults to inject.
    pub schedule: Schedule,
    /// Whether the report lists all events and datagrams, instead of only their hash.
    pub is_traced: bool,
}

impl Case {
    fn simulation(self) -> Simulation {
        let Self { seed, spec, .. } = self;
        let mut plan = Plan::new(seed, spec.nodes, spec.groups);
        if spec.kind.starts_on_previous_protocol() || spec.features.has_old_protocol {
            plan.protocol = Protocol::Previous;
        }
        plan.managed = !spec.kind.starts_unmanaged(seed);
        if spec.kind == Kind::Losses {
            // A running node finds a damaged entry only if it reads that entry from the disk.
            plan.log.cache_bytes = 2 << 10;
        }
        plan.uses_api = spec.kind.uses_api();
        plan.features = spec.features;
        plan.switches_protocol = spec.kind.switches_protocol(seed);
        plan.preset = self.preset;
        plan.has_zones = spec.has_zones(seed);
        plan.grows = !spec.kind.damages_disks() && spec.kind != Kind::Disasters;
        Simulation {
            plan,
            spec,
            schedule: self.schedule,
            is_traced: self.is_traced,
        }
    }

    /// Plays the run on the current thread.
    pub(super) fn play_here(self) -> Report {
        let (seed, simulation) = (self.seed, self.simulation());
        watch_panics();
        let played = catch_unwind(AssertUnwindSafe(|| simulate(seed, simulation.play())));
        let mut report = played.unwrap_or_default();
        // This includes panics in tasks that are never joined.
        let panics = PANICS.take().into_iter();
        let panics = panics.map(|panic| format!("panic: {panic}"));
        report.violations.extend(panics);
        report
    }
}

/// Runs `simulation` on the current thread, in virtual time.
///
/// The run is deterministic only if this thread has not used a random number yet, and the process
/// has never created a tokio runtime: tokio mixes a process-wide counter into its seed.
///
/// # Panics
///
/// If the runtime cannot be created.
pub fn simulate<T>(seed: u64, simulation: impl Future<Output = T>) -> T {
    quicraft_entropy::seed(seed);
    quicraft_transport::internal::task::run_blocking_work_inline();
    let runtime = Builder::new_current_thread()
        // There are no real sockets, so the I/O driver is not needed.
        .enable_time()
        .start_paused(true)
        .build();
    let runtime = runtime.unwrap_or_else(|error| panic!("no runtime: {error}"));
    runtime.block_on(simulation)
}

thread_local! {
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Installs a hook that records each panic in the panicking thread's `PANICS`.
fn watch_panics() {
    let before = take_hook();
    set_hook(Box::new(move |panic| {
        PANICS.with_borrow_mut(|panics| panics.push(panic.to_string()));
        before(panic);
    }));
}
