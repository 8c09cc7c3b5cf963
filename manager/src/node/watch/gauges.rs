//! The gauges of groups, links and the node. Handles are cached, so that setting a gauge needs no
//! lookup.

use std::collections::BTreeMap;
use std::time::Duration;

use metrics::{Counter, Gauge};
use quicraft_transport::LinkStatus;
use quicraft_transport::link::LaneStatus;

use super::report::{FollowerReport, GroupReport};
use crate::GroupName;
use crate::node::group_table::GroupCounts;

/// The number of elections that an unused group may have without getting metrics. Starting a group
/// may take a few.
const UNUSED_ELECTIONS_MAX: u64 = 3;

/// The time for which a follower of an unused group may lag or be silent without the group getting
/// metrics.
const UNUSED_LAG_MAX: Duration = Duration::from_secs(10);

/// The metrics of one group.
#[derive(Debug)]
pub(crate) struct GroupGauges {
    group: String,
    /// `None` until the group has metrics.
    elections: Option<Counter>,
    /// The elections that happened before the group had metrics.
    uncounted_elections: u64,
    followers: BTreeMap<u64, FollowerGauges>,
}

/// A leader's gauges for one follower.
///
/// The gauges are created when this node first becomes the leader, and are NaN while this node is
/// not the leader.
#[derive(Debug)]
struct FollowerGauges {
    lag_entries: Gauge,
    lag_seconds: Gauge,
    ack_age: Gauge,
}

impl FollowerGauges {
    fn new(group: &str, peer: u64) -> Self {
        let labels = [("group", group.to_owned()), ("peer", peer.to_string())];
        Self {
            lag_entries: metrics::gauge!("quicraft_replication_lag_entries", &labels),
            lag_seconds: metrics::gauge!("quicraft_replication_lag_seconds", &labels),
            ack_age: metrics::gauge!("quicraft_heartbeat_ack_age_seconds", &labels),
        }
    }

    fn set(&self, follower: &FollowerReport) {
        self.lag_entries.set(
            follower
                .lag_entries
                .map_or(f64::NAN, |entries| entries as f64),
        );
        self.lag_seconds.set(follower.lag.as_secs_f64());
        self.ack_age.set(
            follower
                .since_acked
                .map_or(f64::NAN, |age| age.as_secs_f64()),
        );
    }
}

impl Drop for FollowerGauges {
    fn drop(&mut self) {
        self.lag_entries.set(f64::NAN);
        self.lag_seconds.set(f64::NAN);
        self.ack_age.set(f64::NAN);
    }
}

impl GroupGauges {
    pub(crate) fn new(group: &GroupName) -> Self {
        Self {
            group: group.to_string(),
            elections: None,
            uncounted_elections: 0,
            followers: BTreeMap::new(),
        }
    }

    /// Updates the metrics. A group that `is_unused` gets no metrics until it has a problem, so that
    /// the number of series does not grow with idle groups.
    pub(crate) fn set(&mut self, elections: u64, report: &GroupReport, is_unused: bool) {
        let followers = report.followers.as_deref().unwrap_or_default();
        self.uncounted_elections += elections;
        let has_problem = self.uncounted_elections > UNUSED_ELECTIONS_MAX
            || followers
                .iter()
                .any(|follower| follower.lag > UNUSED_LAG_MAX);
        if self.elections.is_none() && is_unused && !has_problem {
            return;
        }

        let counter = self.elections.get_or_insert_with(
            || metrics::counter!("quicraft_elections_total", "group" => self.group.clone()),
        );
        if self.uncounted_elections > 0 {
            counter.increment(std::mem::take(&mut self.uncounted_elections));
        }

        for follower in followers {
            self.followers
                .entry(follower.node)
                .or_insert_with(|| FollowerGauges::new(&self.group, follower.node))
                .set(follower);
        }
        self.followers
            .retain(|&node, _| followers.iter().any(|follower| follower.node == node));
    }
}

/// The gauges that summarize all of a node's groups.
#[derive(Debug)]
pub(crate) struct NodeGauges {
    groups: Gauge,
    led: Gauge,
    failed: Gauge,
    release: Gauge,
    lowest_release: Gauge,
}

impl NodeGauges {
    pub(crate) fn new() -> Self {
        Self {
            groups: metrics::gauge!("quicraft_groups"),
            led: metrics::gauge!("quicraft_groups_led"),
            failed: metrics::gauge!("quicraft_groups_failed"),
            release: metrics::gauge!("quicraft_release"),
            lowest_release: metrics::gauge!("quicraft_lowest_release"),
        }
    }

    pub(crate) fn set_releases(&self, own: u64, lowest: Option<u64>) {
        self.release.set(own as f64);
        self.lowest_release
            .set(lowest.map_or(f64::NAN, |release| release as f64));
    }

    /// Updates the gauges. `active` are the reports of the groups that are not resting.
    pub(crate) fn set<'a>(
        &self,
        counts: GroupCounts,
        active: impl Iterator<Item = &'a GroupReport> + Clone,
    ) {
        let active_led = active
            .clone()
            .filter(|group| group.followers.is_some())
            .count();
        let failed = active
            .filter(|group| group.status.failure.is_some())
            .count();
        self.groups.set(counts.all as f64);
        self.led.set((active_led + counts.resting_led) as f64);
        self.failed.set(failed as f64);
    }
}

/// The metrics of the link to one peer.
#[derive(Debug)]
pub(crate) struct LinkGauges {
    up: Gauge,
    round_trip: Gauge,
    timing_unsafe: Gauge,
    congestion_window: Gauge,
    datagram_size: Gauge,
    sent_datagrams: Counter,
    lost_packets: Counter,
    counted: Counted,
    lanes: Vec<LaneCounters>,
}

/// The counts of a link at the previous update. They restart with each link, whereas the metrics must
/// keep growing.
#[derive(Debug, Default)]
struct Counted {
    link_id: Option<u128>,
    sent_datagrams: u64,
    lost_packets: u64,
}

/// The counters of one transport lane.
#[derive(Debug)]
struct LaneCounters {
    sent_bytes: Counter,
    received_bytes: Counter,
    calls: Counter,
    served: Counter,
}

impl LaneCounters {
    fn new(peer: &str, lane: &LaneStatus) -> Self {
        let labels = [
            ("peer", peer.to_owned()),
            ("lane", lane.lane.name().to_owned()),
        ];
        Self {
            sent_bytes: metrics::counter!("quicraft_lane_sent_bytes_total", &labels),
            received_bytes: metrics::counter!("quicraft_lane_received_bytes_total", &labels),
            calls: metrics::counter!("quicraft_lane_calls_total", &labels),
            served: metrics::counter!("quicraft_lane_served_total", &labels),
        }
    }
}

impl LinkGauges {
    pub(crate) fn new(peer: u64, lanes: &[LaneStatus]) -> Self {
        let peer = peer.to_string();
        let lanes = lanes
            .iter()
            .map(|lane| LaneCounters::new(&peer, lane))
            .collect();
        Self {
            up: metrics::gauge!("quicraft_link_up", "peer" => peer.clone()),
            round_trip: metrics::gauge!(
                "quicraft_link_round_trip_seconds", "peer" => peer.clone()
            ),
            congestion_window: metrics::gauge!(
                "quicraft_link_congestion_window_bytes", "peer" => peer.clone()
            ),
            datagram_size: metrics::gauge!("quicraft_link_datagram_bytes", "peer" => peer.clone()),
            sent_datagrams: metrics::counter!(
                "quicraft_link_sent_datagrams_total", "peer" => peer.clone()
            ),
            lost_packets: metrics::counter!(
                "quicraft_link_lost_packets_total", "peer" => peer.clone()
            ),
            counted: Counted::default(),
            timing_unsafe: metrics::gauge!("quicraft_timing_unsafe", "peer" => peer),
            lanes,
        }
    }

    pub(crate) fn set(&self, is_up: bool, round_trip: Option<Duration>, is_timing_unsafe: bool) {
        self.up.set(u8::from(is_up));
        self.round_trip
            .set(round_trip.map_or(f64::NAN, |time| time.as_secs_f64()));
        self.timing_unsafe.set(u8::from(is_timing_unsafe));
    }

    /// Resets the gauges of a peer that is no longer known.
    pub(crate) fn clear(&mut self) {
        let is_up = false;
        let is_timing_unsafe = false;
        self.set(is_up, None, is_timing_unsafe);
        self.set_path(None);
    }

    /// Updates the metrics of the network path. `link` is `None` if there is no link to the peer.
    pub(crate) fn set_path(&mut self, link: Option<&LinkStatus>) {
        let window = link.and_then(|link| link.congestion_window);
        self.congestion_window
            .set(window.map_or(f64::NAN, |bytes| bytes as f64));
        let size = link.and_then(|link| link.datagram_bytes);
        self.datagram_size.set(size.map_or(f64::NAN, f64::from));

        let Some(link) = link else { return };
        if self.counted.link_id != link.link_id {
            self.counted = Counted::default();
        }
        self.sent_datagrams.increment(
            link.sent_datagrams
                .saturating_sub(self.counted.sent_datagrams),
        );
        self.lost_packets
            .increment(link.lost_packets.saturating_sub(self.counted.lost_packets));
        self.counted = Counted {
            link_id: link.link_id,
            sent_datagrams: link.sent_datagrams,
            lost_packets: link.lost_packets,
        };
    }

    pub(crate) fn set_lanes(&self, lanes: &[LaneStatus]) {
        for (counters, lane) in self.lanes.iter().zip(lanes) {
            counters.sent_bytes.absolute(lane.sent_bytes);
            counters.received_bytes.absolute(lane.received_bytes);
            counters.calls.absolute(lane.calls);
            counters.served.absolute(lane.served);
        }
    }
}
