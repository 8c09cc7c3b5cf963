//! Transport settings, with their defaults and validation. Options that are not plain data, such as
//! the DNS resolver, are set on the transport's builder instead.

use std::fmt::Debug;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::admission::PlaceLimits;
use crate::limits::{self, HANDSHAKES_PER_SOURCE_MAX, HANDSHAKES_RESERVED, HANDSHAKES_SOFT_MAX};
use crate::raft_limits::HEARTBEAT_WINDOW_MAX;

/// The settings of a transport.
///
/// Every field has a working default. However, the default timings are a poor fit for openraft's
/// default election timeout of 150 to 300 ms, so derive them from your `openraft::Config` with
/// [`RaftTiming`](crate::openraft_010::RaftTiming).
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
#[must_use]
pub struct TransportConfig {
    /// The initial delay before retrying a failed dial (default 50 ms). The delay doubles after
    /// each failure, up to `dial_backoff_max`. The actual wait is chosen randomly between half of
    /// the delay and the full delay, so that peers do not retry in lockstep.
    pub dial_backoff_min: Duration,
    /// The maximum delay between two dials (default 500 ms, at most one day). Keep it below the
    /// election timeout, so that a restarted peer is reconnected before it triggers an election.
    /// The delay may be longer if the peer refuses the connection (PROTOCOL.md, C2 and C3).
    pub dial_backoff_max: Duration,
    /// The timeout for dialling one address, including TLS (default 1 s, at most one day).
    pub dial_limit: Duration,
    /// How long the node with the larger ID waits for the other node to dial first (default 250 ms,
    /// at most one day). The wait makes it rare for both nodes to dial simultaneously. If only the
    /// node with the larger ID can reach the other node, connecting is delayed by this duration.
    pub dial_grace: Duration,
    /// The maximum number of concurrent dials across all peers (default 32). Further dials wait.
    /// The default matches the number of handshakes that a node accepts without address validation.
    pub dials_max: usize,
    /// How long a link may carry no calls before the node that dialled it closes it (default 5
    /// minutes, at most one day). `None` keeps all links open.
    ///
    /// The timeout applies only to peers that are dialled on demand
    /// ([`Dial::ByNeed`](crate::Dial::ByNeed)). The close may be delayed by up to a quarter of the
    /// timeout.
    pub idle_link_timeout: Option<Duration>,
    /// Whether a link stays open when the node that dialled it changes its address (default
    /// `false`). This is QUIC connection migration.
    ///
    /// If enabled, an attacker who can deliver a copy of a packet faster than the original can
    /// redirect this node's responses for one round trip (RFC 9000, section 9.3). If disabled, the
    /// link is replaced after its idle timeout.
    pub migration: bool,
    /// Whether to pin the public key that a node presents when it first connects (default `false`).
    /// This applies to nodes that the roster lists without a pinned key. It does not apply to
    /// unlisted nodes that an [`open`](crate::Roster::open) roster admits.
    ///
    /// To keep pins across restarts, store the hash from
    /// [`Event::KeyPinned`](crate::Event::KeyPinned). If a pinned node renews its certificate with
    /// a new key, the node is refused until the application inserts it into the roster with the new
    /// pin.
    pub pin_first_key: bool,
    /// Whether to admit a peer whose data directory was erased or replaced with an older copy (default
    /// `false`). Such a peer is otherwise refused with `STALE_INCARNATION`. Set it on all nodes.
    ///
    /// The transport then no longer protects Raft from a node that has forgotten its votes and the
    /// entries that it acknowledged. If that node is still a voter, it can help to elect a second
    /// leader, or a leader that lacks acknowledged writes. Enable the setting only if your application
    /// removes such a node from the membership before it returns, or handles lost disks itself.
    ///
    /// Certificates and the roster still apply, and a second process with the ID of a running node is
    /// still refused. The manager relies on the refusal, and does not start with this setting.
    ///
    /// A start with this setting deletes the node's stored records of its peers. After a later start
    /// without it, the protection begins again with each peer's next link.
    pub admit_lost_disks: bool,
    /// How long a link may receive no packets before it is considered lost (default 3 s). Must be
    /// at least three times `keep_alive` and at most one hour. If the two nodes are configured with
    /// different values, the shorter timeout applies. QUIC extends it to three probe timeouts
    /// (RFC 9000, section 10.1), so a link is lost later if round trips have just taken seconds.
    pub idle_timeout: Duration,
    /// The maximum interval between packets on a link (default 500 ms).
    pub keep_alive: Duration,
    /// The maximum number of concurrent handshakes with unauthenticated peers (default 128, from 1
    /// to 4,096). Further connection attempts get no response.
    ///
    /// A stalled handshake uses about 60 KB of memory (measured with
    /// `quicraft-bench handshake-flood`), so 128 handshakes use 7.7 MB. In the worst case, a peer
    /// fills the buffers of quinn and rustls with an incomplete TLS message: 16 KiB out of order at
    /// each of two encryption levels, and 64 KiB in order. The calculated memory use is then 160 KB
    /// per handshake, or 20 MB for 128 handshakes.
    ///
    /// Each handshake occupies one slot. These related limits also apply:
    ///
    /// - 32 slots are reserved for known peers. If there are 32 slots or fewer, half are reserved.
    ///   A peer is known if its IP address has been validated, and the address is listed in the
    ///   roster, was resolved from a name in the roster, or was the source of a link. By default,
    ///   this leaves 96 slots for unknown addresses.
    /// - Once 32 handshakes are in progress, a new peer must validate its address with a retry
    ///   token, which costs one extra round trip. With fewer handshakes in progress, any first
    ///   packet starts TLS, even from a spoofed address. The response is then up to four times the
    ///   size of that packet (typically 3.1 times, compared with 0.1 times for a retry).
    /// - Each validated source gets at most 16 slots, and further attempts are refused. A source is
    ///   an IPv4 address, the address of a known peer, or otherwise an IPv6 /64. Filling the 96
    ///   unreserved slots therefore takes six sources.
    /// - The TLS handshake times out after 3 s, and each later handshake message after 2 s. A slot
    ///   is freed half a second after the timeout, so an attacker must start 96 / 3.5 s = 27
    ///   handshakes per second to hold all unreserved slots.
    /// - At most 256 connections, and 8 per node, may have presented a valid cluster certificate
    ///   without yet sending their `Hello`. Each connection may have sent 64 KiB, so certificate
    ///   holders can use up to 256 x (60 KB + 64 KiB) = 32 MB.
    pub handshakes_max: usize,
    /// The initial round-trip time estimate (default 50 ms, at most one day). With quinn's own
    /// default of 333 ms, a lost first packet would be retransmitted only after a second.
    pub initial_rtt: Duration,
    /// The initial congestion window in bytes (default 128 KiB). The default is large so that slow
    /// start does not delay the first snapshot over a WAN.
    pub initial_window_bytes: u64,
    /// The congestion controller (default [`Congestion::Adaptive`]).
    pub congestion: Congestion,
    /// The maximum size in bytes of a frame body on the Append and Call lanes (default 8 MiB, from
    /// 64 KiB to 8 MiB). If the peer's limit is smaller, that limit applies. A larger call fails
    /// with [`CallError::TooLarge`](crate::CallError::TooLarge), and a larger append request is sent
    /// in several frames.
    pub frame_bytes_max: usize,
    /// The maximum size in bytes of an encoded log entry that may be proposed through the manager
    /// or a `Node` (default 4 MiB). Must not exceed 4 MiB or half of `frame_bytes_max`.
    pub entry_bytes_max: usize,
    /// The maximum size in bytes of an encoded log entry that is replicated (default 64 MiB, at most
    /// 500 MiB). If the peer's limit is smaller, that limit applies. An entry that fits in a frame is
    /// always replicated.
    ///
    /// This is also the total size of the entries larger than a frame that one link has in flight in
    /// each direction. An entry above the limit stops its group, so call
    /// `TransportHandle::check_command` before openraft's `client_write`.
    pub replicated_entry_bytes_max: usize,
    /// How long an append stream with a request in flight may make no progress before it is aborted
    /// (default 5 s, at most one day). Progress means that a response arrives or the peer consumes
    /// more bytes. The default is far above any heartbeat interval, because a slow path or disk
    /// does not mean that the peer is dead. Once a request has arrived, the peer gets this duration
    /// again for each 8 MiB of the request.
    pub append_stall_limit: Duration,
    /// The time window within which the heartbeats of all groups to one peer are collected into a
    /// batch (default 2 ms, at most 10 ms).
    ///
    /// Heartbeats created within this time after the previous batch are sent together. Their
    /// responses are batched in the same way. If a linearizable read is waiting for a heartbeat,
    /// that heartbeat is sent as soon as no batch is in flight. With a window of 0, only heartbeats
    /// that are ready at the same moment are batched.
    ///
    /// A longer window saves datagrams and CPU time. With 1,000 groups that each send ten
    /// heartbeats per second, a 5 ms window costs about a third as much as a 2 ms window (see
    /// `quicraft-bench heartbeats`). However, on a busy node a read still waits for one window on
    /// each side, and 10 ms is long compared with a round trip inside a data centre.
    pub heartbeat_window: Duration,
    /// The rate limit for outgoing snapshots in bytes per second, across all links. The default of
    /// 0 means unlimited.
    pub snapshot_bytes_per_second: u64,
    /// The maximum number of snapshots that this node sends concurrently (default 8). Further
    /// snapshots wait for their turn.
    ///
    /// A slow installation does not block other snapshots. If the receiver has all the data and is
    /// still installing it after 5 s, that snapshot stops counting
    /// towards this limit.
    pub snapshots_sent_max: usize,
    /// The largest datagram that this node accepts, in bytes (default 8,952, which fits a jumbo
    /// frame). This is also the upper bound for path MTU discovery, which selects a smaller size on
    /// paths with a smaller MTU.
    pub datagram_bytes_max: u16,
    /// Whether the kernel or network card may split large sends into datagrams (default `true`).
    ///
    /// Disabling segmentation offload lowers the call rate by one third and bulk throughput by two
    /// thirds. A network card that rejects such sends is detected automatically. If a card drops them
    /// silently, each link [stops batching](crate::Event::BatchesLost) and tries again later. Disable the
    /// setting to avoid the brief stall of those attempts.
    pub segmentation_offload: bool,
    /// The cluster's unique ID, for applications that store it themselves. The default of 0 uses
    /// the ID stored with the incarnation.
    pub cluster_uid: u128,
}

/// The congestion controller to use for links.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Congestion {
    /// Sizes the congestion window from the measured bandwidth and round-trip time.
    ///
    /// Data queues on the network path for only a few milliseconds, or for 0.5 ms if the round-trip
    /// time is below 2 ms, so heartbeats do not wait behind bulk data. Jitter, reordering and
    /// random loss of up to about 5% do not reduce the window. While other traffic keeps the path's
    /// queue filled, the window follows CUBIC (RFC 9438), so that the link and TCP connections
    /// share the bandwidth.
    #[default]
    Adaptive,
    /// quinn's experimental BBR implementation, unmodified.
    ///
    /// This controller also keeps its throughput on lossy paths. However, it fills the path's
    /// queue, which delays heartbeats and leaves little bandwidth to TCP connections.
    Bbr,
}

impl Default for TransportConfig {
    fn default() -> Self {
        Self {
            dial_backoff_min: Duration::from_millis(50),
            dial_backoff_max: Duration::from_millis(500),
            dial_limit: Duration::from_secs(1),
            dial_grace: Duration::from_millis(250),
            dials_max: HANDSHAKES_SOFT_MAX,
            idle_link_timeout: Some(Duration::from_secs(300)),
            migration: false,
            pin_first_key: false,
            admit_lost_disks: false,
            idle_timeout: Duration::from_secs(3),
            keep_alive: Duration::from_millis(500),
            handshakes_max: limits::HANDSHAKES_HARD_MAX,
            initial_rtt: Duration::from_millis(50),
            initial_window_bytes: 128 * 1024,
            congestion: Congestion::Adaptive,
            frame_bytes_max: limits::FRAME_BODY_BYTES_MAX,
            entry_bytes_max: limits::ENTRY_BYTES_MAX,
            replicated_entry_bytes_max: limits::REPLICATED_ENTRY_BYTES_MAX,
            append_stall_limit: Duration::from_secs(5),
            heartbeat_window: Duration::from_millis(2),
            snapshot_bytes_per_second: 0,
            snapshots_sent_max: limits::SNAPSHOTS_SENT_MAX,
            datagram_bytes_max: 8_952,
            segmentation_offload: true,
            cluster_uid: 0,
        }
    }
}

/// The error returned when a setting has an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the setting {name} is {value}; it must be {must}")]
#[non_exhaustive]
pub struct InvalidSetting {
    /// The name of the setting.
    pub name: &'static str,
    /// The invalid value.
    pub value: String,
    /// A description of the allowed values.
    pub must: &'static str,
}

impl TransportConfig {
    /// Checks that each setting is valid and consistent with the others.
    ///
    /// # Errors
    ///
    /// Returns the first [`InvalidSetting`] found.
    pub fn validate(&self) -> Result<(), InvalidSetting> {
        self.validate_times()?;
        Setting("handshakes_max", self.handshakes_max)
            .within(1..=HANDSHAKES_CEILING, "from 1 to 4,096")?;
        self.validate_sizes()
    }

    /// Returns the limits on unauthenticated handshakes, all of which fit within `handshakes_max`.
    pub(crate) fn places(&self) -> PlaceLimits {
        let max = self.handshakes_max;
        let reserved = if max <= HANDSHAKES_RESERVED {
            max / 2
        } else {
            HANDSHAKES_RESERVED
        };
        let unreserved = max - reserved;
        PlaceLimits {
            soft: HANDSHAKES_SOFT_MAX.min(unreserved),
            max,
            reserved,
            per_source: HANDSHAKES_PER_SOURCE_MAX.min(unreserved),
        }
    }

    /// Returns the largest append request that this node accepts, in bytes.
    pub(crate) fn request_bytes_max(&self) -> usize {
        let largest = self.replicated_entry_bytes_max + limits::REQUEST_OVERHEAD_BYTES;
        largest.max(self.frame_bytes_max)
    }

    fn validate_times(&self) -> Result<(), InvalidSetting> {
        let waits = [
            ("dial_backoff_min", self.dial_backoff_min),
            ("dial_limit", self.dial_limit),
            (
                "idle_link_timeout",
                self.idle_link_timeout.unwrap_or(limits::WAIT_MAX),
            ),
            ("keep_alive", self.keep_alive),
            ("initial_rtt", self.initial_rtt),
            ("append_stall_limit", self.append_stall_limit),
        ];
        for (name, value) in waits {
            Setting(name, value)
                .within(SHORTEST..=limits::WAIT_MAX, "above 0 and at most a day")?;
        }

        Setting("dial_grace", self.dial_grace)
            .within(Duration::ZERO..=limits::WAIT_MAX, "at most a day")?;
        Setting("dial_backoff_max", self.dial_backoff_max).within(
            self.dial_backoff_min..=limits::WAIT_MAX,
            "at least dial_backoff_min and at most a day",
        )?;
        Setting("heartbeat_window", self.heartbeat_window).within(
            Duration::ZERO..=HEARTBEAT_WINDOW_MAX,
            "at most 10 ms, because openraft waits only 3/4 of a heartbeat interval for a response",
        )?;
        Setting("idle_timeout", self.idle_timeout).within(
            self.keep_alive.saturating_mul(3)..=IDLE_TIMEOUT_MAX,
            "at least three times keep_alive, so that two lost packets do not end a link, and at \
             most an hour",
        )
    }

    fn validate_sizes(&self) -> Result<(), InvalidSetting> {
        let frame = self.frame_bytes_max;
        Setting("frame_bytes_max", frame).within(
            limits::CONTROL_BODY_BYTES_MAX..=limits::FRAME_BODY_BYTES_MAX,
            "from 64 KiB to 8 MiB",
        )?;
        Setting("entry_bytes_max", self.entry_bytes_max).within(
            1..=limits::ENTRY_BYTES_MAX.min(frame / 2),
            "from 1 to half of frame_bytes_max",
        )?;
        Setting(
            "replicated_entry_bytes_max",
            self.replicated_entry_bytes_max,
        )
        .within(0..=REPLICATED_ENTRY_CEILING, "at most 500 MiB")?;
        Setting("dials_max", self.dials_max).within(1..=usize::MAX, "at least 1")?;
        Setting("snapshots_sent_max", self.snapshots_sent_max)
            .within(1..=usize::MAX, "at least 1")?;
        Setting("datagram_bytes_max", self.datagram_bytes_max)
            .within(1_200..=8_952, "from 1,200 to 8,952")
    }
}

/// The shortest non-zero duration.
const SHORTEST: Duration = Duration::from_nanos(1);

/// The maximum idle timeout. A longer one would effectively disable failure detection.
const IDLE_TIMEOUT_MAX: Duration = Duration::from_secs(3_600);

/// The largest value that may be configured for a limit on concurrent handshakes. At 60 KB each,
/// 4,096 handshakes already let unauthenticated peers use 246 MB.
const HANDSHAKES_CEILING: usize = 4_096;

/// The largest entry size that may be configured. A semaphore counts these bytes, and on 32-bit
/// platforms it cannot hold many more permits than this.
const REPLICATED_ENTRY_CEILING: usize = 500 << 20;

/// A setting's name and value.
struct Setting<T>(&'static str, T);

impl<T: Debug + PartialOrd> Setting<T> {
    fn within(self, allowed: RangeInclusive<T>, must: &'static str) -> Result<(), InvalidSetting> {
        let Self(name, value) = self;
        if allowed.contains(&value) {
            return Ok(());
        }
        Err(InvalidSetting {
            name,
            value: format!("{value:?}"),
            must,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Change = fn(&mut TransportConfig);

    fn refused(change: Change) -> InvalidSetting {
        let mut config = TransportConfig::default();
        change(&mut config);
        config.validate().unwrap_err()
    }

    #[test]
    fn defaults_are_valid_and_errors_name_the_invalid_setting() {
        const NS: Duration = Duration::from_nanos(1);
        assert_eq!(TransportConfig::default().validate(), Ok(()));
        let table: [(&str, Change); 12] = [
            ("dial_backoff_min", |c| c.dial_backoff_min = Duration::ZERO),
            ("dial_backoff_max", |c| {
                c.dial_backoff_max = Duration::from_millis(1)
            }),
            ("idle_timeout", |c| c.idle_timeout = c.keep_alive * 3 - NS),
            ("frame_bytes_max", |c| c.frame_bytes_max += 1),
            ("entry_bytes_max", |c| {
                c.entry_bytes_max = c.frame_bytes_max / 2 + 1
            }),
            ("entry_bytes_max", |c| c.entry_bytes_max = 0),
            ("replicated_entry_bytes_max", |c| {
                c.replicated_entry_bytes_max = REPLICATED_ENTRY_CEILING + 1
            }),
            ("datagram_bytes_max", |c| c.datagram_bytes_max = 8_953),
            ("heartbeat_window", |c| {
                c.heartbeat_window = HEARTBEAT_WINDOW_MAX + NS
            }),
            ("snapshots_sent_max", |c| c.snapshots_sent_max = 0),
            ("dials_max", |c| c.dials_max = 0),
            ("idle_link_timeout", |c| {
                c.idle_link_timeout = Some(Duration::ZERO)
            }),
        ];
        for (name, change) in table {
            assert_eq!(refused(change).name, name);
        }
    }

    /// Validation must reject very long durations. A duration that overflows the clock would
    /// otherwise cause a panic when first used, long after startup.
    #[test]
    fn durations_longer_than_a_day_are_rejected() {
        type Set = fn(&mut TransportConfig, Duration);
        let waits: [(&str, Set); 7] = [
            ("dial_backoff_max", |c, wait| c.dial_backoff_max = wait),
            ("dial_limit", |c, wait| c.dial_limit = wait),
            ("dial_grace", |c, wait| c.dial_grace = wait),
            ("idle_link_timeout", |c, wait| {
                c.idle_link_timeout = Some(wait);
            }),
            ("keep_alive", |c, wait| c.keep_alive = wait),
            ("initial_rtt", |c, wait| c.initial_rtt = wait),
            ("append_stall_limit", |c, wait| c.append_stall_limit = wait),
        ];
        for (name, set) in waits {
            let refused = |wait| {
                let mut config = TransportConfig::default();
                set(&mut config, wait);
                let refused = config.validate().err();
                refused.map(|refused| (refused.name, refused.value))
            };
            let day = Duration::from_secs(86_400);
            for wait in [day + Duration::from_nanos(1), Duration::MAX] {
                assert_eq!(refused(wait), Some((name, format!("{wait:?}"))));
            }
            if name != "keep_alive" {
                assert_eq!(refused(day), None, "{name}");
            }
        }
    }

    #[test]
    fn invalid_handshake_limit_is_reported_with_its_value() {
        for handshakes_max in [0, HANDSHAKES_CEILING + 1] {
            let config = TransportConfig {
                handshakes_max,
                ..TransportConfig::default()
            };
            let error = config.validate().unwrap_err();
            assert_eq!(error.name, "handshakes_max");
            assert_eq!(error.value, handshakes_max.to_string());
        }
    }

    /// Setting only `handshakes_max` produces a valid configuration. Default limits that already
    /// fit within `handshakes_max` are not changed.
    #[test]
    fn default_handshake_limits_shrink_to_fit_handshakes_max() {
        let places = |max| {
            let config = TransportConfig {
                handshakes_max: max,
                ..TransportConfig::default()
            };
            assert_eq!(config.validate(), Ok(()), "{max}");
            let places = config.places();
            (places.soft, places.reserved, places.per_source)
        };
        for max in [64, 128, 4_096] {
            assert_eq!(places(max), (32, 32, 16));
        }
        assert_eq!(places(40), (8, 32, 8));
        assert_eq!(places(20), (10, 10, 10));
        assert_eq!(places(1), (1, 0, 1));
    }

    #[test]
    fn values_at_the_limits_are_accepted() {
        let mut config = TransportConfig::default();
        config.idle_timeout = config.keep_alive * 3;
        config.frame_bytes_max = limits::CONTROL_BODY_BYTES_MAX;
        config.entry_bytes_max = config.frame_bytes_max / 2;
        config.datagram_bytes_max = 8_952;
        assert_eq!(config.validate(), Ok(()));
        config.handshakes_max = 4_096;
        assert_eq!(config.validate(), Ok(()));
    }
}
