//! The causes that lie in the nodes and in the links between them.

use std::collections::{BTreeMap, BTreeSet};

use quicraft_manager::health::Symptom;
use quicraft_manager::{THIS_NODE_IS_STALE, handshake_advice};
use quicraft_transport::close::CloseCode;

use super::outage::Outage;
use super::warnings::is_warning;
use super::{Cause, nodes_by};
use crate::diagnosis::Step;
use crate::diagnosis::effects::Effect;
use crate::diagnosis::words::{in_full, join, nodes, nodes_do, quote};
use crate::overview::{GroupSeen, NodeSeen, Overview};

/// The number of broken links that a cause names.
const LINKS_NAMED_MAX: usize = 3;

/// The label of the symptom that is explained for each node separately.
const WRONG_CLOCK: &str = "wrong_clock";

/// The label of the symptom of a node that refuses all requests.
const OTHER_CLUSTER: &str = "other_cluster";

/// The reason why a node does not respond, as far as the reporting node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Silence<'a> {
    Unexplained,
    /// The node has stopped by itself with this error.
    Fault(&'a str),
    /// A handshake has been refused with this label.
    Refused(&'a str),
    ShutDown,
    NeverJoined,
}

impl<'a> Silence<'a> {
    fn of(node: &'a NodeSeen) -> Option<Self> {
        node.silent.as_ref()?;
        Some(match (&node.refusal, &node.fault) {
            (Some(label), _) => Self::Refused(label),
            _ if node.is_hidden => return None,
            (None, Some(fault)) => Self::Fault(fault),
            _ if node.standing.as_deref() == Some("joining") => Self::NeverJoined,
            _ if node.is_restarting => Self::ShutDown,
            _ => Self::Unexplained,
        })
    }

    /// Returns whether a node that is silent for this reason may be lost for good.
    fn may_be_lost(self) -> bool {
        matches!(self, Self::Unexplained | Self::Fault(_))
            || self == Self::Refused(CloseCode::StaleIncarnation.label())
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
                format!("{have} stopped after a fault: {}", in_full(fault)),
                format!("fix the cause, and start {them} again"),
            ),
            Self::Refused(label) => refused(overview, ids, label),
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
    let causes = nodes_by(overview, Silence::of)
        .into_iter()
        .map(|(silence, ids)| {
            let silent = overview
                .nodes
                .iter()
                .filter(|node| ids.contains(&node.node));
            let details = silent
                .filter_map(|node| Some(format!("node {}: {}", node.node, node.silent.as_ref()?)));
            Cause {
                details: details.collect(),
                may_be_lost: silence.may_be_lost(),
                is_silence: true,
                nodes: ids.clone(),
                ..silence
                    .explain(overview, &ids)
                    .affecting(Effect::Unready, &ids)
            }
        });
    causes.collect()
}

/// Returns the cause for the nodes `ids`, which refuse the reporting node or are refused by it with `label`.
fn refused(overview: &Overview, ids: &BTreeSet<u64>, label: &str) -> Cause {
    let me = overview.node;
    let have = nodes_do(ids, "has", "have");
    let responding = || overview.nodes.iter().filter(|node| node.silent.is_none());
    if label == CloseCode::StaleIncarnation.label() {
        let step = Step::Forget {
            nodes: ids.clone(),
            on: responding().map(|node| node.node).collect(),
        };
        return Cause::with_step(
            format!("{have} come back with an empty or older data directory"),
            step,
        );
    }
    if label == CloseCode::MissedRestore.label() {
        let step = Step::Forget {
            nodes: ids.clone(),
            on: [me].into(),
        };
        return Cause::with_step(
            format!("node {me} has missed the restore of {}", nodes(ids)),
            step,
        );
    }
    if label != THIS_NODE_IS_STALE {
        return failed_handshake(me, ids, label);
    }
    let text = if responding().any(|node| node.node == me && node.has_symptom("restored")) {
        format!(
            "{} node {me}, whose data is outdated",
            nodes_do(ids, "refuses", "refuse")
        )
    } else {
        format!("{have} missed the restore of node {me}")
    };
    Cause::with_step(
        text,
        Step::Forget {
            nodes: [me].into(),
            on: ids.clone(),
        },
    )
}

/// Returns the cause for the nodes `ids`, whose handshakes with the node `me` fail with `code`.
fn failed_handshake(me: u64, ids: &BTreeSet<u64>, code: &str) -> Cause {
    let text = format!(
        "the handshake between node {me} and {} fails with {code}",
        nodes(ids)
    );
    if code != CloseCode::WrongCluster.label() {
        return Cause::new(text, handshake_advice(code));
    }
    // Either side may have the only copy of the latest writes.
    let remedy = "they belong to different clusters, so check the addresses; if a node was restored \
        or recovered on its own, stop it and run `quicraft replace` in the other cluster; to restore \
        a whole cluster, follow docs/runbook/backup.md";
    Cause::new(text, remedy)
}

/// Returns the cause if most members of the reporting node belong to another cluster.
pub(super) fn other_cluster(overview: &Overview) -> Option<Cause> {
    let me = overview.node;
    let node = overview.nodes.iter().find(|node| node.node == me)?;
    if !node.has_symptom(OTHER_CLUSTER) {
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

/// Returns the problems that the nodes report about themselves.
pub(super) fn symptoms(overview: &Overview, outage: &Outage<'_>) -> Vec<Cause> {
    let mut by_reason = BTreeMap::<&str, Vec<(&NodeSeen, &Symptom)>>::new();
    for node in &overview.nodes {
        let has_bad_disk = node.has_symptom("low_disk_space") || node.has_symptom("disk_stalled");
        // These only follow from other problems, or are explained elsewhere.
        let is_effect = |it: &Symptom| match &*it.reason {
            "no_quorum" | "peers_low_on_space" => true,
            "catching_up" => has_bad_disk,
            "starting" => overview.awaiting_addition.contains_key(&node.node),
            label => is_warning(label),
        };
        let symptoms = node.vitals.iter().flat_map(|it| &it.symptoms);
        for symptom in symptoms.filter(|it| !is_effect(it) && it.reason != WRONG_CLOCK) {
            by_reason
                .entry(&symptom.reason)
                .or_default()
                .push((node, symptom));
        }
    }
    let causes = by_reason.into_iter().map(|(reason, reports)| {
        let ids = BTreeSet::from_iter(reports.iter().map(|it| it.0.node));
        let groups = BTreeSet::from_iter(reports.iter().flat_map(|it| it.1.groups.iter().cloned()));
        let details = reports.iter().filter(|it| !it.1.detail.is_empty());
        let first = details
            .clone()
            .next()
            .map_or("", |(_, symptom)| &symptom.detail);
        let (mut cause, effect) = match reason {
            "restored" => (restored(&ids, outage), Effect::Unwell),
            _ => explain(reason, &ids, first),
        };
        match groups.is_empty() {
            true => cause = cause.affecting(effect, &ids),
            false => groups
                .iter()
                .for_each(|it| cause.effects.add_group(effect, it)),
        }
        for group in overview
            .groups
            .iter()
            .filter(|group| refuses_data(group, reason, &ids))
        {
            cause.effects.add_group(Effect::RefusingData, &group.name);
        }
        let details = details.map(|(node, it)| format!("node {}: {}", node.node, it.detail));
        Cause {
            details: details.collect(),
            nodes: ids,
            groups,
            ..cause
        }
    });
    causes.collect()
}

/// Returns whether `group` refuses new data, because the nodes `ids` have the health reason `reason`.
fn refuses_data(group: &GroupSeen, reason: &str, ids: &BTreeSet<u64>) -> bool {
    if !matches!(reason, "low_disk_space" | "low_inodes") {
        return false;
    }
    let verdict = group.verdict();
    // A node warns of its inodes long before it refuses data.
    let is_below_reserve = |node| {
        verdict
            .voters
            .iter()
            .any(|voter| voter.node == node && voter.is_low_on_space)
    };
    let is_full =
        |node| ids.contains(&node) && (reason == "low_disk_space" || is_below_reserve(node));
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

/// Returns the cause for a health reason of the nodes `ids`, and its direct effect. `error` is the detail
/// that the first of them reports.
fn explain(reason: &str, ids: &BTreeSet<u64>, error: &str) -> (Cause, Effect) {
    let detail = quote(error);
    let named = nodes(ids);
    let (are, have) = (nodes_do(ids, "is", "are"), nodes_do(ids, "has", "have"));
    let (text, remedy, effect) = match reason {
        "disk_stalled" => (
            format!("{have} a disk that does not respond"),
            "repair the disk or replace the node; see docs/runbook/hung-disk.md",
            Effect::Unready,
        ),
        "low_disk_space" => (
            format!("{are} low on disk space"),
            "delete data or enlarge the disk; see docs/runbook/full-disk.md",
            Effect::Filling,
        ),
        "low_inodes" => (
            format!("{are} running out of inodes: {detail} are in use"),
            "delete the small files of other programs from the disk; see docs/runbook/full-disk.md",
            Effect::Filling,
        ),
        "cannot_open" => (
            format!("replicas cannot be opened on {named}: {}", in_full(error)),
            "fix the cause and restart the node, or run `quicraft rebuild` if the group has a leader",
            Effect::Degraded,
        ),
        "group_failed" => (
            format!("replicas have failed on {named}: {detail}"),
            "fix the cause, and restart the node",
            Effect::Degraded,
        ),
        "contradicted" => (
            format!("{have} stopped replicas that may hold the only copy of some writes"),
            "keep the data directory, and save those writes before you replace anything; if a group has \
             no majority without these replicas, recover the node whose writes you keep; see \
             docs/restore-node.md",
            Effect::Degraded,
        ),
        "replicas_differ" => (
            format!("a comparison has found that {detail}"),
            "find the cause, and then follow docs/replicas.md to rebuild or replace what is wrong",
            Effect::Differing,
        ),
        "snapshot_failed" => (
            format!("{named} cannot build snapshots: {detail}"),
            "fix the cause; the node tries again by itself",
            Effect::Growing,
        ),
        "no_room_for_copy" => (
            format!("{have} too little disk space for a copy, and {detail} are missing"),
            "delete data or enlarge the disk; see docs/runbook/full-disk.md",
            Effect::Uncopyable,
        ),
        "catching_up" => (
            format!("{are} catching up"),
            "wait; if this lasts, check the node's disk and network, and the speed of `apply`",
            Effect::Lagging,
        ),
        "starting" => (
            format!("{are} starting: {detail}"),
            "correct any setting that this names, or else wait; if this lasts, see docs/runbook/not-ready.md",
            Effect::Unready,
        ),
        "stopping" => (
            format!("{are} stopping"),
            "start the node again afterwards",
            Effect::Unready,
        ),
        "excluded" => (
            format!("{are} out of the cluster: {detail}"),
            "stop the node once `quicraft operations` lists no change in progress",
            Effect::Unready,
        ),
        OTHER_CLUSTER => (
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
        let symptoms = &node.vitals.as_ref()?.symptoms;
        let detail = quote(&symptoms.iter().find(|it| it.reason == WRONG_CLOCK)?.detail);
        let cause = Cause::new(
            format!("the clock of node {} is {detail}", node.node),
            "correct the clock, and check the machine's time synchronization",
        );
        Some(cause.affecting(Effect::RefusingCertificates, &[node.node].into()))
    })
}

/// Returns the cause for the pairs of nodes that are both running, but have no link to each other.
pub(super) fn broken_links(overview: &Overview) -> Option<Cause> {
    let responding = || overview.nodes.iter().filter(|it| it.silent.is_none());
    let pairs = responding().flat_map(|node| {
        let alive = overview
            .nodes
            .iter()
            .filter(|it| it.silent.is_none() || it.is_hidden);
        let peers = alive.filter(|it| node.unlinked.contains(&it.node));
        peers.map(|peer| [node.node.min(peer.node), node.node.max(peer.node)])
    });
    let pairs = BTreeSet::from_iter(pairs);
    let named = pairs.iter().take(LINKS_NAMED_MAX);
    let named = named.map(|[one, other]| format!("from node {one} to node {other}"));
    let more = pairs.len().saturating_sub(LINKS_NAMED_MAX);
    let named = named.chain((more > 0).then(|| format!("between {more} more pairs")));
    let text = format!("there is no link {}", join(named, "or"));
    let ids = BTreeSet::from_iter(pairs.iter().flatten().copied());
    let cause = Cause::new(
        text,
        "check that UDP passes between them in both directions, that `quicraft members` shows their \
         correct addresses, and that neither logs a refusal of the other",
    );
    let cause = cause.affecting(Effect::Unlinked, &ids);
    (!ids.is_empty()).then_some(Cause {
        nodes: ids,
        ..cause
    })
}

pub(super) fn distant_nodes(overview: &Overview) -> Option<Cause> {
    let ids = nodes_by(overview, |it| it.timing.first().map(drop)).remove(&())?;
    let text = nodes_do(&ids, "is", "are") + " too far from other voters for Raft's timeouts";
    let cause = Cause::new(
        text,
        "raise the timeouts as `quicraft status --verbose` advises",
    );
    let details = overview
        .nodes
        .iter()
        .flat_map(|it| it.timing.iter().cloned());
    Some(Cause {
        details: details.collect(),
        ..cause.affecting(Effect::Unstable, &ids)
    })
}
