//! The link, which is the single connection to a peer: establishing it, making calls on it and
//! closing it.
//!
//! This module carries opaque bodies addressed to groups, independently of Raft and of any codec.
//!
//! Each pair of nodes shares one connection rather than using one per group or purpose. The loss of
//! a peer is then detected once for all groups, the heartbeats of all groups share packets, and
//! congestion control sees all traffic on the path. The cost is a shared flow control window, so
//! each lane has a byte budget (`io::budget`).

mod ages;
mod cluster_versions;
mod connection;
mod establish;
mod evict;
mod expected_by;
mod failure;
mod io;
mod lanes;
mod lookups;
mod node;
mod peer;
mod peer_state;
pub(crate) mod quic;
mod request;
mod restore;
mod stats;

pub(crate) use ages::start_ageing;
pub(crate) use establish::accept::accept_loop;
pub(crate) use establish::dial::dial;
pub(crate) use evict::certificates::certificate_loop;
pub(crate) use evict::roster::{roster_loop, shut_down};
pub use lanes::append::sender::{AppendStreamReceiver, AppendStreamSender};
#[cfg(feature = "openraft-010")]
pub(crate) use lanes::response::unknown_group;
#[cfg(any(feature = "openraft-010", feature = "openraft-09-network"))]
pub(crate) use lanes::snapshot::chunks::{Chunks, ReadChunks};
pub(crate) use node::{LocalNode, NodeSetup};
pub use peer::{CallLane, LinkNeed};
pub use peer_state::Peer;
pub use request::Request;
pub use restore::RestoreState;
pub use stats::{LaneStatus, LastClose, LastRefusal, LinkState, LinkStatus, UndecodableEntry};

pub use crate::service::SnapshotStreamBody;

#[cfg(feature = "fuzzing")]
pub(crate) use {
    establish::failure::asked_wait, io::send_queue::leaving, lanes::snapshot::receiver::split_head,
};
