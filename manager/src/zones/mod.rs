//! Zones, which are sets of nodes that may fail together, such as a rack or a data centre.
//!
//! Give each node a [`Zone`] with [`ClusterSpec::in_zone`](crate::ClusterSpec::in_zone) or
//! [`RaftManager::set_zone`](crate::RaftManager::set_zone). The manager then spreads the voters of
//! every group across the zones, and keeps them spread as nodes are added and removed. A
//! [`ZonePolicy`] names the zones in which a group's leader should run.
//! [`ClusterStatus::at_risk`](crate::ClusterStatus::at_risk) lists the groups that would not
//! survive the loss of a zone.
//!
//! `docs/zones.md` in the repository describes the rules in full.

mod name;
pub(crate) mod spread;
mod state;
#[cfg(test)]
mod tests;

pub use name::{InvalidZone, ZONE_BYTES_MAX, Zone};
pub use state::{GroupZones, LEADER_ZONES_MAX, SpreadRole, ZoneCommand, ZonePolicy, Zones};

/// The first protocol version whose nodes can apply a [`ZoneCommand`] and read [`Zones`].
pub(crate) const ZONES_SINCE: u16 = 5;
