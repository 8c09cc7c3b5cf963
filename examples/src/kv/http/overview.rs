//! Builds the data that the status page displays. It summarizes the status reports of all nodes,
//! and merges identical problems into one entry.

use std::collections::{BTreeMap, BTreeSet};

use quicraft_manager::{
    ClusterStatus, GroupHealth, GroupName, GroupRole, GroupView, LinkStanding, Liveness,
    MemberView, NodeView, Reach,
};
use serde::Serialize;

use crate::kv::status::{LinkStatus, NetworkStatus, ReleaseStatus, millis};

/// The cluster summary that the status page displays.
#[derive(Debug, Serialize)]
pub(super) struct Overview {
    pub(super) cluster: String,
    /// The ID of the node that served this overview. The `links` field lists the links of that
    /// node.
    pub(super) node: u64,
    /// Whether every node and group is in its desired state.
    pub(super) formed: bool,
    nodes: Vec<NodeSeen>,
    groups: Vec<GroupSeen>,
    links: Vec<LinkStatus>,
    /// The expiry time of this node's certificate, in Unix seconds.
    certificate_ends: u64,
    /// The release that this node runs and the oldest release in the cluster. Together they show
    /// the progress of an upgrade.
    release: ReleaseStatus,
    concerns: Vec<Concern>,
}

/// The summary of a node.
#[derive(Debug, Serialize)]
struct NodeSeen {
    node: u64,
    /// The node's membership state: `joining`, `member`, `leaving` or `removed`. It is `None` if
    /// the cluster state does not list the node.
    standing: Option<String>,
    /// The reason why the node is unreachable, or `None` if it responded.
    silent: Option<String>,
    raft: String,
    http: String,
    /// The number of groups that the node leads.
    leads: usize,
    /// The number of groups that the node is a member of.
    groups: usize,
    /// The node's links to its peers, as `(up, needed)`: how many are connected and how many should
    /// be. It is `None` if the node is unreachable.
    links: Option<(usize, usize)>,
    /// The memory use of the node's process, in bytes.
    memory: Option<u64>,
}

/// The summary of a group.
#[derive(Debug, Serialize)]
struct GroupSeen {
    name: GroupName,
    leader: Option<u64>,
    term: String,
    /// The group's health: `healthy`, `degraded`, `leaderless`, `lost` (no majority is available)
    /// or `unfounded` (not bootstrapped yet).
    health: &'static str,
    /// Whether the group's current members match the members that the cluster state assigns to it.
    settled: bool,
    members: Vec<MemberSeen>,
}

/// The summary of a group member.
#[derive(Debug, Serialize)]
struct MemberSeen {
    node: u64,
    /// The member's role: `leader`, `voter`, `learner`, or `coming` if the node has not joined the
    /// group yet.
    role: &'static str,
    /// The member's liveness: `alive`, `dead`, `failed` or `unknown`.
    life: &'static str,
    /// The member's lag behind the leader, in entries.
    lag: Option<u64>,
    /// The member's lag behind the leader, in milliseconds.
    lag_ms: Option<u64>,
}

/// A problem that needs an operator's attention.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Concern {
    what: String,
    /// The affected groups. Empty if the problem is not about a group.
    groups: Vec<GroupName>,
}

impl Overview {
    /// Builds the summary. `health` lists the problems in each node's own health report.
    pub(super) fn new(
        cluster: &str,
        node: u64,
        formed: bool,
        status: &ClusterStatus,
        network: NetworkStatus,
        health: Vec<(u64, Vec<String>)>,
    ) -> Self {
        let mut groups: Vec<_> = status.groups.iter().collect();
        // Sort by ID, since sorting by name would put `kv/10` before `kv/2`.
        groups.sort_by_key(|group| group.id);
        let nodes = status.nodes.iter();
        let of_health = health.into_iter().flat_map(|(node, reasons)| {
            reasons.into_iter().map(move |reason| Concern {
                what: format!("Node {node} reports that {reason}"),
                groups: Vec::new(),
            })
        });
        Self {
            cluster: cluster.to_owned(),
            node,
            formed,
            nodes: nodes
                .map(|node| NodeSeen::new(node, &status.nodes, &groups))
                .collect(),
            concerns: of_health.chain(concerns(&status.nodes, &groups)).collect(),
            groups: groups.into_iter().map(GroupSeen::new).collect(),
            links: network.links,
            certificate_ends: network.credentials.ends,
            release: ReleaseStatus {
                lowest: status.lowest_release,
                ..network.release
            },
        }
    }
}

impl NodeSeen {
    fn new(view: &NodeView, nodes: &[NodeView], groups: &[&GroupView]) -> Self {
        let report = view.reach.report();
        let is_in = |group: &&&GroupView| {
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
            },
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
            },
            life: match view.liveness {
                _ if view.failure.is_some() => "failed",
                Liveness::Alive => "alive",
                Liveness::Dead => "dead",
                _ => "unknown",
            },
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
