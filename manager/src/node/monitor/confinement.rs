//! Decides whether the trouble of some groups takes the whole node out of service. This module does
//! no I/O.
//!
//! A node is ready if sending it requests is as good as sending them to another node. A group that
//! no node can serve therefore does not make this node unready. Trouble that only this node has
//! does make it unready, but only while most nodes have no trouble, so that a load balancer is
//! never left without nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::assess::Assessment;
use crate::observation::peers::{Table, Trouble, VoterState};
use crate::{GroupName, GroupRecord, MetaState};

/// The facts about a node whose groups may be in trouble.
#[derive(Clone, Copy)]
pub(super) struct Situation<'a> {
    pub(super) me: u64,
    pub(super) cluster: &'a MetaState,
    pub(super) table: &'a Table,
    pub(super) groups: &'a Assessment,
    /// The groups whose local replicas differ from the majority.
    pub(super) outvoted: &'a [GroupName],
    /// Whether the node has been ready since it started.
    pub(super) has_served: bool,
}

/// The effect of the groups' trouble on their node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Verdict {
    /// Whether the node has trouble in a group that other nodes serve.
    pub(super) is_impaired: bool,
    /// Whether the node stays ready despite the trouble.
    pub(super) is_confined: bool,
    /// The groups whose local replicas cannot serve, although another replica can.
    pub(super) bypassed: BTreeSet<GroupName>,
}

impl Situation<'_> {
    pub(super) fn verdict(self) -> Verdict {
        let Self {
            me,
            cluster,
            groups,
            ..
        } = self;
        // Count a peer as up if only this node cannot reach it, because that peer still serves the
        // other nodes.
        let table = self.table.clone().seen_by_peers();
        let is_served = |name: &GroupName| match cluster.groups.get(name) {
            Some(record) => cluster.is_meta_group(name) || self.is_served_elsewhere(&table, record),
            None => true,
        };

        let unable = groups.failed.keys().chain(&groups.catching_up);
        let unopened = groups
            .starting
            .keys()
            .filter(|name| self.has_failed_on(me, name));
        let bypassed = unable
            .clone()
            .chain(unopened)
            .chain(self.outvoted)
            .filter(|name| is_served(name))
            .cloned()
            .collect();

        // An outvoted replica does not count as absent. It still votes, so the next node of a
        // rolling restart need not wait for it.
        let absent = unable
            .chain(&groups.no_quorum)
            .chain(groups.starting.keys());
        let mut served_elsewhere = BTreeSet::new();
        let mut unserved: BTreeSet<_> = groups.no_quorum.iter().collect();
        for name in absent {
            if is_served(name) {
                served_elsewhere.insert(name);
            } else {
                unserved.insert(name);
            }
        }

        let is_impaired = !served_elsewhere.is_empty() || !self.outvoted.is_empty();
        let is_cut_off = match &cluster.meta {
            Some(meta) => served_elsewhere.contains(meta),
            None => true,
        };
        // Add one for the meta group, because it serves no clients.
        let serves_nothing = unserved.len() + 1 >= cluster.groups.len();
        let is_starting = !self.has_served && !served_elsewhere.is_empty();
        let cannot_serve = is_cut_off || serves_nothing || is_starting;
        let should_step_aside = || is_impaired && self.is_spare();
        let is_unready = cannot_serve || should_step_aside();
        Verdict {
            is_impaired,
            is_confined: !is_unready,
            bypassed,
        }
    }

    /// Returns whether a group has a working majority, and another voter that serves.
    fn is_served_elsewhere(self, table: &Table, group: &GroupRecord) -> bool {
        let verdict = table.verdict(group.id, group.voters.iter().copied());
        let has_working_peer = verdict
            .serving()
            .any(|voter| voter.node != self.me && voter.state == VoterState::Working);
        has_working_peer || !group.founded
    }

    /// Returns whether most members have no trouble of their own, and can take this node's requests.
    fn is_spare(self) -> bool {
        let members = self
            .cluster
            .nodes
            .keys()
            .copied()
            .filter(|&node| self.cluster.is_full_member(node));
        let sound = members
            .clone()
            .filter(|&node| node != self.me && self.table.is_sound(node));
        sound.count() * 2 > members.count()
    }

    fn has_failed_on(self, node: u64, group: &GroupName) -> bool {
        self.cluster
            .groups
            .get(group)
            .is_some_and(|record| self.table.trouble(node, record.id) == Some(Trouble::Failed))
    }

    /// Returns whether `group` has failed on another node too. The cause is then in the group's log,
    /// so a restart would not remove it.
    pub(super) fn has_failed_elsewhere(self, group: &GroupName) -> bool {
        self.cluster
            .holders(group)
            .any(|node| node != self.me && self.has_failed_on(node, group))
    }
}

/// The registered nodes that some peer reports as down, each with the time when this node first saw
/// such a report.
#[derive(Debug, Default)]
pub(super) struct Missed {
    since: BTreeMap<u64, Instant>,
}

impl Missed {
    /// Returns the nodes whose new groups a starting node need not wait for. A bootstrap node is never
    /// replaced once it has registered, so its new groups may be unable to start until it returns.
    ///
    /// A node is returned only after it has been reported down for the time `grace`, because a
    /// peer's report may date from before that node started.
    pub(super) fn update(
        &mut self,
        cluster: &MetaState,
        table: &Table,
        grace: Duration,
        now: Instant,
    ) -> BTreeSet<u64> {
        // Keep waiting if only the meta group is bootstrapped, because this node could then serve
        // nothing.
        let bootstrapped = cluster.groups.values().filter(|group| group.founded);
        let serves = bootstrapped.count() > 1;
        let mut missed = BTreeMap::new();
        for (&node, entry) in &cluster.nodes {
            if serves && entry.seated && table.is_reported_down(node) {
                let since = self.since.get(&node).copied().unwrap_or(now);
                missed.insert(node, since);
            }
        }
        self.since = missed;

        self.since
            .iter()
            .filter(|&(_, &since)| now - since >= grace)
            .map(|(&node, _)| node)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::plan::voters::factor_tests::cluster;

    /// Returns whether node 1 stays ready, after `trouble` has put its first shard into some list.
    fn is_ready(
        cluster: &MetaState,
        table: &Table,
        has_served: bool,
        trouble: impl Fn(&mut Assessment, GroupName),
    ) -> bool {
        let mut groups = Assessment::default();
        trouble(&mut groups, first(cluster).0.clone());
        let (me, groups, outvoted) = (1, &groups, &[]);
        let situation = Situation {
            me,
            cluster,
            table,
            groups,
            outvoted,
            has_served,
        };
        situation.verdict().is_confined
    }

    fn first(cluster: &MetaState) -> (&GroupName, &GroupRecord) {
        cluster
            .groups
            .iter()
            .find(|it| it.0.shard().is_some())
            .unwrap()
    }

    fn fail(groups: &mut Assessment, name: GroupName) {
        groups.failed.insert(name, String::new());
    }

    #[test]
    fn failed_replica_takes_its_node_out_only_if_most_nodes_are_better() {
        let cluster = cluster(3, 3, 4).state();
        let failed_on = |nodes: &[u64]| {
            let failure = (first(&cluster).1.id, Trouble::Failed);
            Table::default().with(nodes, |it| {
                Arc::make_mut(&mut it.condition).troubles.extend([failure])
            })
        };
        assert!(!is_ready(&cluster, &failed_on(&[1]), true, fail));
        assert!(is_ready(&cluster, &failed_on(&[1, 2]), false, fail));
        let both = failed_on(&[1]).with(&[2], |it| {
            Arc::make_mut(&mut it.condition).is_impaired = true
        });
        assert!(is_ready(&cluster, &both, true, fail));
        assert!(
            !is_ready(&cluster, &both, false, fail),
            "a rolling restart must wait"
        );
    }

    #[test]
    fn bootstrap_node_is_not_awaited_once_a_peer_has_missed_it_for_the_grace_period() {
        let mut cluster = MetaState::clone(&cluster(3, 7, 4).state());
        cluster.nodes.get_mut(&2).unwrap().seated = true;
        let table = Table::default().with(&[4], |it| {
            Arc::make_mut(&mut it.condition).down = [2, 3].into()
        });
        let (mut missed, start) = (Missed::default(), Instant::now());
        let mut absent_at = |seconds, cluster: &MetaState, table: &Table| {
            let now = start + Duration::from_secs(seconds);
            Vec::from_iter(missed.update(cluster, table, Duration::from_secs(3), now))
        };
        assert!(absent_at(0, &cluster, &table).is_empty());
        assert_eq!(absent_at(3, &cluster, &table), [2]);
        assert!(absent_at(4, &cluster, &Table::default()).is_empty());
        assert!(absent_at(5, &cluster, &table).is_empty());
        cluster.groups.retain(|name, _| name.shard().is_none());
        assert!(absent_at(9, &cluster, &table).is_empty());
    }

    #[test]
    fn lost_quorum_keeps_a_node_ready_unless_it_is_cut_off_or_serves_nothing() {
        let lose = |groups: &mut Assessment, name| groups.no_quorum.push(name);
        let (large, small) = (cluster(3, 7, 4).state(), cluster(3, 7, 1).state());
        let dead = Table::down(&[2, 3]).with(&[4], |it| {
            Arc::make_mut(&mut it.condition).down = [2, 3].into()
        });
        assert!(is_ready(&large, &dead, false, lose));
        assert!(!is_ready(&small, &dead, true, lose));
        assert!(
            !is_ready(&large, &Table::down(&[2, 3]), true, lose),
            "only this node misses them"
        );
        let with_meta =
            |groups: &mut Assessment, name| groups.no_quorum = vec![GroupName::meta(), name];
        assert!(!is_ready(&large, &dead, true, with_meta));
    }
}
