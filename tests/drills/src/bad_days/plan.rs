//! Generates the fault schedule in advance from a seed.
//!
//! Each fault takes one node down for a while and then brings it back. Usually one node is affected
//! at a time, and sometimes two. All nodes are up when the plan ends.

use std::time::Duration;

use crate::draws::Draws;

/// Range of downtime after a kill or graceful stop, in milliseconds. It spans the time that peers
/// need to notice.
const GONE: (u64, u64) = (100, 3_000);

/// Range of pause durations, in milliseconds. It extends to the 4 s idle timeout of a link.
const PAUSED: (u64, u64) = (100, 4_200);

/// Range of intervals between faults, in milliseconds. It spans the duration of an election.
const BETWEEN: (u64, u64) = (50, 2_000);

/// One in this many faults starts while another node is affected.
const SECOND: u64 = 5;

/// One in this many pauses ends with a kill.
const PAUSED_AND_KILLED: u64 = 6;

/// An action applied to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// Sends SIGKILL.
    Kill,
    /// Sends SIGTERM, which causes a graceful shutdown.
    Terminate,
    /// Sends SIGSTOP.
    Pause,
    /// Sends SIGCONT.
    Continue,
    /// Starts the node again.
    Restart,
}

/// A scheduled action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// Time since the start of the plan.
    pub at: Duration,
    /// The index of the node.
    pub node: usize,
    /// The action to apply.
    pub action: Action,
}

/// Generates `number` events for `nodes` nodes. The plan is empty unless both are at least 2.
pub fn plan(seed: u64, nodes: usize, number: usize) -> Vec<Event> {
    let mut plan = Plan {
        draws: Draws::new("bad days", seed),
        nodes: nodes as u64,
        events: Vec::new(),
        free: 0,
        alone: None,
    };
    if nodes >= 2 {
        while plan.events.len() + 2 <= number {
            plan.add_fault(number);
        }
    }
    plan.events.sort_by_key(|event| event.at);
    plan.events
}

struct Plan {
    draws: Draws,
    nodes: u64,
    events: Vec<Event>,
    /// The time at which all nodes are up again, in milliseconds.
    free: u64,
    /// The node, start and end of the latest fault, unless it overlaps another.
    alone: Option<(u64, u64, u64)>,
}

impl Plan {
    fn add_fault(&mut self, number: usize) {
        let left = number - self.events.len();
        let (node, begin) = match self.alone.take() {
            Some((other, from, to)) if self.draws.one_in(SECOND) => {
                let node = (other + self.draws.between((1, self.nodes - 1))) % self.nodes;
                (node, self.draws.between((from + 1, to)))
            }
            _ => {
                let node = self.draws.between((0, self.nodes - 1));
                (node, self.free + self.draws.between(BETWEEN))
            }
        };
        let was_alone = begin >= self.free;
        // With three events left, a two-event fault would leave one over.
        let end = if left == 3 {
            self.paused_and_killed(node, begin)
        } else {
            match self.draws.between((0, 3)) {
                0 => self.gone(node, begin, Action::Kill),
                1 => self.gone(node, begin, Action::Terminate),
                _ if left > 4 && self.draws.one_in(PAUSED_AND_KILLED) => {
                    self.paused_and_killed(node, begin)
                }
                _ => self.paused(node, begin),
            }
        };
        self.free = self.free.max(end);
        self.alone = was_alone.then_some((node, begin, end));
    }

    fn gone(&mut self, node: u64, begin: u64, action: Action) -> u64 {
        let end = begin + self.draws.between(GONE);
        self.happens(begin, node, action);
        self.happens(end, node, Action::Restart);
        end
    }

    fn paused(&mut self, node: u64, begin: u64) -> u64 {
        let end = begin + self.draws.between(PAUSED);
        self.happens(begin, node, Action::Pause);
        self.happens(end, node, Action::Continue);
        end
    }

    fn paused_and_killed(&mut self, node: u64, begin: u64) -> u64 {
        let killed = begin + self.draws.between(PAUSED);
        self.happens(begin, node, Action::Pause);
        self.gone(node, killed, Action::Kill)
    }

    fn happens(&mut self, at: u64, node: u64, action: Action) {
        self.events.push(Event {
            at: Duration::from_millis(at),
            node: usize::try_from(node).unwrap_or(0),
            action,
        });
    }
}
