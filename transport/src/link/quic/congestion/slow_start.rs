//! Grows the window of a sender that does not know the path's bandwidth yet.

use std::time::Instant;

use super::path::Path;
use super::window::Ack;

/// Above this window, slow start grows by a quarter per round trip instead of doubling. Doubling a
/// large window can lose thousands of packets, and quinn closes a connection if a stream has more
/// than 1,024 gaps.
const DOUBLING_WINDOW_MAX: u64 = 4 << 20;

/// The number of consecutive delayed acknowledgements that end slow start. They must also be spread
/// over some time, because a thread that had to wait for a CPU handles several delayed
/// acknowledgements together.
const LATE_ACKS_MIN: u32 = 8;

/// The factor by which growth is slowed while a queue is suspected.
const CAUTION: u64 = 16;

/// A run of consecutive delayed acknowledgements.
#[derive(Clone, Copy, Debug)]
struct Late {
    since: Instant,
    acks: u32,
}

/// The first signs of a queue.
#[derive(Clone, Copy, Debug)]
struct Suspicion {
    since: Instant,
    /// The window that applies instead of the normal one. `None` once a round trip has passed
    /// without confirming the queue.
    window: Option<u64>,
}

/// The state of slow start.
#[derive(Clone, Copy, Debug)]
pub(super) struct SlowStart {
    window: u64,
    late: Option<Late>,
    suspicion: Option<Suspicion>,
}

impl SlowStart {
    pub(super) const fn new(window: u64) -> Self {
        Self {
            window,
            late: None,
            suspicion: None,
        }
    }

    pub(super) fn window(&self) -> u64 {
        let cautious = self.suspicion.and_then(|suspicion| suspicion.window);
        cautious.unwrap_or(self.window)
    }

    /// Records the delay of `ack`, and returns whether a queue has built up, which ends slow start.
    pub(super) fn finds_queue(&mut self, path: &Path, ack: Ack, initial_window: u64) -> bool {
        let allowed = path.queue_target().max(path.base_rtt() / 8);
        let queued = path.queue_in(ack.rtt()) > allowed + path.jitter();
        let is_late = queued && ack.in_flight >= initial_window / 2;
        if !is_late {
            self.late = None;
            return false;
        }

        let late = self.late.get_or_insert(Late {
            since: ack.now,
            acks: 0,
        });
        late.acks = late.acks.saturating_add(1);
        late.acks >= LATE_ACKS_MIN && ack.now >= late.since + allowed
    }

    /// Grows the window by the acknowledged bytes, if the sender needs more room.
    ///
    /// If the window kept growing while a queue is being confirmed, the queue could overflow. From
    /// the first sign of a queue, the window therefore stays close to the bytes in flight, as in
    /// HyStart++ (RFC 9406).
    pub(super) fn grow(&mut self, path: &Path, ack: Ack) {
        // Without this bound, the window would reach three times the capacity before the first
        // delayed acknowledgement arrives.
        let is_needed = self.window < path.capacity().saturating_mul(2);
        let in_flight = ack.in_flight.saturating_add(ack.bytes);
        let is_used = ack.limited && in_flight >= self.window / 2;
        let growth = if !is_used || !is_needed {
            0
        } else if self.window < DOUBLING_WINDOW_MAX {
            ack.bytes
        } else {
            ack.bytes / 4
        };

        let has_queue = path.is_paced() && path.queue_in(ack.rtt()) > path.queue_target() / 2;
        if !has_queue || !is_used {
            self.suspicion = None;
            self.window = self.window.saturating_add(growth);
            return;
        }

        let suspicion = self.suspicion.get_or_insert(Suspicion {
            since: ack.now,
            window: Some(in_flight),
        });
        if ack.now.saturating_duration_since(suspicion.since) >= path.base_rtt() {
            suspicion.window = None;
        }
        match &mut suspicion.window {
            Some(cautious) => *cautious = cautious.saturating_add(growth / CAUTION),
            None => self.window = self.window.saturating_add(growth),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn first_sign_of_a_queue_holds_the_window_for_one_round_trip() {
        let mut path = Path::new(1_400);
        path.record_rtt(100 * MS);
        path.record_rate(10_000_000);
        let (mut start, begun) = (
            SlowStart::new(1_000_000),
            tokio::time::Instant::now().into_std() + 1_000 * MS,
        );
        let mut window_after = |time: u32, rtt: u32| {
            let ack = Ack {
                now: begun + time * MS,
                sent: begun + time * MS - rtt * MS,
                bytes: 16_000,
                in_flight: 784_000,
                limited: true,
            };
            assert!(!start.finds_queue(&path, ack, 0));
            start.grow(&path, ack);
            start.window()
        };
        assert_eq!(window_after(0, 100), 1_016_000);
        assert_eq!(window_after(1, 105), 801_000);
        assert_eq!(window_after(100, 105), 802_000);
        assert_eq!(window_after(101, 105), 1_032_000);
    }
}
