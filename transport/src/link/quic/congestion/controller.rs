//! Connects the congestion window to quinn, and controls quinn's pacing through the window that it
//! reports.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics};
use quinn_proto::RttEstimator;

use super::delivery_rate::bytes_in;
use super::window::{Ack, Window};
use crate::limits::UDP_PAYLOAD_BYTES_MAX;

/// A window that is reported to quinn in order to disable pacing. quinn does not pace packets if
/// the window does not fit in 32 bits.
const UNPACED_WINDOW: u64 = 1 << 32;

/// The minimum time without a sent packet after which one packet may exceed the window.
const SILENCE_MIN: Duration = Duration::from_millis(2);

/// Before a packet may exceed the window, the sender must also have been silent for as long as the
/// path takes to carry this many packets. This keeps the extra packets from building a queue.
const SILENCE_PACKETS: u64 = 4;

/// The maximum number of packets that may exceed the window between two acknowledgements.
const EXTRA_PACKETS_MAX: u64 = 8;

/// A factory for the controllers of [`Congestion::Adaptive`](crate::Congestion::Adaptive).
#[derive(Clone, Debug)]
pub(crate) struct AdaptiveFactory {
    pub(crate) initial_window: u64,
}

impl ControllerFactory for AdaptiveFactory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(Adaptive::new(now, self.initial_window, current_mtu))
    }
}

/// The congestion controller for one path.
#[derive(Clone, Debug)]
struct Adaptive {
    window: Window,
    /// Copies of the window's size and pacing mode, which quinn needs twice for each packet.
    bytes: u64,
    is_paced: bool,
    /// The bytes in flight at the last acknowledgement, plus the bytes sent since then.
    in_flight: u64,
    in_flight_at_ack: u64,
    last_sent: Instant,
    /// The newest send time and the total size of the packets in the acknowledgement that quinn is
    /// processing.
    acknowledged: Option<(Instant, u64)>,
}

impl Adaptive {
    fn new(now: Instant, initial_window: u64, mtu: u16) -> Self {
        let window = Window::new(now, initial_window, mtu);
        Self {
            bytes: window.bytes(),
            is_paced: window.is_paced(),
            window,
            in_flight: 0,
            in_flight_at_ack: 0,
            last_sent: now,
            acknowledged: None,
        }
    }

    fn update(&mut self, change: impl FnOnce(&mut Window)) {
        change(&mut self.window);
        self.bytes = self.window.bytes();
        self.is_paced = self.window.is_paced();
    }

    /// Returns whether one packet may be sent although `window` is full.
    ///
    /// quinn sends no acknowledgements while stream data waits for the window. If both sides send
    /// in bulk, each would wait for the other. The extra packet also lets a heartbeat pass after
    /// the window has shrunk, because quinn fills it with the most urgent data.
    fn may_exceed(&self, window: u64) -> bool {
        let packet = self.window.packet_bytes();
        let limit = window.max(self.in_flight_at_ack);
        let now = tokio::time::Instant::now().into_std();
        let silence = now.saturating_duration_since(self.last_sent);

        let has_extra_packets = self.in_flight < limit.saturating_add(EXTRA_PACKETS_MAX * packet);
        if !has_extra_packets || silence < SILENCE_MIN {
            return false;
        }

        let carried_in_silence = bytes_in(silence, self.window.rate());
        carried_in_silence >= SILENCE_PACKETS * packet
    }
}

impl Controller for Adaptive {
    fn on_sent(&mut self, now: Instant, bytes: u64, _: u64) {
        self.last_sent = now;
        self.in_flight = self.in_flight.saturating_add(bytes);
    }

    fn on_ack(&mut self, _: Instant, sent: Instant, bytes: u64, _: bool, _: &RttEstimator) {
        let (newest, total) = self.acknowledged.unwrap_or((sent, 0));
        self.acknowledged = Some((newest.max(sent), total.saturating_add(bytes)));
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, _: Option<u64>) {
        self.in_flight = in_flight;
        self.in_flight_at_ack = in_flight;

        if let Some((sent, bytes)) = self.acknowledged.take() {
            let ack = Ack {
                // quinn reads the clock once for a batch of datagrams. If its thread is preempted,
                // `now` is earlier than the acknowledgement's arrival. Read the clock again, so
                // that the base round-trip time is not underestimated.
                now: now.max(tokio::time::Instant::now().into_std()),
                sent,
                bytes,
                in_flight,
                limited: !app_limited,
            };
            self.update(|window| window.acknowledged(ack));
        }
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persistent: bool, lost: u64) {
        self.in_flight = self.in_flight.saturating_sub(lost);
        if persistent {
            self.update(|window| window.collapse(now));
        } else {
            self.update(|window| window.lost(now, sent, lost));
        }
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.update(|window| window.set_packet_bytes(new_mtu));
    }

    /// Returns the window to report to quinn, which also derives its pacing rate from it.
    ///
    /// Pacing is changed only while one more maximum-size send fits in the real window.
    /// That margin is needed because quinn queries the window before each packet, but reports the
    /// sent bytes only after a whole batch of packets.
    fn window(&self) -> u64 {
        let window = self.bytes;
        let after_a_send = self.in_flight.saturating_add(UDP_PAYLOAD_BYTES_MAX as u64);
        // quinn sends a packet only if the bytes in flight stay below the window, hence the extra byte.
        let after_a_packet = self
            .in_flight
            .saturating_add(self.window.packet_bytes() + 1);

        if after_a_packet > window && self.is_paced && self.may_exceed(window) {
            after_a_packet
        } else if after_a_send >= window {
            window
        } else if !self.is_paced {
            UNPACED_WINDOW
        } else {
            after_a_send.max(self.window.for_pacing(window))
        }
    }

    fn metrics(&self) -> ControllerMetrics {
        let mut metrics = ControllerMetrics::default();
        metrics.congestion_window = self.bytes;
        metrics
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.window.initial()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::path::PACED_RTT_MIN;
    use super::*;

    const INITIAL: u64 = 128 * 1024;

    /// Returns a controller for an idle path with the given round-trip time, and the current time.
    fn idle(rtt: Duration) -> (Adaptive, Instant) {
        let start = tokio::time::Instant::now().into_std();
        let mut controller = Adaptive::new(start, INITIAL, 1_400);
        assert_eq!(controller.window(), INITIAL, "the round trip is unknown");
        controller.acknowledged = Some((start, 1));
        controller.on_end_acks(start + rtt, 0, true, Some(1));
        (controller, start + rtt)
    }

    #[tokio::test(start_paused = true)]
    async fn packets_are_paced_only_on_long_paths() {
        assert_eq!(idle(PACED_RTT_MIN).0.window(), INITIAL);
        let (short, _) = idle(PACED_RTT_MIN - Duration::from_nanos(1));
        assert_eq!(short.window(), UNPACED_WINDOW);
        assert_eq!(short.metrics().congestion_window, INITIAL);
    }

    #[tokio::test(start_paused = true)]
    async fn outdated_timestamp_does_not_shorten_the_round_trip() {
        let (mut controller, _) = idle(10 * PACED_RTT_MIN);
        let sent = tokio::time::Instant::now().into_std();
        tokio::time::advance(10 * PACED_RTT_MIN).await;
        controller.acknowledged = Some((sent, 1));
        controller.on_end_acks(sent, 0, true, Some(2));
        assert!(controller.is_paced);
    }

    /// Pacing is disabled only while the congestion window has room for one more maximum-size send.
    #[tokio::test(start_paused = true)]
    async fn window_is_enforced_without_pacing() {
        let (mut short, now) = idle(Duration::from_millis(1));
        let room = INITIAL - UDP_PAYLOAD_BYTES_MAX as u64;
        short.on_sent(now, room - 1, 2);
        assert_eq!(short.window(), UNPACED_WINDOW);
        short.on_sent(now, 1, 3);
        assert_eq!(short.window(), INITIAL);
        short.on_end_acks(now, 0, false, Some(3));
        assert_eq!(short.window(), UNPACED_WINDOW);
    }
}
