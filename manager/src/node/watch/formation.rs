//! Reports the progress of cluster formation, summarizes it as a single stage, and detects when it
//! changes. The only side effect of this module is setting gauges.

use std::collections::BTreeMap;
use std::fmt;

use metrics::Gauge;
use serde::{Deserialize, Serialize};

use super::event::Event;
use crate::GroupName;

/// The formation progress of one node or group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FormationState {
    /// The node or group is ready.
    Done,
    /// The node or group is not ready yet, for the given reason.
    Pending(String),
    /// The node or group will not become ready without intervention, for the given reason.
    Failed(String),
}

impl fmt::Display for FormationState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Done => f.write_str("done"),
            Self::Pending(why) => write!(f, "pending: {why}"),
            Self::Failed(why) => write!(f, "failed: {why}"),
        }
    }
}

/// The progress of cluster formation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FormationReport {
    /// The cluster ID, once the cluster is bootstrapped.
    pub uid: Option<u128>,
    /// The state of every configured member, and of every cluster node that was not removed.
    pub nodes: BTreeMap<u64, FormationState>,
    /// The state of every group.
    pub groups: BTreeMap<GroupName, FormationState>,
}

impl FormationReport {
    /// Returns whether every node and every group is ready.
    pub fn is_done(&self) -> bool {
        self.uid.is_some() && self.states().all(|state| *state == FormationState::Done)
    }

    /// Returns the states of all nodes and groups.
    fn states(&self) -> impl Iterator<Item = &FormationState> {
        self.nodes.values().chain(self.groups.values())
    }

    /// Returns the nodes and groups that are not ready, each with the reason.
    pub(crate) fn pending(&self) -> BTreeMap<String, String> {
        let nodes = self
            .nodes
            .iter()
            .map(|(node, state)| (format!("node {node}"), state));
        let groups = self
            .groups
            .iter()
            .map(|(group, state)| (format!("group {group}"), state));
        nodes
            .chain(groups)
            .filter(|(_, state)| **state != FormationState::Done)
            .map(|(subject, state)| (subject, state.to_string()))
            .collect()
    }
}

/// The stage of cluster formation, as seen by this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum FormationStage {
    /// No cluster has been started on this node.
    #[default]
    Idle,
    /// This node does not know yet whether a cluster exists.
    Asking,
    /// The cluster exists, but some node or group is not ready.
    Forming,
    /// Every node and every group is ready.
    Formed,
    /// Formation cannot continue without an operator's intervention.
    Failed,
}

impl FormationStage {
    /// All stages.
    pub const ALL: [Self; 5] = [
        Self::Idle,
        Self::Asking,
        Self::Forming,
        Self::Formed,
        Self::Failed,
    ];

    /// Returns a short, stable name for use in metrics and logs.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Asking => "asking",
            Self::Forming => "forming",
            Self::Formed => "formed",
            Self::Failed => "failed",
        }
    }

    fn of(report: &FormationReport) -> Self {
        if report
            .states()
            .any(|state| matches!(state, FormationState::Failed(_)))
        {
            Self::Failed
        } else if report.is_done() {
            Self::Formed
        } else if report.uid.is_none() {
            Self::Asking
        } else {
            Self::Forming
        }
    }
}

/// The last observed formation progress.
#[derive(Debug)]
pub(crate) struct FormationTrack {
    stage: FormationStage,
    /// The number of nodes and groups that are ready.
    done: usize,
    /// The number of all nodes and groups.
    total: usize,
    gauges: [Gauge; FormationStage::ALL.len()],
}

impl FormationTrack {
    pub(crate) fn new() -> Self {
        let gauges = FormationStage::ALL
            .map(|stage| metrics::gauge!("quicraft_formation_state", "state" => stage.label()));
        let track = Self {
            stage: FormationStage::Idle,
            done: 0,
            total: 0,
            gauges,
        };
        track.set_gauges();
        track
    }

    pub(crate) const fn stage(&self) -> FormationStage {
        self.stage
    }

    /// Records the current progress, and returns an event if it has changed.
    pub(crate) fn turn(&mut self, report: &FormationReport) -> Option<Event> {
        let stage = FormationStage::of(report);
        let done = report
            .states()
            .filter(|&state| *state == FormationState::Done)
            .count();
        let total = report.states().count();
        // A formed cluster gains and loses named shards all the time, which is not progress.
        let same_counts = done == self.done && total == self.total;
        if stage == self.stage && (same_counts || stage == FormationStage::Formed) {
            return None;
        }

        self.stage = stage;
        self.done = done;
        self.total = total;
        self.set_gauges();
        Some(Event::FormationProgress { stage, done, total })
    }

    fn set_gauges(&self) {
        for (stage, gauge) in FormationStage::ALL.iter().zip(&self.gauges) {
            gauge.set(if *stage == self.stage() { 1.0 } else { 0.0 });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn each_advance_and_regression_emits_one_event() {
        let pending = || FormationState::Pending("not yet".to_owned());
        let mut report = FormationReport {
            uid: None,
            nodes: BTreeMap::from([(1, pending()), (2, pending())]),
            groups: BTreeMap::new(),
        };
        let mut track = FormationTrack::new();
        let mut turn = |report: &FormationReport| match track.turn(report) {
            Some(Event::FormationProgress { stage, done, total }) => Some((stage, done, total)),
            Some(other) => panic!("{other:?}"),
            None => None,
        };
        assert_eq!(turn(&report), Some((FormationStage::Asking, 0, 2)));
        assert_eq!(turn(&report), None);
        report.uid = Some(7);
        report.nodes.insert(1, FormationState::Done);
        assert_eq!(turn(&report), Some((FormationStage::Forming, 1, 2)));
        report.nodes.insert(2, FormationState::Done);
        assert_eq!(turn(&report), Some((FormationStage::Formed, 2, 2)));
        assert_eq!(turn(&report), None);
        report.nodes.insert(3, FormationState::Done);
        assert_eq!(turn(&report), None);
        report.nodes.insert(3, pending());
        assert_eq!(turn(&report), Some((FormationStage::Forming, 2, 3)));
        report
            .nodes
            .insert(3, FormationState::Failed("lost".to_owned()));
        assert_eq!(turn(&report), Some((FormationStage::Failed, 2, 3)));
    }
}
