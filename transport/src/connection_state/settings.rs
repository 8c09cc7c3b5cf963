//! The settings of the connection state machine.

use std::time::Duration;

use crate::config::TransportConfig;
use crate::limits::{DRAIN_LIMIT, HANDOVER_LIMIT, PARKED_RETRY};

/// This node's timings and dialling role for one peer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ConnectionSettings {
    /// Whether this node has the smaller ID, and so dials without waiting for the peer.
    pub dials_first: bool,
    /// How long the node with the larger ID waits for the other node to dial first.
    pub grace: Duration,
    /// The initial delay between two dials.
    pub backoff_min: Duration,
    /// The maximum delay between two dials. A link that lasts less than this is considered unstable
    /// and does not reset the backoff.
    pub backoff_max: Duration,
    /// How long to keep an unneeded link that carries no calls. `None` keeps it forever.
    pub idle: Option<Duration>,
    /// How long a connection may drain.
    pub drain: Duration,
    /// How long to keep using a link after the peer sends `Done`, while its replacement may still
    /// be arriving.
    pub handover: Duration,
    /// The delay between two dials of a peer that was parked by a fatal close code.
    pub parked: Duration,
}

impl ConnectionSettings {
    /// Derives the settings from a transport's configuration. Set `dials_first` if the peer has the
    /// larger ID.
    pub const fn of(config: &TransportConfig, dials_first: bool) -> Self {
        Self {
            dials_first,
            grace: config.dial_grace,
            backoff_min: config.dial_backoff_min,
            backoff_max: config.dial_backoff_max,
            idle: config.idle_link_timeout,
            drain: DRAIN_LIMIT,
            handover: HANDOVER_LIMIT,
            parked: PARKED_RETRY,
        }
    }
}
