//! The events that the connection state machine handles, and the actions that it returns.

use std::time::Duration;

use tokio::time::Instant;

use crate::admission::ConnectionId;
use crate::close::CloseCode;

/// An input to the state machine. Adoption and admission checks are separate methods instead,
/// because their callers need a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ConnectionEvent {
    /// A call needs the link.
    Wanted,
    /// Sets whether to keep a link open even when no call needs it.
    Eager(bool),
    /// The roster admits the peer.
    Admitted,
    /// The roster no longer admits the peer. Its connections are closed with this code.
    Barred(CloseCode),
    /// An address, a pin or the local credentials changed, or an operator requested a retry, so a
    /// dial may succeed now.
    Changed,
    /// The link should be replaced by a new connection. It stays in use until then.
    Renew,
    /// A dial has ended.
    DialEnded(DialEnd),
    /// An adopted connection has ended.
    Lost {
        /// The connection that ended.
        connection: ConnectionId,
        /// The way in which it ended.
        ending: Ending,
    },
    /// An incoming handshake has reached its `Hello`. A link may be up soon, so a dial would only
    /// race with it.
    Approached,
    /// The incoming handshake announced by `Approached` has ended, successfully or not.
    Receded,
    /// The peer sent `GoingAway`.
    Leaving(ConnectionId),
    /// The peer sent `Done`.
    PeerDone(ConnectionId),
    /// A draining connection has no more outgoing calls in flight.
    Rested(ConnectionId),
    /// The response to [`ConnectionAction::CheckUse`], which reports when the link last carried a
    /// call.
    Quiet {
        /// The link that was checked.
        connection: ConnectionId,
        /// The time at which the link was last used.
        since: Instant,
    },
    /// The time returned by
    /// [`ConnectionStateMachine::next_due`](super::ConnectionStateMachine::next_due) has been
    /// reached.
    Due,
    /// This node is stopping, so nothing more is dialled.
    Stop,
}

/// The outcome of a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DialEnd {
    /// A connection was adopted.
    Linked,
    /// The dial failed.
    Failed(DialError),
}

/// A dial failure, classified by its effect on the next dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DialError {
    /// The peer did not respond, or the path failed.
    Retry,
    /// The peer has a higher-ranked connection, which will arrive soon if it is still alive.
    Superseded,
    /// The peer requested this delay before the next dial.
    RetryAfter(Duration),
    /// TLS or QUIC rejected the connection. Anyone on the path can forge such an error.
    Forgeable,
    /// The peer sent a fatal close code, so dialling again cannot help.
    Fatal(CloseCode),
}

/// The way in which a connection ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Ending {
    /// The connection timed out, was reset or failed.
    Lost,
    /// The peer closed the connection.
    ByPeer(CloseCode),
    /// This node closed the connection.
    Ours(CloseCode),
}

impl Ending {
    /// Returns the close code, if either side sent one.
    pub(crate) const fn code(self) -> Option<CloseCode> {
        match self {
            Self::ByPeer(code) | Self::Ours(code) => Some(code),
            Self::Lost => None,
        }
    }
}

/// An action for the state machine's driver. Actions must be performed in the order returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ConnectionAction {
    /// Dial each of the peer's addresses, then feed [`ConnectionEvent::DialEnded`].
    Dial,
    /// Start no new calls on the connection, and feed [`ConnectionEvent::Rested`] once no outgoing
    /// call is in flight.
    Drain(ConnectionId),
    /// Send `Done` on the connection.
    SayDone(ConnectionId),
    /// Close the connection.
    Close(ConnectionId, CloseCode),
    /// Determine when the link was last used, then feed [`ConnectionEvent::Quiet`].
    CheckUse(ConnectionId),
}

impl ConnectionAction {
    /// Returns the connection that the action applies to, if any.
    pub(crate) const fn connection(self) -> Option<ConnectionId> {
        match self {
            Self::Dial => None,
            Self::Drain(id) | Self::SayDone(id) | Self::Close(id, _) | Self::CheckUse(id) => {
                Some(id)
            }
        }
    }
}
