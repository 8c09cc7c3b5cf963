//! The steps of the model, and which of them are possible in a state with its remaining budget.

use quicraft_transport::internal::connection_state::ConnectionState;

use crate::world::{
    ACCEPTOR, BASE, CLONE, Control, DIALER, DRAIN, DialTask, IDLE, LARGER, Outcome, SMALLER,
    Scenario, Stage, World,
};

/// One step of the model. `slot` identifies a connection, and `place` identifies a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// The next Control message from an end arrives. If `later` is set, it arrives a second after
    /// the last probe.
    Deliver {
        slot: usize,
        from: usize,
        later: bool,
    },
    /// A call or a response arrives.
    DeliverData {
        slot: usize,
        from: usize,
        index: usize,
    },
    /// A close arrives, overtaking anything else in flight.
    DeliverClose {
        slot: usize,
        from: usize,
    },
    /// A close is permanently lost.
    LoseClose {
        slot: usize,
        from: usize,
    },
    /// An end times out on a silent peer.
    TimeOut {
        slot: usize,
        end: usize,
    },
    /// A probe times out, or the existing connection responds to it.
    EndProbe {
        slot: usize,
        end: usize,
    },
    /// The dial task reports to the state machine that it has adopted its connection.
    ReportDial {
        place: usize,
    },
    /// A queued dial starts.
    StartDial {
        place: usize,
    },
    /// The earliest timer fires or, if `last` is set, the drain timer.
    Due {
        place: usize,
        last: bool,
    },
    /// A call is sent on the link.
    SendCall {
        call: usize,
    },
    /// A call requests a link because none exists.
    Want {
        place: usize,
    },
    /// A link renewal is requested.
    Renew {
        place: usize,
    },
    /// An address changes.
    Change {
        place: usize,
    },
    /// The peer stops or starts being needed by a group.
    Need {
        place: usize,
        eager: bool,
    },
    Crash {
        place: usize,
    },
    Start {
        place: usize,
    },
    Pause {
        place: usize,
    },
    Continue {
        place: usize,
    },
    Partition,
    Heal,
    /// The process announces that it is going away.
    Stop {
        place: usize,
    },
    /// The process closes its connections and exits.
    Exit {
        place: usize,
    },
    Bar {
        place: usize,
    },
    Admit {
        place: usize,
    },
}

/// Categories of steps, in the priority order of a fair schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// A message arrives and is handled.
    Messages,
    /// A timeout or a probe ends.
    Silence,
    /// A call is made.
    Calls,
    /// A timer fires.
    Timers,
    /// A link is checked for idleness.
    IdleChecks,
    /// The drain timer, which is the longest, fires.
    Drains,
}

impl World {
    /// Appends all possible steps that are not faults to `steps`.
    pub(crate) fn natural(&self, steps: &mut Vec<(Kind, Action)>) {
        for slot in 0..self.connections.len() {
            if self.connections[slot].is_some() {
                for from in [DIALER, ACCEPTOR] {
                    self.arrivals(slot, from, steps);
                    self.ends(slot, from, steps);
                }
            }
        }
        for place in [SMALLER, LARGER, CLONE] {
            if self.acts(place) {
                self.times(place, steps);
            }
        }
        for (index, call) in self.calls.iter().enumerate() {
            if call.outcome == Outcome::Waiting && self.acts(call.caller) {
                if self.link(call.caller).is_some() {
                    steps.push((Kind::Calls, Action::SendCall { call: index }));
                } else if *self.process(call.caller).machine.state() == ConnectionState::Idle {
                    let place = call.caller;
                    steps.push((Kind::Calls, Action::Want { place }));
                }
            }
        }
    }

    fn arrivals(&self, slot: usize, from: usize, steps: &mut Vec<(Kind, Action)>) {
        let connection = self.connection(slot);
        let to = 1 - from;
        if !self.acts(connection.places[to]) || connection.stages[to] == Stage::Closed {
            return;
        }
        if self.partitioned {
            return;
        }
        let wire = &connection.wires[from];
        let probing = matches!(connection.stages[to], Stage::Probing { .. });
        if let Some(message) = wire.control.first()
            && !probing
        {
            let later = false;
            steps.push((Kind::Messages, Action::Deliver { slot, from, later }));
            if self.is_judged_later(slot, to, *message) {
                let later = true;
                steps.push((Kind::Messages, Action::Deliver { slot, from, later }));
            }
        }
        if connection.stages[to].is_adopted() {
            for index in 0..wire.data.len() {
                steps.push((Kind::Messages, Action::DeliverData { slot, from, index }));
            }
        }
        if wire.close.is_some() {
            steps.push((Kind::Messages, Action::DeliverClose { slot, from }));
        }
    }

    /// Returns whether it matters that this message arrives a second after the last probe.
    fn is_judged_later(&self, slot: usize, to: usize, message: Control) -> bool {
        let judged = matches!(
            message,
            Control::Hello | Control::Welcome | Control::Confirm
        );
        let place = self.connection(slot).places[to];
        judged && self.processes[CLONE].is_some() && place == SMALLER
    }

    fn ends(&self, slot: usize, end: usize, steps: &mut Vec<(Kind, Action)>) {
        let connection = self.connection(slot);
        let place = connection.places[end];
        let stage = connection.stages[end];
        if stage == Stage::Closed {
            return;
        }
        // The acceptor has no state yet. Once the dial is over, its first packet may be lost.
        let unseen = end == ACCEPTOR && connection.boots[ACCEPTOR] == 0;
        if unseen {
            if connection.stages[DIALER] == Stage::Closed {
                steps.push((Kind::Silence, Action::TimeOut { slot, end }));
            }
            return;
        }
        if !self.acts(place) {
            return;
        }
        if let Stage::Probing { .. } = stage {
            let asked = self.incumbents(slot, end);
            let responds = asked.iter().any(|slot| self.is_responsive(*slot));
            // A `Confirm` that is in flight arrives long before the probe times out.
            let soon = asked.iter().any(|slot| {
                let connection = self.connections[*slot].as_ref();
                self.is_reachable(*slot)
                    && connection.is_some_and(|known| known.stages.contains(&Stage::Welcomed))
            });
            if responds || !soon {
                steps.push((Kind::Silence, Action::EndProbe { slot, end }));
            }
        }
        let other = connection.stages[1 - end] == Stage::Closed;
        let gone = other && connection.wires[1 - end].close.is_none();
        if gone || !self.is_reachable(slot) {
            steps.push((Kind::Silence, Action::TimeOut { slot, end }));
        }
    }

    fn times(&self, place: usize, steps: &mut Vec<(Kind, Action)>) {
        let process = self.process(place);
        match process.dial {
            DialTask::Linked => steps.push((Kind::Messages, Action::ReportDial { place })),
            DialTask::Queued if self.budget.dials[place] > 0 => {
                steps.push((Kind::Messages, Action::StartDial { place }));
            }
            DialTask::None | DialTask::Queued | DialTask::Running(_) => {}
        }
        let due = process.machine.next_due();
        let last = false;
        if due.is_some_and(|due| due < *BASE + IDLE) {
            steps.push((Kind::Timers, Action::Due { place, last }));
        } else if due.is_some_and(|due| due < *BASE + DRAIN) && self.budget.idle_checks > 0 {
            steps.push((Kind::IdleChecks, Action::Due { place, last }));
        }
        if process.machine.record().draining().next().is_some() {
            let last = true;
            steps.push((Kind::Drains, Action::Due { place, last }));
        }
    }

    /// Returns all possible steps, including faults.
    pub(crate) fn steps(&self, scenario: &Scenario) -> Vec<Action> {
        let mut natural = Vec::new();
        self.natural(&mut natural);
        let mut steps: Vec<_> = natural
            .into_iter()
            .filter(|(kind, _)| *kind != Kind::Drains || scenario.slow_drains)
            .map(|(_, action)| action)
            .collect();
        for place in [SMALLER, LARGER, CLONE] {
            self.faults(place, &mut steps);
        }
        if self.partitioned {
            steps.push(Action::Heal);
        } else if self.budget.partitions > 0 {
            steps.push(Action::Partition);
        }
        if self.budget.lost_closes > 0 {
            for (slot, connection) in self.known() {
                for from in [DIALER, ACCEPTOR] {
                    if connection.wires[from].close.is_some() {
                        steps.push(Action::LoseClose { slot, from });
                    }
                }
            }
        }
        steps
    }

    fn faults(&self, place: usize, steps: &mut Vec<Action>) {
        let budget = &self.budget;
        let Some(process) = &self.processes[place] else {
            if place != CLONE && self.incarnations[place] > 0 {
                steps.push(Action::Start { place });
            }
            return;
        };
        if process.paused {
            steps.push(Action::Continue { place });
            return;
        }
        let linked = !matches!(
            process.machine.state(),
            ConnectionState::Idle | ConnectionState::Barred | ConnectionState::Stopped
        );
        let mut when = |allowed: bool, action: Action| {
            if allowed {
                steps.push(action);
            }
        };
        when(budget.renewals > 0 && linked, Action::Renew { place });
        when(budget.changes > 0 && linked, Action::Change { place });
        when(budget.crashes > 0, Action::Crash { place });
        when(budget.pauses > 0, Action::Pause { place });
        when(
            budget.stops > 0 && !process.stopping,
            Action::Stop { place },
        );
        when(process.stopping, Action::Exit { place });
        when(budget.bars > 0 && process.admits, Action::Bar { place });
        when(!process.admits, Action::Admit { place });
        let eager = false;
        when(
            budget.ended_needs > 0 && process.eager,
            Action::Need { place, eager },
        );
    }

    /// Applies the steps in order, and returns a description of each.
    pub(crate) fn replay(&mut self, scenario: &Scenario, steps: Vec<Action>) -> Vec<String> {
        let mut trace = Vec::new();
        for action in steps {
            trace.push(self.describe(action));
            self.apply(scenario, action);
        }
        trace
    }

    /// Describes a step that is possible in this state, with the message and the ends involved.
    pub(crate) fn describe(&self, action: Action) -> String {
        let wire = |slot, from: usize| &self.connection(slot).wires[from];
        let (slot, end, message) = match action {
            Action::Deliver { slot, from, .. } => (
                slot,
                1 - from,
                format!(" {:?}", wire(slot, from).control[0]),
            ),
            Action::DeliverData { slot, from, index } => (
                slot,
                1 - from,
                format!(" {:?}", wire(slot, from).data[index]),
            ),
            Action::DeliverClose { slot, from } | Action::LoseClose { slot, from } => {
                (slot, 1 - from, format!(" {:?}", wire(slot, from).close))
            }
            Action::TimeOut { slot, end } | Action::EndProbe { slot, end } => {
                (slot, end, String::new())
            }
            _ => return format!("{action:?}"),
        };
        let connection = self.connection(slot);
        let [at, dialer] = [end, DIALER].map(|end| connection.places[end]);
        let generation = connection.generation;
        format!(
            "{action:?}:{message} at process {at} (dialled by {dialer}, generation {generation})"
        )
    }
}
