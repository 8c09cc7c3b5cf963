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

pub use crate::data::meta::zones::{
    GroupZones, InvalidZone, SpreadRole, Zone, ZoneCommand, ZonePolicy, Zones,
};
