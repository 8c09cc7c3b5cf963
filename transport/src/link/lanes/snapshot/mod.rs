//! The Snapshot lane. A transfer is a head frame, then raw bytes, then one response.
//!
//! At most 4 MiB is in flight. A starting snapshot fills the path's queue while congestion control
//! probes for bandwidth, and a larger budget would delay heartbeats on slow paths. The cost is that
//! a snapshot is limited to 160 Mbit/s at a round-trip time of 200 ms.
//!
//! Installing a snapshot can take arbitrarily long, so a transfer never times out while the
//! follower is installing. However, its slot is released after half of the stall limit. Otherwise,
//! four hung state machines would block the snapshots of all groups.

pub(crate) mod body;
pub(crate) mod chunks;
pub(crate) mod read_chunks;
pub(crate) mod receiver;
pub(crate) mod send_rate;
pub(crate) mod sender;
