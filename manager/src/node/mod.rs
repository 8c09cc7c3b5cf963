//! The parts that concern all groups on this node, whether or not it belongs to a cluster.

pub(crate) mod comparisons;
pub(crate) mod directory;
pub(crate) mod group_table;
pub(crate) mod leaders;
pub(crate) mod local_groups;
pub(crate) mod many;
pub(crate) mod monitor;
pub(crate) mod watch;
