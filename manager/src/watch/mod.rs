//! Observes this node's groups and links, and produces events, metrics and reports.
//!
//! This module does not affect replication. It only decides which groups need to be polled.

mod assemble;
mod cluster_status;
mod event;
mod event_message;
mod formation;
mod gauges;
mod group_track;
mod host;
mod link_watch;
mod log_ends;
mod meter;
mod report;
mod sample;
mod standings;
mod watcher;

pub use assemble::assemble;
pub use cluster_status::{
    ClusterStatus, GroupHealth, GroupView, MemberView, NodeView, Problem, Reach,
};
pub use event::{EVENTS_KEPT_MAX, Event};
pub use formation::FormationStage;
pub use host::HostFacts;
pub use report::{FollowerReport, GroupReport, LinkReport, LinkStanding, Liveness, NodeReport};
pub use sample::{FollowerSample, GroupSample};

pub(crate) use meter::CommandMeter;
pub(crate) use report::number;
pub(crate) use sample::{moves, sample};
pub(crate) use watcher::{Watched, Watcher};
