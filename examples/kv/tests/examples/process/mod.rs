//! Tests of `kv` as a process, and the helpers that start such processes.

pub(crate) mod client;
pub(crate) mod cluster;
#[cfg(target_os = "linux")]
mod exhaustion;
pub(crate) mod nodes;
#[cfg(unix)]
mod restored;
#[cfg(feature = "openraft-09")]
mod stable_line;
mod startup;
