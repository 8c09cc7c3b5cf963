//! Congestion control, which limits the bytes in flight on a link.
//!
//! Data in flight delays everything sent after it regardless of priority, because quinn can only
//! reorder unsent data. CUBIC's window is therefore capped at slightly more than the path holds
//! (`window_cap`). It is also kept at or above the initial window while fewer than 1 packet in 17
//! is lost (`bounded`).
//!
//! Packets are not paced at round-trip times below 2 ms, where quinn's timers are too coarse.

mod bounded;
mod window_cap;

pub(crate) use bounded::BoundedCubic;
