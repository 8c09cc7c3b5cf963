//! Checks that a state reaches quiescence under a fair schedule once the faults end.

use super::action::Action;
use super::enabled::Kind;
use super::world::{Budget, CLONE, LARGER, Rules, SMALLER, World};

/// The step limit, which is more than twice what any state needs.
const STEPS_MAX: usize = 400;
/// The dials that each end may use: one that crosses, one that is refused, one that succeeds, and
/// some for leftovers from earlier steps.
const DIALS_MAX: u8 = 8;

/// The number of idle checks allowed before quiescence.
const LOOKS_MAX: u8 = 20;

/// The order in which a fair schedule picks among steps of equal priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// The oldest connection and the smaller node come first.
    First,
    /// The newest connection and the larger node come first.
    Last,
}

impl World {
    /// Ends all faults and runs to quiescence. Returns the trace and the violated invariant, if
    /// any.
    pub(crate) fn settle(mut self, rules: &Rules, order: Order) -> (Vec<String>, Option<String>) {
        let mut trace = Vec::new();
        let larger = self.end_faults(rules, &mut trace);
        for _ in 0..STEPS_MAX {
            let mut steps = Vec::new();
            self.natural(&mut steps);
            // Timers fire only when no other step is possible. A timer that merely rearms itself,
            // such as the idle check, does not prevent quiescence.
            steps.retain(|(kind, action)| *kind < Kind::Timers || self.is_changed(rules, *action));
            let Some(kind) = steps.iter().map(|(kind, _)| *kind).min() else {
                let broken = self.broken_at_rest(larger);
                return (trace, broken);
            };
            if kind >= Kind::Timers
                && let Some(broken) = self.broken_in_calm(larger)
            {
                return (trace, Some(broken));
            }
            steps.retain(|(known, _)| *known == kind);
            let (_, action) = match order {
                Order::First => steps[0],
                Order::Last => steps[steps.len() - 1],
            };
            trace.push(action.describe(&self));
            let before = self.clone();
            self.apply(rules, action);
            let broken = self.broken(rules).or_else(|| self.broken_since(&before));
            if broken.is_some() {
                return (trace, broken);
            }
        }
        (
            trace,
            Some(format!("not quiescent after {STEPS_MAX} steps")),
        )
    }

    fn is_changed(&self, rules: &Rules, action: Action) -> bool {
        let mut next = self.clone();
        next.apply(rules, action);
        next.budget.looks = self.budget.looks;
        next != *self
    }

    /// Ends all faults, and returns the index of the larger node's surviving process.
    fn end_faults(&mut self, rules: &Rules, trace: &mut Vec<String>) -> usize {
        let mut steps = Vec::new();
        self.budget = Budget {
            dials: [DIALS_MAX; 3],
            crashes: 1,
            looks: LOOKS_MAX,
            ..Budget::default()
        };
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
            trace.push(action.describe(self));
            self.apply(rules, action);
        }
        let larger = self.survivor();
        if self.processes[CLONE].is_some() {
            let place = CLONE + LARGER - larger;
            let action = Action::Crash { place };
            trace.push(action.describe(self));
            self.apply(rules, action);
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
