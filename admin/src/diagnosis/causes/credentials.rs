//! The causes that lie in the nodes' certificates and revocation lists.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quicraft_identity::CredentialPart;
use quicraft_identity::internal::approximately;
use quicraft_manager::Labelled;
use quicraft_manager::health::{CredentialExpiry, CrlInUse};

use super::{Cause, nodes_by};
use crate::diagnosis::effects::Effect;
use crate::diagnosis::reported::ReportedError;
use crate::diagnosis::words::{count, nodes, nodes_do};
use crate::overview::{NodeSeen, Overview};

/// Returns the causes that keep nodes from restarting or reconnecting, now or soon, and those
/// that keep a revocation from taking effect.
pub(super) fn find(overview: &Overview) -> Vec<Cause> {
    let mut causes = expiring(overview);
    causes.extend(unloadable(overview, LoadFailure::NotValidYet));
    causes.extend(unloadable(overview, LoadFailure::Other));
    causes.extend(missing_crl(overview));
    causes.extend(outdated_crl(overview));
    causes
}

/// Returns the ID and the CRLs of each node that has reported them.
fn crls_by_node(overview: &Overview) -> impl Iterator<Item = (u64, &[CrlInUse])> {
    overview.nodes.iter().filter_map(|node| {
        let crls = node.vitals.as_ref()?.crls.as_deref()?;
        Some((node.node, crls))
    })
}

/// Reports the nodes without a CRL, unless no node has a CRL.
fn missing_crl(overview: &Overview) -> Option<Cause> {
    let (peer, _) = crls_by_node(overview).find(|(_, crls)| !crls.is_empty())?;
    let ids: BTreeSet<_> = crls_by_node(overview)
        .filter(|(_, crls)| crls.is_empty())
        .map(|(node, _)| node)
        .collect();
    if ids.is_empty() {
        return None;
    }

    let subject = nodes_do(&ids, "has", "have");
    let cause = Cause::new(
        format!("{subject} no revocation list, although node {peer} has one"),
        "put the current crl.pem next to the CA bundle of each node; see docs/runbook/revoke.md",
    );
    Some(cause.affecting(Effect::AcceptingRevoked, &ids))
}

/// A CRL that lacks a revocation.
struct OutdatedCrl {
    /// The node that uses the CRL.
    node: u64,
    /// The node that has the version of the CRL with the most revocations.
    peer: u64,
    detail: String,
}

/// Reports the nodes whose CRL lacks a revocation that another node has from the same CA.
///
/// This compares revocations rather than dates. An older CRL with the same revocations is harmless,
/// and a newer CRL can lack revocations if its CA was restored from a backup.
fn outdated_crl(overview: &Overview) -> Option<Cause> {
    let all_crls: Vec<_> = crls_by_node(overview)
        .flat_map(|(node, crls)| crls.iter().map(move |crl| (node, crl)))
        .collect();
    let outdated: Vec<_> = all_crls
        .iter()
        .filter_map(|&(node, crl)| compare_crl(node, crl, &all_crls))
        .collect();

    let peer = outdated.first()?.peer;
    let ids = outdated.iter().map(|crl| crl.node).collect();
    let cause = Cause::new(
        format!(
            "the revocation list of {} lacks revocations that node {peer} has",
            nodes(&ids)
        ),
        "run `quicraft-certs refresh` on all nodes' directories; see docs/runbook/revoke.md",
    );
    Some(Cause {
        details: outdated.into_iter().map(|crl| crl.detail).collect(),
        ..cause.affecting(Effect::AcceptingRevoked, &ids)
    })
}

/// Compares a CRL of `node` with the most complete version of that CRL in `all_crls`. Returns
/// `None` if both have the same revocations.
fn compare_crl(node: u64, own: &CrlInUse, all_crls: &[(u64, &CrlInUse)]) -> Option<OutdatedCrl> {
    // The fullest version has the most revocations. The newest one wins a tie.
    let &(peer, fullest) = all_crls
        .iter()
        .filter(|(_, crl)| crl.scope_hash == own.scope_hash)
        .max_by_key(|(_, crl)| (crl.revoked, crl.this_update))?;
    if own.revoked_hash == fullest.revoked_hash {
        return None;
    }
    let revoked_count: usize = own.revoked.try_into().ok()?;
    let revoked = count(revoked_count, "certificate", "certificates");
    let detail = format!(
        "node {node}: the list revokes {revoked}, but not all {} that node {peer} knows of",
        fullest.revoked
    );
    Some(OutdatedCrl { node, peer, detail })
}

/// Returns the parts of a node's credentials that expire soon or have expired.
fn near_expiries(node: &NodeSeen) -> impl Iterator<Item = &CredentialExpiry> {
    node.vitals
        .iter()
        .flat_map(|vitals| &vitals.expiries)
        .filter(|expiry| expiry.is_near)
}

/// A part of the credentials that expires soon or has expired. Nodes with equal values are reported
/// together in one cause.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ExpiringPart<'a> {
    part: &'a Labelled<CredentialPart>,
    has_expired: bool,
}

impl ExpiringPart<'_> {
    /// Returns the cause for the nodes `ids`. `seconds_left` is the time until their earliest
    /// expiry.
    fn explain(&self, ids: &BTreeSet<u64>, seconds_left: u64) -> Cause {
        const NEW_CA: &str = "move the cluster to a new CA; see docs/runbook/renew.md";
        const NEW_CHAIN: &str = "renew the intermediate CA, and give each node a certificate with the \
                                 new chain; see docs/runbook/renew.md";
        const REFRESH: &str =
            "run `quicraft-certs refresh`, and schedule it daily; see docs/runbook/renew.md";

        let (name, remedy) = match self.part.known() {
            Some(CredentialPart::Authority) => ("CA", NEW_CA),
            Some(CredentialPart::Intermediate) => ("intermediate CA", NEW_CHAIN),
            Some(CredentialPart::Crl) => ("revocation list", REFRESH),
            _ => (self.part.label(), REFRESH),
        };
        let subject = format!("the {name} of {}", nodes(ids));
        if self.has_expired {
            Cause::new(format!("{subject} has expired"), remedy).affecting(Effect::LockedOut, ids)
        } else {
            let left = approximately(Duration::from_secs(seconds_left));
            Cause::new(format!("{subject} expires in {left}"), remedy)
                .affecting(Effect::Expiring, ids)
        }
    }
}

/// Returns one cause for each part that expires soon or has expired, the most urgent first.
fn expiring(overview: &Overview) -> Vec<Cause> {
    let nodes_by_part = nodes_by(overview, |node| {
        near_expiries(node).map(|expiry| ExpiringPart {
            part: &expiry.part,
            has_expired: expiry.seconds_left == 0,
        })
    });

    let mut causes = Vec::new();
    for (part, ids) in nodes_by_part {
        let seconds_left = overview
            .nodes
            .iter()
            .filter(|node| ids.contains(&node.node))
            .flat_map(near_expiries)
            .filter(|expiry| expiry.part == *part.part)
            .map(|expiry| expiry.seconds_left)
            .min()
            .unwrap_or(0);
        causes.push((seconds_left, part.explain(&ids, seconds_left)));
    }
    causes.sort_by_key(|(seconds_left, _)| *seconds_left);
    causes.into_iter().map(|(_, cause)| cause).collect()
}

/// The reason why a node cannot load its credential files.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LoadFailure {
    /// The validity of a certificate begins in the future.
    NotValidYet,
    Other,
}

impl LoadFailure {
    fn of(error: &str) -> Self {
        if ReportedError(error).is_not_valid_yet() {
            Self::NotValidYet
        } else {
            Self::Other
        }
    }
}

/// Reports the nodes that cannot load their files because of `failure`.
fn unloadable(overview: &Overview, failure: LoadFailure) -> Option<Cause> {
    let mut errors = BTreeMap::new();
    for node in &overview.nodes {
        // Skip a node with expired credentials. They also fail to load, but `expiring` already
        // reports them.
        if near_expiries(node).any(|expiry| expiry.seconds_left == 0) {
            continue;
        }
        if let Some(vitals) = &node.vitals
            && let Some(error) = &vitals.credential_error
            && LoadFailure::of(error) == failure
        {
            errors.insert(node.node, error);
        }
    }

    let first_error = errors.values().next()?;
    let (problem, remedy) = match failure {
        LoadFailure::NotValidYet => (
            "a certificate is not valid yet".to_owned(),
            "check the clocks of the node and of the machine that issued the certificate",
        ),
        LoadFailure::Other => (
            ReportedError(first_error).cause(),
            "correct the files; `quicraft-certs doctor` checks them",
        ),
    };
    let ids = errors.keys().copied().collect();
    let text = format!(
        "{} cannot load the credential files: {problem}",
        nodes(&ids)
    );
    Some(Cause {
        details: errors
            .iter()
            .map(|(node, error)| format!("node {node}: {error}"))
            .collect(),
        ..Cause::new(text, remedy).affecting(Effect::MayNotRestart, &ids)
    })
}
