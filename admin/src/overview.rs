//! The data that the status page and the `quicraft` command display. It summarizes the status reports
//! of all nodes, and merges identical problems into one entry.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quicraft_manager::replication::Rebalancing;
use quicraft_manager::zones::Zone;
use quicraft_manager::{
    ClusterError, ClusterStatus, GroupHealth, GroupName, GroupRole, GroupView, LinkStanding,
    Liveness, MemberView, MetaState, NodeView, RaftManager, Reach,
};
use quicraft_transport::TransportHandle;
use quicraft_transport::certs::CrlStage;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::links::{self, LinkStatus, ReleaseStatus};
use crate::millis;

/// The summary of a cluster, which is the response to `GET /admin/overview`.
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
    #[serde(default)]
    pub active_protocol: Option<u16>,
    /// The replication factor of each family of groups that has one.
    pub factors: BTreeMap<String, usize>,
    /// The replica moves that are in progress or planned.
    pub rebalancing: Rebalancing,
    /// The snapshots that have been saved, sent, received or loaded for at least a second.
    #[serde(default)]
    pub copies: Vec<CopySeen>,
    /// The problems that need an operator's attention.
    pub concerns: Vec<Concern>,
}

/// The progress of one stage of a copy.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CopySeen {
    /// The ID of the node that does the work.
    pub node: u64,
    /// The group's name.
    pub group: GroupName,
    /// The stage: `saving`, `sending`, `receiving` or `loading`.
    pub stage: String,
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
    /// The node's membership state: `joining`, `member`, `leaving` or `removed`. It is `None` if
    /// the cluster state does not list the node.
    pub standing: Option<String>,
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
    /// The group's health: `healthy`, `degraded`, `leaderless`, `lost` (no majority is available)
    /// or `unfounded` (not bootstrapped yet).
    pub health: String,
    /// Whether the group's current members match the members that the cluster state assigns to it.
    pub settled: bool,
    /// The current and the desired members.
    pub members: Vec<MemberSeen>,
}

/// The summary of a group member.
#[derive(Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MemberSeen {
    /// The member's node ID.
    pub node: u64,
    /// The member's role: `leader`, `voter`, `learner`, or `coming` if the node has not joined the
    /// group yet.
    pub role: String,
    /// The member's liveness: `alive`, `dead`, `failed` or `unknown`.
    pub life: String,
    /// The member's lag behind the leader, in entries.
    pub lag: Option<u64>,
    /// The member's lag behind the leader, in milliseconds.
    pub lag_ms: Option<u64>,
}

/// A problem that needs an operator's attention.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Concern {
    /// A description of the problem.
    pub what: String,
    /// The affected groups. Empty if the problem is not about a group.
    pub groups: Vec<GroupName>,
}

impl Overview {
    /// Asks every node for its state and its health, and summarizes the responses that arrive by
    /// `deadline`.
    pub(crate) async fn collect(
        manager: &RaftManager,
        deadline: Instant,
    ) -> Result<Self, ClusterError> {
        let (state, transport) = (manager.cluster_state()?, manager.transport());
        let me = transport.node_id().get();
        let mut asked: BTreeSet<_> = state.admitted().map(|it| it.record.node).collect();
        asked.insert(me);
        let health = asked.into_iter().map(async |node| {
            let reasons = manager
                .health_of(node, deadline)
                .await
                .into_iter()
                .flatten();
            reasons.map(move |reason| Concern {
                what: format!("Node {node} reports that {reason}"),
                groups: Vec::new(),
            })
        });
        let (status, health) = tokio::join!(manager.status(deadline), join_all(health));
        let (status, links) = (status?, links::all(transport));
        let mut groups: Vec<_> = status.groups.iter().collect();
        // Sort by ID, which is the order in which the groups were created.
        groups.sort_by_key(|group| group.id);
        let release_of = |node| match node == me {
            true => Some(transport.release()),
            false => links.iter().find(|link| link.peer == node)?.release,
        };
        let nodes = status.nodes.iter();
        let nodes = nodes.map(|it| NodeSeen::new(it, &status, &state, release_of(it.node)));
        let nodes: Vec<_> = nodes.collect();
        let health = health.into_iter().flatten().chain(expiries(transport));
        Ok(Self {
            cluster: transport.credentials().identity().cluster().to_string(),
            node: me,
            formed: manager.formation()?.is_done(),
            can_change: false,
            has_http_addresses: false,
            zones: zones(&nodes, &status, &state),
            nodes,
            concerns: health.chain(concerns(&status.nodes, &groups)).collect(),
            groups: groups.into_iter().map(GroupSeen::new).collect(),
            links,
            certificate_ends: transport.credentials().current().not_after(),
            release: ReleaseStatus {
                own: transport.release(),
                lowest: status.lowest_release,
            },
            active_release: manager.active_release(),
            active_protocol: manager.active_protocol(),
            is_release_held: state.release.is_some_and(|it| it.is_held),
            factors: state
                .replication
                .iter()
                .flat_map(|it| it.factors.clone())
                .collect(),
            rebalancing: manager.rebalancing()?,
            copies: copies(manager, &state),
        })
    }
}

/// Returns the problems that will keep this node from restarting or reconnecting.
fn expiries(transport: &TransportHandle) -> impl Iterator<Item = Concern> {
    let (node, store) = (transport.node_id(), transport.credentials());
    let (credentials, now) = (store.current(), store.now());
    let days = credentials.not_after().saturating_sub(now.as_secs()) / (24 * 60 * 60);
    let certificate = (now.as_secs() >= credentials.renewal_due()).then(|| {
        format!(
            "The certificate of node {node} has {days} full days left; run `quicraft-certs renew`"
        )
    });
    let crl = credentials
        .trust()
        .crl_due(now)
        .and_then(|due| match due.stage {
            CrlStage::Fresh => None,
            CrlStage::Refusing => {
                Some("has expired, so the node can neither restart nor reconnect")
            }
            _ => Some("expires soon, after which the node can neither restart nor reconnect"),
        });
    let crl = crl.map(|it| format!("The revocation list of node {node} {it}; run `quicraft-certs crl`, and copy the file to every node"));
    let groups = Vec::new;
    crl.into_iter().chain(certificate).map(move |what| Concern {
        what,
        groups: groups(),
    })
}

fn copies(manager: &RaftManager, state: &MetaState) -> Vec<CopySeen> {
    let copies = manager.copies().into_iter().filter_map(|(node, copy)| {
        let (group, _) = state.groups.iter().find(|(_, it)| it.id == copy.group)?;
        Some(CopySeen {
            node,
            group: group.clone(),
            stage: copy.stage.label().to_owned(),
            bytes: copy.bytes,
            total: copy.total,
            remaining_ms: copy.remaining().map(millis),
        })
    });
    copies.collect()
}

fn zones(nodes: &[NodeSeen], status: &ClusterStatus, state: &MetaState) -> Vec<ZoneSeen> {
    let names: BTreeSet<_> = nodes.iter().flat_map(|node| &node.zone).collect();
    let zones = names.into_iter().map(|name| {
        let nodes = nodes.iter().filter(|node| node.zone.as_ref() == Some(name));
        let mut preferred = state.zones.iter().flat_map(|it| &it.policy.leader_zones);
        ZoneSeen {
            name: name.clone(),
            nodes: nodes.clone().map(|node| node.node).collect(),
            leaders: nodes.map(|node| node.leaders).sum(),
            preference: preferred.position(|zone| zone == name).map(|at| at + 1),
            needed_by: status
                .at_risk
                .values()
                .filter(|it| it.contains(name))
                .count(),
        }
    });
    zones.collect()
}

impl NodeSeen {
    fn new(
        view: &NodeView,
        status: &ClusterStatus,
        state: &MetaState,
        release: Option<u64>,
    ) -> Self {
        let (nodes, groups) = (&status.nodes, &status.groups);
        let shards = groups
            .iter()
            .filter(|it| state.meta.as_ref() != Some(&it.name));
        let report = view.reach.report();
        let is_in = |group: &&GroupView| {
            let mut members = group.members.iter();
            members.any(|member| member.node == view.node && member.role.is_some())
        };
        let links = report.map(|report| {
            // Removed nodes still have a link record, but no link to them is needed.
            let is_there = |peer| nodes.iter().any(|node| node.node == peer);
            let links = report.links.iter();
            let needed =
                links.filter(|link| link.standing != LinkStanding::Idle && is_there(link.peer));
            let up = needed
                .clone()
                .filter(|link| link.standing == LinkStanding::Up);
            (up.count(), needed.count())
        });
        Self {
            node: view.node,
            standing: view.standing.map(|standing| standing.to_string()),
            silent: match &view.reach {
                Reach::Unreachable(why) => Some(why.clone()),
                _ => None,
            },
            raft: view.addresses.join(", "),
            http: view.data.clone(),
            leads: view.leads,
            groups: groups.iter().filter(is_in).count(),
            links,
            memory: report.map(|report| report.host.process_memory),
            replicas: shards.clone().filter(is_in).count(),
            leaders: shards.filter(|it| it.leader == Some(view.node)).count(),
            zone: view.zone.clone(),
            release,
        }
    }
}

impl GroupSeen {
    fn new(view: &GroupView) -> Self {
        let members = view.members.iter();
        Self {
            name: view.name.clone(),
            leader: view.leader,
            term: view.term.clone(),
            health: match view.health {
                GroupHealth::Healthy => "healthy",
                GroupHealth::Degraded(_) => "degraded",
                GroupHealth::Leaderless => "leaderless",
                GroupHealth::Lost(_) => "lost",
                _ => "unfounded",
            }
            .to_owned(),
            settled: view.settled,
            members: members
                .map(|member| MemberSeen::new(member, view.leader))
                .collect(),
        }
    }
}

impl MemberSeen {
    fn new(view: &MemberView, leader: Option<u64>) -> Self {
        Self {
            node: view.node,
            role: match view.role {
                _ if leader == Some(view.node) => "leader",
                Some(GroupRole::Voter) => "voter",
                Some(_) => "learner",
                None => "coming",
            }
            .to_owned(),
            life: match view.liveness {
                _ if view.failure.is_some() => "failed",
                Liveness::Alive => "alive",
                Liveness::Dead => "dead",
                _ => "unknown",
            }
            .to_owned(),
            lag: view.lag_entries,
            lag_ms: view.lag.map(millis),
        }
    }
}

/// Returns the problems to show on the status page. Problems with nodes come before problems with
/// groups. A problem that affects several groups is listed only once.
fn concerns(nodes: &[NodeView], groups: &[&GroupView]) -> Vec<Concern> {
    let mut concerns = Vec::new();
    for view in nodes {
        let mut of_node = |what| {
            let groups = Vec::new();
            concerns.push(Concern { what, groups });
        };
        match &view.reach {
            Reach::Unreachable(why) => {
                of_node(format!("Node {} is not responding: {why}", view.node));
            }
            Reach::Reached(report) => {
                for far in &report.timing {
                    of_node(format!(
                        "Nodes {} and {} are {} ms apart, too far for Raft's timeouts: {}",
                        view.node,
                        far.peer,
                        far.round_trip.as_millis(),
                        far.advice
                    ));
                }
            }
            _ => {}
        }
    }
    let mut of_groups: BTreeMap<String, Vec<GroupName>> = BTreeMap::new();
    for view in groups {
        let failed = view.members.iter().filter_map(|member| {
            let failure = member.failure.as_ref()?;
            Some(format!("Failed on node {}: {failure}", member.node))
        });
        for what in failed.chain(unhealthy(&view.health)) {
            of_groups.entry(what).or_default().push(view.name.clone());
        }
    }
    let of_groups = of_groups.into_iter();
    concerns.extend(of_groups.map(|(what, groups)| Concern { what, groups }));
    concerns
}

fn unhealthy(health: &GroupHealth) -> Option<String> {
    let list = |nodes: &BTreeSet<u64>| {
        let nodes: Vec<_> = nodes.iter().map(u64::to_string).collect();
        nodes.join(", ")
    };
    match health {
        GroupHealth::Healthy => None,
        GroupHealth::Degraded(dead) => Some(format!("Running without node {}", list(dead))),
        GroupHealth::Leaderless => Some("No leader".to_owned()),
        GroupHealth::Lost(dead) => Some(format!(
            "Unavailable: no majority of voters without node {}",
            list(dead)
        )),
        _ => Some("Not bootstrapped yet".to_owned()),
    }
}
