//! Checks what the clients were told against each other, and against the data of the cluster.

use quicraft_checker::history::{History, Limits, Verdict};

use super::injector::Promise;
use super::observe::Observer;
use super::report::Report;
use crate::clients::{Proposal, Proposals};
use crate::cluster::{Cluster, Contents, Hosted};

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

/// Checks that the product itself finds all replicas equal, and that each one is migrated.
pub(super) async fn check_replicas(cluster: &Cluster, observer: &mut Observer) {
    let Some(node) = cluster.nodes().find_map(|node| node.api()) else {
        return observer.violate("no node can compare the replicas");
    };
    for compared in node.compare_replicas().await {
        match compared.result {
            Ok(it) if it.is_match() && it.digests.len() == cluster.nodes().count() => {}
            Ok(comparison) => observer.violate(format_args!("the product reports {comparison}")),
            Err(error) => observer.violate(format_args!("a comparison has failed: {error}")),
        }
    }
    for node in cluster.nodes().filter(|_| cluster.plan().switches_releases) {
        for (name, hosted) in node.opened.all() {
            if !matches!(hosted, Hosted::Api(it) if it.shard.is_migrated().await) {
                observer.violate(format_args!("{name} is not migrated on node {}", node.id));
            }
        }
    }
}

/// Checks that a new cluster has the commands that had to survive, and no refused command.
pub(super) fn check_survivors(
    contents: &Contents,
    proposals: &Proposals,
    promise: &Promise,
    observer: &mut Observer,
) {
    let must_survive = |proposal: &Proposal| match promise {
        Promise::AcknowledgedBefore(time) => proposal.is_acknowledged() && proposal.ended < *time,
        Promise::Applied(survivors) => survivors
            .iter()
            .filter_map(|survivor| survivor.get(&proposal.group))
            .any(|content| content.executions(proposal.operation) > 0),
    };
    check_contents(contents, proposals, must_survive, observer);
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
