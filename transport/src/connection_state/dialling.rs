//! The part of the connection state machine that decides when to dial.
//!
//! Both nodes dial, and the node with the smaller ID dials first. It is therefore enough for one
//! node to be able to reach the other, and a restarted node reconnects by itself. The node with the
//! larger ID waits for a grace period, which makes simultaneous dials rare. If both nodes still
//! dial simultaneously, the connection with the higher rank is kept (PROTOCOL.md, A6).
//!
//! A link that lasts less than the maximum backoff delay does not reset the backoff. Otherwise, two
//! nodes that lose every connection right after admitting it would redial in a tight loop.

use std::mem::take;
use std::time::Duration;

use tokio::time::Instant;

use super::{ConnectionAction, ConnectionStateMachine, DialEnd, DialError, Ending};
use crate::admission::ConnectionId;
use crate::close::{CloseClass, CloseCode};
use crate::limits::RETRY_AFTER;

/// The state of this node's link to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ConnectionState {
    /// There is no link to the peer, and no link is needed. The next call triggers a dial.
    Idle,
    /// This node is waiting for the peer to dial. If the grace period ends before the peer
    /// connects, this node dials.
    Grace {
        /// The end of the grace period.
        due: Instant,
    },
    /// A dial is in progress, and it is the first attempt since the link was lost or the peer's
    /// configuration changed. Calls wait for the dial to finish.
    Dialling,
    /// An earlier dial failed, and a retry is in progress. Calls fail immediately.
    Redialling,
    /// The link is established.
    Up {
        /// The time at which the link was established.
        since: Instant,
        /// The time at which to next check whether the link is unused, if such a check is
        /// scheduled.
        check: Option<Instant>,
    },
    /// The link is established, but the peer is about to close it.
    Leaving,
    /// There is no link, and the next dial is not due yet. Calls fail immediately.
    Down {
        /// The time of the next dial.
        due: Instant,
    },
    /// The peer sent a fatal close code, so it is dialled only rarely.
    Parked {
        /// The time of the next dial.
        due: Instant,
        /// The close code that the peer sent.
        code: CloseCode,
    },
    /// The roster does not admit the peer.
    Barred,
    /// This node is stopping.
    Stopped,
}

impl ConnectionState {
    /// Returns the time at which this state's timer fires, if it has one.
    pub(super) const fn due(&self) -> Option<Instant> {
        match *self {
            Self::Grace { due } | Self::Down { due } | Self::Parked { due, .. } => Some(due),
            Self::Up { check, .. } => check,
            _ => None,
        }
    }
}

/// Handlers for the events that affect dialling. Each handler acts only in the states that it
/// lists, and does nothing in any other state.
impl ConnectionStateMachine {
    pub(super) fn wanted(&mut self) {
        // Dial regardless of ID order, because the peer may have no reason to dial.
        if self.state == ConnectionState::Idle {
            self.dial(ConnectionState::Dialling);
        }
    }

    pub(super) fn eager(&mut self, eager: bool, now: Instant) {
        self.eager = eager;
        match self.state {
            ConnectionState::Idle if eager => self.begin(now),
            ConnectionState::Grace { .. } if !eager => self.state = ConnectionState::Idle,
            _ => self.check_later(now),
        }
    }

    pub(super) fn admitted(&mut self, now: Instant) {
        if self.state == ConnectionState::Barred {
            self.backoff.reset();
            self.state = ConnectionState::Idle;
            if self.eager {
                self.begin(now);
            }
        }
    }

    pub(super) fn changed(&mut self) {
        match self.state {
            ConnectionState::Down { .. }
            | ConnectionState::Parked { .. }
            | ConnectionState::Grace { .. } => {
                self.backoff.reset();
                self.dial(ConnectionState::Dialling);
            }
            // The dial in progress may be using an outdated address.
            ConnectionState::Dialling | ConnectionState::Redialling => self.retry_pending = true,
            _ => {}
        }
    }

    pub(super) fn renew(&mut self) {
        match self.state {
            ConnectionState::Up { .. } | ConnectionState::Leaving => {
                // A dial in progress may be using the old credentials, so another must follow it.
                self.renewal_pending = self.in_flight;
                self.dial(self.state);
            }
            ConnectionState::Down { .. }
            | ConnectionState::Parked { .. }
            | ConnectionState::Grace { .. } => self.dial(ConnectionState::Dialling),
            _ => {}
        }
    }

    pub(super) fn dial_ended(&mut self, end: DialEnd, now: Instant, random: f64) {
        self.in_flight = false;
        let renewal_pending = take(&mut self.renewal_pending);
        let retry_pending = take(&mut self.retry_pending);

        match self.state {
            ConnectionState::Dialling | ConnectionState::Redialling
                if renewal_pending || retry_pending =>
            {
                self.backoff.reset();
                self.dial(ConnectionState::Dialling);
            }
            ConnectionState::Dialling | ConnectionState::Redialling => match end {
                // The adopted connection has already been lost.
                DialEnd::Linked => self.down(Duration::ZERO, now, random),
                DialEnd::Failed(error) => self.dial_failed(error, now, random),
            },
            // Another renewal was requested during this dial.
            ConnectionState::Up { .. } | ConnectionState::Leaving if renewal_pending => {
                self.renew()
            }
            _ => {}
        }
    }

    fn dial_failed(&mut self, error: DialError, now: Instant, random: f64) {
        match error {
            DialError::Retry => self.down(Duration::ZERO, now, random),
            DialError::Superseded => {
                let due = now + self.backoff.next_wait(random);
                self.state = ConnectionState::Grace { due };
            }
            DialError::RetryAfter(wait) => self.down(wait, now, random),
            DialError::Fatal(code) => self.park(code, now),
        }
    }

    /// Handles the loss of the link.
    pub(super) fn link_lost(&mut self, ending: Ending, now: Instant, random: f64) {
        self.handover = None;

        let was_leaving = self.state == ConnectionState::Leaving;
        let was_stable = match self.state {
            ConnectionState::Barred | ConnectionState::Stopped => return,
            ConnectionState::Up { since, .. } => {
                now.saturating_duration_since(since) >= self.settings.backoff_max
            }
            _ => was_leaving,
        };
        if was_stable {
            self.backoff.reset();
        }
        if !self.eager {
            self.state = ConnectionState::Idle;
        }

        let code = match ending {
            Ending::ByPeer(code) => Some(code),
            Ending::Lost | Ending::Ours(_) => None,
        };
        match code {
            Some(code) if code.class() == CloseClass::Fatal => self.park(code, now),
            Some(code) if code.class() == CloseClass::RetryAfter => {
                self.down(RETRY_AFTER, now, random);
            }
            // The state is now `Idle`, and the next call will trigger a dial.
            _ if !self.eager => {}
            // The peer has shut down, so dialling immediately would fail.
            Some(CloseCode::Shutdown) => self.down(Duration::ZERO, now, random),
            _ if was_leaving || !was_stable => self.down(Duration::ZERO, now, random),
            // The peer needs no link, so it will not dial.
            Some(CloseCode::Idle) => self.dial(ConnectionState::Dialling),
            _ => self.begin(now),
        }
    }

    /// Updates the state after the link has started draining with no other connection to replace
    /// it.
    pub(super) fn retired(&mut self, now: Instant, random: f64) {
        match self.state {
            ConnectionState::Up { .. } | ConnectionState::Leaving if !self.eager => {
                self.state = ConnectionState::Idle;
            }
            ConnectionState::Up { .. } => self.begin(now),
            // The peer is shutting down, so dialling immediately would fail.
            ConnectionState::Leaving => {
                self.backoff.reset();
                self.down(Duration::ZERO, now, random);
            }
            _ => {}
        }
    }

    pub(super) fn leaving(&mut self, connection: ConnectionId) {
        let is_up = matches!(self.state, ConnectionState::Up { .. });
        if is_up && self.record.link() == Some(connection) {
            self.state = ConnectionState::Leaving;
        }
    }

    /// Updates the state after a new connection has become the link to the peer.
    pub(super) fn up(&mut self, now: Instant) {
        if self.state != ConnectionState::Stopped {
            self.state = ConnectionState::Up {
                since: now,
                check: None,
            };
            self.check_later(now);
        }
    }

    /// Handles the expiry of the current state's timer.
    pub(super) fn state_due(&mut self, now: Instant) {
        match self.state {
            ConnectionState::Grace { .. } => self.dial(ConnectionState::Dialling),
            // The peer is not needed now. The next call will trigger a dial.
            ConnectionState::Down { .. } | ConnectionState::Parked { .. } if !self.eager => {
                self.state = ConnectionState::Idle;
            }
            ConnectionState::Down { .. } | ConnectionState::Parked { .. } => {
                self.dial(ConnectionState::Redialling);
            }
            _ => {
                self.check_later(now);
                if let Some(link) = self.record.link() {
                    self.actions.push(ConnectionAction::CheckUse(link));
                }
            }
        }
    }

    /// Schedules the next check of whether the link is unused. No check is scheduled if the link
    /// must stay open while idle.
    pub(super) fn check_later(&mut self, now: Instant) {
        if let ConnectionState::Up { check, .. } = &mut self.state {
            // Check four times per idle timeout, so the link is closed at most a quarter of it
            // late.
            *check = match self.settings.idle {
                Some(idle_timeout) if !self.eager => Some(now + idle_timeout / 4),
                _ => None,
            };
        }
    }

    /// Starts connecting to the peer. If the peer has the smaller ID or is already dialling this
    /// node, the dial is delayed by a grace period.
    fn begin(&mut self, now: Instant) {
        if self.settings.dials_first && self.approaching == 0 {
            self.dial(ConnectionState::Dialling);
        } else {
            let due = now + self.settings.grace;
            self.state = ConnectionState::Grace { due };
        }
    }

    fn dial(&mut self, state: ConnectionState) {
        self.state = state;
        if !self.in_flight {
            self.in_flight = true;
            self.actions.push(ConnectionAction::Dial);
        }
    }

    /// Schedules the next dial after the backoff delay or `at_least`, whichever is longer.
    fn down(&mut self, at_least: Duration, now: Instant, random: f64) {
        let wait = self.backoff.next_wait(random).max(at_least);
        self.state = ConnectionState::Down { due: now + wait };
    }

    fn park(&mut self, code: CloseCode, now: Instant) {
        let due = now + self.settings.parked;
        self.state = ConnectionState::Parked { due, code };
    }
}
