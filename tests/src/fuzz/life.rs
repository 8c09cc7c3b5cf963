//! Fuzzes the connection state machine with an arbitrary sequence of events. A mock driver performs
//! the resulting actions and checks that each is possible.

use std::collections::BTreeMap;
use std::time::Duration;

use quicraft_transport::TransportConfig;
use quicraft_transport::close::CloseCode;
use quicraft_transport::internal::admission::{
    Candidate, ConnectionId, ProbeOutcome, Rank, Verdict,
};
use quicraft_transport::internal::connection_state::{
    Adoption, ConnectionAction, ConnectionEvent, ConnectionSettings, ConnectionState,
    ConnectionStateMachine, DialEnd, DialError, Ending,
};
use quicraft_transport::internal::limits::DRAINING_MAX;
use tokio::time::Instant;

use super::input::Input;

/// Feeds a sequence of events to one peer's state machine and performs its actions.
///
/// # Panics
///
/// If an invariant is violated.
pub fn life(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let mut shell = Shell::new(&mut input);
    while !input.is_empty() {
        shell.step(&mut input);
        shell.check();
    }
    !data.is_empty()
}

/// The lifecycle stage of an adopted connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Live,
    Draining,
    /// The connection was asked to close, but its loss has not been reported yet.
    Closed,
}

struct Shell {
    life: ConnectionStateMachine,
    now: Instant,
    random: f64,
    next: u64,
    connections: BTreeMap<ConnectionId, Stage>,
    dialling: bool,
    probing: bool,
    admits: bool,
    stopped: bool,
}

impl Shell {
    fn new(input: &mut Input<'_>) -> Self {
        let settings = ConnectionSettings::of(&TransportConfig::default(), input.chance());
        Self {
            life: ConnectionStateMachine::new(settings),
            now: Instant::now(),
            random: f64::from(input.byte()) / 256.0,
            next: 0,
            connections: BTreeMap::new(),
            dialling: false,
            probing: false,
            admits: false,
            stopped: false,
        }
    }

    fn step(&mut self, input: &mut Input<'_>) {
        match input.below(16) {
            0 => self.feed(ConnectionEvent::Wanted),
            1 => self.feed(ConnectionEvent::Eager(input.chance())),
            2 => self.admit(input.chance()),
            3 => self.feed(ConnectionEvent::Changed),
            4 => self.feed(ConnectionEvent::Renew),
            5 => self.dial_fails(input),
            6 | 7 => self.candidate(input),
            8 => self.lose(input),
            9 => {
                let arrives = input.chance();
                self.feed(if arrives {
                    ConnectionEvent::Approached
                } else {
                    ConnectionEvent::Receded
                });
            }
            10 => self.on_connection(input, ConnectionEvent::PeerDone),
            11 => self.on_connection(input, ConnectionEvent::Rested),
            12 => {
                let quiet_for = Duration::from_secs(u64::from(input.byte()) * 4);
                let since = self.now.checked_sub(quiet_for).unwrap_or(self.now);
                self.on_connection(input, |connection| ConnectionEvent::Quiet {
                    connection,
                    since,
                });
            }
            13 => self.on_connection(input, ConnectionEvent::Leaving),
            14 => self.pass(input),
            _ => self.rarely(input),
        }
    }

    fn rarely(&mut self, input: &mut Input<'_>) {
        match input.below(6) {
            0 if !self.stopped => {
                self.stopped = true;
                self.feed(ConnectionEvent::Stop);
            }
            1 => self.life.forget(),
            2 => self
                .life
                .observe(u128::from(input.below(4)), input.generation()),
            _ if self.probing => {
                self.probing = false;
                let outcome = if input.chance() {
                    ProbeOutcome::Answered
                } else {
                    ProbeOutcome::Silent
                };
                let actions = self.life.probe_ended(outcome, self.now, self.random);
                self.act(actions);
            }
            _ => {}
        }
    }

    fn feed(&mut self, event: ConnectionEvent) {
        let actions = self.life.handle(event, self.now, self.random);
        self.act(actions);
    }

    fn act(&mut self, actions: Vec<ConnectionAction>) {
        for action in actions {
            match action {
                ConnectionAction::Dial => {
                    assert!(!self.dialling, "two concurrent dials");
                    assert!(self.admits && !self.stopped, "dialed a barred peer");
                    self.dialling = true;
                }
                ConnectionAction::Drain(connection) => {
                    let before = self.connections.insert(connection, Stage::Draining);
                    assert!(
                        before == Some(Stage::Live),
                        "only a live connection may drain"
                    );
                }
                ConnectionAction::SayDone(connection) => {
                    assert!(self.connections.get(&connection) == Some(&Stage::Draining));
                }
                // Closing twice is harmless: the record keeps a connection until its loss is
                // reported.
                ConnectionAction::Close(connection, _) => {
                    let before = self.connections.insert(connection, Stage::Closed);
                    assert!(before.is_some(), "closed a connection that was not adopted");
                }
                ConnectionAction::CheckUse(connection) => {
                    assert!(self.connections.get(&connection) == Some(&Stage::Live));
                }
            }
        }
    }

    /// Admits or bars the peer in the roster. Connections closed as a result are reported lost
    /// later.
    fn admit(&mut self, admits: bool) {
        self.admits = admits;
        if admits {
            self.feed(ConnectionEvent::Admitted);
            return;
        }
        self.feed(ConnectionEvent::Barred(CloseCode::Removed));
        assert!(
            self.connections
                .values()
                .all(|&stage| stage == Stage::Closed),
            "a barred peer has a link"
        );
    }

    fn dial_fails(&mut self, input: &mut Input<'_>) {
        if !self.dialling {
            return;
        }
        self.dialling = false;
        let setback = match input.below(5) {
            0 => DialError::Retry,
            1 => DialError::Superseded,
            2 => DialError::RetryAfter(Duration::from_secs(u64::from(input.below(31)))),
            3 => DialError::RetryAfter(Duration::from_secs(1)),
            _ => DialError::Fatal(CloseCode::Removed),
        };
        self.feed(ConnectionEvent::DialEnded(DialEnd::Failed(setback)));
    }

    /// Brings an incoming or outgoing handshake to the point of admission, and adopts it if
    /// admitted.
    fn candidate(&mut self, input: &mut Input<'_>) {
        let ours = self.dialling && input.chance();
        let boot = input.below(4);
        let generation = if ours {
            self.life.next_generation()
        } else {
            input.generation()
        };
        if !ours {
            self.life.observe(u128::from(boot), generation);
        }
        self.next += 1;
        let candidate = Candidate {
            connection: ConnectionId::new(self.next),
            boot: u128::from(boot),
            epoch: u64::from(boot / 2),
            rank: Rank {
                generation,
                dialer_is_smaller: input.chance(),
            },
        };
        match self.life.judge(&candidate, self.now) {
            Verdict::Admit => {}
            Verdict::Refuse(_) => return,
            Verdict::Probe { .. } => {
                assert!(!self.probing, "two concurrent probes");
                self.probing = true;
                return;
            }
        }
        // The driver checks the roster and the stop flag again.
        if !self.admits || self.stopped {
            return;
        }
        // Admission and adoption are one step, so the candidate cannot be superseded in between.
        let Adoption::Link(actions) = self.life.adopt(&candidate, ours, self.now) else {
            panic!("admitted, and then not adopted");
        };
        self.connections.insert(candidate.connection, Stage::Live);
        self.act(actions);
        assert_eq!(self.life.record().link(), Some(candidate.connection));
        assert!(matches!(self.life.state(), ConnectionState::Up { .. }));
        if ours {
            self.dialling = false;
            self.feed(ConnectionEvent::DialEnded(DialEnd::Linked));
        }
    }

    fn choose(&self, input: &mut Input<'_>) -> Option<ConnectionId> {
        let known: Vec<_> = self.connections.keys().copied().collect();
        let index = usize::from(input.byte());
        if known.is_empty() {
            return None;
        }
        Some(known[index % known.len()])
    }

    fn lose(&mut self, input: &mut Input<'_>) {
        let Some(connection) = self.choose(input) else {
            return;
        };
        self.connections.remove(&connection);
        let code = CloseCode::ALL[usize::from(input.byte()) % CloseCode::ALL.len()];
        let ending = match input.below(3) {
            0 => Ending::Lost,
            1 => Ending::ByPeer(code),
            _ => Ending::Ours(code),
        };
        self.feed(ConnectionEvent::Lost { connection, ending });
    }

    fn on_connection(
        &mut self,
        input: &mut Input<'_>,
        event: impl FnOnce(ConnectionId) -> ConnectionEvent,
    ) {
        if let Some(connection) = self.choose(input) {
            self.feed(event(connection));
        }
    }

    /// Advances time, either to the next deadline or by a random amount. A deadline that has been
    /// handled must not be reported again.
    fn pass(&mut self, input: &mut Input<'_>) {
        let due = match self.life.next_due() {
            Some(due) if input.chance() => due,
            _ => {
                self.now += Duration::from_millis(u64::from(input.byte()) * 20);
                return;
            }
        };
        self.now = self.now.max(due);
        self.feed(ConnectionEvent::Due);
        let next = self.life.next_due();
        assert!(
            next.is_none_or(|next| next > self.now),
            "the deadline did not advance"
        );
    }

    fn check(&self) {
        let count = |stage: Stage| {
            self.connections
                .values()
                .filter(|&&known| known == stage)
                .count()
        };
        let record = self.life.record();
        assert!(count(Stage::Live) <= 1, "two links");
        if let Some(link) = record.link() {
            assert!(
                self.connections.get(&link) == Some(&Stage::Live),
                "the link is not a live connection"
            );
        } else {
            assert_eq!(
                count(Stage::Live),
                0,
                "a live connection is missing from the record"
            );
        }
        assert!(count(Stage::Draining) <= DRAINING_MAX);
        assert!(record.draining().count() <= DRAINING_MAX);
        assert_eq!(self.life.is_dialling(), self.dialling);
        let waits = matches!(
            self.life.state(),
            ConnectionState::Dialling | ConnectionState::Redialling
        );
        assert!(
            !waits || self.dialling,
            "waiting for a dial that is not running"
        );
        if self.stopped {
            assert_eq!(*self.life.state(), ConnectionState::Stopped);
        }
    }
}
