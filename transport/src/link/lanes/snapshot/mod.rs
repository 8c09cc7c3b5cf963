//! The Snapshot lane. A transfer consists of one initial frame (the head), followed by the
//! snapshot's unframed bytes. The receiver then sends one response.
//!
//! A link has 4 MiB of snapshot data in flight at first, and up to 20 MiB if its path needs more.
//!
//! Installing a snapshot can take arbitrarily long, so a transfer never times out while the
//! follower is installing. However, the transfer stops counting towards the limit on concurrent
//! transfers after half of the stall timeout. Otherwise, four hung state machines would block the
//! snapshots of all groups.

pub(crate) mod chunks;
pub(crate) mod receiver;
pub(crate) mod send_rate;
pub(crate) mod sender;
