//! Reads from all nodes or groups of the cluster, for a status, a backup or a comparison.

pub(crate) mod backup;
pub(crate) mod broadcast;
pub(super) mod comparisons;
pub(crate) mod exports;
pub(super) mod refusals;
pub(super) mod status;
