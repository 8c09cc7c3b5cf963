//! The state machine for the link to one peer. It decides when to dial, which connection is the
//! link, and when a connection drains or is closed.
//!
//! The state machine does no I/O. It takes events and times and returns actions, which the tasks in
//! `link/` perform. Keeping all decisions in one place lets `tests/tests/connection_state` explore
//! them exhaustively.
//!
//! An idle link is drained rather than closed, because closing it could abort a call sent at the
//! same moment. A connection that loses at `Confirm` is also drained, because its dialer may
//! already have sent a call on it.
//!
//! This table shows the transitions for a peer that is needed, on the node with the smaller ID. An
//! empty cell means no state change and no action.
//!
//! | event | Barred | Idle | Grace | Dialling | Redialling | Up | Leaving | Down | Parked | Stopped |
//! | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- | --- |
//! | admitted | Dialling, *dial* |  |  |  |  |  |  |  |  |  |
//! | barred |  | Barred | Barred | Barred | Barred | Barred, *close* | Barred, *close* | Barred | Barred |  |
//! | wanted |  | Dialling, *dial* |  |  |  |  |  |  |  |  |
//! | eager |  | Dialling, *dial* |  |  |  |  |  |  |  |  |
//! | changed |  |  | Dialling, *dial* |  |  |  |  | Dialling, *dial* | Dialling, *dial* |  |
//! | renew |  |  | Dialling, *dial* |  |  | *dial* | *dial* | Dialling, *dial* | Dialling, *dial* |  |
//! | due |  |  | Dialling, *dial* |  |  |  |  | Redialling, *dial* | Redialling, *dial* |  |
//! | adopted | Up | Up | Up | Up | Up | *drain* | Up, *drain* | Up | Up |  |
//! | dial failed |  |  |  | Down | Down |  |  |  |  |  |
//! | superseded |  |  |  | Grace | Grace |  |  |  |  |  |
//! | lost |  |  |  |  |  | Dialling, *dial* | Down |  |  |  |
//! | `SHUTDOWN` |  |  |  |  |  | Down | Down |  |  |  |
//! | fatal code |  |  |  |  |  | Parked | Parked |  |  |  |
//! | going away |  |  |  |  |  | Leaving |  |  |  |  |
//!
//! The table omits these cases:
//!
//! - For a first dial, a node goes to Grace instead of Dialling if it has the larger ID or the
//!   peer's own dial is in progress.
//! - A link that is lost soon after being established goes to Down.
//! - A peer that is not needed goes to Idle instead of being dialled.
//! - In Up, `Due` checks whether the link is idle.
//! - In every state, a drain ends when both sides are done or its timeout expires.
//! - Barred and Stopped never adopt a connection in practice, because the driver rechecks the
//!   roster and the stop flag under the machine's lock first.

#![expect(
    clippy::exhaustive_enums,
    clippy::exhaustive_structs,
    reason = "inputs and outcomes of pure functions: tests build them, and the link acts on each"
)]

mod backoff;
mod dialling;
mod event;

use std::mem::take;
use std::time::Duration;

use tokio::time::Instant;

use crate::admission::{
    AdmissionRefusal, Candidate, ConnectionId, PeerRecord, ProbeOutcome, Verdict,
};
use crate::close::CloseCode;
use crate::config::TransportConfig;
use crate::limits::{DRAIN_LIMIT, HANDOVER_LIMIT, PARKED_RETRY};

pub use backoff::Backoff;
pub use dialling::ConnectionState;
pub use event::{ConnectionAction, ConnectionEvent, DialEnd, DialError, Ending};

/// A connection that accepts no new calls and is closed once both sides are done.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Drain {
    connection: ConnectionId,
    ours_done: bool,
    peers_done: bool,
    due: Instant,
    code: CloseCode,
}

impl Drain {
    const fn is_complete(&self) -> bool {
        self.ours_done && self.peers_done
    }
}

/// The result of trying to make a new connection the link to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Adoption {
    /// The new connection is now the link. The caller must perform the given actions.
    Link(Vec<ConnectionAction>),
    /// Another connection from the same peer process took priority during the handshake. The new
    /// connection is drained instead of closed, because the peer may already have sent a call on
    /// it.
    Loser(Vec<ConnectionAction>),
    /// The new connection is refused and must be closed.
    Refused(AdmissionRefusal),
}

/// The connection state of one peer, including its admission record and timers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ConnectionStateMachine {
    settings: ConnectionSettings,
    record: PeerRecord,
    state: ConnectionState,
    backoff: Backoff,
    /// Whether to keep a link open even when no call needs it.
    eager: bool,
    /// Whether a dial is in progress. This is tracked separately from `state`, because an incoming
    /// connection can become the link during a dial.
    in_flight: bool,
    /// The number of incoming handshakes in progress whose `Hello` has been received.
    approaching: u32,
    /// Whether to dial again immediately if the current dial fails, because the peer's address may
    /// have changed.
    retry_pending: bool,
    /// Whether to dial again after the current dial, even if that dial succeeds. This is needed
    /// when the current dial may be using credentials that have since been replaced.
    renewal_pending: bool,
    drains: Vec<Drain>,
    /// The deadline for a replacement connection to arrive after the peer has sent `Done` on the
    /// link. If no replacement has arrived by then, the link starts draining anyway.
    handover: Option<Instant>,
    /// Whether this node dialled the link.
    dialled: bool,
    /// The actions collected while handling the current event. The list is empty between events.
    actions: Vec<ConnectionAction>,
}

impl ConnectionStateMachine {
    /// Creates the state machine for a peer that has never been seen.
    pub fn new(settings: ConnectionSettings) -> Self {
        Self {
            record: PeerRecord::new(),
            state: ConnectionState::Barred,
            backoff: Backoff::new(settings.backoff_min, settings.backoff_max),
            settings,
            eager: false,
            in_flight: false,
            approaching: 0,
            retry_pending: false,
            renewal_pending: false,
            drains: Vec::new(),
            handover: None,
            dialled: false,
            actions: Vec::new(),
        }
    }

    /// Returns the current state.
    pub const fn state(&self) -> &ConnectionState {
        &self.state
    }

    /// Returns the peer's admission record.
    pub const fn record(&self) -> &PeerRecord {
        &self.record
    }

    /// Returns whether a dial is in progress.
    pub const fn is_dialling(&self) -> bool {
        self.in_flight
    }

    /// Returns the time at which the caller must next report [`ConnectionEvent::Due`], or `None` if
    /// no timer is running. Handling another event may change this time.
    pub fn next_due(&self) -> Option<Instant> {
        self.drains
            .iter()
            .map(|drain| drain.due)
            .chain(self.state.due())
            .chain(self.handover)
            .min()
    }

    /// Returns the generation (dial sequence number) for the next dial of one of the peer's
    /// addresses. The result is one more than the highest generation seen so far.
    pub const fn next_generation(&mut self) -> u64 {
        self.record.next_generation()
    }

    /// Records the generation (dial sequence number) from a peer's `Hello`, whether or not the
    /// connection is admitted.
    pub fn observe(&mut self, boot: u128, generation: u64) {
        self.record.observe(boot, generation);
    }

    /// Decides whether to admit a new connection, based on the peer's earlier connections
    /// (admission rules 5 to 7). This changes no state, except to mark a probe as started if the
    /// verdict asks for a probe.
    pub fn judge(&mut self, candidate: &Candidate, now: Instant) -> Verdict {
        self.record.judge(candidate, now)
    }

    /// Records the outcome of the probe that [`judge`](Self::judge) requested, and returns the
    /// resulting actions.
    pub fn probe_ended(
        &mut self,
        outcome: ProbeOutcome,
        now: Instant,
        random: f64,
    ) -> Vec<ConnectionAction> {
        let had_link = self.record.link().is_some();
        for connection in self.record.probe_ended(outcome, now) {
            self.drains.retain(|drain| drain.connection != connection);
            self.actions
                .push(ConnectionAction::Close(connection, CloseCode::Replaced));
        }

        if had_link && self.record.link().is_none() {
            self.link_lost(Ending::Lost, now, random);
        }
        take(&mut self.actions)
    }

    /// Makes a new connection the link to the peer, if the admission rules still allow that.
    ///
    /// The dialling node calls this when it receives `Welcome`, and the accepting node calls it
    /// when it receives `Confirm`. If another connection takes priority, an incoming connection is
    /// drained, because it may already carry calls. An outgoing connection cannot carry calls yet,
    /// so it is refused.
    pub fn adopt(&mut self, candidate: &Candidate, dialled: bool, now: Instant) -> Adoption {
        match self.record.judge(candidate, now) {
            Verdict::Admit => {}
            Verdict::Refuse(refusal) if refusal.code == CloseCode::Superseded && !dialled => {
                self.record.adopt_draining(candidate);
                let peers_done = false;
                self.drain(candidate.connection, peers_done, CloseCode::Retired, now);
                return Adoption::Loser(take(&mut self.actions));
            }
            Verdict::Refuse(refusal) => return Adoption::Refused(refusal),
            Verdict::Probe { .. } => {
                // Another boot was adopted since this candidate was checked. The candidate will
                // redial, which then triggers a probe.
                drop(self.record.probe_ended(ProbeOutcome::Answered, now));
                let detail = "another process of this node connected first";
                return Adoption::Refused(AdmissionRefusal::new(CloseCode::Busy, detail));
            }
        }

        let previous = self.record.adopt(candidate);
        let peers_done = self.handover.take().is_some();
        if let Some(previous) = previous {
            self.drain(previous, peers_done, CloseCode::Retired, now);
        }

        self.dialled = dialled;
        self.up(now);
        Adoption::Link(take(&mut self.actions))
    }

    /// Starts draining a connection. The peer's admission record must already list the connection
    /// as draining.
    fn drain(&mut self, connection: ConnectionId, peers_done: bool, code: CloseCode, now: Instant) {
        debug_assert!(
            self.record
                .draining()
                .any(|draining| draining == connection),
            "the record lists the connection as draining"
        );
        self.drains.push(Drain {
            connection,
            ours_done: false,
            peers_done,
            due: now + self.settings.drain,
            code,
        });
        self.actions.push(ConnectionAction::Drain(connection));

        if let Some(oldest) = self.record.overflow() {
            self.drains.retain(|drain| drain.connection != oldest);
            self.actions
                .push(ConnectionAction::Close(oldest, CloseCode::Retired));
        }
    }

    /// Handles an event and returns the actions to perform. `random` must be uniform in 0..1, and
    /// adds jitter to the delays between dials.
    #[must_use = "the returned actions must be performed"]
    pub fn handle(
        &mut self,
        event: ConnectionEvent,
        now: Instant,
        random: f64,
    ) -> Vec<ConnectionAction> {
        debug_assert!(
            self.actions.is_empty(),
            "earlier actions have been returned"
        );
        match event {
            ConnectionEvent::Wanted => self.wanted(),
            ConnectionEvent::Eager(eager) => self.eager(eager, now),
            ConnectionEvent::Admitted => self.admitted(now),
            ConnectionEvent::Barred(code) => self.barred(code),
            ConnectionEvent::Changed => self.changed(),
            ConnectionEvent::Renew => self.renew(),
            ConnectionEvent::DialEnded(end) => self.dial_ended(end, now, random),
            ConnectionEvent::Lost { connection, ending } => {
                self.drains.retain(|drain| drain.connection != connection);
                if self.record.lost(connection) {
                    self.link_lost(ending, now, random);
                }
            }
            ConnectionEvent::Approached => self.approaching = self.approaching.saturating_add(1),
            ConnectionEvent::Receded => self.approaching = self.approaching.saturating_sub(1),
            ConnectionEvent::Leaving(connection) => self.leaving(connection),
            ConnectionEvent::PeerDone(connection) => self.peer_done(connection, now),
            ConnectionEvent::Rested(connection) => self.rested(connection),
            ConnectionEvent::Quiet { connection, since } => {
                self.quiet(connection, since, now, random);
            }
            ConnectionEvent::Due => self.due(now, random),
            ConnectionEvent::Stop => self.state = ConnectionState::Stopped,
        }
        take(&mut self.actions)
    }

    /// Forgets the last probe of the peer, so that the peer can take over immediately after being
    /// restored from a backup.
    pub const fn forget(&mut self) {
        self.record.forget();
    }

    /// Closes all connections to a peer that the roster no longer admits, and removes them from the
    /// record immediately. Otherwise, if the peer were admitted again soon, a closing connection
    /// could be mistaken for a live link.
    fn barred(&mut self, code: CloseCode) {
        self.drains.clear();
        self.handover = None;
        for connection in self.record.clear() {
            self.actions.push(ConnectionAction::Close(connection, code));
        }

        if self.state != ConnectionState::Stopped {
            self.state = ConnectionState::Barred;
        }
    }

    fn peer_done(&mut self, connection: ConnectionId, now: Instant) {
        if self.record.link() == Some(connection) {
            // Either the peer has a replacement connection that will arrive soon, or it no longer
            // needs a link.
            let due = now + self.settings.handover;
            self.handover.get_or_insert(due);
        } else if let Some(drain) = self.draining(connection) {
            drain.peers_done = true;
            self.close_drained(Drain::is_complete);
        }
    }

    fn rested(&mut self, connection: ConnectionId) {
        if let Some(drain) = self.draining(connection)
            && !drain.ours_done
        {
            drain.ours_done = true;
            self.actions.push(ConnectionAction::SayDone(connection));
            self.close_drained(Drain::is_complete);
        }
    }

    fn draining(&mut self, connection: ConnectionId) -> Option<&mut Drain> {
        self.drains
            .iter_mut()
            .find(|drain| drain.connection == connection)
    }

    /// Closes the draining connections for which `should_close` returns `true`.
    fn close_drained(&mut self, should_close: impl Fn(&Drain) -> bool) {
        for drain in self.drains.extract_if(.., |drain| should_close(drain)) {
            // Free its draining slot now, because the `Lost` event may arrive much later.
            self.record.lost(drain.connection);
            self.actions
                .push(ConnectionAction::Close(drain.connection, drain.code));
        }
    }

    /// Starts draining the link if it has been unused for the idle timeout. This happens only if
    /// this node dialled the link and does not need to keep it open.
    fn quiet(&mut self, connection: ConnectionId, since: Instant, now: Instant, random: f64) {
        if self.record.link() != Some(connection) {
            return;
        }

        let unused = self
            .settings
            .idle
            .is_some_and(|timeout| since + timeout <= now);
        if unused && self.dialled && !self.eager {
            self.retire(now, random);
        } else {
            self.check_later(now);
        }
    }

    /// Starts draining the link, although no other connection replaces it.
    fn retire(&mut self, now: Instant, random: f64) {
        let peers_done = self.handover.take().is_some();
        if let Some(link) = self.record.retire() {
            self.drain(link, peers_done, CloseCode::Idle, now);
            self.retired(now, random);
        }
    }

    fn due(&mut self, now: Instant, random: f64) {
        self.close_drained(|drain| drain.due <= now);
        if self.handover.is_some_and(|due| due <= now) {
            // No replacement arrived, so the peer no longer needs a link.
            self.retire(now, random);
        }
        if self.state.due().is_some_and(|due| due <= now) {
            self.state_due(now);
        }
    }
}

#[cfg(test)]
mod tests;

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
