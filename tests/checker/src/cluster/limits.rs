//! The checker's settings: the kind of leader IDs, grace periods and bounds.

use std::time::Duration;

/// The way that leaders are identified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LeaderIds {
    /// By term and node (openraft's default, `leader_id_adv`). A term may have several leaders, but
    /// only the greatest can commit.
    #[default]
    PerTermAndNode,
    /// By term alone (`leader_id_std`, as in the Raft paper). A term has at most one leader.
    PerTerm,
}

/// The grace periods and bounds that the checker applies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The way that leaders are identified. Default: by term and node.
    pub leader_ids: LeaderIds,
    /// Whether a restarted node may continue to lead in its previous term. Default: `false`, which
    /// matches how the applications in this repository set openraft's `enable_leader_restore`.
    pub leader_restore: bool,
    /// The groups that must have a leader. Default: every group ever observed.
    pub groups: Option<Vec<u64>>,
    /// How long a group may lack a leader after healing, or after losing a leader since then.
    /// Default: 10 s.
    pub leader_within: Duration,
    /// How long two ends may disagree about which connection is the link, or one end may have two
    /// links. Default: 5 s.
    pub link_grace: Duration,
    /// How long one end may have a link that its running peer lacks. It must be at least the idle
    /// timeout. The default, `None`, disables the check, as runs that pause processes require.
    pub half_open_grace: Option<Duration>,
    /// Bounds on counts. A count without a bound is not checked.
    pub counts: Vec<CountBound>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            leader_ids: LeaderIds::default(),
            leader_restore: false,
            groups: None,
            leader_within: Duration::from_secs(10),
            link_grace: Duration::from_secs(5),
            half_open_grace: None,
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
