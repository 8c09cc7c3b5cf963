//! Tests of the window cap on a simulated path: a bottleneck with an unlimited queue, and a sender
//! that always has more to send.

use std::collections::VecDeque;

use proptest::prelude::*;

use super::*;

const PACKET: u64 = 1_400;
/// The number of packets per acknowledgement.
const TOGETHER: usize = 10;
const FLOOR: u64 = 128 * 1024;
const MS: Duration = Duration::from_millis(1);

fn start() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// A simulated bottleneck and its sender.
struct Path {
    /// The bandwidth in bytes per second.
    rate: u64,
    round_trip: Duration,
    /// The maximum random delay per packet. Packets stay in order.
    jitter: Duration,
    random: u64,
    /// A fixed limit on the sender's bytes in flight, which applies in addition to the congestion
    /// window.
    ceiling: u64,
    now: Instant,
    free_at: Instant,
    /// The earliest time at which pacing allows the next burst. The `credit` field accumulates the
    /// pacing delay owed for the packets of the current burst.
    next_at: Instant,
    credit: Duration,
    /// The packets in flight. Each entry holds the time at which the packet was sent and the time
    /// at which it will be acknowledged.
    flying: VecDeque<(Instant, Instant)>,
    sent: u64,
    acknowledged: u64,
    /// The simulated loss-based congestion window in bytes. It grows by slow start up to `ceiling`.
    window: u64,
    /// If set, the model simulates packet loss, so `window` does not grow.
    losing: bool,
    cap: WindowCap,
}

/// The measurements from one simulation interval.
#[derive(Debug)]
struct Seen {
    bytes: u64,
    /// One queueing delay sample per acknowledgement, measured for the last packet that the
    /// acknowledgement covers.
    queues: Vec<Duration>,
}

impl Seen {
    fn worst(&self) -> Duration {
        self.queues.iter().copied().max().unwrap_or_default()
    }

    /// Returns the 99th percentile of the queueing delay.
    fn p99(&self) -> Duration {
        let mut queues = self.queues.clone();
        queues.sort_unstable();
        queues
            .get(queues.len() * 99 / 100)
            .copied()
            .unwrap_or_default()
    }
}

impl Path {
    fn new(rate: u64, round_trip: Duration, ceiling: u64) -> Self {
        let now = start();
        Self {
            rate,
            round_trip,
            jitter: Duration::ZERO,
            random: 1,
            ceiling,
            now,
            free_at: now,
            next_at: now,
            credit: Duration::ZERO,
            flying: VecDeque::new(),
            sent: 0,
            acknowledged: 0,
            window: FLOOR,
            losing: false,
            cap: WindowCap::new(FLOOR),
        }
    }

    fn in_flight(&self) -> u64 {
        self.flying.len() as u64 * PACKET
    }

    fn may(&self) -> u64 {
        let window = self.window.min(self.cap.bytes());
        window.min(self.ceiling)
    }

    /// Returns a random delay of up to `jitter`, from a linear congruential generator.
    fn noise(&mut self) -> Duration {
        self.random = self
            .random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        self.jitter
            .mul_f64((self.random >> 40) as f64 / f64::from(1 << 24))
    }

    /// Sends all packets that may be sent now. If pacing prevents further sending, returns the time
    /// at which the next packet may be sent. High-latency paths are paced in the same way as in
    /// quinn: at 5/4 of a window per round trip, in bursts of 2 ms.
    fn fill(&mut self) -> Option<Instant> {
        while self.in_flight() + PACKET <= self.may() {
            if self.now < self.next_at {
                return Some(self.next_at);
            }
            let takes = Duration::from_nanos(PACKET * 1_000_000_000 / self.rate);
            self.free_at = self.free_at.max(self.now) + takes;
            let last = self.flying.back().map(|(_, at)| *at);
            let at = self.free_at + self.round_trip + self.noise();
            let at = last.map_or(at, |last| at.max(last));
            self.flying.push_back((self.now, at));
            self.sent += 1;
            self.cap.sent(self.sent);
            let spaced = self
                .round_trip
                .mul_f64(PACKET as f64 / self.may() as f64 / 1.25);
            self.credit += spaced;
            if self.credit > 2 * MS && self.round_trip >= PACED_RTT_MIN {
                self.next_at = self.now + self.credit;
                self.credit = Duration::ZERO;
            }
        }
        None
    }

    /// Runs the simulation for `time`.
    fn run(&mut self, time: Duration) -> Seen {
        let (end, mut seen) = (
            self.now + time,
            Seen {
                bytes: 0,
                queues: Vec::new(),
            },
        );
        while self.now < end {
            let next = self.fill();
            let together = TOGETHER.min(self.flying.len());
            let due = together.checked_sub(1).map(|last| self.flying[last]);
            let (left, at) = match (due, next) {
                (Some((_, at)), Some(next)) if next < at => {
                    self.now = next;
                    continue;
                }
                (None, Some(next)) => {
                    self.now = next;
                    continue;
                }
                (Some(due), _) => due,
                (None, None) => unreachable!("there is always something to send"),
            };
            let limit = if next.is_some() || self.may() == self.ceiling {
                Limit::Nothing
            } else if self.window < self.cap.bytes() {
                Limit::Other
            } else {
                Limit::WindowCap
            };
            self.now = self.now.max(at);
            for (left, _) in self.flying.drain(..together) {
                self.cap.acknowledged(self.now, left, PACKET);
                self.acknowledged += 1;
                seen.bytes += PACKET;
                if !self.losing && self.window <= self.cap.bytes() {
                    self.window = (self.window + PACKET).min(self.ceiling);
                }
            }
            let queue = (self.now - left).saturating_sub(self.round_trip);
            seen.queues.push(queue);
            let in_flight = self.in_flight();
            self.cap
                .ended(self.now, in_flight, self.acknowledged, limit);
        }
        seen
    }
}

/// The bandwidth and round-trip time of a loopback, a gigabit LAN, a slow intercontinental path and
/// a fast WAN.
const PATHS: [(u64, Duration); 4] = [
    (400_000_000, Duration::from_micros(100)),
    (125_000_000, Duration::from_micros(500)),
    (12_500_000, Duration::from_millis(200)),
    (125_000_000, Duration::from_millis(20)),
];

#[test]
fn bulk_sender_fills_the_path_without_a_long_queue() {
    for (rate, round_trip) in PATHS {
        let mut path = Path::new(rate, round_trip, 16 << 20);
        // Slow start.
        path.run(round_trip * 20 + 200 * MS);
        // On the longest path, run past the periodic queue drain.
        let long = round_trip > 100 * MS;
        let time = if long { RTT_PERIOD } else { 500 * MS } + 2_000 * MS;
        let seen = path.run(time);
        let share = seen.bytes as f64 / time.as_secs_f64() / rate as f64;
        let p99 = seen.p99();
        assert!(share > 0.95, "{rate} B/s, {round_trip:?}: {share}");
        let most = if long { 10 * MS } else { 3 * MS };
        assert!(p99 < most, "{rate} B/s, {round_trip:?}: {p99:?}");
    }
}

/// A sender that stays below the initial window is never capped, however late its acknowledgements
/// are.
#[test]
fn initial_window_is_always_allowed() {
    let mut path = Path::new(1_000_000, 20 * MS, FLOOR - PACKET);
    let seen = path.run(Duration::from_secs(5));
    assert!(seen.worst() > 100 * MS, "{:?}", seen.worst());
    assert_eq!(path.cap.bytes(), u64::MAX);
    path.ceiling = 16 << 20;
    path.run(Duration::from_secs(5));
    assert!(path.cap.bytes() < FLOOR * 5 / 4);
}

/// When the path's bandwidth doubles, the sender soon uses the extra bandwidth. When the bandwidth
/// halves, no lasting queue builds up.
#[test]
fn cap_adapts_to_path_changes() {
    let mut path = Path::new(12_500_000, 50 * MS, 16 << 20);
    path.run(Duration::from_secs(5));
    path.rate = 25_000_000;
    path.run(Duration::from_secs(2));
    let seen = path.run(Duration::from_secs(3));
    assert!(seen.bytes > 70_000_000, "{}", seen.bytes);
    path.rate = 12_500_000;
    path.run(Duration::from_secs(4));
    let seen = path.run(Duration::from_secs(3));
    assert!(seen.p99() < 20 * MS, "{:?}", seen.p99());
    assert!(seen.bytes > 35_000_000, "{}", seen.bytes);
    // A longer round-trip time stops counting as a queue once the old minimum expires.
    path.round_trip = 100 * MS;
    path.run(Duration::from_secs(30));
    let seen = path.run(Duration::from_secs(3));
    assert!(seen.bytes > 34_000_000, "{}", seen.bytes);
}

/// Jitter must not be mistaken for a queue and slow the sender down indefinitely. The expected
/// throughput is lower for the largest jitter, which exceeds the round-trip time, because no sender
/// can reliably distinguish such jitter from a queue.
#[test]
fn a_path_whose_delay_varies_keeps_its_speed() {
    for (jitter, least) in [(2, 0.8), (5, 0.8), (20, 0.8), (60, 0.45)] {
        let mut path = Path::new(12_500_000, 50 * MS, 16 << 20);
        path.jitter = jitter * MS;
        path.run(Duration::from_secs(10));
        let seen = path.run(Duration::from_secs(30));
        let share = seen.bytes as f64 / 30.0 / 12_500_000.0;
        assert!(share > least, "{jitter} ms: {share}");
    }
}

/// The sender keeps its throughput when other senders cause a queue, which this sender could not
/// shorten by slowing down.
#[test]
fn queue_of_other_senders_does_not_reduce_throughput() {
    let mut path = Path::new(12_500_000, 50 * MS, 16 << 20);
    path.run(Duration::from_secs(5));
    path.round_trip = 90 * MS;
    path.run(Duration::from_secs(2));
    let seen = path.run(Duration::from_secs(20));
    let share = seen.bytes as f64 / 20.0 / 12_500_000.0;
    assert!(share > 0.9, "{share}");
}

/// The delay-based cap on the congestion window does not grow while packet loss keeps the sender
/// below that cap.
#[test]
fn unused_cap_does_not_grow() {
    let mut path = Path::new(12_500_000, 50 * MS, 16 << 20);
    path.run(Duration::from_secs(5));
    let before = path.cap.bytes();
    (path.losing, path.window) = (true, before / 2);
    // 300 rounds of 50 ms. A step that doubles every four rounds would overflow 64 bits.
    path.run(300 * 50 * MS);
    let after = path.cap.bytes();
    assert!(after < before * 5 / 4, "{after} of {before}");
}

/// The cap on the congestion window does not grow if the sender reaches it only briefly. The test
/// simulates a slow receiver that grants flow control credit in bursts. Each burst reaches the cap,
/// but only half that many bytes are delivered per round trip.
#[test]
fn cap_reached_only_in_bursts_does_not_grow() {
    let mut path = Path::new(12_500_000, 50 * MS, 16 << 20);
    path.run(Duration::from_secs(5));
    let mut cap = path.cap;
    let before = cap.bytes();
    for packet in path.sent + 1..path.sent + 300 {
        path.now += 50 * MS;
        cap.sent(packet);
        cap.acknowledged(path.now, path.now - 50 * MS, before / 2);
        cap.ended(path.now, 0, packet, Limit::WindowCap);
    }
    let after = cap.bytes();
    // The first round still includes traffic from before the bursts.
    assert!(after < before * 21 / 20, "{after} of {before}");
}

/// Returns two values of the window cap. The first is measured on a saturated path. The second is
/// the lowest value during five further rounds in which short bursts cause a queueing delay of 8
/// ms.
fn behind_bursts() -> (u64, u64) {
    let mut path = Path::new(12_500_000, 100 * MS, 16 << 20);
    path.run(Duration::from_secs(5));
    let (mut cap, mut packet) = (path.cap, path.sent);
    let (before, mut least) = (cap.bytes(), u64::MAX);
    for _ in 0..5 {
        path.now += 80 * MS;
        for step in 0..20 {
            (path.now, packet) = (path.now + MS, packet + 1);
            cap.sent(packet);
            cap.acknowledged(path.now, path.now - 108 * MS, 10 * PACKET);
            let limit = [Limit::Nothing, Limit::WindowCap][step % 2];
            cap.ended(path.now, 2 * FLOOR, packet, limit);
            least = least.min(cap.bytes());
        }
    }
    (before, least)
}

/// When a slow receiver makes the sender bursty, the cap on the congestion window is lowered just
/// enough to pace the bursts at the path's bandwidth. Lowering it below the bytes in flight would
/// delay heartbeats.
#[test]
fn bursts_that_make_a_queue_are_paced_at_the_rate_of_the_path() {
    let (before, least) = behind_bursts();
    let share = least as f64 / before as f64;
    assert!((0.75..0.85).contains(&share), "{least} of {before}");
}

#[test]
fn only_a_long_enough_path_counts_as_half_empty() {
    let is_half_empty = |min_rtt| {
        let cap = WindowCap {
            min_rtt: [min_rtt; 2],
            rate: [12_500_000; 2],
            allowed: Some(FLOOR),
            ..WindowCap::new(FLOOR)
        };
        cap.is_half_empty(0)
    };
    assert!(is_half_empty(BURSTS_RTT_MIN));
    assert!(!is_half_empty(BURSTS_RTT_MIN - Duration::from_nanos(1)));
}

/// One queue reduces the cap on the congestion window only once. Losses of packets that were sent
/// before the reduction are ignored, because the same queue caused them.
#[test]
fn one_queue_causes_only_one_reduction() {
    let mut path = Path::new(12_500_000, 100 * MS, 16 << 20);
    while path.cap.allowed.is_none() {
        path.run(MS);
    }
    let (cut, before) = (path.cap.cut_since.unwrap(), path.cap.bytes());
    path.cap.lost(cut, before / 2);
    assert_eq!(path.cap.bytes(), before);
    path.cap.lost(cut + Duration::from_nanos(1), before / 2);
    assert_eq!(path.cap.bytes(), before / 2);
}

/// The cap on the congestion window is not lowered when the sender pauses for a second and then
/// sends very little.
#[test]
fn idle_path_keeps_its_cap() {
    let mut path = Path::new(12_500_000, 50 * MS, 16 << 20);
    path.run(Duration::from_secs(5));
    let before = path.cap.bytes();
    path.flying.clear();
    path.now += Duration::from_secs(1);
    path.ceiling = PACKET;
    path.acknowledged = path.sent;
    path.run(Duration::from_secs(5));
    assert!(path.cap.bytes() >= before);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// On any simulated path, the sender uses the available bandwidth and no queue persists. The
    /// cap on the congestion window never falls below its minimum.
    #[test]
    fn any_path_is_filled_without_a_lasting_queue(
        megabits in 20_u64..4_000,
        round_trip_us in 50_u64..150_000,
    ) {
        let (rate, round_trip) = (megabits * 125_000, Duration::from_micros(round_trip_us));
        let mut path = Path::new(rate, round_trip, 16 << 20);
        path.run(round_trip * 30 + 300 * MS);
        prop_assert!(path.cap.bytes() >= FLOOR);
        let soon = path.run(round_trip * 10 + 200 * MS);
        let floor = Duration::from_secs_f64(FLOOR as f64 / rate as f64);
        let most = (QUEUE_MIN.max(round_trip / QUEUE_PART)) * 2 + 5 * MS + floor;
        prop_assert!(soon.p99() < most, "{:?} of {most:?}", soon.p99());
        // Measure over a longer time, because the cap converges slowly on a path that the ceiling
        // only just fills.
        let time = round_trip * 30 + 600 * MS;
        let later = path.run(time);
        let time = time + round_trip * 10 + 200 * MS;
        let carries = (rate as f64 * time.as_secs_f64())
            .min((16 << 20) as f64 / round_trip.as_secs_f64() * time.as_secs_f64());
        let share = (soon.bytes + later.bytes) as f64 / carries;
        prop_assert!(share > 0.9, "{share}");
    }

    /// Arbitrary input never causes a panic, and never lowers the cap on the congestion window
    /// below its minimum.
    #[test]
    fn arbitrary_input_keeps_the_cap_above_the_floor(events in prop::collection::vec((0_u64..50_000, 0_u64..50_000, any::<u64>(), any::<u64>(), any::<bool>()), 0..200)) {
        let mut cap = WindowCap::new(FLOOR);
        let mut now = start();
        let origin = now;
        for (pause, ago, bytes, packet, waits) in events {
            now += Duration::from_micros(pause);
            cap.sent(packet);
            let sent = now.checked_sub(Duration::from_micros(ago)).unwrap_or(origin);
            cap.acknowledged(now, sent, bytes);
            let limit = if waits { Limit::WindowCap } else { Limit::Nothing };
            cap.ended(now, bytes, packet, limit);
            if pause % 7 == 0 {
                cap.lost(now, bytes);
            }
            prop_assert!(cap.bytes() >= FLOOR);
        }
    }
}
