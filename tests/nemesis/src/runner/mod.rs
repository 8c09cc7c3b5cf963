//! Runs many seeds. Prints one line for each, and a replay command for each failure.
//!
//! - [`play`]: runs one seed, with the size given by [`Settings`].
//! - [`run`]: runs all seeds in the [`Options`], several at a time.
//! - [`twice`]: checks that seeds are reproducible.
//! - [`shrink`]: finds a small subset of a run's faults that still fails.

mod one;
mod options;
mod run;
mod seeds;
mod shrink;

pub use self::one::{Settings, play};
pub use self::options::Options;
pub use self::run::{run, twice};
pub use self::seeds::{Passed, parse};
pub use self::shrink::shrink;
