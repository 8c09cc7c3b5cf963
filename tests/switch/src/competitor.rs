//! A model of a TCP upload that uses CUBIC (RFC 9438) and always has data to send.
//!
//! The flow has no task. Its packets matter only through the queue that they share with datagrams,
//! so the path lets the flow catch up whenever a datagram is sent. Only a full queue drops the
//! flow's packets.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::conditions::Conditions;
use crate::queue::Queue;

const PACKET_BYTES: usize = 1_448;
/// The initial window in packets.
const INITIAL_WINDOW: f64 = 10.0;
/// The constants of RFC 9438.
const BETA: f64 = 0.7;
const C: f64 = 0.4;
const ALPHA: f64 = 3.0 * (1.0 - BETA) / (1.0 + BETA);

/// A packet in flight.
#[derive(Debug)]
struct Packet {
    sent: Instant,
    /// When the sender learns whether the packet arrived.
    reported: Instant,
    lost: bool,
}

/// The sender of the flow. Windows are in packets.
#[derive(Debug)]
pub(crate) struct Competitor {
    start: Instant,
    window: f64,
    /// The window that Reno would have.
    reno_window: f64,
    /// The time of the last reduction and the window before it, or `None` during slow start.
    reduction: Option<(Instant, f64)>,
    in_flight: VecDeque<Packet>,
}

impl Competitor {
    pub(crate) const fn new(start: Instant) -> Self {
        Self {
            start,
            window: INITIAL_WINDOW,
            reno_window: INITIAL_WINDOW,
            reduction: None,
            in_flight: VecDeque::new(),
        }
    }

    /// Runs the flow up to `now`, and returns the number of bytes that the queue accepted.
    pub(crate) fn run(&mut self, now: Instant, queue: &mut Queue, conditions: &Conditions) -> u64 {
        let mut accepted = 0;
        if self.in_flight.is_empty() {
            accepted += self.fill_window(now, queue, conditions);
        }
        while self
            .in_flight
            .front()
            .is_some_and(|next| next.reported <= now)
            && let Some(packet) = self.in_flight.pop_front()
        {
            self.update_window(&packet);
            accepted += self.fill_window(packet.reported, queue, conditions);
        }
        accepted
    }

    fn fill_window(&mut self, now: Instant, queue: &mut Queue, conditions: &Conditions) -> u64 {
        let mut accepted = 0;
        while (self.in_flight.len() as f64) < self.window {
            let lost = queue.push(now, PACKET_BYTES, conditions).is_none();
            accepted += if lost { 0 } else { PACKET_BYTES as u64 };
            // Round up to a timer tick. Datagrams arrive in bursts of a millisecond, and would be
            // dropped much more often than evenly spaced packets.
            let elapsed = queue.free_at(now) + 2 * conditions.delay - self.start;
            let reported = self.start + Duration::from_millis(elapsed.as_millis() as u64 + 1);
            self.in_flight.push_back(Packet {
                sent: now,
                reported,
                lost,
            });
        }
        accepted
    }

    fn update_window(&mut self, packet: &Packet) {
        match self.reduction {
            Some((reduced_at, _)) if packet.sent <= reduced_at => {}
            _ if packet.lost => {
                self.reduction = Some((packet.reported, self.window));
                self.window = (self.window * BETA).max(2.0);
                self.reno_window = self.window;
            }
            None => self.window += 1.0,
            Some((reduced_at, plateau)) => {
                let elapsed = (packet.reported - reduced_at).as_secs_f64();
                let until_plateau = (plateau * (1.0 - BETA) / C).cbrt();
                let target = plateau + C * (elapsed - until_plateau).powi(3);
                self.reno_window += ALPHA / self.window;
                self.window += ((target - self.window) / self.window).clamp(0.0, 0.5);
                self.window = self.window.max(self.reno_window);
            }
        }
    }
}
