//! The settings of the connection state machine.

use std::time::Duration;

use crate::config::TransportConfig;
use crate::limits::{DRAIN_LIMIT, HANDOVER_LIMIT, PARKED_RETRY};

/// The timeouts and delays for the link to one peer, and whether this node dials first.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ConnectionSettings {
    /// Whether this node dials without first waiting for the peer to dial. This is true if this
    /// node has the smaller ID.
    pub dials_first: bool,
    /// How long the node with the larger ID waits for the other node to dial first.
    pub grace: Duration,
    /// The initial delay between two dials.
    pub backoff_min: Duration,
    /// The maximum delay between two dials. A link that lasts less than this is considered unstable
    /// and does not reset the backoff.
    pub backoff_max: Duration,
    /// How long a link that is opened on demand stays open while it carries no calls. `None` keeps
    /// the link open forever.
    pub idle: Option<Duration>,
    /// How long a draining connection may stay open for its in-flight calls to finish.
    pub drain: Duration,
    /// How long to keep using a link after the peer announces with `Done` that it has finished
    /// using the link. This gives a replacement connection time to complete its handshake.
    pub handover: Duration,
    /// The delay between two dials of a peer that has sent a fatal close code.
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
