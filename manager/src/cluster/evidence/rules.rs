//! Decides whether the nodes' evidence allows a step that cannot be undone. Performs no I/O.

use std::collections::BTreeMap;

use super::{Evidence, Replica};
use crate::GroupName;
use crate::data::meta::{GroupRecord, MetaState, NodeStanding};
use crate::node::directory::NAMED_COUNT;

/// The result of asking a node for its evidence.
#[derive(Clone, Debug)]
pub(super) enum Response {
    Evidence(Evidence),
    /// The node's protocol version lacks the request.
    Outdated,
    Silent,
}

/// The response of each node, by node ID.
pub(super) type Responses = BTreeMap<u64, Response>;

/// A node that keeps the cluster from taking a step.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Obstacle {
    pub(super) node: u64,
    pub(super) cause: Cause,
}

/// The reason why a node is an [`Obstacle`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Cause {
    #[error("it does not respond; start it")]
    Silent,
    #[error("it runs release {0} again; upgrade it")]
    RolledBack(u64),
    #[error(
        "its replica of group {0} has failed; find the cause in its log, and then fix the release \
         or roll it back"
    )]
    Failed(GroupName),
    #[error("its replica of group {0} has not loaded its state and its log yet; try again later")]
    Starting(GroupName),
    #[error("it does not declare them; upgrade it first")]
    Undeclared,
    #[error("it declares {0} of them; declare the same number on all nodes")]
    OtherCount(u32),
    #[error("they are named on one node and numbered on another; declare them alike on all nodes")]
    OtherKind,
    #[error("it still declares them")]
    Declared,
    #[error(
        "it does not respond, and may still declare them; start it, or declare them again while \
         you remove it"
    )]
    MayDeclare,
    #[error("its version of Quicraft cannot report whether it declares them; upgrade it first")]
    Outdated,
}

impl Cause {
    /// Returns whether the cause may go away without an operator.
    pub(super) const fn may_pass(&self) -> bool {
        matches!(self, Self::Silent | Self::Starting(_) | Self::MayDeclare)
    }
}

/// Returns the evidence of the nodes that have provided any.
fn provided(responses: &Responses) -> impl Iterator<Item = (u64, &Evidence)> {
    responses
        .iter()
        .filter_map(|(&node, response)| match response {
            Response::Evidence(evidence) => Some((node, evidence)),
            Response::Outdated | Response::Silent => None,
        })
}

/// Allows a switch to `release` if no replica has stopped working with it.
///
/// An outdated node is no obstacle, because its version of Quicraft may switch without any evidence.
pub(super) fn switch(
    state: &MetaState,
    responses: &Responses,
    release: u64,
) -> Result<(), Obstacle> {
    for (&node, response) in responses {
        let cause = match response {
            Response::Silent => Cause::Silent,
            Response::Evidence(evidence) if evidence.release < release => {
                Cause::RolledBack(evidence.release)
            }
            Response::Evidence(_) | Response::Outdated => continue,
        };
        return Err(Obstacle { node, cause });
    }

    // Prefer a failure to a replica that is starting, because the latter may wait for the former.
    let mut starting = None;
    for (name, group) in &state.groups {
        if state.is_meta_group(name) {
            continue;
        }
        for (node, evidence) in provided(responses) {
            if group.role(node).is_none() {
                continue;
            }
            // A node that has not learned of its replica yet leaves it out.
            match evidence.replicas.get(&group.id) {
                Some(Replica::Running | Replica::FailedBefore | Replica::Unused) => {}
                Some(Replica::Failed) => {
                    let cause = Cause::Failed(name.clone());
                    return Err(Obstacle { node, cause });
                }
                // A joining node has no old state to load, and its addition may need the switch.
                Some(Replica::Starting) | None
                    if state.standing(node) == Some(NodeStanding::Joining) => {}
                Some(Replica::Starting) | None => {
                    if starting.is_none() && can_elect(group, responses) {
                        let cause = Cause::Starting(name.clone());
                        starting = Some(Obstacle { node, cause });
                    }
                }
            }
        }
    }
    starting.map_or(Ok(()), Err)
}

/// Returns whether `group` has a majority without the voters that are excused from running. Without a
/// leader, a replica cannot apply the end of its log.
fn can_elect(group: &GroupRecord, responses: &Responses) -> bool {
    let excused = provided(responses)
        .filter(|(node, _)| group.voters.contains(node))
        .filter_map(|(_, evidence)| evidence.replicas.get(&group.id))
        .filter(|replica| matches!(replica, Replica::FailedBefore | Replica::Unused))
        .count();
    excused * 2 < group.voters.len()
}

/// Allows the creation of groups in the family `name` if the nodes that respond declare it with `count`. A node that is down is no
/// obstacle, because it ignores the groups if it returns without the declaration.
pub(super) fn creation(responses: &Responses, name: &str, count: u32) -> Result<(), Obstacle> {
    for (node, evidence) in provided(responses) {
        let Some(declared) = &evidence.declared else {
            continue;
        };
        let cause = match declared.get(name) {
            Some(&own) if own == count => continue,
            Some(&own) if own == NAMED_COUNT || count == NAMED_COUNT => Cause::OtherKind,
            Some(&own) => Cause::OtherCount(own),
            None => Cause::Undeclared,
        };
        return Err(Obstacle { node, cause });
    }
    Ok(())
}

/// Allows the deletion of the family `name` if no node declares it.
///
/// A node without evidence is an obstacle, unless it is being removed, or the cluster has switched
/// past the last release that declared the family. The node can then only return without it.
pub(super) fn deletion(
    state: &MetaState,
    responses: &Responses,
    name: &str,
) -> Result<(), Obstacle> {
    let mut last_declared = None;
    for (node, evidence) in provided(responses) {
        let declared = evidence.declared.as_ref();
        if declared.is_some_and(|families| families.contains_key(name)) {
            let cause = Cause::Declared;
            return Err(Obstacle { node, cause });
        }
        last_declared = last_declared.max(evidence.last_declared.get(name).copied());
    }

    let active = state.release.map_or(0, |release| release.active);
    if last_declared.is_some_and(|release| release < active) {
        return Ok(());
    }
    for (&node, response) in responses {
        let cause = match response {
            Response::Evidence(_) => continue,
            _ if state.operations.removes(node) => continue,
            Response::Outdated => Cause::Outdated,
            Response::Silent => Cause::MayDeclare,
        };
        return Err(Obstacle { node, cause });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Replica::{Failed, FailedBefore, Running, Starting, Unused};
    use super::*;
    use crate::data::meta::{NodeEntry, NodeRecord, ReleaseState};

    const GROUP: u64 = 7;

    fn name() -> GroupName {
        GroupName::parse("orders/0").unwrap()
    }

    /// Returns a cluster at release 1, with one group on nodes 1 to 3.
    fn state() -> MetaState {
        let group = GroupRecord {
            id: GROUP,
            voters: [1, 2, 3].into(),
            learners: [].into(),
            founder: 1,
            founded: true,
        };
        MetaState {
            groups: [(name(), group)].into(),
            release: Some(ReleaseState {
                active: 1,
                is_held: false,
            }),
            ..MetaState::default()
        }
    }

    fn numbered(responses: impl IntoIterator<Item = Response>) -> Responses {
        (1..).zip(responses).collect()
    }

    fn holding(replica: Replica) -> Response {
        Response::Evidence(Evidence {
            release: 2,
            replicas: [(GROUP, replica)].into(),
            ..Evidence::default()
        })
    }

    /// Returns the response of a node that declares `count` orders now, and last did so in the
    /// release `last`.
    fn declaring(count: Option<u32>, last: Option<u64>) -> Response {
        let declared = count.map(|count| ("orders".to_owned(), count));
        let last_declared = last.map(|release| ("orders".to_owned(), release));
        Response::Evidence(Evidence {
            declared: Some(declared.into_iter().collect()),
            last_declared: last_declared.into_iter().collect(),
            ..Evidence::default()
        })
    }

    fn blocked(node: u64, cause: Cause) -> Result<(), Obstacle> {
        Err(Obstacle { node, cause })
    }

    #[test]
    fn switch_waits_for_every_replica_that_worked_before() {
        let decide = |replicas: [Replica; 3]| switch(&state(), &numbered(replicas.map(holding)), 2);
        assert_eq!(decide([Running, FailedBefore, Unused]), Ok(()));
        assert_eq!(decide([FailedBefore, Starting, FailedBefore]), Ok(()));
        assert_eq!(
            decide([Running, Starting, FailedBefore]),
            blocked(2, Cause::Starting(name()))
        );
        for others in [Starting, FailedBefore] {
            assert_eq!(
                decide([others, others, Failed]),
                blocked(3, Cause::Failed(name()))
            );
        }
    }

    #[test]
    fn switch_waits_for_a_joining_node_only_if_its_replica_has_failed() {
        let mut state = state();
        let entry = NodeEntry {
            record: NodeRecord::new(3, ["n3:7000"]),
            standing: NodeStanding::Joining,
            seated: true,
        };
        state.nodes.insert(3, entry);
        let decide = |third| switch(&state, &numbered([Running, Running, third].map(holding)), 2);
        assert_eq!(decide(Starting), Ok(()));
        assert_eq!(decide(Failed), blocked(3, Cause::Failed(name())));
    }

    #[test]
    fn switch_needs_evidence_from_the_new_release() {
        let decide = |third| {
            let responses = numbered([holding(Running), holding(Running), third]);
            switch(&state(), &responses, 2)
        };
        let without_replicas = |release| {
            Response::Evidence(Evidence {
                release,
                ..Evidence::default()
            })
        };
        assert_eq!(decide(Response::Outdated), Ok(()));
        assert_eq!(decide(Response::Silent), blocked(3, Cause::Silent));
        assert_eq!(
            decide(without_replicas(1)),
            blocked(3, Cause::RolledBack(1))
        );
        assert_eq!(
            decide(without_replicas(2)),
            blocked(3, Cause::Starting(name()))
        );
    }

    #[test]
    fn creation_needs_the_same_declaration_on_the_nodes_that_respond() {
        let decide = |second| creation(&numbered([declaring(Some(4), None), second]), "orders", 4);
        let named = declaring(Some(NAMED_COUNT), None);
        assert_eq!(decide(named), blocked(2, Cause::OtherKind));
        for second in [Response::Silent, Response::Outdated, holding(Running)] {
            assert_eq!(decide(second), Ok(()));
        }
        assert_eq!(decide(declaring(Some(4), None)), Ok(()));
        assert_eq!(
            decide(declaring(Some(5), None)),
            blocked(2, Cause::OtherCount(5))
        );
        assert_eq!(decide(declaring(None, None)), blocked(2, Cause::Undeclared));
    }

    #[test]
    fn deletion_needs_every_node_unless_the_active_release_has_dropped_the_family() {
        let decide = |last, second| {
            let responses = numbered([declaring(None, last), second]);
            deletion(&state(), &responses, "orders")
        };
        assert_eq!(decide(None, declaring(None, None)), Ok(()));
        assert_eq!(decide(Some(0), Response::Silent), Ok(()));
        assert_eq!(
            decide(Some(0), declaring(Some(1), None)),
            blocked(2, Cause::Declared)
        );
        for last in [None, Some(1), Some(2)] {
            assert_eq!(
                decide(last, Response::Silent),
                blocked(2, Cause::MayDeclare)
            );
            assert_eq!(
                decide(last, Response::Outdated),
                blocked(2, Cause::Outdated)
            );
        }
    }
}
