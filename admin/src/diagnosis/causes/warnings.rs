//! The causes that do not stop a replica, and so never explain the trouble of a group.

use std::collections::BTreeSet;

use quicraft_manager::health::SymptomKind;

use super::Cause;
use crate::diagnosis::Step;
use crate::diagnosis::effects::Effect;
use crate::diagnosis::reported::ReportedError;
use crate::diagnosis::words::{nodes, nodes_do};
use crate::overview::Overview;

/// A health reason that only warns.
struct Warning {
    kind: SymptomKind,
    /// Describes the cause, given the nodes and the detail that the first of them reports.
    text: fn(&BTreeSet<u64>, &str) -> String,
    remedy: &'static str,
    effect: Effect,
}

const WARNINGS: [Warning; 5] = [
    Warning {
        kind: SymptomKind::TaskFailed,
        text: |ids, detail| format!("a background task has failed on {}: {detail}", nodes(ids)),
        remedy: "restart the node, and report this bug",
        effect: Effect::Unwell,
    },
    Warning {
        kind: SymptomKind::CannotRestart,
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
        kind: SymptomKind::LowMemory,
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
        kind: SymptomKind::LowDescriptors,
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
        kind: SymptomKind::WrongAddress,
        text: |_, detail| detail.to_owned(),
        remedy: "record the right address with `quicraft address`, or let UDP reach the node there",
        effect: Effect::Undialable,
    },
];

impl Warning {
    /// Returns the cause for the nodes that report this warning, if there are any.
    fn cause(&self, overview: &Overview) -> Option<Cause> {
        let reports: Vec<_> = overview
            .nodes
            .iter()
            .filter_map(|node| {
                let symptom = node.symptom(self.kind)?;
                Some((node.node, &symptom.detail))
            })
            .collect();
        let (_, first_detail) = reports.first()?;
        let ids = reports.iter().map(|(node, _)| *node).collect();
        let text = (self.text)(&ids, &ReportedError(first_detail).in_full());
        Some(Cause {
            details: reports
                .iter()
                .map(|(node, detail)| format!("node {node}: {detail}"))
                .collect(),
            ..Cause::new(text, self.remedy).affecting(self.effect, &ids)
        })
    }
}

/// Returns whether this module explains the symptoms of this `kind`.
pub(super) fn is_warning(kind: SymptomKind) -> bool {
    WARNINGS.iter().any(|warning| warning.kind == kind)
}

/// Returns one cause for each kind of warning that some nodes report.
pub(super) fn find(overview: &Overview) -> impl Iterator<Item = Cause> {
    WARNINGS
        .iter()
        .filter_map(|warning| warning.cause(overview))
}

/// Returns the cause for the nodes that run, but have not been added to the cluster.
pub(super) fn awaiting_addition(overview: &Overview) -> Option<Cause> {
    let waiting = &overview.awaiting_addition;
    if waiting.is_empty() {
        return None;
    }
    let ids = waiting.keys().copied().collect();
    let text = nodes_do(&ids, "is", "are") + " running, but not in the cluster";
    let step = Step::Add {
        nodes: waiting.clone().into_iter().collect(),
    };
    Some(Cause::with_step(text, step).affecting(Effect::Unready, &ids))
}

/// Returns the cause for the nodes that respond but have not shown that they are ready. It is used
/// only if no other cause was found, and keeps the status from being OK until these nodes report
/// that they are ready.
pub(super) fn unready(overview: &Overview) -> Option<Cause> {
    let ids: BTreeSet<_> = overview
        .responding_nodes()
        .filter(|node| {
            let vitals = node.vitals.as_ref();
            vitals.is_none_or(|vitals| vitals.is_ready == Some(false))
        })
        .map(|node| node.node)
        .collect();
    if ids.is_empty() {
        return None;
    }
    let cause = Cause::new(
        nodes_do(&ids, "does", "do") + " not report being ready",
        "wait a few seconds; if this lasts, read the node's `/readyz`, and see docs/runbook/not-ready.md",
    );
    Some(cause.affecting(Effect::Unready, &ids))
}
