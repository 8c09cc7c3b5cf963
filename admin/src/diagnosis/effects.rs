//! The effects that a problem can have, in the order of their severity.

use std::collections::{BTreeMap, BTreeSet};

use quicraft_manager::GroupName;

use super::Severity;
use super::words::{join, nodes_do, sentence};

/// The number of groups that an effect names. Further groups are only counted.
const GROUPS_NAMED_MAX: usize = 3;

/// An effect on some groups or nodes, from worst to mildest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Effect {
    RefusingRequests,
    Unavailable,
    RefusingData,
    Differing,
    LockedOut,
    Degraded,
    Unready,
    Unlinked,
    AcceptingRevoked,
    RefusingCertificates,
    MayNotRestart,
    Expiring,
    RunningOut,
    Filling,
    Uncopyable,
    Growing,
    Lagging,
    Unsettled,
    Undialable,
    Unstable,
    Unwell,
    Unused,
}

impl Effect {
    pub(super) fn severity(self) -> Severity {
        // The variants are ordered from worst to mildest.
        if self <= Self::LockedOut {
            Severity::Critical
        } else {
            Severity::Warning
        }
    }

    /// Returns the verb phrase that describes the effect, in its singular and plural forms.
    const fn predicates(self) -> [&'static str; 2] {
        match self {
            Self::RefusingRequests => ["refuses all requests", "refuse all requests"],
            Self::Unavailable => ["is unavailable", "are unavailable"],
            Self::RefusingData => ["refuses new data", "refuse new data"],
            Self::Differing => ["has replicas that differ", "have replicas that differ"],
            Self::LockedOut => ["can neither restart nor reconnect"; 2],
            Self::Degraded => ["runs with fewer replicas", "run with fewer replicas"],
            Self::Unready => ["is not ready", "are not ready"],
            Self::Unlinked => ["cannot reach every node"; 2],
            Self::AcceptingRevoked => ["may accept revoked certificates"; 2],
            Self::RefusingCertificates => ["may refuse valid certificates"; 2],
            Self::MayNotRestart => ["may be unable to restart"; 2],
            Self::Expiring => ["will soon be unable to restart or reconnect"; 2],
            Self::RunningOut => ["may soon fail"; 2],
            Self::Undialable => ["cannot dial every member"; 2],
            Self::Filling => ["may run out of disk space"; 2],
            Self::Uncopyable => ["may be impossible to copy or back up"; 2],
            Self::Growing => [
                "has a log that keeps growing",
                "have logs that keep growing",
            ],
            Self::Lagging => ["has a replica that lags", "have a replica that lags"],
            Self::Unsettled => ["has the wrong members", "have the wrong members"],
            Self::Unstable => ["may hold needless elections"; 2],
            Self::Unused => ["is no longer used", "are no longer used"],
            Self::Unwell => ["needs attention", "need attention"],
        }
    }
}

/// The groups or the nodes that suffer one effect.
#[derive(Clone, Debug, Default)]
struct Subjects {
    groups: BTreeSet<GroupName>,
    nodes: BTreeSet<u64>,
}

/// The effects of one or more causes.
#[derive(Clone, Debug, Default)]
pub(super) struct Effects {
    subjects: BTreeMap<Effect, Subjects>,
}

impl Effects {
    pub(super) fn add_group(&mut self, effect: Effect, group: &GroupName) {
        let subjects = self.subjects.entry(effect).or_default();
        subjects.groups.insert(group.clone());
    }

    pub(super) fn add_node(&mut self, effect: Effect, node: u64) {
        let subjects = self.subjects.entry(effect).or_default();
        subjects.nodes.insert(node);
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (&effect, theirs) in &other.subjects {
            let own = self.subjects.entry(effect).or_default();
            own.groups.extend(theirs.groups.iter().cloned());
            own.nodes.extend(&theirs.nodes);
        }
    }

    pub(super) fn worst(&self) -> Option<Effect> {
        self.subjects.keys().next().copied()
    }

    /// Returns the groups that suffer any effect, sorted by name.
    pub(super) fn groups(&self) -> Vec<GroupName> {
        let groups: BTreeSet<_> = self
            .subjects
            .values()
            .flat_map(|subjects| subjects.groups.iter().cloned())
            .collect();
        groups.into_iter().collect()
    }

    /// Describes one effect, and counts its groups instead of naming them. If `total` is given, the
    /// count has the form "2 of 8 groups".
    pub(super) fn describe(&self, effect: Effect, total: Option<usize>) -> String {
        let subjects = self.subjects.get(&effect).cloned().unwrap_or_default();
        let [one, many] = effect.predicates();
        match (subjects.groups.len(), total) {
            (0, _) => nodes_do(&subjects.nodes, one, many),
            (1, None | Some(1)) => format!("1 group {one}"),
            (1, Some(total)) => format!("1 of {total} groups {one}"),
            (count, None) => format!("{count} groups {many}"),
            (count, Some(total)) => format!("{count} of {total} groups {many}"),
        }
    }

    /// Describes each effect, and names the first few of its groups.
    pub(super) fn sentences(&self) -> Vec<String> {
        let mut sentences = Vec::new();
        for (&effect, subjects) in &self.subjects {
            // Omit `Unready` if there are other effects, because the text of the cause already
            // implies that the node is not ready.
            if effect == Effect::Unready && self.subjects.len() > 1 {
                continue;
            }
            let mut text = self.describe(effect, None);
            if !subjects.groups.is_empty() {
                text = format!("{text}: {}", name_first_groups(&subjects.groups));
            }
            sentences.push(sentence(&text));
        }
        sentences
    }
}

/// Names the first few `groups`, and counts the others.
fn name_first_groups(groups: &BTreeSet<GroupName>) -> String {
    let mut names: Vec<_> = groups
        .iter()
        .take(GROUPS_NAMED_MAX)
        .map(ToString::to_string)
        .collect();
    if groups.len() > GROUPS_NAMED_MAX {
        names.push(format!("{} more", groups.len() - GROUPS_NAMED_MAX));
    }
    join(names, "and")
}
