//! quinn's CUBIC controller with an upper and a lower bound on its window. Pacing is disabled on
//! paths with a short round-trip time.

use std::any::Any;
use std::sync::Arc;
use std::time::Instant;

use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

use super::window_cap::{Limit, WindowCap};
use crate::limits::UDP_PAYLOAD_BYTES_MAX;

/// A factory for CUBIC congestion controllers whose window has an upper and a lower bound.
#[derive(Clone, Debug)]
pub(crate) struct BoundedCubic {
    cubic: Arc<CubicConfig>,
    initial_window: u64,
}

impl BoundedCubic {
    pub(crate) fn new(initial_window: u64) -> Self {
        let mut cubic = CubicConfig::default();
        cubic.initial_window(initial_window);
        let cubic = Arc::new(cubic);
        Self {
            cubic,
            initial_window,
        }
    }
}

impl ControllerFactory for BoundedCubic {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(Bounded {
            cubic: Cubic::new(Arc::clone(&self.cubic), now, current_mtu),
            floor: Floor::new(self.initial_window),
            cap: WindowCap::new(self.initial_window),
            in_flight: 0,
        })
    }
}

/// A congestion window value that is reported to quinn in order to disable pacing. quinn does not
/// pace packets if the window does not fit in 32 bits.
const UNPACED_WINDOW: u64 = 1 << 32;

/// The number of bytes that must be acknowledged to raise the lower bound of the congestion window
/// by one byte. Each lost byte lowers the bound by one byte, so the bound stays constant when 1
/// packet in 17 is lost.
const ARRIVED_PER_LOST: u64 = 16;

/// The lower bound of the congestion window. Isolated packet losses reduce this bound only briefly.
///
/// CUBIC treats every loss as a queue overflow. On a path with 1% random loss, its window settles
/// at about a dozen packets for all groups together. Even groups that lost no packets must then
/// wait.
///
/// The bound starts at the initial window. That amount of data is considered safe to send into an
/// unknown path, so it is also safe to send once per round trip later. Because the bound is a
/// window and not a rate, a growing queue still slows the sender. CUBIC also still reacts to every
/// loss while its window is above the bound.
///
/// A congested path loses many packets, which lowers the bound until at most 1 packet in 17 is
/// lost. Persistent congestion, where all packets are lost for three probe timeouts, resets the
/// bound to zero as RFC 9002 (7.6.2) requires.
#[derive(Clone, Copy, Debug)]
struct Floor {
    full: u64,
    now: u64,
    /// The acknowledged bytes that have not yet been credited to the lower bound. The bound rises
    /// by one byte for every `ARRIVED_PER_LOST` acknowledged bytes, and this is the remainder.
    arrived: u64,
}

impl Floor {
    const fn new(full: u64) -> Self {
        Self {
            full,
            now: full,
            arrived: 0,
        }
    }

    fn acknowledged(&mut self, bytes: u64) {
        let arrived = self.arrived.saturating_add(bytes);
        self.arrived = arrived % ARRIVED_PER_LOST;
        let higher = self.now.saturating_add(arrived / ARRIVED_PER_LOST);
        self.now = higher.min(self.full);
    }

    const fn lost(&mut self, bytes: u64) {
        self.now = self.now.saturating_sub(bytes);
    }

    const fn collapsed(&mut self) {
        self.now = 0;
    }
}

/// The congestion controller for one path.
#[derive(Clone)]
struct Bounded {
    cubic: Cubic,
    floor: Floor,
    cap: WindowCap,
    /// The number of bytes in flight. This is the number reported with the last acknowledgement,
    /// plus the bytes sent since then.
    in_flight: u64,
}

impl Bounded {
    /// Returns the congestion window before the upper bound is applied. This is CUBIC's window or
    /// the lower bound, whichever is larger.
    fn left(&self) -> u64 {
        self.cubic.window().max(self.floor.now)
    }

    /// Returns what currently keeps the sender from sending more: a lack of data, the loss-based
    /// window or the delay-based cap.
    fn limit(&self, app_limited: bool) -> Limit {
        if app_limited {
            Limit::Nothing
        } else if self.left() < self.cap.bytes() {
            Limit::Other
        } else {
            Limit::WindowCap
        }
    }

    /// Returns the number of bytes that may be in flight.
    fn allowed(&self) -> u64 {
        self.left().min(self.cap.bytes())
    }
}

impl Controller for Bounded {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet_number: u64) {
        self.cubic.on_sent(now, bytes, last_packet_number);
        self.cap.sent(last_packet_number);
        self.in_flight = self.in_flight.saturating_add(bytes);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        // Do not let CUBIC grow a window that the cap prevents it from using.
        let unused = self.cubic.window() > self.cap.bytes();
        self.cubic
            .on_ack(now, sent, bytes, app_limited || unused, rtt);
        self.floor.acknowledged(bytes);
        self.cap.acknowledged(now, sent, bytes);
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        app_limited: bool,
        largest_packet_num_acked: Option<u64>,
    ) {
        self.in_flight = in_flight;
        self.cubic
            .on_end_acks(now, in_flight, app_limited, largest_packet_num_acked);
        if let Some(packet) = largest_packet_num_acked {
            let limit = self.limit(app_limited);
            self.cap.ended(now, in_flight, packet, limit);
        }
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        let (before, used) = (self.cubic.window(), self.allowed());
        self.cubic
            .on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
        let after = self.cubic.window();
        self.floor.lost(lost_bytes);
        if is_persistent_congestion {
            self.floor.collapsed();
        }
        if after < before {
            // CUBIC's window may be far above the cap, so apply the same relative reduction to the
            // window in use.
            let left = u128::from(used) * u128::from(after) / u128::from(before);
            let left = u64::try_from(left).unwrap_or(used);
            self.cap.lost(sent, left);
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.cubic.on_mtu_update(new_mtu);
    }

    /// Returns the congestion window to report to quinn.
    ///
    /// On a low-latency path, this returns a very large value that disables pacing, as long as one
    /// more maximum-size send fits in the real window. That margin is needed because quinn queries
    /// the window before each packet, but reports the sent bytes only after a whole batch of
    /// packets.
    fn window(&self) -> u64 {
        let allowed = self.allowed();
        let after_a_send = self.in_flight.saturating_add(UDP_PAYLOAD_BYTES_MAX as u64);
        if after_a_send < allowed && !self.cap.paced() {
            UNPACED_WINDOW
        } else {
            allowed
        }
    }

    fn metrics(&self) -> ControllerMetrics {
        let mut metrics = self.cubic.metrics();
        metrics.congestion_window = self.allowed();
        metrics
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::window_cap::PACED_RTT_MIN;
    use super::*;

    const INITIAL: u64 = 128 * 1024;
    const MTU: u16 = 1_400;
    const MS: Duration = Duration::from_millis(1);

    fn controller() -> (Box<dyn Controller>, Instant) {
        let now = tokio::time::Instant::now().into_std();
        (Arc::new(BoundedCubic::new(INITIAL)).build(now, MTU), now)
    }

    /// Returns a congestion controller for an uncongested path with the given round-trip time.
    fn empty(min_rtt: Duration) -> Box<Bounded> {
        let (controller, start) = controller();
        assert_eq!(
            controller.window(),
            INITIAL,
            "the round-trip time is unknown"
        );
        let mut bounded: Box<Bounded> = controller.into_any().downcast().unwrap();
        bounded.cap.acknowledged(start + min_rtt, start, 1);
        bounded.on_end_acks(start + min_rtt, 0, false, Some(1));
        bounded
    }

    #[test]
    fn packets_are_paced_only_on_long_paths() {
        assert_eq!(empty(PACED_RTT_MIN).window(), INITIAL);
        let short = empty(PACED_RTT_MIN - Duration::from_nanos(1));
        assert_eq!(short.window(), UNPACED_WINDOW);
        assert_eq!(short.metrics().congestion_window, INITIAL);
    }

    /// Pacing is disabled only while the congestion window has room for one more maximum-size send.
    #[test]
    fn window_is_enforced_without_pacing() {
        let mut short = empty(MS);
        let now = tokio::time::Instant::now().into_std();
        let room = INITIAL - UDP_PAYLOAD_BYTES_MAX as u64;
        short.on_sent(now, room - 1, 2);
        assert_eq!(short.window(), UNPACED_WINDOW);
        short.on_sent(now, 1, 3);
        assert_eq!(short.window(), INITIAL);
        short.on_end_acks(now, 0, false, Some(3));
        assert_eq!(short.window(), UNPACED_WINDOW);
    }

    #[test]
    fn isolated_losses_keep_the_initial_window() {
        let (mut controller, start) = controller();
        assert_eq!(controller.window(), INITIAL);
        for number in 1..=20 {
            let now = start + 100 * MS * number;
            controller.on_congestion_event(now, now - MS, false, u64::from(MTU));
        }
        // Nothing was acknowledged in between, and each packet was lost once.
        assert_eq!(controller.window(), INITIAL - 20 * u64::from(MTU));
        let mut floor = Floor::new(INITIAL);
        for _ in 0..1_000 {
            floor.lost(3 * u64::from(MTU));
            floor.acknowledged(97 * u64::from(MTU));
            assert_eq!(floor.now, INITIAL, "3% loss");
        }
    }

    #[test]
    fn heavy_loss_removes_the_floor() {
        let mut floor = Floor::new(INITIAL);
        for _ in 0..1_000 {
            floor.lost(10 * u64::from(MTU));
            floor.acknowledged(90 * u64::from(MTU));
        }
        assert!(floor.now < 6 * u64::from(MTU), "{}", floor.now);
    }

    #[test]
    fn persistent_congestion_resets_the_floor_and_acks_restore_it() {
        let (mut controller, start) = controller();
        controller.on_congestion_event(start + MS, start, true, INITIAL);
        assert_eq!(controller.window(), 2 * u64::from(MTU));
        let mut floor = Floor::new(INITIAL);
        floor.collapsed();
        floor.acknowledged(ARRIVED_PER_LOST * INITIAL - 1);
        assert_eq!(floor.now, INITIAL - 1);
        floor.acknowledged(1);
        assert_eq!(floor.now, INITIAL);
        floor.acknowledged(ARRIVED_PER_LOST);
        assert_eq!(floor.now, INITIAL);
    }
}
