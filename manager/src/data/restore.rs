//! The result of finishing the restore of a single node.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::error::ClusterError;
use super::health::{named, nodes};
use crate::GroupName;

/// The result of [`RaftManager::finish_restore`](crate::RaftManager::finish_restore). It is
/// displayed as one line for each distinct outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreReport {
    /// The outcome in each group that runs on the restored node.
    pub groups: BTreeMap<GroupName, RestoreOutcome>,
}

/// The way in which a restored replica proceeds. A replica that waits checks again every few seconds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RestoreOutcome {
    /// The group has a leader, and the replica catches up with that leader.
    Led,
    /// The group continues from the most recent log of the connected voters, once a majority votes.
    Continues {
        /// The node that has that log.
        source: u64,
        /// The voters that are not connected or have no running replica. Writes that only they hold
        /// are lost.
        missing: BTreeSet<u64>,
    },
    /// The most recent log is on a node that has to catch up too, and may not start elections yet.
    AwaitsRestored {
        /// The node that has the most recent log.
        node: u64,
    },
    /// A node is no longer available, although its log was the most recent one, had
    /// [diverged](Self::Diverged), or could not be read. Once `finish_restore` has returned this outcome,
    /// calling it again gives up the writes that only that node holds.
    AwaitsSource {
        /// The unavailable node, or `None` if it is the group's former leader.
        node: Option<u64>,
    },
    /// A running node may have a more recent log, but has not described it.
    AwaitsResponse {
        /// The node that has not responded.
        node: u64,
    },
    /// Two voters have committed different entries. The group waits until one of them has been stopped
    /// and [given up](Self::AwaitsSource).
    Diverged {
        /// The two voters, one of which may be the restored node.
        nodes: [u64; 2],
    },
    /// The replica had not decided when the deadline passed.
    Undecided,
}

impl RestoreOutcome {
    /// Returns whether the group may stay without a leader until the operator acts.
    pub(crate) const fn is_blocked(&self) -> bool {
        !matches!(self, Self::Led | Self::Continues { .. })
    }

    /// Returns whether the group waits for a node whose log is needed, but that is no longer available.
    pub(crate) const fn awaits_source(&self) -> bool {
        matches!(self, Self::AwaitsSource { .. })
    }
}

impl fmt::Display for RestoreOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Led => f.write_str("this node catches up with the leader"),
            Self::Continues { source, missing } => {
                write!(
                    f,
                    "the most recent log is on node {source}, and is used once a majority votes"
                )?;
                if missing.is_empty() {
                    return Ok(());
                }
                write!(f, "; writes that exist only on {} are lost", nodes(missing))
            }
            Self::AwaitsRestored { node } => write!(
                f,
                "waiting for node {node}, which has the most recent log but was restored too; run \
                 `quicraft finish-restore` on that node"
            ),
            Self::AwaitsSource { node } => {
                match node {
                    Some(node) => write!(f, "waiting for node {node}")?,
                    None => f.write_str("waiting for the former leader")?,
                }
                f.write_str(
                    ", which may have writes that this node lacks; start it, or run \
                     `quicraft finish-restore` again to give up the writes that only it holds",
                )
            }
            Self::AwaitsResponse { node } => write!(
                f,
                "waiting for node {node} to describe its log; if this lasts, see its status, or \
                 stop that node to give up the writes that only it holds"
            ),
            Self::Diverged {
                nodes: [one, other],
            } => write!(
                f,
                "waiting, because nodes {one} and {other} have committed different writes; see \
                 docs/restore-node.md"
            ),
            Self::Undecided => {
                f.write_str("not decided yet; repeat the command to see the outcome")
            }
        }
    }
}

impl fmt::Display for RestoreReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut by_outcome = BTreeMap::<_, Vec<_>>::new();
        for (group, outcome) in &self.groups {
            by_outcome.entry(outcome).or_default().push(group.clone());
        }
        let lines: Vec<_> = by_outcome
            .iter()
            .map(|(outcome, groups)| format!("In {}: {outcome}.", named(groups)))
            .collect();
        f.write_str(&lines.join("\n"))
    }
}

/// An error from [`RaftManager::finish_restore`](crate::RaftManager::finish_restore). Nothing was
/// changed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FinishRestoreError {
    /// No peer has refused the node as restored, or the node has caught up since.
    #[error("node {node} is not catching up after a restore, so there is nothing to finish")]
    NotRestored {
        /// This node's ID.
        node: u64,
    },
    /// Some peers still refuse the node. They are running, and may have writes that the node lacks.
    #[error(
        "node {node} is still refused by {}; run `quicraft forget {node}` there first",
        nodes(peers)
    )]
    Refused {
        /// This node's ID.
        node: u64,
        /// The peers that refuse the node.
        peers: BTreeSet<u64>,
    },
    /// The cluster has not been started on this node.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}
