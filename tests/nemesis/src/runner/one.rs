//! Runs the simulation of one seed on its own runtime.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, set_hook, take_hook};
use std::sync::Once;

use quicraft_tests::raft::SeededRuntime;
use quicraft_transport::chance;
use tokio::runtime::Builder;

use crate::cluster::{Plan, Preset, Protocol};
use crate::simulation::{Kind, Report, Simulation, SimulationSpec};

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
        let default = SimulationSpec::of(self.kind.unwrap_or_else(|| Kind::of(seed)));
        // A fourth node can leave groups while another node is damaged.
        let spare = u64::from(default.kind.damages_disks() && (seed / 20) % 4 == 3);
        SimulationSpec {
            nodes: self.nodes.unwrap_or(default.nodes + spare),
            groups: self.groups.unwrap_or(default.groups),
            seconds: self.seconds.unwrap_or(default.seconds),
            ..default
        }
    }
}

/// Runs the simulation for `seed` with the given subset of its faults, or with all of them.
pub fn play(seed: u64, settings: Settings, faults: Option<&BTreeSet<usize>>) -> Report {
    let spec = settings.spec(seed);
    let schedule = spec.schedule(seed);
    let schedule = faults.map_or_else(|| schedule.clone(), |faults| schedule.only(faults));
    let mut plan = Plan::new(seed, spec.nodes, spec.groups);
    if spec.kind.starts_on_oldest_protocol() {
        plan.protocol = Protocol::Oldest;
    }
    plan.managed = !spec.kind.starts_unmanaged(seed);
    if spec.kind == Kind::Losses {
        // A running node finds a damaged entry only if it reads that entry from the disk.
        plan.log.cache_bytes = 2 << 10;
    }
    // The `quicraft` crate always uses adaptive timing. So do two in five runs of most kinds.
    plan.uses_api = spec.kind == Kind::Api;
    if plan.uses_api || (spec.kind != Kind::Presets && (seed + seed / 20) % 5 < 2) {
        plan.preset = Preset::Adaptive;
    }
    plan.has_zones = spec.has_zones(seed);
    plan.grows = !spec.kind.damages_disks();
    let simulation = Simulation {
        plan,
        spec,
        schedule,
    };
    let runtime = Builder::new_current_thread()
        // There are no real sockets, so the I/O driver is not needed.
        .enable_time()
        .start_paused(true)
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => panic!("no runtime: {error}"),
    };
    SeededRuntime::seed(seed);
    chance::seed(Some(seed));
    watch_panics();
    let played = catch_unwind(AssertUnwindSafe(|| runtime.block_on(simulation.play())));
    drop(runtime);
    SeededRuntime::forget();
    chance::seed(None);
    let mut report = played.unwrap_or_default();
    // This includes panics in tasks that are never joined.
    let panics = PANICS.take();
    report
        .violations
        .extend(panics.into_iter().map(|panic| format!("panic: {panic}")));
    report
}

thread_local! {
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Installs a hook that records each panic in the panicking thread's `PANICS`.
fn watch_panics() {
    static WATCHED: Once = Once::new();
    WATCHED.call_once(|| {
        let before = take_hook();
        set_hook(Box::new(move |panic| {
            PANICS.with_borrow_mut(|panics| panics.push(panic.to_string()));
            before(panic);
        }));
    });
    PANICS.take();
}
