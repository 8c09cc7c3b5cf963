//! The causes that lie in the nodes and in the links between them.

use std::collections::{BTreeMap, BTreeSet};

use quicraft_manager::health::Symptom;
use quicraft_manager::{THIS_NODE_IS_STALE, handshake_advice};
use quicraft_transport::close::CloseCode;

use super::{Cause, nodes_by};
use crate::diagnosis::effects::Effect;
use crate::diagnosis::words::{join, nodes, nodes_do, quote};
use crate::overview::{NodeSeen, Overview};

/// The number of broken links that a cause names.
const LINKS_NAMED_MAX: usize = 3;

/// The label of the only symptom that never explains the trouble of a group.
const WRONG_CLOCK: &str = "wrong_clock";

/// The label of the symptom of a node that refuses all requests.
const OTHER_CLUSTER: &str = "other_cluster";

const RESTORED_REMEDY: &str = "once the peers have admitted the node, wait; if a group still has no \
    majority, start all other nodes and run `quicraft finish-restore` on the restored node, which \
    loses the writes that no connected voter holds";

pub(super) fn silent_nodes(overview: &Overview) -> Vec<Cause> {
    let me = overview.node;
    let mut own = overview.nodes.iter().filter(|node| node.node == me);
    let is_restored = own.any(|node| node.has_symptom("restored"));
    let kinds = nodes_by(overview, |it| {
        let is_joining = it.standing.as_deref() == Some("joining");
        let is_silent = it.silent.is_some() && (!it.is_hidden || it.refusal.is_some());
        is_silent.then_some((is_joining, it.is_restarting, it.refusal.as_deref()))
    });
    let causes = kinds.into_iter().map(|((is_joining, is_restarting, refusal), ids)| {
        let (it, is) = if ids.len() == 1 {
            ("it", "it is")
        } else {
            ("them", "they are")
        };
        let is_stale = refusal == Some(CloseCode::StaleIncarnation.label());
        let cause = match refusal {
            _ if is_stale => Cause::new(
                nodes_do(&ids, "has", "have") + " come back with an empty or older data directory",
                "see `quicraft forget` if the data is a copy; if it is lost, ",
            ),
            Some(THIS_NODE_IS_STALE) if !is_restored => Cause::new(
                nodes_do(&ids, "has", "have") + &format!(" missed the restore of node {me}"),
                format!(
                    "run `quicraft forget {me}` on {}; see docs/restore-node.md",
                    nodes(&ids)
                ),
            ),
            Some(THIS_NODE_IS_STALE) => Cause::new(
                nodes_do(&ids, "refuses", "refuse") + &format!(" node {me}, whose data is outdated"),
                format!(
                    "replace node {me}, or run `quicraft forget {me}` on {}; see docs/restore-node.md",
                    nodes(&ids)
                ),
            ),
            Some(code) if code == CloseCode::MissedRestore.label() => Cause::new(
                format!("node {me} has missed the restore of {}", nodes(&ids)),
                format!("run `quicraft forget` for {it} on node {me}; see docs/restore-node.md"),
            ),
            Some(code) => failed_handshake(me, &ids, code),
            None if is_joining => Cause::new(
                nodes_do(&ids, "is", "are") + " being added, but not responding",
                format!("start {it} at the recorded address, or undo the addition with `quicraft remove`"),
            ),
            None if is_restarting => Cause::new(
                nodes_do(&ids, "has", "have") + " shut down, and not restarted yet",
                format!("start {it} again"),
            ),
            None => Cause::new(
                nodes_do(&ids, "is", "are") + " not responding",
                format!("start {it} or check the network; if {is} lost for good, "),
            ),
        };
        let silent = overview.nodes.iter().filter(|it| ids.contains(&it.node));
        let details =
            silent.filter_map(|it| Some(format!("node {}: {}", it.node, it.silent.as_ref()?)));
        Cause {
            details: details.collect(),
            may_be_lost: is_stale || refusal.is_none() && !is_joining && !is_restarting,
            is_silence: true,
            nodes: ids.clone(),
            ..cause.affecting(Effect::Unready, &ids)
        }
    });
    causes.collect()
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
pub(super) fn symptoms(overview: &Overview) -> Vec<Cause> {
    let mut by_reason = BTreeMap::<&str, Vec<(&NodeSeen, &Symptom)>>::new();
    for node in &overview.nodes {
        let has_bad_disk = node.has_symptom("low_disk_space") || node.has_symptom("disk_stalled");
        // These only follow from other problems.
        let is_effect = |it: &Symptom| match &*it.reason {
            "no_quorum" | "peers_low_on_space" => true,
            "catching_up" => has_bad_disk,
            _ => false,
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
        let first = details.clone().next().map(|it| quote(&it.1.detail));
        let (mut cause, effect) = explain(reason, &ids, &first.unwrap_or_default());
        match groups.is_empty() {
            true => cause = cause.affecting(effect, &ids),
            false => groups
                .iter()
                .for_each(|it| cause.effects.add_group(effect, it)),
        }
        if reason == "low_disk_space" {
            for group in &overview.groups {
                let verdict = group.verdict();
                if verdict.is_served() && !verdict.can_commit_without(&|it| ids.contains(&it)) {
                    cause.effects.add_group(Effect::RefusingData, &group.name);
                }
            }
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

/// Returns the cause for a health reason of the nodes `ids`, and its direct effect.
fn explain(reason: &str, ids: &BTreeSet<u64>, detail: &str) -> (Cause, Effect) {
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
            "wait; if this lasts, see docs/runbook/not-ready.md",
            Effect::Unready,
        ),
        "restored" => (
            format!("{have} been restored from a copy, and may not vote yet"),
            RESTORED_REMEDY,
            Effect::Unwell,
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
