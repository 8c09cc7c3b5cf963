//! Runs many seeds. Prints one line for each, and a replay command for each failure.
//!
//! - [`Case`]: one run as plain data. [`Settings`] derives it from a seed.
//! - [`Launcher`]: plays a case in a process of its own.
//! - [`run`]: runs all seeds in the [`Options`], several at a time.
//! - [`shrink`]: finds a small subset of a run's faults that still fails.

mod case;
mod options;
mod process;
mod run;
mod seeds;
mod shrink;

pub use self::case::{Case, Settings, simulate};
pub use self::options::Options;
pub use self::process::{CHILD_ARGUMENT, Launcher, play_as_child};
pub use self::run::run;
pub use self::seeds::{Passed, parse};
pub use self::shrink::shrink;
