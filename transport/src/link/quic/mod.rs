//! quinn as a cluster needs it: settings and keys, the UDP socket, the runtime, and what may be on its way.

pub(crate) mod config;
pub(crate) mod congestion;
pub(crate) mod ending;
pub(crate) mod runtime;
mod send_batch;
pub(crate) mod udp;
