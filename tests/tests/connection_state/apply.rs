//! Applies steps. This models the I/O code in `transport/src/link`, reduced to what the state
//! machine can observe.

use quicraft_transport::close::{CloseClass, CloseCode};
use quicraft_transport::internal::admission::{
    Candidate, ConnectionId, ProbeOutcome, Rank, Verdict,
};
use quicraft_transport::internal::connection_state::{
    Adoption, ConnectionAction, ConnectionEvent, DialEnd, DialError, Ending,
};
use quicraft_transport::internal::limits::{DRAINING_MAX, PROBE_INTERVAL, RETRY_AFTER};
use tokio::time::Instant;

use crate::steps::Action;
use crate::world::{
    ACCEPTOR, BASE, Control, DIALER, DRAIN, Data, DialTask, IDLE, Outcome, SMALLER, Scenario,
    Stage, World, number,
};

impl World {
    /// Applies one step.
    pub(crate) fn apply(&mut self, scenario: &Scenario, action: Action) {
        match action {
            Action::Deliver { slot, from, later } => {
                let now = if later { *BASE + PROBE_INTERVAL } else { *BASE };
                self.deliver(slot, from, now);
            }
            Action::DeliverData { slot, from, index } => self.deliver_data(slot, from, index),
            Action::DeliverClose { slot, from } => self.deliver_close(slot, from),
            Action::LoseClose { slot, from } => {
                self.budget.lost_closes -= 1;
                self.connection_mut(slot).wires[from].clear();
            }
            Action::TimeOut { slot, end } => self.hear_end(slot, end, Ending::Lost),
            Action::EndProbe { slot, end } => self.end_probe(slot, end),
            Action::ReportDial { place } => {
                self.process_mut(place).dial = DialTask::None;
                self.feed(place, ConnectionEvent::DialEnded(DialEnd::Linked));
            }
            Action::StartDial { place } => self.dial(place),
            Action::Due { place, last } => {
                let due = self
                    .process(place)
                    .machine
                    .next_due()
                    .expect("a timer is armed");
                let now = if last { *BASE + DRAIN * 2 } else { due };
                if !last && due >= *BASE + IDLE {
                    self.budget.idle_checks -= 1;
                }
                self.feed_at(place, ConnectionEvent::Due, now);
            }
            Action::SendCall { call } => {
                let slot = self
                    .link(self.calls[call].caller)
                    .expect("the caller has a link");
                let end = self
                    .connection(slot)
                    .end_of(self.calls[call].caller)
                    .expect("the process has an end of the connection");
                self.calls[call].outcome = Outcome::Sent(slot);
                self.send_data(slot, end, Data::Call(call));
            }
            Action::Want { place } => self.feed(place, ConnectionEvent::Wanted),
            _ => self.disturb(scenario, action),
        }
        self.rest();
        self.normalise();
    }

    /// Applies a fault or another external event.
    fn disturb(&mut self, scenario: &Scenario, action: Action) {
        match action {
            Action::Renew { place } => {
                self.budget.renewals -= 1;
                self.feed(place, ConnectionEvent::Renew);
            }
            Action::Change { place } => {
                self.budget.changes -= 1;
                self.feed(place, ConnectionEvent::Changed);
            }
            Action::Need { place, eager } => {
                if !eager {
                    self.budget.ended_needs -= 1;
                }
                self.process_mut(place).eager = eager;
                self.feed(place, ConnectionEvent::Eager(eager));
            }
            Action::Crash { place } => {
                self.budget.crashes -= 1;
                self.vanish(place);
            }
            Action::Start { place } => self.start(scenario, place),
            Action::Pause { place } => {
                self.budget.pauses -= 1;
                self.process_mut(place).paused = true;
            }
            Action::Continue { place } => self.process_mut(place).paused = false,
            Action::Partition => {
                self.budget.partitions -= 1;
                self.partitioned = true;
            }
            Action::Heal => self.partitioned = false,
            Action::Stop { place } => self.stop(place),
            Action::Exit { place } => {
                self.close_all(place, CloseCode::Shutdown);
                self.vanish(place);
            }
            Action::Bar { place } => {
                self.budget.bars -= 1;
                self.process_mut(place).admits = false;
                self.feed(place, ConnectionEvent::Barred(CloseCode::NotMember));
            }
            Action::Admit { place } => {
                self.process_mut(place).admits = true;
                self.feed(place, ConnectionEvent::Admitted);
            }
            other => unreachable!("{other:?} is handled by apply"),
        }
    }

    fn stop(&mut self, place: usize) {
        self.budget.stops -= 1;
        self.process_mut(place).stopping = true;
        if let Some(slot) = self.link(place) {
            let end = self
                .connection(slot)
                .end_of(place)
                .expect("the process has an end of the connection");
            self.send(slot, end, Control::GoingAway);
        }
        self.feed(place, ConnectionEvent::Stop);
    }

    fn close_all(&mut self, place: usize, code: CloseCode) {
        for slot in 0..self.connections.len() {
            let open = self.connections[slot].as_ref().is_some_and(|connection| {
                let end = connection.end_of(place);
                end.is_some_and(|end| connection.stages[end].is_adopted())
            });
            if open {
                self.close(slot, place, code);
            }
        }
    }

    /// Removes a process without notifying its peer. Messages that it already sent may still
    /// arrive.
    fn vanish(&mut self, place: usize) {
        self.processes[place] = None;
        for connection in self.connections.iter_mut().flatten() {
            if let Some(end) = connection.end_of(place) {
                let unseen = end == ACCEPTOR && connection.boots[ACCEPTOR] == 0;
                if !unseen {
                    connection.stages[end] = Stage::Closed;
                }
            }
        }
        for call in self.calls.iter_mut().filter(|call| call.caller == place) {
            if let Outcome::Sent(_) = call.outcome {
                call.outcome = Outcome::Failed;
            }
        }
    }

    // --- Delivery --------------------------------------------------------------------------------

    fn deliver(&mut self, slot: usize, from: usize, now: Instant) {
        let to = 1 - from;
        let message = self.connection_mut(slot).wires[from].control.remove(0);
        let place = self.connection(slot).places[to];
        match message {
            Control::Hello => self.on_hello(slot, place, now),
            Control::Welcome => {
                if self.process(place).stopping {
                    return self.refuse(slot, to, CloseCode::Shutdown);
                }
                self.judge(slot, to, now);
            }
            Control::Confirm => {
                self.adopt(slot, to, now);
                self.recede(slot);
            }
            Control::Done => self.feed(place, ConnectionEvent::PeerDone(number(slot))),
            Control::GoingAway => self.feed(place, ConnectionEvent::Leaving(number(slot))),
        }
    }

    fn on_hello(&mut self, slot: usize, place: usize, now: Instant) {
        let process = self.processes[place].as_mut().expect("still running");
        let connection = self.connections[slot].as_mut().expect("present");
        connection.boots[ACCEPTOR] = process.boot;
        connection.epochs[ACCEPTOR] = process.epoch;
        if !process.admits {
            return self.refuse(slot, ACCEPTOR, CloseCode::NotMember);
        }
        if process.stopping {
            return self.refuse(slot, ACCEPTOR, CloseCode::Shutdown);
        }
        let (boot, generation) = (connection.boots[DIALER].into(), connection.generation);
        self.feed(place, ConnectionEvent::Approached);
        self.process_mut(place).machine.observe(boot, generation);
        self.judge(slot, ACCEPTOR, now);
        self.recede(slot);
    }

    /// Notifies an acceptor whose handshake has ended that the incoming dial is over.
    fn recede(&mut self, slot: usize) {
        let Some(connection) = &self.connections[slot] else {
            return;
        };
        let stage = connection.stages[ACCEPTOR];
        if stage.is_adopted() || stage == Stage::Closed {
            self.feed(connection.places[ACCEPTOR], ConnectionEvent::Receded);
        }
    }

    fn deliver_data(&mut self, slot: usize, from: usize, index: usize) {
        match self.connection_mut(slot).wires[from].data.remove(index) {
            Data::Call(call) => {
                self.calls[call].served += 1;
                self.send_data(slot, 1 - from, Data::Response(call));
            }
            Data::Response(call) => self.calls[call].outcome = Outcome::Answered,
        }
    }

    fn deliver_close(&mut self, slot: usize, from: usize) {
        let wire = &mut self.connection_mut(slot).wires[from];
        let code = wire.close.expect("a close is in flight");
        wire.clear();
        self.hear_end(slot, 1 - from, Ending::ByPeer(code));
    }

    // --- Admission -------------------------------------------------------------------------------

    fn candidate(&self, slot: usize, end: usize) -> Candidate {
        let connection = self.connection(slot);
        Candidate {
            connection: number(slot),
            boot: connection.boots[1 - end].into(),
            epoch: connection.epochs[1 - end].into(),
            rank: Rank {
                generation: connection.generation,
                dialer_is_smaller: connection.places[DIALER] == SMALLER,
            },
        }
    }

    fn judge(&mut self, slot: usize, end: usize, now: Instant) {
        let candidate = self.candidate(slot, end);
        let place = self.connection(slot).places[end];
        match self.process_mut(place).machine.judge(&candidate, now) {
            Verdict::Admit if end == DIALER => self.adopt(slot, end, now),
            Verdict::Admit => {
                self.connection_mut(slot).stages[end] = Stage::Welcomed;
                self.send(slot, end, Control::Welcome);
            }
            Verdict::Refuse(refusal) => self.refuse(slot, end, refusal.code),
            Verdict::Probe { incumbents } => {
                let slots = 0..self.connections.len();
                let asked = slots.filter(|slot| incumbents.contains(&number(*slot)));
                let incumbents = asked.fold(0, |bits, slot| bits | (1 << slot));
                self.connection_mut(slot).stages[end] = Stage::Probing { incumbents };
            }
        }
    }

    /// Returns the existing connections that a probe is waiting for.
    pub(crate) fn incumbents(&self, slot: usize, end: usize) -> Vec<usize> {
        let Stage::Probing { incumbents } = self.connection(slot).stages[end] else {
            return Vec::new();
        };
        let slots = 0..self.connections.len();
        slots.filter(|slot| incumbents & (1 << slot) != 0).collect()
    }

    fn end_probe(&mut self, slot: usize, end: usize) {
        let asked = self.incumbents(slot, end);
        if asked.into_iter().any(|slot| self.is_responsive(slot)) {
            self.refuse(slot, end, CloseCode::DuplicateNode);
        } else {
            let place = self.connection(slot).places[end];
            self.connection_mut(slot).stages[end] = Stage::Waiting;
            self.outcome(place, ProbeOutcome::Silent);
            self.judge(slot, end, *BASE);
        }
        if end == ACCEPTOR {
            self.recede(slot);
        }
    }

    fn outcome(&mut self, place: usize, outcome: ProbeOutcome) {
        let machine = &mut self.process_mut(place).machine;
        let actions = machine.probe_ended(outcome, *BASE, 0.0);
        self.act(place, actions);
    }

    /// Adopts the connection if the state machine allows it.
    fn adopt(&mut self, slot: usize, end: usize, now: Instant) {
        let candidate = self.candidate(slot, end);
        let place = self.connection(slot).places[end];
        let process = self.process_mut(place);
        // The real code rechecks the roster and the shutdown flag under the state machine's lock.
        if !process.admits {
            return self.refuse(slot, end, CloseCode::NotMember);
        }
        if process.stopping {
            return self.refuse(slot, end, CloseCode::Shutdown);
        }
        let actions = match process.machine.adopt(&candidate, end == DIALER, now) {
            Adoption::Link(actions) | Adoption::Loser(actions) => actions,
            Adoption::Refused(refusal) => return self.refuse(slot, end, refusal.code),
        };
        if end == DIALER {
            process.dial = DialTask::Linked;
            self.send(slot, end, Control::Confirm);
        }
        self.connection_mut(slot).stages[end] = Stage::Adopted;
        self.act(place, actions);
    }

    /// Closes a connection that this end will not adopt.
    fn refuse(&mut self, slot: usize, end: usize, code: CloseCode) {
        let connection = self.connection_mut(slot);
        connection.wires[end].close = Some(code);
        self.end_closed(slot, end, Ending::Ours(code));
    }

    // --- Closing ---------------------------------------------------------------------------------

    /// Closes an adopted connection from the process at `place`.
    fn close(&mut self, slot: usize, place: usize, code: CloseCode) {
        let connection = self.connection_mut(slot);
        let end = connection
            .end_of(place)
            .expect("the process has an end of the connection");
        connection.wires[end].close = Some(code);
        self.end_closed(slot, end, Ending::Ours(code));
    }

    /// Notifies an end that its connection is gone, which may also end a handshake.
    fn hear_end(&mut self, slot: usize, end: usize, ending: Ending) {
        let connection = self.connection(slot);
        let unseen = connection.boots[end] == 0;
        let begun = end == ACCEPTOR && !unseen && !connection.stages[end].is_adopted();
        self.end_closed(slot, end, ending);
        if begun {
            self.recede(slot);
        }
    }

    /// Marks one end of a connection as closed, and notifies its process.
    fn end_closed(&mut self, slot: usize, end: usize, ending: Ending) {
        let connection = self.connection_mut(slot);
        let place = connection.places[end];
        let stage = std::mem::replace(&mut connection.stages[end], Stage::Closed);
        if stage == Stage::Closed {
            return;
        }
        if let Stage::Probing { .. } = stage {
            self.outcome(place, ProbeOutcome::Answered);
        }
        if stage.is_adopted() {
            for call in self.calls.iter_mut().filter(|call| call.caller == place) {
                if call.outcome == Outcome::Sent(slot) {
                    call.outcome = Outcome::Failed;
                }
            }
            let connection = number(slot);
            self.feed(place, ConnectionEvent::Lost { connection, ending });
        } else if end == DIALER {
            self.process_mut(place).dial = DialTask::None;
            let end = DialEnd::Failed(dial_error(ending));
            self.feed(place, ConnectionEvent::DialEnded(end));
        }
    }

    // --- State machine ---------------------------------------------------------------------------

    pub(crate) fn feed(&mut self, place: usize, event: ConnectionEvent) {
        self.feed_at(place, event, *BASE);
    }

    fn feed_at(&mut self, place: usize, event: ConnectionEvent, now: Instant) {
        let actions = self.process_mut(place).machine.handle(event, now, 0.0);
        self.act(place, actions);
    }

    /// Runs a state machine's actions in order. Closes, and the events that they cause, come last.
    fn act(&mut self, place: usize, actions: Vec<ConnectionAction>) {
        let mut closed = Vec::new();
        for action in actions {
            match action {
                ConnectionAction::Dial => self.dial(place),
                ConnectionAction::Drain(id) => {
                    let slot = self.slot(place, id);
                    let end = self
                        .connection(slot)
                        .end_of(place)
                        .expect("the process has an end of the connection");
                    self.connection_mut(slot).stages[end] = Stage::Draining { rested: false };
                }
                ConnectionAction::SayDone(id) => {
                    let slot = self.slot(place, id);
                    let end = self
                        .connection(slot)
                        .end_of(place)
                        .expect("the process has an end of the connection");
                    self.send(slot, end, Control::Done);
                }
                ConnectionAction::Close(id, code) => closed.push((self.slot(place, id), code)),
                ConnectionAction::CheckUse(id) => self.check_use(place, id),
            }
        }
        for (slot, code) in closed {
            let drains = self.known().filter(|(_, connection)| {
                let end = connection.end_of(place);
                end.is_some_and(|end| matches!(connection.stages[end], Stage::Draining { .. }))
            });
            self.overflowed |= drains.count() > DRAINING_MAX;
            self.close(slot, place, code);
        }
    }

    fn slot(&self, place: usize, id: ConnectionId) -> usize {
        let mut known = self.known().filter(|(slot, _)| number(*slot) == id);
        let found = known.find(|(_, connection)| connection.end_of(place).is_some());
        found
            .map(|(slot, _)| slot)
            .expect("the state machine refers to an existing connection")
    }

    fn check_use(&mut self, place: usize, id: ConnectionId) {
        let slot = self.slot(place, id);
        let connection = self.connection(slot);
        let carried = connection.wires.iter().any(|wire| !wire.data.is_empty());
        let in_use = carried
            || connection
                .places
                .iter()
                .any(|place| self.calls_on(slot, *place));
        // A connection that is in use was last used now. Any other was last used long ago.
        let since = if in_use { *BASE } else { *BASE - DRAIN };
        let connection = id;
        self.feed(place, ConnectionEvent::Quiet { connection, since });
    }

    /// Notifies each state machine of draining connections on which it has no more calls.
    fn rest(&mut self) {
        for slot in 0..self.connections.len() {
            for end in [DIALER, ACCEPTOR] {
                let Some(connection) = &self.connections[slot] else {
                    continue;
                };
                let place = connection.places[end];
                let drains = connection.stages[end] == Stage::Draining { rested: false };
                if drains && !self.calls_on(slot, place) {
                    self.connection_mut(slot).stages[end] = Stage::Draining { rested: true };
                    self.feed(place, ConnectionEvent::Rested(number(slot)));
                }
            }
        }
    }
}

/// Maps the end of a connection to the error of the dial that created it.
fn dial_error(ending: Ending) -> DialError {
    match ending {
        Ending::Lost => DialError::Retry,
        Ending::ByPeer(CloseCode::Superseded) | Ending::Ours(CloseCode::Superseded) => {
            DialError::Superseded
        }
        Ending::ByPeer(code) => match code.class() {
            CloseClass::Fatal => DialError::Fatal(code),
            CloseClass::RetryAfter => DialError::RetryAfter(RETRY_AFTER),
            _ => DialError::Retry,
        },
        Ending::Ours(_) => DialError::RetryAfter(RETRY_AFTER),
    }
}
