//! The size and focus of a simulation run.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use super::schedule::Schedule;
use crate::kv::Encoding;

/// The focus of a run.
///
/// A `Whole` run mixes all faults, so it rarely produces a specific sequence of them. Every second
/// seed therefore gets a short run that repeats a few kinds of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// All kinds of fault.
    Whole,
    /// Nodes leave groups and rejoin them.
    Moves,
    /// Voters restart while a leader relies on their lease, and leaders restart immediately.
    Restarts,
    /// Nodes switch application releases and restart at other addresses.
    Upgrades,
    /// Nodes start with only the oldest supported protocol version and are upgraded one by one.
    Protocols,
    /// Like `Protocols`, but some nodes are rolled back.
    Rollbacks,
    /// Groups run unmanaged until a cluster takes them over, node by node.
    Takeovers,
}

impl Kind {
    /// Returns the kind of run for `seed`.
    pub const fn of(seed: u64) -> Self {
        match seed % 10 {
            1 | 7 => Self::Moves,
            3 => Self::Restarts,
            5 if seed % 20 == 5 => Self::Upgrades,
            5 => Self::Takeovers,
            9 if seed % 20 == 9 => Self::Protocols,
            9 => Self::Rollbacks,
            _ => Self::Whole,
        }
    }

    /// Returns the command encodings that clients may use.
    ///
    /// A command that needs field names is refused while any node requires the positional format.
    /// Rollback runs avoid such commands, because a rolled-back node could never read the ones that
    /// were committed earlier.
    pub(super) const fn encodings(self) -> &'static [Encoding] {
        match self {
            Self::Rollbacks => &[Encoding::Plain],
            _ => &[Encoding::Plain, Encoding::Sparse, Encoding::Full],
        }
    }

    /// Returns whether all nodes start with only the oldest supported protocol version.
    pub const fn starts_on_oldest_protocol(self) -> bool {
        matches!(self, Self::Protocols | Self::Rollbacks)
    }

    /// Returns the longest interval between the starts of two faults.
    pub(super) const fn rest_max(self) -> Duration {
        match self {
            // This gives about sixty faults a minute, with three or four active at any time.
            Self::Whole => Duration::from_secs(2),
            _ => Duration::from_secs(3),
        }
    }
}

/// The command-line name of each kind.
const NAMES: [(&str, Kind); 7] = [
    ("whole", Kind::Whole),
    ("moves", Kind::Moves),
    ("restarts", Kind::Restarts),
    ("upgrades", Kind::Upgrades),
    ("protocols", Kind::Protocols),
    ("rollbacks", Kind::Rollbacks),
    ("takeovers", Kind::Takeovers),
];

impl FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let named = NAMES.iter().find(|(name, _)| *name == text);
        named.map(|(_, kind)| *kind).ok_or_else(|| {
            let names = NAMES.map(|(name, _)| name).join(", ");
            format!("unknown kind {text:?}; expected one of: {names}")
        })
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = NAMES.iter().find(|(_, kind)| kind == self);
        f.write_str(named.map_or("", |(name, _)| name))
    }
}

/// The size and focus of a simulation run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SimulationSpec {
    /// The focus of the run.
    pub kind: Kind,
    /// The number of bootstrap nodes.
    pub nodes: u64,
    /// The number of register groups.
    pub groups: u32,
    /// The duration of the fault phase, in virtual seconds.
    pub seconds: u64,
}

impl SimulationSpec {
    /// Returns the default size for a kind of run.
    pub const fn of(kind: Kind) -> Self {
        let (nodes, groups, seconds) = match kind {
            Kind::Whole => (5, 8, 60),
            // With three nodes, a single voter can decide the quorum.
            _ => (3, 4, 30),
        };
        Self {
            kind,
            nodes,
            groups,
            seconds,
        }
    }

    /// Returns the duration of the fault phase.
    pub const fn lasts(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    /// Generates the fault schedule for `seed`.
    pub fn schedule(&self, seed: u64) -> Schedule {
        Schedule::generate(seed, self)
    }
}
