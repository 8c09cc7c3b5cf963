//! Congestion control, which limits the bytes in flight on a link.
//!
//! A link must fill a path that loses packets at random, keep the path's queue short so that
//! heartbeats do not wait behind bulk data, and still get its share next to TCP. quinn's CUBIC
//! meets only the last goal. quinn's BBR never lowers its bandwidth estimate, so it overflows the
//! queue and starves TCP. The controller in this module works in three phases:
//!
//! 1. **Slow start** doubles the window until the round trip rises, and slows down at the first sign
//!    of that.
//! 2. **Tracking** sets the window to the measured bandwidth times the base round-trip time, plus a
//!    few milliseconds of queue. While there is no queue, the window probes for more bandwidth.
//!    Loss is ignored unless it exceeds about 6%.
//! 3. **Competing** begins if a long queue remains although the window leaves no room for one.
//!    Other senders must be filling that queue, so the window follows CUBIC until the queue is
//!    gone.
//!
//! Every three seconds, a busy sender *drains* its own packets from the queue for one round trip.
//! The delay that remains shows whether other senders are still there, or whether the route has
//! become longer.
//!
//! Packets are not paced at round-trip times below 2 ms, because quinn's timers are too coarse for
//! such paths.

mod controller;
mod cubic;
mod delivery_rate;
mod pacing;
mod path;
mod slow_start;
mod window;

pub(crate) use controller::AdaptiveFactory;
