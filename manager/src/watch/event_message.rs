//! Formats events as the sentences that appear in the log.

use std::fmt;

use super::event::Event;
use crate::GroupName;

/// The log message of an event. The event's group is left out, because it is logged as a field.
pub(super) struct EventMessage<'a>(pub(super) &'a Event);

impl fmt::Display for EventMessage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Event::GroupOpened { id, .. } => write!(f, "group started with ID {id}"),
            Event::GroupClosed { .. } => f.write_str("group shut down"),
            Event::GroupFailed { reason, .. } => write!(f, "group failed: {reason}"),
            Event::LeaderChanged { from, to, term, .. } => {
                let (from, to) = (or_unknown(*from), or_unknown(*to));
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
                "node {peer} has not responded for {silent:?} in groups {}",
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
            Event::NodeAdded { node, took } => write!(f, "added node {node} in {took:?}"),
            Event::NodeRemoved { node, took } => write!(f, "removed node {node} in {took:?}"),
            Event::StepTaken { node, step, .. } => {
                write!(f, "completed step {step:?} for node {node}")
            }
            Event::TimingUnsafe { warning } => write!(f, "Raft timeouts are too short: {warning}"),
            Event::TimingSafe { peer, round_trip } => write!(
                f,
                "Raft timeouts are long enough again for node {peer}, which is {round_trip:?} away"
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
                let (from, to) = (or_unknown(*from), or_unknown(*to));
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
