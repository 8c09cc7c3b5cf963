//! Finds the causes of a cluster's problems, and assigns the trouble of each group to them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quicraft_manager::GroupName;
use quicraft_manager::health::Symptom;
use quicraft_transport::close::CloseCode;

use super::effects::{Effect, Effects};
use super::tolerance::Voters;
use super::words::{join, nodes, nodes_do, quote};
use crate::approximately;
use crate::overview::{GroupSeen, NodeSeen, Overview};

/// The number of broken links that a cause names.
const LINKS_NAMED_MAX: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Cause {
    pub(super) text: String,
    pub(super) remedy: String,
    pub(super) details: Vec<String>,
    pub(super) effects: Effects,
    /// The nodes whose replicas may be down for this reason.
    nodes: BTreeSet<u64>,
    /// The only groups that the cause concerns, unless the set is empty.
    groups: BTreeSet<GroupName>,
    /// Whether the nodes may be lost for good, so that the remedy depends on the effects.
    may_be_lost: bool,
}

impl Cause {
    fn new(text: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            remedy: remedy.into(),
            ..Self::default()
        }
    }

    fn affecting(mut self, effect: Effect, nodes: &BTreeSet<u64>) -> Self {
        nodes
            .iter()
            .for_each(|&it| self.effects.add_node(effect, it));
        self
    }

    fn explains(&self, group: &GroupName, voters: &Voters) -> bool {
        !self.nodes.is_disjoint(&voters.down)
            && (self.groups.is_empty() || self.groups.contains(group))
    }
}

/// Returns every cause that has an effect.
pub(super) fn find(overview: &Overview) -> Vec<Cause> {
    let mut causes = silent_nodes(overview);
    causes.extend(symptoms(overview));
    causes.extend(broken_links(overview));
    let mut unexplained = BTreeMap::new();
    for group in &overview.groups {
        let voters = Voters::of(overview, group);
        let Some(effect) = effect_on(overview, group, &voters) else {
            continue;
        };
        let mut is_explained = false;
        for cause in causes
            .iter_mut()
            .filter(|it| it.explains(&group.name, &voters))
        {
            cause.effects.add_group(effect, &group.name);
            is_explained = true;
        }
        if !is_explained {
            let (text, remedy) = default_cause(group, effect);
            let cause = unexplained
                .entry(text)
                .or_insert_with(|| Cause::new(text, remedy));
            cause.effects.add_group(effect, &group.name);
        }
    }
    for cause in causes.iter_mut().filter(|it| it.may_be_lost) {
        cause.remedy += &remedy_for_loss(cause);
    }
    causes.extend(unexplained.into_values().chain(credentials(overview)));
    causes.extend(distant_nodes(overview));
    // Only an overview from an earlier version has concerns before it is diagnosed.
    for concern in overview
        .concerns
        .iter()
        .filter(|it| it.what.contains(" reports that "))
    {
        let cause = Cause::new(
            quote(&concern.what),
            "run `quicraft status --verbose` for the advice",
        );
        let cause = cause.affecting(Effect::Unwell, &[overview.node].into());
        causes.push(Cause {
            details: vec![concern.what.clone()],
            ..cause
        });
    }
    causes
}

fn effect_on(overview: &Overview, group: &GroupSeen, voters: &Voters) -> Option<Effect> {
    let is_changing =
        !overview.operations.is_empty() || overview.rebalancing.moves.contains_key(&group.name);
    match group.leader {
        None => Some(Effect::Unavailable),
        _ if !voters.down.is_empty() => Some(Effect::Degraded),
        _ => (!group.settled && !is_changing).then_some(Effect::Unsettled),
    }
}

/// Returns the cause and the remedy for trouble in a group that no problem of a node explains.
fn default_cause(group: &GroupSeen, effect: Effect) -> (&'static str, &'static str) {
    match effect {
        _ if group.health == "unfounded" => (
            "some groups have not been bootstrapped yet",
            "wait a moment; if this lasts, start their nodes, which `quicraft groups` lists",
        ),
        Effect::Unavailable => (
            "some groups have not elected a leader, although their nodes respond",
            "wait a few seconds; if this lasts, see docs/runbook/not-ready.md",
        ),
        Effect::Degraded => (
            "some replicas do not respond to their leaders",
            "wait a few seconds; if this lasts, find them with `quicraft groups` and read their nodes' logs",
        ),
        _ => (
            "a change of members has not finished",
            "wait for the cluster to finish it; `quicraft groups` shows the current members",
        ),
    }
}

/// Returns the advice for nodes that will not come back.
fn remedy_for_loss(cause: &Cause) -> String {
    let ids = Vec::from_iter(cause.nodes.iter().map(u64::to_string));
    match (cause.effects.worst(), &ids[..]) {
        _ if cause.effects.has(Effect::Unavailable, &GroupName::meta()) => {
            "follow docs/runbook/lost-majority.md".to_owned()
        }
        (Some(Effect::Unavailable), _) => format!("run `quicraft repair {}`", ids.join(" ")),
        (_, [id]) => format!("run `quicraft replace {id} NEW-ID HOST:PORT`"),
        _ => "run `quicraft replace` for each".to_owned(),
    }
}

/// Groups the nodes by a key, and leaves out those for which `key` returns none.
fn nodes_by<'a, K: Ord, I: IntoIterator<Item = K>>(
    overview: &'a Overview,
    keys: impl Fn(&'a NodeSeen) -> I,
) -> BTreeMap<K, BTreeSet<u64>> {
    let mut grouped = BTreeMap::<_, BTreeSet<_>>::new();
    for node in &overview.nodes {
        for key in keys(node) {
            grouped.entry(key).or_default().insert(node.node);
        }
    }
    grouped
}

fn silent_nodes(overview: &Overview) -> Vec<Cause> {
    let me = overview.node;
    let by_refusal = nodes_by(overview, |it| {
        it.silent.as_ref().map(|_| it.refusal.as_deref())
    });
    let causes = by_refusal.into_iter().map(|(refusal, ids)| {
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
            Some(code) => Cause::new(
                format!(
                    "the handshake between node {me} and {} fails with {code}",
                    nodes(&ids)
                ),
                "read the logs of both, and look up the code in docs/operating.md",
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
            may_be_lost: is_stale || refusal.is_none(),
            nodes: ids.clone(),
            ..cause.affecting(Effect::Unready, &ids)
        }
    });
    causes.collect()
}

/// Returns the problems that the nodes report about themselves.
fn symptoms(overview: &Overview) -> Vec<Cause> {
    let mut by_reason = BTreeMap::<&str, Vec<(&NodeSeen, &Symptom)>>::new();
    for node in &overview.nodes {
        for symptom in node.vitals.iter().flat_map(|it| &it.symptoms) {
            by_reason
                .entry(&symptom.reason)
                .or_default()
                .push((node, symptom));
        }
    }
    // These only follow from the problems of other nodes.
    by_reason.retain(|reason, _| !["no_quorum", "peers_low_on_space"].contains(reason));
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
            for group in overview.groups.iter().filter(|it| it.leader.is_some()) {
                let voters = Voters::of(overview, group);
                if voters.working.difference(&ids).count() < voters.majority() {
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
    let (named, are, have) = (
        nodes(ids),
        nodes_do(ids, "is", "are"),
        nodes_do(ids, "has", "have"),
    );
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
        "replicas_differ" => (
            format!("a comparison has found that {detail}"),
            "find the cause, and then run `quicraft rebuild GROUP NODE`; see docs/replicas.md",
            Effect::Differing,
        ),
        "snapshot_failed" => (
            format!("{named} cannot build snapshots: {detail}"),
            "fix the cause; the node tries again by itself",
            Effect::Growing,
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
        "other_cluster" => (
            format!("most of the members that {named} knows belong to another cluster"),
            "after a restore, empty the other nodes' data directories; otherwise correct the member list",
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

/// Returns the cause for the pairs of nodes that both respond, but have no link to each other.
fn broken_links(overview: &Overview) -> Option<Cause> {
    let responding = || overview.nodes.iter().filter(|it| it.silent.is_none());
    let pairs = responding().flat_map(|node| {
        let peers = responding().filter(|it| node.unlinked.contains(&it.node));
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
        "check that UDP passes between them in both directions",
    );
    let cause = cause.affecting(Effect::Unwell, &ids);
    (!ids.is_empty()).then_some(Cause {
        nodes: ids,
        ..cause
    })
}

fn distant_nodes(overview: &Overview) -> Option<Cause> {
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

/// Returns the causes that keep nodes from restarting or reconnecting, now or soon.
fn credentials(overview: &Overview) -> Vec<Cause> {
    fn expiries(node: &NodeSeen) -> impl Iterator<Item = (&str, u64)> {
        let near = node
            .vitals
            .iter()
            .flat_map(|it| &it.expiries)
            .filter(|it| it.is_near);
        near.map(|it| (&*it.part, it.seconds_left))
    }
    let by_part = nodes_by(overview, |node| {
        expiries(node).map(|(part, left)| (part, left == 0))
    });
    let causes = by_part.into_iter().map(|((part, has_expired), ids)| {
        let own = overview
            .nodes
            .iter()
            .filter(|it| ids.contains(&it.node))
            .flat_map(expiries);
        let left = own
            .filter(|it| it.0 == part)
            .map(|it| it.1)
            .min()
            .unwrap_or(0);
        let refresh =
            "run `quicraft-certs refresh`, and schedule it daily; see docs/runbook/renew.md";
        let (name, remedy) = match part {
            "ca" => (
                "CA",
                "move the cluster to a new CA; see docs/runbook/renew.md",
            ),
            "crl" => ("revocation list", refresh),
            other => (other, refresh),
        };
        let (when, effect) = match has_expired {
            true => ("has expired".to_owned(), Effect::LockedOut),
            false => (
                format!("expires in {}", approximately(Duration::from_secs(left))),
                Effect::Expiring,
            ),
        };
        Cause::new(format!("the {name} of {} {when}", nodes(&ids)), remedy).affecting(effect, &ids)
    });
    let mut causes = Vec::from_iter(causes);
    // Expired files cannot be loaded either, which is no second problem.
    let errors = overview
        .nodes
        .iter()
        .filter(|&node| expiries(node).all(|it| it.1 > 0));
    let errors =
        errors.filter_map(|it| Some((it.node, it.vitals.as_ref()?.credential_error.as_ref()?)));
    let errors = BTreeMap::from_iter(errors);
    if let Some(first) = errors.values().next() {
        let ids = errors.keys().copied().collect();
        let text = format!(
            "{} cannot load the credential files: {}",
            nodes(&ids),
            quote(first)
        );
        let cause = Cause::new(
            text,
            "correct the files; `quicraft-certs doctor` checks them",
        );
        let details = errors
            .iter()
            .map(|(node, error)| format!("node {node}: {error}"));
        causes.push(Cause {
            details: details.collect(),
            ..cause.affecting(Effect::MayNotRestart, &ids)
        });
    }
    causes
}
