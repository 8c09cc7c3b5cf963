//! The events that the connection state machine handles, and the actions that it returns.

use std::time::Duration;

use tokio::time::Instant;

use crate::admission::ConnectionId;
use crate::close::CloseCode;

/// An input to the state machine that manages the connections to one peer.
///
/// There are no events for checking a new connection or making it the link. Those operations are
/// methods of the state machine, because their callers need a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ConnectionEvent {
    /// A call needs a link to the peer.
    Wanted,
    /// Sets whether to keep a link open even when no call needs it.
    Eager(bool),
    /// The roster now allows the peer to connect.
    Admitted,
    /// The roster no longer admits the peer. Its connections are closed with this code.
    Barred(CloseCode),
    /// A dial that failed earlier may succeed now. Either the peer's address, the peer's pinned key
    /// or the local credentials changed, or an operator requested a retry.
    Changed,
    /// The link should be replaced by a new connection. The current connection stays in use until
    /// the new connection is established.
    Renew,
    /// A dial has ended.
    DialEnded(DialEnd),
    /// An established connection has ended.
    Lost {
        /// The connection that ended.
        connection: ConnectionId,
        /// How the connection ended.
        ending: Ending,
    },
    /// The peer has dialled this node and sent its `Hello`. A link may be established soon, so a
    /// dial by this node would only race with the incoming connection.
    Approached,
    /// The incoming handshake announced by `Approached` has ended, successfully or not.
    Receded,
    /// The peer sent `GoingAway` on this connection, to announce that it is shutting down.
    Leaving(ConnectionId),
    /// The peer sent `Done` on this connection, to announce that it has finished using the
    /// connection.
    PeerDone(ConnectionId),
    /// A draining connection has no more outgoing calls in flight.
    Rested(ConnectionId),
    /// Reports when the link last carried a call. This event is the response to
    /// [`ConnectionAction::CheckUse`].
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
    /// This node is stopping, so the peer must not be dialled again.
    Stop,
}

/// The outcome of a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DialEnd {
    /// The dial established a connection, which became the link to the peer.
    Linked,
    /// The dial failed.
    Failed(DialError),
}

/// A dial failure, classified by its effect on the next dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum DialError {
    /// The peer did not respond, or the path failed.
    Retry,
    /// The peer refused the dial because another connection between the two nodes takes priority.
    /// If that other connection is still alive, this node will soon see its handshake.
    Superseded,
    /// One side refused the other for a reason that may pass. The next dial is due after the given
    /// duration.
    RetryAfter(Duration),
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

/// An action that the state machine asks its caller to perform. Actions must be performed in the
/// order in which they are returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ConnectionAction {
    /// Dial each of the peer's addresses, then report the result with
    /// [`ConnectionEvent::DialEnded`].
    Dial,
    /// Stop starting new calls on the connection. Once no outgoing call is in flight, report
    /// [`ConnectionEvent::Rested`].
    Drain(ConnectionId),
    /// Send a `Done` message, which tells the peer that this node has finished using the
    /// connection.
    SayDone(ConnectionId),
    /// Close the connection.
    Close(ConnectionId, CloseCode),
    /// Determine when the link was last used, then report the time with [`ConnectionEvent::Quiet`].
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
