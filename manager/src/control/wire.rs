//! The methods, requests and responses of the control service.

use std::collections::BTreeSet;

use quicraft_transport::GroupId;
use serde::{Deserialize, Serialize};

use crate::group::GroupAction;
use crate::meta::{GroupSelection, NodeRecord, NodeStanding};
use crate::{GroupName, MetaRefusal};

/// The reserved group ID that addresses a node's control service.
pub(crate) const CONTROL: GroupId = GroupId::new(u64::MAX);

/// The methods of a node's control service.
pub(crate) mod method {
    /// Asks for the node's identity and its record of the caller. Returns an
    /// [`Identity`](super::Identity).
    pub(crate) const IDENTITY: u16 = 1;
    /// Registers the caller, which has stored the cluster ID. Returns a [`Seated`](super::Seated).
    pub(crate) const SEAT: u16 = 2;
    /// Asks the node to delete its replica of a group that it has left. Returns nothing, or a
    /// refusal.
    pub(crate) const CLOSE: u16 = 3;
    /// Runs an action on the node's replicas of some groups. Returns a list of
    /// [`GroupActed`](crate::GroupActed).
    pub(crate) const ACT: u16 = 4;
    /// Asks for the node's status. Returns a [`NodeReport`](crate::NodeReport).
    pub(crate) const STATUS: u16 = 5;
    /// Asks for the cluster's nodes and their addresses. M6: returns a
    /// [`Neighbours`](super::Neighbours).
    pub(crate) const NEIGHBOURS: u16 = 6;
}

/// A node's cluster identity, and what it knows about the caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Identity {
    /// The node belongs to no cluster and its disk is empty. `configured` is its member list. If
    /// `forced` is set, it may bootstrap without responses from the others.
    Empty {
        configured: BTreeSet<u64>,
        forced: bool,
    },
    /// The node belongs to a cluster, but has no current state to report yet.
    Starting { uid: u128 },
    /// The node belongs to a cluster. `standing` and `seated` are that cluster's record of the
    /// caller.
    Cluster {
        uid: u128,
        standing: Option<NodeStanding>,
        seated: bool,
    },
}

/// The response to a registration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Seated {
    /// The registration is recorded. The node's meta state may be stale until it has applied the
    /// index `floor`.
    Done { floor: u64 },
    /// The cluster refused the registration.
    Refused(MetaRefusal),
}

/// The admitted nodes, for a caller that cannot get them from the meta group because it does not
/// know the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Neighbours {
    /// The responder's applied index in the meta group.
    pub(crate) floor: u64,
    pub(crate) nodes: Vec<NodeRecord>,
}

/// A request to delete a node's replica of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Close {
    pub(crate) group: GroupName,
    pub(crate) id: u64,
}

/// A request to run an action on a node's replicas of some groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Act {
    pub(crate) groups: GroupSelection,
    pub(crate) action: GroupAction,
}
