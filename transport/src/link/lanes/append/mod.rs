//! The Append lane, which carries ordered streams of requests. Responses arrive in the same order
//! as their requests.
//!
//! Each group has its own stream, so packet loss in one group does not delay other groups.
//!
//! One stream may have 16 MiB in flight. That leaves 256 KiB of the lane's byte budget, which is
//! enough for the usual appends of other groups while one group's follower hangs. Two groups with
//! hung followers could still use up the whole budget, because openraft immediately retries with
//! all of its pending entries. Therefore, after a stream times out for lack of progress, its
//! follower is sent one entry at a time until it responds.

pub(crate) mod parts;
mod receive_progress;
pub(crate) mod receiver;
pub(crate) mod sender;
