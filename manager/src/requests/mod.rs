//! Sends requests to other nodes, either to a node itself or to a group's leader.

pub(crate) mod control;
pub(crate) mod forward;
pub(crate) mod trace;
