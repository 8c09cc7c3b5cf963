//! Decides whether this node is a restarting member, the bootstrap node, a joining node, or a node
//! that lost its disk.
//!
//! This module does no I/O. It takes the local state and the peers' responses, and returns either
//! the next action or the reason why the node must not start.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::AskError;
use crate::data::error::ClusterError;
use crate::data::meta::NodeStanding;
use crate::requests::control::Identity;

/// This node's stored state and configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Disk {
    /// This node's ID.
    pub(in crate::cluster) me: u64,
    /// The cluster ID that the transport has stored, or 0 if there is none.
    pub(in crate::cluster) uid: u128,
    /// Whether the meta group's log and state are empty.
    pub(in crate::cluster) blank: bool,
    /// The configured members, including this node.
    pub(in crate::cluster) configured: BTreeSet<u64>,
    /// Whether the operator asserts that no cluster exists yet.
    pub(in crate::cluster) force_found: bool,
}

/// Each peer's response to an identity request, or the reason why the peer did not respond.
type Heard = BTreeMap<u64, Result<Identity, AskError>>;

/// The next action for this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The node is already a member and has restarted, so it can start its groups.
    Restart,
    /// The node bootstraps the cluster. `uid` is the cluster ID from an interrupted bootstrap, or 0
    /// if a new ID must be generated.
    Bootstrap { uid: u128 },
    /// The node joins an existing cluster. It stores the cluster ID `uid`, registers through one of
    /// the peers in `via`, and starts its groups.
    Register { uid: u128, via: Vec<u64> },
    /// The node cannot decide yet. The map gives the reason for waiting on each peer.
    Wait(BTreeMap<u64, String>),
}

/// Decides whether this node restarts, bootstraps, joins or waits. A node that has cluster data on
/// disk needs no responses from its peers.
pub(super) fn decide(disk: &Disk, heard: &Heard) -> Result<Verdict, ClusterError> {
    if !disk.blank {
        return Ok(Verdict::Restart);
    }
    if let Some(verdict) = known_to_a_cluster(disk, heard)? {
        return Ok(verdict);
    }

    let mut waits = BTreeMap::new();
    let mut mismatch = None;
    for &peer in disk.configured.iter().filter(|&&peer| peer != disk.me) {
        let reason = match heard.get(&peer) {
            Some(Ok(Identity::Empty { configured, .. })) => {
                if *configured != disk.configured && mismatch.is_none() {
                    mismatch = Some((peer, configured));
                }
                continue;
            }
            Some(Ok(Identity::Starting { .. } | Identity::Cluster { .. })) => {
                "it is starting".to_owned()
            }
            Some(Err(error)) => error.to_string(),
            None => "it was not asked yet".to_owned(),
        };
        waits.insert(peer, reason);
    }
    if let Some((peer, theirs)) = mismatch {
        let error = ClusterError::OtherMembers {
            peer,
            theirs: theirs.clone(),
            ours: disk.configured.clone(),
        };
        // Unless the bootstrap is forced, fail only once every peer has reported that it is empty.
        // New nodes may have different member lists if they are joining an existing cluster whose
        // members have not responded yet.
        if waits.is_empty() || disk.force_found {
            return Err(error);
        }
        waits.insert(peer, error.to_string());
    }

    let forced = forced_before(disk, heard);
    let is_forced = disk.force_found && forced.is_none();
    if is_forced || (is_bootstrap_node(disk.me, &disk.configured) && waits.is_empty()) {
        return Ok(Verdict::Bootstrap { uid: disk.uid });
    }

    let bootstrap_node = match forced {
        Some(peer) => Some(peer),
        None if waits.is_empty() => disk.configured.first().copied(),
        None => None,
    };
    if let Some(peer) = bootstrap_node {
        let reason = "it is the bootstrap node and has not bootstrapped the cluster yet";
        waits.insert(peer, reason.to_owned());
    }
    Ok(Verdict::Wait(waits))
}

/// Returns whether `me` is the bootstrap node: the configured member with the lowest ID.
pub(in crate::cluster) fn is_bootstrap_node(me: u64, configured: &BTreeSet<u64>) -> bool {
    configured.first() == Some(&me)
}

/// Returns the peer that should force a bootstrap instead of this node, if any. Among the peers
/// that responded that they force a bootstrap, this is the one with the lowest ID, provided that
/// the ID is lower than this node's.
///
/// Nodes often share one configuration that forces a bootstrap, and they must not each create a
/// separate cluster.
fn forced_before(disk: &Disk, heard: &Heard) -> Option<u64> {
    heard
        .range(..disk.me)
        .find(|(_, response)| matches!(response, Ok(Identity::Empty { forced: true, .. })))
        .map(|(&peer, _)| peer)
}

/// Decides what a node with an empty disk does when a peer already belongs to a cluster. Returns
/// `None` if no peer reports a cluster.
fn known_to_a_cluster(disk: &Disk, heard: &Heard) -> Result<Option<Verdict>, ClusterError> {
    let lost = |uid| Err(ClusterError::LostIdentity { node: disk.me, uid });
    let mut waits = BTreeMap::new();
    // The first cluster that would let this node register, and the peers that belong to it.
    let mut admitting = None;
    let mut via = Vec::new();
    for (&peer, response) in heard {
        let Ok(Identity::Cluster { uid, .. } | Identity::Starting { uid }) = *response else {
            continue;
        };
        if disk.uid != 0 && uid != disk.uid {
            return Err(ClusterError::OtherCluster {
                peer,
                theirs: uid,
                ours: disk.uid,
            });
        }
        let Ok(Identity::Cluster {
            standing, seated, ..
        }) = response
        else {
            waits.insert(peer, "it is starting".to_owned());
            continue;
        };
        match *standing {
            None => {
                let wait = "its cluster does not have this node; add it there with add_node or `quicraft add`";
                waits.insert(peer, wait.to_owned());
            }
            Some(standing @ (NodeStanding::Leaving | NodeStanding::Removed)) => {
                return Err(ClusterError::Gone {
                    node: disk.me,
                    standing,
                });
            }
            // A node stores the cluster ID before it registers, and part of the meta group's log
            // before it becomes a member. If that data is missing, the node has lost its disk.
            Some(NodeStanding::Joining) if *seated && disk.uid == 0 => return lost(uid),
            Some(NodeStanding::Member) if *seated => return lost(uid),
            Some(NodeStanding::Joining | NodeStanding::Member) => {
                let first_uid = *admitting.get_or_insert(uid);
                if first_uid == uid {
                    via.push(peer);
                }
            }
        }
    }

    match admitting {
        Some(uid) => Ok(Some(Verdict::Register { uid, via })),
        None if waits.is_empty() => Ok(None),
        None => Ok(Some(Verdict::Wait(waits))),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn disk(me: u64) -> Disk {
        Disk {
            me,
            uid: 0,
            blank: true,
            configured: BTreeSet::from([1, 2, 3]),
            force_found: false,
        }
    }

    type Answer = Result<Identity, AskError>;

    fn empty_and(forced: bool) -> Answer {
        Ok(Identity::Empty {
            configured: BTreeSet::from([1, 2, 3]),
            forced,
        })
    }

    fn empty() -> Answer {
        empty_and(false)
    }

    fn cluster(uid: u128, standing: Option<NodeStanding>, seated: bool) -> Answer {
        Ok(Identity::Cluster {
            uid,
            standing,
            seated,
        })
    }

    fn silent() -> Answer {
        Err(AskError::Call(crate::FactoryError::from("down").into()))
    }

    /// Returns the decision of `decide`, with any error converted to its message.
    fn decided(disk: &Disk, heard: &Heard) -> Result<Verdict, String> {
        decide(disk, heard).map_err(|stop| stop.to_string())
    }

    fn of(me: u64, heard: [Answer; 2]) -> Result<Verdict, String> {
        let peers = [1, 2, 3].into_iter().filter(|&peer| peer != me);
        decided(&disk(me), &peers.zip(heard).collect())
    }

    const JOINING: Option<NodeStanding> = Some(NodeStanding::Joining);
    const MEMBER: Option<NodeStanding> = Some(NodeStanding::Member);

    /// Protocol rule M5: only one node bootstraps, and only if no cluster exists.
    #[test]
    fn only_the_lowest_id_bootstraps_and_only_when_all_are_empty() {
        let found = Ok(Verdict::Bootstrap { uid: 0 });
        assert_eq!(of(1, [empty(), empty()]), found);
        assert!(
            matches!(of(1, [empty(), silent()]), Ok(Verdict::Wait(why)) if why.contains_key(&3))
        );
        assert!(
            matches!(of(2, [empty(), empty()]), Ok(Verdict::Wait(why)) if why.contains_key(&1))
        );
        let mut forced = disk(2);
        forced.force_found = true;
        let heard = BTreeMap::from([(1, silent()), (3, empty())]);
        assert_eq!(decided(&forced, &heard), found);
        // Even a forced node does not bootstrap if a peer has a cluster.
        let heard = BTreeMap::from([(1, silent()), (3, cluster(7, None, false))]);
        assert!(matches!(decided(&forced, &heard), Ok(Verdict::Wait(_))));
    }

    /// If all nodes force a bootstrap, the nodes that can reach each other form a single cluster.
    #[test]
    fn lowest_forced_node_bootstraps() {
        let mut forced = disk(2);
        forced.force_found = true;
        let found = Ok(Verdict::Bootstrap { uid: 0 });
        let before = BTreeMap::from([(1, empty_and(true)), (3, silent())]);
        assert!(
            matches!(decided(&forced, &before), Ok(Verdict::Wait(why)) if why.contains_key(&1))
        );
        let behind = BTreeMap::from([(1, silent()), (3, empty_and(true))]);
        assert_eq!(decided(&forced, &behind), found);
        // A lower peer that is waiting for a third node does not block a forced one.
        let waiting = BTreeMap::from([(1, empty()), (3, silent())]);
        assert_eq!(decided(&forced, &waiting), found);
    }

    #[test]
    fn interrupted_bootstrap_resumes_with_the_same_cluster_id() {
        let mut begun = disk(1);
        begun.uid = 7;
        let heard = BTreeMap::from([(2, empty()), (3, empty())]);
        assert_eq!(decided(&begun, &heard), Ok(Verdict::Bootstrap { uid: 7 }));
    }

    /// Protocol rules M3, M4: a node that registered earlier and now has no data has lost its disk.
    #[test]
    fn joining_node_is_admitted_unless_it_lost_its_disk() {
        let via = |via: &[u64]| {
            let via = via.to_vec();
            Ok(Verdict::Register { uid: 7, via })
        };
        let sit = via(&[2]);
        // Both peers are listed, because the first may have been removed without knowing it.
        let both = [cluster(7, JOINING, false), cluster(7, MEMBER, false)];
        assert_eq!(of(1, both), via(&[2, 3]));
        assert_eq!(of(1, [cluster(7, JOINING, false), silent()]), sit);
        // The cluster lists the node as a member before it has registered.
        assert_eq!(of(1, [cluster(7, MEMBER, false), silent()]), sit);
        let (node, uid) = (1, 7);
        let lost = Err(ClusterError::LostIdentity { node, uid }.to_string());
        assert_eq!(of(1, [cluster(7, JOINING, true), empty()]), lost);
        assert_eq!(of(1, [cluster(7, MEMBER, true), empty()]), lost);
        // A lagging peer does not hide what another peer knows.
        let both = [cluster(7, JOINING, false), cluster(7, MEMBER, true)];
        assert_eq!(of(1, both), lost);
        // The node stored the cluster ID, but was interrupted before it registered or received any
        // log.
        let mut begun = disk(1);
        begun.uid = 7;
        for seated in [false, true] {
            let heard = BTreeMap::from([(2, cluster(7, JOINING, seated))]);
            assert_eq!(decided(&begun, &heard), sit);
        }
        let heard = BTreeMap::from([(2, cluster(7, MEMBER, true))]);
        assert_eq!(decided(&begun, &heard), lost);
    }

    #[test]
    fn blank_node_waits_for_a_starting_peer() {
        let starting = Ok(Identity::Starting { uid: 7 });
        assert!(
            matches!(of(1, [starting, empty()]), Ok(Verdict::Wait(why)) if why.contains_key(&2))
        );
    }

    #[test]
    fn other_cluster_other_members_or_removal_is_an_error() {
        let mut ours = disk(1);
        ours.uid = 8;
        for theirs in [
            cluster(7, JOINING, false),
            Ok(Identity::Starting { uid: 7 }),
        ] {
            let heard = BTreeMap::from([(2, empty()), (3, theirs)]);
            assert!(matches!(
                decide(&ours, &heard),
                Err(ClusterError::OtherCluster {
                    peer: 3,
                    theirs: 7,
                    ours: 8
                })
            ));
        }
        let theirs = BTreeSet::from([2, 3]);
        let other = Ok(Identity::Empty {
            configured: theirs.clone(),
            forced: false,
        });
        let others = ClusterError::OtherMembers {
            peer: 3,
            theirs,
            ours: BTreeSet::from([1, 2, 3]),
        };
        let waits = [(2, "down".to_owned()), (3, others.to_string())];
        assert_eq!(
            of(1, [silent(), other.clone()]),
            Ok(Verdict::Wait(waits.into()))
        );
        assert_eq!(of(1, [empty(), other]), Err(others.to_string()));
        let standing = NodeStanding::Removed;
        let gone = ClusterError::Gone { node: 1, standing };
        let told = of(1, [cluster(7, Some(standing), true), empty()]);
        assert_eq!(told, Err(gone.to_string()));
    }

    #[test]
    fn restarting_member_needs_no_responses() {
        let mut member = disk(2);
        member.blank = false;
        assert_eq!(decided(&member, &BTreeMap::new()), Ok(Verdict::Restart));
    }

    fn heard() -> impl Strategy<Value = Answer> {
        let standing = prop_oneof![
            Just(None),
            Just(JOINING),
            Just(MEMBER),
            Just(Some(NodeStanding::Removed))
        ];
        prop_oneof![
            Just(empty()),
            Just(silent()),
            (1..3_u128).prop_map(|uid| Ok(Identity::Starting { uid })),
            (1..3_u128, standing, any::<bool>())
                .prop_map(|(uid, standing, seated)| cluster(uid, standing, seated)),
        ]
    }

    proptest! {
        /// Whatever the peers respond, a node never bootstraps a second cluster when one already
        /// exists. A node that should have data never starts with an empty disk.
        #[test]
        fn no_second_cluster_and_no_lost_disk(
            me in 1..4_u64,
            uid in 0..3_u128,
            force_found in any::<bool>(),
            answers in proptest::collection::vec(heard(), 2),
        ) {
            let mut disk = disk(me);
            disk.uid = uid;
            disk.force_found = force_found;
            let peers = [1, 2, 3].into_iter().filter(|&peer| peer != me);
            let heard: BTreeMap<_, _> = peers.zip(answers).collect();
            let belongs = heard.values().any(|heard| {
                matches!(heard, Ok(Identity::Starting { .. } | Identity::Cluster { .. }))
            });
            let lost = heard.values().any(|heard| {
                matches!(heard, Ok(Identity::Cluster { standing: MEMBER, seated: true, .. }))
            });
            match decide(&disk, &heard) {
                Ok(Verdict::Bootstrap { .. }) => prop_assert!(!belongs),
                Ok(Verdict::Register { .. }) => prop_assert!(!lost),
                Ok(Verdict::Restart) => prop_assert!(false, "it is blank"),
                Ok(Verdict::Wait(why)) => prop_assert!(!why.is_empty()),
                Err(_) => prop_assert!(belongs),
            }
        }
    }
}
