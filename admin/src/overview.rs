//! The data that the status page and the `quicraft` command display. It summarizes the status reports
//! of all nodes.

use std::collections::{BTreeMap, BTreeSet};

use quicraft_manager::health::{CopyStage, Symptom, SymptomKind, Vitals};
use quicraft_manager::operations::{Intent, OperationStatus, Outcome};
use quicraft_manager::replication::Rebalancing;
use quicraft_manager::zones::Zone;
use quicraft_manager::{
    ClusterError, ClusterStatus, GroupHealth, GroupName, GroupRole, GroupVerdict, GroupView,
    Labelled, LinkStanding, Liveness, MemberView, MetaState, NodeStanding, NodeView, RaftManager,
    Reach, labelled_enum,
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::links::{self, LinkStatus, ReleaseStatus};
use crate::millis;

/// The summary of a cluster. `GET /admin/overview` returns it together with its diagnosis.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Overview {
    /// The cluster's name.
    pub cluster: String,
    /// The ID of the node that served this overview.
    pub node: u64,
    /// Whether every node and group is in its desired state.
    pub formed: bool,
    /// Whether the routes that served this overview accept changes.
    pub can_change: bool,
    /// See [`Application::has_http_addresses`](crate::Application::has_http_addresses).
    pub has_http_addresses: bool,
    /// The nodes, sorted by ID.
    pub nodes: Vec<NodeSeen>,
    /// The groups, sorted by ID.
    pub groups: Vec<GroupSeen>,
    /// The zones that have nodes, sorted by name.
    pub zones: Vec<ZoneSeen>,
    /// The links of the node that served this overview. They are not deserialized.
    #[serde(skip_deserializing)]
    pub links: Vec<LinkStatus>,
    /// The expiry time of this node's certificate, in Unix seconds.
    pub certificate_ends: u64,
    /// The release that this node runs and the oldest release in the cluster. Together they show
    /// the progress of an upgrade.
    pub release: ReleaseStatus,
    /// The release that the cluster has switched to.
    pub active_release: u64,
    /// Whether an operator has held the switch to a new release back.
    pub is_release_held: bool,
    /// The protocol version that the cluster has switched to, if any. See
    /// [`RaftManager::active_protocol`].
    pub active_protocol: Option<u16>,
    /// The replication factor of each family of groups that has one.
    pub factors: BTreeMap<String, usize>,
    /// The replica moves that are in progress or planned.
    pub rebalancing: Rebalancing,
    /// The snapshots that are being saved, sent, received or loaded, if that has already taken at
    /// least a second.
    pub copies: Vec<CopySeen>,
    /// The operations that are in progress, oldest first.
    pub operations: Vec<OperationSeen>,
    /// Whether the latest repair is still in progress, or has ended without succeeding.
    pub has_unfinished_repair: bool,
    /// See [`ClusterStatus::awaiting_addition`].
    pub awaiting_addition: BTreeMap<u64, String>,
}

/// An operation that is in progress.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OperationSeen {
    /// The operation's ID.
    pub id: u64,
    /// The requested change, such as `remove node 3`.
    pub operation: String,
    /// How far the operation has come, and what it waits for.
    pub progress: String,
    /// Whether the operation changes the members of some groups, which a drain does not.
    pub changes_members: bool,
}

/// The progress of one stage of a copy.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CopySeen {
    /// The ID of the node that does the work.
    pub node: u64,
    /// The group's name.
    pub group: GroupName,
    /// The stage that is running.
    pub stage: Labelled<CopyStage>,
    /// The number of bytes that are done.
    pub bytes: u64,
    /// The total number of bytes. This is an estimate while a state is being saved.
    pub total: u64,
    /// The estimated time until the stage ends, in milliseconds.
    pub remaining_ms: Option<u64>,
}

/// The summary of a zone.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ZoneSeen {
    /// The zone's name.
    pub name: Zone,
    /// The IDs of the nodes in the zone.
    pub nodes: Vec<u64>,
    /// The number of groups, other than the meta group, whose leader is in the zone.
    pub leaders: usize,
    /// The zone's position among the cluster's preferred leader zones, starting at 1.
    pub preference: Option<usize>,
    /// The number of groups that would have no majority without the zone.
    pub needed_by: usize,
}

/// The summary of a node.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeSeen {
    /// The node's ID.
    pub node: u64,
    /// The node's membership state, or `None` if the cluster state does not list the node.
    pub standing: Option<Labelled<NodeStanding>>,
    /// The reason why the node is unreachable, or `None` if it responded.
    pub silent: Option<String>,
    /// The addresses at which peers reach the node, separated by commas.
    pub raft: String,
    /// The application's data about the node, which may be its HTTP address.
    pub http: String,
    /// The number of groups that the node leads.
    pub leads: usize,
    /// The number of groups that the node is a member of.
    pub groups: usize,
    /// The node's links to its peers, as `(up, needed)`: how many are connected and how many should
    /// be. It is `None` if the node is unreachable.
    pub links: Option<(usize, usize)>,
    /// The memory use of the node's process, in bytes.
    pub memory: Option<u64>,
    /// Like `groups`, but without the meta group.
    pub replicas: usize,
    /// Like `leads`, but without the meta group.
    pub leaders: usize,
    /// The node's zone, if it has one.
    pub zone: Option<Zone>,
    /// The application release that the node runs, or ran when it was last seen.
    pub release: Option<u64>,
    /// The version of Quicraft that the node runs, if it responded.
    pub version: Option<String>,
    /// The node's readiness, problems, disk and credentials, if it responded.
    pub vitals: Option<Vitals>,
    /// If the node is unreachable because of a refused handshake, the close code or the problem with
    /// the certificate.
    pub refusal: Option<Labelled<RefusalKind>>,
    /// Whether the node is unreachable because it has shut down gracefully within the last five
    /// minutes.
    pub is_restarting: bool,
    /// The error that the node reported, if it is unreachable because it has stopped by itself.
    pub fault: Option<String>,
    /// Whether an operation is removing or replacing the node.
    pub is_departing: bool,
    /// Whether the node is a [read replica](RaftManager::add_read_replica). It is serialized only if
    /// it is `true`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_read_replica: bool,
    /// Whether the node that served the overview has no link to this node, although another has.
    pub is_hidden: bool,
    /// The peers to which the node needs a link, but has none.
    pub unlinked: Vec<u64>,
    /// The warnings about voters that are too far from the node for Raft's timeouts.
    pub timing: Vec<String>,
}

/// The summary of a group.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct GroupSeen {
    /// The group's name.
    pub name: GroupName,
    /// The leader's node ID, if the group has one.
    pub leader: Option<u64>,
    /// The newest term that any node knows.
    pub term: String,
    /// The group's health.
    pub health: Labelled<Health>,
    /// Whether the group's current members match the members that the cluster state assigns to it.
    pub settled: bool,
    /// The current and the desired members.
    pub members: Vec<MemberSeen>,
    /// The state of the group's voters.
    pub verdict: GroupVerdict,
    /// Whether the application no longer runs the group, which only waits to be retired.
    pub is_unused: bool,
}

/// The summary of a group member.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberSeen {
    /// The member's node ID.
    pub node: u64,
    /// The member's role.
    pub role: Labelled<Role>,
    /// The member's liveness.
    pub life: Labelled<Life>,
    /// The member's lag behind the leader, in entries.
    pub lag: Option<u64>,
    /// The member's lag behind the leader, in milliseconds.
    pub lag_ms: Option<u64>,
}

labelled_enum! {
    /// The reasons for a refused handshake that the diagnosis treats specially. Any other close code, and
    /// any problem with a certificate, is [`Labelled::Unknown`].
    RefusalKind {
        /// The reporting node refuses the peer as an outdated copy.
        PeerIsStale = "STALE_INCARNATION",
        /// The peer refuses the reporting node as an outdated copy.
        ThisNodeIsStale = "THIS_NODE_IS_STALE",
        /// The reporting node has missed the restore of the peer.
        MissedRestore = "MISSED_RESTORE",
        /// The nodes belong to different clusters.
        WrongCluster = "WRONG_CLUSTER",
    }
}

labelled_enum! {
    /// The health of a group.
    Health {
        /// The group has a leader, and no member is dead.
        Healthy = "healthy",
        /// The group has a leader, but some members are dead or have failed.
        Degraded = "degraded",
        /// The group has no leader, but enough voters are alive to elect one.
        Leaderless = "leaderless",
        /// No majority is available.
        Lost = "lost",
        /// The group has not been bootstrapped yet.
        NotBootstrapped = "unfounded",
    }
}

labelled_enum! {
    /// The role of a group member.
    Role {
        /// The member leads the group.
        Leader = "leader",
        /// The member votes, but does not lead.
        Voter = "voter",
        /// The member receives the log, but does not vote.
        Learner = "learner",
        /// The node has not joined the group yet.
        Joining = "coming",
    }
}

labelled_enum! {
    /// The liveness of a group member.
    Life {
        /// The member responds.
        Alive = "alive",
        /// The member does not respond.
        Dead = "dead",
        /// The member's replica has stopped after an error.
        Failed = "failed",
        /// There is no evidence either way.
        Unknown = "unknown",
    }
}

labelled_enum! {
    /// The state of an operation in the response to `GET /admin/operations`.
    OperationState {
        /// The operation is in progress.
        Running = "running",
        /// The operation has succeeded.
        Done = "done",
        /// The operation has ended with an error.
        Failed = "failed",
        /// The operation has been cancelled.
        Cancelled = "cancelled",
    }
}

impl Overview {
    /// Returns the nodes that have responded, including the one that served this overview.
    pub(crate) fn responding_nodes(&self) -> impl Iterator<Item = &NodeSeen> {
        self.nodes.iter().filter(|node| node.is_responding())
    }

    /// Returns the number of nodes that are not read replicas.
    pub(crate) fn possible_voters(&self) -> usize {
        let nodes = self.nodes.iter();
        nodes.filter(|node| !node.is_read_replica).count()
    }

    /// Asks every node for its state and its health, and summarizes the responses that arrive by
    /// `deadline`.
    #[doc(hidden)]
    pub async fn collect(manager: &RaftManager, deadline: Instant) -> Result<Self, ClusterError> {
        let state = manager.cluster_state()?;
        let transport = manager.transport();
        let me = transport.node_id().get();
        let status = manager.status(deadline).await?;
        let links = links::all(transport);
        let listed = manager.list_operations()?;

        let mut groups: Vec<_> = status.groups.iter().collect();
        // Sort by ID, which is the order in which the groups were created.
        groups.sort_by_key(|group| group.id);

        let mut nodes = Vec::new();
        for view in &status.nodes {
            let release = if view.node == me {
                Some(transport.release())
            } else {
                let link = links.iter().find(|link| link.peer == view.node);
                link.and_then(|link| link.release)
            };
            nodes.push(NodeSeen::new(view, release, &status, &state));
        }

        Ok(Self {
            cluster: transport.credentials().identity().cluster().to_string(),
            node: me,
            formed: manager.formation()?.is_done(),
            can_change: false,
            has_http_addresses: false,
            zones: zones(&nodes, &status, &state),
            nodes,
            awaiting_addition: status.awaiting_addition.clone(),
            operations: running_operations(&listed),
            has_unfinished_repair: has_unfinished_repair(&listed),
            groups: groups.into_iter().map(GroupSeen::new).collect(),
            links,
            certificate_ends: transport.credentials().current().not_after(),
            release: ReleaseStatus {
                own: transport.release(),
                lowest: status.lowest_release,
            },
            active_release: manager.active_release(),
            active_protocol: manager.active_protocol(),
            is_release_held: state.release.is_some_and(|release| release.is_held),
            factors: state
                .replication
                .iter()
                .flat_map(|replication| replication.factors.clone())
                .collect(),
            rebalancing: manager.rebalancing()?,
            copies: copies(manager, &state),
        })
    }
}

fn has_unfinished_repair(operations: &[OperationStatus]) -> bool {
    operations
        .iter()
        .rfind(|operation| matches!(operation.intent, Intent::Repair { .. }))
        .is_some_and(|repair| repair.outcome != Some(Outcome::Done))
}

fn running_operations(operations: &[OperationStatus]) -> Vec<OperationSeen> {
    operations
        .iter()
        .filter(|operation| operation.outcome.is_none())
        .map(|operation| OperationSeen {
            id: operation.id,
            operation: operation.intent.to_string(),
            progress: operation.progress.clone(),
            changes_members: !matches!(operation.intent, Intent::Drain { .. }),
        })
        .collect()
}

fn copies(manager: &RaftManager, state: &MetaState) -> Vec<CopySeen> {
    let mut copies = Vec::new();
    for (node, copy) in manager.copies() {
        let Some((name, _)) = state
            .groups
            .iter()
            .find(|(_, group)| group.id == copy.group)
        else {
            continue;
        };
        copies.push(CopySeen {
            node,
            group: name.clone(),
            stage: copy.stage.into(),
            bytes: copy.bytes,
            total: copy.total,
            remaining_ms: copy.remaining().map(millis),
        });
    }
    copies
}

fn zones(nodes: &[NodeSeen], status: &ClusterStatus, state: &MetaState) -> Vec<ZoneSeen> {
    let names: BTreeSet<_> = nodes.iter().filter_map(|node| node.zone.as_ref()).collect();
    let mut zones = Vec::new();
    for name in names {
        let in_zone = nodes.iter().filter(|node| node.zone.as_ref() == Some(name));
        let position = state
            .zones
            .iter()
            .flat_map(|settings| &settings.policy.leader_zones)
            .position(|zone| zone == name);
        zones.push(ZoneSeen {
            name: name.clone(),
            nodes: in_zone.clone().map(|node| node.node).collect(),
            leaders: in_zone.map(|node| node.leaders).sum(),
            preference: position.map(|position| position + 1),
            needed_by: status
                .at_risk
                .values()
                .filter(|needed_zones| needed_zones.contains(name))
                .count(),
        });
    }
    zones
}

impl NodeSeen {
    /// Returns whether the node has responded to the node that served the overview.
    pub(crate) const fn is_responding(&self) -> bool {
        self.silent.is_none()
    }

    /// Returns the problems in the node's health report.
    pub(crate) fn symptoms(&self) -> &[Symptom] {
        match &self.vitals {
            Some(vitals) => &vitals.symptoms,
            None => &[],
        }
    }

    /// Returns the first problem of this `kind` in the node's health report.
    pub(crate) fn symptom(&self, kind: SymptomKind) -> Option<&Symptom> {
        self.symptoms()
            .iter()
            .find(|symptom| symptom.reason == kind)
    }

    pub(crate) fn has_symptom(&self, kind: SymptomKind) -> bool {
        self.symptom(kind).is_some()
    }

    /// Summarizes the node's status report.
    fn new(
        view: &NodeView,
        release: Option<u64>,
        status: &ClusterStatus,
        state: &MetaState,
    ) -> Self {
        let report = view.reach.report();
        let shards = status
            .groups
            .iter()
            .filter(|group| state.meta.as_ref() != Some(&group.name));

        let mut links_up = 0;
        let mut unlinked = Vec::new();
        let mut timing = Vec::new();
        if let Some(report) = report {
            for link in &report.links {
                // Removed nodes still have a link record, but no link to them is needed.
                let is_listed = status.nodes.iter().any(|node| node.node == link.peer);
                if !is_listed || link.standing == LinkStanding::Idle {
                    continue;
                }
                if link.standing == LinkStanding::Up {
                    links_up += 1;
                } else {
                    unlinked.push(link.peer);
                }
            }
            for warning in &report.timing {
                timing.push(format!(
                    "nodes {} and {} are {} ms apart: {}",
                    view.node,
                    warning.peer,
                    warning.round_trip.as_millis(),
                    warning.advice
                ));
            }
        }
        let links_needed = links_up + unlinked.len();

        Self {
            node: view.node,
            standing: view.standing.map(Labelled::Known),
            silent: match &view.reach {
                Reach::Unreachable(reason) => Some(reason.clone()),
                _ => None,
            },
            raft: view.addresses.join(", "),
            http: view.data.clone(),
            leads: view.leads,
            groups: status
                .groups
                .iter()
                .filter(|group| is_member(view.node, group))
                .count(),
            links: if report.is_some() {
                Some((links_up, links_needed))
            } else {
                None
            },
            memory: report.map(|report| report.host.process_memory),
            replicas: shards
                .clone()
                .filter(|shard| is_member(view.node, shard))
                .count(),
            leaders: shards
                .filter(|shard| shard.leader == Some(view.node))
                .count(),
            zone: view.zone.clone(),
            release,
            version: report.map(|report| report.host.version.clone()),
            vitals: view.vitals.clone(),
            refusal: view.refusal.as_deref().map(Labelled::parse),
            is_restarting: view.is_restarting,
            fault: view.fault.clone(),
            is_departing: is_departing(view.node, state),
            is_read_replica: state.is_read_replica(view.node),
            is_hidden: report.is_none() && is_hidden(view.node, &status.nodes),
            unlinked,
            timing,
        }
    }
}

/// Returns whether `node` currently has a role in `group`.
fn is_member(node: u64, group: &GroupView) -> bool {
    group
        .members
        .iter()
        .any(|member| member.node == node && member.role.is_some())
}

/// Returns whether an operation is removing or replacing `node`.
fn is_departing(node: u64, state: &MetaState) -> bool {
    state
        .operations
        .running
        .iter()
        .any(|operation| match operation.intent {
            Intent::Remove { node: old } | Intent::Replace { old, .. } => old == node,
            _ => false,
        })
}

/// Returns whether some of the `nodes` have a link to `node`, and others have failed to establish one.
fn is_hidden(node: u64, nodes: &[NodeView]) -> bool {
    let links = nodes
        .iter()
        .filter_map(|view| view.reach.report())
        .flat_map(|report| &report.links)
        .filter(|link| link.peer == node);

    let mut is_any_up = false;
    let mut is_any_down = false;
    for link in links {
        match link.standing {
            LinkStanding::Up => is_any_up = true,
            LinkStanding::Down(_) => is_any_down = true,
            _ => {}
        }
    }
    is_any_up && is_any_down
}

impl GroupSeen {
    /// Returns whether the group responds to requests. An unused group always counts as served.
    pub fn is_served(&self) -> bool {
        self.is_unused || self.verdict.is_served()
    }

    fn new(view: &GroupView) -> Self {
        // If no replica has responded, only the cluster state knows the members' roles.
        let is_unseen = view.health != GroupHealth::NotFounded
            && view.members.iter().all(|member| member.role.is_none());
        let members = view
            .members
            .iter()
            .map(|member| {
                let role = if is_unseen { member.goal } else { member.role };
                MemberSeen::new(member, role, view.leader)
            })
            .collect();
        let health = match view.health {
            GroupHealth::Healthy => Health::Healthy,
            GroupHealth::Degraded(_) => Health::Degraded,
            GroupHealth::Leaderless => Health::Leaderless,
            GroupHealth::Lost(_) => Health::Lost,
            _ => Health::NotBootstrapped,
        };
        Self {
            name: view.name.clone(),
            leader: view.leader,
            term: view.term.clone(),
            health: health.into(),
            settled: view.settled,
            verdict: view.verdict.clone(),
            is_unused: view.is_unused,
            members,
        }
    }
}

impl MemberSeen {
    pub(crate) fn is_down(&self) -> bool {
        self.life == Life::Dead || self.life == Life::Failed
    }

    fn new(view: &MemberView, role: Option<GroupRole>, leader: Option<u64>) -> Self {
        let role = if leader == Some(view.node) {
            Role::Leader
        } else {
            match role {
                Some(GroupRole::Voter) => Role::Voter,
                Some(_) => Role::Learner,
                None => Role::Joining,
            }
        };
        let life = if view.failure.is_some() {
            Life::Failed
        } else {
            match view.liveness {
                Liveness::Alive => Life::Alive,
                Liveness::Dead => Life::Dead,
                _ => Life::Unknown,
            }
        };
        Self {
            node: view.node,
            role: role.into(),
            life: life.into(),
            lag: view.lag_entries,
            lag_ms: view.lag.map(millis),
        }
    }
}
