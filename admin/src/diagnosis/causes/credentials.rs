//! The causes that lie in the nodes' certificates and revocation lists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quicraft_manager::health::CrlInUse;

use super::{Cause, nodes_by};
use crate::approximately;
use crate::diagnosis::effects::Effect;
use crate::diagnosis::words::{count, nodes, nodes_do, quote};
use crate::overview::{NodeSeen, Overview};

/// The words by which the error of a certificate from the future is recognized. Nodes report their
/// errors only as text.
const NOT_VALID_YET: &str = "not valid yet";

/// Returns the causes that keep nodes from restarting or reconnecting, now or soon, and those
/// that keep a revocation from taking effect.
pub(super) fn find(overview: &Overview) -> impl Iterator<Item = Cause> {
    let lists = missing_crl(overview)
        .into_iter()
        .chain(outdated_crl(overview));
    let unreadable = [true, false].map(|is_early| unreadable(overview, is_early));
    expiring(overview)
        .chain(unreadable.into_iter().flatten())
        .chain(lists)
}

/// Returns the CRLs of each node that has reported them. Nodes of earlier versions do not.
fn crls(overview: &Overview) -> impl Iterator<Item = (u64, &[CrlInUse])> {
    let nodes = overview.nodes.iter();
    nodes.filter_map(|it| Some((it.node, it.vitals.as_ref()?.crls.as_deref()?)))
}

/// Reports the nodes without a CRL, unless the whole cluster does without revocation.
fn missing_crl(overview: &Overview) -> Option<Cause> {
    let (peer, _) = crls(overview).find(|it| !it.1.is_empty())?;
    let ids = BTreeSet::from_iter(crls(overview).filter(|it| it.1.is_empty()).map(|it| it.0));
    let subject = nodes_do(&ids, "has", "have");
    let cause = Cause::new(
        format!("{subject} no revocation list, although node {peer} has one"),
        "put the current crl.pem next to the CA bundle of each node; see docs/runbook/revoke.md",
    );
    (!ids.is_empty()).then(|| cause.affecting(Effect::AcceptingRevoked, &ids))
}

/// Reports the nodes whose CRL lacks a revocation that another node has from the same CA.
///
/// Dates do not decide this. An older list with the same revocations does no harm, and the newer
/// list of a CA that was restored from a backup is the one that lacks them.
fn outdated_crl(overview: &Overview) -> Option<Cause> {
    let all = || crls(overview).flat_map(|(node, lists)| lists.iter().map(move |it| (node, it)));
    let lacking = all().filter_map(|(node, own)| {
        let versions = all().filter(|it| it.1.scope_hash == own.scope_hash);
        let (peer, fullest) = versions.max_by_key(|it| (it.1.revoked, it.1.this_update))?;
        let revoked = count(own.revoked.try_into().ok()?, "certificate", "certificates");
        let detail = format!(
            "node {node}: the list revokes {revoked}, but not all {} that node {peer} knows of",
            fullest.revoked
        );
        (own.revoked_hash != fullest.revoked_hash).then_some((node, peer, detail))
    });
    let lacking = Vec::from_iter(lacking);
    let (peer, ids) = (lacking.first()?.1, lacking.iter().map(|it| it.0).collect());
    let cause = Cause::new(
        format!(
            "the revocation list of {} lacks revocations that node {peer} has",
            nodes(&ids)
        ),
        "run `quicraft-certs refresh` on all nodes' directories; see docs/runbook/revoke.md",
    );
    Some(Cause {
        details: lacking.into_iter().map(|it| it.2).collect(),
        ..cause.affecting(Effect::AcceptingRevoked, &ids)
    })
}

/// Returns the parts of a node's credentials that are near their end, each with its seconds left.
fn expiries(node: &NodeSeen) -> impl Iterator<Item = (&str, u64)> {
    let all = node.vitals.iter().flat_map(|it| &it.expiries);
    all.filter(|it| it.is_near)
        .map(|it| (&*it.part, it.seconds_left))
}

/// Returns one cause for each part that is near its end, the most urgent first.
fn expiring(overview: &Overview) -> impl Iterator<Item = Cause> {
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
        let cause = Cause::new(format!("the {name} of {} {when}", nodes(&ids)), remedy);
        (left, cause.affecting(effect, &ids))
    });
    let mut causes = Vec::from_iter(causes);
    causes.sort_by_key(|it| it.0);
    causes.into_iter().map(|it| it.1)
}

/// Reports the nodes that cannot load their files because a certificate is not valid yet, if
/// `is_early`, or else those that cannot load them for any other reason.
fn unreadable(overview: &Overview, is_early: bool) -> Option<Cause> {
    // Expired files cannot be loaded either, which is no second problem.
    let errors = overview
        .nodes
        .iter()
        .filter(|&node| expiries(node).all(|it| it.1 > 0));
    let errors =
        errors.filter_map(|it| Some((it.node, it.vitals.as_ref()?.credential_error.as_ref()?)));
    let errors = BTreeMap::from_iter(errors.filter(|it| it.1.contains(NOT_VALID_YET) == is_early));
    let (first, ids) = (errors.values().next()?, errors.keys().copied().collect());
    let (problem, remedy) = match is_early {
        true => (
            format!("a certificate is {NOT_VALID_YET}"),
            "check the clocks of the node and of the machine that issued the certificate",
        ),
        false => (
            quote(first),
            "correct the files; `quicraft-certs doctor` checks them",
        ),
    };
    let text = format!(
        "{} cannot load the credential files: {problem}",
        nodes(&ids)
    );
    let cause = Cause::new(text, remedy);
    let details = errors
        .iter()
        .map(|(node, error)| format!("node {node}: {error}"));
    Some(Cause {
        details: details.collect(),
        ..cause.affecting(Effect::MayNotRestart, &ids)
    })
}
