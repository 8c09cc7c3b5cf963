//! The results of the `killed-changes` job, as a table and as JSON.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::Serialize;

use super::options::KilledChangesOptions;
use super::plan::{Change, Pair};
use crate::cluster::Proof;
use crate::report::{Outcome, lasting_faults, seconds_of, table};

/// The result of one change.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct PairReport {
    /// The change's number, starting at 1.
    pub pair: usize,
    /// `add` or `remove`.
    pub change: &'static str,
    /// The node that was added or removed.
    pub node: u64,
    /// The node that drove the change and was told to abort.
    pub killed_node: u64,
    /// The node that was asked to complete the change.
    pub other_node: u64,
    /// `before` or `after`.
    pub when: &'static str,
    /// The step at which to abort.
    pub step: String,
    /// The group, for a per-group step.
    pub group: Option<String>,
    /// Whether the change reached the abort point and the node aborted.
    pub met: bool,
    /// Time from the first request until the process exited.
    pub killed_seconds: f64,
    /// Time from the first request until other nodes had twice confirmed the change.
    pub finished_seconds: f64,
    /// Time from the first request until the aborted node had reconnected and caught up.
    pub seconds: f64,
}

impl PairReport {
    pub(super) fn new(number: usize, pair: &Pair, node: u64) -> Self {
        Self {
            pair: number,
            change: match pair.change {
                Change::Add => "add",
                Change::Remove(_) => "remove",
            },
            node,
            killed_node: pair.killed,
            other_node: pair.other,
            when: if pair.at.done { "after" } else { "before" },
            step: pair.at.step_name(),
            group: pair.at.group.as_ref().map(ToString::to_string),
            met: false,
            killed_seconds: 0.0,
            finished_seconds: 0.0,
            seconds: 0.0,
        }
    }
}

impl fmt::Display for PairReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            pair, change, node, ..
        } = self;
        let (killed, when, step) = (self.killed_node, self.when, &self.step);
        write!(
            f,
            "change {pair}: {change} node {node}; node {killed} aborts {when} {step}"
        )?;
        self.group
            .iter()
            .try_for_each(|group| write!(f, " of {group}"))
    }
}

/// The raw results from which the report is built.
#[derive(Debug)]
pub(super) struct Findings {
    pub(super) took: Duration,
    pub(super) pairs: Vec<PairReport>,
    pub(super) members: Vec<u64>,
    pub(super) members_wrong: Option<String>,
    pub(super) proof: Proof,
    pub(super) faults: Vec<String>,
}

/// The results of the `killed-changes` job.
#[derive(Debug, Clone, Serialize)]
#[non_exhaustive]
pub struct KilledChangesReport {
    /// Number of Raft groups, excluding the meta group.
    pub groups: u64,
    /// The seed for changes, keys and values.
    pub seed: u64,
    /// Number of kills requested.
    pub kills_wanted: usize,
    /// Number of nodes that aborted during a change.
    pub kills: usize,
    /// Number of changes that completed without reaching their abort point.
    pub not_met: usize,
    /// Number of distinct abort points reached. A point is before or after a step of one kind of
    /// change.
    pub places: usize,
    /// The result of each change.
    pub pairs: Vec<PairReport>,
    /// The final members.
    pub members: Vec<u64>,
    /// A description of the mismatch if a node reports different members.
    pub members_wrong: Option<String>,
    /// Number of acknowledged writes.
    pub writes_acked: u64,
    /// Number of attempts with an unknown outcome. Each was retried until it was acknowledged.
    pub writes_unknown: u64,
    /// Number of retried attempts, including those with an unknown outcome.
    pub retries: u64,
    /// Number of acknowledged writes that are missing or different on some node.
    pub writes_lost: u64,
    /// Groups whose digests differ between nodes at the same applied index.
    pub digests_differ: Vec<u64>,
    /// The highest number of simultaneous links seen between any two nodes.
    pub links_max: u64,
    /// Number of elections in all groups, excluding the first in each.
    pub elections: u64,
    /// The duration of the whole job.
    pub seconds: f64,
    /// Problems that did not abort the job.
    pub faults: Vec<String>,
}

impl KilledChangesReport {
    /// Builds the report from the results of the job's steps.
    pub(super) fn new(options: &KilledChangesOptions, found: Findings) -> Self {
        let met = || found.pairs.iter().filter(|pair| pair.met);
        let places = met().map(|pair| (pair.change, pair.when, &pair.step));
        let places = places.collect::<BTreeSet<_>>().len();
        let kills = met().count();
        Self {
            groups: options.groups,
            seed: options.seed,
            kills_wanted: options.pairs,
            kills,
            not_met: found.pairs.len() - kills,
            places,
            pairs: found.pairs,
            members: found.members,
            members_wrong: found.members_wrong,
            writes_acked: found.proof.written,
            writes_unknown: found.proof.totals.unknown,
            retries: found.proof.totals.retries,
            writes_lost: found.proof.lost,
            digests_differ: found.proof.digests_differ,
            links_max: found.proof.links_max,
            elections: found.proof.elections,
            seconds: seconds_of(found.took),
            faults: found.faults,
        }
    }
}

impl Outcome for KilledChangesReport {
    fn json(&self) -> serde_json::Result<String> {
        serde_json::to_string(self)
    }

    fn faults(&self) -> Vec<String> {
        let mut faults = self.faults.clone();
        if self.kills != self.kills_wanted {
            let (kills, wanted) = (self.kills, self.kills_wanted);
            faults.push(format!(
                "{kills} nodes aborted during a change, expected {wanted}"
            ));
        }
        if let Some(wrong) = &self.members_wrong {
            faults.push(format!("wrong membership; missing: {wrong}"));
        }
        faults.extend(lasting_faults(
            self.writes_lost,
            &self.digests_differ,
            self.links_max,
        ));
        faults
    }

    fn table(&self) -> String {
        let pairs = self.pairs.iter().map(|pair| {
            let end = if pair.met {
                "completed"
            } else {
                "ABORT POINT NOT REACHED, completed"
            };
            let (finished, seconds) = (pair.finished_seconds, pair.seconds);
            let took = format!("{end} in {finished} s, recovered after {seconds} s");
            (pair.to_string(), took)
        });
        let kills = format!("{}, {}", self.kills, self.places);
        let rest = [
            ("kills, distinct abort points", kills),
            ("members", format!("{:?}", self.members)),
            ("writes acknowledged", self.writes_acked.to_string()),
            ("writes lost", self.writes_lost.to_string()),
            ("elections", self.elections.to_string()),
            ("total time", format!("{} s", self.seconds)),
        ];
        table(pairs.chain(rest.map(|(name, value)| (name.to_owned(), value))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> KilledChangesReport {
        KilledChangesReport {
            groups: 1,
            seed: 1,
            kills_wanted: 2,
            kills: 2,
            not_met: 1,
            places: 2,
            pairs: Vec::new(),
            members: vec![1, 2, 3],
            members_wrong: None,
            writes_acked: 9,
            writes_unknown: 1,
            retries: 1,
            writes_lost: 0,
            digests_differ: Vec::new(),
            links_max: 1,
            elections: 5,
            seconds: 9.0,
            faults: Vec::new(),
        }
    }

    #[test]
    fn each_violated_invariant_is_a_fault() {
        assert_eq!(report().faults(), Vec::<String>::new());
        for change in [
            (|report| report.kills = 1) as fn(&mut KilledChangesReport),
            |report| report.members_wrong = Some("kv/0".to_owned()),
            |report| report.writes_lost = 1,
            |report| report.digests_differ = vec![0],
            |report| report.links_max = 2,
            |report| report.faults = vec!["the node exited without aborting".to_owned()],
        ] {
            let mut wrong = report();
            change(&mut wrong);
            assert_eq!(wrong.faults().len(), 1);
        }
    }
}
