//! The causes that do not stop a replica, and so never explain the trouble of a group.

use std::collections::BTreeSet;

use super::Cause;
use crate::diagnosis::Step;
use crate::diagnosis::effects::Effect;
use crate::diagnosis::words::{in_full, nodes, nodes_do};
use crate::overview::Overview;

/// A health reason that only warns.
struct Warning {
    label: &'static str,
    /// Describes the cause, given the nodes and the detail that the first of them reports.
    text: fn(&BTreeSet<u64>, &str) -> String,
    remedy: &'static str,
    effect: Effect,
}

const WARNINGS: [Warning; 5] = [
    Warning {
        label: "task_failed",
        text: |ids, detail| format!("a background task has failed on {}: {detail}", nodes(ids)),
        remedy: "restart the node, and report this bug",
        effect: Effect::Unwell,
    },
    Warning {
        label: "cannot_restart",
        text: |ids, detail| {
            format!(
                "{} lost files that a restart needs: {detail}",
                nodes_do(ids, "has", "have")
            )
        },
        remedy: "run `quicraft backup` before you stop any node, and then follow docs/runbook/lost-files.md",
        effect: Effect::MayNotRestart,
    },
    Warning {
        label: "low_memory",
        text: |ids, detail| {
            format!(
                "{} running out of memory: {detail}",
                nodes_do(ids, "is", "are")
            )
        },
        remedy: "raise the memory limit, or delete data",
        effect: Effect::RunningOut,
    },
    Warning {
        label: "low_descriptors",
        text: |ids, detail| {
            format!(
                "{} running out of file descriptors: {detail}",
                nodes_do(ids, "is", "are")
            )
        },
        remedy: "raise the limit on open files, or close some connections",
        effect: Effect::RunningOut,
    },
    Warning {
        label: "wrong_address",
        text: |_, detail| detail.to_owned(),
        remedy: "record the right address with `quicraft address`, or let UDP reach the node there",
        effect: Effect::Undialable,
    },
];

/// Returns whether this module explains the symptoms with this label.
pub(super) fn is_warning(label: &str) -> bool {
    WARNINGS.iter().any(|warning| warning.label == label)
}

/// Returns one cause for each kind of warning that some nodes report.
pub(super) fn find(overview: &Overview) -> impl Iterator<Item = Cause> {
    WARNINGS.iter().filter_map(|warning| {
        let reports = overview.nodes.iter().filter_map(|node| {
            let mut symptoms = node.vitals.as_ref()?.symptoms.iter();
            let symptom = symptoms.find(|symptom| symptom.reason == warning.label)?;
            Some((node.node, &symptom.detail))
        });
        let ids = reports.clone().map(|(node, _)| node).collect();
        let (_, first) = reports.clone().next()?;
        let cause = Cause::new((warning.text)(&ids, &in_full(first)), warning.remedy);
        Some(Cause {
            details: reports
                .map(|(node, detail)| format!("node {node}: {detail}"))
                .collect(),
            ..cause.affecting(warning.effect, &ids)
        })
    })
}

/// Returns the cause for the nodes that run, but have not been added to the cluster.
pub(super) fn awaiting_addition(overview: &Overview) -> Option<Cause> {
    let waiting = &overview.awaiting_addition;
    let ids: BTreeSet<_> = waiting.keys().copied().collect();
    let text = nodes_do(&ids, "is", "are") + " running, but not in the cluster";
    let nodes = waiting.clone().into_iter().collect();
    (!ids.is_empty())
        .then(|| Cause::with_step(text, Step::Add { nodes }).affecting(Effect::Unready, &ids))
}

/// Returns the cause for the nodes that respond but have not shown that they are ready. It applies only if
/// nothing else is wrong, so that the status is never OK without that evidence.
pub(super) fn unready(overview: &Overview) -> Option<Cause> {
    let responding = overview.nodes.iter().filter(|node| node.silent.is_none());
    let unready = responding.filter(|node| match &node.vitals {
        Some(vitals) => vitals.is_ready == Some(false),
        // An overview from an earlier version has neither vitals nor versions.
        None => node.version.is_some(),
    });
    let ids: BTreeSet<_> = unready.map(|node| node.node).collect();
    let cause = Cause::new(
        nodes_do(&ids, "does", "do") + " not report being ready",
        "wait a few seconds; if this lasts, read the node's `/readyz`, and see docs/runbook/not-ready.md",
    );
    (!ids.is_empty()).then(|| cause.affecting(Effect::Unready, &ids))
}
