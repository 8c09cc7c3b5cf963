//! The parts of a node's `GET /status` response that the jobs use, and checks on them.

use std::collections::BTreeMap;

use serde::Deserialize;

/// The status of a node.
#[derive(Debug, Clone, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The node ID.
    pub node: u64,
    /// The groups on this node.
    pub groups: Vec<Group>,
    /// The node's links to its peers.
    pub links: Vec<Link>,
    /// The QUIC handshakes that the node has started.
    #[serde(default)]
    pub handshakes: Handshakes,
    /// Number of live tasks.
    #[serde(default)]
    pub tasks: u64,
    /// The credentials that the node presents to peers.
    #[serde(default)]
    pub credentials: Credentials,
    /// Statistics of the node's application calls (outside Raft).
    #[serde(default)]
    pub calls: Calls,
}

/// The credentials that a node presents to peers.
#[derive(Debug, Clone, Default, Deserialize)]
#[non_exhaustive]
pub struct Credentials {
    /// A counter that increases each time the node loads its credential files.
    pub generation: u64,
    /// The serial number of the node's certificate.
    pub certificate: String,
}

/// Statistics of the application calls (outside Raft) that a node has made since it started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Calls {
    /// Number of calls that got the correct response.
    pub answered: u64,
    /// Number of calls that failed.
    pub failed: u64,
    /// The highest call latency, in milliseconds.
    pub slowest_ms: u64,
    /// The reason for the last failure.
    pub last_failure: Option<String>,
}

/// A node's handshake counts since it started.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[non_exhaustive]
pub struct Handshakes {
    /// Number of handshakes that the node initiated.
    pub dialled: u64,
}

/// The status of a group on one node.
#[derive(Debug, Clone, Deserialize)]
#[non_exhaustive]
pub struct Group {
    /// The group ID.
    pub group: u64,
    /// The node's Raft state in the group, such as `leader` or `follower`.
    pub state: String,
    /// The Raft term.
    pub term: u64,
    /// The ID of the leader known to this node.
    pub leader: Option<u64>,
    /// The commit index known to this node.
    pub committed: Option<u64>,
    /// The last applied index.
    pub applied: Option<u64>,
    /// A digest of the state up to `applied`.
    pub digest: String,
    /// The index of the current snapshot.
    #[serde(default)]
    pub snapshot: Option<u64>,
    /// The reason why the group stopped, if it has.
    pub stopped: Option<String>,
}

/// The status of a node's link to one peer.
#[derive(Debug, Clone, Deserialize)]
#[non_exhaustive]
pub struct Link {
    /// The peer's node ID.
    pub peer: u64,
    /// Whether the link is up.
    pub connected: bool,
    /// The ID of the node that dialled the link.
    pub dialled_by: Option<u64>,
    /// The link ID, which is the same at both ends.
    pub link_id: Option<String>,
    /// Milliseconds since the link came up or went down.
    #[serde(default)]
    pub since_ms: u64,
    /// Current number of live connections to this peer.
    #[serde(default)]
    pub links: u64,
    /// Number of replaced connections that are still finishing their calls.
    #[serde(default)]
    pub draining: u64,
    /// The highest number of simultaneous live connections to this peer.
    pub links_max: u64,
    /// Number of links established with this peer since the node started.
    #[serde(default)]
    pub links_total: u64,
    /// Number of calls, requests and transfers in flight to this peer.
    #[serde(default)]
    pub in_flight: u64,
    /// Number of open streams initiated by the peer.
    #[serde(default)]
    pub peer_streams: u64,
    /// Number of the peer's streams that carry a group's appends.
    #[serde(default)]
    pub peer_sessions: u64,
    /// Time to establish this link, from the node's start or the loss of the previous link.
    pub established_in_ms: Option<u64>,
    /// Time from the first packet of the handshake until admission.
    pub handshake_ms: Option<u64>,
    /// Number of liveness probes received from the peer.
    #[serde(default)]
    pub probes: u64,
    /// The reason why the link is down.
    pub last_problem: Option<String>,
    /// `up`, `dialling`, `down` or `parked`.
    #[serde(default)]
    pub state: String,
    /// The close code of the last connection.
    pub last_code: Option<String>,
    /// The boot ID of the peer's incarnation.
    pub boot: Option<String>,
    /// The epoch of the peer's incarnation, which counts its starts.
    pub epoch: Option<u64>,
    /// The serial number of the certificate that the peer presented.
    pub certificate: Option<String>,
}

impl Status {
    /// Returns the IDs of the groups that this node reports leading.
    pub fn led(&self) -> Vec<u64> {
        let led = self.groups.iter().filter(|group| group.state == "leader");
        led.map(|group| group.group).collect()
    }
}

/// Returns the number of links established since the nodes started, counting each link at both
/// ends.
pub fn links_total(all: &[Status]) -> u64 {
    let links = all.iter().flat_map(|status| &status.links);
    links.map(|link| link.links_total).sum()
}

/// Describes the first thing that the cluster lacks to be healthy. Returns `None` if every pair of
/// nodes has a link, and every node knows a leader for each group that the leader itself confirms.
pub fn missing(all: &[Status]) -> Option<String> {
    let leaders: BTreeMap<u64, u64> = all
        .iter()
        .flat_map(|status| status.led().into_iter().map(|group| (group, status.node)))
        .collect();
    for status in all {
        if let Some(link) = status.links.iter().find(|link| !link.connected) {
            let why = link.last_problem.as_deref().unwrap_or("no error reported");
            return Some(format!(
                "a link between nodes {} and {} ({why})",
                status.node, link.peer
            ));
        }
        if status.links.len() + 1 < all.len() {
            return Some(format!(
                "links from node {} to some of its peers",
                status.node
            ));
        }
        for group in &status.groups {
            if let Some(why) = &group.stopped {
                return Some(format!(
                    "group {} on node {}, which has stopped: {why}",
                    group.group, status.node
                ));
            }
            let led_by = leaders.get(&group.group);
            if led_by.is_none() || group.leader.as_ref() != led_by {
                return Some(format!(
                    "a leader of group {} that node {} knows (it is {} in term {})",
                    group.group, status.node, group.state, group.term
                ));
            }
        }
    }
    None
}

/// Describes the first problem with the links. Returns `None` if each pair of nodes has exactly one
/// link, no connection is draining, and both ends report the same link ID.
pub fn not_one_link(all: &[Status]) -> Option<String> {
    for status in all {
        let node = status.node;
        for link in &status.links {
            let peer = link.peer;
            if (link.links, link.draining) != (1, 0) {
                return Some(format!(
                    "one link between nodes {node} and {peer}: {node} has {}, plus {} draining",
                    link.links, link.draining
                ));
            }
            let other = all.iter().find(|other| other.node == peer);
            let back = other.and_then(|other| other.links.iter().find(|back| back.peer == node));
            if back.is_none_or(|back| back.link_id != link.link_id) {
                return Some(format!("matching link IDs on nodes {node} and {peer}"));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(node: u64, leader: Option<u64>, connected: bool) -> Status {
        let state = if leader == Some(node) {
            "leader"
        } else {
            "follower"
        };
        let json = serde_json::json!({
            "node": node,
            "groups": [{ "group": 0, "state": state, "term": 1, "leader": leader, "committed": 1,
                         "applied": 1, "digest": "", "something": "new" }],
            "links": [{ "peer": 3 - node, "connected": connected, "dialled_by": 1, "links_max": 1,
                        "established_in_ms": 1, "handshake_ms": 1 }],
        });
        serde_json::from_value(json).unwrap()
    }

    #[test]
    fn both_ends_must_report_the_same_single_link() {
        let ends = |links: u64, draining: u64, id: &str| {
            let end = |node: u64, id: &str, links: u64, draining: u64| {
                let json = serde_json::json!({
                    "node": node, "groups": [],
                    "links": [{ "peer": 3 - node, "connected": true, "links": links,
                                "draining": draining, "links_max": 1, "link_id": id }],
                });
                serde_json::from_value(json).unwrap()
            };
            not_one_link(&[end(1, "a", 1, 0), end(2, id, links, draining)])
        };
        assert_eq!(ends(1, 0, "a"), None);
        for wrong in [
            ends(1, 0, "b"),
            ends(2, 0, "a"),
            ends(0, 0, "a"),
            ends(1, 1, "a"),
        ] {
            assert!(wrong.is_some_and(|wrong| wrong.contains("nodes ")));
        }
    }

    #[test]
    fn missing_links_and_leaders_are_described() {
        let (one, two) = (status(1, Some(1), true), status(2, Some(1), true));
        assert_eq!(missing(&[one.clone(), two.clone()]), None);
        let named = missing(&[one.clone(), status(2, Some(1), false)]).unwrap();
        assert!(named.contains("between nodes 2 and 1"), "{named}");
        let named = missing(&[one, status(2, None, true)]).unwrap();
        assert!(named.contains("group 0 that node 2"), "{named}");
        // A leader counts only if it reports itself as leader.
        assert!(missing(&[status(1, Some(2), true), two]).is_some());
    }
}
