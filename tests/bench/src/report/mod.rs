//! Reporting helpers shared by the benchmarks: medians and ranges, ratios, CPU time, latencies and
//! tables.

mod latency;
mod processor;
mod spread;
mod table;

pub(crate) use latency::Latencies;
pub(crate) use processor::processor_time;
pub(crate) use spread::{Spread, ratio};
pub(crate) use table::Table;
