//! The Append lane: ordered streams of requests whose responses arrive in the same order.
//!
//! Each group has its own stream, so packet loss in one group does not delay the others.
//!
//! One stream may have 16 MiB in flight. That leaves 256 KiB of the lane's budget, enough for the
//! other groups' usual appends even while one group's follower hangs. Two hung groups could still
//! fill the lane, because openraft immediately retries with everything it has. So after a stream
//! reaches its stall limit, that follower is sent one entry at a time until it responds.

mod receive_progress;
pub(crate) mod receiver;
pub(crate) mod sender;
