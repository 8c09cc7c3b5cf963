//! The transport's I/O-free modules, with stubs for the types that they import from the rest.
#![allow(
    dead_code,
    unused_imports,
    reason = "the rest of the transport uses them"
)]

pub mod admission;
pub mod close;
pub mod connection_state;
pub mod frame;
mod group;
pub mod limits;
mod refusal;

pub use admission::AuthenticatedNode;
pub use group::{GroupId, TraceContext};
pub use refusal::{Refusal, RefusalCode};

mod config {
    use std::time::Duration;

    /// The settings that the connection state machine reads.
    pub struct TransportConfig {
        pub dial_grace: Duration,
        pub dial_backoff_min: Duration,
        pub dial_backoff_max: Duration,
        pub idle_link_timeout: Option<Duration>,
    }
}
