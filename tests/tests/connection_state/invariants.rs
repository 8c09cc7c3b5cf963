//! The invariants that must hold in every state and across every step, and the check that a state
//! reaches quiescence under a fair schedule once the faults end.

use quicraft_transport::internal::connection_state::ConnectionState;

use crate::steps::{Action, Kind};
use crate::world::{
    Budget, CLONE, DialTask, LARGER, Outcome, Process, SMALLER, Scenario, Stage, World, number,
};

/// The step limit, which is more than twice what any state needs.
const STEPS_MAX: usize = 400;
/// The dials that each end may use: one that crosses, one that is refused, one that succeeds, and
/// some for leftovers from earlier steps.
const DIALS_MAX: u8 = 8;

/// The number of idle checks allowed before quiescence.
const IDLE_CHECKS_MAX: u8 = 20;

/// The order in which a fair schedule picks among steps of equal priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Order {
    /// The oldest connection and the smaller node come first.
    First,
    /// The newest connection and the larger node come first.
    Last,
}

impl World {
    /// Checks the invariants that hold in every state.
    pub(crate) fn check(&self, scenario: &Scenario) -> Result<(), String> {
        for place in [SMALLER, LARGER, CLONE] {
            if let Some(process) = &self.processes[place] {
                self.check_process(place, process)
                    .map_err(|violation| format!("process {place}: {violation}"))?;
            }
        }
        for (index, call) in self.calls.iter().enumerate() {
            if call.served > 1 {
                return Err(format!("call {index} was served {} times", call.served));
            }
            if call.outcome == Outcome::Answered && call.served == 0 {
                return Err(format!("call {index} got a response but was never served"));
            }
            let allowed = self.overflowed || !scenario.is_faultless();
            if call.outcome == Outcome::Failed && !allowed {
                return Err(format!("call {index} failed without a fault"));
            }
        }
        Ok(())
    }

    /// Checks that a process's state machine agrees with its connections.
    fn check_process(&self, place: usize, process: &Process) -> Result<(), String> {
        let machine = &process.machine;
        let mut links = Vec::new();
        let mut drains = Vec::new();
        for (slot, connection) in self.known() {
            match connection.end_of(place).map(|end| connection.stages[end]) {
                Some(Stage::Adopted) => links.push(number(slot)),
                Some(Stage::Draining { .. }) => drains.push(number(slot)),
                _ => {}
            }
        }
        if links.len() > 1 {
            return Err("more than one live link".to_owned());
        }
        let link = machine.record().link();
        if links.first().copied() != link {
            return Err(format!("its link is {links:?}, the record says {link:?}"));
        }
        let mut known: Vec<_> = machine.record().draining().collect();
        known.sort_unstable();
        if known != drains {
            return Err(format!("{drains:?} drain, the record says {known:?}"));
        }
        let state = machine.state();
        let shown = matches!(state, ConnectionState::Up { .. } | ConnectionState::Leaving);
        let apart = matches!(state, ConnectionState::Barred | ConnectionState::Stopped);
        if !apart && shown != link.is_some() {
            return Err(format!("its link is {link:?} in the state {state:?}"));
        }
        if *state == ConnectionState::Barred && link.is_some() {
            return Err("a link to a peer that the roster bars".to_owned());
        }
        let dials = !matches!(process.dial, DialTask::None);
        if dials != machine.is_dialling() {
            return Err(format!(
                "its dial is {:?}, but the state machine disagrees",
                process.dial
            ));
        }
        Ok(())
    }

    /// Applies one step, and returns an error if it displaced a responsive link in favour of
    /// another incarnation.
    pub(crate) fn step(&mut self, scenario: &Scenario, action: Action) -> Result<(), String> {
        let responsive = [SMALLER, LARGER, CLONE].map(|place| {
            let slot = self.link(place).filter(|slot| self.is_responsive(*slot))?;
            self.boots_from(slot, place)
        });
        self.apply(scenario, action);
        for (place, before) in responsive.into_iter().enumerate() {
            if let Some((own, peer)) = before
                && let Some(slot) = self.link(place)
                && let Some((own_now, peer_now)) = self.boots_from(slot, place)
                && own == own_now
                && peer != peer_now
            {
                return Err(format!("process {place}: a responsive link was displaced"));
            }
        }
        Ok(())
    }

    /// Returns the boot IDs of the process at `place` and of its peer on the connection in `slot`.
    fn boots_from(&self, slot: usize, place: usize) -> Option<(u8, u8)> {
        let connection = self.connection(slot);
        let end = connection.end_of(place)?;
        Some((connection.boots[end], connection.boots[1 - end]))
    }

    /// Checks a state in which all messages have arrived and no timer has fired yet. The ranking of
    /// connections alone must make both ends keep the same one.
    fn check_delivered(&self, larger: usize) -> Result<(), String> {
        let links = [SMALLER, larger].map(|place| self.link(place));
        match links {
            [Some(one), Some(other)] if one != other => Err(format!(
                "after all messages arrived, the links are {links:?}"
            )),
            _ => Ok(()),
        }
    }

    /// Checks a quiescent state in which both nodes are running, reachable and admitted by each
    /// other.
    fn check_quiescent(&self, larger: usize) -> Result<(), String> {
        let ends = [SMALLER, larger];
        let links = ends.map(|place| self.link(place));
        let wanted = ends.iter().any(|place| self.process(*place).eager);
        match links {
            [Some(one), Some(other)] if one == other => {}
            [None, None] if !wanted => {}
            _ => return Err(format!("at rest the links are {links:?}")),
        }
        if let Some((slot, _)) = self.known().find(|(slot, _)| Some(*slot) != links[0]) {
            return Err(format!("at rest connection #{slot} is still there"));
        }
        let open = |outcome| matches!(outcome, Outcome::Waiting | Outcome::Sent(_));
        let mut calls = self.calls.iter();
        let left = calls.position(|call| open(call.outcome) && ends.contains(&call.caller));
        if let Some(call) = left {
            return Err(format!("at rest call {call} is still pending"));
        }
        Ok(())
    }

    /// Ends all faults, and checks that both fair schedules reach quiescence. On a violation, it
    /// appends the steps of the schedule to `trace`.
    pub(crate) fn settle(
        &self,
        scenario: &Scenario,
        trace: &mut Vec<String>,
    ) -> Result<(), String> {
        let mut start = self.clone();
        start.budget = Budget {
            dials: [DIALS_MAX; 3],
            crashes: 1,
            idle_checks: IDLE_CHECKS_MAX,
            ..Budget::default()
        };
        for order in [Order::First, Order::Last] {
            let mut taken = Vec::new();
            if let Err(violation) = start.clone().run_schedule(scenario, order, &mut taken) {
                trace.push(format!("-- the faults end (schedule: {order:?}) --"));
                trace.extend(start.replay(scenario, taken));
                return Err(violation);
            }
        }
        Ok(())
    }

    fn run_schedule(
        mut self,
        scenario: &Scenario,
        order: Order,
        taken: &mut Vec<Action>,
    ) -> Result<(), String> {
        let larger = self.end_faults(scenario, taken);
        for _ in 0..STEPS_MAX {
            let mut steps = Vec::new();
            self.natural(&mut steps);
            if order == Order::Last {
                steps.reverse();
            }
            steps.sort_by_key(|(kind, _)| *kind);
            // Timers fire only when no other step is possible. A timer that merely rearms itself,
            // such as the idle check, does not prevent quiescence.
            let next = steps
                .into_iter()
                .find(|(kind, action)| *kind < Kind::Timers || self.is_changed(scenario, *action));
            let Some((kind, action)) = next else {
                return self.check_quiescent(larger);
            };
            if kind >= Kind::Timers {
                self.check_delivered(larger)?;
            }
            taken.push(action);
            self.step(scenario, action)?;
            self.check(scenario)?;
        }
        Err(format!("not quiescent after {STEPS_MAX} steps"))
    }

    fn is_changed(&self, scenario: &Scenario, action: Action) -> bool {
        let mut next = self.clone();
        next.apply(scenario, action);
        next.budget.idle_checks = self.budget.idle_checks;
        next != *self
    }

    /// Ends all faults, and returns the index of the larger node's surviving process.
    fn end_faults(&mut self, scenario: &Scenario, taken: &mut Vec<Action>) -> usize {
        let mut steps = Vec::new();
        if self.partitioned {
            steps.push(Action::Heal);
        }
        for place in [SMALLER, LARGER, CLONE] {
            let Some(process) = &self.processes[place] else {
                if place != CLONE {
                    steps.push(Action::Start { place });
                }
                continue;
            };
            if process.paused {
                steps.push(Action::Continue { place });
            }
            if process.stopping {
                steps.push(Action::Exit { place });
                steps.push(Action::Start { place });
            }
            if !process.admits {
                steps.push(Action::Admit { place });
            }
        }
        for action in steps {
            taken.push(action);
            self.apply(scenario, action);
        }
        let larger = self.survivor();
        if self.processes[CLONE].is_some() {
            let place = CLONE + LARGER - larger;
            let action = Action::Crash { place };
            taken.push(action);
            self.apply(scenario, action);
        }
        larger
    }

    /// Returns whichever of the larger node and its clone must be admitted once the other is gone.
    fn survivor(&self) -> usize {
        match &self.processes[CLONE] {
            Some(clone) if clone.epoch > self.process(LARGER).epoch => CLONE,
            _ => LARGER,
        }
    }
}
