//! The gauges of groups, links and the node. Handles are cached, so that setting a gauge needs no
//! lookup.

use std::collections::BTreeMap;
use std::time::Duration;

use metrics::{Counter, Gauge};
use quicraft_transport::LinkStatus;
use quicraft_transport::link::LaneStatus;

use super::report::GroupReport;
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

/// A leader's gauges for one follower: the lag in entries, the lag in seconds, and the age of the
/// last acknowledgement.
///
/// The gauges are created when this node first becomes the leader, and are NaN while this node is
/// not the leader.
#[derive(Debug)]
struct FollowerGauges([Gauge; 3]);

impl FollowerGauges {
    fn new(group: &str, peer: u64) -> Self {
        let labels = [("group", group.to_owned()), ("peer", peer.to_string())];
        Self([
            metrics::gauge!("quicraft_replication_lag_entries", &labels),
            metrics::gauge!("quicraft_replication_lag_seconds", &labels),
            metrics::gauge!("quicraft_heartbeat_ack_age_seconds", &labels),
        ])
    }

    fn set(&self, values: [Option<f64>; 3]) {
        for (gauge, value) in self.0.iter().zip(values) {
            gauge.set(value.unwrap_or(f64::NAN));
        }
    }
}

impl Drop for FollowerGauges {
    fn drop(&mut self) {
        self.set([None; 3]);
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
            || followers.iter().any(|it| it.lag > UNUSED_LAG_MAX);
        if self.elections.is_none() && is_unused && !has_problem {
            return;
        }
        let register =
            || metrics::counter!("quicraft_elections_total", "group" => self.group.clone());
        let counter = self.elections.get_or_insert_with(register);
        if self.uncounted_elections > 0 {
            counter.increment(std::mem::take(&mut self.uncounted_elections));
        }
        for follower in followers {
            let gauges = self.followers.entry(follower.node);
            let gauges = gauges.or_insert_with(|| FollowerGauges::new(&self.group, follower.node));
            let entries = follower.lag_entries.map(|entries| entries as f64);
            let age = follower.since_acked.map(|age| age.as_secs_f64());
            gauges.set([entries, Some(follower.lag.as_secs_f64()), age]);
        }
        let is_there = |node| followers.iter().any(|follower| follower.node == node);
        self.followers.retain(|&node, _| is_there(node));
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
        let count = |which: fn(&GroupReport) -> bool| {
            active.clone().filter(|&group| which(group)).count() as f64
        };
        self.groups.set(counts.all as f64);
        let led = count(|group| group.followers.is_some());
        self.led.set(led + counts.resting_led as f64);
        self.failed
            .set(count(|group| group.status.failure.is_some()));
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
    /// The ID of the link at the previous update, and its sent datagrams and lost packets. These
    /// counts restart with each link, whereas the counters must keep growing.
    counted: (Option<u128>, u64, u64),
    /// The counters of each transport lane, in this order: bytes sent, bytes received, calls made
    /// and calls served.
    lanes: Vec<[Counter; 4]>,
}

impl LinkGauges {
    pub(crate) fn new(peer: u64, lanes: &[LaneStatus]) -> Self {
        let peer = peer.to_string();
        let of_lane = |lane: &LaneStatus| {
            let labels = [
                ("peer", peer.clone()),
                ("lane", lane.lane.name().to_owned()),
            ];
            [
                metrics::counter!("quicraft_lane_sent_bytes_total", &labels),
                metrics::counter!("quicraft_lane_received_bytes_total", &labels),
                metrics::counter!("quicraft_lane_calls_total", &labels),
                metrics::counter!("quicraft_lane_served_total", &labels),
            ]
        };
        let lanes = lanes.iter().map(of_lane).collect();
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
            counted: (None, 0, 0),
            timing_unsafe: metrics::gauge!("quicraft_timing_unsafe", "peer" => peer),
            lanes,
        }
    }

    pub(crate) fn set(&self, up: bool, round_trip: Option<Duration>, unsafe_now: bool) {
        let flag = |is: bool| if is { 1.0 } else { 0.0 };
        self.up.set(flag(up));
        let round_trip = round_trip.map(|time| time.as_secs_f64());
        self.round_trip.set(round_trip.unwrap_or(f64::NAN));
        self.timing_unsafe.set(flag(unsafe_now));
    }

    /// Updates the metrics of the network path. `link` is `None` if there is no link to the peer.
    pub(crate) fn set_path(&mut self, link: Option<&LinkStatus>) {
        let window = link.and_then(|link| link.congestion_window);
        self.congestion_window
            .set(window.map_or(f64::NAN, |bytes| bytes as f64));
        let size = link.and_then(|link| link.datagram_bytes);
        self.datagram_size.set(size.map_or(f64::NAN, f64::from));
        let Some(link) = link else { return };
        let (id, sent, lost) = self.counted;
        let (sent, lost) = if id == link.link_id {
            (sent, lost)
        } else {
            (0, 0)
        };
        self.sent_datagrams
            .increment(link.sent_datagrams.saturating_sub(sent));
        self.lost_packets
            .increment(link.lost_packets.saturating_sub(lost));
        self.counted = (link.link_id, link.sent_datagrams, link.lost_packets);
    }

    pub(crate) fn carried(&self, lanes: &[LaneStatus]) {
        for (counters, lane) in self.lanes.iter().zip(lanes) {
            let counted = [
                lane.sent_bytes,
                lane.received_bytes,
                lane.calls,
                lane.served,
            ];
            for (counter, counted) in counters.iter().zip(counted) {
                counter.absolute(counted);
            }
        }
    }
}
