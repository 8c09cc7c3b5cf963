//! Checks that the transition table in the docs of `transport/src/connection_state` matches the
//! state machine.

use std::time::Duration;

use quicraft_transport::close::CloseCode;
use quicraft_transport::internal::admission::{Candidate, ConnectionId, Rank};
use quicraft_transport::internal::connection_state::{
    Adoption, ConnectionAction, ConnectionEvent, ConnectionSettings, ConnectionState,
    ConnectionStateMachine, DialEnd, DialError, Ending,
};
use tokio::time::Instant;

const MS: Duration = Duration::from_millis(1);

/// A state machine for a needed peer, and the current time.
struct Sample {
    machine: ConnectionStateMachine,
    now: Instant,
}

impl Sample {
    fn new(dials_first: bool) -> Self {
        let machine = ConnectionStateMachine::new(ConnectionSettings {
            dials_first,
            grace: 250 * MS,
            backoff_min: 50 * MS,
            backoff_max: 500 * MS,
            idle: None,
            drain: 5_000 * MS,
            handover: 1_000 * MS,
            parked: 300_000 * MS,
        });
        let mut sample = Self {
            machine,
            now: Instant::now(),
        };
        sample.feed(ConnectionEvent::Eager(true));
        sample
    }

    fn feed(&mut self, event: ConnectionEvent) -> Vec<ConnectionAction> {
        self.machine.handle(event, self.now, 1.0)
    }

    fn due(&mut self) -> Vec<ConnectionAction> {
        self.now = self.machine.next_due().unwrap_or(self.now);
        self.feed(ConnectionEvent::Due)
    }

    fn adopt(&mut self, number: u64) -> Vec<ConnectionAction> {
        let candidate = Candidate {
            connection: ConnectionId::new(number),
            boot: 1,
            epoch: 1,
            rank: Rank {
                generation: number,
                dialer_is_smaller: true,
            },
        };
        match self.machine.adopt(&candidate, false, self.now) {
            Adoption::Link(actions) => actions,
            other => panic!("{other:?}"),
        }
    }

    /// Returns a state machine in the named state.
    fn at(state: &str) -> Self {
        let mut sample = Self::new(state != "Grace");
        if state == "Idle" {
            sample.feed(ConnectionEvent::Eager(false));
        }
        if state != "Barred" {
            sample.feed(ConnectionEvent::Admitted);
        }
        let failed = |setback| ConnectionEvent::DialEnded(DialEnd::Failed(setback));
        match state {
            "Redialling" => {
                sample.feed(failed(DialError::Retry));
                sample.due();
            }
            "Up" | "Leaving" => {
                sample.adopt(1);
                sample.feed(ConnectionEvent::DialEnded(DialEnd::Linked));
                if state == "Leaving" {
                    sample.feed(ConnectionEvent::Leaving(ConnectionId::new(1)));
                }
                // Let the link last long enough to count as stable.
                sample.now += 500 * MS;
            }
            "Down" => drop(sample.feed(failed(DialError::Retry))),
            "Parked" => drop(sample.feed(failed(DialError::Fatal(CloseCode::Removed)))),
            "Stopped" => drop(sample.feed(ConnectionEvent::Stop)),
            _ => {}
        }
        assert_eq!(name(&sample.machine), state);
        sample
    }
}

/// Returns the name of the current state. The match is exhaustive, so a new state must be added
/// here.
fn name(machine: &ConnectionStateMachine) -> &'static str {
    match machine.state() {
        ConnectionState::Barred => "Barred",
        ConnectionState::Idle => "Idle",
        ConnectionState::Grace { .. } => "Grace",
        ConnectionState::Dialling => "Dialling",
        ConnectionState::Redialling => "Redialling",
        ConnectionState::Up { .. } => "Up",
        ConnectionState::Leaving => "Leaving",
        ConnectionState::Down { .. } => "Down",
        ConnectionState::Parked { .. } => "Parked",
        ConnectionState::Stopped => "Stopped",
    }
}

const STATES: [&str; 10] = [
    "Barred",
    "Idle",
    "Grace",
    "Dialling",
    "Redialling",
    "Up",
    "Leaving",
    "Down",
    "Parked",
    "Stopped",
];

type Event = (&'static str, fn(&mut Sample) -> Vec<ConnectionAction>);

fn lost(sample: &mut Sample, ending: Ending) -> Vec<ConnectionAction> {
    let connection = ConnectionId::new(1);
    sample.feed(ConnectionEvent::Lost { connection, ending })
}

const EVENTS: [Event; 14] = [
    ("admitted", |s| s.feed(ConnectionEvent::Admitted)),
    ("barred", |s| {
        s.feed(ConnectionEvent::Barred(CloseCode::Suspended))
    }),
    ("wanted", |s| s.feed(ConnectionEvent::Wanted)),
    ("eager", |s| s.feed(ConnectionEvent::Eager(true))),
    ("changed", |s| s.feed(ConnectionEvent::Changed)),
    ("renew", |s| s.feed(ConnectionEvent::Renew)),
    ("due", Sample::due),
    ("adopted", |s| s.adopt(2)),
    ("dial failed", |s| {
        s.feed(ConnectionEvent::DialEnded(DialEnd::Failed(
            DialError::Retry,
        )))
    }),
    ("superseded", |s| {
        s.feed(ConnectionEvent::DialEnded(DialEnd::Failed(
            DialError::Superseded,
        )))
    }),
    ("lost", |s| lost(s, Ending::Lost)),
    ("`SHUTDOWN`", |s| {
        lost(s, Ending::ByPeer(CloseCode::Shutdown))
    }),
    ("fatal code", |s| {
        lost(s, Ending::ByPeer(CloseCode::Replaced))
    }),
    ("going away", |s| {
        s.feed(ConnectionEvent::Leaving(ConnectionId::new(1)))
    }),
];

/// Returns the table cell for an event: the new state, if it changed, and the resulting actions.
fn cell(state: &str, event: Event) -> String {
    let mut sample = Sample::at(state);
    let dials = sample.machine.is_dialling();
    let actions = event.1(&mut sample);
    let mut parts = Vec::new();
    if name(&sample.machine) != state {
        parts.push(name(&sample.machine));
    }
    for action in actions {
        parts.push(match action {
            ConnectionAction::Dial => "*dial*",
            ConnectionAction::Drain(_) => "*drain*",
            ConnectionAction::SayDone(_) => "*done*",
            ConnectionAction::Close(..) => "*close*",
            ConnectionAction::CheckUse(_) => "*look*",
        });
    }
    assert!(!dials || !parts.contains(&"*dial*"), "two concurrent dials");
    parts.join(", ")
}

/// Renders the table, with one row per event and one column per state.
fn table() -> String {
    let mut lines = vec![
        format!("| event | {} |", STATES.join(" | ")),
        format!("|{}", " --- |".repeat(STATES.len() + 1)),
    ];
    for event in EVENTS {
        let cells = STATES.map(|state| cell(state, event));
        lines.push(format!("| {} | {} |", event.0, cells.join(" | ")));
    }
    lines.join("\n")
}

#[test]
fn documented_table_matches_the_state_machine() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../transport/src/connection_state/mod.rs"
    );
    let source = std::fs::read_to_string(path).expect("present");
    let table = table();
    assert!(
        source.replace("//! ", "").contains(&table),
        "the table in the module docs is outdated; replace it with:\n{table}"
    );
}
