//! The records that this node keeps on disk about its part in the cluster.

pub(super) mod files;
pub(super) mod inventory;
pub(super) mod journal;
pub(super) mod release_history;
mod stored_groups;
pub(super) mod unfinished_restore;
