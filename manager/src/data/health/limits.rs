//! The fixed intervals and limits of health checks.

use std::time::Duration;

/// How often a node assesses its health and probes its peers: 500 ms. Several probes fit into the
/// default [`health_grace`](crate::RaftManagerConfig::health_grace), so losing one has no effect.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_millis(500);

/// How often a node that has joined its cluster checks that all its groups are formed: 2 s, or
/// less often on a node with more than 800 groups, because the check visits every group.
pub(crate) const FORMATION_INTERVAL: Duration = Duration::from_secs(2);

/// How often a node measures the memory and the file descriptors of its process: 2 s.
pub(crate) const RESOURCE_INTERVAL: Duration = Duration::from_secs(2);

/// How long after its start a node stays unready while it lacks a link to a member that its peers
/// reach: 35 s. That is long enough for a DNS record that is cached for 30 s to expire. The limit
/// ensures that a broken link cannot keep the node unready forever.
pub const LINK_WAIT_MAX: Duration = Duration::from_secs(35);

/// How long a disk operation may take before the node is no longer live: 60 s. A network volume
/// that fails over usually recovers sooner, and a restart would only lengthen that outage.
pub const DISK_STALL_MAX: Duration = Duration::from_secs(60);

/// The smallest number of file descriptors that are kept for storage and peers: 64.
pub(crate) const DESCRIPTORS_KEPT_MIN: usize = 64;

/// The maximum number of groups that the text of a [`Reason`](super::Reason) names. Further groups
/// are only counted.
pub(crate) const GROUPS_NAMED_MAX: usize = 3;

/// The maximum number of CRLs in a node's [`Vitals`](super::Vitals): 16. A node has one for each CA,
/// so even a rotation with intermediates needs only four. Further lists are used, but not compared.
pub(crate) const CRLS_REPORTED_MAX: usize = 16;
