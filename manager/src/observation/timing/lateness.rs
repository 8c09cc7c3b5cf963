//! Decides whether a peer is slow: alive, but repeatedly much later than usual.
//!
//! A peer is compared with its own past, so a distant node is not slow. Added delay and repeated
//! pauses show up as late responses to probes. On a short path, QUIC repairs a loss before the probe
//! is late, so heavy packet loss counts as well.

use std::time::Duration;

use quicraft_transport::LinkStatus;

use super::limits::{
    BULK_BYTES, BULK_DELAYS_MAX, BULK_PACKET_BYTES, BUSY_BYTES, LATE_FACTOR, LATE_MARGIN,
    LATE_WEIGHT, LATENESS_MAX, LATENESS_SLOW, PACKETS_PER_LOSS, USUAL_RESPONSES,
};

/// The data that a link has carried in one direction.
#[derive(Clone, Copy, Debug)]
struct Flow {
    bytes: u64,
    packets: u64,
}

impl Flow {
    const NONE: Self = Self::new(0, 0);

    const fn new(bytes: u64, packets: u64) -> Self {
        Self { bytes, packets }
    }

    const fn since(self, earlier: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_sub(earlier.bytes),
            packets: self.packets.saturating_sub(earlier.packets),
        }
    }

    const fn is_bulk(self) -> bool {
        let has_large_packets = self.bytes / BULK_PACKET_BYTES >= self.packets;
        self.bytes >= BULK_BYTES && has_large_packets
    }
}

/// The other data on a link, behind which a probe may have queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    /// There was too little data to delay the probe.
    Light,
    /// There was enough data to fill a narrow path.
    Bulk,
    /// The load was [`Self::Bulk`], and the peer [reports](super::line) if its own line is too narrow.
    ReportedBulk,
    /// There was so much data, or the link was down, that a delay says nothing about the peer.
    Busy,
}

/// The counters of the link to a peer at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Traffic {
    link: Option<u128>,
    sent: Flow,
    received: Flow,
    lost_packets: u64,
}

impl Traffic {
    const NONE: Self = Self {
        link: None,
        sent: Flow::NONE,
        received: Flow::NONE,
        lost_packets: 0,
    };

    pub(super) const fn of(status: &LinkStatus) -> Self {
        Self {
            link: status.link_id,
            sent: Flow::new(status.sent_bytes, status.sent_datagrams),
            received: Flow::new(status.received_bytes, status.received_datagrams),
            lost_packets: status.lost_packets,
        }
    }

    /// Returns the load on the link while a probe was in flight. `self` holds the counters from
    /// when the probe's response arrived.
    ///
    /// `probe` holds the counters from when the probe was sent, and `previous` those of the probe
    /// before it. Any data that was sent between the two may still have been in the path's queue.
    pub(super) fn load_since(self, probe: Self, previous: Self) -> Load {
        let bytes = self.sent.since(probe.sent).bytes + self.received.since(probe.received).bytes;
        let has_bulk = self.sent.since(previous.sent).is_bulk()
            || self.received.since(previous.received).is_bulk();
        if !self.continues(probe) || bytes >= BUSY_BYTES {
            Load::Busy
        } else if has_bulk {
            Load::Bulk
        } else {
            Load::Light
        }
    }

    fn is_lossy_since(self, earlier: Self) -> bool {
        let sent = self.sent.since(earlier.sent).packets;
        let lost = self.lost_packets.saturating_sub(earlier.lost_packets);
        self.continues(earlier) && lost * PACKETS_PER_LOSS > sent
    }

    fn continues(self, earlier: Self) -> bool {
        self.link.is_some() && self.link == earlier.link
    }
}

/// The record of how punctually one peer has responded.
#[derive(Clone, Debug)]
pub(super) struct Lateness {
    /// The shortest round trip in the current period.
    shortest: Duration,
    /// The shortest round trip in the previous period.
    previous_shortest: Duration,
    /// The number of responses in the current period.
    responses: u32,
    /// The link's counters at the last response.
    traffic: Traffic,
    /// The number of consecutive responses that were delayed, under any load.
    delays: u32,
    /// Rises with each late response, and falls by one with each punctual one.
    score: u32,
    is_slow: bool,
}

impl Lateness {
    pub(super) const fn new() -> Self {
        Self {
            shortest: Duration::MAX,
            previous_shortest: Duration::MAX,
            responses: 0,
            traffic: Traffic::NONE,
            delays: 0,
            score: 0,
            is_slow: false,
        }
    }

    /// Records a response that arrived `round_trip` after its probe was sent. A late response counts
    /// twice if it has taken longer than `very_late`. `traffic` is the link's current state.
    pub(super) fn responded(
        &mut self,
        round_trip: Duration,
        load: Load,
        traffic: Traffic,
        very_late: Duration,
    ) {
        if load != Load::Busy {
            self.update_usual(round_trip);
        }
        let usual = self.shortest.min(self.previous_shortest).min(round_trip);
        let is_delayed = round_trip > usual * LATE_FACTOR + LATE_MARGIN;
        self.delays = if is_delayed {
            self.delays.saturating_add(1)
        } else {
            0
        };
        if load == Load::Busy {
            return;
        }

        let is_lossy = traffic.is_lossy_since(self.traffic);
        self.traffic = traffic;
        let is_excused =
            load == Load::ReportedBulk || (load == Load::Bulk && !self.has_lasting_delay());
        if is_lossy || (is_delayed && !is_excused) {
            let weight = if round_trip > very_late {
                2 * LATE_WEIGHT
            } else {
                LATE_WEIGHT
            };
            self.score = (self.score + weight).min(LATENESS_MAX);
        } else if !is_delayed {
            self.score = self.score.saturating_sub(1);
        }
        // A slow peer must recover completely, so that leadership does not move back and forth.
        let is_recovering = self.is_slow && self.score > 0;
        self.is_slow = self.score >= LATENESS_SLOW || is_recovering;
    }

    fn update_usual(&mut self, round_trip: Duration) {
        debug_assert!(
            self.responses <= USUAL_RESPONSES,
            "a period ends at its limit"
        );
        if self.responses == USUAL_RESPONSES {
            self.previous_shortest = self.shortest;
            self.shortest = Duration::MAX;
            self.responses = 0;
        }
        self.responses += 1;
        self.shortest = self.shortest.min(round_trip);
    }

    /// Returns whether the responses have been delayed for longer than a burst of data explains.
    pub(super) const fn has_lasting_delay(&self) -> bool {
        self.delays >= BULK_DELAYS_MAX
    }

    pub(super) const fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Returns whether the peer is far from becoming slow. When all paths slow down together, no
    /// peer is punctual by the time the first one is slow. That also holds if some of the paths are
    /// delayed by their own traffic, because `delays` counts under any load.
    pub(super) const fn is_punctual(&self) -> bool {
        !self.is_slow && self.score < LATENESS_SLOW / 2 && self.delays < 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERY_LATE: Duration = Duration::from_millis(450);

    /// Records responses with these round trips in milliseconds, `times` times over.
    fn respond(lateness: &mut Lateness, millis: &[u64], times: u32) -> bool {
        respond_under(Load::Light, lateness, millis, times)
    }

    fn respond_under(load: Load, lateness: &mut Lateness, millis: &[u64], times: u32) -> bool {
        for &millis in (0..times).flat_map(|_| millis) {
            lateness.responded(
                Duration::from_millis(millis),
                load,
                Traffic::NONE,
                VERY_LATE,
            );
        }
        lateness.is_slow()
    }

    #[test]
    fn distant_peer_and_rare_hiccups_are_not_slow() {
        assert!(!respond(&mut Lateness::new(), &[300, 400], 100));
        let hiccup = [[1; 24].as_slice(), &[9_000]].concat();
        assert!(!respond(&mut Lateness::new(), &hiccup, 100));
    }

    #[test]
    fn full_queue_on_a_long_path_is_not_slow() {
        for (millis, is_slow) in [(270, false), (400, true)] {
            let mut lateness = Lateness::new();
            respond(&mut lateness, &[70], 1);
            assert_eq!(respond(&mut lateness, &[millis], 50), is_slow);
        }
    }

    #[test]
    fn repeatedly_late_peer_is_slow_until_it_has_recovered_completely() {
        let mut lateness = Lateness::new();
        assert!(!respond(&mut lateness, &[1, 1, 100], 4));
        assert!(respond(&mut lateness, &[1, 1, 100], 100));
        assert!(respond(&mut lateness, &[1], LATENESS_MAX - 1));
        assert!(!respond(&mut lateness, &[1], 1));
    }

    #[test]
    fn heavy_loss_makes_a_punctual_peer_slow() {
        for (percent, is_slow) in [(5, false), (20, true)] {
            let mut lateness = Lateness::new();
            for probes in 0..20 {
                let traffic = Traffic {
                    link: Some(1),
                    sent: Flow::new(0, probes * 100),
                    received: Flow::NONE,
                    lost_packets: probes * percent,
                };
                lateness.responded(Duration::from_millis(1), Load::Light, traffic, VERY_LATE);
            }
            assert_eq!(lateness.is_slow(), is_slow, "{percent} % loss");
        }
    }

    #[test]
    fn load_includes_bulk_data_that_was_sent_before_the_probe() {
        let idle = Traffic {
            link: Some(1),
            ..Traffic::NONE
        };
        // The data, and the load if the link has carried it before or during the probe.
        for (bytes, packet_bytes, before, during) in [
            (BULK_BYTES - 1, 1_200, Load::Light, Load::Light),
            (BULK_BYTES, 1_200, Load::Bulk, Load::Bulk),
            (BUSY_BYTES - 1, 300, Load::Light, Load::Light),
            (BUSY_BYTES, 300, Load::Light, Load::Busy),
        ] {
            let flow = Flow::new(bytes, bytes / packet_bytes);
            for (sent, received) in [(flow, Flow::NONE), (Flow::NONE, flow)] {
                let now = Traffic {
                    sent,
                    received,
                    ..idle
                };
                let loads = [now, idle].map(|probe| now.load_since(probe, idle));
                assert_eq!(loads, [before, during], "{now:?}");
            }
        }
    }

    #[test]
    fn bulk_data_excuses_delays_unless_every_probe_is_delayed() {
        let mut lateness = Lateness::new();
        let queue = [[1].as_slice(), &[100; BULK_DELAYS_MAX as usize - 1]].concat();
        assert!(!respond_under(Load::Bulk, &mut lateness, &queue, 100));
        assert!(respond_under(Load::Bulk, &mut lateness, &[100], 4));
        assert!(!respond_under(
            Load::Bulk,
            &mut lateness,
            &[1],
            LATENESS_SLOW
        ));
    }

    #[test]
    fn peer_behind_a_busy_link_is_neither_slow_nor_punctual() {
        let mut lateness = Lateness::new();
        respond(&mut lateness, &[1], 1);
        assert!(!respond_under(Load::Busy, &mut lateness, &[100], 100));
        assert!(!lateness.is_punctual());
        respond_under(Load::Busy, &mut lateness, &[1], 1);
        assert!(lateness.is_punctual());
    }

    #[test]
    fn longer_round_trip_becomes_usual() {
        let mut lateness = Lateness::new();
        respond(&mut lateness, &[1], 1);
        assert!(respond(&mut lateness, &[100], 2 * USUAL_RESPONSES - 1));
        assert!(!respond(&mut lateness, &[100], LATENESS_MAX));
    }
}
