//! The features of the `quicraft` crate that a run combines.

use std::fmt;
use std::time::Duration;

use quicraft_manager::SessionLimits;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

/// The nodes on which states are durable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Durability {
    /// All states are in memory.
    #[default]
    Nowhere,
    /// Nodes with an odd ID have durable states, as in the middle of a migration.
    OddNodes,
    /// All states are durable.
    Everywhere,
}

/// The optional features of a run. Sessions, queries, comparisons and work on the leader are always
/// in use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Features {
    /// The nodes on which states are durable.
    pub durability: Durability,
    /// Whether clients set timers under request IDs, and wait for them.
    pub has_timers: bool,
    /// Whether the table of request IDs is so small that it is often full.
    pub has_few_ids: bool,
    /// Whether the application is upgraded to release 2.
    pub has_releases: bool,
    /// Whether release 2 retires one set of shards, and creates another.
    pub changes_shards: bool,
    /// Whether the shards have a replication factor.
    pub has_factor: bool,
    /// Whether the nodes are in three zones.
    pub has_zones: bool,
    /// Whether a minority of the clocks is wrong, and all clocks are set back.
    pub has_wrong_clocks: bool,
    /// Whether the correct clocks differ slightly from each other.
    pub has_skew: bool,
    /// Whether the nodes start with the previous protocol version, and are then upgraded.
    pub has_old_protocol: bool,
    /// Whether the cluster is restored from a backup or recovered.
    pub has_disaster: bool,
    /// Whether that disaster is instead the loss of two nodes, which the running cluster repairs.
    pub has_repair: bool,
    /// Whether a node loses the files of its durable states. Every shard then keeps three replicas.
    pub loses_states: bool,
    /// Whether snapshots are as rare as they are by default.
    pub has_rare_snapshots: bool,
    /// Whether a session table has room for so few nodes that it often evicts one that is running.
    pub has_few_sessions: bool,
    /// Whether a node joins as a read replica.
    pub has_read_replica: bool,
    /// Whether clients create, restore and delete named shards.
    pub has_named_shards: bool,
}

impl Features {
    /// Chooses the features for `seed`.
    pub fn of(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0x6665_6174);
        let kinds = [
            Durability::Nowhere,
            Durability::OddNodes,
            Durability::Everywhere,
        ];
        let durability = kinds[rng.random_range(0..kinds.len())];
        let mut percent = |percent| rng.random_ratio(percent, 100);
        let (has_timers, has_releases) = (percent(75), percent(50));
        let (has_old_protocol, has_disaster) = (percent(25), percent(25));
        let mut features = Self {
            durability,
            has_timers,
            has_few_ids: has_timers && percent(50),
            has_releases,
            changes_shards: has_releases && percent(33),
            has_factor: percent(40),
            has_zones: percent(33),
            has_wrong_clocks: percent(60),
            has_skew: percent(33),
            has_old_protocol,
            has_disaster,
            // After a disaster, one node briefly has the only copy of every shard.
            loses_states: durability != Durability::Nowhere && !has_disaster && percent(33),
            has_rare_snapshots: percent(20),
            has_few_sessions: percent(50),
            has_repair: false,
            has_read_replica: false,
            has_named_shards: false,
        };
        let has_repair = features.has_factor && percent(25);
        features.has_read_replica = percent(33);
        features.has_named_shards = percent(50);
        if !has_repair {
            return features;
        }
        Self {
            has_disaster: true,
            has_repair: true,
            // The three survivors need correct clocks, intact states and the same shards.
            has_wrong_clocks: false,
            loses_states: false,
            changes_shards: false,
            ..features
        }
    }

    /// Chooses the features for a run with a careless operator.
    pub fn of_careless_run(seed: u64) -> Self {
        let features = Self::of(seed);
        // These runs have every tenth seed.
        let variant = seed / 10 % 5;
        Self {
            has_factor: variant >= 2,
            has_repair: variant == 4,
            // Any node may end up with the only copy of a shard, so each needs a correct clock, intact
            // states and the same shards.
            has_wrong_clocks: false,
            loses_states: false,
            changes_shards: false,
            has_disaster: false,
            // Every probe must succeed in a healthy cluster.
            has_few_sessions: false,
            // The operator's mistakes assume that every node may vote.
            has_read_replica: false,
            ..features
        }
    }

    /// Returns whether the states on `node` are durable.
    pub const fn is_durable(&self, node: u64) -> bool {
        match self.durability {
            Durability::Nowhere => false,
            Durability::OddNodes => node % 2 == 1,
            Durability::Everywhere => true,
        }
    }

    /// Returns the limits of the session tables. Even the higher one is reached after some restarts.
    pub const fn session_limits(&self) -> SessionLimits {
        SessionLimits::new(if self.has_few_sessions { 4 } else { 12 }, 1 << 16)
    }

    /// Returns how long request IDs are remembered, and the size of their table in bytes.
    pub const fn request_limits(&self) -> (Duration, u64) {
        match self.has_few_ids {
            true => (Duration::from_secs(3), 2_000),
            false => (Duration::from_secs(300), 32 << 20),
        }
    }
}

/// Lists the features that are switched on.
impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = [
            (self.durability == Durability::OddNodes, "some durable"),
            (self.durability == Durability::Everywhere, "durable"),
            (self.has_timers, "timers"),
            (self.has_few_ids, "few IDs"),
            (self.has_releases, "releases"),
            (self.changes_shards, "new shards"),
            (self.has_factor, "factor"),
            (self.has_zones, "zones"),
            (self.has_wrong_clocks, "wrong clocks"),
            (self.has_skew, "skew"),
            (self.has_old_protocol, "protocol 9"),
            (self.has_disaster && !self.has_repair, "disaster"),
            (self.has_repair, "repair"),
            (self.loses_states, "lost states"),
            (self.has_rare_snapshots, "rare snapshots"),
            (self.has_few_sessions, "few sessions"),
            (self.has_read_replica, "read replica"),
            (self.has_named_shards, "named shards"),
        ];
        let names = named.into_iter().filter_map(|it| it.0.then_some(it.1));
        f.write_str(&Vec::from_iter(names).join(", "))
    }
}
