//! The causes that lie in the nodes and in the links between them.

use std::collections::{BTreeMap, BTreeSet};

use quicraft_manager::health::{Symptom, SymptomKind};
use quicraft_manager::internal::handshake_advice;
use quicraft_manager::{Labelled, NodeStanding};

use super::outage::Outage;
use super::warnings::is_warning;
use super::{Cause, nodes_by};
use crate::diagnosis::Step;
use crate::diagnosis::effects::Effect;
use crate::diagnosis::reported::ReportedError;
use crate::diagnosis::words::{join, nodes, nodes_do};
use crate::overview::{GroupSeen, NodeSeen, Overview, RefusalKind};

/// The number of broken links that a cause names.
const LINKS_NAMED_MAX: usize = 3;

/// The reason why a node does not respond, as far as the reporting node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Silence<'a> {
    Unexplained,
    /// The node has stopped by itself with this error.
    Fault(&'a str),
    /// A handshake has been refused.
    Refused(&'a Labelled<RefusalKind>),
    ShutDown,
    NeverJoined,
}

impl<'a> Silence<'a> {
    /// Returns why `node` is silent, or `None` if it responds or only a link to it is broken.
    fn of(node: &'a NodeSeen) -> Option<Self> {
        if node.is_responding() {
            return None;
        }
        if let Some(refusal) = &node.refusal {
            return Some(Self::Refused(refusal));
        }
        if node.is_hidden {
            return None;
        }
        let silence = if let Some(fault) = &node.fault {
            Self::Fault(fault)
        } else if node.standing == Some(NodeStanding::Joining.into()) {
            Self::NeverJoined
        } else if node.is_restarting {
            Self::ShutDown
        } else {
            Self::Unexplained
        };
        Some(silence)
    }

    /// Returns whether a node that is silent for this reason may be lost for good.
    fn may_be_lost(self) -> bool {
        match self {
            Self::Unexplained | Self::Fault(_) => true,
            Self::Refused(refusal) => *refusal == RefusalKind::PeerIsStale,
            Self::ShutDown | Self::NeverJoined => false,
        }
    }

    /// Returns the cause for the nodes `ids`, which are silent for this reason.
    fn explain(self, overview: &Overview, ids: &BTreeSet<u64>) -> Cause {
        let are = nodes_do(ids, "is", "are");
        let have = nodes_do(ids, "has", "have");
        let them = if ids.len() == 1 { "it" } else { "them" };
        match self {
            Self::Unexplained => Cause::with_step(
                format!("{are} not responding"),
                Step::Reconnect { nodes: ids.clone() },
            ),
            Self::Fault(fault) => Cause::new(
                format!(
                    "{have} stopped after a fault: {}",
                    ReportedError(fault).in_full()
                ),
                format!("fix the cause, and start {them} again"),
            ),
            Self::Refused(refusal) => refused(overview, ids, refusal),
            Self::ShutDown => Cause::with_step(
                format!("{have} shut down, and not restarted yet"),
                Step::Start { nodes: ids.clone() },
            ),
            Self::NeverJoined => Cause::new(
                format!("{are} being added, but not responding"),
                format!(
                    "start {them} at the recorded address, or undo the addition with `quicraft remove`"
                ),
            ),
        }
    }
}

/// Returns one cause for each reason why some nodes do not respond.
pub(super) fn silent_nodes(overview: &Overview) -> Vec<Cause> {
    let mut causes = Vec::new();
    for (silence, ids) in nodes_by(overview, Silence::of) {
        let details = overview
            .nodes
            .iter()
            .filter(|node| ids.contains(&node.node))
            .filter_map(|node| {
                let reason = node.silent.as_ref()?;
                Some(format!("node {}: {reason}", node.node))
            })
            .collect();
        let cause = silence
            .explain(overview, &ids)
            .affecting(Effect::Unready, &ids);
        causes.push(Cause {
            details,
            may_be_lost: silence.may_be_lost(),
            is_silence: true,
            nodes: ids,
            ..cause
        });
    }
    causes
}

/// Returns the cause for the nodes `ids`, which refuse the reporting node or are refused by it.
fn refused(overview: &Overview, ids: &BTreeSet<u64>, refusal: &Labelled<RefusalKind>) -> Cause {
    let me = overview.node;
    let have = nodes_do(ids, "has", "have");
    match refusal.known() {
        Some(RefusalKind::PeerIsStale) => Cause::with_step(
            format!("{have} come back with an empty or older data directory"),
            Step::Forget {
                nodes: ids.clone(),
                on: overview.responding_nodes().map(|node| node.node).collect(),
            },
        ),
        Some(RefusalKind::MissedRestore) => Cause::with_step(
            format!("node {me} has missed the restore of {}", nodes(ids)),
            Step::Forget {
                nodes: ids.clone(),
                on: [me].into(),
            },
        ),
        Some(RefusalKind::ThisNodeIsStale) => {
            let is_restored = overview
                .responding_nodes()
                .any(|node| node.node == me && node.has_symptom(SymptomKind::Restored));
            let text = if is_restored {
                let refuse = nodes_do(ids, "refuses", "refuse");
                format!("{refuse} node {me}, whose data is outdated")
            } else {
                format!("{have} missed the restore of node {me}")
            };
            let step = Step::Forget {
                nodes: [me].into(),
                on: ids.clone(),
            };
            Cause::with_step(text, step)
        }
        // The advice does not choose a side, because either cluster may have the only copy of the
        // latest writes.
        Some(RefusalKind::WrongCluster) => Cause::new(
            failed_handshake(me, ids, refusal.label()),
            "they belong to different clusters, so check the addresses; if a node was restored \
             or recovered on its own, stop it and run `quicraft replace` in the other cluster; to \
             restore a whole cluster, follow docs/runbook/backup.md",
        ),
        _ => Cause::new(
            failed_handshake(me, ids, refusal.label()),
            handshake_advice(refusal.label()),
        ),
    }
}

fn failed_handshake(me: u64, ids: &BTreeSet<u64>, code: &str) -> String {
    let peers = nodes(ids);
    format!("the handshake between node {me} and {peers} fails with {code}")
}

/// Returns the cause if most nodes in the reporting node's member list belong to another cluster.
pub(super) fn other_cluster(overview: &Overview) -> Option<Cause> {
    let me = overview.node;
    let node = overview.nodes.iter().find(|node| node.node == me)?;
    if !node.has_symptom(SymptomKind::OtherCluster) {
        return None;
    }
    let remedy = format!(
        "if they have the data that you want, stop node {me} and run `quicraft replace {me} NEW-ID \
         HOST:PORT` on one of them; otherwise see docs/runbook/not-ready.md"
    );
    let ids = BTreeSet::from([me]);
    Some(Cause::new(outnumbered(&ids), remedy).affecting(Effect::RefusingRequests, &ids))
}

fn outnumbered(ids: &BTreeSet<u64>) -> String {
    format!("most members of {} belong to another cluster", nodes(ids))
}

/// A symptom, and the node that reports it.
struct Report<'a> {
    node: u64,
    symptom: &'a Symptom,
}

/// Returns the problems that the nodes report about themselves.
pub(super) fn symptoms(overview: &Overview, outage: &Outage<'_>) -> Vec<Cause> {
    // Group by label rather than by kind, so that unknown symptoms from a later version stay
    // separate from each other.
    let mut reports_by_label = BTreeMap::<_, Vec<Report<'_>>>::new();
    for node in &overview.nodes {
        for symptom in node.symptoms() {
            let kind = symptom.reason.known();
            if kind.is_some_and(|kind| is_explained_elsewhere(overview, node, kind)) {
                continue;
            }
            let reports = reports_by_label.entry(&symptom.reason).or_default();
            reports.push(Report {
                node: node.node,
                symptom,
            });
        }
    }
    reports_by_label
        .into_iter()
        .map(|(label, reports)| symptom_cause(overview, outage, label.known(), &reports))
        .collect()
}

/// Returns whether a symptom of `node` only follows from another problem, or has its cause found by
/// another function.
fn is_explained_elsewhere(overview: &Overview, node: &NodeSeen, kind: SymptomKind) -> bool {
    match kind {
        SymptomKind::NoQuorum | SymptomKind::PeersLowOnSpace | SymptomKind::WrongClock => true,
        SymptomKind::CatchingUp => {
            node.has_symptom(SymptomKind::LowDiskSpace)
                || node.has_symptom(SymptomKind::DiskStalled)
        }
        SymptomKind::Starting => overview.awaiting_addition.contains_key(&node.node),
        _ => is_warning(kind),
    }
}

/// Returns the cause for all `reports` of one symptom. Its `kind` is `None` if this version does
/// not know it.
fn symptom_cause(
    overview: &Overview,
    outage: &Outage<'_>,
    kind: Option<SymptomKind>,
    reports: &[Report<'_>],
) -> Cause {
    let ids: BTreeSet<_> = reports.iter().map(|report| report.node).collect();
    let groups: BTreeSet<_> = reports
        .iter()
        .flat_map(|report| report.symptom.groups.iter().cloned())
        .collect();
    let detailed: Vec<_> = reports
        .iter()
        .filter(|report| !report.symptom.detail.is_empty())
        .collect();

    let (mut cause, effect) = if kind == Some(SymptomKind::Restored) {
        (restored(&ids, outage), Effect::Unwell)
    } else {
        let first_detail = match detailed.first() {
            Some(report) => report.symptom.detail.as_str(),
            None => "",
        };
        explain(kind, &ids, ReportedError(first_detail))
    };

    if groups.is_empty() {
        cause = cause.affecting(effect, &ids);
    }
    for group in &groups {
        cause.effects.add_group(effect, group);
    }
    for group in &overview.groups {
        if refuses_data(group, kind, &ids) {
            cause.effects.add_group(Effect::RefusingData, &group.name);
        }
    }

    Cause {
        details: detailed
            .iter()
            .map(|report| format!("node {}: {}", report.node, report.symptom.detail))
            .collect(),
        nodes: ids,
        groups,
        ..cause
    }
}

/// Returns whether `group` refuses new data, because the nodes `ids` have a symptom of this `kind`.
fn refuses_data(group: &GroupSeen, kind: Option<SymptomKind>, ids: &BTreeSet<u64>) -> bool {
    let verdict = &group.verdict;
    let full_nodes = match kind {
        Some(SymptomKind::LowDiskSpace) => ids.clone(),
        // A node warns about low inodes long before it refuses data, so count only the voters that
        // are also marked as low on space.
        Some(SymptomKind::LowInodes) => verdict
            .voters
            .iter()
            .filter(|voter| voter.is_low_on_space && ids.contains(&voter.node))
            .map(|voter| voter.node)
            .collect(),
        _ => return false,
    };
    let is_full = |node: u64| full_nodes.contains(&node);
    verdict.is_served() && !verdict.can_commit_without(&is_full)
}

fn restored(ids: &BTreeSet<u64>, outage: &Outage<'_>) -> Cause {
    let text = nodes_do(ids, "has", "have") + " been restored from a copy, and may not vote yet";
    Cause {
        text,
        advice: outage.advice_for_restored(),
        ..Cause::default()
    }
}

/// Returns the cause for a symptom of the nodes `ids`, and its direct effect. `error` is the detail
/// that the first of them reports.
fn explain(
    kind: Option<SymptomKind>,
    ids: &BTreeSet<u64>,
    error: ReportedError<'_>,
) -> (Cause, Effect) {
    let detail = error.cause();
    let named = nodes(ids);
    let are = nodes_do(ids, "is", "are");
    let have = nodes_do(ids, "has", "have");
    let (text, remedy, effect) = match kind {
        Some(SymptomKind::DiskStalled) => (
            format!("{have} a disk that does not respond"),
            "repair the disk or replace the node; see docs/runbook/hung-disk.md",
            Effect::Unready,
        ),
        Some(SymptomKind::LowDiskSpace) => (
            format!("{are} low on disk space"),
            "delete data or enlarge the disk; see docs/runbook/full-disk.md",
            Effect::Filling,
        ),
        Some(SymptomKind::LowInodes) => (
            format!("{are} running out of inodes: {detail} are in use"),
            "delete the small files of other programs from the disk; see docs/runbook/full-disk.md",
            Effect::Filling,
        ),
        Some(SymptomKind::CannotOpen) => (
            format!("replicas cannot be opened on {named}: {}", error.in_full()),
            "fix the cause and restart the node, or run `quicraft rebuild` if the group has a leader",
            Effect::Degraded,
        ),
        Some(SymptomKind::GroupFailed) => (
            format!("replicas have failed on {named}: {detail}"),
            "fix the cause, and restart the node",
            Effect::Degraded,
        ),
        Some(SymptomKind::Contradicted) => (
            format!("{have} stopped replicas that may hold the only copy of some writes"),
            "keep the data directory, and save those writes before you replace anything; if a group has \
             no majority without these replicas, recover the node whose writes you keep; see \
             docs/restore-node.md",
            Effect::Degraded,
        ),
        Some(SymptomKind::ReplicasDiffer) => (
            format!("a comparison has found that {detail}"),
            "find the cause, and then follow docs/replicas.md to rebuild or replace what is wrong",
            Effect::Differing,
        ),
        Some(SymptomKind::SnapshotFailed) => (
            format!("{named} cannot build snapshots: {detail}"),
            "fix the cause; the node tries again by itself",
            Effect::Growing,
        ),
        Some(SymptomKind::NoRoomForCopy) => (
            format!("{have} too little disk space for a copy, and {detail} are missing"),
            "delete data or enlarge the disk; see docs/runbook/full-disk.md",
            Effect::Uncopyable,
        ),
        Some(SymptomKind::CatchingUp) => (
            format!("{are} catching up"),
            "wait; if this lasts, check the node's disk and network, and the speed of `apply`",
            Effect::Lagging,
        ),
        Some(SymptomKind::Starting) => (
            format!("{are} starting: {detail}"),
            "correct any setting that this names, or else wait; if this lasts, see docs/runbook/not-ready.md",
            Effect::Unready,
        ),
        Some(SymptomKind::Stopping) => (
            format!("{are} stopping"),
            "start the node again afterwards",
            Effect::Unready,
        ),
        Some(SymptomKind::Excluded) => (
            format!("{are} out of the cluster: {detail}"),
            "stop the node once `quicraft operations` lists no change in progress",
            Effect::Unready,
        ),
        Some(SymptomKind::OtherCluster) => (
            outnumbered(ids),
            "run `quicraft status` there to see whether you need `quicraft replace`",
            Effect::Unready,
        ),
        _ => (
            format!("{have} a problem: {detail}"),
            "run `quicraft status --verbose` for the advice",
            Effect::Unwell,
        ),
    };
    (Cause::new(text, remedy), effect)
}

/// Returns one cause for each node that reports that its clock is wrong.
pub(super) fn wrong_clocks(overview: &Overview) -> impl Iterator<Item = Cause> {
    overview.nodes.iter().filter_map(|node| {
        let symptom = node.symptom(SymptomKind::WrongClock)?;
        let detail = ReportedError(&symptom.detail).cause();
        let cause = Cause::new(
            format!("the clock of node {} is {detail}", node.node),
            "correct the clock, and check the machine's time synchronization",
        );
        Some(cause.affecting(Effect::RefusingCertificates, &[node.node].into()))
    })
}

/// Returns the cause for the pairs of nodes that are both running, but have no link to each other.
pub(super) fn broken_links(overview: &Overview) -> Option<Cause> {
    // Each pair has the lower ID first, so that it counts once if both nodes report it.
    let mut pairs = BTreeSet::new();
    for node in overview.responding_nodes() {
        for peer in &overview.nodes {
            let is_running = peer.is_responding() || peer.is_hidden;
            if is_running && node.unlinked.contains(&peer.node) {
                pairs.insert([node.node.min(peer.node), node.node.max(peer.node)]);
            }
        }
    }
    if pairs.is_empty() {
        return None;
    }

    let mut named: Vec<_> = pairs
        .iter()
        .take(LINKS_NAMED_MAX)
        .map(|[one, other]| format!("from node {one} to node {other}"))
        .collect();
    if pairs.len() > LINKS_NAMED_MAX {
        named.push(format!(
            "between {} more pairs",
            pairs.len() - LINKS_NAMED_MAX
        ));
    }
    let ids = pairs.into_iter().flatten().collect();
    let cause = Cause::new(
        format!("there is no link {}", join(named, "or")),
        "check that UDP passes between them in both directions, that `quicraft members` shows their \
         correct addresses, and that neither logs a refusal of the other",
    )
    .affecting(Effect::Unlinked, &ids);
    Some(Cause {
        nodes: ids,
        ..cause
    })
}

/// Returns the cause for the nodes whose round trips to other voters are too long.
pub(super) fn distant_nodes(overview: &Overview) -> Option<Cause> {
    let ids: BTreeSet<_> = overview
        .nodes
        .iter()
        .filter(|node| !node.timing.is_empty())
        .map(|node| node.node)
        .collect();
    if ids.is_empty() {
        return None;
    }
    let text = nodes_do(&ids, "is", "are") + " too far from other voters for Raft's timeouts";
    let cause = Cause::new(
        text,
        "raise the timeouts as `quicraft status --verbose` advises",
    );
    let details = overview
        .nodes
        .iter()
        .flat_map(|node| node.timing.iter().cloned())
        .collect();
    Some(Cause {
        details,
        ..cause.affecting(Effect::Unstable, &ids)
    })
}
