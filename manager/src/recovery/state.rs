//! Computes the state of the new cluster from the state of the old one. This module does no I/O.
//!
//! The result is the state that a cluster has during its bootstrap: one member, and other nodes
//! that are still joining. The usual formation code then adds those nodes to their groups.

use std::collections::BTreeSet;

use super::RecoveryError;
use crate::{
    ClusterSpec, GroupName, Meta, MetaCommand, MetaReply, MetaState, NewGroup, NodeRecord,
    NodeStanding,
};

/// Checks the configured members.
pub(super) fn validate(spec: &ClusterSpec) -> Result<(), RecoveryError> {
    let mut ids = BTreeSet::new();
    for member in &spec.members {
        if !ids.insert(member.node) {
            let reason = format!("node {} is listed twice", member.node);
            return Err(RecoveryError::Members(reason));
        }
    }
    bootstrapped(spec.me, spec.members.clone()).map(drop)
}

/// Returns the state of a cluster that `me` has just bootstrapped with `members`.
fn bootstrapped(me: u64, mut members: Vec<NodeRecord>) -> Result<MetaState, RecoveryError> {
    let Some(own) = members.iter().position(|member| member.node == me) else {
        return Err(RecoveryError::Members(format!("node {me} is not listed")));
    };
    let meta = Meta::new();
    let bootstrap = MetaCommand::Found {
        uid: 1,
        founder: members.remove(own),
        joining: members,
        meta: NewGroup::new(GroupName::meta(), [me]),
        groups: Vec::new(),
    };
    match meta.apply(&bootstrap) {
        MetaReply::Done => Ok(MetaState::clone(&meta.state())),
        MetaReply::Refused(refusal) => Err(RecoveryError::Members(refusal.to_string())),
    }
}

/// Returns the state after a restore. It has the groups of `old`, and the members of `spec`.
pub(super) fn restored(old: &MetaState, spec: &ClusterSpec) -> Result<MetaState, RecoveryError> {
    let mut state = old.clone();
    state.abandon_operations();
    state.nodes = bootstrapped(spec.me, spec.members.clone())?.nodes;
    // The new nodes record their own zones, which may have other names.
    state.zones = None;

    let members: BTreeSet<_> = state.nodes.keys().copied().collect();
    let others: Vec<_> = members
        .iter()
        .copied()
        .filter(|&member| member != spec.me && !old.is_read_replica(member))
        .collect();
    let mut turns = others.iter().copied().cycle();
    for (name, group) in &mut state.groups {
        let listed = spec.groups.iter().find(|listed| listed.name == *name);
        if let Some(factor) = old.replication_factor(name) {
            // The restored node is added below, and rebalancing later moves its surplus replicas
            // away.
            let count = others.len().min(factor.saturating_sub(1));
            group.voters = turns.by_ref().take(count).collect();
            let is_meta = old.meta.as_ref() == Some(name);
            group.learners = if is_meta {
                &members - &group.voters
            } else {
                BTreeSet::new()
            };
        } else if let Some(listed) = listed {
            group.voters.clone_from(&listed.voters);
            group.learners = &listed.learners - &listed.voters;
        } else {
            group.voters.clone_from(&members);
            group.learners.clear();
        }
    }
    Ok(led_by(spec.me, state))
}

/// Returns the state after a recovery, in which all nodes of `old` except the `survivors` are
/// removed.
pub(super) fn recovered(
    old: &MetaState,
    spec: &ClusterSpec,
    survivors: &BTreeSet<u64>,
) -> Result<MetaState, RecoveryError> {
    let mut records = Vec::new();
    for &node in survivors {
        let stored = old
            .nodes
            .get(&node)
            .filter(|entry| matches!(entry.standing, NodeStanding::Joining | NodeStanding::Member))
            .map(|entry| &entry.record);
        if stored.is_none() && node != spec.me {
            continue;
        }
        let configured = spec.members.iter().find(|member| member.node == node);
        if let Some(record) = configured.or(stored) {
            records.push(record.clone());
        }
    }
    let remaining = bootstrapped(spec.me, records)?;

    let mut state = old.clone();
    state.abandon_operations();
    for entry in state.nodes.values_mut() {
        entry.standing = NodeStanding::Removed;
    }
    state.nodes.extend(remaining.nodes);
    if let Some(zones) = &mut state.zones {
        zones.vacating.clear();
    }
    Ok(led_by(spec.me, state))
}

/// Makes `me` a voter and the bootstrap node of every group, and unassigns the nodes that are not
/// in the cluster. Every read replica stays one, except for `me`, without which no group could start.
fn led_by(me: u64, mut state: MetaState) -> MetaState {
    state.is_restored = true;
    state.read_replicas.remove(&me);
    state.update_read_replicas();
    state.named.abandon_all();
    if let Some(replication) = &mut state.replication {
        replication.vacating.clear();
        replication.is_paused = false;
        // Drop the unfinished moves, and remove the nodes that they have demoted. Those nodes would
        // otherwise stay learners forever.
        for (name, moving) in std::mem::take(&mut replication.moves) {
            if let Some(node) = moving.from
                && let Some(group) = state.groups.get_mut(&name)
                && state.meta.as_ref() != Some(&name)
            {
                group.learners.remove(&node);
            }
        }
    }

    let admitted: BTreeSet<_> = state.admitted().map(|entry| entry.record.node).collect();
    debug_assert!(
        admitted.contains(&me),
        "the new voter must be in the cluster"
    );
    for group in state.groups.values_mut() {
        group.voters = &group.voters & &admitted;
        group.learners = &group.learners & &admitted;
        group.voters = &group.voters - &state.read_replicas;
        group.learners.extend(&state.read_replicas);
        group.voters.insert(me);
        group.learners.remove(&me);
        group.founder = me;
        group.founded = true;
    }
    state
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64, network: u8) -> NodeRecord {
        NodeRecord::new(id, [format!("10.0.{network}.{id}:4000")])
    }

    fn orders(shard: u32) -> GroupName {
        GroupName::parse(&format!("orders/{shard}")).unwrap()
    }

    /// Returns a cluster of five nodes. Node 5 is a learner in `orders/1`.
    fn old() -> MetaState {
        let meta = Meta::new();
        let mut second = NewGroup::new(orders(1), [1, 2, 4]);
        second.learners.insert(5);
        let found = MetaCommand::Found {
            uid: 7,
            founder: node(1, 0),
            joining: (2..=5).map(|id| node(id, 0)).collect(),
            meta: NewGroup::new(GroupName::meta(), 1..=5),
            groups: vec![NewGroup::new(orders(0), [1, 2, 3]), second],
        };
        for command in [found, MetaCommand::Seat { node: 4 }] {
            assert_eq!(meta.apply(&command), MetaReply::Done);
        }
        MetaState::clone(&meta.state())
    }

    fn voters(state: &MetaState) -> Vec<Vec<u64>> {
        let groups = state.groups.values();
        assert!(
            groups
                .clone()
                .all(|group| group.founded && group.learners.is_empty())
        );
        groups
            .map(|group| group.voters.iter().copied().collect())
            .collect()
    }

    #[test]
    fn a_restore_keeps_no_old_node_or_address() {
        let spec = ClusterSpec::new(2, [node(2, 1), node(8, 1), node(9, 1)]);
        let spec = spec.with_groups([NewGroup::new(orders(1), [9])]);
        let state = restored(&old(), &spec).unwrap();
        let records = state.nodes.values().map(|entry| entry.record.clone());
        assert_eq!(records.collect::<Vec<_>>(), spec.members);
        assert_eq!(voters(&state), [vec![2, 8, 9], vec![2, 8, 9], vec![2, 9]]);
        assert_eq!(restored(&state, &spec).unwrap(), state);
    }

    #[test]
    fn a_recovery_removes_the_lost_nodes_and_lets_other_survivors_rejoin() {
        use NodeStanding::{Joining, Member, Removed};
        let spec = ClusterSpec::new(5, [node(1, 0), node(5, 1)]);
        let survivors = BTreeSet::from([4, 5]);
        let state = recovered(&old(), &spec, &survivors).unwrap();
        let standings: Vec<_> = state.nodes.values().map(|entry| entry.standing).collect();
        assert_eq!(standings, [Removed, Removed, Removed, Joining, Member]);
        assert!(!state.nodes[&4].seated, "it starts with empty storage");
        assert_eq!(state.nodes[&5].record, node(5, 1));
        assert_eq!(voters(&state), [vec![4, 5], vec![5], vec![4, 5]]);
        assert_eq!(recovered(&state, &spec, &survivors).unwrap(), state);
    }

    /// Returns a cluster in which the nodes 4 and 5 are read replicas.
    fn old_with_read_replicas() -> MetaState {
        let mut old = old();
        old.read_replicas = [4, 5].into();
        for group in old.groups.values_mut() {
            group.voters = [1, 2, 3].into();
            group.learners = [4, 5].into();
        }
        old
    }

    fn assert_members(state: &MetaState, voters: &[u64], read_replicas: &[u64]) {
        assert!(state.read_replicas.iter().eq(read_replicas));
        for group in state.groups.values() {
            assert!(group.voters.iter().eq(voters), "{group:?}");
            assert!(group.learners.iter().eq(read_replicas), "{group:?}");
        }
    }

    #[test]
    fn a_restore_keeps_the_read_replicas_whose_ids_are_listed() {
        let spec = ClusterSpec::new(1, [1, 4, 8, 9].map(|id| node(id, 1)));
        let mut old = old_with_read_replicas();
        assert_members(&restored(&old, &spec).unwrap(), &[1, 8, 9], &[4]);

        let factors = &mut old.replication.get_or_insert_default().factors;
        factors.insert("orders".to_owned(), 3);
        assert_members(&restored(&old, &spec).unwrap(), &[1, 8, 9], &[4]);
    }

    #[test]
    fn a_recovery_makes_a_read_replica_vote_only_if_it_runs_there() {
        let old = old_with_read_replicas();
        let survivors = BTreeSet::from([3, 4, 5]);
        let recovered_on = |me| {
            let spec = ClusterSpec::new(me, [node(me, 0)]);
            recovered(&old, &spec, &survivors).unwrap()
        };
        assert_members(&recovered_on(3), &[3], &[4, 5]);
        assert_members(&recovered_on(4), &[3, 4], &[5]);
    }

    #[test]
    fn invalid_members_are_refused() {
        let same_address = NodeRecord::new(2, node(1, 0).addresses);
        for members in [
            vec![node(2, 0)],
            vec![node(1, 0), node(1, 1)],
            vec![node(1, 0), same_address],
        ] {
            assert!(validate(&ClusterSpec::new(1, members)).is_err());
        }
    }
}
