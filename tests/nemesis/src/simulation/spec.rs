//! The size and focus of a simulation run.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::schedule::Schedule;
use crate::cluster::Features;
use crate::kv::Encoding;

/// The focus of a run.
///
/// Most seeds run what users run, which is `Node`. The other kinds use the manager directly, so
/// that logs and votes can be checked. A `Whole` run mixes all faults, so it rarely produces a
/// specific sequence of them. The remaining kinds are short runs that repeat a few kinds of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// Nodes run through the `quicraft` crate, with a random subset of its [`Features`].
    Node,
    /// Like `Node`, but a careless operator makes [mistakes](super::Mistake).
    Careless,
    /// All kinds of fault.
    Whole,
    /// Nodes leave groups and rejoin them.
    Moves,
    /// Voters restart while a leader relies on their lease, and leaders restart immediately.
    Restarts,
    /// Nodes switch application releases and restart at other addresses.
    Upgrades,
    /// Nodes start with only the previous protocol version and are upgraded one by one.
    Protocols,
    /// Like `Protocols`, but some nodes are rolled back.
    Rollbacks,
    /// Groups run unmanaged until a cluster takes them over, node by node.
    Takeovers,
    /// One node at a time loses or damages its data, and is replaced if it refuses to run.
    Losses,
    /// One node at a time is restored from a backup.
    Restores,
    /// Nodes switch between slow and fast timeouts.
    Presets,
    /// Nodes are upgraded to a release with a new command, and nodes with the old release join.
    Commands,
    /// The cluster is restored from an online backup, or recovered from a lost majority.
    Disasters,
}

/// Returns the position of `seed` in the cycle of kinds, from 0 to 19. Only odd seeds follow it.
pub(super) const fn slot(seed: u64) -> u64 {
    seed / 2 % 20
}

/// Returns how often that cycle has ended before `seed`. The variants of a kind take turns by it.
pub const fn round(seed: u64) -> u64 {
    seed / 40
}

impl Kind {
    /// Returns the kind of run for `seed`.
    pub const fn of(seed: u64) -> Self {
        match slot(seed) {
            _ if seed.is_multiple_of(10) => Self::Careless,
            _ if seed.is_multiple_of(2) => Self::Node,
            1 | 7 | 11 => Self::Moves,
            2 | 12 => Self::Losses,
            3 | 13 => Self::Restarts,
            5 => Self::Upgrades,
            6 | 14 => Self::Restores,
            9 => Self::Protocols,
            10 => Self::Presets,
            15 => Self::Takeovers,
            16 => Self::Disasters,
            17 => Self::Commands,
            18 => Self::Node,
            19 => Self::Rollbacks,
            _ => Self::Whole,
        }
    }

    /// Returns whether the nodes run through the `quicraft` crate.
    pub const fn uses_api(self) -> bool {
        matches!(self, Self::Node | Self::Careless)
    }

    /// Returns the command encodings that clients may use.
    ///
    /// A command that needs field names is refused while any node requires the positional format.
    /// Rollback runs avoid such commands, because a rolled-back node could never read the ones that
    /// were committed earlier.
    pub(super) const fn encodings(self) -> &'static [Encoding] {
        match self {
            Self::Rollbacks => &[Encoding::Plain],
            Self::Commands => &[Encoding::Plain, Encoding::Full, Encoding::Newer],
            _ => &[
                Encoding::Plain,
                Encoding::Sparse,
                Encoding::Full,
                Encoding::Ambiguous,
            ],
        }
    }

    /// Returns whether nodes lose data. Every group then keeps at least three voters, so that it
    /// survives the loss of one.
    pub const fn damages_disks(self) -> bool {
        matches!(self, Self::Losses | Self::Restores)
    }

    /// Returns whether a run on the manager switches to the newest protocol. That activates the application's
    /// release too, so runs that roll it back do not.
    pub const fn switches_protocol(self, seed: u64) -> bool {
        (matches!(self, Self::Moves) || self.damages_disks()) && round(seed) % 5 < 3
    }

    /// Returns whether the groups of the run for `seed` start without a managed cluster.
    pub const fn starts_unmanaged(self, seed: u64) -> bool {
        matches!(self, Self::Takeovers) || (self.damages_disks() && round(seed) % 3 == 1)
    }

    /// Returns whether all nodes start with only the previous protocol version.
    pub const fn starts_on_previous_protocol(self) -> bool {
        matches!(self, Self::Protocols | Self::Rollbacks)
    }

    /// Returns whether one node is never upgraded in the run for `seed`. A node that is stuck on a
    /// message that it cannot decode would otherwise recover at its upgrade, which hides the bug.
    pub(super) const fn keeps_an_old_node(self, seed: u64) -> bool {
        matches!(self, Self::Protocols) && round(seed) % 3 != 1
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
const NAMES: [(&str, Kind); 14] = [
    ("node", Kind::Node),
    ("careless", Kind::Careless),
    ("whole", Kind::Whole),
    ("moves", Kind::Moves),
    ("restarts", Kind::Restarts),
    ("upgrades", Kind::Upgrades),
    ("protocols", Kind::Protocols),
    ("rollbacks", Kind::Rollbacks),
    ("takeovers", Kind::Takeovers),
    ("losses", Kind::Losses),
    ("restores", Kind::Restores),
    ("presets", Kind::Presets),
    ("commands", Kind::Commands),
    ("disasters", Kind::Disasters),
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SimulationSpec {
    /// The focus of the run.
    pub kind: Kind,
    /// The number of bootstrap nodes.
    pub nodes: u64,
    /// The number of register groups.
    pub groups: u32,
    /// The duration of the fault phase, in virtual seconds.
    pub seconds: u64,
    /// The features of a `Node` or `Careless` run. None is switched on in the other kinds.
    pub features: Features,
}

impl SimulationSpec {
    /// Returns the default size and the features for a kind of run.
    pub fn of(kind: Kind, seed: u64) -> Self {
        let features = match kind {
            Kind::Node => Features::of(seed),
            Kind::Careless => Features::of_careless_run(seed),
            _ => Features::default(),
        };
        let (nodes, groups, seconds) = match kind {
            Kind::Whole => (5, 8, 60),
            // The meta group must survive the loss of two nodes, which should cost several shards.
            Kind::Node if features.has_repair => (5, 6, 25),
            Kind::Node if features.has_factor => (4 + round(seed) % 2, 3, 25),
            Kind::Node => (3, 2, 25),
            Kind::Careless if features.has_repair => (5, 2, 12),
            Kind::Careless if features.has_factor => (4, 2, 12),
            Kind::Careless if round(seed) % 4 == 3 => (5, 2, 12),
            Kind::Careless => (3, 2, 12),
            // A fourth node can leave groups while another node is damaged.
            _ if kind.damages_disks() && round(seed) % 4 == 3 => (4, 4, 30),
            // With three nodes, a single voter can decide the quorum.
            _ => (3, 4, 30),
        };
        Self {
            kind,
            nodes,
            groups,
            seconds,
            features,
        }
    }

    /// Returns the duration of the fault phase.
    pub const fn lasts(&self) -> Duration {
        Duration::from_secs(self.seconds)
    }

    /// Returns whether the nodes of the run for `seed` have zones.
    pub const fn has_zones(&self, seed: u64) -> bool {
        let is_possible = match self.kind {
            Kind::Node | Kind::Careless => return self.features.has_zones,
            Kind::Whole | Kind::Moves => true,
            // A fourth node would become a standby, and a group could shrink to two voters.
            Kind::Losses | Kind::Restores => self.nodes == 3,
            _ => false,
        };
        is_possible && round(seed) % 7 < 2
    }

    /// Generates the fault schedule for `seed`.
    pub fn schedule(&self, seed: u64) -> Schedule {
        Schedule::generate(seed, self)
    }
}
