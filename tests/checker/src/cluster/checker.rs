//! Compares each observation of a cluster with all earlier ones.

use std::collections::{BTreeMap, BTreeSet};

use super::group::Group;
use super::limits::Limits;
use super::links::Links;
use super::observation::{GroupView, NodeView, Observation};
use super::violation::Violation;

/// Every node's view of one group.
type Views<'a> = Vec<(&'a NodeView, &'a GroupView)>;

/// Checks the invariants of one cluster across a series of observations.
///
/// Memory use is linear in three quantities: the distinct log entries ever observed (about 200
/// bytes each per group, plus 48 for each node that still has the entry), the applied indexes at
/// which a digest was observed (56 bytes each), and the terms that had a leader. It does not grow
/// with the number of observations.
#[derive(Debug)]
pub struct ClusterChecker {
    limits: Limits,
    groups: BTreeMap<u64, Group>,
    links: Links,
}

impl ClusterChecker {
    /// Creates a checker with no observations.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            groups: BTreeMap::new(),
            links: Links::default(),
        }
    }

    /// Compares `observation` with all earlier ones and records it.
    ///
    /// Returns the violations in a deterministic order. A violation that persists is reported
    /// again, so a run should stop at the first one.
    #[must_use = "violations are only reported through the return value"]
    pub fn observe(&mut self, observation: &Observation) -> Vec<Violation> {
        let mut found = Vec::new();
        let views = by_group(observation);
        for (id, views) in &views {
            self.groups
                .entry(*id)
                .or_default()
                .observe(views, &mut found);
        }
        self.links.observe(observation, &self.limits, &mut found);
        self.counts(observation, &mut found);
        self.leaders(observation, &mut found);
        found
    }

    /// Checks that all nodes of each group have applied the same entries and have the same state.
    ///
    /// Call this at the end of a run, once the cluster has healed and is idle. It ignores earlier
    /// observations.
    pub fn converged(&self, observation: &Observation) -> Vec<Violation> {
        let mut found = Vec::new();
        for (group, views) in by_group(observation) {
            let Some((first, is)) = views.iter().min_by_key(|(node, _)| node.node) else {
                continue;
            };
            for (second, other) in &views {
                let digests_differ = is.digest.zip(other.digest).is_some_and(|(a, b)| a != b);
                if other.applied != is.applied || digests_differ {
                    found.push(Violation::NotConverged {
                        group,
                        first: first.node,
                        first_applied: is.applied,
                        second: second.node,
                        second_applied: other.applied,
                    });
                }
            }
        }
        found
    }

    /// Checks that every count is within its bound.
    fn counts(&self, observation: &Observation, found: &mut Vec<Violation>) {
        let healed = observation
            .healed_since
            .map(|since| observation.at.saturating_sub(since));
        for node in &observation.nodes {
            for count in &node.counts {
                let bounds = self
                    .limits
                    .counts
                    .iter()
                    .filter(|bound| bound.what == count.what);
                for bound in bounds {
                    let is_at_rest = healed.is_some_and(|healed| healed >= bound.rest_after);
                    let resting = bound.at_rest.filter(|_| is_at_rest);
                    let at_most = resting.map_or(bound.at_most, |rest| rest.min(bound.at_most));
                    if count.value > at_most {
                        found.push(Violation::CountExceeded {
                            node: node.node,
                            what: count.what,
                            value: count.value,
                            at_most,
                            at_rest: at_most < bound.at_most,
                        });
                    }
                }
            }
        }
    }

    /// Checks that every group has a leader soon after healing.
    fn leaders(&mut self, observation: &Observation, found: &mut Vec<Violation>) {
        let needed: BTreeSet<u64> = match &self.limits.groups {
            Some(groups) => groups.iter().copied().collect(),
            None => self.groups.keys().copied().collect(),
        };
        for id in needed {
            let group = self.groups.entry(id).or_default();
            if observation.is_led(id) {
                group.led_at = Some(observation.at);
                continue;
            }
            let Some(healed) = observation.healed_since else {
                continue;
            };
            let since = group.led_at.unwrap_or_default().max(healed);
            let lasted = observation.at.saturating_sub(since);
            if lasted > self.limits.leader_within {
                found.push(Violation::NoLeader { group: id, lasted });
            }
        }
    }
}

fn by_group(observation: &Observation) -> BTreeMap<u64, Views<'_>> {
    let mut groups: BTreeMap<u64, Views<'_>> = BTreeMap::new();
    for node in &observation.nodes {
        for view in &node.groups {
            groups.entry(view.group).or_default().push((node, view));
        }
    }
    groups
}
