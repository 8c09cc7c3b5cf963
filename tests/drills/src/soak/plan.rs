//! Generates the event schedule of a soak test in advance from a seed.
//!
//! Faults happen one at a time, with a quiet period after each. The first nodes are never killed or
//! restarted, so that their memory can be compared over the whole run.

use std::time::Duration;

use crate::draws::Draws;

/// Nodes with an index below this are never killed or restarted.
pub(super) const SPARED: usize = 2;

/// Range of intervals between faults, in milliseconds. It exceeds a node's recovery time.
const BETWEEN: (u64, u64) = (9_000, 21_000);

/// Range of delays before the first fault, in milliseconds.
const FIRST: (u64, u64) = (2_000, 4_000);

/// Range of downtime after a kill, in milliseconds. It spans the 4 s idle timeout of a link.
const GONE: (u64, u64) = (300, 6_000);

/// Range of pause durations, in milliseconds. It spans the 1 s minimum election timeout.
const PAUSED: (u64, u64) = (700, 1_300);

/// No fault starts within this many milliseconds of the end.
const LAST: u64 = 8_000;

/// Range of time that a node spends outside its groups with `--calm`, in milliseconds. Enough is
/// written meanwhile that it needs snapshots.
const WITHOUT_GROUPS: (u64, u64) = (4_000, 12_000);

/// An action applied to the cluster. Nodes are identified by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// Sends SIGKILL to the node.
    Kill(usize),
    /// Restarts the node.
    Start(usize),
    /// Sends SIGSTOP to the node.
    Pause(usize),
    /// Sends SIGCONT to the node.
    Continue(usize),
    /// Transfers leadership of the group to the node.
    Transfer(u64, usize),
    /// Gives all nodes new certificates.
    Rotate,
    /// Drains, stops and restarts the node.
    Roll(usize),
    /// Removes the node from its groups but keeps it in the cluster.
    Leave(usize),
    /// Adds the node back to its groups, which send it snapshots.
    Return(usize),
}

/// A scheduled action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// Time since the start of the load.
    pub at: Duration,
    /// The action to apply.
    pub action: Action,
}

/// Generates the events for a soak test of duration `lasts`. No node is killed unless `nodes`
/// exceeds `SPARED`.
pub(super) fn plan(seed: u64, nodes: usize, groups: u64, lasts: Duration) -> Vec<Event> {
    let mut draws = Draws::new("soak", seed);
    let lasts = u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX);
    let mut events = Vec::new();
    let mut at = draws.between(FIRST);
    // Cycle through the actions in a fixed order so that even a short run covers all of them.
    for round in 0_u64.. {
        if at + LAST > lasts {
            break;
        }
        let mut happens = |at: u64, action: Action| {
            let at = Duration::from_millis(at);
            events.push(Event { at, action });
        };
        let victim = SPARED + draws.one_of(nodes.saturating_sub(SPARED));
        let anybody = draws.one_of(nodes);
        let can_die = victim < nodes;
        match round % 6 {
            0 | 3 if can_die => {
                happens(at, Action::Kill(victim));
                at += draws.between(GONE);
                happens(at, Action::Start(victim));
            }
            1 => {
                happens(at, Action::Pause(anybody));
                at += draws.between(PAUSED);
                happens(at, Action::Continue(anybody));
            }
            2 => happens(
                at,
                Action::Transfer(draws.between((0, groups - 1)), anybody),
            ),
            4 => happens(at, Action::Rotate),
            5 if can_die => happens(at, Action::Roll(victim)),
            _ => {}
        }
        at += draws.between(BETWEEN);
    }
    events
}

/// Generates the events for a soak test without faults. The last node repeatedly leaves and rejoins
/// its groups, so that snapshots are sent throughout.
pub(super) fn calm(seed: u64, nodes: usize, lasts: Duration) -> Vec<Event> {
    let mut draws = Draws::new("calm soak", seed);
    let lasts = u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX);
    let last = nodes.saturating_sub(1);
    let mut events = Vec::new();
    let mut at = draws.between(FIRST);
    while at + WITHOUT_GROUPS.1 + LAST <= lasts && last >= SPARED {
        for action in [Action::Leave(last), Action::Return(last)] {
            events.push(Event {
                at: Duration::from_millis(at),
                action,
            });
            at += draws.between(WITHOUT_GROUPS);
        }
    }
    events
}
