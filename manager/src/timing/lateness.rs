//! Decides whether a peer is slow: alive, but repeatedly much later than usual.
//!
//! A peer is compared with its own past, so a distant node is not slow. Added delay and repeated
//! pauses show up as late responses to probes. On a short path, QUIC repairs a loss before the probe
//! is late, so heavy packet loss counts as well.

use std::mem::replace;
use std::time::Duration;

use quicraft_transport::LinkStatus;

use super::limits::{
    BULK_BYTES, BULK_PACKET_BYTES, BUSY_BYTES, LATE_FACTOR, LATE_MARGIN, LATE_WEIGHT, LATENESS_MAX,
    LATENESS_SLOW, PACKETS_PER_LOSS, USUAL_RESPONSES,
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
        self.bytes >= BULK_BYTES && self.bytes / BULK_PACKET_BYTES >= self.packets
    }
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

    /// Returns whether the link has been up and has carried little data. Otherwise a probe may have
    /// waited for reasons that say nothing about the peer.
    ///
    /// `probe` holds the counters from when the probe was sent, and `previous` those of the probe
    /// before it. Any data that was sent between the two may still have been in the path's queue.
    pub(super) fn is_quiet_since(self, probe: Self, previous: Self) -> bool {
        let bytes = self.sent.since(probe.sent).bytes + self.received.since(probe.received).bytes;
        self.continues(probe)
            && bytes < BUSY_BYTES
            && !self.sent.since(previous.sent).is_bulk()
            && !self.received.since(previous.received).is_bulk()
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
    /// The shortest round trip in the current period, and in the previous one.
    shortest: [Duration; 2],
    /// The number of responses in the current period.
    responses: u32,
    /// The link's counters at the last response.
    traffic: Traffic,
    /// Rises with each late response, and falls by one with each punctual one.
    score: u32,
    is_slow: bool,
}

impl Lateness {
    pub(super) const fn new() -> Self {
        Self {
            shortest: [Duration::MAX; 2],
            responses: 0,
            traffic: Traffic::NONE,
            score: 0,
            is_slow: false,
        }
    }

    /// Records a response that arrived `round_trip` after its probe was sent. A late response counts
    /// twice if it has taken longer than `very_late`. `traffic` is the link's current state.
    pub(super) fn responded(
        &mut self,
        round_trip: Duration,
        traffic: Traffic,
        very_late: Duration,
    ) {
        if self.responses == USUAL_RESPONSES {
            (self.shortest, self.responses) = ([Duration::MAX, self.shortest[0]], 0);
        }
        self.responses += 1;
        self.shortest[0] = self.shortest[0].min(round_trip);
        let usual = self.shortest[0].min(self.shortest[1]);
        let is_lossy = traffic.is_lossy_since(replace(&mut self.traffic, traffic));
        self.score = if is_lossy || round_trip > usual * LATE_FACTOR + LATE_MARGIN {
            let weight = LATE_WEIGHT * if round_trip > very_late { 2 } else { 1 };
            (self.score + weight).min(LATENESS_MAX)
        } else {
            self.score.saturating_sub(1)
        };
        // A slow peer must recover completely, so that leadership does not move back and forth.
        self.is_slow = self.score >= LATENESS_SLOW || (self.is_slow && self.score > 0);
    }

    pub(super) const fn is_slow(&self) -> bool {
        self.is_slow
    }

    /// Returns whether the peer is far from becoming slow. When all paths slow down together, no
    /// peer is punctual by the time the first one is slow.
    pub(super) const fn is_punctual(&self) -> bool {
        !self.is_slow && self.score < LATENESS_SLOW / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VERY_LATE: Duration = Duration::from_millis(450);

    /// Records responses with these round trips in milliseconds, `times` times over.
    fn respond(lateness: &mut Lateness, millis: &[u64], times: u32) -> bool {
        for &millis in (0..times).flat_map(|_| millis) {
            lateness.responded(Duration::from_millis(millis), Traffic::NONE, VERY_LATE);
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
                lateness.responded(Duration::from_millis(1), traffic, VERY_LATE);
            }
            assert_eq!(lateness.is_slow(), is_slow, "{percent} % loss");
        }
    }

    #[test]
    fn link_is_quiet_unless_a_probe_may_have_queued_behind_its_data() {
        let idle = Traffic {
            link: Some(1),
            ..Traffic::NONE
        };
        // The data, and whether the link is quiet if it has carried it before or during the probe.
        for (bytes, packet_bytes, before, during) in [
            (BULK_BYTES - 1, 1_200, true, true),
            (BULK_BYTES, 1_200, false, false),
            (BUSY_BYTES - 1, 300, true, true),
            (BUSY_BYTES, 300, true, false),
        ] {
            let flow = Flow::new(bytes, bytes / packet_bytes);
            for (sent, received) in [(flow, Flow::NONE), (Flow::NONE, flow)] {
                let now = Traffic {
                    sent,
                    received,
                    ..idle
                };
                let is_quiet = [now, idle].map(|probe| now.is_quiet_since(probe, idle));
                assert_eq!(is_quiet, [before, during], "{now:?}");
            }
        }
    }

    #[test]
    fn longer_round_trip_becomes_usual() {
        let mut lateness = Lateness::new();
        respond(&mut lateness, &[1], 1);
        assert!(respond(&mut lateness, &[100], 2 * USUAL_RESPONSES - 1));
        assert!(!respond(&mut lateness, &[100], LATENESS_MAX));
    }
}
