//! The checker's settings: grace periods and bounds.

use std::time::Duration;

/// The grace periods and bounds that the checker applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The groups that must have a leader. Default: every group ever observed.
    pub groups: Option<Vec<u64>>,
    /// How long a group may lack a leader after healing, or after losing a leader since then.
    /// Default: 10 s.
    pub leader_within: Duration,
    /// How long two ends may disagree about which connection is the link, or one end may have two
    /// links. Default: 5 s.
    pub link_grace: Duration,
    /// Bounds on counts. A count without a bound is not checked.
    pub counts: Vec<CountBound>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            groups: None,
            leader_within: Duration::from_secs(10),
            link_grace: Duration::from_secs(5),
            counts: Vec::new(),
        }
    }
}

/// The limit on a resource that a node holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CountBound {
    /// The name of the resource.
    pub what: &'static str,
    /// The limit at any time.
    pub at_most: u64,
    /// The limit once the cluster has been healed for [`rest_after`](Self::rest_after). With
    /// `None`, `at_most` still applies.
    pub at_rest: Option<u64>,
    /// How long after healing the cluster counts as being at rest.
    pub rest_after: Duration,
}
