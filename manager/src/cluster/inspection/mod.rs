//! Reads from all nodes or groups of the cluster, for a status or a backup.

pub(crate) mod backup;
pub(crate) mod broadcast;
pub(crate) mod exports;
pub(super) mod refusals;
pub(super) mod status;
