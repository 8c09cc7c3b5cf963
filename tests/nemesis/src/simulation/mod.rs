//! One simulation run: the faults generated from a seed, the client load, and the checks.
//!
//! This module generates a schedule, plays it and validates the result. The `cluster` module
//! implements the individual faults.
//!
//! - [`Kind`], [`SimulationSpec`]: the focus and the size of a run.
//! - [`Fault`], [`Step`], [`Schedule`]: the faults, generated from the seed.
//! - [`Impairment`]: a temporary degradation of a network path.
//! - [`Outage`]: the lasting failure of a minority, during which the majority must serve.
//! - [`Mistake`]: a careless operator's action, and its circumstances.
//! - [`Simulation`]: plays a schedule and produces a [`Report`].
//! - [`grow_and_lose_a_zone`]: one scripted run of a large cluster.

mod answers;
mod generate;
mod impairment;
mod injector;
mod isolation;
mod judge;
mod large;
mod liveness;
mod mistake;
mod named;
mod observe;
mod play;
mod replicas;
mod report;
mod schedule;
mod spec;
mod steady;
mod view;

pub use self::impairment::Impairment;
pub use self::large::grow_and_lose_a_zone;
pub use self::mistake::{Absence, Casualties, Mistake, Repair, Restore, RiskyAction, StateDamage};
pub use self::play::Simulation;
pub use self::report::Report;
pub use self::schedule::{Disaster, Fault, LastingFault, Outage, Place, Remedy, Schedule, Step};
pub use self::spec::{Kind, SimulationSpec, round};
