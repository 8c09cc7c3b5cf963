//! The state kept for each peer, and the code that drives the peer's connection state machine. This
//! code passes events to the state machine, performs the resulting actions and publishes the new
//! state to callers. All decisions are made by the state machine.

use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use quicraft_identity::NodeId;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};
use tokio_util::task::TaskTracker;

use crate::admission::{AdmissionRefusal, ConnectionId};
use crate::chance::random;
use crate::close::CloseCode;
use crate::connection_state::{
    ConnectionAction, ConnectionEvent, ConnectionSettings, ConnectionState, ConnectionStateMachine,
};
use crate::error::CallError;
use crate::event::Event;
use crate::frame::FrameKind;
use crate::link::connection::Connection;
use crate::link::failure::Failure;
use crate::link::lookups::Lookups;
use crate::link::node::LocalNode;
use crate::link::stats::{Counters, LastClose, LastRefusal, LinkState, UndecodableEntry};
use crate::lock::lock;
use crate::task::passed;
use crate::{Dial, GroupId, UnreachableReason};

/// A handle to a remote node. It is cheap to clone and does not keep the transport running.
///
/// Dialling happens in a background task. For a peer that is dialled on demand, the first call
/// starts that task. A call waits only for the first dial attempt after a link is lost or first
/// needed. If that attempt fails, calls fail immediately with [`CallError::Unreachable`] until the
/// peer is reconnected.
#[derive(Clone, Debug)]
pub struct Peer {
    pub(crate) local: Arc<LocalNode>,
    pub(crate) state: Arc<PeerState>,
}

/// The link state, as published to waiting callers.
#[derive(Clone, Debug)]
pub(crate) struct Phase {
    pub(crate) state: LinkState,
    pub(crate) since: Instant,
    /// The ID of the connection that is currently the link. It is published so that replacing a
    /// closed link wakes the callers that are waiting for a new one.
    link: Option<ConnectionId>,
}

/// All state kept for one peer.
pub(crate) struct PeerState {
    pub(crate) node: NodeId,
    pub(crate) machine: Mutex<ConnectionStateMachine>,
    /// The current link, readable without a lock.
    pub(crate) link: ArcSwapOption<Connection>,
    /// The protocol version of the current or last link, or 0 if there has never been one.
    pub(crate) version: AtomicU16,
    /// All adopted connections that are still open: the link and any draining connections.
    pub(crate) connections: Mutex<Vec<Arc<Connection>>>,
    pub(crate) phase: watch::Sender<Phase>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) history: Mutex<History>,
    pub(crate) lookups: Lookups,
    /// The calls that are waiting for a dial.
    pub(crate) waiting: TaskTracker,
    /// The number of existing `LinkNeed` guards, which keep the link to this peer open. For
    /// example, Raft clients of this peer hold such guards.
    pub(crate) needs: AtomicUsize,
    /// Wakes the peer's timer task (`keep_time`) when the state machine's next deadline may have
    /// changed.
    timer: Notify,
}

/// Information about recent connections to a peer, which is used for dialling and for status
/// reports.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The address of the link or of the last dial.
    pub(crate) address: Option<SocketAddr>,
    /// The address at which the peer last authenticated.
    pub(crate) authenticated_address: Option<SocketAddr>,
    /// An address at which another node has a link to the peer. The next dial tries it and clears
    /// this field.
    pub(crate) suggested: Option<SocketAddr>,
    /// The release of the peer's application, as reported on the last link.
    pub(crate) release: Option<u64>,
    pub(crate) problem: Option<Problem>,
    pub(crate) close: Option<LastClose>,
    pub(crate) refusal: Option<LastRefusal>,
    pub(crate) undecodable: Option<UndecodableEntry>,
    /// The time at which the last link was lost.
    pub(crate) lost_at: Option<Instant>,
    /// The time at which to renew the link. This is set if the link was established with a local
    /// certificate that has since been replaced.
    pub(crate) renewal_at: Option<Instant>,
}

/// The reason the last link ended or the last dial failed.
#[derive(Debug)]
pub(crate) struct Problem {
    pub(crate) text: String,
    /// The TLS alert that ended the connection, if any.
    pub(crate) tls_alert: Option<u8>,
}

impl Peer {
    /// Returns the peer's node ID.
    pub fn id(&self) -> NodeId {
        self.state.node
    }

    // --- State machine ---------------------------------------------------------------------------

    /// Feeds an event to the peer's state machine and performs the resulting actions.
    pub(crate) fn feed(&self, event: ConnectionEvent) {
        self.step(|machine, now| machine.handle(event, now, random()));
    }

    /// Runs `step` on the peer's state machine under its lock, then performs the resulting actions.
    pub(crate) fn step(
        &self,
        step: impl FnOnce(&mut ConnectionStateMachine, Instant) -> Vec<ConnectionAction>,
    ) {
        let actions = {
            let mut machine = lock(&self.state.machine);
            let actions = step(&mut machine, Instant::now());
            self.state.publish(&machine);
            actions
        };
        self.act(actions);
    }

    /// Performs the state machine's actions in order, without blocking.
    pub(crate) fn act(&self, actions: Vec<ConnectionAction>) {
        for action in actions {
            let link = action.connection().and_then(|id| self.state.connection(id));
            match (action, link) {
                (ConnectionAction::Dial, _) => {
                    let dial = self.local.dial;
                    let dialling = dial(self.clone());
                    self.local
                        .spawn_owned(self.local.task_owner.own_boxed("dial", dialling));
                }
                (ConnectionAction::Drain(_), Some(link)) => {
                    self.state.unlink(&link);
                    link.drain();
                }
                (ConnectionAction::SayDone(_), Some(link)) => {
                    link.control.send_notice(FrameKind::Done)
                }
                (ConnectionAction::Close(_, code), Some(link)) => link.close(code),
                (ConnectionAction::CheckUse(connection), Some(link)) => {
                    let since = link.last_used();
                    self.feed(ConnectionEvent::Quiet { connection, since });
                }
                // The connection has ended in the meantime.
                (_, None) => {}
            }
        }
        self.state.timer.notify_one();
    }

    /// Delivers timer events to the state machine until this node stops.
    pub(crate) async fn keep_time(self) {
        loop {
            let due = lock(&self.state.machine).next_due();
            tokio::select! {
                () = passed(due) => self.feed(ConnectionEvent::Due),
                () = self.state.timer.notified() => {}
            }
        }
    }

    /// Updates the state machine with the peer's membership state from the roster.
    pub(crate) fn update_standing(&self) {
        if self.id() == self.local.node {
            return;
        }
        self.update_need();
        self.local.update_listed(self.id());
        self.step(|machine, now| {
            // Read under the state machine's lock, so that a stale value never follows a newer one.
            let event = match self.local.roster.standing(self.id()).bars() {
                None => ConnectionEvent::Admitted,
                Some(code) => ConnectionEvent::Barred(code),
            };
            machine.handle(event, now, random())
        });
    }

    /// Tells the state machine whether to keep a link open even without calls.
    pub(crate) fn update_need(&self) {
        self.step(|machine, now| {
            // Read under the state machine's lock. Otherwise, if one guard is dropped while another
            // is created, the drop could be reported last.
            let listed = self.local.roster.get(self.id());
            let eager = listed.is_some_and(|entry| entry.dial == Dial::Eager);
            let needed = self.state.needs.load(Ordering::Acquire) > 0;
            machine.handle(ConnectionEvent::Eager(eager || needed), now, random())
        });
    }

    // --- Refusals --------------------------------------------------------------------------------

    /// Records that this node refused the peer, and raises the event.
    pub(crate) fn was_refused(&self, address: SocketAddr, refusal: &AdmissionRefusal) {
        if refusal.code != CloseCode::Superseded {
            self.state
                .record_refusal(LastRefusal::of_this_node(refusal.code, &refusal.detail));
        }
        self.local.events.refused(self.id(), address, refusal);
    }

    /// Records that the peer refused this node, and raises the event.
    pub(crate) fn refused_us(&self, code: CloseCode) {
        if code != CloseCode::Superseded {
            self.state.record_refusal(LastRefusal::of_peer(code));
        }
        if code == CloseCode::StaleIncarnation {
            self.local.detect_restore(self.id());
        }
        self.local.events.raise(Event::RefusedByPeer {
            peer: self.id(),
            code,
            class: code.class(),
        });
    }

    // --- For callers -----------------------------------------------------------------------------

    /// Converts a lane failure into the error for a call to `group`.
    pub(crate) fn error(&self, group: GroupId, failure: Failure, limit: Duration) -> CallError {
        let address = lock(&self.state.history).address;
        failure.into_error(self.id(), group, address, limit)
    }

    /// Returns the current link to the peer. If there is no link but the first attempt to connect
    /// is in progress, this waits for that attempt. If an attempt has already failed, this returns
    /// an error without waiting for a retry.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. The dial continues in the background.
    pub(crate) async fn wait_link(
        &self,
        deadline: Instant,
    ) -> Result<Arc<Connection>, UnreachableReason> {
        if self.local.is_closing() {
            return Err(UnreachableReason::ShuttingDown);
        }
        if self.id() == self.local.node {
            return Err(UnreachableReason::Myself);
        }
        if let Some(link) = self.state.usable() {
            return Ok(link);
        }

        // Check the roster here, because `roster_loop` may not have run yet if the application
        // inserts a peer and calls it immediately.
        let barred = *lock(&self.state.machine).state() == ConnectionState::Barred;
        if barred && self.local.is_member(self.id()) {
            self.update_standing();
        }

        let _waiting = self.state.waiting.token();
        let mut phase = self.state.phase.subscribe();
        loop {
            let state = phase.borrow_and_update().state.clone();
            match state {
                LinkState::Up => {
                    if let Some(link) = self.state.usable() {
                        return Ok(link);
                    }
                    // The link has just ended, and the state machine is about to be notified.
                }
                LinkState::Down(reason) | LinkState::Parked(reason) => {
                    return Err(UnreachableReason::Down(reason));
                }
                LinkState::Idle => self.feed(ConnectionEvent::Wanted),
                LinkState::Dialling => {}
            }

            match timeout_at(deadline, phase.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(UnreachableReason::ShuttingDown),
                Err(_) => return Err(UnreachableReason::Dialling),
            }
        }
    }

    /// Waits until there is a link that accepts calls, however many dials that takes. Returns
    /// `false` if the deadline passes first. If the peer is dialled on demand, this triggers a
    /// dial.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. A dial in progress continues in the background.
    pub async fn wait_connected(&self, deadline: Instant) -> bool {
        let mut phase = self.state.phase.subscribe();
        loop {
            // Read the phase first, so that an adoption between the two checks is not missed.
            let idle = phase.borrow_and_update().state == LinkState::Idle;
            if self.state.usable().is_some() {
                return true;
            }
            if idle {
                self.feed(ConnectionEvent::Wanted);
            }
            if !matches!(timeout_at(deadline, phase.changed()).await, Ok(Ok(()))) {
                return self.state.usable().is_some();
            }
        }
    }
}

impl PeerState {
    pub(crate) fn new(node: NodeId, settings: ConnectionSettings) -> Self {
        let phase = Phase {
            state: LinkState::Down("the peer is not in the roster".to_owned()),
            since: Instant::now(),
            link: None,
        };
        Self {
            node,
            machine: Mutex::new(ConnectionStateMachine::new(settings)),
            link: ArcSwapOption::empty(),
            version: AtomicU16::new(0),
            connections: Mutex::default(),
            phase: watch::Sender::new(phase),
            counters: Arc::default(),
            history: Mutex::default(),
            lookups: Lookups::default(),
            waiting: TaskTracker::new(),
            needs: AtomicUsize::new(0),
            timer: Notify::new(),
        }
    }

    /// Publishes the current link state to waiting callers. If the state has not changed, the time
    /// at which it was entered is preserved.
    pub(crate) fn publish(&self, machine: &ConnectionStateMachine) {
        let state = self.link_state(machine.state());
        let link = machine.record().link();
        self.phase.send_if_modified(|phase| {
            if phase.state == state && phase.link == link {
                return false;
            }

            if phase.state != state {
                phase.since = Instant::now();
            }
            phase.state = state;
            phase.link = link;
            true
        });
    }

    /// Translates the state machine's state into the state that callers see.
    fn link_state(&self, state: &ConnectionState) -> LinkState {
        let down = |reason: &str| LinkState::Down(reason.to_owned());
        match state {
            ConnectionState::Idle => LinkState::Idle,
            ConnectionState::Grace { .. } | ConnectionState::Dialling => LinkState::Dialling,
            ConnectionState::Up { .. } => LinkState::Up,
            ConnectionState::Leaving => down("the peer is shutting down"),
            ConnectionState::Redialling | ConnectionState::Down { .. } => {
                match &lock(&self.history).problem {
                    Some(problem) => down(&problem.text),
                    None => down("no dial yet"),
                }
            }
            ConnectionState::Parked { code, .. } => {
                LinkState::Parked(format!("refused by the peer: {code}"))
            }
            ConnectionState::Barred => {
                down("the peer is not in the roster, or is suspended or removed")
            }
            ConnectionState::Stopped => down("this node is shutting down"),
        }
    }

    /// Records that a handshake with this peer was refused. This should not be called for
    /// `SUPERSEDED` refusals, which are a normal result of simultaneous dials.
    pub(crate) fn record_refusal(&self, refusal: LastRefusal) {
        lock(&self.history).refusal = Some(refusal);
    }

    /// Returns the link and all draining connections, so that they can be checked again after the
    /// roster or credentials change.
    pub(crate) fn adopted(&self) -> Vec<Arc<Connection>> {
        // Adoption happens under this lock, so the result includes any connection admitted under
        // the old state.
        let _machine = lock(&self.machine);
        lock(&self.connections).clone()
    }

    /// Returns the connection with this ID, if it has completed its handshake and is still open.
    pub(crate) fn connection(&self, id: ConnectionId) -> Option<Arc<Connection>> {
        lock(&self.connections)
            .iter()
            .find(|connection| connection.id() == id)
            .map(Arc::clone)
    }

    /// Returns the link, if it accepts new calls.
    pub(crate) fn usable(&self) -> Option<Arc<Connection>> {
        self.link.load_full().filter(|link| link.accepts_calls())
    }

    /// Stops routing new calls to a connection. Returns whether it was the link.
    pub(crate) fn unlink(&self, connection: &Connection) -> bool {
        let is_same = |link: &Arc<Connection>| link.id() == connection.id();
        let before = self.link.rcu(|current| match current {
            Some(link) if is_same(link) => None,
            current => current.clone(),
        });
        before.is_some_and(|link| is_same(&link))
    }

    /// Removes a connection that has ended. Returns whether it was the link.
    pub(crate) fn forget(&self, connection: &Connection) -> bool {
        lock(&self.connections).retain(|known| known.id() != connection.id());
        self.unlink(connection)
    }

    /// Releases all connections because this node is stopping. No connection is adopted afterwards.
    pub(crate) fn release(&self) {
        let mut machine = lock(&self.machine);
        // Stopping schedules no dial, so it needs no random number.
        let no_jitter = 0.0;
        drop(machine.handle(ConnectionEvent::Stop, Instant::now(), no_jitter));
        self.publish(&machine);
        let link = self.link.swap(None);
        let connections = std::mem::take(&mut *lock(&self.connections));
        drop(machine);
        drop(link);
        drop(connections);
    }
}

impl fmt::Debug for PeerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the connections, which refer back to this state.
        let mut state = f.debug_struct("PeerState");
        state.field("node", &self.node).finish_non_exhaustive()
    }
}
