//! Congestion control, which limits the bytes in flight on a link.
//!
//! Data in flight delays everything sent after it, regardless of priority, because quinn can only
//! reorder data that it has not sent yet. The `window_cap` module therefore caps CUBIC's window at
//! slightly more than the path's bandwidth-delay product. The `bounded` module also keeps the
//! window at or above its initial size while fewer than 1 packet in 17 is lost.
//!
//! Packets are not paced at round-trip times below 2 ms, because quinn's timers are too coarse for
//! such paths.

mod bounded;
mod window_cap;

pub(crate) use bounded::BoundedCubic;
