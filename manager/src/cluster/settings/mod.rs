//! Records the settings of the whole cluster in the meta group: its release, its replication factors
//! and its zones.

pub(crate) mod factors;
pub(super) mod oldest_protocol;
pub(crate) mod releases;
pub(super) mod zones;
