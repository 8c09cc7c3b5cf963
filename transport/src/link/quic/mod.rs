//! The integration with quinn: configuration and keys, the UDP socket, the runtime and congestion
//! control.

pub(crate) mod config;
pub(crate) mod congestion;
pub(crate) mod ending;
pub(crate) mod fallback;
pub(crate) mod runtime;
mod send_batch;
pub(crate) mod socket;
pub(crate) mod spare_ports;
pub(crate) mod udp;
