//! Forms the cluster from its configured members, and keeps their addresses up to date.

pub(super) mod formation;
pub(super) mod own_address;
pub(crate) mod peer_addresses;
pub(super) mod removed_peers;
pub(super) mod roster;
