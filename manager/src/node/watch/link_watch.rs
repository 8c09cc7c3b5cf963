//! Watches this node's links, and checks their round-trip times against the timeouts of its groups.

use std::collections::BTreeMap;
use std::time::Duration;

use quicraft_transport::{LinkState, LinkStatus};

use super::event::Event;
use super::gauges::LinkGauges;
use crate::raft_config::TimingWarning;

/// The hysteresis of timing warnings, as a divisor of the round-trip time. A value of 4 gives a
/// margin of 25%.
///
/// A warning ends only when the timeouts would also tolerate a round trip that is longer by this
/// margin. A round-trip time close to the limit therefore does not emit an event every second.
///
/// A warning is emitted again when the round-trip time grows by more than this margin. The settings
/// that the previous warning recommended do not tolerate a larger increase.
const ROOM: u32 = 4;

/// The state kept between observations of the links.
#[derive(Debug, Default)]
pub(crate) struct LinkWatch {
    peers: BTreeMap<u64, PeerTrack>,
}

#[derive(Debug)]
struct PeerTrack {
    gauges: LinkGauges,
    timing: TimingTrack,
}

/// The state of the timing warning for one peer.
#[derive(Debug, Default)]
struct TimingTrack {
    /// The warning as it was last emitted.
    raised: Option<TimingWarning>,
    /// Set if the latest measured round trip is too long for the configured Raft timeouts.
    current: Option<TimingWarning>,
}

impl LinkWatch {
    /// Updates the gauges from the status of the links, and returns any events about unsafe
    /// timeouts.
    ///
    /// The closure `warning_for` takes a peer ID and a round-trip time, and returns a warning if the Raft
    /// timeouts are too short for that time.
    pub(crate) fn observe(
        &mut self,
        links: &[LinkStatus],
        warning_for: impl Fn(u64, Duration) -> Option<TimingWarning>,
    ) -> Vec<Event> {
        let mut events = Vec::new();
        for link in links {
            let peer = link.peer.get();
            let track = self.peers.entry(peer).or_insert_with(|| PeerTrack {
                gauges: LinkGauges::new(peer, &link.lanes),
                timing: TimingTrack::default(),
            });
            let is_up = link.state == LinkState::Up;
            let round_trip = if is_up { link.rtt } else { None };
            if let Some(round_trip) = round_trip {
                events.extend(
                    track
                        .timing
                        .turn(peer, round_trip, |time| warning_for(peer, time)),
                );
            }
            let has_warned = track.timing.raised.is_some();
            track.gauges.set(is_up, round_trip, has_warned);
            track.gauges.set_lanes(&link.lanes);
            track.gauges.set_path(is_up.then_some(link));
        }
        self.peers.retain(|peer, track| {
            let known = links.iter().any(|link| link.peer.get() == *peer);
            if !known {
                track.gauges.clear();
            }
            known
        });
        events
    }

    /// Returns the active warnings, sorted by peer ID.
    pub(crate) fn warnings(&self) -> Vec<TimingWarning> {
        self.peers
            .values()
            .filter_map(|track| track.timing.current)
            .collect()
    }
}

impl TimingTrack {
    /// Processes a measured round-trip time, and returns an event if the warning starts, worsens or
    /// ends.
    fn turn(
        &mut self,
        peer: u64,
        round_trip: Duration,
        warning_for: impl Fn(Duration) -> Option<TimingWarning>,
    ) -> Option<Event> {
        let with_margin = |time: Duration| time.saturating_add(time / ROOM);
        match (self.raised, warning_for(round_trip)) {
            (None, None) => None,
            (Some(raised), Some(warning))
                if warning.round_trip <= with_margin(raised.round_trip) =>
            {
                self.current = Some(warning);
                None
            }
            (_, Some(warning)) => {
                self.raised = Some(warning);
                self.current = Some(warning);
                Some(Event::TimingUnsafe { warning })
            }
            (Some(_), None) => {
                if let Some(still) = warning_for(with_margin(round_trip)) {
                    self.current = Some(still);
                    return None;
                }
                *self = Self::default();
                Some(Event::TimingSafe { peer, round_trip })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft_config::lan;

    const MS: Duration = Duration::from_millis(1);

    fn raised(event: Option<Event>) -> Option<&'static str> {
        event.map(|event| event.name())
    }

    /// Tests the warning with the `lan` preset, which is safe for round trips of up to 75 ms.
    #[test]
    fn warning_is_raised_once_and_ends_with_hysteresis() {
        let config = lan();
        let mut track = TimingTrack::default();
        let mut turn = |round_trip: Duration| {
            let event = track.turn(3, round_trip, |time| TimingWarning::of(3, &config, time));
            (raised(event), track.current.is_some())
        };
        assert_eq!(turn(75 * MS), (None, false));
        assert_eq!(turn(80 * MS), (Some("timing_unsafe"), true));
        assert_eq!(turn(80 * MS), (None, true));
        assert_eq!(
            turn(100 * MS),
            (None, true),
            "within the margin of the advice"
        );
        assert_eq!(turn(101 * MS), (Some("timing_unsafe"), true));
        assert_eq!(
            turn(61 * MS),
            (None, true),
            "too close to the limit to be safe"
        );
        assert_eq!(turn(60 * MS), (Some("timing_safe"), false));
        assert_eq!(turn(60 * MS), (None, false));
    }
}
