//! The Snapshot lane. A transfer consists of one initial frame (the head), followed by the
//! snapshot's unframed bytes. The receiver then sends one response.
//!
//! At most 4 MiB of snapshot data is in flight on a link. When a transfer starts, it fills the
//! queue on the network path while congestion control probes for bandwidth. A larger limit would
//! therefore delay heartbeats on slow paths. The cost is that a snapshot is limited to 160 Mbit/s
//! at a round-trip time of 200 ms.
//!
//! Installing a snapshot can take arbitrarily long, so a transfer never times out while the
//! follower is installing. However, the transfer stops counting towards the limit on concurrent
//! transfers after half of the stall timeout. Otherwise, four hung state machines would block the
//! snapshots of all groups.

pub(crate) mod body;
pub(crate) mod chunks;
pub(crate) mod read_chunks;
pub(crate) mod receiver;
pub(crate) mod send_rate;
pub(crate) mod sender;
