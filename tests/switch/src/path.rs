//! One direction between two hosts, which decides the outcome of each datagram.
//!
//! A path uses no lock, task or socket. It takes the time and a size, and returns an [`Outcome`].

use std::net::IpAddr;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use crate::competitor::Competitor;
use crate::conditions::Conditions;
use crate::counters::Counters;
use crate::queue::Queue;

/// The outcome of sending a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The datagram was dropped, and the counters record the cause.
    Dropped,
    /// The datagram is due at `at`, together with its duplicate if `copied` is set. `corrupted`
    /// determines which byte is changed, and how.
    Due {
        at: Instant,
        copied: bool,
        corrupted: Option<u64>,
    },
}

/// One direction between two hosts.
#[derive(Debug)]
pub(crate) struct Path {
    /// The path's own conditions, which override the switch's default.
    pub(crate) own: Option<Conditions>,
    pub(crate) blocked: bool,
    pub(crate) counters: Counters,
    rng: StdRng,
    /// A separate generator for corruption, so that it does not affect the other random choices.
    noise: StdRng,
    queue: Queue,
    competitor: Option<Competitor>,
    /// The current jitter, as a fraction of the maximum, and when it ends.
    jitter: Option<(f64, Instant)>,
    /// The due time of the latest datagram that was not reordered. It stops jitter from reordering.
    latest_due: Option<Instant>,
}

impl Path {
    /// Creates a path whose random numbers depend only on the seed and its two ends. These are
    /// mixed so that different paths and different seeds never share a sequence.
    pub(crate) fn new(seed: u64, from: IpAddr, to: IpAddr) -> Self {
        let from = bits(from) ^ u128::from(seed);
        let to = bits(to) ^ (u128::from(seed) << 64);
        let mut key = [0; 32];
        key[..16].copy_from_slice(&from.to_be_bytes());
        key[16..].copy_from_slice(&to.to_be_bytes());
        Self {
            own: None,
            blocked: false,
            counters: Counters::default(),
            rng: StdRng::from_seed(key),
            noise: StdRng::from_seed(key.map(|byte| !byte)),
            queue: Queue::default(),
            competitor: None,
            jitter: None,
            latest_due: None,
        }
    }

    pub(crate) fn conditions<'a>(&'a self, default: &'a Conditions) -> &'a Conditions {
        self.own.as_ref().unwrap_or(default)
    }

    /// Sets the path's conditions.
    pub(crate) fn set(&mut self, conditions: Conditions) {
        self.own = Some(conditions);
        self.reroute();
    }

    /// Lets new datagrams overtake those in flight, as after a route change. Datagrams in flight
    /// keep their due times.
    pub(crate) fn reroute(&mut self) {
        self.latest_due = None;
    }

    /// Decides the outcome of a datagram of `bytes` sent at `now`. `cut` means that the sender is
    /// silenced.
    pub(crate) fn send(
        &mut self,
        now: Instant,
        bytes: usize,
        cut: bool,
        default: &Conditions,
    ) -> Outcome {
        // Always generate all four values, so that changing one condition does not affect the
        // random choices for the others.
        let [lost, late, copied, jitter]: [f64; 4] = self.rng.random();
        let conditions = self.own.as_ref().unwrap_or(default);

        let lasting = self.jitter.filter(|&(_, until)| now < until);
        let (jitter, _) = *self
            .jitter
            .insert(lasting.unwrap_or((jitter, now + conditions.jitter_period)));
        if conditions.competing_flow && conditions.bandwidth.is_some() {
            let competitor = self.competitor.get_or_insert_with(|| Competitor::new(now));
            self.counters.competing_bytes += competitor.run(now, &mut self.queue, conditions);
        } else {
            self.competitor = None;
        }

        self.counters.sent += 1;
        self.counters.sent_bytes += bytes as u64;
        if self.blocked || cut {
            self.counters.dropped.blocked += 1;
            return Outcome::Dropped;
        }
        if bytes > conditions.mtu {
            self.counters.dropped.too_large += 1;
            return Outcome::Dropped;
        }
        let Some(left) = self.queue.push(now, bytes, conditions) else {
            self.counters.dropped.queue_full += 1;
            return Outcome::Dropped;
        };
        self.counters.longest_queue_bytes = self.queue.longest_bytes;
        if lost < conditions.loss {
            self.counters.dropped.lost += 1;
            return Outcome::Dropped;
        }
        let in_order = (left + conditions.delay + conditions.jitter.mul_f64(jitter))
            .max(self.latest_due.unwrap_or(left));
        let at = if late < conditions.reordering {
            self.counters.reordered += 1;
            in_order + conditions.reordering_delay
        } else {
            self.latest_due = Some(in_order);
            in_order
        };
        let copied = copied < conditions.duplication;
        self.counters.duplicated += u64::from(copied);
        let corruption = self.noise.random::<f64>() < conditions.corruption;
        let corrupted = corruption.then(|| self.noise.random());
        self.counters.corrupted += u64::from(corruption);
        Outcome::Due {
            at,
            copied,
            corrupted,
        }
    }
}

/// Converts an address to bits. IPv4 addresses are mapped to IPv6 so that all results are distinct.
fn bits(host: IpAddr) -> u128 {
    match host {
        IpAddr::V4(v4) => v4.to_ipv6_mapped().to_bits(),
        IpAddr::V6(v6) => v6.to_bits(),
    }
}
