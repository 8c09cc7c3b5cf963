//! Tests of links and of the status page, using node processes with real sockets and signals.
#![expect(clippy::unwrap_used, reason = "tests may panic on failure")]

mod browser;
mod cluster;
mod duplicates;
mod movement;
mod page;
mod replaced;
mod restarts;
mod twin;
