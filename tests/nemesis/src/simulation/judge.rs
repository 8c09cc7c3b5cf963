//! Checks what the clients were told against each other, and against the data of the cluster.

use quicraft_checker::history::{History, Limits, Verdict};

use super::injector::Promise;
use super::observe::Observer;
use super::report::Report;
use crate::clients::{Proposal, Proposals};
use crate::cluster::{Cluster, Contents};

/// Counts the outcomes in `history`, and checks that it is linearizable.
pub(super) fn check_history(history: &History, report: &mut Report, observer: &mut Observer) {
    for operation in history.operations() {
        report.count(operation.outcome);
    }
    let checked = history.check(&Limits::default());
    match checked.verdict() {
        Verdict::Linearizable => {}
        Verdict::NotLinearizable => checked.anomalies.iter().for_each(|it| observer.violate(it)),
        Verdict::Undecided => checked.undecided.iter().for_each(|it| observer.violate(it)),
    }
}

/// Checks that each acknowledged command was executed, and that no refused command was.
pub(super) async fn check_proposals(
    cluster: &Cluster,
    proposals: &Proposals,
    observer: &mut Observer,
) {
    let mut contents = Contents::new();
    // All nodes have the same state by now, or a violation has been reported.
    for (name, hosted) in cluster.nodes().take(1).flat_map(|node| node.opened.all()) {
        match hosted.content().await {
            Some(content) => drop(contents.insert(hosted.id(), content)),
            None => observer.violate(format_args!("{name} cannot be read")),
        }
    }
    check_contents(&contents, proposals, Proposal::is_acknowledged, observer);
}

/// Checks that a new cluster has the commands that had to survive, and no refused command.
pub(super) fn check_survivors(
    contents: &Contents,
    proposals: &Proposals,
    promise: &Promise,
    observer: &mut Observer,
) {
    check_contents(
        contents,
        proposals,
        |it| must_survive(it, promise),
        observer,
    );
}

fn must_survive(proposal: &Proposal, promise: &Promise) -> bool {
    match promise {
        Promise::AcknowledgedBefore(time) => proposal.is_acknowledged() && proposal.ended < *time,
        Promise::Applied(survivors) => survivors
            .iter()
            .filter_map(|survivor| survivor.get(&proposal.group))
            .any(|content| content.executions(proposal.operation) > 0),
        Promise::All(promises) => promises.iter().any(|it| must_survive(proposal, it)),
    }
}

fn check_contents(
    contents: &Contents,
    proposals: &Proposals,
    is_required: impl Fn(&Proposal) -> bool,
    observer: &mut Observer,
) {
    for mismatched in &proposals.mismatched {
        observer.violate(mismatched);
    }
    for (&group, content) in contents {
        for contradiction in proposals.contradictions(group, content, &is_required) {
            observer.violate(contradiction);
        }
    }
}
