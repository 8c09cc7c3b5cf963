//! The events of groups, nodes and the cluster. Each event is logged, counted in the metrics, and
//! sent to all subscribers.

use std::fmt;
use std::time::Duration;

use quicraft_identity::internal::LogLimit;
use quicraft_transport::{GroupId, NodeId};
use tokio::sync::broadcast;
use tokio::time::Instant;
use tracing::Level;
use tracing::field::display;

use super::formation::FormationStage;
use crate::data::change::ChangeStep;
use crate::data::health::Reason;
use crate::raft_config::TimingWarning;
use crate::{GroupName, NodeStanding};

/// The number of events that a subscriber may lag behind. A subscriber that lags further loses the
/// oldest events, and is told how many it lost.
///
/// 4,096 events are enough when a node that led a thousand groups dies. Each of those groups emits
/// events for losing its leader, holding an election and getting a new leader.
const EVENTS_KEPT_MAX: usize = 4_096;

/// An event in this node's groups, or in the cluster as this node sees it.
///
/// Events are local to a node. For example, only a group's leader emits events about its followers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Event {
    /// A group has started on this node.
    GroupOpened {
        /// The group's name.
        group: GroupName,
        /// The group ID used on the wire.
        id: GroupId,
    },
    /// A group was shut down and removed from this node.
    GroupClosed {
        /// The group's name.
        group: GroupName,
    },
    /// A group has stopped unexpectedly on this node. It stays stopped until the node restarts.
    GroupFailed {
        /// The group's name.
        group: GroupName,
        /// The cause of the failure.
        reason: String,
    },
    /// This node has learned of a new leader of a group, or no longer knows who the leader is.
    LeaderChanged {
        /// The group's name.
        group: GroupName,
        /// The previously known leader, if any.
        from: Option<u64>,
        /// The new leader, if one is known.
        to: Option<u64>,
        /// The current term, as formatted by openraft.
        term: String,
    },
    /// A new term has started and has no leader yet.
    ElectionStarted {
        /// The group's name.
        group: GroupName,
        /// The new term.
        term: String,
    },
    /// A term has ended without a leader, as far as this node knows.
    ElectionLost {
        /// The group's name.
        group: GroupName,
        /// The term that had no leader.
        term: String,
    },
    /// A group's membership has changed in this node's log.
    MembershipChanged {
        /// The group's name.
        group: GroupName,
        /// The voters, sorted by node ID. In a joint configuration, this lists the voters of both
        /// the old and the new configuration.
        voters: Vec<u64>,
        /// The learners, sorted by node ID.
        learners: Vec<u64>,
    },
    /// A follower has acknowledged nothing for longer than the election timeout, in one or more
    /// groups that this node leads. One event covers all groups in which this was detected at the
    /// same time.
    PeerDead {
        /// The follower's node ID.
        peer: u64,
        /// The affected groups, sorted by name.
        groups: Vec<GroupName>,
        /// How long the follower has been silent in the first of the affected groups.
        silent: Duration,
    },
    /// A follower that was considered dead is responding again, in one or more groups that this
    /// node leads.
    PeerAlive {
        /// The follower's node ID.
        peer: u64,
        /// The affected groups, sorted by name.
        groups: Vec<GroupName>,
    },
    /// A node's membership state has changed in the applied state of the `meta` group.
    StandingChanged {
        /// The node's ID.
        node: u64,
        /// The previous state, or `None` if the node is new.
        from: Option<NodeStanding>,
        /// The new state.
        to: NodeStanding,
    },
    /// This node has finished adding another node to all groups that the new node is assigned to.
    NodeAdded {
        /// The ID of the added node.
        node: u64,
        /// How long this node worked on the change.
        took: Duration,
    },
    /// This node has finished removing a node from all of its groups.
    NodeRemoved {
        /// The ID of the removed node.
        node: u64,
        /// How long this node worked on the change.
        took: Duration,
    },
    /// This node has completed a step of a membership change. Waiting for a lagging learner does
    /// not count as a step.
    StepTaken {
        /// The ID of the node being changed.
        node: u64,
        /// The group, if the step applies to a single group.
        group: Option<GroupName>,
        /// The completed step.
        step: ChangeStep,
    },
    /// A group's Raft timeouts are too short for the measured round-trip time to a voter.
    ///
    /// The event is emitted when the problem begins, and again if the round-trip time grows too
    /// long for the previously recommended settings.
    TimingUnsafe {
        /// The peer, its round-trip time, and the recommended settings.
        warning: TimingWarning,
    },
    /// The Raft timeouts are long enough again for the round-trip time to a peer, with a safety
    /// margin.
    TimingSafe {
        /// The peer's node ID.
        peer: u64,
        /// The measured round-trip time.
        round_trip: Duration,
    },
    /// Cluster formation has advanced or regressed.
    FormationProgress {
        /// The current stage.
        stage: FormationStage,
        /// The number of nodes and groups that are ready.
        done: usize,
        /// The total number of nodes and groups that this node knows.
        total: usize,
    },
    /// This node was removed from the cluster, and may never rejoin with the same ID.
    RemovedFromCluster,
    /// The lowest application release that any node in the cluster runs has changed. See
    /// [`lowest_release`](crate::RaftManager::lowest_release) for what the application may do once
    /// the value rises.
    ClusterReleaseChanged {
        /// The previous value, or `None` if it was unknown.
        from: Option<u64>,
        /// The new value, or `None` if it is now unknown.
        to: Option<u64>,
    },
    /// A problem has appeared in this node's [health report](crate::RaftManager::health), or has
    /// gone. Starting and stopping do not count as problems.
    HealthChanged {
        /// The node's current problems. The list is empty if the node has recovered.
        reasons: Vec<Reason>,
    },
}

impl Event {
    /// Returns a short, stable name for use in metrics and logs.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::GroupOpened { .. } => "group_opened",
            Self::GroupClosed { .. } => "group_closed",
            Self::GroupFailed { .. } => "group_failed",
            Self::LeaderChanged { .. } => "leader_changed",
            Self::ElectionStarted { .. } => "election_started",
            Self::ElectionLost { .. } => "election_lost",
            Self::MembershipChanged { .. } => "membership_changed",
            Self::PeerDead { .. } => "peer_dead",
            Self::PeerAlive { .. } => "peer_alive",
            Self::StandingChanged { .. } => "standing_changed",
            Self::NodeAdded { .. } => "node_added",
            Self::NodeRemoved { .. } => "node_removed",
            Self::StepTaken { .. } => "step_taken",
            Self::TimingUnsafe { .. } => "timing_unsafe",
            Self::TimingSafe { .. } => "timing_safe",
            Self::FormationProgress { .. } => "formation_progress",
            Self::ClusterReleaseChanged { .. } => "cluster_release_changed",
            Self::RemovedFromCluster => "removed_from_cluster",
            Self::HealthChanged { .. } => "health_changed",
        }
    }

    /// Returns the group that the event is about, if any.
    pub const fn group(&self) -> Option<&GroupName> {
        match self {
            Self::GroupOpened { group, .. }
            | Self::GroupClosed { group }
            | Self::GroupFailed { group, .. }
            | Self::LeaderChanged { group, .. }
            | Self::ElectionStarted { group, .. }
            | Self::ElectionLost { group, .. }
            | Self::MembershipChanged { group, .. } => Some(group),
            Self::StepTaken { group, .. } => group.as_ref(),
            _ => None,
        }
    }

    /// Returns the node that the event is about, if it names one.
    pub const fn peer(&self) -> Option<u64> {
        match self {
            Self::PeerDead { peer, .. }
            | Self::PeerAlive { peer, .. }
            | Self::TimingSafe { peer, .. } => Some(*peer),
            Self::TimingUnsafe { warning } => Some(warning.peer),
            Self::StandingChanged { node, .. }
            | Self::NodeAdded { node, .. }
            | Self::NodeRemoved { node, .. }
            | Self::StepTaken { node, .. } => Some(*node),
            _ => None,
        }
    }

    /// Returns whether the event's log lines need a rate limit, because the event is logged by
    /// default and one cause can raise it in every group.
    const fn occurs_per_group(&self) -> bool {
        matches!(
            self,
            Self::MembershipChanged { .. } | Self::PeerDead { .. } | Self::PeerAlive { .. }
        )
    }

    /// Returns the level at which to log the event, and the log target.
    const fn log_level_and_target(&self) -> (Level, LogTarget) {
        match self {
            // These need an operator's immediate attention.
            Self::GroupFailed { .. } => (Level::ERROR, LogTarget::Raft),
            Self::FormationProgress {
                stage: FormationStage::Failed,
                ..
            } => (Level::ERROR, LogTarget::Cluster),
            // These need an operator's attention.
            Self::PeerDead { .. } | Self::TimingUnsafe { .. } => (Level::WARN, LogTarget::Raft),
            Self::RemovedFromCluster => (Level::WARN, LogTarget::Cluster),
            Self::HealthChanged { reasons } if !reasons.is_empty() => {
                (Level::WARN, LogTarget::Cluster)
            }
            // These are rare, and useful in every log.
            Self::MembershipChanged { .. } | Self::PeerAlive { .. } | Self::TimingSafe { .. } => {
                (Level::INFO, LogTarget::Raft)
            }
            Self::FormationProgress { .. }
            | Self::ClusterReleaseChanged { .. }
            | Self::HealthChanged { .. }
            | Self::StandingChanged { .. }
            | Self::NodeAdded { .. }
            | Self::NodeRemoved { .. } => (Level::INFO, LogTarget::Cluster),
            // These occur once per group, so they can be very frequent.
            Self::LeaderChanged { .. }
            | Self::ElectionStarted { .. }
            | Self::ElectionLost { .. } => (Level::DEBUG, LogTarget::Raft),
            Self::GroupOpened { .. } | Self::GroupClosed { .. } | Self::StepTaken { .. } => {
                (Level::DEBUG, LogTarget::Cluster)
            }
        }
    }
}

/// The target of an event's log line.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LogTarget {
    /// `quicraft::raft`
    Raft,
    /// `quicraft::cluster`
    Cluster,
}

/// Publishes events to the log, the metrics and all subscribers. Clones share the same subscribers.
#[derive(Debug)]
pub(crate) struct Events {
    node: NodeId,
    sender: broadcast::Sender<Event>,
    created: Instant,
    /// Limits the log lines of events that can occur in thousands of groups at the same time.
    group_lines: LogLimit,
}

impl Events {
    pub(crate) fn new(node: NodeId) -> Self {
        let (sender, _) = broadcast::channel(EVENTS_KEPT_MAX);
        Self {
            node,
            sender,
            created: Instant::now(),
            group_lines: LogLimit::default(),
        }
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Event> {
        self.sender.subscribe()
    }

    /// Emits an event without blocking.
    pub(crate) fn raise(&self, event: Event) {
        self.log(&event);
        metrics::counter!("quicraft_events_total", "event" => event.name()).increment(1);
        if let Event::NodeAdded { took, .. } = &event {
            metrics::counter!("quicraft_node_additions_total").increment(1);
            metrics::histogram!("quicraft_node_addition_seconds").record(*took);
        }
        // Sending fails only if there is no subscriber.
        drop(self.sender.send(event));
    }

    fn log(&self, event: &Event) {
        let node = self.node.get();
        let name = event.name();
        let group = event.group().map(display);
        let peer = event.peer();
        let (mut level, target) = event.log_level_and_target();
        let mut suppressed = None;
        if event.occurs_per_group() {
            match self.group_lines.admit(self.created.elapsed().as_secs()) {
                Some(0) => {}
                Some(count) => suppressed = Some(count),
                None => level = Level::DEBUG,
            }
        }

        let message = EventMessage(event);
        // This is a macro because a log line's level and target must be constant at the call site.
        macro_rules! line {
            ($level:ident) => {
                if target == LogTarget::Raft {
                    tracing::$level!(target: "quicraft::raft", node, peer, group, event = name, suppressed, "{message}");
                } else {
                    tracing::$level!(target: "quicraft::cluster", node, peer, group, event = name, suppressed, "{message}");
                }
            };
        }
        match level {
            Level::ERROR => line!(error),
            Level::WARN => line!(warn),
            Level::INFO => line!(info),
            _ => line!(debug),
        }
    }
}

/// The log message of an event. The event's group is left out, because it is logged as a field.
struct EventMessage<'a>(&'a Event);

impl fmt::Display for EventMessage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Event::GroupOpened { id, .. } => write!(f, "group started with ID {id}"),
            Event::GroupClosed { .. } => f.write_str("group shut down"),
            Event::GroupFailed { reason, .. } => write!(f, "group failed: {reason}"),
            Event::LeaderChanged { from, to, term, .. } => {
                let from = or_unknown(*from);
                let to = or_unknown(*to);
                write!(f, "leader changed from {from} to {to} in term {term}")
            }
            Event::ElectionStarted { term, .. } => write!(f, "election started in term {term}"),
            Event::ElectionLost { term, .. } => write!(f, "term {term} ended without a leader"),
            Event::MembershipChanged {
                voters, learners, ..
            } => write!(
                f,
                "membership changed to voters {voters:?} and learners {learners:?}"
            ),
            Event::PeerDead {
                peer,
                groups,
                silent,
            } => write!(
                f,
                "node {peer} has not responded for {silent:.1?} in groups {}",
                list(groups)
            ),
            Event::PeerAlive { peer, groups } => {
                write!(
                    f,
                    "node {peer} is responding again in groups {}",
                    list(groups)
                )
            }
            Event::StandingChanged { node, from, to } => {
                let from = or_unknown(*from);
                write!(f, "state of node {node} changed from {from} to {to}")
            }
            Event::NodeAdded { node, took } => write!(f, "added node {node} in {took:.1?}"),
            Event::NodeRemoved { node, took } => write!(f, "removed node {node} in {took:.1?}"),
            Event::StepTaken { node, step, .. } => {
                write!(f, "completed step {step:?} for node {node}")
            }
            Event::TimingUnsafe { warning } => write!(f, "Raft timeouts are too short: {warning}"),
            Event::TimingSafe { peer, round_trip } => write!(
                f,
                "Raft timeouts are long enough again for node {peer}, which is {round_trip:.1?} away"
            ),
            Event::FormationProgress { stage, done, total } => write!(
                f,
                "cluster formation is at stage {}: {done} of {total} nodes and groups are ready",
                stage.label()
            ),
            Event::RemovedFromCluster => f.write_str("this node was removed from the cluster"),
            Event::HealthChanged { reasons } if reasons.is_empty() => {
                f.write_str("this node has recovered")
            }
            Event::HealthChanged { reasons } => {
                let reasons: Vec<_> = reasons.iter().map(ToString::to_string).collect();
                write!(f, "this node is unhealthy: {}", reasons.join("; and "))
            }
            Event::ClusterReleaseChanged { from, to } => {
                let from = or_unknown(*from);
                let to = or_unknown(*to);
                write!(
                    f,
                    "lowest release in the cluster changed from {from} to {to}"
                )
            }
        }
    }
}

fn or_unknown(value: Option<impl fmt::Display>) -> String {
    value.map_or_else(|| "unknown".to_owned(), |value| value.to_string())
}

fn list(groups: &[GroupName]) -> String {
    let names: Vec<_> = groups.iter().map(ToString::to_string).collect();
    names.join(", ")
}
