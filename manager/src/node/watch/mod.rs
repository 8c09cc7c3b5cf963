//! Observes this node's groups and links, and produces events, metrics and reports.
//!
//! This module does not affect replication. It only decides which groups need to be polled.

mod assemble;
mod cluster_status;
mod event;
mod formation;
mod gauges;
mod group_track;
mod help_texts;
mod host;
mod link_watch;
mod log_ends;
mod membership;
mod report;
mod watcher;

pub use cluster_status::{
    ClusterStatus, GroupHealth, GroupView, MemberView, NodeView, Problem, Reach,
};
pub use event::Event;
pub use formation::{FormationReport, FormationStage, FormationState};
pub use host::HostFacts;
pub use report::{FollowerReport, GroupReport, LinkReport, LinkStanding, Liveness, NodeReport};

pub(crate) use assemble::{Observations, assemble_with};
pub(crate) use help_texts::describe_metrics;
pub(crate) use host::reserve_descriptors;
pub(crate) use watcher::{Watched, Watcher};
