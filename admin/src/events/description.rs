//! The description of an event: its severity, its text and the affected groups.

use quicraft_manager::GroupName;
use serde::Serialize;

/// The severity of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Weight {
    /// The event needs an operator's immediate attention.
    Alarm,
    /// The event needs an operator's attention.
    Warning,
    /// The event is informational.
    News,
    /// The event is routine, and may be reported separately for every group.
    Detail,
}

/// A readable description of an event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Told {
    /// The severity.
    pub weight: Weight,
    /// The text that describes the event. It does not name the group, so the same event has the
    /// same text in every group.
    pub what: String,
    /// The affected groups. Empty if the event is not about a group.
    pub groups: Vec<GroupName>,
}

impl Told {
    /// Creates a description that is not about any group.
    pub(super) fn new(weight: Weight, what: impl Into<String>) -> Self {
        Self {
            weight,
            what: what.into(),
            groups: Vec::new(),
        }
    }

    /// Sets the affected groups.
    pub(super) fn of(mut self, groups: &[GroupName]) -> Self {
        self.groups = groups.to_vec();
        self
    }
}

/// Formats node IDs as a comma-separated list.
pub(super) fn list(nodes: &[u64]) -> String {
    let nodes: Vec<_> = nodes.iter().map(u64::to_string).collect();
    nodes.join(", ")
}
